//! The caller's side of a stream.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use chancery_api::chancery::peer::v1::exchange_request::Call;
use chancery_api::chancery::peer::v1::exchange_response::Answer;
use chancery_api::chancery::peer::v1::{ExchangeRequest, ExchangeResponse};
use chancery_base::lock;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use super::{Carried, IN_PROGRESS_MAX, UNANSWERED, WAITING_MAX, status_of};

/// Time limit for opening a stream.
const OPEN_LIMIT: Duration = Duration::from_secs(5);
/// A member that has no streams is asked again after this time. It may have been upgraded.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(5);

type Answers = BoxStream<'static, Result<ExchangeResponse, Status>>;

/// The stream on one connection, whether it is open or not. Cheap to clone. The stream ends when
/// the last clone is dropped.
#[derive(Clone, Default)]
pub(crate) struct Exchange(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// `None` unless the stream is open.
    requests: Option<mpsc::Sender<ExchangeRequest>>,
    /// A task opens the stream or reads its answers.
    has_task: bool,
    unsupported_until: Option<Instant>,
    /// Ids continue from one stream to the next, so that no call gets the answer of another.
    last_id: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Result<Answer, Status>>>,
}

/// The messages to send.
pub(crate) struct Requests(mpsc::Receiver<ExchangeRequest>);

impl Stream for Requests {
    type Item = ExchangeRequest;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(cx)
    }
}

impl Exchange {
    /// Opens the stream in a task of the current runtime, unless it is open.
    pub(crate) fn keep_open(
        &self,
        open: impl FnOnce(Requests) -> BoxFuture<'static, Result<Answers, Status>>,
    ) {
        let mut state = lock(&self.0);
        let is_unsupported = state
            .unsupported_until
            .is_some_and(|at| Instant::now() < at);
        if state.has_task || is_unsupported {
            return;
        }
        state.has_task = true;
        drop(state);
        let (requests, queue) = mpsc::channel(IN_PROGRESS_MAX);
        let opening = open(Requests(queue));
        let shared = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            let why = match tokio::time::timeout(OPEN_LIMIT, opening).await {
                Ok(Ok(answers)) => deliver(&shared, requests, answers).await,
                Ok(Err(status)) => status,
                Err(_) => Status::unavailable("the stream was not opened in time"),
            };
            if let Some(shared) = shared.upgrade() {
                lock(&shared).close(&why);
            }
        });
    }

    /// Room for one call; `None` if the stream is closed or full.
    pub(crate) fn reserve(&self) -> Option<Slot> {
        let mut state = lock(&self.0);
        if state.waiting.len() >= WAITING_MAX {
            return None;
        }
        let permit = state.requests.clone()?.try_reserve_owned().ok()?;
        state.last_id += 1;
        let (id, (sender, answer)) = (state.last_id, oneshot::channel());
        state.waiting.insert(id, sender);
        let waiter = Waiter {
            exchange: self.clone(),
            id,
            is_sent: false,
        };
        Some(Slot {
            permit,
            answer,
            waiter,
        })
    }
}

impl State {
    fn close(&mut self, why: &Status) {
        (self.requests, self.has_task) = (None, false);
        if why.code() == Code::Unimplemented {
            self.unsupported_until = Some(Instant::now() + UNSUPPORTED_FOR);
        }
        for caller in std::mem::take(&mut self.waiting).into_values() {
            // The caller may have stopped waiting.
            let _ = caller.send(Err(why.clone()));
        }
    }
}

/// Lets callers use the stream, and passes their answers on. Returns why the stream has ended.
async fn deliver(
    shared: &Weak<Mutex<State>>,
    requests: mpsc::Sender<ExchangeRequest>,
    mut answers: Answers,
) -> Status {
    match shared.upgrade() {
        Some(shared) => lock(&shared).requests = Some(requests),
        None => return ended(),
    }
    loop {
        let ExchangeResponse { id, answer } = match answers.next().await {
            Some(Ok(response)) => response,
            Some(Err(status)) => return status,
            None => return ended(),
        };
        let Some(shared) = shared.upgrade() else {
            return ended();
        };
        let caller = lock(&shared).waiting.remove(&id);
        if let Some(caller) = caller {
            // The caller may have stopped waiting.
            let _ = caller.send(match answer {
                Some(Answer::Failure(failure)) => Err(status_of(failure)),
                answer => answer.ok_or_else(wrong_kind),
            });
        }
    }
}

fn ended() -> Status {
    Status::unavailable("the stream ended before the answer")
}

fn wrong_kind() -> Status {
    Status::internal("the answer is not of the kind of its call")
}

/// Room for one call on an open stream.
pub(crate) struct Slot {
    permit: mpsc::OwnedPermit<ExchangeRequest>,
    answer: oneshot::Receiver<Result<Answer, Status>>,
    waiter: Waiter,
}

impl Slot {
    /// Sends the request and waits for its answer, without a time limit.
    pub(crate) async fn call<M: Carried>(
        self,
        request: M,
    ) -> Result<Response<M::Response>, Status> {
        let Self {
            permit,
            answer,
            mut waiter,
        } = self;
        permit.send(ExchangeRequest {
            id: waiter.id,
            call: Some(request.into_call()),
        });
        waiter.is_sent = true;
        let answer = answer.await.map_err(|_| ended())??;
        drop(waiter);
        M::response(answer)
            .map(Response::new)
            .ok_or_else(wrong_kind)
    }

    /// Sends a request that gets no answer.
    pub(crate) fn send(self, request: impl Carried) {
        self.permit.send(ExchangeRequest {
            id: UNANSWERED,
            call: Some(request.into_call()),
        });
    }
}

/// Cancels a call when it is dropped before the answer.
struct Waiter {
    exchange: Exchange,
    id: u64,
    is_sent: bool,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut state = lock(&self.exchange.0);
        if state.waiting.remove(&self.id).is_some()
            && self.is_sent
            && let Some(requests) = &state.requests
        {
            // If the queue is full, the call runs to its end, and its answer is ignored.
            let _ = requests.try_send(ExchangeRequest {
                id: self.id,
                call: Some(Call::Cancel(true)),
            });
        }
    }
}
