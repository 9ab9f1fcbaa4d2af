//! Records which hosts run, and reports those whose agent is gone although their machine was not powered off.
//!
//! The record is replicated, so it outlasts a restart of all servers, and every node reports the same hosts. A node
//! looks at a host only after that has connected to it, disconnected or shut down. Those events are lost with their
//! node, so the leader looks at all running hosts once after a member has stopped or started. While nothing happens,
//! only the records of silent hosts are read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chancery_api::chancery::inspect::v1::Contact;
use chancery_api::chancery::watch::v1::StopReason;
use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::Finding;
use chancery_conditions::catalogue::server::HOSTS_SILENT;
use chancery_raft_store::command::SetPresence;
use chancery_raft_store::model::{Agent, Presence};
use chancery_raft_store::{Command, Directory};

use super::{Latest, Named, latest_contacts, may_be_scaled_in};
use crate::Reports;
use crate::hosts::SILENT_AFTER;

const INTERVAL: Duration = Duration::from_secs(1);
/// Most hosts that a node looks at in one round, and so most records that it writes.
const HOSTS_MAX: usize = 1_000;
/// Seconds of silence for a Kubernetes node. The pods of a deleted node outlast it.
const NODE_SILENT_AFTER: u64 = 300;
/// Seconds of silence after a stop that is or may be a reboot.
const REBOOT_TAKES: u64 = 300;
/// Seconds between two looks at a host that is absent, and after a failure.
const LOOK_AGAIN: u64 = 5;
/// Seconds without a leader that are more than an election.
const OUTAGE_AFTER: u64 = 5;

/// Never returns.
pub(crate) async fn watch(state: &StateHandle, reports: &Reports) {
    let clock = state.consensus().clock();
    let mut ticks = environment::ticks(&**clock, INTERVAL);
    let mut queue = Queue::new(clock.boottime().as_secs());
    let mut sweep = Sweep::default();
    let mut reported: Option<((usize, usize), u64)> = None;
    loop {
        ticks.tick().await;
        let now = clock.boottime().as_secs();
        {
            let directory = state.local();
            let counts = (directory.host_count(), directory.silent_hosts().len());
            // Entries decide too, but they may change all the time.
            if reported.is_none_or(|(before, at)| before != counts || at + LOOK_AGAIN <= now) {
                report(&directory);
                reported = Some((counts, now));
            }
        }
        let is_upgraded = state.local().cluster().is_upgraded();
        for (sequence, has_connected) in reports.contacts().take_changed() {
            // During an upgrade, the member that received the notice of a shutdown restarts and forgets it.
            queue.add_event(sequence, has_connected && is_upgraded, now);
        }
        if !queue.note_leader(state.consensus().confirmed_leader().is_some(), now) || !is_upgraded {
            continue;
        }
        for sequence in sweep.next(state) {
            queue.add(sequence, Look::default(), now);
        }
        let due = queue.take_due(now);
        let Some(latest) = latest_contacts(state, reports, due.keys().copied().collect()).await
        else {
            for (sequence, look) in due {
                queue.add(sequence, look, now + LOOK_AGAIN);
            }
            continue;
        };
        let changes = queue.judge(&state.local(), due, &latest, now);
        for (presence, sequences) in changes {
            let command = Command::SetPresence(SetPresence {
                sequences,
                presence: presence.into(),
            });
            // The hosts are in the queue again, so the next look repeats a write that has failed.
            if let Err(error) = state.propose(command).await {
                tracing::debug!(%error, "the presence of hosts was not recorded");
            }
        }
    }
}

/// Whether `hosts_silent` names the host.
///
/// An autoscaler switches a drained Kubernetes node off, and its agent cannot tell that from an upgrade. So such a node
/// counts only while it has the entries of pods.
pub(crate) fn is_reported(directory: &Directory, agent: &Agent) -> bool {
    let has_entries = || {
        let mut entries = directory.entries_of_parent_after(&agent.path, 0);
        entries.next().is_some()
    };
    directory.silent_hosts().contains(&agent.sequence)
        && (!is_kubernetes_node(agent) || has_entries())
}

fn report(directory: &Directory) {
    let silent = Vec::from_iter(directory.silent_hosts().iter().copied().filter(|sequence| {
        let agent = directory.agent_by_sequence(*sequence);
        agent.is_some_and(|agent| is_reported(directory, agent))
    }));
    chancery_telemetry::hosts(directory.host_count(), silent.len());
    let named = Named::of(directory, silent.iter().copied(), silent.len());
    HOSTS_SILENT.replace_findings(named.map(|Named { first, all }| match silent.len() {
        1 => Finding {
            subject: String::new(),
            cause: format!("host {first} is offline, although it was not powered off"),
            remedy: format!(
                "Start chancery-agent on {first}, or read in its log why it does not start or reaches no server. If the \
                 host is gone for good, run `chancery host remove {first}`."
            ),
        },
        count => Finding {
            subject: String::new(),
            cause: format!("{count} hosts are offline, although they were not powered off: {all}"),
            remedy: HOSTS_SILENT.remedy.to_owned(),
        },
    }));
}

/// What a node knows of a host that it is to look at.
#[derive(Clone, Copy, Debug, Default)]
struct Look {
    /// The host was last seen at this node, so an older notice of a shutdown at another one cannot mislead.
    is_own: bool,
    /// It has connected to this node since the last look.
    has_connected: bool,
    /// When a look first found it absent, in seconds since boot.
    absent_since: Option<u64>,
}

/// The hosts to look at. Times are seconds since boot.
struct Queue {
    /// By sequence, with the time of the next look.
    hosts: BTreeMap<u64, (u64, Look)>,
    /// The same times, with the sequences.
    due: BTreeSet<(u64, u64)>,
    had_leader_at: u64,
    /// The end of the last outage. Hosts could not connect before.
    serves_since: u64,
}

impl Queue {
    fn new(now: u64) -> Self {
        Self {
            hosts: BTreeMap::new(),
            due: BTreeSet::new(),
            had_leader_at: now,
            serves_since: now,
        }
    }

    /// Returns `has_leader`.
    fn note_leader(&mut self, has_leader: bool, now: u64) -> bool {
        if has_leader {
            self.had_leader_at = now;
        } else if self.had_leader_at + OUTAGE_AFTER <= now {
            self.serves_since = now;
        }
        has_leader
    }

    /// Adds a host, unless it is there already.
    fn add(&mut self, sequence: u64, look: Look, at: u64) {
        self.hosts.entry(sequence).or_insert_with(|| {
            self.due.insert((at, sequence));
            (at, look)
        });
    }

    fn add_event(&mut self, sequence: u64, has_connected: bool, now: u64) {
        let mut look = Look {
            is_own: true,
            has_connected,
            absent_since: None,
        };
        if let Some((at, earlier)) = self.hosts.remove(&sequence) {
            self.due.remove(&(at, sequence));
            look.has_connected |= earlier.has_connected;
        }
        self.add(sequence, look, now);
    }

    fn take_due(&mut self, now: u64) -> BTreeMap<u64, Look> {
        let due = self.due.extract_if(..=(now, u64::MAX), |_| true);
        due.take(HOSTS_MAX)
            .filter_map(|(_, sequence)| Some((sequence, self.hosts.remove(&sequence)?.1)))
            .collect()
    }

    /// Returns the records that must change. A host stays in the queue until its record is right, because another
    /// node may write an older finding at the same time.
    fn judge(
        &mut self,
        directory: &Directory,
        due: BTreeMap<u64, Look>,
        latest: &Latest,
        now: u64,
    ) -> BTreeMap<Presence, Vec<u64>> {
        let mut changes = BTreeMap::<_, Vec<_>>::new();
        for (sequence, mut look) in due {
            let Some(agent) = directory.agent_by_sequence(sequence) else {
                continue;
            };
            let absent_since = look.absent_since.unwrap_or(now).max(self.serves_since);
            let host = Host {
                agent,
                contact: latest.get(&sequence).copied(),
                absent_for: now.saturating_sub(absent_since),
            };
            match host.presence(look) {
                Some(presence) if presence == agent.presence() => continue,
                Some(presence) => changes.entry(presence).or_default().push(sequence),
                None => look.absent_since = Some(absent_since),
            }
            look.has_connected &= agent.presence() != Presence::Running;
            self.add(sequence, look, now + LOOK_AGAIN);
        }
        changes
    }
}

/// What decides the presence of a host.
struct Host<'a> {
    agent: &'a Agent,
    /// The latest one with any member.
    contact: Option<Contact>,
    /// Seconds for which the cluster has served, and this node has missed the host.
    absent_for: u64,
}

impl Host<'_> {
    /// `None` while it is too early to say.
    fn presence(&self, look: Look) -> Option<Presence> {
        let recorded = self.agent.presence();
        let age = self.contact.map_or(u64::MAX, |contact| contact.age_seconds);
        match self.contact {
            Some(contact) if contact.is_connected => Some(Presence::Running),
            Some(contact) if look.is_own && self.has_left(&contact) => Some(Presence::NotExpected),
            _ if self.agent.is_banned() => Some(Presence::NotExpected),
            // It has ended before the first look.
            _ if look.has_connected && recorded != Presence::Running => Some(Presence::Running),
            _ if recorded != Presence::Running => Some(recorded),
            _ => (age.min(self.absent_for) >= self.silent_after()).then_some(Presence::Silent),
        }
    }

    /// Whether its machine has gone away on purpose.
    fn has_left(&self, contact: &Contact) -> bool {
        contact.stop_reason() == StopReason::PowerOff || may_be_scaled_in(self.agent, contact)
    }

    fn silent_after(&self) -> u64 {
        let stop = self.contact.filter(|contact| contact.has_stopped);
        match stop.map(|contact| contact.stop_reason()) {
            _ if is_kubernetes_node(self.agent) => NODE_SILENT_AFTER,
            Some(StopReason::Reboot | StopReason::Unspecified) => REBOOT_TAKES,
            Some(StopReason::AgentOnly | StopReason::PowerOff) | None => SILENT_AFTER,
        }
    }
}

fn is_kubernetes_node(agent: &Agent) -> bool {
    agent.attestation_type == "k8s_psat"
}

/// The leader's search for hosts whose events no node has.
#[derive(Default)]
struct Sweep {
    /// The members that answered in the last round, with the numbers of their starts.
    members: Vec<(u64, u64)>,
    is_wanted: bool,
    /// The sequence after which the present search continues.
    after: Option<u64>,
}

impl Sweep {
    /// The next hosts to look at.
    fn next(&mut self, state: &StateHandle) -> Vec<u64> {
        if !state.consensus().is_leader() {
            *self = Self::default();
            return Vec::new();
        }
        let answering = state.members().answering();
        let directory = state.local();
        let members = directory
            .members()
            .filter(|member| answering.contains(&member.node_id))
            .map(|member| (member.node_id, member.boot))
            .collect();
        self.is_wanted |= std::mem::replace(&mut self.members, members) != self.members;
        if self.after.is_none() && std::mem::take(&mut self.is_wanted) {
            self.after = Some(0);
        }
        let mut hosts = Vec::new();
        if let Some(after) = self.after.take() {
            for agent in directory.agents_after(after).take(HOSTS_MAX) {
                self.after = Some(agent.sequence);
                hosts.extend((agent.presence() == Presence::Running).then_some(agent.sequence));
            }
        }
        hosts
    }
}

#[cfg(test)]
mod tests {
    use Presence::{NotExpected, Running, Silent};
    use StopReason::{AgentOnly, PowerOff, Reboot, Unspecified};
    use chancery_raft_store::model::Entry;
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::super::testing::directory_of;
    use super::*;

    const OWN: Look = Look {
        is_own: true,
        has_connected: false,
        absent_since: None,
    };

    fn agent(attestation_type: &str, presence: Presence) -> Agent {
        Agent {
            attestation_type: attestation_type.into(),
            serial: "1".into(),
            presence: presence.into(),
            ..Agent::default()
        }
    }

    /// A host whose last contact and absence are this many seconds old.
    fn host(agent: &Agent, age_seconds: u64, absent_for: u64) -> Host<'_> {
        Host {
            agent,
            contact: Some(Contact {
                age_seconds,
                ..Contact::default()
            }),
            absent_for,
        }
    }

    fn stopped(agent: &Agent, reason: StopReason, seconds: u64) -> Host<'_> {
        Host {
            contact: Some(Contact {
                age_seconds: seconds,
                has_stopped: true,
                stop_reason: reason.into(),
                ..Contact::default()
            }),
            ..host(agent, seconds, seconds)
        }
    }

    #[test]
    fn presence_is_silent_only_after_a_minute_without_contact_while_the_cluster_serves() {
        let agent = agent("join_token", Running);
        assert_eq!(host(&agent, 60, 60).presence(OWN), Some(Silent));
        assert_eq!(host(&agent, 59, 999).presence(OWN), None);
        assert_eq!(host(&agent, 999, 59).presence(OWN), None);
        let unknown = Host {
            contact: None,
            ..host(&agent, 0, 60)
        };
        assert_eq!(unknown.presence(Look::default()), Some(Silent));
    }

    #[test]
    fn presence_after_a_stop_from_which_the_agent_does_not_return_is_silent() {
        for (attestor, reason, seconds) in [
            ("join_token", AgentOnly, 60),
            ("join_token", Reboot, 300),
            ("join_token", Unspecified, 300),
            ("x509pop", Unspecified, 300),
            ("aws_iid", AgentOnly, 60),
            ("aws_iid", Reboot, 300),
            ("k8s_psat", Unspecified, 300),
        ] {
            let agent = agent(attestor, Running);
            let found = [seconds - 1, seconds].map(|at| stopped(&agent, reason, at).presence(OWN));
            assert_eq!(found, [None, Some(Silent)], "{attestor} {reason:?}");
        }
    }

    #[test]
    fn presence_after_a_power_off_is_not_expected_unless_the_notice_may_be_outdated() {
        for (attestor, reason) in [("join_token", PowerOff), ("aws_iid", Unspecified)] {
            let agent = agent(attestor, Running);
            let mut gone = stopped(&agent, reason, 999);
            assert_eq!(gone.presence(OWN), Some(NotExpected));
            assert_eq!(gone.presence(Look::default()), Some(Silent));
            gone.contact.as_mut().unwrap().is_connected = true;
            assert_eq!(gone.presence(OWN), Some(Running));
        }
    }

    #[test]
    fn presence_of_a_host_that_nobody_expects_changes_only_by_a_connection() {
        let agent = agent("join_token", NotExpected);
        let idle = host(&agent, 999, 999);
        assert_eq!(idle.presence(OWN), Some(NotExpected));
        let connected = Look {
            has_connected: true,
            ..OWN
        };
        assert_eq!(idle.presence(connected), Some(Running));
    }

    #[test]
    fn is_reported_kubernetes_node_only_while_it_has_entries() {
        let agents = (1..).zip(["k8s_psat", "join_token"]);
        let mut directory = directory_of(agents.map(|(sequence, attestor)| Agent {
            sequence,
            ..agent(attestor, Silent)
        }));
        let reported = |directory: &Directory| {
            [1, 2].map(|at| is_reported(directory, directory.agent_by_sequence(at).unwrap()))
        };
        assert_eq!(reported(&directory), [false, true]);
        let entry = Entry {
            id: "pod".into(),
            sequence: 3,
            parent_path: "/spire/agent/1".into(),
            spiffe_path: "/pod".into(),
            ..Entry::default()
        };
        let key = Table::Entries.key(b"pod");
        directory
            .absorb_row(&key, Some(&entry.encode_to_vec()))
            .unwrap();
        assert_eq!(reported(&directory), [true, true]);
    }

    #[test]
    fn take_due_is_bounded_and_an_event_comes_before_a_planned_look() {
        let mut queue = Queue::new(0);
        for sequence in 0..1_500 {
            queue.add(sequence, Look::default(), 10);
        }
        queue.add_event(7, true, 1);
        queue.add_event(7, false, 2);
        assert!(
            queue
                .take_due(9)
                .into_values()
                .map(|look| look.has_connected)
                .eq([true])
        );
        assert_eq!(
            [10; 3].map(|now| queue.take_due(now).len()),
            [1_000, 499, 0]
        );
        assert!(queue.hosts.is_empty());
    }

    #[test]
    fn note_leader_counts_an_outage_but_no_election() {
        let mut queue = Queue::new(0);
        for (now, has_leader) in [(10, true), (11, false), (13, true)] {
            queue.note_leader(has_leader, now);
        }
        assert_eq!(queue.serves_since, 0);
        queue.note_leader(false, 99);
        assert_eq!(queue.serves_since, 99);
    }
}
