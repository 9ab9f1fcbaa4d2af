//! Group commit: commands that arrive while others are being written wait for those, and are then
//! written together.
//!
//! Each write costs every member messages and an fsync, however many commands it contains. The leader
//! groups the commands that it appends, and every other node those that it forwards. A command that
//! arrives alone does not wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use chancery_raft_store::command::{Command, Proposal};
use chancery_raft_store::runtime;
use futures::future::BoxFuture;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::Instant;

/// Commands that may wait for a group.
const QUEUE_MAX: usize = 4096;
/// Largest number of commands, and of bytes, in one group.
const COMMANDS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
/// Longest wait for the group before. On a slow disk or link, several groups are under way.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// The same after a group of at least [`BUSY_COMMANDS`]. Busy processors make writes slow too, and
/// more groups would make them busier.
const BUSY_WAIT_MAX: Duration = Duration::from_millis(50);
const BUSY_COMMANDS: usize = 4;
/// A group never waits for more commands than this. Each further one saves little.
const EXPECTED_MAX: usize = 32;
/// Longest wait for further commands while many callers write. The leader waits longer, so that the
/// groups of the other nodes arrive in time.
const FILL_MAX: Duration = Duration::from_millis(20);
const LEADER_FILL_MAX: Duration = Duration::from_millis(25);
/// Time between the leader's groups while many hosts attest or renew.
const HOSTS_SPACING: Duration = Duration::from_millis(40);
/// After an answer, other nodes collect such commands until shortly before the leader's next group.
const HOSTS_FORWARD_PAUSE: Duration = Duration::from_millis(28);

/// Adds commands to a [`Queue`].
pub(super) struct Sender<T> {
    commands: mpsc::Sender<T>,
    threshold: Arc<Threshold>,
}

/// The commands that wait for their group.
pub(super) struct Queue<T> {
    commands: mpsc::Receiver<T>,
    threshold: Arc<Threshold>,
}

/// Wakes the task of a queue once for a number of commands, not for each.
#[derive(Default)]
struct Threshold {
    commands: AtomicUsize,
    reached: Notify,
}

/// An empty queue.
pub(super) fn queue<T>() -> (Sender<T>, Queue<T>) {
    let (sender, commands) = mpsc::channel(QUEUE_MAX);
    let threshold = Arc::default();
    let sender = Sender {
        commands: sender,
        threshold: Arc::clone(&threshold),
    };
    (
        sender,
        Queue {
            commands,
            threshold,
        },
    )
}

impl<T> Sender<T> {
    /// Waits for room in the queue. Drops the command if the queue is closed.
    pub(super) async fn send(&self, command: T) {
        let _ = self.commands.send(command).await;
        self.check_threshold();
    }

    /// Returns whether the queue took the command.
    pub(super) fn try_send(&self, command: T) -> bool {
        let is_sent = self.commands.try_send(command).is_ok();
        self.check_threshold();
        is_sent
    }

    fn check_threshold(&self) {
        let waiting = QUEUE_MAX - self.commands.capacity();
        if waiting >= self.threshold.commands.load(Ordering::SeqCst) {
            self.threshold.reached.notify_waiters();
        }
    }
}

impl<T> Queue<T> {
    /// Waits until it has this many commands, but no longer than `limit`.
    async fn fill(&mut self, commands: usize, limit: Duration) {
        let reached = self.threshold.reached.notified();
        self.threshold.commands.store(commands, Ordering::SeqCst);
        if commands > self.commands.len().max(1) {
            let _ = tokio::time::timeout(limit, reached).await;
        }
    }
}

/// How the groups of one queue are formed.
pub(super) struct Grouping<T> {
    /// Groups that may be under way at the same time.
    pub(super) groups_max: usize,
    /// Whether the groups are appended to the log, not forwarded.
    pub(super) is_leader: bool,
    /// Size of a command.
    pub(super) bytes: fn(&T) -> usize,
    /// See [`is_of_host`].
    pub(super) is_of_host: fn(&T) -> bool,
}

/// Whether a host attests or renews its SVID. A host does not write again for minutes, so a short wait
/// does not lower the rate of such commands.
pub(super) fn is_of_host(proposal: &Proposal) -> bool {
    matches!(
        proposal.command,
        Some(
            Command::AttestAgent(_)
                | Command::AttestNewAgent(_)
                | Command::RenewAgent(_)
                | Command::ReturnAgent(_)
        )
    )
}

impl<T> Grouping<T> {
    /// Calls `write` for each group, until the queue is closed.
    pub(super) async fn run(
        self,
        mut queue: Queue<T>,
        write: impl Fn(Vec<T>) -> BoxFuture<'static, ()>,
    ) {
        let slots = Arc::new(Semaphore::new(self.groups_max));
        while let Some(first) = queue.commands.recv().await {
            // While all slots are taken, the next group grows.
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
                return;
            };
            let (group, is_full) = self.take(first, &mut queue.commands);
            let (begun, commands) = (Instant::now(), group.len());
            let is_of_hosts = group.iter().all(self.is_of_host);
            let write = write(group);
            let written = runtime::spawn(async move {
                write.await;
                drop(slot);
            });
            if is_full {
                continue;
            }
            let limit = match commands {
                BUSY_COMMANDS.. => BUSY_WAIT_MAX,
                _ if is_of_hosts => BUSY_WAIT_MAX,
                _ => WAIT_MAX,
            };
            // After the time limit the next group begins anyway.
            if tokio::time::timeout(limit, written).await.is_err() {
                continue;
            }
            let (callers, took) = (commands + queue.commands.len(), begun.elapsed());
            let (wanted, limit) = match (is_of_hosts && callers > 2, self.is_leader) {
                (true, true) => (COMMANDS_MAX, HOSTS_SPACING.saturating_sub(took)),
                (true, false) => (COMMANDS_MAX, HOSTS_FORWARD_PAUSE),
                (false, true) => (expected(callers), LEADER_FILL_MAX.min(3 * took)),
                (false, false) => (expected(callers), FILL_MAX.min(3 * took)),
            };
            queue.fill(wanted, limit).await;
        }
    }

    /// The commands that wait now, and whether they have reached a limit.
    fn take(&self, first: T, queue: &mut mpsc::Receiver<T>) -> (Vec<T>, bool) {
        let mut bytes = (self.bytes)(&first);
        let mut group = vec![first];
        while group.len() < COMMANDS_MAX && bytes < BYTES_MAX {
            let Ok(next) = queue.try_recv() else {
                return (group, false);
            };
            bytes += (self.bytes)(&next);
            group.push(next);
        }
        (group, true)
    }
}

/// How many commands the next group waits for, if so many `callers` were waiting during the last write.
///
/// Callers that write again at once then share a group without a pause. The margin allows for slow
/// ones. One or two callers never wait.
fn expected(callers: usize) -> usize {
    (callers * 3 / 4).min(EXPECTED_MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// In these tests, a command of this size counts as an attestation.
    const OF_HOST: usize = 2;

    /// Sends a command of `bytes` at each of the `arrivals`, and writes each group in `write_ms`. Returns
    /// the start in milliseconds and the size of each group.
    async fn groups(
        groups_max: usize,
        bytes: usize,
        write_ms: u64,
        arrivals: &[u64],
    ) -> Vec<(u128, usize)> {
        groups_at(true, groups_max, bytes, write_ms, arrivals).await
    }

    async fn groups_at(
        is_leader: bool,
        groups_max: usize,
        bytes: usize,
        write_ms: u64,
        arrivals: &[u64],
    ) -> Vec<(u128, usize)> {
        let (start, groups) = (Instant::now(), Mutex::new(Vec::new()));
        let (sender, queue) = queue();
        let send = async move {
            for at in arrivals.iter().map(|ms| start + Duration::from_millis(*ms)) {
                if at > Instant::now() {
                    tokio::time::sleep_until(at).await;
                }
                assert!(sender.try_send(bytes));
            }
        };
        let grouping = Grouping {
            groups_max,
            is_leader,
            is_of_host: |bytes| *bytes == OF_HOST,
            bytes: |bytes: &usize| *bytes,
        };
        let run = grouping.run(queue, |group| {
            let mut groups = groups.lock().expect("no panic");
            groups.push((start.elapsed().as_millis(), group.len()));
            Box::pin(tokio::time::sleep(Duration::from_millis(write_ms)))
        });
        futures::future::join(send, run).await;
        groups.into_inner().expect("no panic")
    }

    #[tokio::test(start_paused = true)]
    async fn run_single_commands_do_not_wait() {
        assert_eq!(groups(9, 1, 2, &[0, 3, 6]).await, [(0, 1), (3, 1), (6, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn run_commands_during_a_write_share_the_next() {
        assert_eq!(groups(9, 1, 9, &[0, 1, 4, 8]).await, [(0, 1), (9, 3)]);
    }

    #[tokio::test(start_paused = true)]
    async fn run_slow_write_delays_the_next_group_a_limited_time() {
        let arrivals = [0, 1, 15, 25, 35];
        assert_eq!(
            groups(9, 1, 99, &arrivals).await,
            [(0, 1), (20, 2), (40, 2)]
        );
        assert_eq!(
            groups(2, 1, 99, &arrivals).await,
            [(0, 1), (20, 2), (99, 2)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn run_slow_write_of_many_commands_delays_the_next_group_longer() {
        assert_eq!(groups(9, 1, 99, &[0, 0, 0, 0, 1]).await, [(0, 4), (50, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn run_after_several_commands_waits_until_most_callers_are_back() {
        let arrivals = [0, 0, 0, 0, 10, 11, 12];
        assert_eq!(groups(9, 1, 9, &arrivals).await, [(0, 4), (12, 3)]);
        let arrivals = [vec![0; 200], vec![10; 32]].concat();
        assert_eq!(groups(9, 1, 9, &arrivals).await, [(0, 200), (10, 32)]);
        assert_eq!(groups(9, 1, 9, &[0, 0, 10]).await, [(0, 2), (10, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn run_callers_do_not_come_back_waits_a_limited_time() {
        assert_eq!(groups(9, 1, 2, &[0, 0, 0, 0, 1]).await, [(0, 4), (8, 1)]);
        assert_eq!(groups(9, 1, 9, &[0, 0, 0, 0, 1]).await, [(0, 4), (34, 1)]);
        assert_eq!(
            groups_at(false, 9, 1, 9, &[0, 0, 0, 0, 1]).await,
            [(0, 4), (29, 1)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn run_many_hosts_share_fewer_groups() {
        let arrivals = [0, 0, 0, 3, 12, 21];
        assert_eq!(groups(9, OF_HOST, 2, &arrivals).await, [(0, 3), (40, 3)]);
        assert_eq!(groups(9, OF_HOST, 99, &arrivals).await, [(0, 3), (50, 3)]);
        assert_eq!(
            groups_at(false, 2, OF_HOST, 2, &arrivals).await,
            [(0, 3), (30, 3)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn run_single_hosts_do_not_wait() {
        for is_leader in [true, false] {
            assert_eq!(
                groups_at(is_leader, 2, OF_HOST, 2, &[0, 3]).await,
                [(0, 1), (3, 1)]
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn run_full_groups_do_not_wait() {
        assert_eq!(groups(9, 1, 5, &[0; 300]).await, [(0, 256), (0, 44)]);
        assert_eq!(groups(9, 1 << 19, 5, &[0; 3]).await, [(0, 2), (0, 1)]);
    }
}
