//! Keys that aws-lc-rs holds in this process, and the table that contains them. Shared by the
//! backends without a token.
//!
//! A private key is wiped after its last use. Only [`SoftwareKey::to_pkcs8`] exports it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair,
    EcdsaSigningAlgorithm, KeyPair, RSA_PKCS1_SHA256, RsaKeyPair,
};
use chancery_base::environment;
use zeroize::Zeroizing;

use crate::error::SignerError;
use crate::lock;
use crate::public_key::{PublicKeyInfo, VerifyingKey};
use crate::signature::Signature;
use crate::signer::{KeyId, KeyListing, KeyRef, KeySpec, KeyType, SignatureAlgorithm};

/// More keys than any node needs: reaching the limit means that keys are not deleted.
pub(crate) const KEYS_MAX: usize = 1024;

/// A key pair in memory.
pub(crate) struct SoftwareKey {
    reference: KeyRef,
    pair: Pair,
    public: PublicKeyInfo,
}

enum Pair {
    Ecdsa(EcdsaKeyPair),
    Rsa(RsaKeyPair),
}

const fn ecdsa(key_type: KeyType) -> Option<&'static EcdsaSigningAlgorithm> {
    match key_type {
        KeyType::EcP256 => Some(&ECDSA_P256_SHA256_FIXED_SIGNING),
        KeyType::EcP384 => Some(&ECDSA_P384_SHA384_FIXED_SIGNING),
        KeyType::Rsa2048 | KeyType::Rsa4096 => None,
    }
}

impl Pair {
    fn generate(key_type: KeyType) -> Option<Self> {
        if let Some(algorithm) = ecdsa(key_type) {
            return EcdsaKeyPair::generate(algorithm).ok().map(Self::Ecdsa);
        }
        let size = if key_type == KeyType::Rsa2048 {
            KeySize::Rsa2048
        } else {
            KeySize::Rsa4096
        };
        RsaKeyPair::generate(size).ok().map(Self::Rsa)
    }

    fn from_pkcs8(key_type: KeyType, pkcs8: &[u8]) -> Option<Self> {
        match ecdsa(key_type) {
            Some(algorithm) => EcdsaKeyPair::from_pkcs8(algorithm, pkcs8)
                .ok()
                .map(Self::Ecdsa),
            None => RsaKeyPair::from_pkcs8(pkcs8).ok().map(Self::Rsa),
        }
    }

    /// The public key; an error if it is not of `key_type`.
    fn public(&self, key_type: KeyType) -> Result<PublicKeyInfo, &'static str> {
        let public = match self {
            Self::Ecdsa(pair) => VerifyingKey::from_ec_point(key_type, pair.public_key().as_ref())?,
            Self::Rsa(pair) => {
                let spki = pair
                    .public_key()
                    .as_der()
                    .map_err(|_| "RSA public key is malformed")?;
                VerifyingKey::from_spki(spki.as_ref())?
            }
        };
        if public.key_type() != key_type {
            return Err("key of another type");
        }
        Ok(public.info())
    }
}

impl SoftwareKey {
    /// Generates a key. Searching for RSA primes takes up to seconds.
    pub(crate) fn generate(spec: &KeySpec) -> Result<Self, SignerError> {
        let pair = Pair::generate(spec.key_type).ok_or(SignerError::Crypto {
            operation: "key generation",
        })?;
        let public = pair
            .public(spec.key_type)
            .map_err(|reason| SignerError::UnsupportedKey {
                id: spec.key.id,
                reason,
            })?;
        Ok(Self {
            reference: spec.key.clone(),
            pair,
            public,
        })
    }

    /// Imports a key; `None` unless it has the type and public key of `public`.
    pub(crate) fn from_pkcs8(
        reference: KeyRef,
        public: PublicKeyInfo,
        pkcs8: &[u8],
    ) -> Option<Self> {
        let pair = Pair::from_pkcs8(public.key_type, pkcs8)?;
        let derived = pair.public(public.key_type).ok()?;
        (derived == public).then_some(Self {
            reference,
            pair,
            public,
        })
    }

    /// A key that another node has sent.
    pub(crate) fn copy(
        key: &KeyRef,
        public: &PublicKeyInfo,
        pkcs8: &[u8],
    ) -> Result<Self, SignerError> {
        key.check_label()?;
        Self::from_pkcs8(key.clone(), public.clone(), pkcs8).ok_or(SignerError::UnsupportedKey {
            id: key.id,
            reason: "the private key does not belong to the public key",
        })
    }

    /// Exports the private key, for a backend that stores it or for another node.
    pub(crate) fn to_pkcs8(&self) -> Result<Zeroizing<Vec<u8>>, SignerError> {
        let failed = |_| SignerError::Crypto {
            operation: "encoding a key",
        };
        // Both documents are wiped when dropped.
        Ok(Zeroizing::new(match &self.pair {
            Pair::Ecdsa(pair) => pair.to_pkcs8v1().map_err(failed)?.as_ref().to_vec(),
            Pair::Rsa(pair) => {
                let der: Pkcs8V1Der<'_> = pair.as_der().map_err(failed)?;
                der.as_ref().to_vec()
            }
        }))
    }

    pub(crate) fn reference(&self) -> &KeyRef {
        &self.reference
    }

    pub(crate) fn public(&self) -> &PublicKeyInfo {
        &self.public
    }

    pub(crate) fn sign(
        &self,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        algorithm.require_for(self.public.key_type)?;
        let failed = |_| SignerError::Crypto {
            operation: "signing",
        };
        let random = environment::generator();
        let bytes = match &self.pair {
            Pair::Ecdsa(pair) => pair
                .sign(&random, message)
                .map_err(failed)?
                .as_ref()
                .to_vec(),
            Pair::Rsa(pair) => {
                let mut bytes = vec![0; pair.public_modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &random, message, &mut bytes)
                    .map_err(failed)?;
                bytes
            }
        };
        Signature::from_raw(algorithm, bytes)
    }
}

/// Keys by their id. Every method is atomic.
#[derive(Default)]
pub(crate) struct KeyTable {
    keys: Mutex<BTreeMap<KeyId, Arc<SoftwareKey>>>,
}

impl KeyTable {
    pub(crate) fn len(&self) -> usize {
        lock(&self.keys).len()
    }

    pub(crate) fn find(&self, key: &KeyRef) -> Result<Arc<SoftwareKey>, SignerError> {
        let found = lock(&self.keys).get(&key.id).cloned();
        found.ok_or_else(|| SignerError::NotFound { key: key.clone() })
    }

    /// Checks that a key to be deleted exists and has this label.
    pub(crate) fn find_labelled(&self, key: &KeyRef) -> Result<(), SignerError> {
        let held = self.find(key)?;
        if held.reference.label == key.label {
            return Ok(());
        }
        Err(SignerError::LabelMismatch {
            id: key.id,
            wanted: key.label.clone(),
            found: held.reference.label.clone(),
        })
    }

    /// Checks that a key with this id can be created.
    pub(crate) fn require_free(&self, id: KeyId) -> Result<(), SignerError> {
        Self::free(&lock(&self.keys), id)
    }

    fn free(keys: &BTreeMap<KeyId, Arc<SoftwareKey>>, id: KeyId) -> Result<(), SignerError> {
        if keys.contains_key(&id) {
            Err(SignerError::AlreadyExists { id })
        } else if keys.len() >= KEYS_MAX {
            Err(SignerError::TooManyKeys { limit: KEYS_MAX })
        } else {
            Ok(())
        }
    }

    /// Adds a key with an unused id.
    pub(crate) fn insert(&self, key: SoftwareKey) -> Result<(), SignerError> {
        let mut keys = lock(&self.keys);
        let id = key.reference.id;
        Self::free(&keys, id)?;
        keys.insert(id, Arc::new(key));
        Ok(())
    }

    pub(crate) fn remove(&self, id: KeyId) {
        lock(&self.keys).remove(&id);
    }

    /// See [`Signer::list`](crate::Signer::list).
    pub(crate) fn list(&self, label_prefix: &str) -> Vec<KeyListing> {
        let mut found: Vec<KeyListing> = lock(&self.keys)
            .values()
            .filter(|held| held.reference.label.starts_with(label_prefix))
            .map(|held| KeyListing {
                key: held.reference.clone(),
                private_objects: 1,
                public_objects: 1,
            })
            .collect();
        found.sort_by(|a, b| (&a.key.label, a.key.id).cmp(&(&b.key.label, b.key.id)));
        found
    }
}
