//! Checks that this node can use the key of an authority.

use chancery_base::environment::random;
use chancery_hsm::{KeyRef, PublicKeyInfo, SignerError};
use chancery_raft_store::model::Authority;

use super::ca_keys::{CaKeys, key_ref};

/// Bytes that a key signs as a test.
const TRIAL_BYTES: usize = 32;

/// Why this node cannot use a key.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error(transparent)]
    Signer(#[from] SignerError),
    #[error("the recorded key id of the authority is invalid")]
    NoKeyId,
    #[error("the token's key is not the one that is recorded for the authority")]
    OtherKey,
    #[error("the token's signature does not verify with the recorded key")]
    BadSignature,
}

impl CaKeys {
    /// Looks up the key of an authority in the backend, without a signature.
    pub(super) async fn find_key(
        &self,
        authority: &Authority,
    ) -> Result<(KeyRef, PublicKeyInfo), KeyError> {
        let key = key_ref(authority).ok_or(KeyError::NoKeyId)?;
        let public = self.signer().expect_key(&key).await?;
        match public.spki_der == authority.public_key {
            true => Ok((key, public)),
            false => Err(KeyError::OtherKey),
        }
    }

    /// Signs random bytes with a key and verifies the signature.
    pub(super) async fn try_key(
        &self,
        key: &KeyRef,
        public: &PublicKeyInfo,
    ) -> Result<(), KeyError> {
        let algorithm = public.key_type.algorithm();
        let message = random::<TRIAL_BYTES>();
        let signature = self.signer().sign(key, algorithm, &message).await?;
        match chancery_hsm::verify(&public.spki_der, algorithm, &message, &signature) {
            true => Ok(()),
            false => Err(KeyError::BadSignature),
        }
    }
}
