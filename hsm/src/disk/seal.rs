//! Sealing: encrypts private keys with a key derived from a passphrase.
//!
//! The key is derived with Argon2id (RFC 9106), so that each guess costs time and memory. The salt
//! is in every file. AES-256-GCM encrypts with a random nonce for each file. Files with the same
//! salt need only one derivation, so all files written here share one salt.
//!
//! The passphrase is wiped after the last file was opened. The derived key is held by aws-lc-rs
//! alone, for keys that are generated later.

use std::path::Path;

use argon2::{Algorithm, Argon2, Block, Params, Version};
use aws_lc_rs::aead::{AES_256_GCM, Aad, Nonce, RandomizedNonceKey};
use chancery_base::environment;
use chancery_base::secret_file::SecretFile;
use zeroize::Zeroizing;

use super::format::{SALT_BYTES, Sealed};
use super::problem::KeyFileProblem;
use crate::error::SignerError;

/// Shorter passphrases can be guessed, whatever each guess costs.
const PASSPHRASE_BYTES_MIN: usize = 16;
const PASSPHRASE_BYTES_MAX: usize = 1024;
/// Argon2id parameters: memory in KiB, and passes over it. They are the second recommended option
/// of RFC 9106 §4, with one lane. Part of the format: another choice needs another protection
/// number.
const MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 1;
const KEY_BYTES: usize = 32;

const STRETCHING: SignerError = SignerError::Crypto {
    operation: "deriving a key from the passphrase",
};
const SEALING: SignerError = SignerError::Crypto {
    operation: "sealing a key",
};

/// A passphrase, and the key derived from it.
pub(super) struct Passphrase {
    bytes: Zeroizing<Vec<u8>>,
    stretched: Vec<Sealer>,
}

/// Seals keys that are generated later.
pub(super) struct Sealer {
    salt: [u8; SALT_BYTES],
    key: RandomizedNonceKey,
}

impl Passphrase {
    pub(super) fn read(path: &Path) -> Result<Self, SignerError> {
        let file = SecretFile::password(path, PASSPHRASE_BYTES_MIN..=PASSPHRASE_BYTES_MAX);
        let bytes = file.for_root().read();
        let bytes = bytes.map_err(SignerError::PassphraseFile)?;
        Ok(Self {
            bytes,
            stretched: Vec::new(),
        })
    }

    /// Decrypts a sealed key; returns its PKCS#8.
    pub(super) fn open(
        &mut self,
        sealed: &Sealed<'_>,
    ) -> Result<Result<Zeroizing<Vec<u8>>, KeyFileProblem>, SignerError> {
        let sealer = self.stretch(*sealed.salt)?;
        let mut bytes = Zeroizing::new(sealed.ciphertext.to_vec());
        let nonce = Nonce::from(sealed.nonce);
        let opened = sealer
            .key
            .open_in_place(nonce, Aad::from(sealed.beside), &mut bytes)
            .map(|plain| plain.len());
        Ok(match opened {
            Ok(length) => {
                bytes.truncate(length);
                Ok(bytes)
            }
            Err(_) => Err(KeyFileProblem::Unsealing),
        })
    }

    /// Keeps what is needed for sealing, with the salt of the existing files or a new one.
    pub(super) fn into_sealer(mut self) -> Result<Sealer, SignerError> {
        if self.stretched.is_empty() {
            self.stretch(environment::random())?;
        }
        Ok(self.stretched.swap_remove(0))
    }

    fn stretch(&mut self, salt: [u8; SALT_BYTES]) -> Result<&Sealer, SignerError> {
        let at = match self.stretched.iter().position(|known| known.salt == salt) {
            Some(at) => at,
            None => {
                let key = stretch(&self.bytes, &salt)?;
                let key =
                    RandomizedNonceKey::new(&AES_256_GCM, &key[..]).map_err(|_| STRETCHING)?;
                self.stretched.push(Sealer { salt, key });
                self.stretched.len() - 1
            }
        };
        Ok(&self.stretched[at])
    }
}

fn stretch(
    passphrase: &[u8],
    salt: &[u8; SALT_BYTES],
) -> Result<Zeroizing<[u8; KEY_BYTES]>, SignerError> {
    let params = Params::new(MEMORY_KIB, PASSES, LANES, Some(KEY_BYTES)).map_err(|_| STRETCHING)?;
    // A `Vec` would be erased a second time, byte by byte.
    let mut memory =
        Zeroizing::new(vec![Block::default(); params.block_count()].into_boxed_slice());
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into_with_memory(passphrase, salt, &mut key[..], &mut memory[..])
        .map_err(|_| STRETCHING)?;
    Ok(key)
}

impl Sealer {
    /// Appends salt and nonce to `file`, which the tag authenticates, and returns the encrypted
    /// private key.
    pub(super) fn seal(
        &self,
        file: &mut Vec<u8>,
        mut private: Zeroizing<Vec<u8>>,
    ) -> Result<Zeroizing<Vec<u8>>, SignerError> {
        file.extend_from_slice(&self.salt);
        let (nonce, tag) = self
            .key
            .seal_in_place_separate_tag(Aad::from(&file[..]), &mut private)
            .map_err(|_| SEALING)?;
        file.extend_from_slice(nonce.as_ref());
        // Everything is encrypted now, so growing the buffer may copy it.
        private.extend_from_slice(tag.as_ref());
        Ok(private)
    }
}
