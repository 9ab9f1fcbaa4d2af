//! The age of an X.509-SVID by the boot clock, which nobody can set and which counts suspended time.
//!
//! The host's date may be wrong when an SVID arrives, or later. Its age still says when to renew it, and
//! when it has expired for everybody else.

use std::time::Duration;

use chancery_base::environment::{Clock as _, SystemClock};
use chancery_client::credentials::Svid;
use chancery_identity::x509_svid;

use crate::clock::CLOCK_WITHIN;

/// Servers set the start of a certificate back by this many seconds.
const BACKDATE: i64 = 10;
/// How often an agent renews its own SVID while the servers are ahead of the host.
const RECHECK_AFTER: Duration = Duration::from_secs(60);

/// When an SVID arrived, and for how long it was valid then.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    boottime: Duration,
    /// Unix seconds by the host's clock, and by the server's.
    host_time: i64,
    server_time: i64,
    lifetime: Duration,
}

/// An [`Arrival`] for the agent's next process, which runs before the host boots again.
#[derive(Clone, Copy, prost::Message)]
pub(super) struct SavedArrival {
    #[prost(uint64, tag = "1")]
    boottime_seconds: u64,
    #[prost(int64, tag = "2")]
    host_time: i64,
    #[prost(int64, tag = "3")]
    server_time: i64,
    #[prost(uint64, tag = "4")]
    lifetime_seconds: u64,
}

impl From<Arrival> for SavedArrival {
    fn from(arrival: Arrival) -> Self {
        Self {
            boottime_seconds: arrival.boottime.as_secs(),
            host_time: arrival.host_time,
            server_time: arrival.server_time,
            lifetime_seconds: arrival.lifetime.as_secs(),
        }
    }
}

impl From<SavedArrival> for Arrival {
    fn from(saved: SavedArrival) -> Self {
        Self {
            boottime: Duration::from_secs(saved.boottime_seconds),
            host_time: saved.host_time,
            server_time: saved.server_time,
            lifetime: Duration::from_secs(saved.lifetime_seconds),
        }
    }
}

impl Arrival {
    /// `svid` has just been signed.
    pub(super) fn of(svid: &Svid) -> Self {
        let validity = svid
            .chain
            .first()
            .and_then(|der| x509_svid::read_validity(der).ok());
        let signed_at = validity.map(|(start, _)| start.saturating_add(BACKDATE));
        let server_time = signed_at
            .filter(|at| at.saturating_sub(svid.issued_at).abs() > CLOCK_WITHIN)
            .unwrap_or(svid.issued_at);
        let seconds = svid.expires_at.saturating_sub(server_time).max(1);
        Self {
            boottime: SystemClock.boottime(),
            host_time: svid.issued_at,
            server_time,
            lifetime: Duration::from_secs(seconds.unsigned_abs()),
        }
    }

    /// For an SVID of an earlier run. `None` unless it is valid at `now`, because its age is then unknown.
    pub(super) fn of_stored(svid: &Svid, now: i64) -> Option<Self> {
        (svid.issued_at..svid.expires_at)
            .contains(&now)
            .then(|| Self {
                boottime: SystemClock.boottime(),
                host_time: now,
                server_time: now,
                lifetime: Duration::from_secs(svid.expires_at.abs_diff(now)),
            })
    }

    /// For a certificate that has just arrived, if only its age matters.
    pub(super) fn with_lifetime(seconds: u64) -> Self {
        Self {
            boottime: SystemClock.boottime(),
            host_time: 0,
            server_time: 0,
            lifetime: Duration::from_secs(seconds),
        }
    }

    /// Whether it arrived before its start, by the host's clock.
    fn was_early(&self) -> bool {
        self.server_time > self.host_time
    }

    /// Whether it is time to ask again whether the servers are still ahead. Their date may be the wrong one.
    pub(super) fn needs_recheck(&self) -> bool {
        self.was_early() && self.age() >= RECHECK_AFTER
    }

    /// Whether this SVID is not valid yet at `now`, although a `later` one arrived on time. The servers' date was wrong then.
    pub(super) fn is_disproved_by(&self, later: &Self, now: i64) -> bool {
        self.was_early()
            && now < self.server_time
            && !later.was_early()
            && later.boottime > self.boottime
    }

    /// Whether this SVID is better than the `next`, which peers may refuse because it is not valid yet.
    /// That ends when a quarter of its lifetime is left by the clock that signed `next`.
    pub(super) fn is_better_than(&self, next: &Self) -> bool {
        let ahead = self.ahead_of(self.server_time, next.server_time);
        !self.was_early()
            && next.was_early()
            && ahead > CLOCK_WITHIN
            && self.age() + Duration::from_secs(ahead.unsigned_abs()) < self.lifetime / 4 * 3
    }

    /// Whether three quarters of its lifetime have passed.
    pub(super) fn is_overdue(&self) -> bool {
        self.age() >= self.lifetime / 4 * 3
    }

    /// Whether half of its lifetime has passed. With a correct date it was renewed before.
    pub(super) fn is_due(&self) -> bool {
        self.age() >= self.lifetime / 2
    }

    pub(super) fn has_expired(&self) -> bool {
        self.age() >= self.lifetime
    }

    /// Whether the host's clock, which shows `now`, has jumped forward. Either it is wrong, or the host
    /// was paused and the SVID is older than its age.
    pub(super) fn has_jumped(&self, now: i64) -> bool {
        self.ahead_of(self.host_time, now) > CLOCK_WITHIN
    }

    /// Whether the host's clock, which shows `now`, was set back.
    pub(super) fn was_set_back(&self, now: i64) -> bool {
        self.ahead_of(self.host_time, now) < -CLOCK_WITHIN
    }

    /// Describes the error of the host's clock, which shows `now`, if it has one.
    pub(super) fn clock_error(&self, now: i64) -> Option<String> {
        let ahead = self.ahead_of(self.server_time, now);
        let side = if ahead > 0 { "ahead of" } else { "behind" };
        (ahead.abs() > CLOCK_WITHIN).then(|| {
            format!(
                "the clock of this host is {} s {side} that of the servers",
                ahead.abs()
            )
        })
    }

    fn ahead_of(&self, then: i64, now: i64) -> i64 {
        now.saturating_sub(then)
            .saturating_sub_unsigned(self.age().as_secs())
    }

    fn age(&self) -> Duration {
        SystemClock.boottime().saturating_sub(self.boottime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_disproved_by_holds_only_after_the_servers_went_back() {
        let arrival = |(seconds_since_boot, server_time)| Arrival {
            boottime: Duration::from_secs(seconds_since_boot),
            host_time: 0,
            server_time,
            lifetime: Duration::from_secs(3_600),
        };
        for (case, held, later, expected) in [
            ("the servers were corrected", (1, 7_200), (2, 0), true),
            ("the host is still behind", (1, 7_200), (2, 7_200), false),
            ("the other SVID is older", (2, 7_200), (1, 0), false),
            ("it is valid by now", (1, 60), (2, 0), false),
            ("all clocks agree", (1, 0), (2, 0), false),
        ] {
            let is_disproved = arrival(held).is_disproved_by(&arrival(later), 100);
            assert_eq!(is_disproved, expected, "{case}");
        }
    }

    #[test]
    fn is_better_than_holds_only_against_a_server_that_is_ahead() {
        let arrival = |(host_time, server_time)| Arrival {
            boottime: SystemClock.boottime(),
            host_time,
            server_time,
            lifetime: Duration::from_secs(3_600),
        };
        for (case, held, next, expected) in [
            ("all clocks agree", (0, 0), (0, 0), false),
            ("one server is ahead", (0, 0), (0, 300), true),
            ("the host's clock was set back", (0, 0), (-300, 0), false),
            ("the host was always behind", (0, 300), (0, 300), false),
            ("the held SVID may end soon", (0, 0), (0, 3_000), false),
        ] {
            assert_eq!(
                arrival(held).is_better_than(&arrival(next)),
                expected,
                "{case}"
            );
        }
    }
}
