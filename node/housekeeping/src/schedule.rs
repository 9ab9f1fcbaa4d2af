//! When each job is due. The caller passes the time.

use std::time::Duration;

/// Jobs that repeat, each at its own interval.
pub(super) struct Schedule<J> {
    jobs: Vec<Repeated<J>>,
}

struct Repeated<J> {
    job: J,
    interval: Duration,
    next: Duration,
}

impl<J: Copy> Schedule<J> {
    /// Jobs with their intervals. Each runs first one interval after `start`.
    pub(super) fn new(start: Duration, jobs: Vec<(J, Duration)>) -> Self {
        let repeated = |(job, interval)| Repeated {
            job,
            interval,
            next: start.saturating_add(interval),
        };
        Self {
            jobs: jobs.into_iter().map(repeated).collect(),
        }
    }

    /// Time until the next job is due.
    pub(super) fn wait(&self, now: Duration) -> Duration {
        let next = self.jobs.iter().map(|job| job.next).min();
        next.unwrap_or(Duration::MAX).saturating_sub(now)
    }

    /// Jobs that are due, in the order given. Missed runs are not repeated.
    pub(super) fn due(&mut self, now: Duration) -> Vec<J> {
        let mut due = Vec::new();
        for repeated in &mut self.jobs {
            if repeated.next <= now {
                repeated.next = now.saturating_add(repeated.interval);
                due.push(repeated.job);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn due_over_time_returns_each_job_at_its_interval() {
        let mut schedule = Schedule::new(at(1000), vec![('a', at(10)), ('b', at(25))]);
        assert_eq!(schedule.wait(at(1000)), at(10));
        assert_eq!(schedule.due(at(1009)), []);
        let mut seen = Vec::new();
        for second in 1000..1100 {
            seen.extend(
                schedule
                    .due(at(second))
                    .into_iter()
                    .map(|job| (job, second)),
            );
        }
        let runs_of = |job: char| {
            let runs = seen.iter().filter(|(j, _)| *j == job);
            runs.map(|(_, second)| *second).collect::<Vec<_>>()
        };
        assert_eq!(
            runs_of('a'),
            [1010, 1020, 1030, 1040, 1050, 1060, 1070, 1080, 1090]
        );
        assert_eq!(runs_of('b'), [1025, 1050, 1075]);
    }

    #[test]
    fn due_after_missed_runs_returns_job_once() {
        let mut schedule = Schedule::new(at(0), vec![('a', at(10))]);
        assert_eq!(schedule.wait(at(500)), at(0));
        assert_eq!(schedule.due(at(500)), ['a']);
        assert_eq!(schedule.due(at(500)), []);
        assert_eq!(schedule.wait(at(503)), at(7));
    }
}
