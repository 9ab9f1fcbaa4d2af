//! Runs the calls of a connection in the task of the connection.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use chancery_base::environment::Stopwatch;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use futures::task::AtomicWaker;
use tokio::io::AsyncWrite;
use tokio::task::coop::has_budget_remaining;
use tokio::task::{Id, try_id};

use super::WriteBuffer;

/// How often a task that wakes itself is polled again before other tasks run.
const POLLS_MAX: usize = 16;
/// A response waits at most this long, and one poll, for the responses of other calls: some
/// keys need milliseconds for a signature.
const WRITE_DELAY_MAX: Duration = Duration::from_millis(1);

/// The executor to which hyper gives the calls of one connection.
#[derive(Clone)]
pub(crate) struct CallExecutor {
    /// Most calls that run in the connection's task.
    in_task_max: usize,
    started: Arc<Mutex<StartedCalls>>,
}

#[derive(Default)]
struct StartedCalls {
    /// The connection's task.
    task: Option<Id>,
    /// Calls that the connection's task has not taken yet.
    new: Vec<BoxFuture<'static, ()>>,
    /// Calls in the connection's task, including the new ones.
    in_task: usize,
}

impl CallExecutor {
    /// At most `in_task_max` calls at a time run in the connection's task.
    pub(crate) fn new(in_task_max: usize) -> Self {
        Self {
            in_task_max,
            started: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, StartedCalls> {
        self.started.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        let mut started = self.lock();
        // A call that another task starts would not run until something wakes the connection.
        if started.in_task < self.in_task_max && started.task == try_id() {
            started.in_task += 1;
            // As with tokio's tasks, a panic ends only its own call, also while it is dropped.
            #[expect(
                clippy::redundant_async_block,
                reason = "dropped inside `catch_unwind`"
            )]
            let call = async move { call.await };
            let call = AssertUnwindSafe(call).catch_unwind().map(|_| ());
            started.new.push(call.boxed());
        } else {
            drop(started);
            tokio::spawn(call);
        }
    }
}

/// An HTTP/2 connection and its calls as one future. It ends with the connection.
pub(crate) struct ConnectionTask<C, I> {
    connection: C,
    output: WriteBuffer<I>,
    executor: CallExecutor,
    calls: FuturesUnordered<BoxFuture<'static, ()>>,
    wakeups: Arc<ConnectionWakeups>,
}

impl<C: Future + Unpin, I: AsyncWrite + Unpin> ConnectionTask<C, I> {
    /// `connection` writes to `output` and starts its calls on `executor`.
    pub(crate) fn new(connection: C, executor: CallExecutor, output: WriteBuffer<I>) -> Self {
        Self {
            connection,
            output,
            executor,
            calls: FuturesUnordered::new(),
            wakeups: Arc::new(ConnectionWakeups {
                is_woken: true.into(),
                task: Arc::default(),
            }),
        }
    }

    /// The connection without its calls.
    pub(crate) fn connection(&mut self) -> &mut C {
        // The caller may give it work.
        self.wakeups.is_woken.store(true, Ordering::SeqCst);
        &mut self.connection
    }

    /// Polls the calls that were woken and those that are new.
    fn poll_calls(&mut self, context: &mut Context<'_>) {
        loop {
            self.calls.extend(self.executor.lock().new.drain(..));
            match self.calls.poll_next_unpin(context) {
                Poll::Ready(Some(())) => self.executor.lock().in_task -= 1,
                // A call may have started another one.
                Poll::Ready(None) | Poll::Pending if !self.executor.lock().new.is_empty() => {}
                Poll::Ready(None) | Poll::Pending => return,
            }
        }
    }
}

impl<C: Future + Unpin, I: AsyncWrite + Unpin> Future for ConnectionTask<C, I> {
    type Output = C::Output;

    /// Polls connection and calls until none of them was woken, then sends what they wrote.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<C::Output> {
        let this = &mut *self;
        let wakeups = Arc::clone(&this.wakeups.task);
        let calls_waker = Waker::from(Arc::clone(&wakeups));
        let waker = Waker::from(Arc::clone(&this.wakeups));
        let mut inner = Context::from_waker(&waker);
        wakeups.task.register(context.waker());
        this.executor.lock().task = try_id();
        let mut since_sent = Stopwatch::start();
        for _ in 0..POLLS_MAX {
            wakeups.start_polling();
            if this.wakeups.is_woken.swap(false, Ordering::SeqCst)
                && let Poll::Ready(ended) = this.connection.poll_unpin(&mut inner)
            {
                return Poll::Ready(ended);
            }
            if since_sent.elapsed() > WRITE_DELAY_MAX {
                this.output.send(&mut inner);
                since_sent = Stopwatch::start();
            }
            this.poll_calls(&mut Context::from_waker(&calls_waker));
            if wakeups.stop_polling() {
                // If the socket is full, it wakes the task when it can take more.
                this.output.send(&mut inner);
                return Poll::Pending;
            }
            // Without tokio's budget, sockets and channels return `Pending` although they are
            // ready.
            if !has_budget_remaining() {
                break;
            }
        }
        this.output.send(&mut inner);
        // The wake-ups since the last `start_polling` have not woken the task itself.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<C, I> Drop for ConnectionTask<C, I> {
    /// A connection may end while it starts calls. These own their executor, which owns them:
    /// without this they would never be freed.
    fn drop(&mut self) {
        let mut started = self.executor.lock();
        started.in_task = usize::MAX;
        let new = std::mem::take(&mut started.new);
        drop(started);
        drop(new);
    }
}

/// The waker of the connection and its socket. A call that continues does not need to poll them.
struct ConnectionWakeups {
    is_woken: AtomicBool,
    task: Arc<Wakeups>,
}

impl Wake for ConnectionWakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}

/// Wakes the task only if it is not being polled. While it is, a wake-up makes it poll
/// everything again: if it woke itself, tokio would also wake another thread to share the
/// work.
#[derive(Default)]
struct Wakeups {
    state: AtomicU8,
    task: AtomicWaker,
}

/// The task is not being polled: a wake-up wakes it.
const IDLE: u8 = 0;
/// The task is being polled.
const POLLING: u8 = 1;
/// The task is being polled, and something was woken that it may have polled before.
const WOKEN: u8 = 2;

impl Wakeups {
    /// What was woken until now is polled after this.
    fn start_polling(&self) {
        // A swap, so that this thread sees what the others did before they woke the task.
        self.state.swap(POLLING, Ordering::SeqCst);
    }

    /// Whether nothing was woken since [`Self::start_polling`]. If so, the task is idle now.
    fn stop_polling(&self) -> bool {
        let stopped =
            self.state
                .compare_exchange(POLLING, IDLE, Ordering::SeqCst, Ordering::SeqCst);
        stopped.is_ok()
    }
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::SeqCst) == IDLE {
            self.task.wake();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use hyper::rt::Executor as _;
    use tokio::sync::{mpsc, oneshot};
    use tokio::task;

    use super::*;

    const IN_TASK_MAX: usize = 2;

    /// A connection that starts these calls and ends when all have ended.
    fn connection_with(calls: Vec<BoxFuture<'static, ()>>) -> impl Future<Output = ()> + Send {
        let executor = CallExecutor::new(IN_TASK_MAX);
        let starts = executor.clone();
        let connection = async move {
            let (running, mut all_ended) = mpsc::channel::<()>(1);
            for call in calls {
                let running = running.clone();
                starts.execute(async move {
                    let _running = running;
                    call.await;
                });
            }
            drop(running);
            all_ended.recv().await;
        };
        ConnectionTask::new(
            connection.boxed(),
            executor,
            WriteBuffer::new(tokio::io::empty()),
        )
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn execute_above_limit_uses_separate_tasks() {
        let (sender, mut task_ids) = mpsc::channel(IN_TASK_MAX + 3);
        let (open, opened) = tokio::sync::watch::channel(false);
        let call = |_| {
            let (sender, mut opened) = (sender.clone(), opened.clone());
            async move {
                sender.send(task::id()).await.unwrap();
                opened.wait_for(|open| *open).await.unwrap();
            }
            .boxed()
        };
        let connection = tokio::spawn(connection_with((0..IN_TASK_MAX + 3).map(call).collect()));
        let mut in_task = 0;
        for _ in 0..IN_TASK_MAX + 3 {
            in_task += usize::from(task_ids.recv().await.unwrap() == connection.id());
        }
        assert_eq!(in_task, IN_TASK_MAX);
        // They are woken from another thread.
        open.send(true).unwrap();
        connection.await.unwrap();
    }

    #[tokio::test]
    async fn drop_frees_calls_that_were_just_started() {
        let executor = CallExecutor::new(IN_TASK_MAX);
        let (starts, held) = (executor.clone(), Arc::new(()));
        let left = Arc::downgrade(&held);
        let connection = async move {
            // It owns its executor, as hyper's calls do.
            let call = (starts.clone(), held);
            starts.execute(async move {
                let _call = call;
                std::future::pending().await
            });
        };
        tokio::spawn(ConnectionTask::new(
            connection.boxed(),
            executor,
            WriteBuffer::new(tokio::io::empty()),
        ))
        .await
        .unwrap();
        assert!(left.upgrade().is_none());
    }

    #[tokio::test]
    async fn execute_from_another_task_uses_a_separate_task() {
        let executor = CallExecutor::new(IN_TASK_MAX);
        let starts = executor.clone();
        let (end, ended) = oneshot::channel();
        let connection = async { ended.await.unwrap() };
        let connection = tokio::spawn(ConnectionTask::new(
            connection.boxed(),
            executor,
            WriteBuffer::new(tokio::io::empty()),
        ));
        task::yield_now().await;
        let (sender, task_id) = oneshot::channel();
        starts.execute(async { sender.send(task::id()).unwrap() });
        assert_ne!(task_id.await.unwrap(), connection.id());
        end.send(()).unwrap();
        connection.await.unwrap();
    }

    #[tokio::test]
    async fn poll_call_panics_other_calls_continue() {
        let (end, ended) = oneshot::channel();
        let panics = async { panic!("expected by this test") }.boxed();
        let other = async { ended.await.unwrap() }.boxed();
        let connection = tokio::spawn(connection_with(vec![panics, other]));
        task::yield_now().await;
        end.send(()).unwrap();
        connection.await.unwrap();
    }

    #[tokio::test]
    async fn poll_call_that_wakes_itself_lets_other_tasks_run() {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let restless = futures::future::poll_fn(move |context| {
            context.waker().wake_by_ref();
            if stopped.load(Ordering::SeqCst) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        let connection = tokio::spawn(connection_with(vec![restless.boxed()]));
        // Both tasks run on one thread.
        for _ in 0..3 {
            task::yield_now().await;
        }
        stop.store(true, Ordering::SeqCst);
        connection.await.unwrap();
    }
}
