//! The quota of signatures. Each node counts for itself, so renewals need no quorum.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_base::token_bucket;
use chancery_cluster::state_handle::{breach_status, of_department};
use chancery_conditions::catalogue::departments::DEPARTMENT_THROTTLED;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::model::Department;
use chancery_transport::pushback;
use tonic::Status;

/// How long a refusal is a condition.
const THROTTLED_FOR: Duration = Duration::from_secs(15);
const SECOND: Duration = Duration::from_secs(1);

/// Counts the signatures of all departments. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Mutex<BTreeMap<Key, Bucket>>>);

/// Whether it is the department of the whole cluster, and its name.
type Key = (bool, String);

#[derive(Debug, Default)]
struct Bucket {
    /// Holds a second's worth of signatures.
    tokens: token_bucket::Bucket,
    /// The second that `counts[1]` is for.
    second: u64,
    /// Signatures of the second before, and of this one.
    counts: [u64; 2],
}

impl Meter {
    /// Takes `count` signatures for an SVID with this path from the quotas. `now` is a monotonic time.
    ///
    /// # Errors
    /// The department is suspended or has reached its quota.
    pub fn take(
        &self,
        directory: &Directory,
        path: &str,
        count: u32,
        now: Duration,
    ) -> Result<(), Status> {
        let departments = directory.departments();
        // The narrower quota comes first, so that its refusals cost the others nothing.
        let of_path = departments.of_path(path).map(|d| (false, d));
        for (is_own, department) in of_path
            .into_iter()
            .chain(departments.own().map(|d| (true, d)))
        {
            self.take_from(is_own, department, count, now)?;
        }
        Ok(())
    }

    fn take_from(
        &self,
        is_own: bool,
        department: &Department,
        count: u32,
        now: Duration,
    ) -> Result<(), Status> {
        let (name, rate) = (
            &department.name,
            department.limits.max_signatures_per_second,
        );
        if department.suspended {
            return Err(breach_status(&Breach::new(Rule::Suspended, name, "", "")));
        }
        let taken = self
            .buckets()
            .entry((is_own, name.clone()))
            .or_default()
            .take(rate, count, now);
        chancery_telemetry::departments::department_signatures(name, count, taken.is_ok());
        taken.map_err(|pause| {
            let breach = Breach::new(Rule::Signatures, name, "", rate);
            DEPARTMENT_THROTTLED.note_for(THROTTLED_FOR, name, &breach);
            let status = pushback::exhausted(breach.to_string(), pause);
            if is_own {
                status
            } else {
                of_department(status)
            }
        })
    }

    /// Signatures of a department in the last full second. `is_own` selects that of the whole cluster.
    pub fn rate(&self, is_own: bool, name: &str, now: Duration) -> u64 {
        let mut buckets = self.buckets();
        let bucket = buckets.get_mut(&(is_own, name.to_owned()));
        bucket.map_or(0, |bucket| bucket.counts_at(now)[0])
    }

    /// Forgets departments that have signed nothing for a while.
    pub(crate) fn prune(&self, now: Duration) {
        self.buckets()
            .retain(|_, bucket| bucket.tokens.full_at() + 2 * SECOND > now);
    }

    fn buckets(&self) -> MutexGuard<'_, BTreeMap<Key, Bucket>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Bucket {
    /// A call that needs more than a second's worth passes when nothing is owed. The error is the time
    /// after which to retry.
    fn take(&mut self, rate: u32, count: u32, now: Duration) -> Result<(), Duration> {
        let cost = SECOND * count / rate.max(1);
        self.tokens
            .take(cost, cost.max(SECOND), now, Duration::ZERO)?;
        self.counts_at(now)[1] += u64::from(count);
        Ok(())
    }

    fn counts_at(&mut self, now: Duration) -> &mut [u64; 2] {
        match now.as_secs().saturating_sub(self.second) {
            0 => return &mut self.counts,
            1 => self.counts = [self.counts[1], 0],
            _ => self.counts = [0, 0],
        }
        self.second = now.as_secs();
        &mut self.counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn take_under_constant_demand_allows_the_rate_and_one_burst() {
        let mut bucket = Bucket::default();
        let times = (0..10_000).map(|ms| Duration::from_millis(5_000 + ms));
        let taken = times
            .filter(|now| bucket.take(100, 1, *now).is_ok())
            .count();
        assert_eq!(taken, 1_099);
        assert_eq!(bucket.counts_at(Duration::from_secs(15))[0], 100);
        assert_eq!(bucket.counts_at(Duration::from_secs(16))[0], 0);
    }

    #[test]
    fn take_more_than_the_rate_passes_once_and_is_paid_for() {
        let mut bucket = Bucket::default();
        assert_eq!(bucket.take(10, 50, SECOND), Ok(()));
        assert_eq!(bucket.take(10, 50, 2 * SECOND), Err(4 * SECOND));
        assert_eq!(bucket.take(10, 50, 6 * SECOND), Ok(()));
    }
}
