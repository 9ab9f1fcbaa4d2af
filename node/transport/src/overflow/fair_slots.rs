//! A fixed number of slots that no group of clients can keep from the others.
//!
//! A new client always gets a slot. If none is free, the oldest client of the largest group is
//! evicted. So a group that opens ever more connections displaces only its own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use chancery_base::lock;
use tokio_util::sync::CancellationToken;

/// See the module. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct FairSlots<G>(Arc<Mutex<State<G>>>);

#[derive(Debug)]
struct State<G> {
    max: usize,
    used: usize,
    /// Number of the next client.
    next_number: u64,
    /// The clients of each group, by their number.
    groups: BTreeMap<G, BTreeMap<u64, CancellationToken>>,
    /// Size and oldest client of each group. The last one is evicted next.
    order: BTreeSet<(usize, Reverse<u64>, G)>,
}

/// One slot. It is free again when this is dropped.
#[derive(Debug)]
pub(super) struct FairSlot<G: Ord + Clone> {
    slots: FairSlots<G>,
    group: G,
    number: u64,
}

impl<G: Ord + Clone> FairSlots<G> {
    pub(super) fn new(max: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            max,
            used: 0,
            next_number: 0,
            groups: BTreeMap::new(),
            order: BTreeSet::new(),
        })))
    }

    /// Takes a slot; `None` only if the maximum is 0. `evicted` is cancelled when another client needs it.
    pub(super) fn take(&self, group: G, evicted: &CancellationToken) -> Option<FairSlot<G>> {
        let mut state = lock(&self.0);
        if state.max == 0 {
            return None;
        }
        let number = state.next_number;
        state.next_number += 1;
        state.change(&group, |clients| clients.insert(number, evicted.clone()));
        if state.used > state.max
            && let Some((_, Reverse(oldest), largest)) = state.order.last().cloned()
            && let Some(evicted) = state.change(&largest, |clients| clients.remove(&oldest))
        {
            evicted.cancel();
        }
        Some(FairSlot {
            slots: self.clone(),
            group,
            number,
        })
    }
}

impl<G: Ord + Clone> State<G> {
    /// Changes the clients of a group, and keeps `used` and `order` up to date.
    fn change<T>(
        &mut self,
        group: &G,
        change: impl FnOnce(&mut BTreeMap<u64, CancellationToken>) -> T,
    ) -> T {
        let rank = |clients: &BTreeMap<u64, CancellationToken>| {
            let oldest = *clients.keys().next()?;
            Some((clients.len(), Reverse(oldest), group.clone()))
        };
        let mut clients = self.groups.remove(group).unwrap_or_default();
        if let Some(rank) = rank(&clients) {
            self.order.remove(&rank);
        }
        self.used -= clients.len();
        let result = change(&mut clients);
        self.used += clients.len();
        if let Some(rank) = rank(&clients) {
            self.order.insert(rank);
            self.groups.insert(group.clone(), clients);
        }
        result
    }
}

impl<G: Ord + Clone> Drop for FairSlot<G> {
    fn drop(&mut self) {
        lock(&self.slots.0).change(&self.group, |clients| clients.remove(&self.number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(slots: &FairSlots<u8>, group: u8) -> (FairSlot<u8>, CancellationToken) {
        let evicted = CancellationToken::new();
        (slots.take(group, &evicted).unwrap(), evicted)
    }

    fn evicted(clients: &[(FairSlot<u8>, CancellationToken)]) -> Vec<usize> {
        let numbers = 0..clients.len();
        numbers.filter(|n| clients[*n].1.is_cancelled()).collect()
    }

    #[test]
    fn take_by_one_group_evicts_only_its_own_clients() {
        let slots = FairSlots::new(4);
        let clients = [0, 1, 9, 9, 9, 9, 9].map(|group| take(&slots, group));
        assert_eq!(evicted(&clients), [2, 3, 4]);
    }

    #[test]
    fn take_with_equal_groups_evicts_the_oldest_client() {
        let slots = FairSlots::new(2);
        let clients = [5, 3, 7, 1].map(|group| take(&slots, group));
        assert_eq!(evicted(&clients), [0, 1]);
    }

    #[test]
    fn drop_frees_the_slot_once() {
        let slots = FairSlots::new(1);
        let first = take(&slots, 0);
        let second = take(&slots, 1);
        // It was evicted, so its slot is already the second client's.
        drop(first);
        assert_eq!(lock(&slots.0).used, 1);
        drop(second);
        let state = lock(&slots.0);
        assert!(state.used == 0 && state.groups.is_empty() && state.order.is_empty());
    }

    #[test]
    fn take_without_slots_is_refused() {
        assert!(
            FairSlots::new(0)
                .take(0, &CancellationToken::new())
                .is_none()
        );
    }
}
