//! SVIDs and certificates that the cluster signed after it saved the state that a new epoch begins
//! with. They are valid, but the state has no record of them.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use prost::Message as _;

use super::{EpochParameters, Lifetimes};
use crate::model::{
    Agent, Authority, AuthorityKind, AuthorityStatus, Cluster, Department, DownstreamCa, Entry,
    Holder, PendingSvid,
};
use crate::store::Row;
use crate::view::{Table, holder_key};

/// Seconds by which the clocks of two nodes may differ: a node signs only while its clock is within
/// 10 s of the median of all, and rounding adds one more.
const CLOCKS_APART: i64 = 21;
/// Seconds for which the old cluster may have run after the backup, if the clock cannot tell.
const ASSUMED_AGE: i64 = 30 * 86_400;
/// Stands for the key of an unrecorded SVID. It equals no digest.
const UNKNOWN_KEY: &[u8] = &[0];

/// Collects, row by row, what is needed to determine who may hold unrecorded SVIDs and CA
/// certificates.
pub(super) struct Unrecorded {
    /// Unix seconds between which they were signed.
    signed: RangeInclusive<i64>,
    /// This machine's date is before that of the state, so it does not say when the old cluster ended.
    is_clock_behind: bool,
    lifetimes: Lifetimes,
    /// Paths of the entries with `downstream`.
    downstream: BTreeSet<String>,
    /// Paths of the servers of isolated departments. They have such entries, but get no CA certificate.
    isolated: BTreeSet<String>,
    /// Longest lifetime of a recorded CA certificate of a downstream server.
    recorded_ca: Option<i64>,
    /// Authorities that signed, each with its expiry.
    authorities: Vec<(AuthorityKind, String, i64)>,
}

impl Unrecorded {
    /// Starts with the state of `cluster`.
    pub(super) fn since(cluster: &Cluster, beginning: &EpochParameters) -> Self {
        let newest = match beginning.undoes_jump_of(cluster) {
            true => cluster.time().settled().unix_seconds(),
            false => cluster.time().unix_seconds(),
        };
        let now = beginning.now_ms.div_euclid(1000);
        Self {
            signed: newest.saturating_sub(CLOCKS_APART)
                ..=now.max(newest).saturating_add(CLOCKS_APART),
            is_clock_behind: now.saturating_add(CLOCKS_APART) < newest,
            lifetimes: beginning.lifetimes,
            downstream: BTreeSet::new(),
            isolated: BTreeSet::new(),
            recorded_ca: None,
            authorities: Vec::new(),
        }
    }

    /// Takes in an entry.
    pub(super) fn entry(&mut self, entry: &Entry) {
        let lifetimes = &mut self.lifetimes;
        lifetimes.x509_svid = lifetimes.x509_svid.max(entry.x509_svid_ttl.into());
        lifetimes.jwt_svid = lifetimes.jwt_svid.max(entry.jwt_svid_ttl.into());
        if entry.downstream {
            self.downstream
                .insert(entry.spiffe_path.as_str().to_owned());
        }
    }

    /// Takes in a department.
    pub(super) fn department(&mut self, department: &Department) {
        if department.is_isolated() {
            self.isolated.insert(department.server_path());
        }
    }

    /// Takes in a CA certificate of a downstream server.
    pub(super) fn downstream_ca(&mut self, ca: &DownstreamCa) {
        let lifetime = ca.expires_at.saturating_sub(ca.issued_at);
        self.recorded_ca = self.recorded_ca.max(Some(lifetime));
    }

    /// Takes in an authority.
    pub(super) fn authority(&mut self, authority: &Authority) {
        let status = authority.status();
        if status != AuthorityStatus::Revoked {
            let id = authority.id.clone();
            self.authorities
                .push((authority.kind(), id, authority.expires_at));
        }
    }

    /// The agent's record in the new epoch, if the agent may have renewed its SVID since. The SVID
    /// counts as valid at least until now, so that the agent is not pruned before it calls.
    pub(super) fn agent(&self, mut agent: Agent) -> Option<Agent> {
        let newest = *self.signed.start();
        let could_renew = agent.expires_at >= newest
            || agent
                .pending
                .iter()
                .any(|svid| svid.expires_at >= newest || svid.unrecorded().is_some());
        let could_return = !agent.return_key.is_empty();
        if agent.is_banned_for_good() || !could_renew && !could_return {
            return None;
        }
        if could_renew && agent.expires_at < *self.signed.end() {
            // The known key keeps its own expiry, so that its time for a return does not begin again.
            if could_return && agent.return_key != UNKNOWN_KEY {
                let known = PendingSvid {
                    serial: agent.serial.clone(),
                    expires_at: agent.expires_at,
                    return_key: std::mem::replace(&mut agent.return_key, UNKNOWN_KEY.to_vec()),
                    has_called: false,
                };
                agent.pending.insert(0, known);
            }
            agent.expires_at = *self.signed.end();
        }
        let last = match self.is_clock_behind {
            true => self.signed.end().saturating_add(ASSUMED_AGE),
            false => *self.signed.end(),
        };
        agent.add_pending(PendingSvid::of_unrecorded(newest..=last));
        Some(agent)
    }

    /// Rows of the ledger for unknown holders: until when they may hold SVIDs of each authority.
    /// The rows have the id of the new node and a start number before its first.
    pub(super) fn holders(&self, node_id: u64) -> Vec<Row> {
        let row = |(kind, id, end): &(AuthorityKind, String, i64)| {
            let until = self.signed.end().saturating_add(self.lifetime(*kind));
            let holder = Holder {
                kind: (*kind).into(),
                authority_id: id.clone(),
                node_id,
                until: until.min(*end),
                ..Holder::default()
            };
            let key = Table::Holders.key(&holder_key(&holder));
            (key, holder.encode_to_vec())
        };
        self.authorities.iter().map(row).collect()
    }

    /// Longest lifetime of SVIDs that an authority of this kind signs.
    fn lifetime(&self, kind: AuthorityKind) -> i64 {
        let signs_cas = !self.downstream.is_subset(&self.isolated);
        match kind {
            AuthorityKind::Jwt => self.lifetimes.jwt_svid,
            // Until the authority expires.
            AuthorityKind::Wit | AuthorityKind::Wag | AuthorityKind::Access => i32::MAX.into(),
            AuthorityKind::X509 | AuthorityKind::Unspecified if signs_cas => {
                let ca = self.recorded_ca.unwrap_or(self.lifetimes.ca);
                self.lifetimes.x509_svid.max(ca)
            }
            AuthorityKind::X509 | AuthorityKind::Unspecified => self.lifetimes.x509_svid,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_counts_ca_certificates_except_for_isolated_departments() {
        let mut unrecorded = Unrecorded {
            signed: 0..=0,
            is_clock_behind: false,
            lifetimes: Lifetimes {
                x509_svid: 3_600,
                ca: 86_400,
                ..Lifetimes::default()
            },
            downstream: BTreeSet::new(),
            isolated: BTreeSet::new(),
            recorded_ca: None,
            authorities: Vec::new(),
        };
        for (name, trust_domain, expected) in [("lab", "lab.test", 3_600), ("shop", "", 86_400)] {
            let department = Department {
                name: name.into(),
                trust_domain: trust_domain.into(),
                ..Department::default()
            };
            unrecorded.entry(&Entry {
                spiffe_path: department.server_path().as_str().into(),
                downstream: true,
                ..Entry::default()
            });
            unrecorded.department(&department);
            assert_eq!(unrecorded.lifetime(AuthorityKind::X509), expected, "{name}");
        }
    }
}
