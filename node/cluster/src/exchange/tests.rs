use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::lock;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::metadata::MetadataValue;

use super::*;
use crate::peers::{PeerError, REMOVED, understood};

/// A member that answers heartbeats at once, and proposals when its disk allows it.
struct Member {
    disk: Semaphore,
    is_caller_removed: AtomicBool,
    heartbeats: AtomicUsize,
    /// Has one more reference for each proposal in progress.
    proposals: Arc<()>,
    leaving: CancellationToken,
}

impl Callee for Arc<Member> {
    fn refusal(&self) -> Option<Status> {
        let mut status = Status::permission_denied("node 2 was removed");
        status.metadata_mut().insert(REMOVED, 2_u64.into());
        let is_removed = self.is_caller_removed.load(Ordering::Relaxed);
        is_removed.then_some(status)
    }

    fn answer(&self, call: Call) -> BoxFuture<'static, Result<Answer, Status>> {
        let member = Arc::clone(self);
        Box::pin(async move {
            if let Call::Forward(request) = call {
                let _in_progress = Arc::clone(&member.proposals);
                member.disk.acquire().await.unwrap().forget();
                return Ok(Answer::Forward(wire::ForwardResponse {
                    leader_hint: Some(request.proposals.len() as u64),
                    ..wire::ForwardResponse::default()
                }));
            }
            member.heartbeats.fetch_add(1, Ordering::Relaxed);
            Ok(Answer::Append(wire::AppendResponse::default()))
        })
    }
}

impl Member {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            disk: Semaphore::new(0),
            is_caller_removed: AtomicBool::new(false),
            heartbeats: AtomicUsize::new(0),
            proposals: Arc::default(),
            leaving: CancellationToken::new(),
        })
    }

    fn proposals_in_progress(&self) -> usize {
        Arc::strong_count(&self.proposals) - 1
    }
}

/// Returns when every other task waits: only then does the paused clock advance.
async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

async fn connected() -> (Exchange, Arc<Member>) {
    let (exchange, member) = (Exchange::default(), Member::new());
    assert!(exchange.reserve().is_none());
    exchange.keep_open(|requests| {
        let leaving = member.leaving.clone().cancelled_owned().boxed();
        let answers = answers(Arc::clone(&member), requests.map(Ok).boxed(), leaving);
        std::future::ready(Ok(answers)).boxed()
    });
    settle().await;
    (exchange, member)
}

async fn heartbeat(exchange: &Exchange) -> Result<wire::AppendResponse, PeerError> {
    let slot = exchange.reserve().unwrap();
    understood(1, slot.call(wire::AppendRequest::default()).await)
}

/// Forwards `count` proposals. The answer repeats that number.
fn forward(exchange: &Exchange, count: usize) -> tokio::task::JoinHandle<Option<u64>> {
    let call = exchange.reserve().unwrap().call(wire::ForwardRequest {
        target: None,
        proposals: vec![Vec::new(); count],
    });
    tokio::spawn(async move { call.await.ok()?.into_inner().leader_hint })
}

#[tokio::test(start_paused = true)]
async fn call_that_waits_for_the_disk_delays_no_other() {
    let (exchange, member) = connected().await;
    let (first, second) = (forward(&exchange, 1), forward(&exchange, 2));
    settle().await;
    heartbeat(&exchange).await.unwrap();
    assert_eq!(member.proposals_in_progress(), 2);
    member.disk.add_permits(2);
    assert_eq!(second.await.unwrap(), Some(2));
    assert_eq!(first.await.unwrap(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn call_that_is_dropped_is_cancelled() {
    let (exchange, member) = connected().await;
    let call = forward(&exchange, 1);
    settle().await;
    assert_eq!(member.proposals_in_progress(), 1);
    call.abort();
    settle().await;
    assert_eq!(member.proposals_in_progress(), 0);

    // The member reads the call and its cancellation together.
    assert!(heartbeat(&exchange).now_or_never().is_none());
    settle().await;
    assert_eq!(member.heartbeats.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn removed_member_gets_the_answers_in_progress_and_loses_its_stream() {
    let (exchange, member) = connected().await;
    let removal = forward(&exchange, 1);
    settle().await;
    member.is_caller_removed.store(true, Ordering::Relaxed);
    for _ in 0..2 {
        let refused = heartbeat(&exchange).await;
        assert!(matches!(refused, Err(PeerError::Removed { .. })));
    }
    assert_eq!(member.heartbeats.load(Ordering::Relaxed), 0);
    member.disk.add_permits(1);
    assert_eq!(removal.await.unwrap(), Some(1));
    settle().await;
    assert!(exchange.reserve().is_none());
}

#[tokio::test(start_paused = true)]
async fn stream_of_a_closing_connection_ends_after_its_calls() {
    let (exchange, member) = connected().await;
    let call = forward(&exchange, 1);
    settle().await;
    member.leaving.cancel();
    settle().await;
    member.disk.add_permits(1);
    assert_eq!(call.await.unwrap(), Some(1));
    settle().await;
    assert!(exchange.reserve().is_none());
}

#[tokio::test(start_paused = true)]
async fn stream_ends_with_its_last_handle() {
    let (exchange, member) = connected().await;
    drop(exchange);
    settle().await;
    assert_eq!(Arc::strong_count(&member), 1);
}

#[tokio::test(start_paused = true)]
async fn stream_that_breaks_fails_its_calls_and_opens_again() {
    let (exchange, breaks) = (Exchange::default(), CancellationToken::new());
    let kept = Mutex::new(Vec::new());
    let open = || {
        exchange.keep_open(|requests| {
            lock(&kept).push(requests);
            let broken = breaks.clone().cancelled_owned();
            let answers = broken.map(|()| Err(Status::unavailable("reset")));
            std::future::ready(Ok(answers.into_stream().boxed())).boxed()
        });
    };
    open();
    settle().await;
    open();
    assert_eq!(lock(&kept).len(), 1);
    let (answer, ()) = tokio::join!(heartbeat(&exchange), async { breaks.cancel() });
    assert!(matches!(answer, Err(PeerError::Unreachable { .. })));
    assert!(exchange.reserve().is_none());
    open();
    assert_eq!(lock(&kept).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn member_without_streams_is_asked_again_after_a_while() {
    let (exchange, mut attempts) = (Exchange::default(), 0);
    for _ in 0..8 {
        exchange.keep_open(|_| {
            attempts += 1;
            std::future::ready(Err(Status::unimplemented(""))).boxed()
        });
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(exchange.reserve().is_none());
    }
    assert_eq!(attempts, 2);
}

#[tokio::test(start_paused = true)]
async fn calls_of_one_stream_are_bounded_on_both_sides() {
    let (exchange, member) = connected().await;
    let slots = Vec::from_iter(std::iter::from_fn(|| exchange.reserve()));
    assert_eq!(slots.len(), WAITING_MAX);
    drop(slots);
    for _ in 0..=IN_PROGRESS_MAX {
        let slot = exchange.reserve().unwrap();
        slot.send(wire::ForwardRequest::default());
        settle().await;
    }
    assert_eq!(member.proposals_in_progress(), IN_PROGRESS_MAX);
    let refused = heartbeat(&exchange).await;
    assert!(matches!(refused, Err(PeerError::Unreachable { .. })));
}

#[tokio::test]
async fn answers_refuse_an_unknown_call_and_skip_an_unanswered_one() {
    let heartbeat = Some(Call::Append(wire::AppendRequest::default()));
    let requests = [(UNANSWERED, heartbeat.clone()), (1, None), (2, heartbeat)];
    let requests = requests.map(|(id, call)| Ok(wire::ExchangeRequest { id, call }));
    let requests = futures::stream::iter(requests).chain(futures::stream::pending());
    let member = Member::new();
    let leaving = std::future::ready(()).boxed();
    let answers = answers(Arc::clone(&member), requests.boxed(), leaving);
    let answers: Vec<_> = answers.map(Result::unwrap).collect().await;
    assert_eq!(Vec::from_iter(answers.iter().map(|a| a.id)), [1, 2]);
    assert!(matches!(answers[0].answer, Some(Answer::Failure(_))));
    assert_eq!(member.heartbeats.load(Ordering::Relaxed), 2);
}

#[test]
fn status_of_failure_keeps_binary_metadata_and_drops_what_is_invalid() {
    let mut sent = Status::failed_precondition("rolled back");
    let value = MetadataValue::from_bytes(&[0, 255, 10]);
    sent.metadata_mut().insert_bin("seen-bin", value.clone());
    let Answer::Failure(mut message) = failure(&sent) else {
        panic!("no failure");
    };
    let invalid = [("no name", ""), ("name", "\n")];
    let invalid = invalid.map(|(name, value)| (name.to_owned(), value.to_owned()));
    message.metadata.extend(invalid);
    let got = status_of(message);
    assert_eq!(got.code(), Code::FailedPrecondition);
    assert_eq!(got.message(), "rolled back");
    assert_eq!(got.metadata().len(), 1);
    assert_eq!(got.metadata().get_bin("seen-bin"), Some(&value));
}
