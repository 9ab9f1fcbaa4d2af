//! `chancery.nested.v1.Nested`: a downstream cluster stays attached to this one. It reports its
//! identity and its JWT keys, and receives the trust bundle and then its changes.
//!
//! Reports are recorded in the background and only if they differ from the recorded state, or after
//! five minutes. Bundles come from this node's local state, so a change of leader or a lost quorum
//! does not interrupt a stream. A stream ends when that state is too old, when the connection
//! closes, after another node has returned, or when the caller's entry or certificate no longer
//! authorizes it. It never ends with a denial: the gate returns that when the cluster attaches again.

mod child_clusters;
mod child_report;
pub(super) mod children;
mod conditions;
pub(super) mod estate;

use chancery_raft_store::model::ChildStanding;
use std::sync::Arc;
use std::time::Duration;

use chancery_admission::call::{actor, permit};
use chancery_admission::gate::CallAuthorization;
use chancery_api::chancery::nested::v1 as api;
use chancery_api::chancery::nested::v1::nested_server::Nested;
use chancery_api::chancery::watch::v1::HeldBundles;
use chancery_base::environment::Stopwatch;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::cluster_id::check_not_retired;
use chancery_common_services::rebalance::Rebalance;
use chancery_common_services::rebalance::RebalanceTimer;
use chancery_common_services::status::refused;
use chancery_conditions::catalogue::authorities::DOWNSTREAM_NOT_RECORDED;
use chancery_grpc_service::grpc_service;
use chancery_issuance::authority::Issuer;
use chancery_raft_store::command::{Actor, Command, Outcome};
use chancery_raft_store::{Directory, Refusal};
use chancery_spire_services::bundle::own::OwnBundle;
use chancery_spire_services::bundle::own::OwnBundleCache;
use chancery_transport::Leaving;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tonic::{Request, Response, Status, Streaming};

pub(super) use self::child_clusters::ChildClusters;
use self::child_clusters::ChildStream;
use self::child_report::ChildReport;

/// Time for the cluster to send its first report.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a quorum to confirm this node's state before the first bundle.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
/// Changes of the bundle within this time are sent together.
const BATCH_WINDOW: Duration = Duration::from_millis(100);
/// How often a stream is checked if nothing changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Reports are read at most this often.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a report could not be recorded.
const RECORD_RETRY: Duration = Duration::from_secs(30);
/// The age limit of the state if `stale_issuance_limit` is lower. A node with a quorum never
/// reaches it.
const STALE_LIMIT_MIN: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct NestedService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) child_clusters: ChildClusters,
    pub(crate) own_bundle: OwnBundleCache,
    pub(crate) rebalance: Rebalance,
}

#[grpc_service]
impl Nested for NestedService {
    type AttachStream = BoxStream<'static, Result<api::AttachResponse, Status>>;

    async fn attach(
        &self,
        request: Request<Streaming<api::AttachRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let caller = permit(&request)?.downstream();
        let caller =
            caller.ok_or_else(|| Status::internal("caller is not a downstream workload"))?;
        let path = caller.path().to_owned();
        let actor = actor(&request)?;
        let authorization =
            CallAuthorization::of(&self.state, self.issuer.trust_domain(), &request)?;
        let leaving = request.extensions().get::<Leaving>().cloned();
        let mut requests = request.into_inner();
        let first = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, requests.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded(format!("no request within {FIRST_REQUEST_TIMEOUT:?}"))
        })??;
        let mut first = first.ok_or_else(|| {
            Status::invalid_argument("the stream was closed before the first request")
        })?;
        let held_bundles = first.held_bundles.take();
        let report = ChildReport::new(&path, first)?;
        let began = Stopwatch::start();
        self.state.ensure_fresh().await?;
        check_admitted(&self.state.local(), &path, &report)?;
        // Without a quorum the bundle is sent as unconfirmed.
        let is_confirmed = self.state.barrier(BARRIER_TIMEOUT).await.is_ok();
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let attachment = Attachment {
            // Subscribed before the state is read, so that no change in between is missed.
            changes: self.child_clusters.changes(),
            stream: self.child_clusters.open(&path, report.cluster_id())?,
            service: self.clone(),
            authorization,
            actor,
            leaving: leaving.unwrap_or_default(),
            rebalance: self.rebalance.timer(),
            requests,
            report,
            held_bundles,
            sent: None,
            began,
            is_confirmed,
            write: None,
            has_other_roots: false,
            record_from: Instant::now(),
            read_from: Instant::now(),
            checks,
        };
        let responses = futures::stream::try_unfold(attachment, |mut attachment| async {
            let response = attachment.next().await?;
            Ok(response.map(|response| (response, attachment)))
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

/// The stream of one downstream cluster.
struct Attachment {
    stream: ChildStream,
    changes: watch::Receiver<()>,
    service: NestedService,
    authorization: CallAuthorization,
    actor: Actor,
    leaving: Leaving,
    rebalance: RebalanceTimer,
    requests: Streaming<api::AttachRequest>,
    report: ChildReport,
    /// The bundle that the cluster had when it attached; `None` if it does not understand changes.
    held_bundles: Option<HeldBundles>,
    /// The last bundle that the cluster received.
    sent: Option<Arc<OwnBundle>>,
    began: Stopwatch,
    /// A quorum has confirmed this node's state since the stream began.
    is_confirmed: bool,
    /// The report that is being written to the log.
    write: Option<BoxFuture<'static, Result<Outcome, Status>>>,
    /// The cluster has reported other roots since the last write. `taint` waits for that record.
    has_other_roots: bool,
    /// No other report is written before this time.
    record_from: Instant,
    /// No request is read before this time.
    read_from: Instant,
    checks: Interval,
}

impl Attachment {
    /// The next response; `None` if the cluster has disconnected.
    async fn next(&mut self) -> Result<Option<api::AttachResponse>, Status> {
        loop {
            let must_be_recorded = self.check().await?;
            if let Some(response) = self.bundle() {
                return Ok(Some(response));
            }
            let may_write = self.has_other_roots || self.record_from <= Instant::now();
            if must_be_recorded && self.write.is_none() && may_write {
                self.has_other_roots = false;
                self.write = Some(self.record());
            }
            tokio::select! {
                () = self.leaving.told() => {
                    return Err(Status::unavailable("this node closes the connection; attach again"));
                }
                () = self.rebalance.expired() => return Err(rebalanced()),
                changed = self.changes.changed() => {
                    changed.map_err(|_| Status::unavailable("this node is shutting down; attach to another node"))?;
                    tokio::time::sleep(BATCH_WINDOW).await;
                }
                _ = self.checks.tick() => {}
                outcome = finished(&mut self.write) => self.recorded(outcome),
                request = next_request(&mut self.requests, self.read_from) => match request {
                    Ok(Some(request)) => {
                        let next = self.report.next(request)?;
                        self.has_other_roots |= !next.has_same_roots(&self.report);
                        self.report = next;
                        self.read_from = Instant::now() + READ_INTERVAL;
                    }
                    Ok(None) | Err(_) => return Ok(None),
                },
            }
        }
    }

    /// Checks that the caller is still authorized; whether its report must be recorded.
    async fn check(&mut self) -> Result<bool, Status> {
        let state = &self.service.state;
        let limit = state.stale_limit().max(STALE_LIMIT_MIN);
        if state.age().is_none_or(|age| age >= limit) {
            return Err(Status::unavailable(
                "no quorum has confirmed the state of this node for too long; attach to another node",
            ));
        }
        let own_ms = state.consensus().clock().now_unix_ms();
        let node_id = state.consensus().me();
        let read = |directory: &Directory| {
            // The cluster clock, as it will be when the command is applied.
            let now = own_ms.max(directory.cluster().clock_ms).div_euclid(1000);
            check_admitted(directory, self.stream.path(), &self.report)
                .is_ok()
                .then(|| self.report.must_be_recorded(directory, node_id, now))
        };
        let checked = self.authorization.read(read).await.ok().flatten();
        checked.ok_or_else(|| {
            Status::unavailable("the caller's authorization has changed; attach again")
        })
    }

    /// The bundle, if it has changed or was confirmed since it was last sent.
    fn bundle(&mut self) -> Option<api::AttachResponse> {
        let age = self.service.state.age();
        let is_newly_confirmed =
            !self.is_confirmed && age.is_some_and(|age| age < self.began.elapsed());
        self.is_confirmed |= is_newly_confirmed;
        let own = self.service.own_bundle.current()?;
        let sent = self.sent.replace(Arc::clone(&own));
        if !is_newly_confirmed && sent.as_ref().is_some_and(|sent| sent.is_same(&own)) {
            return None;
        }
        let before = self.held_bundles.as_ref().and_then(|held| {
            let is_held = held.digests.iter().any(|d| d == own.version.digest());
            sent.as_ref().or(is_held.then_some(&own))
        });
        Some(api::AttachResponse {
            bundle: before.is_none().then(|| own.version.message().clone()),
            bundle_change: before.map(|before| own.change_since(before)),
            confirmed: Some(self.is_confirmed),
            stolen_root_ids: self.service.state.local().stolen_roots().cloned().collect(),
        })
    }

    fn record(&self) -> BoxFuture<'static, Result<Outcome, Status>> {
        let (state, actor) = (self.service.state.clone(), self.actor.clone());
        let own_ms = state.consensus().clock().now_unix_ms();
        let command = {
            let directory = state.local();
            let now = own_ms.max(directory.cluster().clock_ms).div_euclid(1000);
            self.report.command(&directory, state.consensus().me(), now)
        };
        Box::pin(async move { state.write(&actor, Command::NoteChild(command)).await })
    }

    fn recorded(&mut self, outcome: Result<Outcome, Status>) {
        self.write = None;
        // If this node's clock is ahead of the cluster clock, the report would seem due again at
        // once.
        self.record_from = Instant::now() + CHECK_INTERVAL;
        let (path, cluster) = (self.stream.path(), self.report.cluster_id());
        match outcome.map(Outcome::accepted) {
            Ok(Ok(outcome)) => {
                for key in &outcome.pruned {
                    let kid = &key.id;
                    tracing::info!(path, cluster, kid, "Downstream cluster dropped a JWT key");
                }
                return;
            }
            // Its entry was deleted; the next check ends the stream.
            Ok(Err(Refusal::NotFound)) => {}
            Ok(Err(refusal)) => {
                let why = refused(refusal, "downstream cluster");
                let why = why.message();
                tracing::warn!(path, cluster, why, "Downstream cluster was not recorded");
                let cause =
                    format!("downstream cluster {cluster} ({path}) was not recorded: {why}");
                DOWNSTREAM_NOT_RECORDED.note(cluster, cause);
            }
            Err(error) => {
                let why = error.message();
                tracing::debug!(
                    path,
                    cluster,
                    why,
                    "downstream cluster was not recorded; this is retried"
                );
            }
        }
        self.record_from = Instant::now() + RECORD_RETRY;
    }
}

/// Refuses a retired cluster. One that was attached by hand is retired only under its own SPIFFE ID.
fn check_admitted(directory: &Directory, path: &str, report: &ChildReport) -> Result<(), Status> {
    check_not_retired(directory, report.cluster_id(), report.past_cluster_ids())?;
    match directory
        .child(path, report.cluster_id())
        .map(|child| child.standing())
    {
        Some(ChildStanding::Retired) => Err(refused(Refusal::ClusterRetired, "cluster")),
        _ => Ok(()),
    }
}

fn rebalanced() -> Status {
    Status::unavailable("another node has become available; attach again")
}

/// Reads the next request, not before `from`.
async fn next_request(
    requests: &mut Streaming<api::AttachRequest>,
    from: Instant,
) -> Result<Option<api::AttachRequest>, Status> {
    tokio::time::sleep_until(from).await;
    requests.message().await
}

/// Waits for the write to finish; forever if there is none.
async fn finished(
    write: &mut Option<BoxFuture<'static, Result<Outcome, Status>>>,
) -> Result<Outcome, Status> {
    match write {
        Some(write) => write.await,
        None => std::future::pending().await,
    }
}
