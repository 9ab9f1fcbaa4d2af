//! The order of waiting SVIDs; a data structure without clock or threads.
//!
//! The most urgent class comes first, and within a class the call with the lowest ticket, with all its SVIDs. A
//! waiting class is skipped at most [`SKIPPED_MAX`] times in a row, so none starves.

use std::collections::BTreeMap;

use super::Class;

/// Most times in a row that a waiting class is skipped.
pub(super) const SKIPPED_MAX: u32 = 15;

/// Position of one SVID in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// Place of its call; see `lanes`.
    ticket: u64,
    /// Its own number, in the order of arrival.
    number: u64,
}

#[derive(Debug)]
struct ClassQueue<W> {
    waiting: BTreeMap<Position, W>,
    /// How often other classes were served since this one was.
    skipped: u32,
}

/// All waiting SVIDs, by class.
#[derive(Debug)]
pub(super) struct Queue<W> {
    classes: [ClassQueue<W>; Class::ALL.len()],
    numbers: u64,
}

impl<W> Queue<W> {
    pub(super) fn new() -> Self {
        Self {
            classes: Class::ALL.map(|_| ClassQueue {
                waiting: BTreeMap::new(),
                skipped: 0,
            }),
            numbers: 0,
        }
    }

    /// Returns the next number.
    pub(super) fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(super) fn push(&mut self, class: Class, ticket: u64, waiter: W) -> Position {
        let number = self.number();
        let position = Position { ticket, number };
        self.classes[class as usize]
            .waiting
            .insert(position, waiter);
        position
    }

    /// Removes an entry that stops waiting; `None` if it was already served.
    pub(super) fn remove(&mut self, class: Class, position: Position) -> Option<W> {
        let queue = &mut self.classes[class as usize];
        let waiter = queue.waiting.remove(&position);
        if queue.waiting.is_empty() {
            queue.skipped = 0;
        }
        waiter
    }

    /// Removes the next entry to serve.
    pub(super) fn pop(&mut self) -> Option<(Class, W)> {
        let waits = |class: &Class| !self.classes[*class as usize].waiting.is_empty();
        let was_skipped = |class: &Class| self.classes[*class as usize].skipped >= SKIPPED_MAX;
        let mut waiting = Class::ALL.into_iter().filter(waits);
        let first = waiting.next()?;
        let class = waiting.find(was_skipped).unwrap_or(first);
        for queue in &mut self.classes {
            queue.skipped += u32::from(!queue.waiting.is_empty());
        }
        let queue = &mut self.classes[class as usize];
        queue.skipped = 0;
        let (_, waiter) = queue.waiting.pop_first()?;
        Some((class, waiter))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.classes.iter().all(|queue| queue.waiting.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(queue: &mut Queue<&'static str>, count: usize) -> Vec<&'static str> {
        let popped = (0..count).filter_map(|_| queue.pop());
        popped.map(|(_, waiter)| waiter).collect()
    }

    #[test]
    fn pop_returns_urgent_classes_first_and_calls_in_order() {
        let mut queue = Queue::new();
        let (early, late) = (queue.number(), queue.number());
        queue.push(Class::Attestation, early, "attestation");
        queue.push(Class::Workload, late, "late 1");
        queue.push(Class::Workload, early, "early 1");
        queue.push(Class::Workload, late, "late 2");
        queue.push(Class::Workload, early, "early 2");
        queue.push(Class::Renewal, late, "renewal");
        let expected = [
            "renewal",
            "early 1",
            "early 2",
            "late 1",
            "late 2",
            "attestation",
        ];
        assert_eq!(order(&mut queue, 9), expected);
        assert!(queue.is_empty());
    }

    #[test]
    fn pop_serves_every_waiting_class() {
        let mut queue = Queue::new();
        for _ in 0..1_000 {
            queue.push(Class::Renewal, 0, "renewal");
            queue.push(Class::Workload, 0, "workload");
            queue.push(Class::Attestation, 0, "attestation");
        }
        let turns = order(&mut queue, 161);
        let count = |class| turns.iter().filter(|turn| **turn == class).count();
        assert_eq!(turns[..15], ["renewal"; 15]);
        assert_eq!(
            (count("renewal"), count("workload"), count("attestation")),
            (141, 10, 10)
        );
    }

    #[test]
    fn pop_after_remove_skips_the_entry() {
        let mut queue = Queue::new();
        let gone = queue.push(Class::Renewal, 1, "gone");
        queue.push(Class::Renewal, 1, "here");
        assert_eq!(queue.remove(Class::Renewal, gone), Some("gone"));
        assert_eq!(queue.remove(Class::Renewal, gone), None);
        assert_eq!(order(&mut queue, 2), ["here"]);
    }
}
