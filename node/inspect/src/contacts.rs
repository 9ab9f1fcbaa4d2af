//! When each agent last called this node, and whether it is connected.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::inspect::v1::{Contact, Host};
use chancery_api::chancery::rotation::v1::HostBundle;
use chancery_api::chancery::watch::v1::StopReason;
use chancery_base::environment::Clock;
use chancery_base::lock;
use chancery_conditions::catalogue;
use chancery_raft_store::model::Agent;

use crate::RefusedHosts;
use crate::host_conditions::{CopiedHosts, UnhealthyHosts};

/// An agent that has not called for this long is forgotten.
const KEPT: Duration = Duration::from_secs(7 * 24 * 3_600);
/// With more agents, those that are not connected are not noted.
const AGENTS_MAX: usize = 2_000_000;
/// Conditions of one agent that are kept. The critical ones come first.
const CONDITIONS_MAX: usize = 8;

/// The agents that have called this node since its start. Cheap to clone.
#[derive(Clone)]
pub struct Contacts {
    clock: Arc<dyn Clock>,
    /// Seconds since boot.
    started_at: u64,
    hasher: RandomState,
    /// By the hash of the agent's path, so that a call allocates nothing.
    agents: Arc<Mutex<HashMap<u64, Seen>>>,
    refused: RefusedHosts,
    unhealthy: UnhealthyHosts,
    copies: CopiedHosts,
    /// Hosts that have connected, disconnected or shut down, by sequence. The value says whether they have connected.
    changed: Arc<Mutex<BTreeMap<u64, bool>>>,
}

#[derive(Clone, Copy, Default)]
struct Seen {
    /// Seconds since boot.
    at: u64,
    streams: u32,
    /// Set if it has reported a shutdown since its last stream began.
    stop: Option<StopReason>,
    address: Option<IpAddr>,
    /// One bit for each of [`condition_names`].
    conditions: u64,
    /// Sequence number of the newest trust bundle that it has confirmed.
    confirmed: u64,
    /// The same for the newest that it has fetched.
    fetched: u64,
    /// When it first fetched that one, in seconds since boot.
    fetched_at: u64,
}

/// An agent counts as connected until this is dropped.
pub struct OpenContact {
    contacts: Contacts,
    key: u64,
    /// Of the call that opened the stream.
    address: Option<IpAddr>,
    /// The sequence of the agent, if it is a host's.
    host: Option<u64>,
}

impl Contacts {
    /// Without any agent.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            refused: RefusedHosts::new(Arc::clone(&clock)),
            started_at: clock.boottime().as_secs(),
            clock,
            hasher: RandomState::new(),
            agents: Arc::default(),
            unhealthy: UnhealthyHosts::default(),
            copies: CopiedHosts::default(),
            changed: Arc::default(),
        }
    }

    /// Notes a call of the agent with this path. Returns whether its address is new to this node.
    pub fn note(&self, path: &str, address: Option<IpAddr>) -> bool {
        let now = self.now();
        let mut has_moved = false;
        self.with(path, |seen| {
            seen.at = now;
            has_moved = std::mem::replace(&mut seen.address, address) != address;
        });
        has_moved
    }

    fn with(&self, path: &str, change: impl FnOnce(&mut Seen)) {
        let key = self.hasher.hash_one(path);
        let mut agents = self.agents();
        if agents.len() < AGENTS_MAX || agents.contains_key(&key) {
            change(agents.entry(key).or_default());
        }
    }

    /// Notes that an agent shuts down on request.
    pub fn note_stop(&self, agent: &Agent, reason: StopReason) {
        let key = self.hasher.hash_one(agent.path.as_str());
        if let Some(seen) = self.agents().get_mut(&key) {
            seen.stop = Some(reason);
        }
        self.unhealthy.forget(agent.sequence);
        lock(&self.changed).entry(agent.sequence).or_default();
    }

    /// The hosts that have connected (`true`), or only disconnected or shut down, since the last call.
    pub(crate) fn take_changed(&self) -> BTreeMap<u64, bool> {
        std::mem::take(&mut lock(&self.changed))
    }

    pub(crate) fn unhealthy(&self) -> &UnhealthyHosts {
        &self.unhealthy
    }

    /// Notes that a machine has presented an old copy of this agent's keys.
    pub fn note_copy(&self, agent: &Agent, address: Option<IpAddr>) {
        self.copies.note(agent.sequence, address, self.now());
    }

    pub(crate) fn copies(&self) -> &CopiedHosts {
        &self.copies
    }

    /// Notes that the agent with this path receives the trust bundle with this sequence number.
    pub fn note_fetch(&self, path: &str, sequence: u64) {
        let now = self.now();
        self.with(path, |seen| {
            seen.at = now;
            if seen.fetched < sequence {
                // This call shows that the last response has arrived.
                seen.confirmed = seen.confirmed.max(seen.fetched);
                (seen.fetched, seen.fetched_at) = (sequence, now);
            }
        });
    }

    /// What this node knows of the trust bundle of an agent.
    pub fn bundle_of(&self, agent: &Agent) -> Option<HostBundle> {
        let (seen, now) = (
            *self
                .agents()
                .get(&self.hasher.hash_one(agent.path.as_str()))?,
            self.now(),
        );
        Some(HostBundle {
            agent: agent.sequence,
            silent_seconds: if seen.streams > 0 {
                0
            } else {
                now.saturating_sub(seen.at)
            },
            confirmed: seen.confirmed,
            fetched: seen.fetched,
            fetched_seconds: now.saturating_sub(seen.fetched_at),
        })
    }

    /// Seconds since this node began to note contacts.
    pub fn up_seconds(&self) -> u64 {
        self.now().saturating_sub(self.started_at)
    }

    /// The agents that this node has refused.
    pub fn refused(&self) -> &RefusedHosts {
        &self.refused
    }

    /// Notes a stream of the agent with this path.
    pub fn open(&self, path: &str) -> OpenContact {
        let (key, contacts) = (self.hasher.hash_one(path), self.clone());
        let mut agents = self.agents();
        let seen = agents.entry(key).or_default();
        seen.streams += 1;
        seen.stop = None;
        OpenContact {
            contacts,
            key,
            address: seen.address,
            host: None,
        }
    }

    /// What this node knows of an agent: its contact, address and conditions.
    pub(crate) fn of(&self, path: &str, node_id: u64) -> Option<Host> {
        let seen = *self.agents().get(&self.hasher.hash_one(path))?;
        let is_connected = seen.streams > 0;
        Some(Host {
            contact: Some(Contact {
                node_id,
                age_seconds: if is_connected {
                    0
                } else {
                    self.now().saturating_sub(seen.at)
                },
                is_connected,
                has_stopped: seen.stop.is_some(),
                stop_reason: seen.stop.unwrap_or_default().into(),
            }),
            address: seen
                .address
                .map(|ip| ip.to_canonical().to_string())
                .unwrap_or_default(),
            conditions: condition_names()
                .take_while(|(bit, _)| *bit <= seen.conditions)
                .filter(|(bit, _)| seen.conditions & bit != 0)
                .map(|(_, name)| name.to_owned())
                .collect(),
            ..Host::default()
        })
    }

    pub(crate) fn connected(&self) -> usize {
        self.agents()
            .values()
            .filter(|seen| seen.streams > 0)
            .count()
    }

    pub(crate) fn prune(&self) {
        let oldest = self.now().saturating_sub(KEPT.as_secs());
        self.agents()
            .retain(|_, seen| seen.streams > 0 || seen.at >= oldest);
    }

    /// Forgets the agents that are not among the `count` agents of the cluster. It reads their paths only if it
    /// knows more agents than that.
    pub(crate) fn forget_removed<'a>(&self, count: usize, paths: impl Iterator<Item = &'a str>) {
        if self.agents().len() <= count {
            return;
        }
        let mut present: Vec<_> = paths.map(|path| self.hasher.hash_one(path)).collect();
        present.sort_unstable();
        self.agents()
            .retain(|key, seen| seen.streams > 0 || present.binary_search(key).is_ok());
    }

    fn now(&self) -> u64 {
        self.clock.boottime().as_secs()
    }

    fn agents(&self) -> MutexGuard<'_, HashMap<u64, Seen>> {
        self.agents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenContact {
    /// Notes that this is the stream of the host with this sequence. The cluster then expects the host to stay
    /// connected until it is powered off.
    pub fn set_host(&mut self, sequence: u64) {
        self.host = Some(sequence);
        lock(&self.contacts.changed).insert(sequence, true);
    }

    /// Notes that the agent has confirmed the trust bundle with this sequence number.
    pub fn confirm_bundle(&self, sequence: u64) {
        if let Some(seen) = self.contacts.agents().get_mut(&self.key) {
            seen.confirmed = seen.confirmed.max(sequence);
        }
    }

    /// Notes the agent's conditions. Only names of the catalogue are kept, so an agent cannot store text here.
    pub fn report(&self, conditions: &[String]) {
        let bit = |wanted: &String| {
            condition_names()
                .find(|(_, name)| name == wanted)
                .map_or(1, |(bit, _)| bit)
        };
        let bits = conditions
            .iter()
            .take(CONDITIONS_MAX)
            .fold(0, |bits, name| bits | bit(name));
        if let Some(seen) = self.contacts.agents().get_mut(&self.key) {
            seen.conditions = bits;
            // A clone of this host may have called from another address since.
            seen.address = self.address.or(seen.address);
        }
        if let Some(sequence) = self.host {
            let names = &conditions[..conditions.len().min(CONDITIONS_MAX)];
            let now = self.contacts.now();
            self.contacts.unhealthy.note(sequence, names, now);
        }
    }
}

/// With their bits. The first stands for conditions that this version does not know.
fn condition_names() -> impl Iterator<Item = (u64, &'static str)> {
    let names = ["unknown"]
        .into_iter()
        .chain(catalogue::of_agent().map(|kind| kind.name));
    (0..u64::BITS).map(|at| 1 << at).zip(names)
}

impl Drop for OpenContact {
    fn drop(&mut self) {
        let now = self.contacts.now();
        let mut is_last = false;
        if let Some(seen) = self.contacts.agents().get_mut(&self.key) {
            (seen.at, seen.streams) = (now, seen.streams - 1);
            is_last = seen.streams == 0;
        }
        if let Some(sequence) = self.host.filter(|_| is_last) {
            self.contacts.unhealthy.note_disconnect(sequence, now);
            lock(&self.contacts.changed).entry(sequence).or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_base::environment::testing::ManualClock;

    use super::*;

    #[test]
    fn report_keeps_only_names_of_the_catalogue() {
        let contacts = Contacts::new(Arc::new(ManualClock::at_unix_ms(0)));
        let stream = contacts.open("/a");
        for kind in catalogue::of_agent() {
            stream.report(&[kind.name.to_owned(), "<script>".to_owned()]);
            assert_eq!(
                contacts.of("/a", 1).unwrap().conditions,
                ["unknown", kind.name]
            );
        }
        stream.report(&[]);
        assert!(contacts.of("/a", 1).unwrap().conditions.is_empty());
    }

    #[test]
    fn report_after_call_of_a_clone_restores_the_address() {
        let contacts = Contacts::new(Arc::new(ManualClock::at_unix_ms(0)));
        contacts.note("/a", Some([10, 0, 0, 1].into()));
        let stream = contacts.open("/a");
        contacts.note("/a", Some([10, 0, 0, 2].into()));
        stream.report(&[]);
        assert_eq!(contacts.of("/a", 1).unwrap().address, "10.0.0.1");
    }

    #[test]
    fn forget_removed_keeps_present_and_connected_agents() {
        let contacts = Contacts::new(Arc::new(ManualClock::at_unix_ms(0)));
        contacts.note("/present", None);
        contacts.note("/removed", None);
        let _stream = contacts.open("/connected");
        contacts.forget_removed(1, ["/present"].into_iter());
        let known = ["/present", "/removed", "/connected"].map(|p| contacts.of(p, 1).is_some());
        assert_eq!(known, [true, false, true]);
    }

    #[test]
    fn of_agent_ages_only_after_its_last_stream_has_ended() {
        let clock = Arc::new(ManualClock::at_unix_ms(0));
        let contacts = Contacts::new(clock.clone());
        let age = |path| {
            contacts
                .of(path, 1)
                .and_then(|host| host.contact)
                .map(|c| (c.age_seconds, c.is_connected))
        };
        contacts.note("/polls", None);
        let (first, second) = (contacts.open("/watches"), contacts.open("/watches"));
        drop(first);
        clock.advance(KEPT * 2);
        contacts.prune();
        assert_eq!((age("/polls"), age("/watches")), (None, Some((0, true))));
        assert_eq!(contacts.connected(), 1);

        drop(second);
        clock.advance(Duration::from_secs(9));
        assert_eq!(age("/watches"), Some((9, false)));
    }
}
