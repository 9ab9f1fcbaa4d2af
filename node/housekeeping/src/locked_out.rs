//! Hosts that can never come back with the identity that they have.

use chancery_raft_store::Directory;
use chancery_raft_store::command::PruneAgents;
use chancery_raft_store::model::Agent;

/// Seconds for which such a host stays listed, so that people notice it.
const LISTED_FOR: i64 = 30 * 86_400;

/// Only hosts with a join token: the record of any other is what keeps its evidence from being used twice. `now` is in
/// Unix seconds.
pub(crate) fn hosts(directory: &Directory, now: i64, return_within: u32) -> Option<PruneAgents> {
    let expired_for = LISTED_FOR + i64::from(return_within);
    let paths: Vec<_> = directory
        .agents_ended_before(now.saturating_sub(expired_for))
        .filter(|agent| agent.attestation_type == Agent::JOIN_TOKEN && !agent.is_server())
        .filter(|agent| {
            agent
                .pending
                .iter()
                .all(|svid| svid.expires_at < now.saturating_sub(expired_for))
        })
        .take(super::CANDIDATES_MAX)
        .map(|agent| agent.path.clone())
        .collect();
    (!paths.is_empty() && !directory.cluster().are_returns_paused()).then_some(PruneAgents {
        paths,
        expired_for,
        include_non_reattestable: true,
        default_return_within: return_within,
    })
}
