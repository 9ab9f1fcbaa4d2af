//! The kinds of time that decide what expires and what is destroyed.
//!
//! All servers usually share one time source, so all their clocks can be wrong together. The cluster
//! therefore also counts how long it has run. If its date advances further than that, the difference is a
//! [`Jump`]: either the cluster was off, or the date is wrong. Credentials are refused by the new date at
//! once, but records are destroyed only by the [`SettledTime`], which follows a jump a day later.

use prost::Message;

use super::Cluster;
use crate::apply::clock::AGREE_WITHIN_MS;

/// Running time after which a jump counts as time that has really passed.
const SETTLES_AFTER_MS: i64 = 86_400_000;
/// Further jumps are added to the last one.
const JUMPS_MAX: usize = 8;
/// Smaller differences arise between the clocks of healthy nodes.
const TOLERANCE_MS: i64 = AGREE_WITHIN_MS.cast_signed();
/// The date may have been ahead by this much before a jump, and the jump is still undone.
const AHEAD_BEFORE_JUMP_MS: i64 = 3_600_000;

/// The date on a node's clock, in Unix milliseconds. It can jump in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeTime(pub i64);

/// Milliseconds for which the cluster has run, by boot clocks and summed across restarts. 0 if unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunningTime(pub i64);

/// The latest date that running time has confirmed. Without a recent jump, it is the cluster's date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SettledTime(i64);

impl SettledTime {
    /// Whether this Unix second is certainly over.
    pub fn has_passed(self, date: i64) -> bool {
        date < self.unix_seconds()
    }

    /// In Unix seconds.
    pub fn unix_seconds(self) -> i64 {
        self.0.div_euclid(1_000)
    }
}

/// The date on which a majority of the voters has agreed, and how far running time confirms it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterTime {
    unix_ms: i64,
    running: RunningTime,
    unsettled_ms: i64,
    steady_since_ms: i64,
}

impl ClusterTime {
    /// A date that was reached without a jump.
    pub fn steady(unix_ms: i64) -> Self {
        Self {
            unix_ms,
            ..Self::default()
        }
    }

    pub(crate) fn new(unix_ms: i64, timeline: Option<&Timeline>) -> Self {
        timeline.map_or(Self::steady(unix_ms), |timeline| Self {
            unix_ms,
            running: RunningTime(timeline.running_ms),
            unsettled_ms: timeline
                .jumps
                .iter()
                .map(|jump| jump.ms)
                .fold(0, i64::saturating_add),
            steady_since_ms: timeline.steady_since_ms,
        })
    }

    /// In Unix seconds. Use it to refuse, and [`Self::settled`] to destroy.
    pub fn unix_seconds(self) -> i64 {
        self.unix_ms.div_euclid(1_000)
    }

    /// In Unix milliseconds.
    pub fn unix_ms(self) -> i64 {
        self.unix_ms
    }

    /// How long the cluster has run.
    pub fn running(self) -> RunningTime {
        self.running
    }

    /// The date without the jumps of the last day.
    pub fn settled(self) -> SettledTime {
        SettledTime(self.unix_ms.saturating_sub(self.unsettled_ms))
    }

    /// Goes back to a `clock` that is behind. If the two differ, either may be the wrong one.
    #[must_use]
    pub fn not_after(self, clock: NodeTime) -> Self {
        Self {
            unix_ms: self.unix_ms.min(clock.0),
            ..self
        }
    }

    /// Whether a record has certainly expired. A jump from before its creation does not delay that.
    pub fn has_outlived(self, created_at: i64, expires_at: i64) -> bool {
        let steady_since = self.steady_since();
        let has_lived_steadily = (steady_since..=expires_at).contains(&created_at);
        self.settled().has_passed(expires_at)
            || has_lived_steadily && expires_at < self.unix_seconds()
    }

    /// Whether this Unix second is over, and not only by a jump of the date.
    pub fn is_over(self, date: i64) -> bool {
        let steady_since = self.steady_since();
        date <= self.settled().unix_seconds()
            || (steady_since < date && date <= self.unix_seconds())
    }

    /// Whether something has expired by its date or by running time. A `running_end_ms` of 0 is unknown.
    pub fn has_ended(self, expires_at: i64, running_end_ms: i64) -> bool {
        expires_at < self.unix_seconds()
            || (1..self.running.0.saturating_sub(1_000)).contains(&running_end_ms)
    }

    /// The date of the last jump or step back, in Unix seconds.
    pub fn steady_since(self) -> i64 {
        self.steady_since_ms.div_euclid(1_000)
    }

    /// Whether running time shows that the date has neither jumped nor gone back for so many seconds.
    pub fn is_steady_for(self, seconds: i64) -> bool {
        self.running.0 > 0 && self.unix_ms.saturating_sub(self.steady_since_ms) / 1_000 >= seconds
    }

    /// The date minus the running time, in Unix milliseconds; `None` if running time is not counted.
    pub fn origin_ms(self) -> Option<i64> {
        (self.running.0 > 0).then(|| self.unix_ms.saturating_sub(self.running.0))
    }

    /// The date (Unix milliseconds) to go back to, if the voters' `clock` has returned from a jump. A clock
    /// far behind the settled time is wrong itself.
    pub fn before_jump(self, clock: NodeTime) -> Option<i64> {
        let SettledTime(settled_ms) = self.settled();
        let target_ms = clock.0.max(settled_ms);
        let is_plausible = settled_ms.saturating_sub(clock.0) <= AHEAD_BEFORE_JUMP_MS;
        (is_plausible && self.unix_ms.saturating_sub(target_ms) > TOLERANCE_MS).then_some(target_ms)
    }
}

/// How the cluster's date relates to its running time.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Timeline {
    /// See [`RunningTime`].
    #[prost(int64, tag = "1")]
    pub running_ms: i64,
    /// The jumps that are not settled yet, the oldest first.
    #[prost(message, repeated, tag = "2")]
    pub jumps: Vec<Jump>,
    /// The date after the last jump or step back, in Unix milliseconds.
    #[prost(int64, tag = "3")]
    pub steady_since_ms: i64,
    /// The latest date that the clocks may have reached before they went back, in Unix milliseconds.
    #[prost(int64, optional, tag = "4")]
    pub latest_ms: Option<i64>,
}

/// An advance of the date during which the cluster did not run.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Jump {
    /// Its size.
    #[prost(int64, tag = "1")]
    pub ms: i64,
    /// For how long the cluster has run with the new date.
    #[prost(int64, tag = "2")]
    pub age_ms: i64,
}

impl Timeline {
    /// Records that the date has moved from `from_ms` to `to_ms`.
    pub(crate) fn follow(&mut self, from_ms: i64, to_ms: i64, running: RunningTime) {
        let elapsed_ms = running.0.saturating_sub(self.running_ms).max(0);
        let advance_ms = to_ms.saturating_sub(from_ms);
        self.running_ms = self.running_ms.max(running.0);
        if elapsed_ms.saturating_sub(advance_ms) > TOLERANCE_MS {
            let reached_ms = from_ms
                .saturating_add(elapsed_ms)
                .saturating_add(TOLERANCE_MS);
            self.latest_ms = self.latest_ms.max(Some(reached_ms));
        }
        if advance_ms < 0 {
            self.steady_since_ms = to_ms;
            return self.undo(advance_ms.saturating_neg());
        }
        // While the clocks are tied or behind, the date stands still and nothing confirms it.
        for jump in &mut self.jumps {
            jump.age_ms = jump.age_ms.saturating_add(elapsed_ms.min(advance_ms));
        }
        self.jumps.retain(|jump| jump.age_ms < SETTLES_AFTER_MS);
        let mut ms = advance_ms - elapsed_ms;
        if ms > TOLERANCE_MS {
            if self.jumps.len() >= JUMPS_MAX
                && let Some(last) = self.jumps.pop()
            {
                ms = ms.saturating_add(last.ms);
            }
            self.jumps.push(Jump { ms, age_ms: 0 });
            self.steady_since_ms = to_ms;
        }
    }

    fn undo(&mut self, mut left_ms: i64) {
        for jump in self.jumps.iter_mut().rev() {
            let undone_ms = jump.ms.min(left_ms);
            jump.ms -= undone_ms;
            left_ms -= undone_ms;
        }
        self.jumps.retain(|jump| jump.ms > TOLERANCE_MS);
    }
}

impl Cluster {
    /// The time of the last command.
    pub fn time(&self) -> ClusterTime {
        ClusterTime::new(self.clock_ms, self.timeline.as_ref())
    }

    /// The time that a command would have now.
    pub fn time_at(&self, clock: NodeTime, running: RunningTime) -> ClusterTime {
        let unix_ms = self.clock_ms.max(clock.0);
        ClusterTime::new(unix_ms, self.timeline_at(unix_ms, running).as_ref())
    }

    /// The timeline after a command with this date; `None` while running time is not counted.
    pub(crate) fn timeline_at(&self, unix_ms: i64, running: RunningTime) -> Option<Timeline> {
        let begins = self.is_founded() && running.0 > 0;
        let first = begins.then(|| Timeline {
            running_ms: running.0,
            jumps: Vec::new(),
            steady_since_ms: self.clock_ms,
            latest_ms: None,
        });
        let mut timeline = self.timeline.clone().or(first)?;
        timeline.follow(self.clock_ms, unix_ms, running);
        Some(timeline)
    }
}
