//! The [`Signer`] trait and its types.
//!
//! The conformance suite (`testing::conformance`) checks that every backend behaves alike.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use aws_lc_rs::digest;

use crate::copies::KeyCopies;
use crate::error::SignerError;
use crate::public_key::PublicKeyInfo;
use crate::signature::Signature;

/// Holds private keys and signs with them.
///
/// All methods may be called from many tasks at once, and all of them end: backends that may hang
/// have their own deadline and return [`SignerError::Deadline`]. An operation may still take effect
/// after its caller has given up. Therefore `generate` refuses an existing id, and the caller reads
/// the public key instead.
#[async_trait]
pub trait Signer: Send + Sync + 'static {
    /// Type of the backend.
    fn kind(&self) -> BackendKind;

    /// Type of the backend that is responsible for this key. It differs from [`Signer::kind`] only
    /// for the old keys during a move to an HSM.
    fn kind_of(&self, _key: &KeyRef) -> BackendKind {
        self.kind()
    }

    /// Its keys that can be copied to other nodes, if it has such.
    fn copies(&self) -> Option<&dyn KeyCopies> {
        None
    }

    /// Serial numbers of the tokens behind this signer; empty if there are none.
    fn token_serials(&self) -> Vec<String>;

    /// Generates a key pair with the id and label that the caller chose.
    ///
    /// # Errors
    /// [`SignerError::AlreadyExists`] if a key has this id, whatever its label.
    async fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError>;

    /// Returns the public key of a key, which is found by its id.
    ///
    /// # Errors
    /// [`SignerError::NotFound`], [`SignerError::Ambiguous`] if two keys have this id, and
    /// [`SignerError::UnsafeKey`] if the private key may have been outside its token.
    async fn public_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError>;

    /// The same for a key that should exist, and that another process may have created. If it is
    /// missing, a backend that caches its list of keys reads the list again, which is expensive.
    ///
    /// # Errors
    /// Those of [`Signer::public_key`].
    async fn expect_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        self.public_key(key).await
    }

    /// Signs `message`, which is hashed here with the hash function of `algorithm`.
    ///
    /// # Errors
    /// Those of [`Signer::public_key`], and [`SignerError::AlgorithmMismatch`] if the key has
    /// another type.
    async fn sign(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError>;

    /// Like [`Signer::sign`], but before all queued SVIDs. It is for work on authorities, such as
    /// signing an intermediate CA with a key that also signs SVIDs. Such calls must be rare: many
    /// of them could delay SVIDs forever.
    ///
    /// # Errors
    /// Those of [`Signer::sign`].
    async fn sign_first(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.sign(key, algorithm, message).await
    }

    /// Destroys a key permanently: both objects, or the one that a crash left. Used for keys
    /// without an authority.
    ///
    /// # Errors
    /// [`SignerError::NotFound`], and [`SignerError::LabelMismatch`] if the key with this id has
    /// another label.
    async fn delete(&self, key: &KeyRef) -> Result<(), SignerError>;

    /// Every key whose label starts with `label_prefix` and whose id is a [`KeyId`], sorted by
    /// label, then id.
    async fn list(&self, label_prefix: &str) -> Result<Vec<KeyListing>, SignerError>;

    /// State of the backend when it was last used. Never waits.
    fn health(&self) -> Health;
}

/// Type of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BackendKind {
    /// Keys in the memory of this process, lost when it ends.
    Memory,
    /// Keys in files on this machine.
    Disk,
    /// Keys on a PKCS#11 token.
    Pkcs11,
    /// Keys of a KeyManager plugin, for this node alone.
    Plugin,
    /// Keys of a KeyManager plugin that every node can use.
    SharedPlugin,
}

impl BackendKind {
    /// Name in metrics and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Pkcs11 => "pkcs11",
            Self::Plugin => "plugin",
            Self::SharedPlugin => "shared-plugin",
        }
    }

    /// Whether several nodes can use the same key.
    #[must_use]
    pub const fn can_share(self) -> bool {
        matches!(self, Self::Pkcs11 | Self::SharedPlugin)
    }

    /// Whether each node can keep a copy of the same key.
    #[must_use]
    pub const fn can_copy(self) -> bool {
        matches!(self, Self::Memory | Self::Disk)
    }

    /// Most keys that the backend holds, or for a token that it lists; `None` for plugins.
    #[must_use]
    pub const fn keys_max(self) -> Option<usize> {
        match self {
            Self::Memory | Self::Disk => Some(crate::software::KEYS_MAX),
            Self::Pkcs11 => Some(crate::pkcs11::LISTED_MAX),
            Self::Plugin | Self::SharedPlugin => None,
        }
    }

    /// Whether a KeyManager plugin has the keys.
    #[must_use]
    pub const fn is_plugin(self) -> bool {
        matches!(self, Self::Plugin | Self::SharedPlugin)
    }
}

/// Identifies a key in its backend (`CKA_ID`): 16 random bytes that the caller chooses before the
/// key exists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId([u8; KeyId::BYTES]);

impl KeyId {
    /// The length of every id.
    pub const BYTES: usize = 16;

    /// Wraps the bytes as they are.
    #[must_use]
    pub const fn new(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }

    /// The bytes.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; Self::BYTES] {
        &self.0
    }
}

impl From<[u8; KeyId::BYTES]> for KeyId {
    fn from(bytes: [u8; KeyId::BYTES]) -> Self {
        Self(bytes)
    }
}

impl TryFrom<&[u8]> for KeyId {
    type Error = std::array::TryFromSliceError;

    fn try_from(bytes: &[u8]) -> Result<Self, Self::Error> {
        bytes.try_into().map(Self)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyId({self})")
    }
}

/// The id and label of a key. Keys are found by `id`; `label` is for people, and for finding unused
/// keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRef {
    /// `CKA_ID`.
    pub id: KeyId,
    /// `CKA_LABEL`, 1 to [`KeyRef::LABEL_BYTES_MAX`] bytes.
    pub label: String,
}

impl KeyRef {
    /// The longest label that `generate` accepts.
    pub const LABEL_BYTES_MAX: usize = 255;

    pub(crate) fn check_label(&self) -> Result<(), SignerError> {
        match self.label.len() {
            1..=Self::LABEL_BYTES_MAX => Ok(()),
            bytes => Err(SignerError::LabelLength { bytes }),
        }
    }
}

impl fmt::Display for KeyRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\" (id {})", self.label, self.id)
    }
}

/// A key to generate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySpec {
    /// Its id and label.
    pub key: KeyRef,
    /// Its type.
    pub key_type: KeyType,
}

/// The key types that SPIRE's key managers support.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyType {
    /// ECDSA over NIST P-256.
    EcP256,
    /// ECDSA over NIST P-384.
    EcP384,
    /// RSA, 2048-bit modulus, exponent 65537.
    Rsa2048,
    /// RSA, 4096-bit modulus, exponent 65537.
    Rsa4096,
}

impl KeyType {
    /// Every key type.
    pub const ALL: [Self; 4] = [Self::EcP256, Self::EcP384, Self::Rsa2048, Self::Rsa4096];

    /// The algorithm that keys of this type sign with.
    #[must_use]
    pub const fn algorithm(self) -> SignatureAlgorithm {
        match self {
            Self::EcP256 => SignatureAlgorithm::EcdsaP256Sha256,
            Self::EcP384 => SignatureAlgorithm::EcdsaP384Sha384,
            Self::Rsa2048 | Self::Rsa4096 => SignatureAlgorithm::RsaPkcs1Sha256,
        }
    }

    /// Name in configuration and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::EcP256 => "ec-p256",
            Self::EcP384 => "ec-p384",
            Self::Rsa2048 => "rsa-2048",
            Self::Rsa4096 => "rsa-4096",
        }
    }

    /// Length of every signature by a key of this type: that of `r || s`, or of the modulus.
    pub(crate) const fn signature_bytes(self) -> usize {
        match self {
            Self::EcP256 => 64,
            Self::EcP384 => 96,
            Self::Rsa2048 => 256,
            Self::Rsa4096 => 512,
        }
    }
}

impl fmt::Display for KeyType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A signature algorithm with its hash function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SignatureAlgorithm {
    /// `ecdsa-with-SHA256` over P-256; ES256.
    EcdsaP256Sha256,
    /// `ecdsa-with-SHA384` over P-384; ES384.
    EcdsaP384Sha384,
    /// `sha256WithRSAEncryption` (RSASSA-PKCS1-v1_5, RFC 8017 §8.2); RS256.
    RsaPkcs1Sha256,
}

impl SignatureAlgorithm {
    /// Name in messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::EcdsaP256Sha256 => "ecdsa-p256-sha256",
            Self::EcdsaP384Sha384 => "ecdsa-p384-sha384",
            Self::RsaPkcs1Sha256 => "rsa-pkcs1-sha256",
        }
    }

    /// Hashes a message with the algorithm's hash function.
    #[must_use]
    pub fn digest(self, message: &[u8]) -> digest::Digest {
        match self {
            Self::EcdsaP256Sha256 | Self::RsaPkcs1Sha256 => {
                digest::digest(&digest::SHA256, message)
            }
            Self::EcdsaP384Sha384 => digest::digest(&digest::SHA384, message),
        }
    }

    /// Checks that a key of this type signs with this algorithm.
    ///
    /// # Errors
    /// [`SignerError::AlgorithmMismatch`].
    pub fn require_for(self, key_type: KeyType) -> Result<(), SignerError> {
        if key_type.algorithm() == self {
            Ok(())
        } else {
            Err(SignerError::AlgorithmMismatch {
                key_type,
                algorithm: self,
            })
        }
    }
}

impl fmt::Display for SignatureAlgorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A key found by [`Signer::list`].
///
/// A complete key has one private and one public object. A crash during generation leaves only a
/// public one, and tokens accept several objects with the same id. Both cases are listed, so that
/// they can be cleaned up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyListing {
    /// Id and label as stored in the backend.
    pub key: KeyRef,
    /// Private objects with this id and label.
    pub private_objects: u32,
    /// Public objects with this id and label.
    pub public_objects: u32,
}

impl KeyListing {
    /// Whether it is exactly one key with both objects.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.private_objects == 1 && self.public_objects == 1
    }
}

/// State of a backend when it was last used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Whether the next call can succeed: there was no device error since the last success, and a
    /// thread is free.
    pub usable: bool,
    /// The error that made it unusable, or the last backend error since a successful call.
    pub last_error: Option<SignerError>,
    /// Sessions (threads) of the backend; 0 if it needs none.
    pub sessions: u32,
    /// Idle sessions.
    pub sessions_free: u32,
    /// Calls that are queued for a session.
    pub queued: u32,
    /// Age of the oldest call that has not returned within its time limit.
    pub hanging: Option<std::time::Duration>,
}

#[async_trait]
impl<S: Signer + ?Sized> Signer for Arc<S> {
    fn kind(&self) -> BackendKind {
        (**self).kind()
    }

    fn kind_of(&self, key: &KeyRef) -> BackendKind {
        (**self).kind_of(key)
    }

    fn copies(&self) -> Option<&dyn KeyCopies> {
        (**self).copies()
    }

    fn token_serials(&self) -> Vec<String> {
        (**self).token_serials()
    }

    async fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError> {
        (**self).generate(spec).await
    }

    async fn public_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        (**self).public_key(key).await
    }

    async fn expect_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        (**self).expect_key(key).await
    }

    async fn sign(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        (**self).sign(key, algorithm, message).await
    }

    async fn sign_first(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        (**self).sign_first(key, algorithm, message).await
    }

    async fn delete(&self, key: &KeyRef) -> Result<(), SignerError> {
        (**self).delete(key).await
    }

    async fn list(&self, label_prefix: &str) -> Result<Vec<KeyListing>, SignerError> {
        (**self).list(label_prefix).await
    }

    fn health(&self) -> Health {
        (**self).health()
    }
}
