//! The disk of a server: the store with log and state, and the snapshots.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use chancery_cluster::Storage;
use chancery_cluster::addresses::is_served_elsewhere;
use chancery_cluster::disk::{self, Disk, Gate, GatedStore, Margin};
use chancery_cluster::formation::VERSION;
use chancery_raft_store::command::FEATURE_LEVEL;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::journal::Journal;
use chancery_raft_store::machine::stored_cluster;
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::store::Store;
use chancery_raft_store::store::rocks::RocksStore;
use chancery_server_config::Config;
use chancery_telemetry::MeteredStore;

use super::data_dir::store_path;
use super::host::Host;
use super::node::Node;

/// A synced write that takes longer is a stall, at the earliest.
const STALL_LIMIT_MIN: Duration = Duration::from_secs(1);

/// Log and state of this node, before consensus runs on them.
pub(super) struct OpenStorage {
    pub(super) storage: Storage,
    /// The store below both.
    pub(super) store: Arc<dyn Store>,
    pub(super) disk: Disk,
    pub(super) journal: Journal,
}

/// Removes the reserve file if the disk is full, so that the store can be opened.
pub(super) fn make_room(config: &Config) -> anyhow::Result<()> {
    let data_dir = &config.data_dir;
    disk::make_room(data_dir, config.storage.reserve).with_context(|| {
        format!(
            "cannot measure the free space of the data directory {}",
            data_dir.display()
        )
    })
}

impl OpenStorage {
    /// Counts this start of the node, then opens its store and checks that it belongs to the node.
    pub(super) fn open(config: &Config, host: &Host, node: &mut Node) -> anyhow::Result<Self> {
        let data_dir = &config.data_dir;
        node.record.boot += 1;
        node.record.locations = Some(super::locations::of(config));
        node.record.save(data_dir)?;
        let margin = Margin {
            min_free: config.storage.min_free,
            reserve: config.storage.reserve,
        };
        let stall_limit = (config.raft.election().1 * 2).max(STALL_LIMIT_MIN);
        let disk = Disk::new(data_dir, margin, stall_limit);
        host.service_manager.status("Opening the replicated state");
        let store = open_or_create_store(data_dir, &mut node.record, disk.gate())?;
        check_feature_level(&*store)?;
        let snapshots = open_snapshots(data_dir)?;
        let mut storage = Storage::open(Arc::clone(&store), snapshots, data_dir, &node.owner())?;
        check_owner(&storage, node)?;
        let journal = storage.machine.keep_journal()?;
        crate::backup::log_migration(data_dir);
        crate::backup::log_epoch(&storage.registry, data_dir);
        chancery_audit::copy_restored_logs(data_dir, &config.audit.directory);
        #[cfg(feature = "faults")]
        let storage = super::faults::with_faults(storage);
        Ok(Self {
            storage,
            store,
            disk,
            journal,
        })
    }

    /// Notices that this node has another peer address than at its last start. Nodes identify each
    /// other by their pinned public keys, so the others accept it at the new address.
    ///
    /// # Errors
    /// A server with the same key still runs at the old address.
    pub(super) async fn check_address(&self, node: &Node) -> anyhow::Result<()> {
        let Node { record, plan, .. } = node;
        let before = {
            let directory = self.storage.registry.read();
            let member = directory.member(record.node_id);
            member.map(|member| member.peer_address.clone())
        };
        let Some(before) = before.filter(|before| *before != plan.own) else {
            return Ok(());
        };
        if is_served_elsewhere(&node.peer_tls, &before).await {
            bail!(
                "node {} of cluster {} runs at {before}, and this server has a copy of its data directory, configured \
                 as {}: stop the other one, or make this server a new node with `chancery cluster rejoin -yes`; check \
                 data_dir and peer.advertise",
                record.node_id,
                record.cluster_id,
                plan.own
            );
        }
        tracing::info!(
            before,
            now = plan.own,
            "this node has a new peer address. If the other members do not find it, run \
             `chancery cluster update` on one of them"
        );
        Ok(())
    }
}

/// Opens the existing store of a data directory.
pub(crate) fn open_store(data_dir: &Path) -> anyhow::Result<RocksStore> {
    let path = store_path(data_dir);
    RocksStore::open(&path).map_err(|error| {
            anyhow!(
                "cannot open the store {}: {error}; if its files are damaged or missing, set the data directory {} \
                 aside with `chancery cluster rejoin -yes` and let the node join again under a new id \
                 (docs/runbooks/change-members.md#the-server-does-not-start)",
                path.display(),
                data_dir.display()
            )
        })
}

pub(crate) fn open_snapshots(data_dir: &Path) -> anyhow::Result<Snapshots> {
    Snapshots::open(&data_dir.join("snapshots")).context("cannot open the snapshot directory")
}

fn open_or_create_store(
    data_dir: &Path,
    record: &mut IdentityRecord,
    gate: &Gate,
) -> anyhow::Result<Arc<dyn Store>> {
    let path = store_path(data_dir);
    let store = if record.store_made {
        open_store(data_dir)?
    } else {
        // A crash may have left a store; nothing in it was acknowledged.
        if path.exists() {
            fs::remove_dir_all(&path).with_context(|| {
                format!("cannot remove the unfinished store {}", path.display())
            })?;
        }
        let store = RocksStore::create(&path)
            .with_context(|| format!("cannot create the store {}", path.display()))?;
        record.store_made = true;
        record.save(data_dir)?;
        store
    };
    // The gate is outside the metrics: a write that waits for room does not count as a slow disk.
    let store = GatedStore::new(MeteredStore::new(store), gate.clone());
    Ok(Arc::new(store))
}

/// A store of another node or cluster must not be served as this node's.
fn check_owner(storage: &Storage, node: &Node) -> anyhow::Result<()> {
    let Node { record, .. } = node;
    let directory = storage.registry.read();
    let cluster = directory.cluster();
    if !cluster.id.is_empty() && cluster.id != record.cluster_id {
        bail!(
            "the data directory has the store of cluster {}, but the identity record of node {} of cluster {}: restore \
             the matching store or record, or remove the data directory and let the node join under a new id",
            cluster.id,
            record.node_id,
            record.cluster_id
        );
    }
    Ok(())
}

/// A cluster at a newer feature level has records with fields that this version would drop, and
/// tables that it would take for damage.
fn check_feature_level(store: &dyn Store) -> anyhow::Result<()> {
    // Opening the state reports a record that cannot be read, with what to do about it.
    let level = stored_cluster(store).unwrap_or_default().feature_level;
    if level > FEATURE_LEVEL {
        bail!(
            "the cluster is at feature level {level}, but version {VERSION} supports only up to {FEATURE_LEVEL}: start \
             the newer version again"
        );
    }
    Ok(())
}
