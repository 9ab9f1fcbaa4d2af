//! Recovery of a cluster from one node, when the majority of its voters is lost.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use chancery_audit::replay::Baseline;
use chancery_backup::Facts;
use chancery_raft_store::epoch::{Begun, begin_from_replay};
use chancery_raft_store::high_water::{HighWater, HighWaterError, Owner, shortfall};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::log;
use chancery_raft_store::model::{EpochEnd, MemberRole};
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::store::Store;
use chancery_raft_store::store::rocks::RocksStore;
use chancery_raft_store::survivor::{StoreSummary, replay, survivor};
use chancery_raft_store::types::LogId;
use chancery_server_config::Config;
use chancery_transport::PeerKey;

use chancery_backup::RecoveryKey;

use super::admin_logs::Sent;
use super::checks::{Candidate, Checked, Options};
use super::exchange::StagedState;
use super::exchange::{DataDir, SNAPSHOTS, STORE, step};
use super::from_store;
use super::key_files::OpenKeys;
use super::{BackupError, Renewed, ReplayReport, beginning, install, new_store, roots};
use crate::app::LockedDataDir;

/// The surviving node, before it begins a new epoch of the cluster alone. Keeps its data directory
/// locked.
pub struct Recovery {
    data_dir: DataDir,
    record: IdentityRecord,
    survivor: StoreSummary,
    /// Id of the last log entry on disk.
    log_end: Option<LogId>,
    /// What the store has lost.
    short: Option<String>,
}

impl Recovery {
    /// Locks the data directory and reads its state.
    ///
    /// # Errors
    /// [`BackupError`]; nothing was changed.
    pub fn look(config: &Config) -> Result<Self, BackupError> {
        Self::read(config, DataDir::lock(&config.data_dir)?)
    }

    /// [`Recovery::look`] for a server that has locked the data directory.
    pub(crate) fn look_locked(
        config: &Config,
        lock: Arc<LockedDataDir>,
    ) -> Result<Self, BackupError> {
        Self::read(config, DataDir::locked(&config.data_dir, lock))
    }

    fn read(config: &Config, data_dir: DataDir) -> Result<Self, BackupError> {
        let dir = &config.data_dir;
        let nothing = |why: &str| BackupError::NothingToRecover {
            dir: dir.clone(),
            why: why.to_owned(),
        };
        let record = IdentityRecord::load(dir)?.ok_or_else(|| {
            nothing("has no identity record: check data_dir, or restore a backup")
        })?;
        if record.node_id == 0 || !record.store_made || !dir.join(STORE).exists() {
            return Err(nothing(
                "has no store: restore a backup into an empty directory",
            ));
        }
        let quarantine = dir.join(crate::app::QUARANTINE);
        if quarantine.exists() {
            let why = fs::read_to_string(&quarantine).unwrap_or_default();
            return Err(nothing(&format!(
                "is quarantined, {} says: {}; use another survivor or a backup",
                quarantine.display(),
                why.trim()
            )));
        }
        if record.trust_domain != config.trust_domain.as_str() {
            return Err(nothing(&format!(
                "belongs to trust domain {}, the configuration is for {}; check data_dir and trust_domain",
                record.trust_domain,
                config.trust_domain.as_str()
            )));
        }
        let (store, snapshots) = old_store(dir)?;
        let survivor = survivor(&store, &snapshots).map_err(BackupError::of_store("the store"))?;
        if survivor.cluster.id != record.cluster_id {
            return Err(nothing(&format!(
                "holds a store of cluster {} and the identity record of a node of cluster {}",
                survivor.cluster.id, record.cluster_id
            )));
        }
        let own = survivor
            .members
            .iter()
            .find(|m| m.node_id == record.node_id);
        if own.is_none_or(|m| m.wanted() == MemberRole::Leaving) {
            return Err(nothing(&format!(
                "belongs to node {}, which was removed from the cluster: use a node that is a member, or a backup",
                record.node_id
            )));
        }
        let short = lost_data(dir, &record, &store)?;
        let found = log::found(&store, None).map_err(BackupError::of_store("the store"))?;
        Ok(Self {
            data_dir,
            record,
            survivor,
            log_end: found.position.last,
            short,
        })
    }

    /// What the store has lost, by its high-water mark.
    pub fn short(&self) -> Option<&str> {
        self.short.as_deref()
    }

    /// The state that survived.
    pub fn survivor(&self) -> &StoreSummary {
        &self.survivor
    }

    /// The end of its log as `TERM.LEADER.INDEX`. Of all members, the one with the highest position has every
    /// acknowledged write. The index alone does not show that: a deposed leader may have the longest log.
    pub fn log_position(&self) -> Option<String> {
        let LogId { leader_id, index } = self.log_end?;
        Some(format!("{}.{}.{index}", leader_id.term, leader_id.node_id))
    }

    /// Id of the surviving node.
    pub fn node_id(&self) -> u64 {
        self.record.node_id
    }

    /// Runs the checks that every restore has too.
    pub(crate) fn check(
        &self,
        config: &Config,
        options: &Options,
        key: Option<&RecoveryKey>,
    ) -> anyhow::Result<Checked> {
        let survivor = &self.survivor;
        let mut logs = Sent::default();
        if let Some(address) = config
            .backup
            .store
            .as_ref()
            .filter(|_| !options.skip_replay)
        {
            super::block_on(from_store::later_logs(
                address,
                &survivor.cluster.id,
                survivor.last,
                key,
                from_store::Base::Survivor,
                &mut logs,
            ))?;
        }
        let baseline = Baseline {
            cluster: &survivor.cluster,
            members: &survivor.members,
            bundle_authorities: &survivor.bundle_authorities,
            applied: survivor.applied,
            last: survivor.last,
            at_ms: survivor.cluster.clock_ms,
        };
        let candidate = Candidate {
            baseline,
            is_backup: false,
            facts: Facts::of_survivor(survivor),
            sent: &logs,
            former_audit_directory: None,
            files: &[&OpenKeys::of_folder(config.keys.files())?],
            in_token: &|authority| roots::in_token(config, authority),
        };
        candidate.check(config, options)
    }

    /// The report of [`Self::run`], without changing anything.
    pub(crate) fn rehearse(
        &self,
        config: &Config,
        mut checked: Checked,
    ) -> Result<ReplayReport, BackupError> {
        let (_, begun) = self.stage(config, &PeerKey::generate()?, &mut checked, String::new())?;
        Ok(checked.replay.report(&begun))
    }

    /// Begins the new epoch. After an error, the old state is unchanged.
    pub(crate) fn run(
        self,
        config: &Config,
        mut checked: Checked,
        by: String,
    ) -> Result<Renewed, BackupError> {
        let key = PeerKey::generate()?;
        let (staged, begun) = self.stage(config, &key, &mut checked, by)?;
        install(&self.data_dir, staged, begun, &key, &checked)
    }

    fn stage(
        &self,
        config: &Config,
        key: &PeerKey,
        checked: &mut Checked,
        by: String,
    ) -> Result<(StagedState, Begun), BackupError> {
        let beginning = beginning(config, key, checked, EpochEnd::Recovered, None, by);
        let staged = self.data_dir.stage()?;
        let begun = {
            let (old, old_snapshots) = old_store(&config.data_dir)?;
            let (store, snapshots) = new_store(&staged)?;
            let store: Arc<dyn Store> = Arc::new(store);
            checked.replay.uncertain = replay(&old, &old_snapshots, &store, &snapshots)
                .map_err(BackupError::of_store("the log cannot be applied"))?;
            step();
            begin_from_replay(&*store, &snapshots, &beginning)
                .map_err(BackupError::of_store("the new store"))?
        };
        Ok((staged, begun))
    }
}

/// What the store lacks by the high-water mark in `dir`.
pub(super) fn lost_data(
    dir: &Path,
    record: &IdentityRecord,
    store: &RocksStore,
) -> Result<Option<String>, BackupError> {
    let unusable =
        |e: HighWaterError| BackupError::of_store("the high-water mark")(io::Error::other(e));
    let Some(mark) = HighWater::load(dir).map_err(unusable)? else {
        return Ok(None);
    };
    // As the next start of the node would see the store.
    let next = Owner {
        cluster_id: record.cluster_id.clone(),
        node_id: record.node_id,
        boot: record.boot.saturating_add(1),
    };
    if let Err(wrong) = mark.check_identity(&next, dir) {
        return Ok(Some(wrong.to_string()));
    }
    let found =
        log::found(store, mark.position.last).map_err(BackupError::of_store("the store"))?;
    Ok(shortfall(&mark, &found, &next))
}

fn old_store(dir: &Path) -> Result<(RocksStore, Snapshots), BackupError> {
    let store = RocksStore::open(&dir.join(STORE)).map_err(BackupError::of_store("the store"))?;
    let snapshots = Snapshots::open(&dir.join(SNAPSHOTS))
        .map_err(BackupError::of_store("the snapshot directory"))?;
    Ok((store, snapshots))
}
