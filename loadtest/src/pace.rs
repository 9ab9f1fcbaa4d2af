//! Starts operations on schedule.
//!
//! Promises: each operation starts when it is due, whatever happened to earlier ones. So a server
//! that stops answering appears as latency, not as fewer operations. The number of operations in
//! progress is limited; those beyond the limit are reported as missed. Only [`saturate`] and
//! [`exhaust`] have no schedule: they measure the highest rate, not latency.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use chancery_base::environment::{self, Stopwatch};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::scenario::Arrivals;

/// Longest sleep of the pacing thread before it checks for cancellation.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// An operation that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    /// Starts at 0.
    pub number: usize,
    /// Time since the start of the run.
    pub due: Duration,
}

/// The arrivals of one stream, in order.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// Remaining spans; the next one is last.
    spans: Vec<Span>,
    /// Seconds since the start: the next arrival for constant distances, otherwise the last one.
    at: f64,
    number: usize,
}

/// A period with a fixed number of arrivals.
#[derive(Debug, Clone)]
struct Span {
    arrivals: Arrivals,
    /// Remaining arrivals.
    left: usize,
    /// Its end, in seconds since the start.
    until: f64,
}

impl Schedule {
    /// `rate` arrivals a second during warm-up and measurement. Random arrivals have random times,
    /// but each of the two spans has exactly the expected number.
    pub fn steady(arrivals: Arrivals, rate: f64, warmup: Duration, measured: Duration) -> Self {
        let (warm, end) = (warmup.as_secs_f64(), (warmup + measured).as_secs_f64());
        let span = |left: f64, until| Span {
            arrivals,
            left: left as usize,
            until,
        };
        let (at, spans) = match arrivals {
            Arrivals::Constant => {
                // A random offset, so that streams do not run in step.
                let first = environment::fraction() / rate;
                let count = ((end - first) * rate).ceil();
                (first, vec![span(count, first + count / rate)])
            }
            Arrivals::Poisson => {
                let measured = (rate * measured.as_secs_f64()).round().max(1.0);
                let before = (rate * warm).round();
                (0.0, vec![span(measured, end), span(before, warm)])
            }
        };
        Self {
            spans,
            at,
            number: 0,
        }
    }

    /// `count` arrivals at equal distances.
    pub fn wave(count: usize, over: Duration) -> Self {
        Self {
            spans: vec![Span {
                arrivals: Arrivals::Constant,
                left: count,
                until: over.as_secs_f64(),
            }],
            at: 0.0,
            number: 0,
        }
    }
}

impl Iterator for Schedule {
    type Item = Arrival;

    fn next(&mut self) -> Option<Arrival> {
        while self.spans.last()?.left == 0 {
            self.at = self.spans.pop()?.until;
        }
        let span = self.spans.last_mut()?;
        let (before, left) = (self.at, span.left as f64);
        let rest = span.until - before;
        let due = match span.arrivals {
            Arrivals::Constant => {
                self.at += rest / left;
                before
            }
            Arrivals::Poisson => {
                // The earliest of the remaining random times. Avoids the logarithm of 0.
                let chance = 1.0 - environment::fraction() * (1.0 - 1e-9);
                self.at -= rest * (chance.ln() / left).exp_m1();
                self.at
            }
        };
        span.left -= 1;
        let arrival = Arrival {
            number: self.number,
            due: Duration::from_secs_f64(due),
        };
        self.number += 1;
        Some(arrival)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.spans.iter().map(|span| span.left).sum();
        (left, Some(left))
    }
}

impl ExactSizeIterator for Schedule {}

/// Performs operations.
pub trait Work: Send + Sync + 'static {
    /// Performs an operation that is due.
    fn begin(self: Arc<Self>, arrival: Arrival) -> impl Future<Output = ()> + Send;
    /// Records an operation that did not start, because too many were in progress.
    fn missed(&self, arrival: Arrival);
}

/// Starts each operation when it is due by `clock`, and waits for all of them. Dropping the future
/// cancels everything.
///
/// # Errors
/// No thread could be started.
pub async fn drive(
    schedule: impl Iterator<Item = Arrival> + Send + 'static,
    clock: Arc<Stopwatch>,
    in_flight: usize,
    work: Arc<impl Work>,
) -> io::Result<()> {
    let stop = CancellationToken::new();
    let _guard = stop.clone().drop_guard();
    let tasks = TaskTracker::new();
    let (pacing, runtime) = (tasks.clone(), Handle::current());
    let slots = Arc::new(Semaphore::new(in_flight));
    // Uses its own thread, because the runtime's timers have a resolution of one millisecond, and
    // many operations are faster.
    let (done, over) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .name("pace".into())
        .spawn(move || {
            for arrival in schedule {
                if !sleep_until(arrival.due, &clock, &stop) {
                    break;
                }
                match Arc::clone(&slots).try_acquire_owned() {
                    Ok(slot) => {
                        let (work, stop) = (Arc::clone(&work), stop.clone());
                        pacing.spawn_on(
                            async move {
                                stop.run_until_cancelled(work.begin(arrival)).await;
                                drop(slot);
                            },
                            &runtime,
                        );
                    }
                    Err(_) => work.missed(arrival),
                }
            }
            // The receiver is gone if the measurement was cancelled.
            let _ = done.send(());
        })?;
    let _ = over.await;
    tasks.close();
    tasks.wait().await;
    Ok(())
}

/// Performs one operation after the other in each of `loops` tasks, until `end` by `clock`. The
/// numbers of a task have the same remainder when divided by `loops`. Dropping the future cancels
/// everything.
pub async fn saturate(loops: usize, end: Duration, clock: Arc<Stopwatch>, work: Arc<impl Work>) {
    let mut tasks = JoinSet::new();
    for first in 0..loops {
        let (clock, work) = (Arc::clone(&clock), Arc::clone(&work));
        tasks.spawn(async move {
            for number in (first..).step_by(loops) {
                let due = clock.elapsed();
                if due >= end {
                    break;
                }
                Arc::clone(&work).begin(Arrival { number, due }).await;
            }
        });
    }
    tasks.join_all().await;
}

/// Performs `count` operations in their order, `loops` at a time. Those that have not started at
/// `end` are missed. Dropping the future cancels everything.
pub async fn exhaust(
    count: usize,
    loops: usize,
    end: Duration,
    clock: Arc<Stopwatch>,
    work: Arc<impl Work>,
) {
    let (mut tasks, next) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
    for _ in 0..loops.min(count) {
        let (clock, work, next) = (Arc::clone(&clock), Arc::clone(&work), Arc::clone(&next));
        tasks.spawn(async move {
            loop {
                let (number, due) = (next.fetch_add(1, Relaxed), clock.elapsed());
                match (number < count, due < end) {
                    (true, true) => Arc::clone(&work).begin(Arrival { number, due }).await,
                    (true, false) => work.missed(Arrival { number, due }),
                    (false, _) => break,
                }
            }
        });
    }
    tasks.join_all().await;
}

/// Returns false if the run was cancelled.
fn sleep_until(due: Duration, clock: &Stopwatch, stop: &CancellationToken) -> bool {
    loop {
        if stop.is_cancelled() {
            return false;
        }
        let left = due.saturating_sub(clock.elapsed());
        if left.is_zero() {
            return true;
        }
        std::thread::sleep(left.min(SLEEP_MAX));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::sync::Notify;

    use super::*;

    fn seconds(schedule: Schedule) -> Vec<f64> {
        schedule.map(|arrival| arrival.due.as_secs_f64()).collect()
    }

    #[test]
    fn steady_schedule_keeps_its_rate() {
        let second = Duration::from_secs(1);
        let steady = |arrivals, rate| {
            let schedule = Schedule::steady(arrivals, rate, second * 2, second * 8);
            let count = schedule.len();
            let due = seconds(schedule);
            assert_eq!(due.len(), count);
            assert!(due.is_sorted() && due[0] >= 0.0 && due[count - 1] <= 10.0);
            due
        };
        let due = steady(Arrivals::Constant, 100.0);
        assert!((999..=1000).contains(&due.len()), "{}", due.len());
        assert!((due[1] - due[0] - 0.01).abs() < 1e-6);
        let due = steady(Arrivals::Poisson, 1000.0);
        let measured = due.iter().filter(|at| **at >= 2.0).count();
        assert_eq!((due.len(), measured), (10_000, 8_000));
        let gaps = due.windows(2).map(|two| two[1] - two[0]);
        let short = gaps.filter(|gap| *gap < 0.001).count();
        // 1 - 1/e of the gaps are shorter than the mean.
        assert!((5_500..=7_200).contains(&short), "{short}");
    }

    #[test]
    fn wave_has_one_arrival_for_each_agent() {
        assert_eq!(
            seconds(Schedule::wave(4, Duration::from_secs(1))),
            [0.0, 0.25, 0.5, 0.75]
        );
        assert_eq!(seconds(Schedule::wave(3, Duration::ZERO)), [0.0; 3]);
    }

    /// A server that answers only after all operations were due.
    #[derive(Default)]
    struct Stalled {
        clock: Option<Arc<Stopwatch>>,
        waiting: Mutex<Vec<Duration>>,
        missed: Mutex<usize>,
        due: usize,
        all_due: Notify,
        latencies: Mutex<Vec<Duration>>,
    }

    impl Stalled {
        fn note_arrival(&self) {
            let came = self.waiting.lock().expect("no panic").len()
                + *self.missed.lock().expect("no panic");
            if came == self.due {
                self.all_due.notify_waiters();
            }
        }
    }

    impl Work for Stalled {
        async fn begin(self: Arc<Self>, arrival: Arrival) {
            let answered = self.all_due.notified();
            tokio::pin!(answered);
            answered.as_mut().enable();
            self.waiting.lock().expect("no panic").push(arrival.due);
            self.note_arrival();
            answered.await;
            let clock = self.clock.as_ref().expect("is set");
            let latency = clock.elapsed() - arrival.due;
            self.latencies.lock().expect("no panic").push(latency);
        }

        fn missed(&self, _: Arrival) {
            *self.missed.lock().expect("no panic") += 1;
            self.note_arrival();
        }
    }

    async fn stall(in_flight: usize) -> Arc<Stalled> {
        let clock = Arc::new(Stopwatch::start());
        let work = Arc::new(Stalled {
            clock: Some(Arc::clone(&clock)),
            due: 50,
            ..Stalled::default()
        });
        let schedule = Schedule::wave(50, Duration::from_millis(500));
        let driven = drive(schedule, clock, in_flight, Arc::clone(&work));
        let driven = tokio::time::timeout(Duration::from_secs(30), driven).await;
        driven.expect("ends").expect("has a thread");
        work
    }

    #[tokio::test]
    async fn drive_with_a_stalled_server_measures_latency_from_the_due_time() {
        let work = stall(100).await;
        let latencies = work.latencies.lock().expect("no panic");
        assert_eq!(latencies.len(), 50, "all of them began");
        // The first operation was due 490 ms before the last, and waited at least as long.
        let long = latencies
            .iter()
            .filter(|took| **took >= Duration::from_millis(240));
        assert!(long.count() >= 25, "{latencies:?}");
    }

    #[tokio::test]
    async fn drive_beyond_the_in_flight_limit_reports_missed_operations() {
        let work = stall(10).await;
        assert_eq!(work.latencies.lock().expect("no panic").len(), 10);
        assert_eq!(*work.missed.lock().expect("no panic"), 40);
    }
}
