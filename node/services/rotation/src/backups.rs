//! Whether a backup would still bring the hosts back after the revocation of a root.
//!
//! Only one from after the root's taint does. An earlier one may have the new root too, but a server that is restored
//! from it presents an SVID of the old root.

use chancery_api::chancery::cluster::v1::BackupStatus;
use chancery_raft_store::model::ClusterTime;

/// Seconds in which a daily job has copied a backup off its server. It may have an hour of random delay.
const COPIED_WITHIN: i64 = 25 * 3_600;

/// What the members that answer know of backups.
#[derive(Debug, Default)]
pub(crate) struct Backups(pub(crate) Vec<BackupStatus>);

/// What must happen before a backup from after the taint would outlive the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// Nobody has written one.
    Backup,
    /// The object store has not received it.
    Upload,
    /// There is no object store, and the cluster cannot see other copies. It assumes one after this Unix second.
    Copy { until: i64 },
}

impl Backups {
    /// For the root with this ID, which was tainted at the Unix second `tainted_at` or before. A cluster that has never
    /// had a backup misses nothing.
    pub(crate) fn missing(
        &self,
        root: &str,
        tainted_at: i64,
        time: ClusterTime,
    ) -> Option<Missing> {
        let all = || self.0.iter();
        if !all().any(|of| of.is_in_use) {
            return None;
        }
        // The caller of `backup save` receives the state, and decides where it is kept.
        if all().all(|of| of.full_written_at.is_none()) {
            let is_saved = all().any(|of| of.state_saved_at > Some(tainted_at));
            return (!is_saved).then_some(Missing::Backup);
        }
        let since = |of: &BackupStatus| of.tainted_roots.get(root).copied();
        let Some(first) = all().filter_map(since).min() else {
            return Some(Missing::Backup);
        };
        if all().any(|of| of.has_store) {
            let is_stored = |of: &BackupStatus| {
                since(of).is_some()
                    && (since(of)..=of.full_written_at).contains(&of.stored_backup_at)
            };
            return (!all().any(is_stored)).then_some(Missing::Upload);
        }
        let until = first.saturating_add(COPIED_WITHIN);
        (!time.settled().has_passed(until)).then_some(Missing::Copy { until })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAINT: i64 = 1_800_000_000;
    const WRITTEN: i64 = TAINT + 10;

    fn missing(members: &[BackupStatus], now: i64) -> Option<Missing> {
        Backups(members.to_vec()).missing("old", TAINT, ClusterTime::steady(now * 1_000))
    }

    fn informed() -> BackupStatus {
        BackupStatus {
            is_in_use: true,
            ..BackupStatus::default()
        }
    }

    fn full(tainted: &str) -> BackupStatus {
        BackupStatus {
            full_written_at: Some(WRITTEN + 3_600),
            tainted_roots: [(tainted.to_owned(), WRITTEN)].into(),
            ..informed()
        }
    }

    #[test]
    fn missing_is_nothing_only_if_there_never_was_a_backup() {
        assert_eq!(missing(&[BackupStatus::default()], WRITTEN), None);
        let members = [BackupStatus::default(), informed()];
        assert_eq!(missing(&members, WRITTEN), Some(Missing::Backup));
    }

    #[test]
    fn missing_without_a_store_counts_a_day_from_the_first_backup_with_the_taint() {
        let until = WRITTEN + COPIED_WITHIN;
        assert_eq!(missing(&[full("other")], until + 1), Some(Missing::Backup));
        let members = [full("other"), full("old")];
        assert_eq!(missing(&members, until), Some(Missing::Copy { until }));
        assert_eq!(missing(&members, until + 1), None);
    }

    #[test]
    fn missing_with_a_store_waits_until_it_has_that_backup() {
        let stored = |tainted, stored_backup_at| BackupStatus {
            has_store: true,
            stored_backup_at,
            ..full(tainted)
        };
        let later = WRITTEN + 2 * COPIED_WITHIN;
        for at in [None, Some(WRITTEN - 1), Some(later)] {
            let members = [stored("old", at), stored("other", Some(WRITTEN))];
            assert_eq!(missing(&members, later), Some(Missing::Upload), "{at:?}");
        }
        assert_eq!(missing(&[stored("old", Some(WRITTEN))], WRITTEN), None);
    }

    #[test]
    fn missing_counts_a_saved_state_only_if_there_are_no_full_backups() {
        let saved = |at| BackupStatus {
            state_saved_at: Some(at),
            ..informed()
        };
        assert_eq!(missing(&[saved(TAINT)], WRITTEN), Some(Missing::Backup));
        assert_eq!(missing(&[saved(WRITTEN)], WRITTEN), None);
        let members = [saved(WRITTEN), full("other")];
        assert_eq!(missing(&members, WRITTEN), Some(Missing::Backup));
    }
}
