//! Spreads streams over the nodes again after a node has returned or joined.
//!
//! Every other node then ends each stream of an agent or a downstream cluster once, at a random
//! time. The client opens the next stream at a node of its choice, and receives nothing that it
//! already has. `api.max_connection_age` has the same effect, but takes minutes.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use tokio::sync::watch;
use tokio::time::Instant;

/// How often the members are compared.
const INTERVAL: Duration = Duration::from_millis(500);
/// A member that missed fewer checks in a row was only slow, and has kept its streams.
const MISSED_CHECKS_MIN: u64 = 2;
/// Members that answer for the first time during this many checks were there before this node.
const STARTING_CHECKS: u64 = 20;
/// Time for the member to catch up and open its port before the first stream ends.
const DELAY: Duration = Duration::from_secs(5);
/// Streams end over this time, plus [`WINDOW_PER_STREAM`] for each stream of this node.
const WINDOW: Duration = Duration::from_secs(10);
const WINDOW_PER_STREAM: Duration = Duration::from_millis(10);

/// Notices members that return. Cheap to clone.
#[derive(Clone)]
pub struct Rebalance {
    /// Changes with each return, to the time over which streams end.
    windows: watch::Sender<Duration>,
}

impl Rebalance {
    /// Watches the members on the current runtime.
    pub fn start(state: &StateHandle, members: Members) -> Self {
        let windows = watch::Sender::new(WINDOW);
        let rebalance = Self {
            windows: windows.clone(),
        };
        let mut checks = environment::ticks(&**state.consensus().clock(), INTERVAL);
        tokio::spawn(async move {
            let mut returns = Returns::default();
            loop {
                checks.tick().await;
                if returns.check(members.answering()) {
                    let streams = u32::try_from(windows.receiver_count()).unwrap_or(u32::MAX);
                    windows.send_replace(WINDOW + WINDOW_PER_STREAM * streams);
                }
            }
        });
        rebalance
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
    windows: watch::Receiver<Duration>,
    end_at: Option<Instant>,
}

impl RebalanceTimer {
    /// Resolves when the stream must end. It keeps its time if it is cancelled.
    pub async fn expired(&mut self) {
        if self.end_at.is_none() && self.windows.changed().await.is_ok() {
            let wait = self.windows.borrow().mul_f64(environment::fraction());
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
}

impl Returns {
    /// Whether one of the members that answer now has returned or joined.
    fn check(&mut self, answering: Vec<u64>) -> bool {
        self.checks += 1;
        let mut has_returned = false;
        for id in answering {
            has_returned |= match self.answered_at.insert(id, self.checks) {
                Some(before) => self.checks - before > MISSED_CHECKS_MIN,
                None => self.checks > STARTING_CHECKS,
            };
        }
        has_returned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_reports_members_that_return_or_join_but_not_slow_ones() {
        let mut returns = Returns::default();
        let mut check = |answering: &[u64]| returns.check(answering.to_vec());
        assert!(
            !check(&[1]) && !check(&[1, 2]),
            "this node has just started"
        );
        assert!(!check(&[1]) && !check(&[1, 2]), "it was only slow");
        assert!(!check(&[1]) && !check(&[1]) && check(&[1, 2]));
        assert!((0..STARTING_CHECKS).all(|_| !check(&[1, 2])));
        assert!(check(&[1, 2, 3]));
    }
}
