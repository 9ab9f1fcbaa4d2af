//! Faults that tests request, by environment variables and by files in the data directory.

use std::path::Path;
use std::time::Duration;

use chancery_cluster::Storage;

use chancery_housekeeping::Intervals;

/// Lets tests request faults in a folder of the data directory while the server runs.
pub(super) fn arm(data_dir: &Path) {
    if std::env::var_os("CHANCERY_FAULT_POINTS").is_some() {
        chancery_raft_store::faults::arm(&data_dir.join("faults"));
    }
}

/// Faults of the state machine.
pub(super) fn with_faults(mut storage: Storage) -> Storage {
    if let Some(ms) = variable("CHANCERY_FAULT_HOLD_APPLY_MS") {
        tracing::warn!(ms, "fault: every apply is held back");
        storage.machine.hold_back(Duration::from_millis(ms));
    }
    if let Some(index) = variable("CHANCERY_FAULT_DIVERGE_AT") {
        tracing::warn!(index, "fault: the state diverges from here on");
        storage.machine.diverge_at(index);
    }
    storage
}

/// The interval that a test sets for all housekeeping, or `default`.
pub(super) fn housekeeping_intervals(default: Intervals) -> Intervals {
    let every = variable("CHANCERY_FAULT_PRUNE_EVERY_MS").map(Duration::from_millis);
    every.map_or(default, |every| Intervals {
        entries: every,
        tokens: every,
        agents: every,
        bundle: every,
        children: every,
    })
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}
