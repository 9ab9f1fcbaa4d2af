//! Signatures, and their conversion to the forms of JWS and X.509.
//!
//! Tokens return ECDSA signatures as `r || s`. JWS uses the same form (RFC 7518 §3.4), but X.509
//! needs a DER sequence of two minimal integers (RFC 3279 §2.2.3). So signatures are kept raw and
//! converted where they are used.

use std::sync::Arc;

use crate::error::SignerError;
use crate::public_key::{PublicKeyInfo, VerifyingKey};
use crate::signer::{KeyType, SignatureAlgorithm};

/// A signature: fixed-width `r || s` for ECDSA, the octet string of RFC 8017 §8.2.1 for RSA.
#[derive(Debug, Clone)]
pub struct Signature {
    algorithm: SignatureAlgorithm,
    bytes: Vec<u8>,
    verified_with: Option<Arc<[u8]>>,
}

impl Signature {
    /// Wraps raw bytes, without verifying them.
    ///
    /// # Errors
    /// [`SignerError::SignatureWidth`] if no key makes signatures of this length with `algorithm`.
    pub fn from_raw(algorithm: SignatureAlgorithm, bytes: Vec<u8>) -> Result<Self, SignerError> {
        let fits = KeyType::ALL.iter().any(|key_type| {
            key_type.algorithm() == algorithm && key_type.signature_bytes() == bytes.len()
        });
        if !fits {
            return Err(SignerError::SignatureWidth {
                algorithm,
                bytes: bytes.len(),
            });
        }
        Ok(Self {
            algorithm,
            bytes,
            verified_with: None,
        })
    }

    /// Reads a signature in the form of X.509 and verifies it. `None` unless `der` is the one
    /// encoding of a signature of `message` by `key`.
    #[must_use]
    pub fn from_der_verified(key: &PublicKeyInfo, message: &[u8], der: &[u8]) -> Option<Self> {
        let algorithm = key.key_type.algorithm();
        let bytes = match algorithm {
            SignatureAlgorithm::RsaPkcs1Sha256 => der.to_vec(),
            _ => ecdsa_from_der(der, key.key_type.signature_bytes() / 2)?,
        };
        let signature = Self::from_raw(algorithm, bytes).ok()?;
        let key = VerifyingKey::from_spki(&key.spki_der).ok()?;
        let is_valid =
            signature.to_der() == der && key.verifies(&algorithm.digest(message), &signature.bytes);
        is_valid.then(|| signature.verified_with_key(&key))
    }

    /// Records that `key` has verified the signature over the requested message.
    pub(crate) fn verified_with_key(mut self, key: &VerifyingKey) -> Self {
        self.verified_with = Some(key.spki_shared());
        self
    }

    /// The algorithm that it was made with.
    #[must_use]
    pub const fn algorithm(&self) -> SignatureAlgorithm {
        self.algorithm
    }

    /// SPKI of the key that this crate verified the signature with, over the requested message;
    /// `None` if it was not verified here. A caller that compares this with the recorded key need
    /// not verify the signature again.
    #[must_use]
    pub fn verified_with(&self) -> Option<&[u8]> {
        self.verified_with.as_deref()
    }

    /// The raw bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The form for JWS: the raw bytes (RFC 7518 §3.3, §3.4).
    #[must_use]
    pub fn to_jws(&self) -> Vec<u8> {
        self.bytes.clone()
    }

    /// The form for `signatureValue` in X.509: `ECDSA-Sig-Value` for ECDSA, the raw bytes for RSA.
    #[must_use]
    pub fn to_der(&self) -> Vec<u8> {
        match self.algorithm {
            SignatureAlgorithm::RsaPkcs1Sha256 => self.bytes.clone(),
            SignatureAlgorithm::EcdsaP256Sha256 | SignatureAlgorithm::EcdsaP384Sha384 => {
                let (r, s) = self.bytes.split_at(self.bytes.len() / 2);
                let mut body = Vec::with_capacity(self.bytes.len() + 6);
                push_integer(&mut body, r);
                push_integer(&mut body, s);
                let mut der = Vec::with_capacity(body.len() + 2);
                der.extend([0x30, short_length(body.len())]);
                der.extend(body);
                der
            }
        }
    }
}

/// Whether `signature` is a signature of `message` by the key in `spki_der` (DER
/// `SubjectPublicKeyInfo` with a named curve).
///
/// Also `false` for a key that is malformed, of another type than `algorithm` needs, or not in
/// canonical DER.
#[must_use]
pub fn verify(
    spki_der: &[u8],
    algorithm: SignatureAlgorithm,
    message: &[u8],
    signature: &Signature,
) -> bool {
    signature.algorithm == algorithm
        && VerifyingKey::from_spki(spki_der).is_ok_and(|key| {
            key.key_type().algorithm() == algorithm
                && key.verifies(&algorithm.digest(message), &signature.bytes)
        })
}

/// `r || s`, each of `width` bytes. The caller must check that `der` is canonical.
fn ecdsa_from_der(der: &[u8], width: usize) -> Option<Vec<u8>> {
    let mut rest = der.get(2..)?;
    let mut raw = vec![0; 2 * width];
    for half in raw.chunks_exact_mut(width) {
        let [_, length, after @ ..] = rest else {
            return None;
        };
        let (integer, after) = after.split_at_checked(usize::from(*length))?;
        let integer = integer.strip_prefix(&[0]).unwrap_or(integer);
        half[width.checked_sub(integer.len())?..].copy_from_slice(integer);
        rest = after;
    }
    Some(raw)
}

/// Appends a non-negative DER INTEGER (X.690 §8.3): without superfluous leading zeros, but with one
/// if the top bit is set.
fn push_integer(der: &mut Vec<u8>, big_endian: &[u8]) {
    let zeros = big_endian.iter().take_while(|byte| **byte == 0).count();
    // Zero itself needs one octet.
    let minimal = &big_endian[zeros.min(big_endian.len().saturating_sub(1))..];
    let pad = minimal.first().is_some_and(|byte| byte & 0x80 != 0);
    der.extend([0x02, short_length(minimal.len() + usize::from(pad))]);
    if pad {
        der.push(0);
    }
    der.extend(minimal);
}

fn short_length(length: usize) -> u8 {
    u8::try_from(length)
        .ok()
        .filter(|length| *length < 0x80)
        .expect("two P-384 integers take 102 octets at most")
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
    use proptest::prelude::*;

    use super::*;
    use crate::{KeyRef, KeySpec, MemorySigner, Signer};

    #[tokio::test]
    async fn from_der_verified_accepts_only_the_exact_signature() {
        let signer = MemorySigner::new();
        for (id, key_type) in (0..).zip([KeyType::EcP256, KeyType::EcP384, KeyType::Rsa2048]) {
            let key = KeyRef {
                id: [id; 16].into(),
                label: "k".into(),
            };
            let spec = KeySpec { key, key_type };
            let public = signer.generate(&spec).await.expect("a key");
            let signed = signer.sign(&spec.key, key_type.algorithm(), b"text").await;
            let der = signed.expect("a signature").to_der();
            let read = |message, der: &[u8]| Signature::from_der_verified(&public, message, der);
            let signature = read(b"text", &der).expect("valid");
            assert_eq!(signature.verified_with(), Some(&public.spki_der[..]));
            assert!(read(b"else", &der).is_none());
            assert!(read(b"text", &[&der[..], &[0]].concat()).is_none());
            for at in 0..der.len() {
                let mut changed = der.clone();
                changed[at] ^= 0x41;
                assert!(read(b"text", &changed).is_none(), "byte {at}");
                assert!(read(b"text", &der[..at]).is_none(), "{at} bytes");
            }
        }
    }

    fn ecdsa(bytes: Vec<u8>) -> Signature {
        Signature::from_raw(SignatureAlgorithm::EcdsaP256Sha256, bytes).expect("64 bytes")
    }

    /// An independent parser that is stricter than any library: it accepts only the one correct DER
    /// form.
    fn read_der(der: &[u8], width: usize) -> Option<Vec<u8>> {
        let [0x30, length, body @ ..] = der else {
            return None;
        };
        let mut rest = body;
        let mut raw = Vec::new();
        if usize::from(*length) != body.len() {
            return None;
        }
        for _ in 0..2 {
            let [0x02, length, tail @ ..] = rest else {
                return None;
            };
            let (integer, after) = tail.split_at_checked(usize::from(*length))?;
            rest = after;
            let digits = match integer {
                [] => return None,
                [0] => &[][..],
                [0, next, ..] if next & 0x80 == 0 => return None,
                [0, digits @ ..] => digits,
                [first, ..] if first & 0x80 != 0 => return None,
                digits => digits,
            };
            raw.extend(std::iter::repeat_n(0, width.checked_sub(digits.len())?));
            raw.extend(digits);
        }
        rest.is_empty().then_some(raw)
    }

    proptest! {
        #[test]
        fn to_der_is_minimal_and_keeps_both_integers(
            r_zeros in 0usize..=32, s_zeros in 0usize..=32, mut raw in proptest::collection::vec(any::<u8>(), 64)
        ) {
            raw[..r_zeros].fill(0);
            raw[32..32 + s_zeros].fill(0);
            prop_assert_eq!(read_der(&ecdsa(raw.clone()).to_der(), 32), Some(raw));
        }
    }

    #[test]
    fn to_der_high_bit_adds_one_zero_octet() {
        let mut raw = vec![0; 64];
        raw[0] = 0x80;
        raw[63] = 0x7f;
        let der = ecdsa(raw).to_der();
        assert_eq!(&der[..5], &[0x30, 38, 0x02, 33, 0x00]);
        assert_eq!(&der[der.len() - 3..], &[0x02, 1, 0x7f]);
    }

    #[test]
    fn from_raw_wrong_length_is_refused() {
        for bytes in [0, 63, 65, 96] {
            assert!(
                Signature::from_raw(SignatureAlgorithm::EcdsaP256Sha256, vec![1; bytes]).is_err()
            );
        }
        assert!(Signature::from_raw(SignatureAlgorithm::RsaPkcs1Sha256, vec![1; 384]).is_err());
    }

    #[tokio::test]
    async fn verify_other_key_message_or_algorithm_is_false() {
        let signer = MemorySigner::new();
        let key = KeyRef {
            id: [7; 16].into(),
            label: "k".into(),
        };
        let spec = KeySpec {
            key: key.clone(),
            key_type: KeyType::EcP256,
        };
        let spki = signer.generate(&spec).await.expect("generates").spki_der;
        let algorithm = SignatureAlgorithm::EcdsaP256Sha256;
        let signature = signer.sign(&key, algorithm, b"m").await.expect("signs");
        assert!(verify(&spki, algorithm, b"m", &signature));
        assert!(!verify(&spki, algorithm, b"n", &signature));
        assert!(!verify(
            &spki,
            SignatureAlgorithm::EcdsaP384Sha384,
            b"m",
            &signature
        ));
        assert!(!verify(
            &spki[..spki.len() - 1],
            algorithm,
            b"m",
            &signature
        ));
        // The library accepts the bare point as a key, but it is not an SPKI.
        assert!(!verify(
            &spki[spki.len() - 65..],
            algorithm,
            b"m",
            &signature
        ));
        let asn1 = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &spki);
        assert!(asn1.verify(b"m", &signature.to_der()).is_ok());
    }
}
