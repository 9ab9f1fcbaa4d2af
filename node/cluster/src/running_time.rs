//! How long the cluster has run.
//!
//! Every node continues the replicated figure with its boot clock, and the leader writes its own figure
//! into each command. So a change of leaders loses nothing, and a restart of all nodes loses only the time
//! since the last command.

use std::sync::atomic::{AtomicI64, Ordering};

use chancery_raft_store::model::RunningTime;

/// This node's count.
pub(super) struct RunningClock {
    /// Running time minus boot time, in milliseconds.
    less_boot_ms: AtomicI64,
}

impl Default for RunningClock {
    fn default() -> Self {
        Self {
            less_boot_ms: AtomicI64::new(i64::MIN),
        }
    }
}

impl RunningClock {
    /// The running time now. `recorded` is that of the replicated state.
    pub(super) fn read(&self, recorded: RunningTime, boot_ms: i64) -> RunningTime {
        // 0 would mean that it is unknown.
        let least = recorded.0.max(1).saturating_sub(boot_ms);
        let known = self.less_boot_ms.fetch_max(least, Ordering::Relaxed);
        RunningTime(known.max(least).saturating_add(boot_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_after_start_continues_from_the_newest_record() {
        let clock = RunningClock::default();
        assert_eq!(clock.read(RunningTime(500), 9_000), RunningTime(500));
        assert_eq!(clock.read(RunningTime(500), 9_100), RunningTime(600));
        assert_eq!(clock.read(RunningTime(800), 9_200), RunningTime(800));
        assert_eq!(clock.read(RunningTime(810), 9_300), RunningTime(900));
    }
}
