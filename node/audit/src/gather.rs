//! Lets the calls of a busy server share one wake-up of the `writer` thread, and one write.
//!
//! The wake-up costs more than the write. So the first call lets the other calls that are ready run before it queues
//! its job, and they add theirs. No call waits for a timer, and a call on a quiet server does not wait at all.

use std::time::Duration;

use chancery_base::environment::Stopwatch;
use chancery_base::lock;

use crate::Inner;
use crate::writer::Job;

/// The server counts as busy while jobs follow each other within this time. A job that has been gathered for longer is
/// queued by the next call.
const BUSY_WITHIN: Duration = Duration::from_millis(1);
/// Most jobs that are gathered.
const JOBS_MAX: usize = 64;

/// Jobs that are not in the queue yet.
#[derive(Default)]
pub(crate) struct Gathered {
    jobs: Vec<Job>,
    /// Since the first of these jobs, or of the last ones, arrived.
    since_first: Option<Stopwatch>,
}

/// What a call does after it has added its job.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    Submit,
    YieldAndSubmit,
    /// The first call submits it.
    Nothing,
}

/// Queues the gathered jobs when it is dropped, so also if its call is cancelled.
struct Submitter<'a>(&'a Inner);

impl Inner {
    /// Queues a job, together with those of other calls. If the queue refuses it, its result is dropped.
    pub(crate) async fn submit_with_others(&self, job: Job) {
        let next = {
            let mut gathered = lock(&self.gathered);
            let since = gathered.since_first;
            gathered.add(
                job,
                since.is_some_and(|since| since.elapsed() < BUSY_WITHIN),
            )
        };
        if next == Next::Nothing {
            return;
        }
        let _submitter = Submitter(self);
        if next == Next::YieldAndSubmit {
            tokio::task::yield_now().await;
        }
    }
}

impl Gathered {
    fn add(&mut self, job: Job, is_recent: bool) -> Next {
        self.jobs.push(job);
        if self.jobs.len() == 1 {
            self.since_first = Some(Stopwatch::start());
        }
        match self.jobs.len() {
            _ if !is_recent => Next::Submit,
            1 => Next::YieldAndSubmit,
            JOBS_MAX.. => Next::Submit,
            _ => Next::Nothing,
        }
    }
}

impl Drop for Submitter<'_> {
    fn drop(&mut self) {
        let jobs = std::mem::take(&mut lock(&self.0.gathered).jobs);
        for job in Job::merged(jobs) {
            // A failure is counted.
            let _ = self.0.submit(job);
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_audit_log::LogName;

    use super::*;
    use crate::tests::{one, started};

    fn job() -> Job {
        Job::new(LogName::Issuance, one("event"))
    }

    #[test]
    fn add_on_a_busy_server_shares_one_write_among_a_bounded_number_of_calls() {
        let mut gathered = Gathered::default();
        assert_eq!(gathered.add(job(), true), Next::YieldAndSubmit);
        for _ in 2..JOBS_MAX {
            assert_eq!(gathered.add(job(), true), Next::Nothing);
        }
        assert_eq!(gathered.add(job(), true), Next::Submit);
        assert_eq!(Job::merged(gathered.jobs).len(), 1);
    }

    #[test]
    fn add_after_a_pause_submits_at_once() {
        let mut gathered = Gathered::default();
        assert_eq!(gathered.add(job(), false), Next::Submit);
        assert_eq!(gathered.add(job(), false), Next::Submit);
    }

    #[tokio::test]
    async fn submitter_of_a_cancelled_call_queues_the_jobs_of_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let audit = started(dir.path(), |_| ());
        let (other, done) = Job::awaited(LogName::Issuance, one("other"));
        lock(&audit.inner.gathered).jobs = vec![job(), other];
        drop(Submitter(&audit.inner));
        assert_eq!(done.await.unwrap(), Ok(()));
        audit.finish();
    }
}
