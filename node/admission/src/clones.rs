//! Detects two hosts that attest as the same agent.
//!
//! Each attestation replaces the SVID of the other host, so both are refused in turns.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use chancery_base::lock;
use chancery_conditions::catalogue::server::AGENT_CLONED;
use tokio::time::Instant;

/// How long a refusal is remembered, and how long clones stay a condition.
const WINDOW: Duration = Duration::from_secs(15 * 60);
/// Most agents that are remembered.
const AGENTS_MAX: usize = 1_024;

/// The last call of each agent that this node has refused because its SVID was replaced.
#[derive(Default)]
pub(crate) struct ReplacedAgents(Mutex<BTreeMap<String, (IpAddr, Instant)>>);

impl ReplacedAgents {
    pub(crate) fn note(&self, id: &str, from: IpAddr) {
        let (mut agents, now) = (lock(&self.0), Instant::now());
        agents.retain(|_, (_, at)| now - *at < WINDOW);
        if let Some((other, _)) = agents.insert(id.to_owned(), (from, now))
            && other != from
        {
            let (one, other) = (from.min(other), from.max(other));
            AGENT_CLONED.note_for(
                WINDOW,
                id,
                format!("hosts at {one} and {other} both attest as {id}"),
            );
        }
        if agents.len() > AGENTS_MAX {
            agents.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn note_two_addresses_within_the_window_names_both() {
        let agents = ReplacedAgents::default();
        let refuse = |host: u8| {
            agents.note("a", [10, 0, 0, host].into());
            let mut conditions = chancery_conditions::current().into_iter();
            conditions
                .find(|c| c.kind.name == AGENT_CLONED.name)
                .map(|c| c.cause)
        };
        assert_eq!([refuse(1), refuse(1)], [None, None]);
        tokio::time::advance(WINDOW).await;
        assert_eq!(refuse(2), None, "the host has moved");
        assert_eq!(
            refuse(1).unwrap(),
            "hosts at 10.0.0.1 and 10.0.0.2 both attest as a"
        );
    }
}
