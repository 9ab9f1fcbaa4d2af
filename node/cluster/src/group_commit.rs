//! Group commit: commands that arrive while others are being written wait for those, and are then
//! written together.
//!
//! Each write costs every member messages and an fsync, however many commands it contains. The leader
//! groups the commands that it appends, and every other node those that it forwards. A command that
//! arrives alone does not wait.

use std::sync::Arc;
use std::time::Duration;

use chancery_raft_store::command::{Command, Proposal};
use chancery_raft_store::runtime;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;

/// Commands that may wait for a group.
pub(super) const QUEUE_MAX: usize = 4096;
/// Largest number of commands, and of bytes, in one group.
const COMMANDS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
/// Longest wait for the group before. On a slow disk or link, several groups are under way.
const WAIT_MAX: Duration = Duration::from_millis(20);
/// Longest time from the start of one group to that of the next, if the first is written sooner.
const SPACING_MAX: Duration = Duration::from_millis(20);
/// The same two limits while many hosts attest or renew.
const HOSTS_WAIT_MAX: Duration = Duration::from_millis(50);
const HOSTS_SPACING: Duration = Duration::from_millis(30);
/// After an answer, other nodes collect such commands until shortly before the leader's next group.
const HOSTS_FORWARD_PAUSE: Duration = Duration::from_millis(20);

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
        mut queue: mpsc::Receiver<T>,
        write: impl Fn(Vec<T>) -> BoxFuture<'static, ()>,
    ) {
        let slots = Arc::new(Semaphore::new(self.groups_max));
        while let Some(first) = queue.recv().await {
            // While all slots are taken, the next group grows.
            let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
                return;
            };
            let (group, is_full) = self.take(first, &mut queue);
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
            let limit = if is_of_hosts {
                HOSTS_WAIT_MAX
            } else {
                WAIT_MAX
            };
            // After the time limit the next group begins anyway.
            if tokio::time::timeout(limit, written).await.is_err() {
                continue;
            }
            let are_many_hosts = is_of_hosts && commands + queue.len() > 2;
            let next = match (self.is_leader, are_many_hosts) {
                (true, true) => begun + HOSTS_SPACING,
                (true, false) => begun + spacing(commands, begun.elapsed()),
                (false, true) => Instant::now() + HOSTS_FORWARD_PAUSE,
                // The leader spaces its groups, and so the answers.
                (false, false) => continue,
            };
            if next > Instant::now() {
                tokio::time::sleep_until(next).await;
            }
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

/// Time from the start of a group of `commands`, which `took` this long, until that of the next.
///
/// Several commands show that more are likely to arrive. The factor is at most their number, so callers
/// that wait for their answers together write no slower than one alone. A large group has little to gain.
fn spacing(commands: usize, took: Duration) -> Duration {
    let factor = match commands {
        2 => 2,
        3..16 => 3,
        _ => 0,
    };
    (took * factor).min(SPACING_MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// The size of the commands of hosts.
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
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        let send = async move {
            for at in arrivals.iter().map(|ms| start + Duration::from_millis(*ms)) {
                if at > Instant::now() {
                    tokio::time::sleep_until(at).await;
                }
                sender.try_send(bytes).expect("the queue has room");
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
    async fn run_after_a_small_group_collects_for_longer() {
        let after = |commands: usize| [vec![0; commands], vec![1, 5]].concat();
        assert_eq!(groups(9, 1, 2, &after(4)).await, [(0, 4), (6, 2)]);
        assert_eq!(groups(9, 1, 9, &after(4)).await, [(0, 4), (20, 2)]);
        assert_eq!(groups(9, 1, 2, &after(50)).await, [(0, 50), (2, 1), (5, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn run_many_hosts_share_fewer_groups() {
        let arrivals = [0, 0, 0, 3, 12, 21];
        assert_eq!(groups(9, OF_HOST, 2, &arrivals).await, [(0, 3), (30, 3)]);
        assert_eq!(groups(9, OF_HOST, 99, &arrivals).await, [(0, 3), (50, 3)]);
        assert_eq!(
            groups_at(false, 2, OF_HOST, 2, &arrivals).await,
            [(0, 3), (22, 3)]
        );
        assert_eq!(groups_at(false, 2, 1, 2, &arrivals).await.len(), 4);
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
