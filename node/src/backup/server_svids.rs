//! Keeps the server SVIDs by which hosts fetch roots that they have missed, across a restore or a recovery.
//!
//! Only SVIDs from before the restored state are kept. A later one may be below a root that has replaced a
//! stolen root. Hosts would accept it, fetch the restored bundle, and trust the stolen root again.

use std::io;
use std::path::Path;

use chancery_issuance::authority::copy_server_svids;
use chancery_raft_store::identity_record::IdentityRecord;
use chancery_raft_store::model::PastEpoch;

use super::BackupError;
use super::exchange::{DataDir, StagedState, states};

/// Copies them from this machine's states of the cluster `past`.
pub(super) fn keep(
    data_dir: &DataDir,
    staged: &StagedState,
    past: &PastEpoch,
) -> Result<(), BackupError> {
    // The date was wrong, so it does not show which SVIDs are older than the state.
    if past.state_at_ms > past.ended_at_ms {
        return Ok(());
    }
    let is_of_cluster = |dir: &Path| matches!(IdentityRecord::load(dir), Ok(Some(record)) if record.cluster_id == past.cluster_id);
    for dir in states(&data_dir.dir)
        .iter()
        .filter(|dir| is_of_cluster(dir))
    {
        copy_server_svids(dir, staged.path(), past.state_at_ms.div_euclid(1_000))
            .map_err(io::Error::other)
            .map_err(BackupError::of_store("the retained server SVIDs"))?;
    }
    Ok(())
}
