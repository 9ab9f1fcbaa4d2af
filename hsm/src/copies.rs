//! Keys of which several nodes each keep a copy.

use async_trait::async_trait;
use zeroize::Zeroizing;

use crate::error::SignerError;
use crate::public_key::PublicKeyInfo;
use crate::signer::KeyRef;

/// A backend whose keys are in files or in memory, so that they can be copied. A token never is one.
#[async_trait]
pub trait KeyCopies: Send + Sync {
    /// Whether it has this key.
    fn has(&self, key: &KeyRef) -> bool;

    /// The private key as unencrypted PKCS#8.
    ///
    /// # Errors
    /// [`SignerError::NotFound`].
    fn export(&self, key: &KeyRef) -> Result<Zeroizing<Vec<u8>>, SignerError>;

    /// Stores a private key like one that was generated here.
    ///
    /// # Errors
    /// [`SignerError::UnsupportedKey`] unless it belongs to `public`, and [`SignerError::AlreadyExists`].
    async fn import(
        &self,
        key: &KeyRef,
        public: &PublicKeyInfo,
        pkcs8: &[u8],
    ) -> Result<(), SignerError>;
}
