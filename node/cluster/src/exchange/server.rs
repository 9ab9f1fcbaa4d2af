//! The called side of a stream.

use std::collections::BTreeMap;

use chancery_api::chancery::peer::v1::exchange_request::Call;
use chancery_api::chancery::peer::v1::exchange_response::Answer;
use chancery_api::chancery::peer::v1::{ExchangeRequest, ExchangeResponse};
use futures::future::{AbortHandle, BoxFuture, abortable};
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use tonic::Status;

use super::{IN_PROGRESS_MAX, UNANSWERED, failure};

/// Answers the calls of one stream. It is dropped when the stream ends.
pub(crate) trait Callee: Send + 'static {
    /// The error for the caller if it is no member now.
    fn refusal(&self) -> Option<Status>;

    /// Checks and answers one call.
    fn answer(&self, call: Call) -> BoxFuture<'static, Result<Answer, Status>>;
}

/// The answers to the `requests`. They end with the requests. After `leaving`, and after a refusal of
/// the caller, they end as soon as no call is in progress.
pub(crate) fn answers(
    callee: impl Callee,
    requests: BoxStream<'static, Result<ExchangeRequest, Status>>,
    leaving: BoxFuture<'static, ()>,
) -> BoxStream<'static, Result<ExchangeResponse, Status>> {
    let calls = Calls {
        callee,
        requests,
        leaving,
        is_ending: false,
        in_progress: FuturesUnordered::new(),
        cancels: BTreeMap::new(),
    };
    let answers = futures::stream::unfold(Box::new(calls), |mut calls| async move {
        let answer = calls.next_answer().await?;
        Some((Ok(answer), calls))
    });
    answers.boxed()
}

struct Calls<C> {
    callee: C,
    requests: BoxStream<'static, Result<ExchangeRequest, Status>>,
    leaving: BoxFuture<'static, ()>,
    is_ending: bool,
    /// Each returns its id, and its answer unless it was cancelled.
    in_progress: FuturesUnordered<BoxFuture<'static, (u64, Option<Answer>)>>,
    cancels: BTreeMap<u64, AbortHandle>,
}

impl<C: Callee> Calls<C> {
    async fn next_answer(&mut self) -> Option<ExchangeResponse> {
        while !(self.is_ending && self.in_progress.is_empty()) {
            let (id, answer) = tokio::select! {
                biased;
                // First, so that a node that was suspended does not begin calls that were cancelled since.
                request = self.requests.next() => {
                    let ExchangeRequest { id, call } = request?.ok()?;
                    (id, self.begin(id, call).err().map(|status| failure(&status)))
                }
                Some((id, answer)) = self.in_progress.next() => {
                    self.cancels.remove(&id);
                    (id, answer)
                }
                () = &mut self.leaving, if !self.is_ending => {
                    self.is_ending = true;
                    continue;
                }
            };
            if id != UNANSWERED && answer.is_some() {
                return Some(ExchangeResponse { id, answer });
            }
        }
        None
    }

    fn begin(&mut self, id: u64, call: Option<Call>) -> Result<(), Status> {
        if let Some(Call::Cancel(_)) = call {
            if let Some(call) = self.cancels.remove(&id) {
                call.abort();
            }
            return Ok(());
        }
        if let Some(status) = self.callee.refusal() {
            self.is_ending = true;
            return Err(status);
        }
        let call = call.ok_or_else(|| Status::unimplemented("this node does not know the call"))?;
        if self.in_progress.len() >= IN_PROGRESS_MAX {
            return Err(Status::unavailable(format!(
                "more than {IN_PROGRESS_MAX} calls of one stream are in progress"
            )));
        }
        let (call, cancel) = abortable(self.callee.answer(call));
        self.cancels.insert(id, cancel);
        let answered = call.map(move |result| {
            let answer = result.ok().map(|done| done.unwrap_or_else(|e| failure(&e)));
            (id, answer)
        });
        self.in_progress.push(answered.boxed());
        Ok(())
    }
}
