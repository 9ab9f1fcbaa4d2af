//! Records the running time of an idle cluster, and reports and undoes jumps of the date.

use std::time::Duration;

use chancery_base::duration::format_duration;
use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::members::CLOCKS_JUMPED;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{Command, RecordTime, SetClock};
use chancery_raft_store::model::{ClusterTime, NodeTime};

const INTERVAL: Duration = Duration::from_secs(1);
/// A restart of all nodes loses at most this much running time.
const RECORD_EVERY_MS: i64 = 600_000;
/// The same while there are locks, which last longer by the lost time.
const RECORD_EVERY_WITH_LOCKS_MS: i64 = 60_000;
/// A larger jump is a condition.
const JUMP_REPORTED_FROM: Duration = Duration::from_secs(300);
/// The same for a jump across a restart. A smaller one is most likely an ordinary outage.
const OUTAGE_REPORTED_FROM_DAYS: i64 = 30;
/// The new date may be right, for example after virtual machines were paused.
const JUMP_REPORTED_FOR: Duration = Duration::from_secs(3_600);

/// Runs on every node, so that each counts the running time. Only the leader writes. Never returns.
pub(crate) async fn keep(state: &StateHandle) {
    let consensus = state.consensus();
    let mut ticks = environment::ticks(&**consensus.clock(), INTERVAL);
    let mut jumps = JumpReport::default();
    loop {
        ticks.tick().await;
        let time = state.cluster_time();
        let Ok(clock) = consensus.checked_now_ms().map(NodeTime) else {
            continue;
        };
        jumps.update(time, clock, consensus.clock().boottime());
        let command = due(&state.local(), time, clock);
        if let Some(command) = command
            && consensus.is_leader()
            && let Err(error) = state.propose(command).await
        {
            // A lost quorum and a full disk have their own conditions.
            tracing::debug!(%error, "cannot record the cluster's time; retrying");
        }
    }
}

fn due(directory: &Directory, time: ClusterTime, clock: NodeTime) -> Option<Command> {
    let recorded = directory.cluster().time();
    if recorded.before_jump(clock).is_some() {
        return Some(Command::UndoClockJump(SetClock { clock_ms: clock.0 }));
    }
    let every_ms = match directory.locks().is_empty() {
        true => RECORD_EVERY_MS,
        false => RECORD_EVERY_WITH_LOCKS_MS,
    };
    let unrecorded_ms =
        (time.running().0 - recorded.running().0).max(time.unix_ms() - recorded.unix_ms());
    let is_due = recorded.origin_ms().is_none() || unrecorded_ms >= every_ms;
    (time.origin_ms().is_some() && is_due).then_some(Command::RecordTime(RecordTime {}))
}

/// Raises and clears `clocks_jumped`.
#[derive(Default)]
struct JumpReport {
    /// The last date, and the boot time at which it was read.
    last: Option<(NodeTime, Duration)>,
}

impl JumpReport {
    fn update(&mut self, time: ClusterTime, clock: NodeTime, boottime: Duration) {
        let Some((before, read_at)) = self.last.replace((clock, boottime)) else {
            return report_outage(time, clock);
        };
        let moved = Duration::from_millis(clock.0.abs_diff(before.0));
        let jump = moved.saturating_sub(boottime.saturating_sub(read_at));
        if jump < JUMP_REPORTED_FROM {
            return;
        }
        let was_behind = time.origin_ms().is_some()
            && time
                .settled()
                .has_passed(before.0 / 1_000 + crate::seconds(JUMP_REPORTED_FROM));
        if clock < before || was_behind {
            return CLOCKS_JUMPED.clear("");
        }
        // Rounded to minutes, so that all nodes report the same cause.
        let jump = format_duration(Duration::from_secs((jump.as_secs() + 30) / 60 * 60));
        let cause = format!("the servers' clocks jumped forward by {jump}");
        tracing::warn!("{cause}; if the date is wrong, correct it within a day");
        CLOCKS_JUMPED.note_for(JUMP_REPORTED_FOR, "", cause);
    }
}

fn report_outage(time: ClusterTime, clock: NodeTime) {
    let days = (clock.0 / 1_000 - time.settled().unix_seconds()) / 86_400;
    if days >= OUTAGE_REPORTED_FROM_DAYS && !time.is_steady_for(crate::seconds(JUMP_REPORTED_FOR)) {
        let cause = format!(
            "the servers were off for {days} days, or their clocks jumped forward by that much"
        );
        CLOCKS_JUMPED.note_for(JUMP_REPORTED_FOR, "", cause);
    }
}
