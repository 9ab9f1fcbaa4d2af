//! Whether this node's clock is correct.
//!
//! The leader gives each command its time. It uses its own clock only while that agrees with the
//! median clock of a majority of the voters. Otherwise commands get the time of the command before
//! them, and the leader hands leadership over. A node whose clock is far off does not sign: its
//! SVIDs would not be valid yet for others, or would have expired. It does not rotate authorities
//! either. While the clocks are tied, nodes sign by their own, and nothing is rotated or pruned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use chancery_raft_store::apply::clock::{AGREE_WITHIN_MS, STEP_MAX_MS};
use chancery_raft_store::command::VoterClock;
use chancery_raft_store::model::{Cluster, ClusterTime, NodeTime, RunningTime};
use tokio::sync::Notify;

use chancery_base::environment::Clock;

use super::Consensus;
use super::clock_vote::{self, Reading, Verdict};
use super::member_conditions::CLOCK_WITHIN_MS;
use super::running_time::RunningClock;

/// A node whose clock is further off does not sign. Certificates are backdated by the same ten
/// seconds.
pub(super) const SIGNS_WITHIN_MS: u64 = 10_000;
/// How long a new leader waits for the voters' clocks.
const OPINION_LIMIT: Duration = Duration::from_secs(1);
/// No majority has reported its clocks since this node started.
const UNKNOWN: i64 = i64::MIN;

/// Why this node's clock cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClockError {
    /// No majority has reported its clocks since this node started.
    #[error("its clock was not compared with those of a majority yet")]
    NotCompared,
    /// The clocks differ, and it cannot be decided which are right.
    #[error(
        "half of the voters that answer have another time than the others: correct the wrong clocks"
    )]
    Tied,
    /// It is more than ten seconds off.
    #[error(
        "its clock is {} s {} those of the majority: correct its time source",
        offset_ms.unsigned_abs() / 1000,
        if *offset_ms > 0 { "behind" } else { "ahead of" }
    )]
    Wrong {
        /// Median clock minus this clock.
        offset_ms: i64,
    },
    /// The clocks agree, but the cluster has already run at a later date.
    #[error(
        "the servers' clocks are {seconds} s behind the cluster's time: correct them, or run \
         `chancery cluster clock set -yes` if they are right"
    )]
    BehindCluster {
        /// The difference.
        seconds: i64,
    },
}

/// The voters' time.
///
/// It is stored relative to boot time, which never jumps. So a change of this node's wall clock
/// shows at once, before the clocks are compared again.
pub(super) struct VoterTime {
    /// Median clock of a majority of the voters minus boot time, in milliseconds.
    median_less_boot: AtomicI64,
    /// The same for the last time that was not in doubt.
    agreed_less_boot: AtomicI64,
    is_tied: AtomicBool,
    judged: Notify,
    running: RunningClock,
}

impl Default for VoterTime {
    fn default() -> Self {
        Self {
            median_less_boot: AtomicI64::new(UNKNOWN),
            agreed_less_boot: AtomicI64::new(UNKNOWN),
            is_tied: AtomicBool::new(false),
            judged: Notify::new(),
            running: RunningClock::default(),
        }
    }
}

/// Boot time in milliseconds.
pub(super) fn boot_ms(clock: &dyn Clock) -> i64 {
    i64::try_from(clock.boottime().as_millis()).unwrap_or(i64::MAX)
}

impl VoterTime {
    /// Records a comparison; `own` is this node's clock minus boot time. `None` keeps the last one.
    fn note(&self, verdict: Option<Verdict>, own: i64) {
        let Some(verdict) = verdict else { return };
        if let Verdict::Agreed(median) | Verdict::Close(median) = verdict {
            self.median_less_boot.store(median, Ordering::Release);
        }
        if let Verdict::Agreed(median) = verdict {
            // Otherwise another clock that drifts slowly would take the agreed time along.
            let agreed = if own.abs_diff(median) <= CLOCK_WITHIN_MS {
                own
            } else {
                median
            };
            self.agreed_less_boot.store(agreed, Ordering::Release);
        }
        self.is_tied
            .store(verdict == Verdict::Tied, Ordering::Release);
        self.judged.notify_waiters();
    }

    fn agreed(&self) -> Option<i64> {
        Some(self.agreed_less_boot.load(Ordering::Acquire)).filter(|agreed| *agreed != UNKNOWN)
    }

    fn is_tied(&self) -> bool {
        self.is_tied.load(Ordering::Acquire)
    }

    /// Median clock minus this clock, in milliseconds; `None` until a majority has reported.
    pub(super) fn offset_ms(&self, clock: &dyn Clock) -> Option<i64> {
        Some(self.median_ms(clock)?.saturating_sub(clock.now_unix_ms()))
    }

    fn median_ms(&self, clock: &dyn Clock) -> Option<i64> {
        match self.median_less_boot.load(Ordering::Acquire) {
            UNKNOWN => None,
            median => Some(median.saturating_add(boot_ms(clock))),
        }
    }

    /// This clock in Unix milliseconds, if it is close to the median. It reads the clock once, so a
    /// step of the clock cannot fall between the check and the result.
    pub(super) fn checked_now_ms(&self, clock: &dyn Clock) -> Result<i64, ClockError> {
        let (median, now) = (self.median_ms(clock), clock.now_unix_ms());
        match median.map(|median| median.saturating_sub(now)) {
            Some(offset_ms) if offset_ms.unsigned_abs() > SIGNS_WITHIN_MS => {
                Err(ClockError::Wrong { offset_ms })
            }
            _ if self.is_tied() => Err(ClockError::Tied),
            None => Err(ClockError::NotCompared),
            Some(_) => Ok(now),
        }
    }

    /// Whether commands may get their time from this clock. Waits briefly for the first comparison.
    pub(super) async fn agrees(&self, clock: &dyn Clock) -> bool {
        let first = async {
            loop {
                let judged = self.judged.notified();
                if self.is_tied() {
                    return false;
                }
                if let Some(offset) = self.offset_ms(clock) {
                    return offset.unsigned_abs() <= AGREE_WITHIN_MS;
                }
                judged.await;
            }
        };
        tokio::time::timeout(OPINION_LIMIT, first)
            .await
            .unwrap_or(false)
    }
}

impl Consensus {
    pub(super) fn voters_clocks(&self) -> MutexGuard<'_, BTreeMap<u64, i64>> {
        self.inner
            .voters_clocks
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares the clocks of the other members with this node's.
    pub(super) fn note_clocks(&self, mut readings: BTreeMap<u64, Reading>) {
        let (voters, _) = self.voters_and_learners();
        let (clock, time) = (self.clock(), &self.inner.voter_time);
        let own = Reading {
            clock: clock.now_unix_ms().saturating_sub(boot_ms(&**clock)),
            agreed: time.agreed(),
        };
        readings.insert(self.me(), own);
        readings.retain(|id, _| voters.contains(id));
        time.note(
            clock_vote::decide(readings.values().copied().collect(), voters.len()),
            own.clock,
        );
        *self.voters_clocks() = readings
            .iter()
            .map(|(id, read)| (*id, read.clock))
            .collect();
    }

    /// How long the cluster has run; `cluster` is from this node's state.
    pub(super) fn running_time(&self, cluster: &Cluster) -> RunningTime {
        let running = &self.inner.voter_time.running;
        running.read(cluster.time().running(), boot_ms(&**self.clock()))
    }

    /// The time that a command would have now; `cluster` is from this node's state.
    pub fn cluster_time(&self, cluster: &Cluster) -> ClusterTime {
        let clock_ms = match self.checked_now_ms() {
            Ok(own_ms) => Some(own_ms),
            Err(_) if self.are_clocks_tied() => None,
            Err(_) => self.agreed_now_ms(),
        };
        let clock = NodeTime(clock_ms.unwrap_or(cluster.clock_ms));
        cluster.time_at(clock, self.running_time(cluster))
    }

    /// Checks that this node may put its date into a lasting record, such as a root certificate.
    ///
    /// # Errors
    /// [`ClockError::BehindCluster`] if the date is more than ten seconds behind the cluster's.
    pub fn ensure_not_behind(&self) -> Result<(), ClockError> {
        let cluster_ms = self.registry().read().cluster().clock_ms;
        let behind_ms = cluster_ms.saturating_sub(self.clock().now_unix_ms());
        match behind_ms > SIGNS_WITHIN_MS.cast_signed() {
            true => Err(ClockError::BehindCluster {
                seconds: behind_ms / 1_000,
            }),
            false => Ok(()),
        }
    }

    /// The last time on which the voters agreed, as of now, in Unix milliseconds.
    pub(super) fn agreed_now_ms(&self) -> Option<i64> {
        Some(
            self.inner
                .voter_time
                .agreed()?
                .saturating_add(boot_ms(&**self.clock())),
        )
    }

    /// A time, in Unix seconds, that has passed on every clock that agrees with the voters. What has
    /// expired by then is not valid, whatever one node's clock says.
    pub fn time_passed(&self) -> i64 {
        let agreed = self.agreed_now_ms().unwrap_or(0);
        agreed
            .saturating_sub_unsigned(AGREE_WITHIN_MS)
            .div_euclid(1000)
    }

    /// A time, in Unix seconds, that no clock has passed which agrees with the voters.
    pub fn time_to_come(&self) -> i64 {
        self.agreed_now_ms()
            .unwrap_or(i64::MAX)
            .saturating_add_unsigned(AGREE_WITHIN_MS)
            .div_euclid(1000)
    }

    /// Whether the voters' clocks differ, and it cannot be decided which are right.
    pub fn are_clocks_tied(&self) -> bool {
        self.inner.voter_time.is_tied()
    }

    /// Median clock of a majority of the voters minus this node's clock, in milliseconds; `None`
    /// until it is known.
    pub fn clock_offset_ms(&self) -> Option<i64> {
        self.inner.voter_time.offset_ms(&**self.clock())
    }

    /// This node's clock in Unix milliseconds.
    ///
    /// # Errors
    /// [`ClockError`] unless it is within ten seconds of the voters' clocks.
    pub fn checked_now_ms(&self) -> Result<i64, ClockError> {
        self.inner.voter_time.checked_now_ms(&**self.clock())
    }

    /// Hands leadership to a voter with a correct clock while this node's clock is wrong. Voters
    /// that are about to lose their vote are left out: they would hand it back, and the change of
    /// members would never finish.
    pub(super) async fn yield_to_a_better_clock(&self) {
        let Some(offset) = self
            .clock_offset_ms()
            .filter(|ms| ms.unsigned_abs() > AGREE_WITHIN_MS && !self.are_clocks_tied())
        else {
            return;
        };
        let now_boot = boot_ms(&**self.clock());
        let now = self.clock().now_unix_ms();
        let median_less_boot = now.saturating_add(offset).saturating_sub(now_boot);
        let heirs = {
            let state = self.registry().read();
            let founding = &state.cluster().founding_peers;
            let stay = state.members().filter(|m| m.should_vote(founding));
            let stay = stay.map(|m| m.node_id).filter(|id| *id != self.me());
            agreeing(&self.voters_clocks(), median_less_boot, stay)
        };
        if heirs.is_empty() {
            return;
        }
        tracing::warn!(
            offset_ms = offset,
            "this node's clock is wrong; handing leadership to another voter"
        );
        self.hand_over_to_any(&heirs).await;
    }
}

/// The `candidates` whose clocks are close to the median. All values are relative to boot time.
pub(super) fn agreeing(
    clocks: &BTreeMap<u64, i64>,
    median: i64,
    candidates: impl IntoIterator<Item = u64>,
) -> BTreeSet<u64> {
    let close = |id: &u64| {
        let clock = clocks.get(id);
        clock.is_some_and(|clock| clock.abs_diff(median) <= AGREE_WITHIN_MS)
    };
    candidates.into_iter().filter(close).collect()
}

/// The voters' clocks, which `apply` requires as evidence for a large step of time.
pub(super) fn clock_evidence(
    step_ms: i64,
    clocks: impl FnOnce() -> Vec<VoterClock>,
) -> Vec<VoterClock> {
    // Sent from half of the limit on.
    if step_ms <= STEP_MAX_MS / 2 {
        Vec::new()
    } else {
        clocks()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agreeing_wrong_clock_is_left_out() {
        let clocks = BTreeMap::from([(1, 0), (2, 5_000), (3, 5_001), (4, -4_000), (5, 1)]);
        let agreeing = agreeing(&clocks, 0, [1, 2, 3, 4, 9]);
        assert_eq!(agreeing, BTreeSet::from([1, 2, 4]), "5 is no candidate");
    }

    /// Boot time stands still; the test sets the wall clock.
    #[derive(Debug, Default)]
    struct Wall(AtomicI64);

    impl Clock for Wall {
        fn now_unix_ms(&self) -> i64 {
            self.0.load(Ordering::Relaxed)
        }

        fn boottime(&self) -> Duration {
            Duration::from_millis(500)
        }
    }

    #[test]
    fn checked_now_ms_beyond_ten_seconds_is_an_error() {
        let (voter_time, wall) = (VoterTime::default(), Wall::default());
        let at = |now| {
            wall.0.store(now, Ordering::Relaxed);
            voter_time.checked_now_ms(&wall)
        };
        assert_eq!(at(100_000), Err(ClockError::NotCompared));
        voter_time.note(Some(Verdict::Agreed(100_000 - 500)), 0);
        assert_eq!(at(90_000), Ok(90_000));
        assert_eq!(at(110_000), Ok(110_000));
        for (now, message) in [(89_999, "10 s behind"), (110_001, "10 s ahead of")] {
            let error = at(now).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[tokio::test]
    async fn agrees_after_clock_step_is_false() {
        let (voter_time, wall) = (VoterTime::default(), Wall::default());
        wall.0.store(100_000, Ordering::Relaxed);
        assert!(!voter_time.agrees(&wall).await, "before it was compared");
        voter_time.note(None, 0);
        assert_eq!(voter_time.offset_ms(&wall), None);
        voter_time.note(Some(Verdict::Agreed(100_000 - 500 - 5_000)), 0);
        assert_eq!(voter_time.offset_ms(&wall), Some(-5_000));
        assert!(voter_time.agrees(&wall).await);
        voter_time.note(None, 0);
        assert_eq!(
            voter_time.offset_ms(&wall),
            Some(-5_000),
            "the last word stands"
        );
        wall.0.store(100_001, Ordering::Relaxed);
        assert!(!voter_time.agrees(&wall).await, "set a little on meanwhile");
    }
}
