//! Reports the hosts whose `chancery-agent` is more than one release older than this server.

use std::time::Duration;

use chancery_base::environment;
use chancery_base::release::Release;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::server::AGENTS_TOO_OLD;
use chancery_raft_store::directory::Revision;
use chancery_raft_store::model::Agent;
use chancery_raft_store::view::Table;

use super::names;
use crate::hosts::expires_at;
use crate::search::scan_agents;

const INTERVAL: Duration = Duration::from_secs(15);

/// Keeps the condition current. Only the leader reports it, because that reads every agent after one has changed. Never returns.
pub(crate) async fn watch(state: &StateHandle) {
    let mut ticks = environment::ticks(&**state.consensus().clock(), INTERVAL);
    let mut found = Found::default();
    loop {
        ticks.tick().await;
        let cause = match state.consensus().is_leader() {
            true => cause(state, &mut found).await,
            false => None,
        };
        AGENTS_TOO_OLD.set("", cause);
    }
}

/// The sequences of the agents with such a release, also of those that have expired.
#[derive(Default)]
struct Found {
    revision: Option<Revision>,
    sequences: Vec<u64>,
}

async fn cause(state: &StateHandle, found: &mut Found) -> Option<String> {
    let revision = state.local().revision(&[Table::Agents]);
    if found.revision.replace(revision) != Some(revision) {
        let agents = scan_agents(state, 0, usize::MAX, |_, agent| has_old_release(agent)).await;
        found.sequences = agents.iter().map(|agent| agent.sequence).collect();
    }
    let (now, directory) = (state.own_clock(), state.local());
    let agents: Vec<_> = found
        .sequences
        .iter()
        .filter_map(|sequence| directory.agent_by_sequence(*sequence))
        .filter(|agent| is_too_old(agent, now))
        .collect();
    let oldest = agents.iter().filter_map(|agent| release(agent)).min()?;
    let sequences: Vec<_> = agents.iter().map(|agent| agent.sequence).collect();
    Some(format!(
        "chancery-agent is more than one release older than this server on {}; the oldest release is {oldest}",
        names(&directory, &sequences)
    ))
}

/// The record of a host outlasts the host, so an agent counts only while it can use its SVID.
fn is_too_old(agent: &Agent, now: i64) -> bool {
    has_old_release(agent) && !agent.is_banned() && now < expires_at(agent)
}

fn has_old_release(agent: &Agent) -> bool {
    release(agent).is_some_and(Release::is_too_old)
}

/// `None` for SPIRE's agent, and if the agent has reported no version.
fn release(agent: &Agent) -> Option<Release> {
    Release::parse(agent.agent_version.strip_prefix("chancery-")?)
}

#[cfg(test)]
mod tests {
    use chancery_cluster::formation::VERSION;

    use super::*;

    const NOW: i64 = 1_800_000_000;

    fn agent(version: &str) -> Agent {
        Agent {
            agent_version: version.to_owned(),
            serial: "1".into(),
            expires_at: NOW + 1,
            ..Agent::default()
        }
    }

    #[test]
    fn is_too_old_spire_or_unknown_version_is_false() {
        assert!(is_too_old(&agent("chancery-0.3.0"), NOW));
        let current = format!("chancery-{VERSION}");
        for version in [&current, "0.3.0", "1.15.3", "chancery-", ""] {
            assert!(!is_too_old(&agent(version), NOW), "{version}");
        }
    }

    #[test]
    fn is_too_old_expired_or_locked_agent_is_false() {
        let old = agent("chancery-0.3.0");
        assert!(!is_too_old(&old, NOW + 1));
        let locked = Agent {
            locked: true,
            ..old
        };
        assert!(!is_too_old(&locked, NOW));
    }
}
