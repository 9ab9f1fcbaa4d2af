//! The identity of this node in its cluster: identity record, peer key and addresses.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::bail;
use chancery_cluster::formation::Plan;
use chancery_raft_store::high_water::{HighWater, Owner};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_server_config::Config;
use chancery_transport::{PeerKey, PeerTls};

use super::data_dir::{QUARANTINE, store_path};
use super::host::Host;

/// This node among its peers.
pub(super) struct Node {
    /// Its identity, kept in the data directory outside the store.
    pub(super) record: IdentityRecord,
    /// Its addresses and its configured peers.
    pub(super) plan: Plan,
    /// Connects it to peers, with the key of the record.
    pub(super) peer_tls: PeerTls,
}

impl Node {
    pub(super) fn new(record: IdentityRecord, plan: Plan, host: &Host) -> anyhow::Result<Self> {
        let key = PeerKey::from_pkcs8(&record.peer_key)?;
        Ok(Self {
            peer_tls: PeerTls::new(&key, Arc::clone(&host.clock))?,
            record,
            plan,
        })
    }

    /// This node at the start that its record counted last.
    pub(super) fn owner(&self) -> Owner {
        owner(&self.record)
    }
}

/// The identity record, or a new one with a key and no membership.
pub(super) fn load_or_create_record(config: &Config) -> anyhow::Result<IdentityRecord> {
    if let Some(record) = load_record(config)? {
        return Ok(record);
    }
    let record = IdentityRecord {
        cluster_id: String::new(),
        trust_domain: config.trust_domain.as_str().to_owned(),
        node_id: 0,
        peer_key: PeerKey::generate()?.to_pkcs8().to_vec(),
        boot: 0,
        store_made: false,
        founded: false,
        pins: Vec::new(),
        behind: false,
        diverged: false,
        has_safe_defaults: false,
        locations: None,
    };
    record.save(&config.data_dir)?;
    Ok(record)
}

/// The identity record, if there is one. Fails if the data directory cannot be used with this
/// configuration.
pub(super) fn load_record(config: &Config) -> anyhow::Result<Option<IdentityRecord>> {
    let dir = &config.data_dir;
    let store = store_path(dir);
    if let Ok(why) = fs::read_to_string(dir.join(QUARANTINE)) {
        bail!(
            "{}: {}; let it join under a new id (chancery cluster rejoin -yes)",
            dir.display(),
            why.trim()
        );
    }
    let Some(record) = IdentityRecord::load(dir)? else {
        if store.exists() {
            bail!(
                "{} holds a store but no identity record: restore the record from a backup of this node, or remove the \
                 directory and let the node join again under a new id",
                dir.display()
            );
        }
        return Ok(None);
    };
    if record.trust_domain != config.trust_domain.as_str() {
        bail!(
            "the data directory {} belongs to node {} of cluster {} in trust domain {}, the configuration is for {}; \
             check data_dir and trust_domain",
            dir.display(),
            record.node_id,
            record.cluster_id,
            record.trust_domain,
            config.trust_domain.as_str()
        );
    }
    if record.store_made && !store.exists() {
        bail!(
            "node {} of cluster {} has lost its store {}: it must not start as that node again; let it join under a new \
             id (chancery cluster rejoin -yes)",
            record.node_id,
            record.cluster_id,
            store.display()
        );
    }
    Ok(Some(record))
}

/// Fails if the record is older than the high-water mark. This must come before the record counts
/// the start: with a record from before the store was created, the server would take the store for
/// an unfinished one and remove it.
pub(super) fn check_high_water(data_dir: &Path, record: &IdentityRecord) -> anyhow::Result<()> {
    if let Some(mark) = HighWater::load(data_dir)? {
        mark.check_identity(&owner(record), data_dir)?;
    }
    Ok(())
}

fn owner(record: &IdentityRecord) -> Owner {
    Owner {
        cluster_id: record.cluster_id.clone(),
        node_id: record.node_id,
        boot: record.boot,
    }
}
