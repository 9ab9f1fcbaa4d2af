//! Members that run without taking part in Raft: their disk is an older copy, or their log has
//! diverged.
//!
//! Such a member has closed its peer port, so it looks like a network failure. It therefore calls
//! the others and reports the reason, and each of them lists it as a condition.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::cluster::v1 as api;
use chancery_api::chancery::peer::v1 as wire;
pub use chancery_api::chancery::peer::v1::report_absence_request::Reason;
use chancery_conditions::Kind;
use chancery_conditions::catalogue::consensus::{
    DATA_DIR_OUTDATED, LOG_DIVERGED, TOO_MANY_OUTDATED,
};
use chancery_raft_store::Registry;
use tokio::time::{Instant, sleep_until};

use super::formation::VERSION;
use super::peer_keys::PeerKeys;
use super::peers::PeerTransport;

/// Interval of the reports, and the time limit of each.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A report counts for this long.
const REPORT_LASTS: Duration = Duration::from_secs(3);

/// This node while it does not take part in Raft.
#[derive(Clone)]
pub struct AbsentNode {
    /// Cluster id from the identity record.
    pub cluster_id: String,
    /// Node id from the identity record.
    pub node_id: u64,
    /// Its state.
    pub registry: Registry,
    /// Connections to the other members.
    pub peers: Arc<dyn PeerTransport>,
    /// The members, as far as this node knows them.
    pub peer_keys: PeerKeys,
}

impl AbsentNode {
    /// Ids of the other members.
    pub(super) fn others(&self) -> Vec<u64> {
        let mut members: Vec<u64> = {
            let state = self.registry.read();
            state.members().map(|member| member.node_id).collect()
        };
        members.extend(self.peer_keys.reported());
        members.retain(|id| *id != self.node_id);
        members.sort_unstable();
        members.dedup();
        members
    }

    /// Lists the condition on this node. `detail` is added to its cause.
    pub fn raise(&self, reason: Reason, detail: &str) {
        let applied_index = self.registry.applied_index();
        if let Some((kind, cause)) = describe(self.node_id, reason, applied_index) {
            kind.raise(&subject(self.node_id), format!("{cause}{detail}"));
        }
    }

    /// Removes the condition of an older disk.
    pub(super) fn caught_up(&self) {
        DATA_DIR_OUTDATED.clear(&subject(self.node_id));
    }

    /// Reports the reason to every other member, again and again.
    pub async fn report(&self, reason: Reason) -> Infallible {
        loop {
            let next = Instant::now() + REPORT_INTERVAL;
            let reports = self.others().into_iter().map(|to| {
                let request = wire::ReportAbsenceRequest {
                    target: Some(wire::Target {
                        cluster_id: self.cluster_id.clone(),
                        to,
                        from: self.node_id,
                        ..wire::Target::default()
                    }),
                    reason: reason.into(),
                    applied_index: self.registry.applied_index(),
                };
                self.peers.report_absence(to, request, REPORT_INTERVAL)
            });
            // A member that is down shows this node as unreachable.
            futures::future::join_all(reports).await;
            sleep_until(next).await;
        }
    }

    /// The answer to `chancery cluster status`, without conditions and advice. It lists only this
    /// member: the state of the others is unknown here.
    pub fn status(&self) -> api::StatusResponse {
        let (applied_index, state_digest) = self.registry.digest();
        let state = self.registry.read();
        let cluster = state.cluster();
        let own = state.member(self.node_id);
        let votes = own.is_some_and(|member| member.should_vote(&cluster.founding_peers));
        let role = if votes { "voter" } else { "learner" };
        let member = api::Member {
            id: self.node_id.to_string(),
            role: role.into(),
            wanted: role.into(),
            api: own.map(|m| m.api_address.clone()).unwrap_or_default(),
            peer: own.map(|m| m.peer_address.clone()).unwrap_or_default(),
            reachable: true,
            applied_index,
            state_digest,
            version: VERSION.into(),
            not_ready: "it does not take part in the cluster".into(),
            ..api::Member::default()
        };
        api::StatusResponse {
            cluster_id: self.cluster_id.clone(),
            trust_domain: cluster.trust_domain.clone(),
            node_id: self.node_id.to_string(),
            members: vec![member],
            feature_level: cluster.feature_level,
            cluster_clock_ms: cluster.clock_ms,
            issuance_mode: cluster.issuance_mode().as_str().to_owned(),
            authority_scope: cluster.authority_scope().as_str().to_owned(),
            ..api::StatusResponse::default()
        }
    }
}

/// The reports that this node has received.
#[derive(Default)]
pub(super) struct Absences {
    /// Members with an older disk, each with the arrival of its last report.
    outdated: Mutex<BTreeMap<u64, Instant>>,
}

impl Absences {
    fn outdated(&self) -> MutexGuard<'_, BTreeMap<u64, Instant>> {
        let mut outdated = self.outdated.lock().unwrap_or_else(PoisonError::into_inner);
        outdated.retain(|_, at| at.elapsed() < REPORT_LASTS);
        outdated
    }

    /// Records the report of member `from`.
    pub(super) fn note(&self, from: u64, report: &wire::ReportAbsenceRequest, voters: &[u64]) {
        let Some((kind, cause)) = describe(from, report.reason(), report.applied_index) else {
            return;
        };
        kind.note_for(REPORT_LASTS, &subject(from), cause);
        if report.reason() == Reason::Outdated {
            self.outdated().insert(from, Instant::now());
        }
        if let Some(cause) = self.too_many_outdated(voters) {
            TOO_MANY_OUTDATED.note_for(REPORT_LASTS, "", cause);
        }
    }

    /// Names the voters with an older disk, if the others are no majority.
    pub(super) fn too_many_outdated(&self, voters: &[u64]) -> Option<String> {
        let outdated = self.outdated();
        let outdated = voters.iter().filter(|id| outdated.contains_key(id));
        let outdated: Vec<String> = outdated.copied().map(subject).collect();
        let left = voters.len() - outdated.len();
        (!outdated.is_empty() && left * 2 <= voters.len()).then(|| {
            format!(
                "the data directory is an older copy on {}, which leaves {left} of {} voters and no majority: only \
                 `chancery cluster recover` on the node with the newest data helps",
                outdated.join(" and "),
                voters.len()
            )
        })
    }
}

fn subject(node: u64) -> String {
    format!("node {node}")
}

/// The condition of an absent member, and its cause.
fn describe(node: u64, reason: Reason, applied_index: u64) -> Option<(&'static Kind, String)> {
    match reason {
        Reason::Outdated => Some((
            &DATA_DIR_OUTDATED,
            format!(
                "the data directory of node {node} is an older copy that ends at log entry {applied_index}, so the \
                 node waits for the state of another one"
            ),
        )),
        Reason::Diverged => Some((
            &LOG_DIVERGED,
            format!(
                "node {node} has confirmed writes, up to log entry {applied_index}, that the other nodes have lost; it \
                 has stopped taking part and keeps its data for `chancery cluster recover`"
            ),
        )),
        Reason::Unspecified => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn too_many_outdated_counts_recent_reports_of_voters() {
        let (absences, voters) = (Absences::default(), [1, 2, 3]);
        let report = wire::ReportAbsenceRequest {
            reason: Reason::Outdated.into(),
            ..wire::ReportAbsenceRequest::default()
        };
        for from in [2, 4] {
            absences.note(from, &report, &voters);
        }
        assert_eq!(absences.too_many_outdated(&voters), None, "4 is a learner");
        assert!(absences.too_many_outdated(&[1, 2]).is_some());
        absences.note(3, &report, &voters);
        let cause = absences.too_many_outdated(&voters).unwrap();
        assert!(cause.contains("on node 2 and node 3"), "{cause}");
        tokio::time::advance(REPORT_LASTS).await;
        assert_eq!(absences.too_many_outdated(&voters), None);
    }
}
