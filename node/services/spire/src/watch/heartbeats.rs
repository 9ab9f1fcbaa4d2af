//! Heartbeats on the streams of agents.
//!
//! Waking an idle server costs several times as much as sending a message. Each HTTP/2 ping wakes it, but
//! the heartbeats of a whole group of streams take one wake-up, and their rare replies arrive together.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_api::chancery::watch::v1::Heartbeat;
use chancery_base::lock;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

/// An agent looks for another node after 8 s of silence.
const INTERVAL: Duration = Duration::from_millis(6_500);
/// One in this many heartbeats asks for a reply. This node sends a ping after 30 s of silence.
const BEATS_PER_REPLY: u64 = 4;
/// Most streams in a group, so that its heartbeats delay calls only by milliseconds.
const GROUP_MAX: usize = 256;

/// The groups of streams. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Heartbeats {
    groups: Arc<Mutex<Vec<watch::Sender<Heartbeat>>>>,
    impaired: Arc<AtomicBool>,
}

/// The heartbeats of one stream.
pub(super) struct Beats {
    group: watch::Receiver<Heartbeat>,
    first: Option<Heartbeat>,
}

impl Heartbeats {
    /// `impaired` says whether clients should prefer other nodes.
    pub(crate) fn new(impaired: Arc<AtomicBool>) -> Self {
        Self {
            groups: Arc::default(),
            impaired,
        }
    }

    /// Adds a stream to the first group with room. A new group has its own task and its own rhythm.
    pub(super) fn join(&self) -> Beats {
        let mut groups = lock(&self.groups);
        let group = match groups
            .iter()
            .find(|group| group.receiver_count() < GROUP_MAX)
        {
            Some(group) => group.subscribe(),
            None => {
                let (sender, receiver) = watch::channel(Heartbeat::default());
                groups.push(sender.clone());
                tokio::spawn(self.clone().run(sender));
                receiver
            }
        };
        Beats {
            group,
            first: Some(self.heartbeat(false)),
        }
    }

    /// Ends when the group is empty.
    async fn run(self, group: watch::Sender<Heartbeat>) {
        let mut ticks = tokio::time::interval_at(Instant::now() + INTERVAL, INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for beat in 1_u64.. {
            ticks.tick().await;
            let heartbeat = self.heartbeat(beat.is_multiple_of(BEATS_PER_REPLY));
            // With the lock, so that no stream joins a group that ends.
            let mut groups = lock(&self.groups);
            if group.send(heartbeat).is_err() {
                groups.retain(|other| !other.same_channel(&group));
                return;
            }
        }
    }

    fn heartbeat(&self, wants_reply: bool) -> Heartbeat {
        Heartbeat {
            impaired: self.impaired.load(Ordering::Relaxed),
            wants_reply,
        }
    }
}

impl Beats {
    /// The first one is due at once. Nothing is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Heartbeat {
        if let Some(first) = self.first.take() {
            return first;
        }
        if self.group.changed().await.is_err() {
            // The runtime is stopping.
            return std::future::pending().await;
        }
        *self.group.borrow_and_update()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn next_of_streams_that_joined_apart_comes_together_with_the_health() {
        let impaired = Arc::<AtomicBool>::default();
        let (heartbeats, began) = (Heartbeats::new(Arc::clone(&impaired)), Instant::now());
        let mut early = heartbeats.join();
        assert_eq!(early.next().await, Heartbeat::default());
        tokio::time::sleep(INTERVAL / 3).await;
        impaired.store(true, Ordering::Relaxed);
        let mut late = heartbeats.join();
        assert!(late.next().await.impaired);
        for beat in 1..=12_u32 {
            let expected = Heartbeat {
                impaired: true,
                wants_reply: [4, 8, 12].contains(&beat),
            };
            assert_eq!([early.next().await, late.next().await], [expected; 2]);
            assert_eq!(began.elapsed(), INTERVAL * beat);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn join_fills_groups_and_an_empty_group_ends() {
        let heartbeats = Heartbeats::new(Arc::default());
        let mut streams: Vec<_> = (0..=GROUP_MAX).map(|_| heartbeats.join()).collect();
        assert_eq!(lock(&heartbeats.groups).len(), 2);
        streams.truncate(1);
        streams.push(heartbeats.join());
        tokio::time::sleep(INTERVAL * 3 / 2).await;
        assert_eq!(lock(&heartbeats.groups).len(), 1);
    }
}
