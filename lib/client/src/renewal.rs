//! When an agent renews X.509-SVIDs. Pure functions.
//!
//! A call costs a server more than the signatures in it. So a host uses one random spread for the SVIDs
//! of all its workloads, and renews those of the same lifetime together. Other hosts have other spreads.

/// The time from the arrival of an SVID to its renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Term {
    /// Unix second at which the SVID arrived.
    pub issued_at: i64,
    /// Unix second of its renewal.
    pub renew_at: i64,
}

impl Term {
    /// Ends after 40 to 50 % of the lifetime. `spread`, from 0 to 1, selects the point.
    pub fn new(issued_at: i64, expires_at: i64, spread: f64) -> Self {
        let life = expires_at.saturating_sub(issued_at).max(0);
        #[allow(
            clippy::cast_possible_truncation,
            reason = "a part of a span of seconds"
        )]
        let waits = (life as f64 * (0.4 + 0.1 * spread)) as i64;
        Self {
            issued_at,
            renew_at: issued_at.saturating_add(waits),
        }
    }

    /// Whether the SVID must be renewed at `now`.
    pub fn is_due(self, now: i64) -> bool {
        self.renew_at <= now
    }

    /// Whether the SVID is renewed early, together with one that is `due`.
    ///
    /// Half of its term must have passed. That holds for one of any two SVIDs when the other is due, so
    /// they stay together from then on. The terms must be about equally long, or an SVID with a short
    /// lifetime would shorten every term of the other.
    pub fn joins(self, due: Self, now: i64) -> bool {
        let seconds = self.seconds();
        let age = now.saturating_sub(self.issued_at);
        seconds.saturating_sub(due.seconds()).abs() <= (seconds / 10).max(1)
            && age >= (seconds / 2).max(1)
    }

    fn seconds(self) -> i64 {
        self.renew_at.saturating_sub(self.issued_at).max(0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HOUR: i64 = 3_600;

    /// Renews SVIDs with these arrivals and lifetimes until `end`. Returns each call's time and SVIDs.
    fn calls(svids: &[(i64, i64)], spread: f64, end: i64) -> Vec<(i64, Vec<usize>)> {
        let term = |at, lifetime| Term::new(at, at + lifetime, spread);
        let mut terms: Vec<_> = svids.iter().map(|svid| term(svid.0, svid.1)).collect();
        let mut calls = Vec::new();
        while let Some(due) = terms.iter().copied().min_by_key(|term| term.renew_at)
            && due.is_due(end)
        {
            let now = due.renew_at;
            let is_renewed = |at: &usize| terms[*at].is_due(now) || terms[*at].joins(due, now);
            let renewed: Vec<_> = (0..terms.len()).filter(is_renewed).collect();
            for at in &renewed {
                terms[*at] = term(now, svids[*at].1);
            }
            calls.push((now, renewed));
        }
        calls
    }

    #[test]
    fn new_spreads_hosts_from_40_to_50_percent_of_the_lifetime() {
        let ends = [0.0, 0.5, 1.0].map(|spread| Term::new(100, 1_100, spread).renew_at);
        assert_eq!(ends, [500, 550, 600]);
    }

    #[test]
    fn joins_with_another_lifetime_renews_nothing_early() {
        let calls = calls(&[(0, 300), (0, HOUR)], 0.0, 4 * HOUR);
        let long = calls.iter().filter(|(_, svids)| svids.contains(&1));
        let times: Vec<_> = long.map(|(at, _)| *at).collect();
        assert_eq!(times, Vec::from_iter((1..=10).map(|n| n * 1_440)));
    }

    proptest! {
        #[test]
        fn joins_brings_svids_of_one_lifetime_into_one_call_within_two_hours(
            arrivals in prop::collection::vec(0..1_440_i64, 1..40),
            spread in 0.0..=1.0,
        ) {
            let svids: Vec<_> = arrivals.iter().map(|at| (*at, HOUR)).collect();
            let calls = calls(&svids, spread, 4 * HOUR);
            let late: Vec<_> = calls.iter().filter(|(at, _)| *at > 2 * HOUR).collect();
            prop_assert!((4..=5).contains(&late.len()), "{calls:?}");
            prop_assert!(late.iter().all(|(_, renewed)| renewed.len() == svids.len()));
        }
    }
}
