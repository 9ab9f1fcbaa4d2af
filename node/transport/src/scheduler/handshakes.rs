//! Lets calls run between TLS handshakes.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use super::slot_queue::{Priority, Slot, SlotQueue};

/// How often one handshake may continue. It needs a handful: a client that sends single bytes
/// would always run before handshakes that have not started.
const STEPS_MAX: usize = 64;

/// The client took longer than its time limit.
#[derive(Debug)]
pub(crate) struct TimedOut;

/// Runs as many handshakes at a time as the runtime has threads. The others wait in a queue.
#[derive(Debug)]
pub(crate) struct HandshakeScheduler(SlotQueue);

impl HandshakeScheduler {
    /// For the current runtime.
    pub(crate) fn new() -> Self {
        Self(SlotQueue::new(Handle::current().metrics().num_workers()))
    }

    /// Waits until a new handshake may start.
    pub(crate) async fn start(&self) -> Slot {
        self.0.acquire(Priority::New).await
    }

    /// Runs `handshake`. It starts with `slot`, gives it up while it waits for the client, and
    /// waits for another one to continue. `time_limit` counts only the time in which it waits
    /// for the client.
    ///
    /// # Errors
    /// [`TimedOut`].
    pub(crate) async fn run<F: Future>(
        &self,
        mut slot: Slot,
        handshake: F,
        mut time_limit: Duration,
    ) -> Result<F::Output, TimedOut> {
        let mut handshake = pin!(handshake);
        for _ in 0..STEPS_MAX {
            let_ready_tasks_run().await;
            let step = poll_fn(|context| Poll::Ready(handshake.as_mut().poll(context))).await;
            drop(slot);
            if let Poll::Ready(output) = step {
                return Ok(output);
            }
            // Either the client or the timeout wakes the task: the clock tells which.
            let started = Instant::now();
            let _ = timeout(time_limit, next_wakeup()).await;
            time_limit = time_limit.saturating_sub(started.elapsed());
            if time_limit.is_zero() {
                break;
            }
            slot = self.0.acquire(Priority::Started).await;
        }
        Err(TimedOut)
    }
}

/// Moves this task behind those that are ready now. `tokio::task::yield_now` would wait until
/// no task is ready, which may never happen.
async fn let_ready_tasks_run() {
    poll_fn(|context| {
        context.waker().wake_by_ref();
        Poll::Ready(())
    })
    .await;
    next_wakeup().await;
}

/// Resolves when the task is woken next, by whatever a future polled in this task waits for.
async fn next_wakeup() {
    let mut is_woken = false;
    poll_fn(|_| {
        if is_woken {
            return Poll::Ready(());
        }
        is_woken = true;
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const HANDSHAKES: usize = 50;
    const STEPS: usize = 3;
    const TIME_LIMIT: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn run_many_handshakes_calls_wait_for_one_at_most() {
        let scheduler = Arc::new(HandshakeScheduler::new());
        let steps = Arc::new(AtomicUsize::new(0));
        let handshakes: Vec<_> = (0..HANDSHAKES)
            .map(|_| {
                let (scheduler, steps) = (scheduler.clone(), steps.clone());
                tokio::spawn(async move {
                    let handshake = async {
                        for _ in 0..STEPS {
                            steps.fetch_add(1, Ordering::Relaxed);
                            // The client responds at once.
                            let_ready_tasks_run().await;
                        }
                    };
                    let slot = scheduler.start().await;
                    scheduler.run(slot, handshake, TIME_LIMIT).await.unwrap();
                })
            })
            .collect();
        let call = tokio::spawn(async move {
            let mut before = 0;
            while before < HANDSHAKES * STEPS {
                let_ready_tasks_run().await;
                let now = steps.load(Ordering::Relaxed);
                assert!(now <= before + 1, "{} at once", now - before);
                before = now;
            }
        });
        call.await.unwrap();
        for handshake in handshakes {
            handshake.await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn run_time_limit_excludes_the_wait_for_slots() {
        let scheduler = HandshakeScheduler::new();
        let client_responds = async { tokio::time::sleep(TIME_LIMIT / 2).await };
        let handshake = scheduler.run(scheduler.start().await, client_responds, TIME_LIMIT);
        let others = async {
            let slot = scheduler.start().await;
            tokio::time::sleep(3 * TIME_LIMIT).await;
            drop(slot);
        };
        let (finished, ()) = tokio::join!(handshake, others);
        finished.unwrap();

        let started = Instant::now();
        let silent_client = std::future::pending::<()>();
        let slot = scheduler.start().await;
        let result = scheduler.run(slot, silent_client, TIME_LIMIT).await;
        assert!(result.is_err() && started.elapsed() >= TIME_LIMIT);
        // It returned its slot.
        let slot = scheduler.start().await;
        scheduler.run(slot, async {}, TIME_LIMIT).await.unwrap();
    }

    #[tokio::test]
    async fn run_client_sends_single_bytes_times_out() {
        let scheduler = HandshakeScheduler::new();
        let endless = async {
            loop {
                let_ready_tasks_run().await;
            }
        };
        let slot = scheduler.start().await;
        let result: Result<(), _> = scheduler.run(slot, endless, TIME_LIMIT).await;
        assert!(result.is_err());
    }
}
