//! Decides about SVIDs that are not valid yet by the host's clock, and about tokens that have expired by it.
//!
//! Either the host's clock is wrong, and the workloads' peers accept such an SVID. Or that of the node which
//! signed it is, and they do not. Earlier SVIDs and the responses of other nodes show which it is.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_base::environment::{Clock as _, SystemClock};
use chancery_base::lock;

use crate::clock::CLOCK_WITHIN;

/// Responses to one call that the agent rejects as too early or too late before it doubts its own clock. Each
/// rejection sends the call to another node, if there is one.
const REJECTIONS_MAX: u32 = 2;

/// What the agent knows about the time of the servers.
#[derive(Debug)]
pub(crate) struct ServerClock {
    last: Mutex<Reading>,
    /// Since a node last agreed with the host, all nodes have returned tokens that had expired by its clock.
    is_host_ahead: AtomicBool,
}

#[derive(Debug)]
struct Reading {
    /// Start of the last SVID that arrived on time, in Unix seconds.
    start: i64,
    boottime: Duration,
    /// Since then, all nodes that answered were ahead of the host.
    is_host_behind: bool,
}

impl ServerClock {
    /// Until an SVID arrives, assumes that the host's clock, which shows `now`, is right.
    pub(crate) fn new(now: i64) -> Self {
        Self {
            last: Mutex::new(Reading::of(now)),
            is_host_ahead: AtomicBool::new(false),
        }
    }

    /// Whether an SVID that begins at `start` is valid by the host's clock, or by the time that has
    /// passed since the last SVID. The latter still holds after the host's clock was set back.
    pub(super) fn is_on_time(&self, start: i64, now: i64) -> bool {
        let mut last = lock(&self.last);
        let age = SystemClock.boottime().saturating_sub(last.boottime);
        let expected = last.start.saturating_add_unsigned(age.as_secs()).max(now);
        let is_on_time = start <= expected.saturating_add(CLOCK_WITHIN);
        if is_on_time {
            *last = Reading::of(start);
        }
        is_on_time
    }

    /// Whether to accept an SVID that is not on time, after so many `rejections` in the same call.
    pub(super) fn is_host_behind(&self, rejections: u32) -> bool {
        let mut last = lock(&self.last);
        last.is_host_behind |= rejections >= REJECTIONS_MAX;
        last.is_host_behind
    }

    /// Whether to accept a token that may have expired at `now`, after so many `rejections` in the same call.
    pub(super) fn is_unexpired(&self, lifetime: &Range<i64>, now: i64, rejections: u32) -> bool {
        if now < lifetime.end {
            if now <= lifetime.start.saturating_add(CLOCK_WITHIN) {
                self.is_host_ahead.store(false, Ordering::Relaxed);
            }
            return true;
        }
        if rejections >= REJECTIONS_MAX {
            self.is_host_ahead.store(true, Ordering::Relaxed);
        }
        self.is_host_ahead.load(Ordering::Relaxed)
    }
}

/// Seconds by which the host's clock, which shows `now`, is ahead of the node that has just signed an accepted
/// token. 0 if the token is valid by that clock.
pub(crate) fn host_ahead(lifetime: &Range<i64>, now: i64) -> i64 {
    match now < lifetime.end {
        true => 0,
        false => now.saturating_sub(lifetime.start),
    }
}

impl Reading {
    fn of(start: i64) -> Self {
        Self {
            start,
            boottime: SystemClock.boottime(),
            is_host_behind: false,
        }
    }
}
