//! Limits the number of workload connections, in total and per user.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::Limits;

/// File descriptors per connection: its socket and the handle of the process.
const CONNECTION_DESCRIPTORS: u64 = 2;
/// File descriptors left for everything else, if the process may open at least four times as many.
const RESERVED_DESCRIPTORS: u64 = 64;

/// Slots for connections. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct ConnectionSlots {
    all: usize,
    per_uid: usize,
    state: Arc<Mutex<Slots>>,
}

#[derive(Debug, Default)]
struct Slots {
    /// By id, oldest first.
    connections: BTreeMap<u64, Occupant>,
    /// Connections per user.
    by_uid: HashMap<u32, usize>,
    accepted: u64,
}

#[derive(Debug)]
struct Occupant {
    uid: u32,
    /// Open streams. A connection with a stream is never evicted.
    streams: usize,
    eviction: Arc<Notify>,
}

impl Slots {
    fn remove(&mut self, id: u64) -> Option<Occupant> {
        let connection = self.connections.remove(&id)?;
        if let Some(own) = self.by_uid.get_mut(&connection.uid) {
            *own -= 1;
            if *own == 0 {
                self.by_uid.remove(&connection.uid);
            }
        }
        Some(connection)
    }
}

impl ConnectionSlots {
    /// `descriptors`: how many files this process may open.
    pub(super) fn new(limits: &Limits, descriptors: u64) -> Self {
        let free = descriptors - RESERVED_DESCRIPTORS.min(descriptors / 4);
        let all = usize::try_from(free / CONNECTION_DESCRIPTORS).unwrap_or(usize::MAX);
        let all = all.min(limits.connections);
        Self {
            all,
            // One user cannot take every slot.
            per_uid: limits.connections_per_uid.min(all - all / 4),
            state: Arc::default(),
        }
    }

    /// A slot for another connection of a user. If none is free, the oldest connection without a
    /// stream is evicted. Otherwise a caller with many user ids could hold all slots.
    pub(super) fn acquire(&self, uid: u32) -> Option<ConnectionSlot> {
        let mut state = self.state();
        let own = state.by_uid.get(&uid).copied().unwrap_or(0);
        let is_user_full = own >= self.per_uid;
        if is_user_full || state.connections.len() >= self.all {
            let can_evict = |c: &Occupant| c.streams == 0 && (!is_user_full || c.uid == uid);
            let mut connections = state.connections.iter();
            let (&id, _) = connections.find(|(_, connection)| can_evict(connection))?;
            state.remove(id)?.eviction.notify_one();
        }
        state.accepted += 1;
        let id = state.accepted;
        let eviction = Arc::new(Notify::new());
        let connection = Occupant {
            uid,
            streams: 0,
            eviction: Arc::clone(&eviction),
        };
        state.connections.insert(id, connection);
        *state.by_uid.entry(uid).or_default() += 1;
        Some(ConnectionSlot {
            slots: self.clone(),
            id,
            uid,
            eviction,
        })
    }

    fn state(&self) -> MutexGuard<'_, Slots> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The slot of one connection. It is free again when this value is dropped or the connection is
/// evicted.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    slots: ConnectionSlots,
    id: u64,
    uid: u32,
    eviction: Arc<Notify>,
}

impl ConnectionSlot {
    /// The user of the connection.
    pub(super) fn uid(&self) -> u32 {
        self.uid
    }

    /// Whether any connection of the same listener has a stream, which only an attested caller gets.
    pub(super) fn is_any_streaming(&self) -> bool {
        let state = self.slots.state();
        state.connections.values().any(|other| other.streams > 0)
    }

    /// Waits until another connection takes the slot.
    pub(super) async fn evicted(&self) {
        self.eviction.notified().await;
    }

    /// Protects the connection from eviction while the returned guard exists.
    pub(super) fn open_stream(self: &Arc<Self>) -> StreamGuard {
        self.streams(|streams| *streams += 1);
        StreamGuard(Arc::clone(self))
    }

    fn streams(&self, change: impl FnOnce(&mut usize)) {
        if let Some(connection) = self.slots.state().connections.get_mut(&self.id) {
            change(&mut connection.streams);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.slots.state().remove(self.id);
    }
}

/// An open stream.
pub(super) struct StreamGuard(Arc<ConnectionSlot>);

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.0.streams(|streams| *streams -= 1);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn acquire_by_one_user_leaves_slots_for_others() {
        let limits = Limits::default();
        let slots = ConnectionSlots::new(&limits, 64);
        assert_eq!((slots.all, slots.per_uid), (24, 18));
        let acquire = |uid| slots.acquire(uid).map(|slot| Arc::new(slot).open_stream());
        let mut taken: Vec<_> = (0..18).map(|_| acquire(1).expect("is free")).collect();
        assert!(acquire(1).is_none());
        taken.extend((0..6).map(|_| acquire(2).expect("is free")));
        assert!(acquire(3).is_none());
        drop(taken);
        assert!(slots.state().by_uid.is_empty());
        assert!(acquire(3).is_some());

        let slots = ConnectionSlots::new(&limits, u64::MAX);
        assert_eq!((slots.all, slots.per_uid), (10_000, 7_500));
    }

    #[test]
    fn acquire_when_full_evicts_the_oldest_idle_connection() {
        let slots = ConnectionSlots::new(&Limits::default(), 64);
        let mut idle: Vec<_> = (0..18)
            .map(|_| slots.acquire(1).expect("is free"))
            .collect();
        let streaming = Arc::new(idle.remove(0)).open_stream();
        idle.extend((0..6).map(|_| slots.acquire(2).expect("is free")));
        let is_evicted = |slot: &ConnectionSlot| slot.evicted().now_or_never().is_some();

        let _third = slots.acquire(3).expect("the second makes room");
        assert!(is_evicted(&idle[0]) && !is_evicted(&idle[1]) && !is_evicted(&streaming.0));
        // A user at its own limit evicts its own connections.
        let _own = slots.acquire(1).expect("is free now, for the user");
        assert!(is_evicted(&idle[1]));
        let _own = slots.acquire(1).expect("of its own");
        assert!(is_evicted(&idle[2]) && !is_evicted(&idle[17]));
        drop(idle);
        assert_eq!(slots.state().connections.len(), 4);
    }
}
