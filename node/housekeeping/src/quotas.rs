//! Makes room in departments that have reached their quota of agents.

use std::time::Duration;

use chancery_raft_store::Directory;
use chancery_raft_store::command::{Command, PruneAgents};
use chancery_raft_store::model::{Agent, Department};
use chancery_raft_store::view::Table;

use crate::CANDIDATES_MAX;

pub(crate) const INTERVAL: Duration = Duration::from_secs(5);

/// Prunes the expired agents of departments that have used nine tenths of their quota.
pub(crate) fn expired(directory: &Directory, now: i64, return_within: u32) -> Option<Command> {
    let is_full = |department: &Department, counted| {
        let used: usize = [Table::Agents, Table::JoinTokens]
            .into_iter()
            .filter_map(|table| directory.count(table, counted))
            .sum();
        used * 10 >= department.limits.max_agents as usize * 9
    };
    let departments = directory.departments();
    let is_cluster_full = departments.own().is_some_and(|own| is_full(own, None));
    let full: Vec<_> = departments
        .all()
        .map(|d| &**d)
        .filter(|d| is_full(d, Some(*d)))
        .map(|d| &d.name)
        .collect();
    if full.is_empty() && !is_cluster_full {
        return None;
    }
    let paths: Vec<_> = directory
        .agents_ended_before(now)
        .filter(|agent| is_cluster_full || full.contains(&&agent.department))
        // With trust on first use, the record keeps others from attesting as that host.
        .filter(|agent| agent.can_reattest || agent.attestation_type == Agent::JOIN_TOKEN)
        .filter(|agent| {
            agent.pending.iter().all(|svid| svid.expires_at < now)
                && !agent.may_return(return_within, now)
        })
        .take(CANDIDATES_MAX)
        .map(|agent| agent.path.clone())
        .collect();
    (!paths.is_empty()).then_some(Command::PruneAgents(PruneAgents {
        paths,
        expired_for: 0,
        include_non_reattestable: true,
        default_return_within: return_within,
    }))
}
