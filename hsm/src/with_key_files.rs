//! The signer of a node that moves from key files to an HSM.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;

use crate::copies::KeyCopies;
use crate::{
    BackendKind, DiskSigner, Health, KeyListing, KeyRef, KeySpec, Metered, PublicKeyInfo,
    Signature, SignatureAlgorithm, Signer, SignerError,
};

/// A token, and the key files that the node used before. Those keys still sign, so that agents that
/// know only the old roots can connect. New keys are always created in the token.
///
/// Its type, health and list of keys are those of the token, so that no report takes a file for a
/// key in the HSM.
pub struct WithKeyFiles {
    token: Arc<dyn Signer>,
    files: Arc<DiskSigner>,
    metered_files: Metered<Arc<DiskSigner>>,
}

impl WithKeyFiles {
    /// Adds the keys in `files` to those of `token`.
    #[must_use]
    pub fn new(token: Arc<dyn Signer>, files: DiskSigner) -> Self {
        let files = Arc::new(files);
        Self {
            token,
            metered_files: Metered::new(Arc::clone(&files)),
            files,
        }
    }

    fn backend_of(&self, key: &KeyRef) -> &dyn Signer {
        match self.files.has(key) {
            true => &self.metered_files,
            false => &*self.token,
        }
    }
}

impl fmt::Debug for WithKeyFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WithKeyFiles")
            .field("files", &self.files)
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl Signer for WithKeyFiles {
    fn kind(&self) -> BackendKind {
        self.token.kind()
    }

    fn kind_of(&self, key: &KeyRef) -> BackendKind {
        self.backend_of(key).kind()
    }

    fn copies(&self) -> Option<&dyn KeyCopies> {
        Some(&*self.files)
    }

    fn token_serials(&self) -> Vec<String> {
        self.token.token_serials()
    }

    /// The files receive this call only for an id that they have, and refuse it.
    async fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError> {
        self.backend_of(&spec.key).generate(spec).await
    }

    async fn public_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        self.backend_of(key).public_key(key).await
    }

    async fn expect_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        self.backend_of(key).expect_key(key).await
    }

    async fn sign(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.backend_of(key).sign(key, algorithm, message).await
    }

    async fn sign_first(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.backend_of(key)
            .sign_first(key, algorithm, message)
            .await
    }

    async fn delete(&self, key: &KeyRef) -> Result<(), SignerError> {
        self.backend_of(key).delete(key).await
    }

    async fn list(&self, label_prefix: &str) -> Result<Vec<KeyListing>, SignerError> {
        self.token.list(label_prefix).await
    }

    fn health(&self) -> Health {
        self.token.health()
    }
}
