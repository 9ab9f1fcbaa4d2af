//! Tracks which authorities issued the X.509-SVIDs of this agent and its workloads. The agent
//! reports them to its node, so that an authority can be revoked as soon as no agent needs it.

use std::collections::{BTreeMap, BTreeSet};

use chancery_api::chancery::watch::v1::HeldAuthorities;

use super::arrival::Arrival;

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
    by_entry_id: BTreeMap<String, Recorded>,
    reported: BTreeSet<String>,
}

#[derive(Debug)]
struct Recorded {
    /// Key identifiers.
    issuers: Vec<String>,
    expires_at: i64,
    arrival: Arrival,
}

impl Recorded {
    /// The date alone does not decide, because the host's clock may be ahead.
    fn has_expired(&self, now: i64) -> bool {
        self.expires_at <= now && self.arrival.has_expired()
    }
}

impl IssuerTracker {
    /// Records a new SVID of an entry.
    pub(super) fn record(
        &mut self,
        entry_id: &str,
        issuers: impl Iterator<Item = String>,
        expires_at: i64,
        arrival: Arrival,
    ) {
        let recorded = Recorded {
            issuers: issuers.collect(),
            expires_at,
            arrival,
        };
        self.by_entry_id.insert(entry_id.to_owned(), recorded);
    }

    /// Whether a workload may still use an SVID of this entry from the agent's previous process.
    pub(super) fn may_be_from_earlier_process(&self, entry_id: &str) -> bool {
        self.reported.is_empty() && !self.by_entry_id.contains_key(entry_id)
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
        self.by_entry_id.retain(|id, _| has_entry(id));
        // Expired ones stay recorded, because the date may be wrong.
        let issuers = self
            .by_entry_id
            .values()
            .filter(|svid| !svid.has_expired(now))
            .flat_map(|svid| &svid.issuers);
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

    /// By its age it has expired, so the date decides.
    fn aged() -> Arrival {
        Arrival::with_lifetime(0)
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
        tracker.record("a", ids(&["old"]), NOW + 10, aged());
        tracker.record("b", ids(&["intermediate", "old"]), NOW + 20, aged());
        tracker.record("deleted", ids(&["older"]), NOW + 20, aged());
        let all = ["intermediate", "new", "old"].map(str::to_owned);
        assert_eq!(reported(&mut tracker, "new", NOW, false), Some(all.into()));
        tracker.record("b", ids(&["new"]), NOW + 30, aged());
        let both = ["new", "old"].map(str::to_owned);
        assert_eq!(reported(&mut tracker, "new", NOW, false), Some(both.into()));
        let new = vec!["new".to_owned()];
        assert_eq!(reported(&mut tracker, "new", NOW + 10, false), Some(new));
    }

    #[test]
    fn report_while_the_date_is_ahead_lists_young_svids() {
        let mut tracker = IssuerTracker::default();
        tracker.record("a", ids(&["old"]), NOW + 10, Arrival::with_lifetime(3_600));
        let both = ["new", "old"].map(str::to_owned);
        assert_eq!(
            reported(&mut tracker, "new", NOW + 7_200, false),
            Some(both.into())
        );
    }

    #[test]
    fn report_while_svids_are_pending_only_grows() {
        let mut tracker = IssuerTracker::default();
        tracker.record("a", ids(&["old"]), NOW + 10, aged());
        // SVIDs of the previous process may still be in use.
        assert_eq!(reported(&mut tracker, "old", NOW, true), None);
        assert!(reported(&mut tracker, "old", NOW, false).is_some());
        tracker.record("a", ids(&["new"]), NOW + 10, aged());
        let both = ["new", "old"].map(str::to_owned);
        assert_eq!(reported(&mut tracker, "new", NOW, true), Some(both.into()));
        let new = vec!["new".to_owned()];
        assert_eq!(reported(&mut tracker, "new", NOW, false), Some(new));
    }
}
