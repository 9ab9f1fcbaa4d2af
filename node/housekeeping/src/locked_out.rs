//! Hosts, and removed servers of downstream clusters, that can never come back with the identity that they have.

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
        .filter(|agent| agent.attestation_type == Agent::JOIN_TOKEN)
        .filter(|agent| !agent.is_server() || agent.is_removed_node())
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::{DownstreamMember, PendingSvid};
    use chancery_raft_store::view::Table;
    use prost::Message;

    use super::*;

    const NOW: i64 = 1_800_000_000;
    const RETURN_WITHIN: u32 = 86_400;
    /// The last expiry of a host that is pruned.
    const DUE: i64 = NOW - LISTED_FOR - RETURN_WITHIN as i64 - 1;

    fn is_pruned(change: impl FnOnce(&mut Agent)) -> bool {
        let mut agent = Agent {
            path: "/spire/agent/join_token/a".into(),
            attestation_type: Agent::JOIN_TOKEN.into(),
            serial: "1".into(),
            expires_at: DUE,
            ..Agent::default()
        };
        change(&mut agent);
        let mut directory = Directory::default();
        let key = Table::Agents.key(agent.path.as_bytes());
        directory
            .absorb_row(&key, Some(&agent.encode_to_vec()))
            .unwrap();
        hosts(&directory, NOW, RETURN_WITHIN).is_some_and(|command| command.paths == [agent.path])
    }

    #[test]
    fn hosts_selects_a_host_30_days_after_its_last_chance_to_return() {
        assert!(is_pruned(|_| {}));
        assert!(!is_pruned(|agent| agent.expires_at = DUE + 1));
        assert!(!is_pruned(|agent| agent.pending.push(PendingSvid {
            expires_at: DUE + 1,
            ..PendingSvid::default()
        })));
    }

    #[test]
    fn hosts_selects_a_server_only_after_its_cluster_has_removed_it() {
        for refused in [true, false] {
            let member = DownstreamMember {
                removed: true,
                refused,
                ..DownstreamMember::default()
            };
            let is_selected = is_pruned(|agent| agent.member = Some(Box::new(member)));
            assert_eq!(is_selected, refused);
        }
    }

    #[test]
    fn hosts_keeps_servers_and_hosts_that_could_attest_twice() {
        assert!(!is_pruned(|agent| agent.return_within = Some(0)));
        assert!(!is_pruned(|agent| agent.attestation_type = "aws_iid".into()));
    }
}
