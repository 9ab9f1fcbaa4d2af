//! The start of a server on a state from before the last release's feature level.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use chancery_base::environment::{Clock as _, SystemClock};
use chancery_raft_store::command::OLDEST_LEVEL;
use chancery_raft_store::high_water::{HighWater, HighWaterError};
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::migrate::{self, OlderState};
use chancery_raft_store::store::Store;
use chancery_raft_store::store::rocks::RocksStore;
use chancery_server_config::Config;
use serde::{Deserialize, Serialize};

use super::exchange::{DataDir, failed, old_state_name, step};
use super::new_store;
use super::recovery::lost_data;
use crate::app::{LockedDataDir, open_snapshots, open_store};

/// The release that opens every older state, and raises it to [`OLDEST_LEVEL`].
const BRIDGE_VERSION: &str = "0.5.0";
/// Most log entries that an error lists.
const LISTED_MAX: usize = 10;
const RUNBOOK: &str = "docs/runbooks/upgrade.md#from-a-version-before-050";
const RECOVERY_COSTS: &str =
    "A recovery gives the cluster a new ID, and ends all sign-ins, invitations and unused tokens.";
/// File in the data directory with the [`Report`].
const REPORT_FILE: &str = "migrated-from";

/// The fields of the audit event.
#[derive(Serialize, Deserialize)]
struct Report {
    from_level: u32,
    to_level: u32,
    log_index: u64,
    /// Name of the folder with the old state.
    folder: String,
}

/// Migrates the state in the data directory if it is below [`OLDEST_LEVEL`]. The old state is kept.
///
/// # Errors
/// The cluster has other members, or the migration could lose a write. The state is unchanged.
pub(crate) fn migrate_older_state(
    config: &Config,
    lock: Arc<LockedDataDir>,
    record: &IdentityRecord,
) -> anyhow::Result<()> {
    if !record.store_made {
        return Ok(());
    }
    let dir = &config.data_dir;
    let old = open_store(dir)?;
    let old_snapshots = open_snapshots(dir)?;
    let older = migrate::older_state(&old, &old_snapshots).map_err(|cause| {
        let path = dir.clone();
        HighWaterError::Failed { path, cause }
    })?;
    let Some(older) = older else {
        return Ok(());
    };
    let refusal = format!("nothing was changed: {}", levels(dir, &older));
    if has_other_members(&older, record) {
        bail!("{refusal}. {}", ways_for_several_members(&older));
    }
    if let Some(what) = lost_data(dir, record, &old)? {
        let path = dir.clone();
        return Err(HighWaterError::Store { path, what }.into());
    }

    tracing::info!(
        "migrating the state from feature level {} to {OLDEST_LEVEL}",
        older.level
    );
    let data_dir = DataDir::locked(dir, lock);
    let staged = data_dir.stage()?;
    let uncertain = {
        let (store, snapshots) = new_store(&staged)?;
        let store: Arc<dyn Store> = Arc::new(store);
        migrate::only_member(&old, &old_snapshots, &store, &snapshots)
            .with_context(|| format!("{refusal}, but the migration has failed"))?
    };
    drop(old);
    if !uncertain.is_empty() {
        let listed = uncertain.iter().take(LISTED_MAX).map(ToString::to_string);
        bail!(
            "{refusal}. The server stopped before it had applied its whole log, and this version's rules may give {} of \
             the remaining log entries another result: {}. Either start version {BRIDGE_VERSION} or the previous \
             version once, which applies them by the old rules, and stop it again. Or run `chancery cluster recover`, \
             which applies them by the new rules and lists each result. {RECOVERY_COSTS} See {RUNBOOK}",
            uncertain.len(),
            Vec::from_iter(listed).join("; ")
        );
    }
    // With these two files, the older version can start from the folder with the old state.
    for path in [IdentityRecord::path, HighWater::path] {
        step();
        if path(dir).exists() {
            fs::copy(path(dir), path(staged.path())).map_err(failed("cannot copy", &path(dir)))?;
        }
    }
    staged.keep_other_files()?;
    let now_ms = SystemClock.now_unix_ms();
    let report = Report {
        from_level: older.level,
        to_level: OLDEST_LEVEL,
        log_index: older.last,
        folder: old_state_name(now_ms, &record.cluster_id),
    };
    let path = staged.path().join(REPORT_FILE);
    fs::write(&path, serde_json::to_vec(&report)?).map_err(failed("cannot write", &path))?;
    data_dir.exchange(staged, now_ms, &record.cluster_id)?;
    Ok(())
}

/// Fails if the next start would refuse the state, because it is too old and has other members. The server may be
/// running. A store that cannot be read now is left to that start.
pub(crate) fn check_older_state(data_dir: &Path, store: &Path) -> anyhow::Result<()> {
    // A cluster with the safe defaults was never at an older level.
    if let Ok(Some(record)) = IdentityRecord::load(data_dir)
        && record.store_made
        && !record.has_safe_defaults
        && let Ok(store) = RocksStore::open_read_only(store)
        && let Ok(Some(older)) = migrate::older_state_in_store(&store)
        && has_other_members(&older, &record)
    {
        let ways = ways_for_several_members(&older);
        bail!("{}. {ways}", levels(data_dir, &older));
    }
    Ok(())
}

fn has_other_members(older: &OlderState, record: &IdentityRecord) -> bool {
    older.members.iter().any(|id| *id != record.node_id)
}

fn levels(data_dir: &Path, older: &OlderState) -> String {
    format!(
        "the data directory {} is at feature level {}, and this version needs {OLDEST_LEVEL}",
        data_dir.display(),
        older.level
    )
}

/// Writes the audit event of a migration while its old state is kept. Called at each start, because a server can crash
/// between its migration and its first event.
pub(crate) fn log_migration(data_dir: &Path) {
    let json = fs::read(data_dir.join(REPORT_FILE)).unwrap_or_default();
    let Ok(report) = serde_json::from_slice::<Report>(&json) else {
        return;
    };
    let folder = data_dir.join(report.folder);
    if folder.exists() {
        tracing::warn!(
            target: "chancery::audit",
            event = "state_migrated",
            from_level = report.from_level,
            to_level = report.to_level,
            log_index = report.log_index,
            folder = %folder.display(),
        );
    }
}

fn ways_for_several_members(older: &OlderState) -> String {
    format!(
        "The cluster has {} members, whose states would differ if each migrated its own. Without an outage: run version \
         {BRIDGE_VERSION} on all members until `chancery status -output json` shows feature_level \
         {OLDEST_LEVEL}, then upgrade again. Without that version: stop all members, and run `chancery cluster \
         recover` on each to see its log position. Repeat it with -yes on the one with the highest, and invite the others \
         again. {RECOVERY_COSTS} If the other members already run this version, only this directory is outdated: run `chancery cluster \
         rejoin -yes` here instead. See {RUNBOOK}",
        older.members.len()
    )
}
