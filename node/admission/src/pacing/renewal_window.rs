//! The time over which agents replace the SVIDs of a tainted authority.
//!
//! It is short, because the authority is no longer trusted. But it must leave capacity for other
//! signatures, or agents whose SVIDs expire would be refused.

use std::time::Duration;

/// Most SVIDs that a cluster replaces per second: about what one core can sign besides TLS, the
/// Raft log and other calls.
const PER_SECOND_MAX: u64 = 500;

/// Configuration of the renewal window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewalWindow {
    /// Percentage of this node's signing capacity for these renewals; not 0.
    pub share_percent: u32,
    /// Longest window.
    pub window_max: Duration,
}

impl RenewalWindow {
    /// The window for this number of SVIDs, which take `signing` if the node does nothing else.
    pub(super) fn window(self, svids: usize, signing: Duration) -> Duration {
        let svids = u64::try_from(svids).unwrap_or(u64::MAX);
        let shared = signing.saturating_mul(100) / self.share_percent.max(1);
        let usual = Duration::from_secs(svids / PER_SECOND_MAX);
        shared.max(usual).min(self.window_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(s: u64) -> Duration {
        Duration::from_secs(s)
    }

    #[test]
    fn window_follows_the_signing_time_within_its_limits() {
        let renewal_window = RenewalWindow {
            share_percent: 25,
            window_max: seconds(120),
        };
        // Processors are fast, so the limit per second applies.
        assert_eq!(renewal_window.window(10_000, seconds(1)), seconds(20));
        // A quarter of an HSM that signs 500 SVIDs per second.
        assert_eq!(renewal_window.window(10_000, seconds(20)), seconds(80));
        assert_eq!(renewal_window.window(100_000, seconds(200)), seconds(120));
        assert_eq!(
            renewal_window.window(usize::MAX, Duration::MAX),
            seconds(120)
        );
        assert_eq!(renewal_window.window(0, Duration::ZERO), seconds(0));
    }
}
