//! Logs callers that no entry matches, with their selectors. Any process can call, so the number
//! and size of the lines are limited.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chancery_base::environment::Stopwatch;
use chancery_identity::selector::SelectorSet;
use tonic::Status;

use super::attest::without_secrets;
use super::messages::NO_IDENTITY;
use super::workloads::Workload;

/// Callers with the same selectors are logged once in this period.
const PERIOD: Duration = Duration::from_secs(60);
/// Lines in one period, for all callers together.
const LINES_MAX: usize = 60;
/// Characters of the selectors in one line.
const SELECTORS_SHOWN_MAX: usize = 4_096;

pub(super) struct UnregisteredLog {
    since: Stopwatch,
    period: Mutex<Period>,
}

#[derive(Default)]
struct Period {
    ends_at: Duration,
    logged: HashSet<SelectorSet>,
    /// Calls since the last line.
    suppressed: u64,
}

impl UnregisteredLog {
    pub(super) fn new() -> Self {
        Self {
            since: Stopwatch::start(),
            period: Mutex::default(),
        }
    }

    /// Logs a call of `method` (its full path) if it failed because the caller has no identity.
    pub(super) fn note(&self, method: &str, workload: &Workload, status: &Status) {
        if status.message() == NO_IDENTITY {
            self.log(method, workload);
        }
    }

    /// Logs SPIRE's message for a caller without an identity, unless it was logged recently.
    pub(super) fn log(&self, method: &str, workload: &Workload) {
        let mut period = self.period.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(suppressed) = period.admit(&workload.attestation.selectors, self.since.elapsed())
        else {
            return;
        };
        drop(period);
        let selectors: Vec<_> = workload
            .attestation
            .selectors
            .iter()
            .map(without_secrets)
            .collect();
        let selectors = selectors.join(",");
        let selectors: String = selectors.chars().take(SELECTORS_SHOWN_MAX).collect();
        tracing::error!(
            error = NO_IDENTITY,
            method = method.rsplit('/').next(),
            pid = workload.caller.pid(),
            registered = false,
            selectors,
            suppressed = (suppressed > 0).then_some(suppressed),
            "No identity issued"
        );
    }
}

impl Period {
    /// `None` if the call is not logged; otherwise the number of such calls since the last line.
    fn admit(&mut self, selectors: &SelectorSet, now: Duration) -> Option<u64> {
        if now >= self.ends_at {
            self.ends_at = now + PERIOD;
            self.logged.clear();
        }
        if self.logged.len() >= LINES_MAX || self.logged.contains(selectors) {
            self.suppressed += 1;
            return None;
        }
        self.logged.insert(selectors.clone());
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::testing::selectors;

    #[test]
    fn admit_limits_lines_for_each_caller_and_in_total() {
        let mut period = Period::default();
        let mut admit =
            |uid: usize, now| period.admit(&selectors(&[&format!("unix:uid:{uid}")]), now);
        assert_eq!(admit(0, Duration::ZERO), Some(0));
        assert_eq!(admit(0, PERIOD / 2), None);
        assert_eq!(admit(1, PERIOD / 2), Some(1));
        let lines = (2..1_000).filter_map(|uid| admit(uid, PERIOD / 2)).count();
        assert_eq!(lines, LINES_MAX - 2);
        assert_eq!(admit(0, PERIOD), Some(940));
    }
}
