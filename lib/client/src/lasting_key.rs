//! The key that an agent keeps across renewals.
//!
//! A backup does not have the keys of later SVIDs. So after a restore, this key is the only proof of a host that a
//! rotation cannot end. At all other times the cluster refuses it.

use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_api::chancery::returns::v1::{GetWindowRequest, RegisterLastingKeyRequest};
use tonic::Status;

use crate::credentials::{self, ChallengeKey};
use crate::former_keys::FormerKeys;
use crate::servers::{self, Servers};
use crate::state::Store;

/// The lasting key, and the keys of earlier SVIDs that must accompany it.
pub struct LastingKey {
    pub(crate) key: ChallengeKey,
    pub(crate) former: FormerKeys,
}

impl LastingKey {
    /// The stored key; `None` if there is none that can be used.
    pub fn load(store: &Store) -> Option<Self> {
        Some(Self {
            key: ChallengeKey::parse(&store.lasting_key()?)?,
            former: FormerKeys::load(store.dir()),
        })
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
        let created = tokio::task::spawn_blocking(move || create(&store, &agent_id)).await;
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

/// Reuses the stored key for the same agent, whose earlier registration may have succeeded unnoticed.
fn create(store: &Store, agent_id: &str) -> Result<ChallengeKey, String> {
    if store.is_lasting_key_of(agent_id)
        && let Some(stored) = LastingKey::load(store)
    {
        return Ok(stored.key);
    }
    let new = credentials::generate().map_err(|error| error.to_string())?;
    store
        .save_lasting_key(agent_id, &new.key)
        .map_err(|error| error.to_string())?;
    ChallengeKey::parse(&new.key).ok_or_else(|| "the new key cannot be used".to_owned())
}

async fn register(servers: &Servers, key: &ChallengeKey) -> Result<(), Status> {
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
