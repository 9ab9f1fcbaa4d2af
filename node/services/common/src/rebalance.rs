//! Spreads streams over the nodes again after a node has returned or joined.
//!
//! Every other node then ends each stream of an agent or a downstream cluster once, at a random
//! time. The client opens the next stream at a node of its choice, and receives nothing that it
//! already has. A stream that is opened meanwhile ends once more, with its connection after
//! `api.max_connection_age`, because a load balancer may notice the returned node later.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often the members are compared.
const INTERVAL_MS: u64 = 500;
/// All agents have left a node that has been silent for this long. A member that answers again sooner may only have
/// been slow. Ending all streams of the other nodes would make an overloaded cluster slower still.
const LEFT_AFTER_MS: u64 = 8_000;
/// Members that answer for the first time during this many checks were there before this node.
const STARTING_CHECKS: u64 = 20;
/// An answer can be this much older than the check that sees it.
const REORDERED_MS_MAX: u64 = 2_000;
/// Time for the member to catch up and open its port before the first stream ends.
const DELAY: Duration = Duration::from_secs(5);
/// Streams end over this time, plus [`WINDOW_PER_STREAM`] for each stream of this node.
const WINDOW: Duration = Duration::from_secs(10);
const WINDOW_PER_STREAM: Duration = Duration::from_millis(10);

/// Notices members that return. Cheap to clone.
#[derive(Clone)]
pub struct Rebalance {
    /// Changes with each return.
    windows: watch::Sender<Window>,
}

/// The time over which streams end.
#[derive(Clone, Copy, Default)]
struct Window {
    length: Duration,
    /// When all clients have opened their next streams.
    settled_at: Option<Instant>,
}

impl Rebalance {
    /// Watches the members on the current runtime.
    pub fn start(state: &StateHandle, members: Members) -> Self {
        let windows = watch::Sender::new(Window::default());
        let rebalance = Self {
            windows: windows.clone(),
        };
        let interval = Duration::from_millis(INTERVAL_MS);
        let mut checks = environment::ticks(&**state.consensus().clock(), interval);
        tokio::spawn(async move {
            let mut returns = Returns::default();
            loop {
                checks.tick().await;
                let has_restarted = returns.check_uptimes(members.uptimes_ms());
                if returns.check(members.answering()) || has_restarted {
                    let streams = u32::try_from(windows.receiver_count()).unwrap_or(u32::MAX);
                    let length = WINDOW + WINDOW_PER_STREAM * streams;
                    let settled_at = Some(Instant::now() + 2 * DELAY + length);
                    windows.send_replace(Window { length, settled_at });
                }
            }
        });
        rebalance
    }

    /// Whether streams are not being spread, so that a new one may keep its connection open.
    pub fn is_settled(&self) -> bool {
        let settled_at = self.windows.borrow().settled_at;
        settled_at.is_none_or(|at| at <= Instant::now())
    }

    /// The timer of a new stream.
    pub fn timer(&self) -> RebalanceTimer {
        RebalanceTimer {
            windows: self.windows.subscribe(),
            end_at: None,
        }
    }
}

/// Says when one stream ends.
pub struct RebalanceTimer {
    windows: watch::Receiver<Window>,
    end_at: Option<Instant>,
}

impl RebalanceTimer {
    /// Resolves when the stream must end. It keeps its time if it is cancelled.
    pub async fn expired(&mut self) {
        if self.end_at.is_none() && self.windows.changed().await.is_ok() {
            let wait = self
                .windows
                .borrow()
                .length
                .mul_f64(environment::fraction());
            self.end_at = Some(Instant::now() + DELAY + wait);
        }
        match self.end_at {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }
}

/// When each member last answered.
#[derive(Default)]
struct Returns {
    checks: u64,
    /// The number of the check, by node id.
    answered_at: BTreeMap<u64, u64>,
    /// Milliseconds since its start, by node id.
    uptimes: BTreeMap<u64, u64>,
}

impl Returns {
    /// Whether one of the members that answer now has returned or joined. Check their uptimes first.
    fn check(&mut self, answering: Vec<u64>) -> bool {
        self.checks += 1;
        let mut has_returned = false;
        for id in answering {
            has_returned |= match self.answered_at.insert(id, self.checks) {
                Some(before) => {
                    let absent_ms = (self.checks - before - 1) * INTERVAL_MS;
                    let is_new = |uptime: &u64| *uptime <= absent_ms + REORDERED_MS_MAX;
                    absent_ms >= LEFT_AFTER_MS
                        || (absent_ms > 0 && self.uptimes.get(&id).is_some_and(is_new))
                }
                None => self.checks > STARTING_CHECKS,
            };
        }
        has_returned
    }

    /// Whether one of these members has restarted. It may have been too quick to miss a check.
    fn check_uptimes(&mut self, uptimes: Vec<(u64, u64)>) -> bool {
        let mut has_restarted = false;
        for (id, ms) in uptimes {
            // Two answers can overtake each other.
            let is_much_longer = |before: u64| before > ms.saturating_add(REORDERED_MS_MAX);
            has_restarted |= self.uptimes.insert(id, ms).is_some_and(is_much_longer);
        }
        has_restarted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_uptimes_reports_a_restart_once() {
        let mut returns = Returns::default();
        let found =
            [60_000, 61_000, 60_500, 300, 1_300].map(|ms| returns.check_uptimes(vec![(2, ms)]));
        assert_eq!(found, [false, false, false, true, false]);
    }

    #[test]
    fn is_settled_except_while_streams_end() {
        let now = Instant::now();
        for (settled_at, expected) in [
            (None, true),
            (Some(now + 100 * WINDOW), false),
            (Some(now), true),
        ] {
            let windows = watch::Sender::new(Window {
                length: WINDOW,
                settled_at,
            });
            assert_eq!(Rebalance { windows }.is_settled(), expected);
        }
    }

    #[test]
    fn check_reports_members_that_return_or_join_but_not_slow_ones() {
        let mut returns = Returns::default();
        let mut check = |answering: &[u64]| returns.check(answering.to_vec());
        assert!(
            !check(&[1]) && !check(&[1, 2]),
            "this node has just started"
        );
        let left_after = LEFT_AFTER_MS / INTERVAL_MS;
        assert!((1..left_after).all(|_| !check(&[1])));
        assert!(!check(&[1, 2]), "it was only slow");
        assert!((0..left_after).all(|_| !check(&[1])));
        assert!(check(&[1, 2]));
        assert!((0..STARTING_CHECKS).all(|_| !check(&[1, 2])));
        assert!(check(&[1, 2, 3]));
    }

    #[test]
    fn check_after_a_short_absence_reports_only_a_member_that_has_started_meanwhile() {
        for (before, after, expected) in [(1_000, 1_500, true), (60_000, 63_000, false)] {
            let mut returns = Returns::default();
            assert!(!returns.check_uptimes(vec![(2, before)]) && !returns.check(vec![1, 2]));
            assert!((0..5).all(|_| !returns.check(vec![1])));
            assert!(!returns.check_uptimes(vec![(2, after)]));
            assert_eq!(returns.check(vec![1, 2]), expected);
        }
    }
}
