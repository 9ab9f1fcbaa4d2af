//! The signature algorithms of JWT-SVIDs.

use aws_lc_rs::signature::{self, UnparsedPublicKey};

use crate::key::{KeyError, KeyKind, PublicKey, SignatureAlgorithm};

/// An algorithm of JWT-SVID §2.1. All nine are accepted; Chancery signs with the one that
/// [`JwtAlgorithm::for_key`] returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum JwtAlgorithm {
    /// ECDSA on P-256 with SHA-256.
    Es256,
    /// ECDSA on P-384 with SHA-384.
    Es384,
    /// ECDSA on P-521 with SHA-512.
    Es512,
    /// RSASSA-PKCS1-v1_5 with SHA-256.
    Rs256,
    /// RSASSA-PKCS1-v1_5 with SHA-384.
    Rs384,
    /// RSASSA-PKCS1-v1_5 with SHA-512.
    Rs512,
    /// RSASSA-PSS with SHA-256.
    Ps256,
    /// RSASSA-PSS with SHA-384.
    Ps384,
    /// RSASSA-PSS with SHA-512.
    Ps512,
}

impl JwtAlgorithm {
    /// All algorithms.
    pub const ALL: [Self; 9] = [
        Self::Es256,
        Self::Es384,
        Self::Es512,
        Self::Rs256,
        Self::Rs384,
        Self::Rs512,
        Self::Ps256,
        Self::Ps384,
        Self::Ps512,
    ];

    /// The algorithm with which a key of this kind signs tokens, if it does.
    #[must_use]
    pub fn for_key(kind: KeyKind) -> Option<Self> {
        match kind {
            KeyKind::EcP256 => Some(Self::Es256),
            KeyKind::EcP384 => Some(Self::Es384),
            KeyKind::Rsa { .. } => Some(Self::Rs256),
            KeyKind::EcP521 | KeyKind::Ed25519 => None,
        }
    }

    /// The value of `alg` (RFC 7518 §3.1).
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Es256 => "ES256",
            Self::Es384 => "ES384",
            Self::Es512 => "ES512",
            Self::Rs256 => "RS256",
            Self::Rs384 => "RS384",
            Self::Rs512 => "RS512",
            Self::Ps256 => "PS256",
            Self::Ps384 => "PS384",
            Self::Ps512 => "PS512",
        }
    }

    /// The algorithm for a value of `alg`. `none` and MACs are refused.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|algorithm| algorithm.name() == name)
    }

    /// Length of a raw ECDSA signature in bytes; RSA's depends on the key.
    pub(super) fn signature_bytes(self) -> Option<usize> {
        match self {
            Self::Es256 => Some(64),
            Self::Es384 => Some(96),
            Self::Es512 => Some(132),
            _ => None,
        }
    }

    /// Verifies a raw signature, as in a token.
    ///
    /// # Errors
    /// [`KeyError::AlgorithmMismatch`] if a key of this kind does not sign with the algorithm;
    /// [`KeyError::BadSignature`].
    pub fn verify(
        self,
        key: &PublicKey,
        signing_input: &[u8],
        signature: &[u8],
    ) -> Result<(), KeyError> {
        let rsa = |algorithm| match key.kind() {
            KeyKind::Rsa { .. } => key.verify(algorithm, signing_input, signature),
            _ => Err(KeyError::AlgorithmMismatch),
        };
        // RFC 7518 §3.4 has one curve for each hash. X.509 also has other pairs.
        let (kind, fixed) = match self {
            Self::Es256 => (KeyKind::EcP256, &signature::ECDSA_P256_SHA256_FIXED),
            Self::Es384 => (KeyKind::EcP384, &signature::ECDSA_P384_SHA384_FIXED),
            Self::Es512 => (KeyKind::EcP521, &signature::ECDSA_P521_SHA512_FIXED),
            Self::Rs256 => return rsa(SignatureAlgorithm::RsaPkcs1Sha256),
            Self::Rs384 => return rsa(SignatureAlgorithm::RsaPkcs1Sha384),
            Self::Rs512 => return rsa(SignatureAlgorithm::RsaPkcs1Sha512),
            Self::Ps256 => return rsa(SignatureAlgorithm::RsaPssSha256),
            Self::Ps384 => return rsa(SignatureAlgorithm::RsaPssSha384),
            Self::Ps512 => return rsa(SignatureAlgorithm::RsaPssSha512),
        };
        if key.kind() != kind {
            return Err(KeyError::AlgorithmMismatch);
        }
        UnparsedPublicKey::new(fixed, key.bits())
            .verify(signing_input, signature)
            .map_err(|_| KeyError::BadSignature)
    }
}
