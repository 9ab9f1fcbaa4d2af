//! Wakes many streams a few at a time.
//!
//! The runtime runs its tasks in the order in which they became ready. If a change woke a whole fleet at once, every
//! call and every heartbeat would wait until all streams had sent their update, and agents would leave the node.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};

use chancery_base::lock;
use tokio::sync::Notify;

/// Streams of each queue that are woken together. Those of both queues must fit the 256 slots that a thread of the
/// runtime has for its own tasks, or they would pile up in the queue that all threads share.
const BATCH: usize = 64;

/// Tells one stream that a change may affect its agent.
#[derive(Default)]
pub(super) struct Wakeup {
    pub(super) notify: Notify,
    /// The highest [`Priority`] with which it waits; 0 if it does not. Changes only while the queues are locked.
    queued: AtomicU8,
}

/// Each has a queue, so that neither kind of stream waits for the other.
#[derive(Clone, Copy)]
pub(super) enum Priority {
    /// All agents receive the change.
    Fleet = 1,
    /// The change concerns entries of this agent.
    Own = 2,
}

/// The streams that are yet to be woken. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Wakeups {
    queues: Arc<Mutex<Queues>>,
    added: Arc<Notify>,
}

#[derive(Default)]
struct Queues {
    own: VecDeque<Arc<Wakeup>>,
    fleet: VecDeque<Arc<Wakeup>>,
}

impl Wakeups {
    /// Wakes a few streams at once, and leaves more to [`Self::run`].
    pub(super) fn wake(&self, streams: &[&Arc<Wakeup>], priority: Priority) {
        if streams.len() <= BATCH {
            return streams.iter().for_each(|stream| stream.notify.notify_one());
        }
        let mut queues = lock(&self.queues);
        let queue = match priority {
            Priority::Fleet => &mut queues.fleet,
            Priority::Own => &mut queues.own,
        };
        for stream in streams {
            if stream.queued.fetch_max(priority as u8, Ordering::Relaxed) < priority as u8 {
                queue.push_back(Arc::clone(stream));
            }
        }
        self.added.notify_one();
    }

    /// Never returns.
    pub(super) async fn run(&self) {
        loop {
            self.added.notified().await;
            while self.wake_batch() {
                // This task continues after the streams, and after the other tasks that are ready.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Returns whether more streams wait.
    fn wake_batch(&self) -> bool {
        let Queues { own, fleet } = &mut *lock(&self.queues);
        for queue in [&mut *own, &mut *fleet] {
            std::iter::from_fn(|| queue.pop_front())
                .filter(|stream| stream.queued.swap(0, Ordering::Relaxed) != 0)
                .take(BATCH)
                .for_each(|stream| stream.notify.notify_one());
        }
        !own.is_empty() || !fleet.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn fleet(size: usize) -> Vec<Arc<Wakeup>> {
        (0..size).map(|_| Arc::default()).collect()
    }

    /// The positions of the streams that were woken since the last call.
    fn woken(streams: &[Arc<Wakeup>]) -> Vec<usize> {
        let is_woken = |at: &usize| streams[*at].notify.notified().now_or_never().is_some();
        (0..streams.len()).filter(is_woken).collect()
    }

    #[test]
    fn wake_streams_with_own_changes_do_not_wait_for_the_fleet() {
        let (wakeups, streams) = (Wakeups::default(), fleet(1_000));
        let all = Vec::from_iter(&streams);
        wakeups.wake(&all, Priority::Fleet);
        wakeups.wake(&all[999..], Priority::Own);
        assert_eq!(woken(&streams), [999]);
        wakeups.wake(&all[900..], Priority::Own);
        wakeups.wake_batch();
        let expected = (0..BATCH).chain(900..900 + BATCH);
        assert_eq!(woken(&streams), Vec::from_iter(expected));
    }

    #[test]
    fn wake_again_wakes_each_stream_once_after_the_last_change() {
        let (wakeups, streams) = (Wakeups::default(), fleet(1_000));
        let all = Vec::from_iter(&streams);
        wakeups.wake(&all, Priority::Fleet);
        wakeups.wake_batch();
        assert_eq!(woken(&streams).len(), BATCH);
        for _ in 0..3 {
            wakeups.wake(&all[500..], Priority::Own);
            wakeups.wake(&all, Priority::Fleet);
        }
        assert_eq!(lock(&wakeups.queues).fleet.len(), 1_000);
        let (mut seen, mut has_more) = (Vec::new(), true);
        while has_more {
            has_more = wakeups.wake_batch();
            let batch = woken(&streams);
            assert!(batch.len() <= 2 * BATCH);
            seen.extend(batch);
        }
        seen.sort_unstable();
        assert_eq!(seen, Vec::from_iter(0..1_000));
    }

    #[tokio::test]
    async fn run_wakes_all_streams_and_lets_other_tasks_run_between() {
        let (wakeups, streams) = (Wakeups::default(), fleet(1_000));
        let runner = wakeups.clone();
        tokio::spawn(async move { runner.run().await });
        wakeups.wake(&Vec::from_iter(&streams), Priority::Fleet);
        let mut count = 0;
        while count < streams.len() {
            tokio::task::yield_now().await;
            let batch = woken(&streams).len();
            assert!(batch <= 2 * BATCH, "{batch}");
            count += batch;
        }
    }
}
