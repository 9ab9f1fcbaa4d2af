//! Detects steps of the host's clock.

use std::time::Duration;

use chancery_base::environment;
use tokio::time::Instant;

/// A smaller difference, in seconds, may come from a call and from the clocks of the servers.
pub(crate) const CLOCK_WITHIN: i64 = 30;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Whether the clock, which shows `now`, was set back to before an SVID arrived (Unix seconds). If
/// the servers had the same wrong date, that SVID is not valid yet.
pub(crate) fn is_before_arrival(now: i64, arrived_at: i64) -> bool {
    now.saturating_add(CLOCK_WITHIN) < arrived_at
}

/// Sleeps for a `pause` that was computed from the date. Ends early if the clock steps, because the
/// pause may then be wrong by years.
pub(crate) async fn sleep_unless_clock_steps(pause: Duration) {
    sleep_by(pause, environment::now).await;
}

async fn sleep_by(pause: Duration, now: impl Fn() -> i64) {
    let began = Instant::now();
    let began_at = now();
    let step = || now().saturating_sub_unsigned(began.elapsed().as_secs()) - began_at;
    while began.elapsed() < pause && step().abs() <= CLOCK_WITHIN {
        tokio::time::sleep(pause.saturating_sub(began.elapsed()).min(CHECK_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sleep_by_clock_that_steps_ends_early() {
        for (step, expected) in [(0_i64, 602), (60, 10), (-60, 10)] {
            let began = Instant::now();
            let now = || {
                let seconds = began.elapsed().as_secs();
                (step * i64::from(seconds >= 10)).saturating_add_unsigned(seconds)
            };
            sleep_by(Duration::from_secs(602), now).await;
            assert_eq!(began.elapsed().as_secs(), expected);
        }
    }
}
