//! Lets an agent serve after a restart without a server: it saves its registry and its SVIDs before it
//! publishes them. Locks and revocations have files of their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::watch::v1::Update;
use chancery_base::environment;
use chancery_client::credentials::Svid;
use chancery_client::servers::Servers;
use chancery_client::state::Keys;
use chancery_conditions::catalogue::agent::SVIDS_NOT_CACHED;
use prost::Message;
use tokio::sync::Notify;
use zeroize::{Zeroize as _, Zeroizing};

use super::arrival::{Arrival, SavedArrival};
use super::plan::CachedSvid;
use super::registry::{Registry, RegistryBuilder};
use super::restart_file::RestartFile;
use crate::config::Config;
use crate::entry::Entry;

/// How long a starting agent waits for the servers before it serves what it has saved.
pub(crate) const PROMPT_ANSWER: Duration = Duration::from_millis(1_500);

/// The agent whose workloads the SVIDs are for, and its type of keys.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Owner {
    #[prost(string, tag = "1")]
    agent_id: String,
    /// Empty for SPIRE's servers.
    #[prost(string, tag = "2")]
    cluster_id: String,
    #[prost(string, tag = "3")]
    key_type: String,
}

impl Owner {
    pub(super) fn new(own: &Svid, servers: &Servers, config: &Config) -> Self {
        Self {
            agent_id: own.id.clone(),
            cluster_id: servers.cluster().unwrap_or_default().first_id,
            key_type: format!("{:?}", config.workload_key_type),
        }
    }
}

/// What the agent's previous process has served.
pub(super) struct Saved {
    pub(super) owner: Owner,
    pub(super) registry: Registry,
    /// All are due for renewal.
    pub(super) svids: BTreeMap<String, CachedSvid>,
    pub(super) cluster_cas: Vec<Vec<u8>>,
}

#[derive(Clone, Default)]
pub(crate) struct RestartCache {
    /// `None` if the host has no suitable folder, or the agent keeps no key.
    file: Option<RestartFile>,
    saved: Arc<Notify>,
}

/// The content of the file. The next release reads it during its upgrade, so tags keep their meaning.
#[derive(Message)]
struct Content {
    #[prost(message, required, tag = "1")]
    owner: Owner,
    #[prost(message, required, tag = "2")]
    registry: Update,
    #[prost(message, repeated, tag = "3")]
    svids: Vec<SavedSvid>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    cluster_cas: Vec<Vec<u8>>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct SavedSvid {
    #[prost(string, tag = "1")]
    entry_id: String,
    #[prost(bytes = "vec", repeated, tag = "2")]
    chain: Vec<Vec<u8>>,
    #[prost(bytes = "vec", tag = "3")]
    key: Vec<u8>,
    #[prost(int64, tag = "4")]
    issued_at: i64,
    #[prost(int64, tag = "5")]
    expires_at: i64,
    #[prost(string, optional, tag = "6")]
    authority: Option<String>,
    #[prost(message, required, tag = "7")]
    arrival: SavedArrival,
}

impl std::fmt::Debug for SavedSvid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SVID of entry {}", self.entry_id)
    }
}

impl Drop for SavedSvid {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl RestartCache {
    pub(super) fn open(config: &Config) -> Self {
        // Such an agent attests at each start, which needs a server.
        if config.keys == Keys::Memory {
            return Self::default();
        }
        let file = RestartFile::open(config).inspect_err(|why| {
            let cause = format!("no folder can keep the SVIDs for a restart: {why}");
            tracing::warn!("{cause}");
            SVIDS_NOT_CACHED.raise("", cause);
        });
        Self {
            file: file.ok(),
            ..Self::default()
        }
    }

    /// `None` unless an SVID may still be valid.
    pub(super) fn load(&self, config: &Config) -> Option<Saved> {
        let bytes = self.file.as_ref()?.read().ok()?;
        let saved = decode(&bytes, config).inspect_err(|error| {
            tracing::warn!(error, "cannot read the cached SVIDs; waiting for a server");
        });
        saved.ok().filter(|saved| !saved.svids.is_empty())
    }

    /// Saves the SVIDs that may be served for the entries of `registry`.
    pub(super) fn save(
        &self,
        owner: Owner,
        registry: &Registry,
        svids: &BTreeMap<String, CachedSvid>,
        cluster_cas: Vec<Vec<u8>>,
    ) {
        let Some(file) = &self.file else { return };
        let now = environment::now();
        let is_kept = |cached: &&CachedSvid| {
            let entry = registry.entries.get(&cached.entry.id);
            entry.is_some_and(|entry| may_serve(cached, entry, now))
        };
        let svids: Vec<_> = svids.values().filter(is_kept).map(SavedSvid::of).collect();
        let Some(expires_at) = svids.iter().map(|svid| svid.expires_at).max() else {
            return file.remove();
        };
        let content = Content {
            owner,
            // The cluster may be restored to a lower index meanwhile.
            registry: Update {
                feed_index: 0,
                ..registry.to_update()
            },
            svids,
            cluster_cas,
        };
        let written = file.write(&Zeroizing::new(content.encode_to_vec()), expires_at);
        if written.is_err() {
            // It may have what was withdrawn since.
            file.remove();
        } else {
            self.saved.notify_one();
        }
        let cause = |error| format!("cannot save the SVIDs for a restart: {error}");
        SVIDS_NOT_CACHED.set("", written.err().map(cause));
    }

    /// Waits until [`Self::save`] has written its file. The tokens may have been deleted with the previous one.
    pub(crate) async fn until_saved(&self) {
        self.saved.notified().await;
    }

    /// Whether the file was deleted, or could not be written.
    pub(super) fn is_missing(&self) -> bool {
        self.file.as_ref().is_some_and(|file| !file.exists())
    }

    /// What the previous process has passed to [`Self::save_tokens`], if this one continues with its SVIDs.
    pub(crate) fn load_tokens(&self) -> Option<Zeroizing<Vec<u8>>> {
        self.file.as_ref()?.for_tokens().read().ok()
    }

    /// Saves JWT-SVIDs and WIT-SVIDs, the last of which expires at `expires_at`. They count only together with
    /// the entries and the bundle that [`Self::save`] has saved.
    pub(crate) fn save_tokens(&self, bytes: &[u8], expires_at: Option<i64>) {
        let Some(file) = &self.file else { return };
        let (tokens, expires_at) = (file.for_tokens(), expires_at.filter(|_| file.exists()));
        let error = expires_at.and_then(|expires_at| tokens.write(bytes, expires_at).err());
        if expires_at.is_none() || error.is_some() {
            tokens.remove();
        }
        let cause = |error| format!("cannot save JWT-SVIDs and WIT-SVIDs for a restart: {error}");
        SVIDS_NOT_CACHED.set("tokens", error.map(cause));
    }

    /// Deletes the files.
    pub(super) fn clear(&self) {
        self.file.iter().for_each(RestartFile::remove);
    }
}

impl SavedSvid {
    fn of(cached: &CachedSvid) -> Self {
        Self {
            entry_id: cached.entry.id.clone(),
            chain: cached.svid.chain.clone(),
            key: cached.svid.key.to_vec(),
            issued_at: cached.svid.issued_at,
            expires_at: cached.svid.expires_at,
            authority: cached.authority.clone(),
            arrival: cached.arrival.into(),
        }
    }

    /// `None` if it can no longer be served.
    fn restore(&self, registry: &Registry) -> Option<(String, CachedSvid)> {
        let entry = registry.entries.get(&self.entry_id)?;
        let now = environment::now();
        let cached = CachedSvid {
            svid: Arc::new(Svid {
                id: entry.spiffe_id.clone(),
                chain: self.chain.clone(),
                key: Zeroizing::new(self.key.clone()),
                issued_at: self.issued_at,
                expires_at: self.expires_at,
            }),
            arrival: Arrival::from(self.arrival),
            entry: Arc::clone(entry),
            authority: self.authority.clone(),
            is_saved: true,
            renew_at: 0,
            spread: 0.0,
            wanted_at: now,
        };
        may_serve(&cached, entry, now).then(|| (entry.id.clone(), cached))
    }
}

/// Whether the SVID can be served now, or after a jump of the host's date has been corrected.
fn may_serve(cached: &CachedSvid, entry: &Entry, now: i64) -> bool {
    match cached.arrival.has_jumped(now) {
        true => cached.serves(entry, cached.svid.issued_at),
        false => cached.serves(entry, now),
    }
}

fn decode(bytes: &[u8], config: &Config) -> Result<Saved, String> {
    let content = Content::decode(bytes).map_err(|error| error.to_string())?;
    let mut builder = RegistryBuilder::default();
    builder.apply(content.registry)?;
    let registry = builder.finish(0, &config.trust_domain)?;
    Ok(Saved {
        owner: content.owner,
        svids: content
            .svids
            .iter()
            .filter_map(|svid| svid.restore(&registry))
            .collect(),
        registry,
        cluster_cas: content.cluster_cas,
    })
}
