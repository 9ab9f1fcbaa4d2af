//! Keys in memory, for short-lived intermediates, demos and tests.
//!
//! aws-lc-rs generates and holds the keys, and wipes a private key after its last use.
//! Nothing is written to disk: the keys are lost when the process ends.

use std::fmt;

use async_trait::async_trait;
use zeroize::Zeroizing;

use crate::copies::KeyCopies;
use crate::error::SignerError;
use crate::public_key::PublicKeyInfo;
use crate::signature::Signature;
use crate::signer::{
    BackendKind, Health, KeyListing, KeyRef, KeySpec, KeyType, SignatureAlgorithm, Signer,
};
use crate::software::{KeyTable, SoftwareKey};

/// Keys held in memory.
#[derive(Default)]
pub struct MemorySigner {
    keys: KeyTable,
}

impl MemorySigner {
    /// A signer without keys.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl fmt::Debug for MemorySigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemorySigner")
            .field("keys", &self.keys.len())
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl KeyCopies for MemorySigner {
    fn has(&self, key: &KeyRef) -> bool {
        self.keys.find(key).is_ok()
    }

    fn export(&self, key: &KeyRef) -> Result<Zeroizing<Vec<u8>>, SignerError> {
        self.keys.find(key)?.to_pkcs8()
    }

    async fn import(
        &self,
        key: &KeyRef,
        public: &PublicKeyInfo,
        pkcs8: &[u8],
    ) -> Result<(), SignerError> {
        self.keys.insert(SoftwareKey::copy(key, public, pkcs8)?)
    }
}

#[async_trait]
impl Signer for MemorySigner {
    fn kind(&self) -> BackendKind {
        BackendKind::Memory
    }

    fn copies(&self) -> Option<&dyn KeyCopies> {
        Some(self)
    }

    fn token_serials(&self) -> Vec<String> {
        Vec::new()
    }

    async fn generate(&self, spec: &KeySpec) -> Result<PublicKeyInfo, SignerError> {
        spec.key.check_label()?;
        self.keys.require_free(spec.key.id)?;
        let made = match spec.key_type {
            KeyType::EcP256 | KeyType::EcP384 => SoftwareKey::generate(spec)?,
            // Searching for primes takes up to seconds: use a blocking thread.
            KeyType::Rsa2048 | KeyType::Rsa4096 => {
                let spec = spec.clone();
                tokio::task::spawn_blocking(move || SoftwareKey::generate(&spec))
                    .await
                    .map_err(|_| SignerError::Crypto {
                        operation: "key generation",
                    })??
            }
        };
        let public = made.public().clone();
        self.keys.insert(made)?;
        Ok(public)
    }

    async fn public_key(&self, key: &KeyRef) -> Result<PublicKeyInfo, SignerError> {
        Ok(self.keys.find(key)?.public().clone())
    }

    async fn sign(
        &self,
        key: &KeyRef,
        algorithm: SignatureAlgorithm,
        message: &[u8],
    ) -> Result<Signature, SignerError> {
        self.keys.find(key)?.sign(algorithm, message)
    }

    async fn delete(&self, key: &KeyRef) -> Result<(), SignerError> {
        self.keys.find_labelled(key)?;
        self.keys.remove(key.id);
        Ok(())
    }

    async fn list(&self, label_prefix: &str) -> Result<Vec<KeyListing>, SignerError> {
        Ok(self.keys.list(label_prefix))
    }

    fn health(&self) -> Health {
        Health {
            usable: true,
            last_error: None,
            sessions: 0,
            sessions_free: 0,
            queued: 0,
            hanging: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::software::KEYS_MAX;

    #[tokio::test]
    async fn generate_at_key_limit_is_refused() {
        let signer = MemorySigner::new();
        let spec = |n: usize| {
            let mut id = [0; 16];
            id[..8].copy_from_slice(&n.to_be_bytes());
            KeySpec {
                key: KeyRef {
                    id: id.into(),
                    label: "k".into(),
                },
                key_type: KeyType::EcP256,
            }
        };
        for n in 0..KEYS_MAX {
            signer.generate(&spec(n)).await.expect("below the bound");
        }
        let refused = signer
            .generate(&spec(KEYS_MAX))
            .await
            .expect_err("at the bound");
        assert_eq!(refused, SignerError::TooManyKeys { limit: KEYS_MAX });
    }
}
