//! A semaphore whose queue stays useful under overload.
//!
//! It is first in, first out while every client gets a slot soon. Under overload, the clients in
//! front are about to time out: slots for them are wasted work, and the clients behind them will
//! have waited as long when it is their turn. Then the queue becomes last in, first out: new
//! clients, and those that timed out and try again, get a slot at once.
//!
//! Clients whose handshake has begun go first, because that work would otherwise be lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

/// The queue is last in, first out once its first client has waited this long. Chancery's agent
/// also calls another node after this time.
const OVERLOAD_WAIT: Duration = Duration::from_secs(1);

/// Which clients get slots first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// The client had a slot before.
    Started,
    /// The client has not had a slot.
    New,
}

/// See the module. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SlotQueue(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    free: usize,
    /// See [`OVERLOAD_WAIT`].
    overload_wait: Duration,
    /// Number of the next client.
    next_number: u64,
    /// By priority, then in order of arrival.
    waiting: BTreeMap<(Priority, u64), (Instant, oneshot::Sender<Slot>)>,
}

/// One slot. When it is dropped, the next client gets it.
#[derive(Debug)]
pub(crate) struct Slot(Option<SlotQueue>);

/// Removes its client from the queue when it is dropped.
struct Waiting<'a> {
    queue: &'a SlotQueue,
    key: (Priority, u64),
}

impl SlotQueue {
    pub(crate) fn new(slots: usize) -> Self {
        Self::with_overload_wait(slots, OVERLOAD_WAIT)
    }

    /// Always last in, first out. For a queue whose oldest clients are evicted.
    pub(crate) fn newest_first(slots: usize) -> Self {
        Self::with_overload_wait(slots, Duration::ZERO)
    }

    fn with_overload_wait(slots: usize, overload_wait: Duration) -> Self {
        Self(Arc::new(Mutex::new(State {
            free: slots,
            overload_wait,
            next_number: 0,
            waiting: BTreeMap::new(),
        })))
    }

    /// Waits for a slot.
    pub(crate) async fn acquire(&self, priority: Priority) -> Slot {
        loop {
            let (waiting, slot) = {
                let mut state = self.state();
                if state.free > 0 {
                    state.free -= 1;
                    return Slot(Some(self.clone()));
                }
                let (sender, slot) = oneshot::channel();
                let key = (priority, state.next_number);
                state.next_number += 1;
                state.waiting.insert(key, (Instant::now(), sender));
                (Waiting { queue: self, key }, slot)
            };
            let slot = slot.await;
            drop(waiting);
            // A client that was removed from the queue has a slot.
            if let Ok(slot) = slot {
                return slot;
            }
        }
    }

    /// Gives a slot to the next client.
    fn release(&self) {
        loop {
            let next = {
                let mut state = self.state();
                let next = state.next();
                state.free += usize::from(next.is_none());
                next
            };
            let Some(next) = next else { return };
            match next.send(Slot(Some(self.clone()))) {
                Ok(()) => return,
                // The client has just stopped waiting: the loop gives the slot to another one.
                Err(mut slot) => slot.0 = None,
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn next(&mut self) -> Option<oneshot::Sender<Slot>> {
        let ((priority, _), (since, _)) = self.waiting.first_key_value()?;
        let is_first_next = *priority == Priority::Started || since.elapsed() < self.overload_wait;
        let (_, (_, next)) = if is_first_next {
            self.waiting.pop_first()
        } else {
            self.waiting.pop_last()
        }?;
        Some(next)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(queue) = self.0.take() {
            queue.release();
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.queue.state().waiting.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;
    use tokio::time::advance;

    use super::Priority::{New, Started};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn acquire_after_overload_wait_last_client_is_next() {
        let queue = SlotQueue::new(1);
        let slot = queue.acquire(New).await;
        let mut first = pin!(queue.acquire(New));
        let mut second = pin!(queue.acquire(New));
        let mut third = pin!(queue.acquire(New));
        for waiting in [&mut first, &mut second, &mut third] {
            assert!(waiting.now_or_never().is_none());
        }
        drop(slot);
        assert!(second.as_mut().now_or_never().is_none());
        let slot = first.now_or_never().unwrap();
        advance(OVERLOAD_WAIT).await;
        let mut fourth = pin!(queue.acquire(New));
        assert!(fourth.as_mut().now_or_never().is_none());
        drop(slot);
        assert!(second.as_mut().now_or_never().is_none());
        let slot = fourth.now_or_never().unwrap();
        drop(slot);
        drop(third.now_or_never().unwrap());
        drop(second.now_or_never().unwrap());
        assert!(queue.acquire(New).now_or_never().is_some());
    }

    #[tokio::test]
    async fn acquire_started_client_is_before_new_ones() {
        let queue = SlotQueue::new(1);
        let slot = queue.acquire(New).await;
        let mut new = pin!(queue.acquire(New));
        let mut started = pin!(queue.acquire(Started));
        assert!(new.as_mut().now_or_never().is_none());
        assert!(started.as_mut().now_or_never().is_none());
        drop(slot);
        assert!(new.as_mut().now_or_never().is_none());
        drop(started.now_or_never().unwrap());
        assert!(new.now_or_never().is_some());
    }

    #[tokio::test]
    async fn acquire_cancelled_loses_no_slot() {
        let queue = SlotQueue::new(1);
        let slot = queue.acquire(New).await;
        {
            let mut cancelled = pin!(queue.acquire(New));
            assert!(cancelled.as_mut().now_or_never().is_none());
        }
        assert!(queue.state().waiting.is_empty());
        let mut next = pin!(queue.acquire(New));
        {
            let mut cancelled = pin!(queue.acquire(New));
            assert!(next.as_mut().now_or_never().is_none());
            assert!(cancelled.as_mut().now_or_never().is_none());
            drop(slot);
            drop(next.now_or_never().unwrap());
            // It has a slot now, and is dropped before it is polled again.
        }
        assert!(queue.acquire(New).now_or_never().is_some());
    }
}
