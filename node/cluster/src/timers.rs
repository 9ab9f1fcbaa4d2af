//! Raft's timers.
//!
//! openraft starts an election only after the lease and a whole election timeout, and allows no more
//! time for a slow disk. So its timers are off, its settings only serve as time limits, and this module
//! sends heartbeats and starts elections. The exception is a transfer of leadership that fails: only
//! openraft's timer can make the old leader start an election, so it is on for that.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_base::environment::until_next;
use chancery_base::lock;
use chancery_raft_store::runtime;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Consensus;
use super::peer_health::WRITE_MAX;

/// A transfer of leadership has failed after this many leases, plus the time for two writes. By then the
/// followers have had time for an election of their own.
const TRANSFER_LEASES: u32 = 3;
/// After a failed transfer, its target is not chosen for this many leases. Each attempt stops writes.
const RETRY_LEASES: u32 = 20;

/// State of the timers of one node.
///
/// After a message from the leader, a follower is quiet for the longest election timeout. Then it
/// waits for a random election timeout, and starts an election.
#[derive(Debug)]
pub(super) struct Timers {
    /// Interval of heartbeats.
    heartbeat: Duration,
    /// Shortest and longest election timeout.
    election: (Duration, Duration),
    /// The election timeout begins no earlier.
    quiet_until: Mutex<Instant>,
    /// Notified when `quiet_until` moves back.
    hurried: Notify,
    /// Notified when a message from the leader delays the election.
    delayed: Notify,
    /// When the latest message from a leader arrived.
    heard_at: Mutex<Option<Instant>>,
    /// False while this node must not start elections.
    is_candidate: AtomicBool,
    /// The last transfer of leadership that this node began.
    transfer: Mutex<Option<Transfer>>,
}

/// From its beginning, the leader sends no heartbeats and takes no writes for the rest of the term.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    term: u64,
    target: u64,
    deadline: Instant,
    has_failed: bool,
}

impl Timers {
    pub(super) fn new(heartbeat: Duration, election: (Duration, Duration)) -> Self {
        Self {
            heartbeat,
            election,
            quiet_until: Mutex::new(Instant::now()),
            hurried: Notify::new(),
            delayed: Notify::new(),
            heard_at: Mutex::default(),
            is_candidate: AtomicBool::new(true),
            transfer: Mutex::default(),
        }
    }

    /// Followers refuse votes for this long after a message from the leader. It must end before the
    /// first of them starts an election.
    pub(super) fn lease(&self) -> Duration {
        (self.election.0 + self.election.1).saturating_sub(self.heartbeat / 5)
    }

    /// openraft's default settings with the time limits that fit these timers.
    pub(super) fn limits(&self) -> openraft::Config {
        let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        let lease = ms(self.lease());
        openraft::Config {
            enable_tick: false,
            enable_elect: false,
            // Time limit of a heartbeat. The next one waits for it, and must arrive within the lease.
            heartbeat_interval: ms(self.heartbeat * 2),
            // Time limit of a pre-vote.
            election_timeout_min: lease.saturating_sub(1),
            election_timeout_max: lease,
            ..openraft::Config::default()
        }
    }

    fn quiet_until(&self) -> MutexGuard<'_, Instant> {
        self.quiet_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Delays elections for a message from the leader that arrived `at`.
    fn heard_leader(&self, at: Instant) {
        let mut until = self.quiet_until();
        // Messages may be answered in another order than they arrived.
        *until = (*until).max(at + self.election.1);
        let mut heard_at = lock(&self.heard_at);
        *heard_at = (*heard_at).max(Some(at));
        self.delayed.notify_one();
    }

    /// When the latest message from a leader arrived, if that was after `at`.
    pub(super) fn heard_after(&self, at: Instant) -> Option<Instant> {
        let heard_at = *lock(&self.heard_at);
        heard_at.filter(|heard| *heard > at)
    }

    /// Whether this node may start elections.
    pub(super) fn is_candidate(&self) -> bool {
        self.is_candidate.load(Ordering::Relaxed)
    }

    /// Leaves time for the election that changed this node's vote. The voters, and then the winner,
    /// must write to their disks before its first message. That took this node the time `write`.
    fn voted(&self, write: Duration) {
        let mut until = self.quiet_until();
        *until = (*until).max(Instant::now() + self.lease() + 2 * write.min(WRITE_MAX));
    }

    fn end_quiet(&self) {
        *self.quiet_until() = Instant::now();
        self.hurried.notify_one();
    }

    /// Whether this node, which still leads in `term`, began a transfer in it that has timed out.
    fn check_transfer(&self, term: u64) -> bool {
        let mut last = lock(&self.transfer);
        let Some(transfer) = last.as_mut().filter(|transfer| transfer.term == term) else {
            return false;
        };
        transfer.has_failed = Instant::now() >= transfer.deadline;
        transfer.has_failed
    }

    /// Begins a random election timeout.
    fn countdown(&self) -> Countdown {
        let (min, max) = self.election;
        let spread_ms = u64::try_from(max.saturating_sub(min).as_millis()).unwrap_or(u64::MAX);
        Countdown {
            since: Instant::now(),
            timeout: min + Duration::from_millis(runtime::random() % spread_ms.max(1)),
        }
    }

    /// Time until the next election; zero if it is due.
    fn until_election(&self, countdown: Countdown) -> Duration {
        let begins = countdown.since.max(*self.quiet_until());
        (begins + countdown.timeout).saturating_duration_since(Instant::now())
    }

    /// Returns when the next election is due. Each message from the leader replaces the timer while the
    /// thread runs anyway, so the timer never wakes a follower that has a leader.
    async fn election_due(&self, countdown: Countdown) {
        loop {
            let left = self.until_election(countdown);
            tokio::select! {
                biased;
                () = tokio::time::sleep(left) => return,
                () = self.delayed.notified() => {}
            }
        }
    }
}

/// An election timeout that began with a new vote or with the last attempt to be elected.
#[derive(Clone, Copy, Debug)]
struct Countdown {
    since: Instant,
    timeout: Duration,
}

impl Consensus {
    /// Delays elections for a message from the leader that arrived `at` and was accepted.
    pub(super) fn heard_leader(&self, at: Instant) {
        self.inner.timers.heard_leader(at);
    }

    /// Begins the election timeout now, because the leader hands leadership over.
    pub(super) fn expect_election(&self) {
        self.inner.timers.end_quiet();
    }

    /// Begins the time limit of a transfer of leadership, unless one is running.
    pub(super) fn begin_transfer(&self, target: u64) {
        let timers = &self.inner.timers;
        let term = self.leadership().term;
        let limit =
            TRANSFER_LEASES * timers.lease() + 2 * self.inner.writes.expected().min(WRITE_MAX);
        let mut last = lock(&timers.transfer);
        if last.is_none_or(|transfer| transfer.term != term) {
            *last = Some(Transfer {
                term,
                target,
                deadline: Instant::now() + limit,
                has_failed: false,
            });
        }
    }

    /// The voter that recently failed to take over from this node.
    pub(super) fn failed_heir(&self) -> Option<u64> {
        let timers = &self.inner.timers;
        let transfer = (*lock(&timers.transfer))?;
        let is_recent = Instant::now() < transfer.deadline + RETRY_LEASES * timers.lease();
        (transfer.has_failed && is_recent).then_some(transfer.target)
    }

    /// Sets whether this node may start elections.
    pub fn set_candidate(&self, stands: bool) {
        let timers = &self.inner.timers;
        timers.is_candidate.store(stands, Ordering::Relaxed);
    }

    /// Interval of heartbeats.
    pub(super) fn heartbeat(&self) -> Duration {
        self.inner.timers.heartbeat
    }

    /// Runs the timers until the Raft core ends.
    pub(super) async fn run_timers(self) {
        let (raft, timers) = (&self.inner.raft, &self.inner.timers);
        let (metrics, mut changes) = (raft.server_metrics(), self.role_changes());
        let (mut last_votes, mut countdown) = (None, timers.countdown());
        // The only voter wins its first election, however long its disk takes to store the vote.
        let mut is_elected_alone = false;
        loop {
            let (leads, mut vote, is_alone) = {
                let metrics = metrics.borrow_watched();
                let voters = metrics.membership_config.membership().voter_ids();
                let is_alone = voters.eq([metrics.id]);
                (metrics.state == ServerState::Leader, metrics.vote, is_alone)
            };
            let ends_transfer =
                leads && timers.check_transfer(vote.leader_id.term) && timers.is_candidate();
            if ends_transfer != raft.runtime_config().is_elect_enabled() {
                raft.runtime_config().elect(ends_transfer);
                if ends_transfer {
                    tracing::warn!(
                        "no other voter has taken over leadership; starting an election"
                    );
                }
            }
            if !leads {
                // The metrics show a new vote only once it is on disk.
                let Ok(newest) = raft.with_raft_state(|state| *state.vote_ref()).await else {
                    return;
                };
                vote = newest;
            }
            let votes = (vote, self.stored_vote());
            if last_votes.replace(votes).is_some_and(|last| last != votes) {
                timers.voted(self.inner.writes.expected());
                countdown = timers.countdown();
            }
            is_elected_alone &= is_alone && !leads && vote.leader_id.node_id == self.me();
            let mut sent = Ok(());
            if leads {
                sent = raft.trigger().heartbeat().await;
            } else if is_alone || timers.until_election(countdown).is_zero() {
                if !is_elected_alone && timers.is_candidate() {
                    // With a pre-vote, unless there is no other voter. Learners ignore it.
                    sent = raft.trigger().elect(!is_alone).await;
                    is_elected_alone = is_alone;
                }
                countdown = timers.countdown();
            }
            if sent.is_err() {
                return;
            }
            // At most one interval, together with other periodic tasks.
            let next_heartbeat = until_next(&**self.clock(), timers.heartbeat);
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                () = timers.hurried.notified() => {}
                () = tokio::time::sleep(next_heartbeat), if leads => {}
                () = timers.election_due(countdown), if !leads => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn timers() -> Timers {
        Timers::new(ms(250), (ms(300), ms(450)))
    }

    #[tokio::test(start_paused = true)]
    async fn until_election_counts_from_the_latest_message() {
        let timers = timers();
        let countdown = timers.countdown();
        let timeout = timers.until_election(countdown);
        assert!((ms(300)..ms(450)).contains(&timeout), "no message arrived");
        let first = Instant::now();
        timers.heard_leader(first);
        tokio::time::advance(ms(350)).await;
        assert_eq!(timers.until_election(countdown), ms(100) + timeout);
        timers.heard_leader(Instant::now());
        timers.heard_leader(first);
        assert_eq!(timers.until_election(countdown), ms(450) + timeout);
        tokio::time::advance(ms(900)).await;
        assert!(timers.until_election(countdown).is_zero());
    }

    #[tokio::test(start_paused = true)]
    async fn election_due_does_not_return_while_heartbeats_arrive() {
        let (timers, began) = (timers(), Instant::now());
        let countdown = timers.countdown();
        let due = async {
            timers.election_due(countdown).await;
            began.elapsed()
        };
        let heartbeats = async {
            for _ in 0..8 {
                tokio::time::sleep(ms(250)).await;
                timers.heard_leader(Instant::now());
            }
        };
        let (after, ()) = tokio::join!(due, heartbeats);
        assert_eq!(after, ms(2_000 + 450) + countdown.timeout);
    }

    #[tokio::test(start_paused = true)]
    async fn until_election_after_a_hand_over_is_one_timeout() {
        let timers = timers();
        let countdown = timers.countdown();
        tokio::time::advance(ms(5_000)).await;
        timers.heard_leader(Instant::now());
        timers.end_quiet();
        assert_eq!(timers.until_election(countdown), countdown.timeout);
    }

    #[tokio::test]
    async fn limits_lease_ends_before_the_first_election() {
        let limits = timers().limits().validate().expect("valid settings");
        assert_eq!(limits.heartbeat_interval, 500);
        assert_eq!(limits.election_timeout_max, 700);
    }
}
