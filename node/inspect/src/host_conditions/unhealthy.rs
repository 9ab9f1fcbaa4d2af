//! Hosts that report a critical condition or a wrong clock to this node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use chancery_base::lock;
use chancery_conditions::catalogue::agent::{HOST_CLOCK_WRONG, HOST_LOCKED};
use chancery_conditions::catalogue::server::HOSTS_UNHEALTHY;
use chancery_conditions::{Finding, Kind, Severity, catalogue};
use chancery_raft_store::Directory;

use super::Named;

/// Seconds for which a condition must last. An agent that starts lacks its SVIDs, and updates its report every 10 s.
const LASTS: u64 = 30;
/// Seconds for which a report counts after its stream has ended, so that a change of servers leaves no gap.
const KEPT: u64 = 45;

/// By the sequence of the agent. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct UnhealthyHosts(Arc<Mutex<BTreeMap<u64, Unhealthy>>>);

/// Times are seconds since boot.
struct Unhealthy {
    /// Of the catalogue, so a host cannot put its own text into a finding.
    kinds: Vec<&'static Kind>,
    since: u64,
    disconnected_at: Option<u64>,
}

impl UnhealthyHosts {
    /// Notes the names of all conditions of a host.
    pub(crate) fn note(&self, sequence: u64, names: &[String], now: u64) {
        let kinds: Vec<_> = names
            .iter()
            .filter_map(|name| catalogue::of_agent().find(|kind| kind.name == name))
            .filter(|kind| counts(kind))
            .collect();
        if kinds.is_empty() {
            return self.forget(sequence);
        }
        let mut hosts = lock(&self.0);
        let host = Unhealthy {
            kinds,
            since: hosts.get(&sequence).map_or(now, |known| known.since),
            disconnected_at: None,
        };
        hosts.insert(sequence, host);
    }

    pub(crate) fn note_disconnect(&self, sequence: u64, now: u64) {
        if let Some(host) = lock(&self.0).get_mut(&sequence) {
            host.disconnected_at.get_or_insert(now);
        }
    }

    pub(crate) fn forget(&self, sequence: u64) {
        lock(&self.0).remove(&sequence);
    }

    /// Updates the condition and the gauge.
    pub(super) fn report(&self, directory: &Directory, now: u64) {
        let is_wanted = |sequence| {
            let agent = directory.agent_by_sequence(sequence);
            agent.is_some_and(|agent| !agent.is_banned())
        };
        let hosts = self.lasting(now, is_wanted);
        chancery_telemetry::unhealthy_hosts(hosts.len());
        let findings = catalogue::of_agent().filter_map(|kind| {
            let with_kind = hosts
                .iter()
                .filter(|(_, kinds)| kinds.iter().any(|found| found.name == kind.name))
                .map(|(sequence, _)| *sequence);
            let named = Named::of(directory, with_kind.clone(), with_kind.count())?;
            Some(Finding {
                subject: kind.name.to_owned(),
                cause: format!("these hosts report {}: {}", kind.name, named.all),
                remedy: format!(
                    "On {}, `sudo chancery-agent healthcheck` shows the cause. {}",
                    named.first, kind.remedy
                ),
            })
        });
        HOSTS_UNHEALTHY.replace_findings(findings);
    }

    /// Forgets the hosts that are gone, and returns those whose conditions have lasted.
    fn lasting(&self, now: u64, is_wanted: impl Fn(u64) -> bool) -> Vec<(u64, Vec<&'static Kind>)> {
        let mut hosts = lock(&self.0);
        hosts.retain(|sequence, host| {
            is_wanted(*sequence) && host.disconnected_at.is_none_or(|at| now < at + KEPT)
        });
        hosts
            .iter()
            .filter(|(_, host)| host.since + LASTS <= host.disconnected_at.unwrap_or(now))
            .map(|(sequence, host)| (*sequence, host.kinds.clone()))
            .collect()
    }
}

/// An administrator has set the lock, so that is no news.
fn counts(kind: &Kind) -> bool {
    kind.name == HOST_CLOCK_WRONG.name
        || kind.severity == Severity::Critical && kind.name != HOST_LOCKED.name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(names: &[&str]) -> UnhealthyHosts {
        let hosts = UnhealthyHosts::default();
        let names = Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        hosts.note(1, &names, 100);
        hosts.note(1, &names, 110);
        hosts
    }

    impl UnhealthyHosts {
        fn count(&self, now: u64) -> usize {
            self.lasting(now, |_| true).len()
        }
    }

    #[test]
    fn lasting_has_critical_conditions_and_wrong_clocks_after_half_a_minute() {
        for name in ["svids_missing", "host_clock_wrong"] {
            let hosts = with(&[name]);
            assert_eq!([129, 130].map(|now| hosts.count(now)), [0, 1], "{name}");
            hosts.note(1, &[], 131);
            assert_eq!(hosts.count(131), 0);
        }
        assert_eq!(with(&["host_locked", "svid_refused", "<b>"]).count(999), 0);
    }

    #[test]
    fn lasting_ends_after_a_disconnect_or_a_removal() {
        let hosts = with(&["svids_missing"]);
        hosts.note_disconnect(1, 200);
        assert_eq!([244, 245].map(|now| hosts.count(now)), [1, 0]);
        assert!(with(&["svids_missing"]).lasting(200, |_| false).is_empty());

        let brief = with(&["svids_missing"]);
        brief.note_disconnect(1, 115);
        assert_eq!(brief.count(140), 0);
    }
}
