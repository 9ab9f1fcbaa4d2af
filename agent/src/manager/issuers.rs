//! Tracks which authorities issued the X.509-SVIDs of this agent and its workloads. The agent
//! reports them to its node, so that an authority can be revoked as soon as no agent needs it.

use std::collections::{BTreeMap, BTreeSet};

use chancery_api::chancery::watch::v1::HeldAuthorities;

/// What the agent reports to the node that it watches.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Progress {
    /// Position in the change feed up to which workloads are served.
    pub(super) feed_index: u64,
    /// `None` until it is known.
    pub(super) issuers: Option<HeldAuthorities>,
}

/// The newest SVID of each entry, even if it left the cache: a workload may still use it.
#[derive(Debug, Default)]
pub(super) struct IssuerTracker {
    /// By entry id: key identifiers of the issuers, and when the SVID expires.
    issuers_by_entry: BTreeMap<String, (Vec<String>, i64)>,
    reported: BTreeSet<String>,
}

impl IssuerTracker {
    /// Records a new SVID of an entry.
    pub(super) fn record(
        &mut self,
        entry_id: &str,
        issuers: impl Iterator<Item = String>,
        expires_at: i64,
    ) {
        let issuers = issuers.collect();
        self.issuers_by_entry
            .insert(entry_id.to_owned(), (issuers, expires_at));
    }

    /// The report at `now` (Unix seconds). `agent_issuers` are those of the agent's own SVID, and
    /// `has_entry` says which entries exist. Must not be called while SVIDs are being signed. If
    /// SVIDs are still missing (`is_partial`), the report never shrinks.
    pub(super) fn report(
        &mut self,
        agent_issuers: impl Iterator<Item = String>,
        has_entry: impl Fn(&str) -> bool,
        now: i64,
        is_partial: bool,
    ) -> Option<HeldAuthorities> {
        self.issuers_by_entry.retain(|id, _| has_entry(id));
        // Expired ones stay recorded, because the date may be wrong.
        let issuers = self
            .issuers_by_entry
            .values()
            .filter(|(_, expires_at)| *expires_at > now)
            .flat_map(|(issuers, _)| issuers);
        let mut key_ids: BTreeSet<String> = issuers.cloned().chain(agent_issuers).collect();
        if is_partial {
            if self.reported.is_empty() {
                return None;
            }
            key_ids.extend(self.reported.iter().cloned());
        }
        self.reported.clone_from(&key_ids);
        Some(HeldAuthorities {
            key_ids: key_ids.into_iter().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_000;

    fn ids(ids: &[&str]) -> impl Iterator<Item = String> {
        let ids: Vec<_> = ids.iter().map(|id| (*id).to_owned()).collect();
        ids.into_iter()
    }

    fn reported(
        tracker: &mut IssuerTracker,
        agent_issuers: &str,
        now: i64,
        is_partial: bool,
    ) -> Option<Vec<String>> {
        let report = tracker.report(
            ids(&[agent_issuers]),
            |entry| entry != "deleted",
            now,
            is_partial,
        );
        report.map(|report| report.key_ids)
    }

    #[test]
    fn report_lists_an_issuer_until_its_last_svid_is_replaced_or_expires() {
        let mut tracker = IssuerTracker::default();
        tracker.record("a", ids(&["old"]), NOW + 10);
        tracker.record("b", ids(&["intermediate", "old"]), NOW + 20);
        tracker.record("deleted", ids(&["older"]), NOW + 20);
        let all = ["intermediate", "new", "old"].map(str::to_owned);
        assert_eq!(reported(&mut tracker, "new", NOW, false), Some(all.into()));
        tracker.record("b", ids(&["new"]), NOW + 30);
        let both = ["new", "old"].map(str::to_owned);
        assert_eq!(reported(&mut tracker, "new", NOW, false), Some(both.into()));
        let new = vec!["new".to_owned()];
        assert_eq!(reported(&mut tracker, "new", NOW + 10, false), Some(new));
    }

    #[test]
    fn report_while_svids_are_pending_only_grows() {
        let mut tracker = IssuerTracker::default();
        tracker.record("a", ids(&["old"]), NOW + 10);
        // SVIDs of the previous process may still be in use.
        assert_eq!(reported(&mut tracker, "old", NOW, true), None);
        assert!(reported(&mut tracker, "old", NOW, false).is_some());
        tracker.record("a", ids(&["new"]), NOW + 10);
        let both = ["new", "old"].map(str::to_owned);
        assert_eq!(reported(&mut tracker, "new", NOW, true), Some(both.into()));
        let new = vec!["new".to_owned()];
        assert_eq!(reported(&mut tracker, "new", NOW, false), Some(new));
    }
}
