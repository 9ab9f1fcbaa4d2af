//! Tracks which authorities issued the X.509-SVIDs of this agent and its workloads. The agent
//! reports them to its node, so that an authority can be revoked as soon as no agent needs it.

use std::collections::{BTreeMap, BTreeSet};

use chancery_api::chancery::watch::v1::HeldAuthorities;
use chancery_client::credentials::Svid;
use chancery_identity::x509_svid::read_validity;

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
    /// By entry id: key identifiers of the issuers.
    issuers_by_entry: BTreeMap<String, (Vec<String>, Expiry)>,
    /// The roots in the trust bundle.
    roots: BTreeSet<String>,
    /// The intermediate CAs that this process has seen, until they expire.
    intermediates: BTreeMap<String, Expiry>,
    /// Entries whose first SVID was needed, but has not arrived. Their workloads may still use an SVID
    /// from the agent's previous process, or of a deleted entry, so any root or intermediate may be in use.
    unserved: BTreeSet<String>,
    reported: BTreeSet<String>,
}

/// When an SVID or a CA expires.
#[derive(Debug)]
struct Expiry {
    /// Unix seconds.
    at: i64,
    arrival: Arrival,
}

impl Expiry {
    /// The date alone does not decide, because the host's clock may be ahead.
    fn has_passed(&self, now: i64) -> bool {
        self.at <= now && self.arrival.has_expired()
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
        let expiry = Expiry {
            at: expires_at,
            arrival,
        };
        self.unserved.remove(entry_id);
        self.issuers_by_entry
            .insert(entry_id.to_owned(), (issuers.collect(), expiry));
    }

    /// Records the key identifiers of the roots in the trust bundle.
    pub(super) fn record_roots(&mut self, roots: impl Iterator<Item = String>) {
        self.roots = roots.collect();
    }

    /// Records the intermediate CAs in the chain of an SVID.
    pub(super) fn record_intermediates(&mut self, svid: &Svid) {
        let mut validities = svid.chain.iter().map_while(|der| read_validity(der).ok());
        let Some((signed_at, _)) = validities.next() else {
            return;
        };
        for (id, (_, expires_at)) in svid.issuers().zip(validities) {
            self.record_intermediate(id, expires_at, expires_at.abs_diff(signed_at));
        }
    }

    /// The CA is valid for at most `seconds` from now.
    fn record_intermediate(&mut self, id: String, expires_at: i64, seconds: u64) {
        self.intermediates.entry(id).or_insert_with(|| Expiry {
            at: expires_at,
            arrival: Arrival::with_lifetime(seconds),
        });
    }

    /// Records that a request for an SVID has failed. If the refusal `is_definite`, the workload has no
    /// right to any SVID of the entry.
    pub(super) fn record_failure(&mut self, entry_id: &str, is_definite: bool) {
        if is_definite || self.has_svid_of(entry_id) {
            self.unserved.remove(entry_id);
        } else {
            self.unserved.insert(entry_id.to_owned());
        }
    }

    /// Whether this process has received an SVID of the entry.
    pub(super) fn has_svid_of(&self, entry_id: &str) -> bool {
        self.issuers_by_entry.contains_key(entry_id)
    }

    /// Whether this process has made a report.
    pub(super) fn has_reported(&self) -> bool {
        !self.reported.is_empty()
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
        self.unserved.retain(|id| has_entry(id));
        let mut key_ids: BTreeSet<String> = agent_issuers.collect();
        self.intermediates
            .retain(|_, expiry| !expiry.has_passed(now));
        let has_unserved = !self.unserved.is_empty();
        if (is_partial || has_unserved) && !self.has_reported() {
            return None;
        }
        // Expired ones stay recorded, because the date may be wrong.
        let issuers = self
            .issuers_by_entry
            .values()
            .filter(|(_, expiry)| !expiry.has_passed(now))
            .flat_map(|(issuers, _)| issuers);
        key_ids.extend(issuers.cloned());
        if has_unserved {
            key_ids.extend(self.roots.iter().chain(self.intermediates.keys()).cloned());
        }
        if is_partial {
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
    fn report_while_an_entry_is_unserved_lists_every_known_issuer() {
        let mut tracker = IssuerTracker::default();
        tracker.record_failure("a", false);
        assert_eq!(reported(&mut tracker, "at-start", NOW, false), None);
        tracker.record_failure("a", true);
        tracker.record("deleted", ids(&["old"]), NOW + 10, aged());
        tracker.record_intermediate("old".into(), NOW + 10, 0);
        tracker.record_roots(ids(&["at-start", "root"]));
        let new = Some(vec!["new".to_owned()]);
        assert_eq!(reported(&mut tracker, "new", NOW, false), new);
        tracker.record_failure("b", false);
        let all = ["at-start", "new", "old", "root"].map(str::to_owned);
        assert_eq!(reported(&mut tracker, "new", NOW, false), Some(all.into()));
        tracker.record("b", ids(&["new"]), NOW + 10, aged());
        assert_eq!(reported(&mut tracker, "new", NOW, false), new);
    }

    #[test]
    fn report_while_an_entry_is_unserved_omits_expired_and_removed_issuers() {
        let mut tracker = IssuerTracker::default();
        for rotation in 0..100 {
            tracker.record_roots(ids(&[&format!("root-{rotation}")]));
            tracker.record_intermediate(format!("ca-{rotation}"), NOW - 98 + rotation, 0);
        }
        tracker.record_intermediate("expired-only-by-the-date".into(), NOW, 3_600);
        assert!(reported(&mut tracker, "own", NOW, false).is_some());
        tracker.record_failure("a", false);
        let in_use = ["ca-99", "expired-only-by-the-date", "own", "root-99"].map(str::to_owned);
        assert_eq!(
            reported(&mut tracker, "own", NOW, false),
            Some(in_use.into())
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
