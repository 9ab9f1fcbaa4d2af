//! When each agent last called this node, and whether it is connected.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::inspect::v1::Contact;
use chancery_base::environment::Clock;

/// An agent that has not called for this long is forgotten.
const KEPT: Duration = Duration::from_secs(7 * 24 * 3_600);
/// With more agents, those that are not connected are not noted.
const AGENTS_MAX: usize = 2_000_000;

/// The agents that have called this node since its start. Cheap to clone.
#[derive(Clone)]
pub struct Contacts {
    clock: Arc<dyn Clock>,
    hasher: RandomState,
    /// By the hash of the agent's path, so that a call allocates nothing.
    agents: Arc<Mutex<HashMap<u64, Seen>>>,
}

#[derive(Clone, Copy, Default)]
struct Seen {
    /// Seconds since boot.
    at: u64,
    streams: u32,
}

/// An agent counts as connected until this is dropped.
pub struct OpenContact {
    contacts: Contacts,
    key: u64,
}

impl Contacts {
    /// Without any agent.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            hasher: RandomState::new(),
            agents: Arc::default(),
        }
    }

    /// Notes a call of the agent with this path.
    pub fn note(&self, path: &str) {
        let (key, now) = (self.hasher.hash_one(path), self.now());
        let mut agents = self.agents();
        if agents.len() < AGENTS_MAX || agents.contains_key(&key) {
            agents.entry(key).or_default().at = now;
        }
    }

    /// Notes a stream of the agent with this path.
    pub fn open(&self, path: &str) -> OpenContact {
        let (key, contacts) = (self.hasher.hash_one(path), self.clone());
        self.agents().entry(key).or_default().streams += 1;
        OpenContact { contacts, key }
    }

    pub(crate) fn of(&self, path: &str, node_id: u64) -> Option<Contact> {
        let seen = *self.agents().get(&self.hasher.hash_one(path))?;
        let is_connected = seen.streams > 0;
        Some(Contact {
            node_id,
            age_seconds: if is_connected {
                0
            } else {
                self.now().saturating_sub(seen.at)
            },
            is_connected,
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

    fn now(&self) -> u64 {
        self.clock.boottime().as_secs()
    }

    fn agents(&self) -> MutexGuard<'_, HashMap<u64, Seen>> {
        self.agents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for OpenContact {
    fn drop(&mut self) {
        let now = self.contacts.now();
        if let Some(seen) = self.contacts.agents().get_mut(&self.key) {
            (seen.at, seen.streams) = (now, seen.streams - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_base::environment::testing::ManualClock;

    use super::*;

    #[test]
    fn of_agent_ages_only_after_its_last_stream_has_ended() {
        let clock = Arc::new(ManualClock::at_unix_ms(0));
        let contacts = Contacts::new(clock.clone());
        let age = |path| {
            contacts
                .of(path, 1)
                .map(|c| (c.age_seconds, c.is_connected))
        };
        contacts.note("/polls");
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
