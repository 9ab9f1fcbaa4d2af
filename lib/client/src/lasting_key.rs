//! The key that an agent keeps across renewals.
//!
//! A backup does not have the keys of later SVIDs. So after a restore, this key is the only proof of a host that a
//! rotation cannot end. At all other times the cluster refuses it.

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_api::chancery::returns::v1::{GetWindowRequest, RegisterLastingKeyRequest};
use tonic::Status;

use crate::credentials;
use crate::servers::{self, Servers};
use crate::state::Store;

/// A P-256 key.
pub struct LastingKey {
    pair: EcdsaKeyPair,
    /// SubjectPublicKeyInfo, DER.
    pub(crate) public: Vec<u8>,
}

impl LastingKey {
    /// The stored key; `None` if there is none that can be used.
    pub fn load(store: &Store) -> Option<Self> {
        Self::parse(&store.lasting_key()?)
    }

    fn parse(pkcs8: &[u8]) -> Option<Self> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8).ok()?;
        let public = pair.public_key().as_der().ok()?.as_ref().to_vec();
        Some(Self { pair, public })
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, aws_lc_rs::error::Unspecified> {
        Ok(self
            .pair
            .sign(&chancery_base::environment::generator(), message)?
            .as_ref()
            .to_vec())
    }

    /// Reuses the stored key for the same agent, whose earlier registration may have succeeded unnoticed.
    fn create(store: &Store, agent_id: &str) -> Result<Self, String> {
        if let Some(key) = store
            .is_lasting_key_of(agent_id)
            .then(|| Self::load(store))
            .flatten()
        {
            return Ok(key);
        }
        let new = credentials::generate().map_err(|error| error.to_string())?;
        store
            .save_lasting_key(agent_id, &new.key)
            .map_err(|error| error.to_string())?;
        Self::parse(&new.key).ok_or_else(|| "the new key cannot be used".to_owned())
    }
}

/// Returns for how many seconds after the expiry of its SVID the calling agent may return. With a `store`, it also
/// registers a lasting key if the cluster has none.
///
/// # Errors
/// A call has failed.
pub async fn read_window(
    servers: &Servers,
    store: Option<&Store>,
    agent_id: &str,
) -> Result<u32, Status> {
    let window = servers.call(|channel| async {
        ReturnsClient::new(channel)
            .get_window(servers::request(GetWindowRequest {}))
            .await
    });
    let window = window.await?.into_inner();
    if let Some(store) = store.filter(|_| window.wants_lasting_key) {
        let (store, agent_id) = (store.clone(), agent_id.to_owned());
        let created =
            tokio::task::spawn_blocking(move || LastingKey::create(&store, &agent_id)).await;
        match created.map_err(|error| error.to_string()).flatten() {
            Ok(key) => register(servers, &key).await?,
            Err(error) => tracing::warn!(
                error,
                "cannot save a lasting key; trying again after the next renewal"
            ),
        }
    }
    Ok(window.seconds)
}

async fn register(servers: &Servers, key: &LastingKey) -> Result<(), Status> {
    let request = RegisterLastingKeyRequest {
        key_sha256: digest(&SHA256, &key.public).as_ref().to_vec(),
    };
    let registered = servers.call(|channel| {
        let request = servers::request(request.clone());
        async move {
            ReturnsClient::new(channel)
                .register_lasting_key(request)
                .await
        }
    });
    match registered.await {
        Err(status) if servers::is_temporary(&status) => return Err(status),
        Err(status) => tracing::info!(
            why = status.message(),
            "the lasting key is not registered; trying again after the next renewal"
        ),
        Ok(_) => {}
    }
    Ok(())
}
