//! Threads for calls that have no timeout of their own.
//!
//! A caller waits no longer than its deadline, whatever its thread is doing. A stuck thread is
//! neither replaced nor waited for, so there are never more threads than sessions. When all are
//! stuck, new callers get an error at once instead of waiting. When the pool is dropped, all
//! threads but the stuck ones have left the module.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use chancery_base::environment;
use tokio::sync::oneshot;

use super::queue::{Lane, Queue, Refused};
use crate::error::SignerError;
use crate::lock;

/// Assumed duration of a call before any was measured, in microseconds.
const CALL_US: u64 = 1_000;
/// A new measurement counts as one in this many for the average.
const CALLS_WEIGHED: u64 = 16;
/// Maximum of the time after which a refused caller is told to retry.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How long dropping the pool waits for threads that are not stuck.
const END_SECONDS_MAX: u64 = 2;

type Job<W> = Box<dyn FnOnce(&mut W) + Send>;

/// A fixed number of threads, each with its own `W`, that serve one queue.
#[derive(Debug)]
pub(super) struct Pool<W> {
    shared: Arc<Shared<W>>,
}

struct Shared<W> {
    queue: Queue<Job<W>>,
    workers: u32,
    /// Average duration of recent calls, in microseconds.
    call_us: AtomicU64,
    /// The calls that threads are in, also those whose callers have left.
    running: Mutex<Vec<Running>>,
    /// Threads that still have their worker.
    alive: Mutex<i64>,
    ended: Condvar,
}

/// Subtracts an ending thread from `alive`, after its worker is dropped.
struct Ending<W>(Arc<Shared<W>>);

impl<W> Drop for Ending<W> {
    fn drop(&mut self) {
        *lock(&self.0.alive) -= 1;
        self.0.ended.notify_all();
    }
}

impl<W> Shared<W> {
    /// Threads in a call whose deadline has passed.
    fn stuck(&self) -> u32 {
        let now = environment::instant();
        let count = lock(&self.running)
            .iter()
            .filter(|call| call.queued + call.limit <= now)
            .count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    /// Age of the oldest call that has spent its whole time limit in the module.
    fn hanging(&self) -> Option<Duration> {
        let now = environment::instant();
        let overdue = |call: &Running| {
            Some(now.saturating_duration_since(call.began)).filter(|age| *age >= call.limit)
        };
        lock(&self.running).iter().filter_map(overdue).max()
    }

    /// Updates the average with a new measurement. Threads that do this at once may lose one: it is
    /// only an estimate.
    fn measured(&self, took: Duration) {
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let before = self.call_us.load(Ordering::Relaxed);
        let now = before - before / CALLS_WEIGHED + took / CALLS_WEIGHED;
        self.call_us.store(now.max(1), Ordering::Relaxed);
    }

    /// When this many queued calls will be done.
    fn done_after(&self, queued: usize) -> Duration {
        let queued = u64::try_from(queued).unwrap_or(u64::MAX);
        let each = self.call_us.load(Ordering::Relaxed);
        let us = queued.saturating_mul(each) / u64::from(self.workers.max(1));
        Duration::from_micros(us).clamp(Duration::from_millis(1), RETRY_MAX)
    }
}

impl<W> std::fmt::Debug for Shared<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared")
            .field("workers", &self.workers)
            .finish_non_exhaustive()
    }
}

/// Current load of the threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) workers: u32,
    pub(super) idle: u32,
    pub(super) stuck: u32,
    pub(super) queued: u32,
    pub(super) hanging: Option<Duration>,
}

/// A call that a thread is in.
struct Running {
    thread: thread::ThreadId,
    queued: Instant,
    began: Instant,
    limit: Duration,
}

impl<W: Send + 'static> Pool<W> {
    /// Starts one thread for each worker.
    pub(super) fn start(
        name: &str,
        workers: Vec<W>,
        queue_max: usize,
    ) -> Result<Self, SignerError> {
        let count = u32::try_from(workers.len()).unwrap_or(u32::MAX);
        let queue = Queue::new(queue_max);
        let shared = Arc::new(Shared {
            queue,
            workers: count,
            call_us: AtomicU64::new(CALL_US),
            running: Mutex::default(),
            alive: Mutex::default(),
            ended: Condvar::new(),
        });
        // Created first, so that an error below closes the queue and ends the threads that were
        // started.
        let pool = Self {
            shared: Arc::clone(&shared),
        };
        for (n, worker) in workers.into_iter().enumerate() {
            let shared = Arc::clone(&shared);
            *lock(&shared.alive) += 1;
            let ending = Ending(Arc::clone(&shared));
            spawn(format!("{name}-{n}"), move || {
                let _ending = ending;
                let mut worker = worker;
                while let Some(job) = shared.queue.pop() {
                    job(&mut worker);
                }
            })?;
        }
        Ok(pool)
    }

    /// A handle that does not keep the threads running.
    pub(super) fn caller(&self) -> PoolHandle<W> {
        PoolHandle(Arc::clone(&self.shared))
    }

    /// See [`PoolHandle::run`].
    pub(super) async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        after: Duration,
        work: impl FnOnce(&mut W) -> Result<T, SignerError> + Send + 'static,
    ) -> Result<T, SignerError> {
        self.caller().run(lane, after, work).await
    }

    pub(super) fn load(&self) -> Load {
        let (queued, idle) = self.shared.queue.load();
        let small = |count| u32::try_from(count).unwrap_or(u32::MAX);
        Load {
            workers: self.shared.workers,
            idle: small(idle),
            stuck: self.shared.stuck(),
            hanging: self.shared.hanging(),
            queued: small(queued),
        }
    }
}

/// A handle to a pool, usable for as long as the pool exists.
pub(super) struct PoolHandle<W>(Arc<Shared<W>>);

impl<W: Send + 'static> PoolHandle<W> {
    /// Whether the pool is gone.
    pub(super) fn is_closed(&self) -> bool {
        self.0.queue.is_closed()
    }

    /// Runs `work` on one of the threads.
    ///
    /// If the caller gives up before the call has begun, it is not made. A call that has begun
    /// continues.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        lane: Lane,
        after: Duration,
        work: impl FnOnce(&mut W) -> Result<T, SignerError> + Send + 'static,
    ) -> Result<T, SignerError> {
        let shared = &self.0;
        if shared.stuck() >= shared.workers {
            return Err(SignerError::Stalled {
                sessions: shared.workers,
            });
        }
        let (reply, answer) = oneshot::channel();
        let job = {
            let (shared, queued) = (Arc::clone(shared), environment::instant());
            Box::new(move |worker: &mut W| {
                if reply.is_closed() {
                    return;
                }
                let (thread, began) = (thread::current().id(), environment::instant());
                lock(&shared.running).push(Running {
                    thread,
                    queued,
                    began,
                    limit: after,
                });
                let outcome = work(worker);
                lock(&shared.running).retain(|call| call.thread != thread);
                shared.measured(environment::instant().saturating_duration_since(began));
                // If the caller has given up, the result is dropped.
                let _ = reply.send(outcome);
            })
        };
        shared
            .queue
            .push(lane, job)
            .map_err(|refused| match refused {
                Refused::Closed => SignerError::Closed,
                Refused::Full { queued } => SignerError::Busy {
                    retry_after: shared.done_after(queued),
                },
            })?;
        match tokio::time::timeout(after, answer).await {
            Ok(Ok(outcome)) => outcome,
            // The job was dropped before it ran.
            Ok(Err(_)) => Err(SignerError::Closed),
            Err(_) => Err(SignerError::Deadline { after }),
        }
    }
}

impl<W> Drop for Pool<W> {
    /// Waits for a bounded time. If the process exits while a thread closes its session, the
    /// module's destructors free memory that the thread still uses; this has crashed SoftHSM.
    fn drop(&mut self) {
        let shared = &self.shared;
        shared.queue.close();
        let limit = Duration::from_secs(END_SECONDS_MAX);
        let is_leaving = |alive: &mut i64| *alive > i64::from(shared.stuck());
        drop(
            shared
                .ended
                .wait_timeout_while(lock(&shared.alive), limit, is_leaving),
        );
    }
}

/// Starts a thread that is never joined: it ends with its queue, or hangs in a module.
pub(super) fn spawn(name: String, body: impl FnOnce() + Send + 'static) -> Result<(), SignerError> {
    let spawned = thread::Builder::new().name(name).spawn(body);
    spawned
        .map(drop)
        .map_err(|error| SignerError::Thread { kind: error.kind() })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    use super::*;

    const LONG: Duration = Duration::from_secs(30);
    const SHORT: Duration = Duration::from_millis(20);

    fn pool(workers: usize, queue_max: usize) -> Pool<()> {
        Pool::start("test", vec![(); workers], queue_max).expect("threads")
    }

    /// A job that reports when it runs, and then hangs until told to end.
    fn hanging() -> (
        impl FnOnce(&mut ()) -> Result<(), SignerError> + Send + 'static,
        Receiver<()>,
        SyncSender<()>,
    ) {
        let (began_in, began) = sync_channel(1);
        let (end, end_out) = sync_channel(1);
        let job = move |_: &mut ()| {
            began_in.send(()).expect("the test waits for it");
            let _ = end_out.recv();
            Ok(())
        };
        (job, began, end)
    }

    async fn eventually(what: &str, condition: impl Fn() -> bool) {
        let wait = async {
            while !condition() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(LONG, wait)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting for: {what}"));
    }

    #[tokio::test]
    async fn run_hanging_call_times_out_and_thread_is_reused() {
        let pool = pool(1, 8);
        let (job, began, end) = hanging();
        let outcome = pool.run(Lane::Listing, SHORT, job).await;
        assert_eq!(outcome, Err(SignerError::Deadline { after: SHORT }));
        began.recv_timeout(LONG).expect("the job started");

        assert_eq!(pool.load().stuck, 1);
        let refused = pool.run(Lane::Listing, LONG, |_| Ok(())).await;
        assert_eq!(refused, Err(SignerError::Stalled { sessions: 1 }));

        end.send(()).expect("the job still waits");
        eventually("the thread is free", || pool.load().stuck == 0).await;
        assert_eq!(pool.run(Lane::Listing, LONG, |_| Ok(7)).await, Ok(7));
    }

    #[tokio::test]
    async fn load_hanging_call_of_a_cancelled_caller_is_reported() {
        let pool = pool(2, 8);
        let (job, began, end) = hanging();
        tokio::select! {
            biased;
            _ = pool.run(Lane::Listing, SHORT, job) => panic!("the job hangs"),
            () = async { began.recv_timeout(LONG).expect("the job started") } => {}
        }
        eventually("the call is overdue", || pool.load().hanging.is_some()).await;
        assert_eq!(pool.load().stuck, 1);
        end.send(()).expect("the job still waits");
        eventually("the call has ended", || pool.load().hanging.is_none()).await;
    }

    #[tokio::test]
    async fn run_full_queue_refuses_and_abandoned_calls_never_begin() {
        let pool = Arc::new(pool(1, 1));
        let (job, began, end) = hanging();
        let first = {
            let pool = Arc::clone(&pool);
            tokio::spawn(async move { pool.run(Lane::Listing, LONG, job).await })
        };
        eventually("the first runs", || began.try_recv().is_ok()).await;

        let (never, never_out) = sync_channel::<()>(1);
        let second = {
            let pool = Arc::clone(&pool);
            tokio::spawn(async move {
                let job = move |_: &mut ()| {
                    let _ = never.send(());
                    Ok(())
                };
                pool.run(Lane::Listing, LONG, job).await
            })
        };
        eventually("the second waits", || pool.load().queued == 1).await;
        // One job is queued, and its duration is still the assumed one.
        let retry_after = Duration::from_micros(CALL_US);
        assert_eq!(
            pool.run(Lane::Listing, LONG, |_| Ok(())).await,
            Err(SignerError::Busy { retry_after })
        );

        second.abort();
        assert!(second.await.expect_err("aborted").is_cancelled());
        end.send(()).expect("the job still waits");
        assert_eq!(first.await.expect("joins"), Ok(()));
        eventually("the queue is empty", || pool.load().queued == 0).await;
        // The sender was dropped with the job, which never ran.
        assert!(never_out.recv_timeout(LONG).is_err());
    }

    #[tokio::test]
    async fn run_full_queue_reports_when_to_retry() {
        let pool = pool(4, 8);
        let slow = Duration::from_millis(80);
        for _ in 0..200 {
            pool.shared.measured(slow);
        }
        let told = pool.shared.done_after(100);
        let fair = slow * 100 / 4;
        assert!(told > fair * 9 / 10 && told <= fair, "{told:?}");
        assert_eq!(pool.shared.done_after(1_000_000), RETRY_MAX);
        assert_eq!(pool.shared.done_after(0), Duration::from_millis(1));
    }

    #[tokio::test]
    async fn drop_pool_fails_queued_calls() {
        let pool = pool(1, 8);
        let (job, began, end) = hanging();
        let hung = pool.run(Lane::Listing, SHORT, job).await;
        assert!(hung.is_err() && began.recv_timeout(LONG).is_ok());
        let shared = Arc::clone(&pool.shared);
        let (reply, answer) = oneshot::channel::<()>();
        let waiting: Job<()> = Box::new(move |()| drop(reply));
        shared.queue.push(Lane::Listing, waiting).expect("room");
        drop(pool);
        assert!(answer.await.is_err());
        end.send(()).expect("the job still waits");
    }

    #[tokio::test]
    async fn drop_pool_drops_its_workers() {
        let worker = Arc::new(());
        let pool = Pool::start("test", vec![Arc::clone(&worker); 8], 8).expect("threads");
        assert_eq!(Arc::strong_count(&worker), 9);
        drop(pool);
        assert_eq!(Arc::strong_count(&worker), 1);
    }
}
