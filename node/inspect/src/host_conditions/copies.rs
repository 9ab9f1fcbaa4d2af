//! Hosts whose lasting key a second machine has presented to this node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use chancery_base::lock;
use chancery_department::sight::Sight;
use chancery_raft_store::Directory;

use crate::host_names::host_name;

/// Most hosts that are remembered.
const HOSTS_MAX: usize = 1_024;
/// Seconds for which a copy is reported after its last attempt.
const KEPT: u64 = 3_600;

/// The last attempt of each copy, by the sequence of the agent. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct CopiedHosts(Arc<Mutex<BTreeMap<u64, Attempt>>>);

struct Attempt {
    address: Option<IpAddr>,
    /// Seconds since boot.
    at: u64,
}

impl CopiedHosts {
    pub(crate) fn note(&self, sequence: u64, address: Option<IpAddr>, now: u64) {
        let mut hosts = lock(&self.0);
        if hosts.len() < HOSTS_MAX || hosts.contains_key(&sequence) {
            hosts.insert(sequence, Attempt { address, at: now });
        }
    }

    /// Forgets the hosts that are locked, banned or removed. Returns a subject and a cause for each other one.
    pub(super) fn update(&self, directory: &Directory, now: u64) -> Vec<(String, String)> {
        let mut found = Vec::new();
        lock(&self.0).retain(|sequence, attempt| {
            let Some(agent) = directory
                .agent_by_sequence(*sequence)
                .filter(|agent| !agent.is_banned() && now.saturating_sub(attempt.at) < KEPT)
            else {
                return false;
            };
            let name = host_name(directory, &Sight::default(), &agent.path);
            let from = String::from_iter(attempt.address.map(|address| format!(" at {address}")));
            let cause = format!("a machine{from} has an old copy of the keys of {name}");
            found.push((name, cause));
            true
        });
        found
    }
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::Agent;

    use super::super::testing::directory_of;
    use super::*;

    #[test]
    fn update_forgets_locked_and_removed_hosts_and_old_attempts() {
        let directory = directory_of([1, 2].map(|sequence| Agent {
            sequence,
            locked: sequence == 2,
            ..Agent::default()
        }));
        let copies = CopiedHosts::default();
        for sequence in 1..=3_u8 {
            copies.note(sequence.into(), Some([192, 0, 2, sequence].into()), 0);
        }

        let found = copies.update(&directory, KEPT - 1);

        assert!(matches!(&found[..], [(_, cause)] if cause.contains("at 192.0.2.1 ")));
        assert!(copies.update(&directory, KEPT).is_empty());
    }
}
