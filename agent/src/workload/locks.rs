//! Streams the locked and rekeyed SPIFFE IDs to workloads that verify credentials themselves.

use std::sync::Arc;

use chancery_api::chancery::workload::v1::WatchLocksResponse;
use chancery_client::locks::message;
use chancery_identity::locks::RefusedIds;
use futures::{StreamExt as _, stream};
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;

use super::grpc::{self, EncodedMessage, Methods};
use super::messages::Refusal;
use super::workloads::{Workload, Workloads};

const WATCH: &str = "/chancery.workload.v1.Locks/Watch";
/// IDs in one message. Few, since a slow reader leaves it in memory.
const PAGE_MAX: usize = 500;

/// The service `Locks`.
pub(super) struct LocksApi(pub(super) Arc<Workloads>);

impl Methods for LocksApi {
    const NAME: &'static str = "chancery.workload.v1.Locks";

    async fn call(
        self: Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        if request.uri().path() != WATCH {
            return Err(grpc::unknown_method(request.uri().path()));
        }
        let (workload, ()) = self.0.read(request).await?;
        let rate = self.0.settings.limits.rates.watch_revocations;
        self.0
            .rate_limiter
            .check(WATCH, rate, &workload.attestation.selectors)?;
        // A connection with a stream is never evicted.
        let guard = workload.slot.open_stream();
        let watcher = Watcher {
            lists: self.0.locks.subscribe(),
            before: Arc::default(),
            now: self.0.locks.current(),
            sent: Some(0),
            workloads: Arc::clone(&self.0),
            workload,
        };
        watcher.check()?;
        let messages = stream::unfold((watcher, guard), |(mut watcher, guard)| async move {
            Some((watcher.next().await, (watcher, guard)))
        });
        Ok(grpc::streaming_response(messages.boxed()))
    }
}

/// The stream of one workload. It shares the agent's lists, and has no queue.
struct Watcher {
    lists: watch::Receiver<Arc<RefusedIds>>,
    before: Arc<RefusedIds>,
    now: Arc<RefusedIds>,
    /// How many of the changes from `before` to `now` were sent; `None` after the last part.
    sent: Option<usize>,
    workloads: Arc<Workloads>,
    workload: Workload,
}

impl Watcher {
    async fn next(&mut self) -> Result<EncodedMessage, Status> {
        while self.sent.is_none() {
            let changed = self.lists.changed().await;
            changed.map_err(|_| Status::unavailable("the agent is stopping"))?;
            let next = Arc::clone(&self.lists.borrow_and_update());
            self.before = std::mem::replace(&mut self.now, next);
            self.sent = (self.before.digest() != self.now.digest()).then_some(0);
        }
        self.check()?;
        let sent = self.sent.unwrap_or(0);
        let mut rest = self.now.changes_since(&self.before).skip(sent);
        let changes = Some(message(rest.by_ref().take(PAGE_MAX)));
        let more = rest.next().is_some();
        self.sent = more.then_some(sent + PAGE_MAX);
        Ok(EncodedMessage::new(&WatchLocksResponse { changes, more }))
    }

    /// Checks that the process still runs, and may receive bundles.
    fn check(&self) -> Result<(), Status> {
        Workload::check(&self.workload.caller)?;
        let index = self.workloads.index()?;
        let may_verify = self.workloads.settings.allow_unauthenticated_verifiers
            || !index
                .all_matching(&self.workload.attestation.selectors)
                .is_empty();
        may_verify.then_some(()).ok_or_else(|| {
            self.workloads
                .refuse(&self.workload, Refusal::no_identity())
        })
    }
}
