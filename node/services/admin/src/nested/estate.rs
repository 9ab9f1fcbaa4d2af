//! `chancery.department.v1.Estate`: a downstream cluster reports its health and receives its department's
//! limits and the estate's bundles. An isolated department also reports its own bundle.
//!
//! Old state could undo a suspension in the downstream cluster. So a stream begins after a read barrier,
//! and ends when this node loses its quorum.

use std::sync::Arc;
use std::time::Duration;

use chancery_admission::call::{actor, permit};
use chancery_admission::gate::CallAuthorization;
use chancery_api::chancery::department::v1 as api;
use chancery_api::chancery::department::v1::estate_server::Estate;
use chancery_client::bundle_change::SentBundles;
use chancery_common_services::cluster_id::check_not_retired;
use chancery_common_services::rebalance::RebalanceTimer;
use chancery_conditions::Scoped;
use chancery_conditions::catalogue::departments::DEPARTMENT_BUNDLE_REFUSED;
use chancery_department::estate::{self, BUNDLE_BYTES_MAX, Bundles};
use chancery_department::{health, returns};
use chancery_grpc_service::grpc_service;
use chancery_issuance::authority::Issuer;
use chancery_raft_store::command::SetDepartmentBundle;
use chancery_raft_store::model::{ChildHealth, Department, FederatedBundle};
use chancery_raft_store::{Actor, Command, Directory};
use chancery_spire_services::bundle::convert;
use chancery_transport::Leaving;
use futures::stream::BoxStream;
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use super::NestedService;
use super::child_clusters::ChildStream;
use super::{FIRST_REQUEST_TIMEOUT, STALE_LIMIT_MIN, rebalanced};

/// How often a stream is checked, and how often it may read a report or repeat a write.
const INTERVAL: Duration = Duration::from_secs(1);
/// Changes within this time are sent together.
const BATCH_WINDOW: Duration = Duration::from_millis(20);
/// Largest bundle in the estate. That of a topmost cluster has up to 1 MiB of keys, and their encoding.
const ESTATE_BUNDLE_BYTES_MAX: usize = 2 << 20;

/// Converts the bundles of the estate.
pub fn bundles(issuer: Issuer) -> Bundles {
    Bundles {
        parse: |message| {
            convert::federated_within(message, ESTATE_BUNDLE_BYTES_MAX)
                .map_err(|error| error.to_string())
        },
        message: |bundle| convert::federated_message(bundle, None),
        own: Arc::new(move || convert::own_message(&issuer.bundle(), None)),
    }
}

#[grpc_service]
impl Estate for NestedService {
    type AttachStream = BoxStream<'static, Result<api::AttachResponse, Status>>;

    async fn attach(
        &self,
        request: Request<Streaming<api::AttachRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let service = self.clone();
        let path = downstream_path(&request)?;
        let actor = actor(&request)?;
        let authorization =
            CallAuthorization::of(&service.state, service.issuer.trust_domain(), &request)?;
        let leaving = request.extensions().get::<Leaving>().cloned();
        let mut requests = request.into_inner();
        let first = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, requests.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no first request"))??;
        let mut first = first.unwrap_or_default();
        service.state.ensure_latest().await?;
        // The record of a new department would end the suspension of a retired cluster.
        if let Some(own) = &first.membership {
            check_not_retired(
                &service.state.local(),
                &own.cluster_id,
                &own.past_cluster_ids,
            )?;
        }
        let mut stream = EstateStream {
            changes: service.child_clusters.estate_changes(),
            counted: service.child_clusters.open_estate(&path)?,
            bundles: bundles(service.issuer.clone()),
            leaving: leaving.unwrap_or_default(),
            rebalance: service.rebalance.timer(),
            sent_bundles: first.held_bundles.take().map(SentBundles::new),
            service,
            authorization,
            actor,
            requests,
            sent: None,
            cluster_id: String::new(),
            health: None,
            membership: None,
            bundle: None,
            refusal: None,
            read_from: Instant::now(),
            write_from: Instant::now(),
        };
        stream.take(first);
        let responses = futures::stream::try_unfold(stream, |mut stream| async {
            Ok(stream.next().await?.map(|response| (response, stream)))
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn get_own_keys(
        &self,
        request: Request<api::GetOwnKeysRequest>,
    ) -> Result<Response<api::OwnKeys>, Status> {
        let path = downstream_path(&request)?;
        self.state.ensure_latest().await?;
        Ok(Response::new(estate::own_keys(&self.state.local(), &path)))
    }
}

fn downstream_path<T>(request: &Request<T>) -> Result<String, Status> {
    let caller = permit(request)?
        .downstream()
        .ok_or_else(|| Status::internal("caller is not a downstream workload"))?;
    Ok(caller.path().to_owned())
}

struct EstateStream {
    service: NestedService,
    counted: ChildStream,
    bundles: Bundles,
    changes: watch::Receiver<()>,
    authorization: CallAuthorization,
    actor: Actor,
    leaving: Leaving,
    rebalance: RebalanceTimer,
    requests: Streaming<api::AttachRequest>,
    /// The last response, with whole bundles.
    sent: Option<api::AttachResponse>,
    /// `None` if the cluster does not understand changes of bundles.
    sent_bundles: Option<SentBundles>,
    /// As in the last report.
    cluster_id: String,
    /// The last report, until it is recorded.
    health: Option<ChildHealth>,
    /// The last members, until all changes are recorded.
    membership: Option<api::Membership>,
    /// The last bundle of an isolated department.
    bundle: Option<FederatedBundle>,
    /// The condition of a refused bundle. It ends with the stream.
    refusal: Option<Scoped>,
    /// No request is read, and nothing is written, before these times.
    read_from: Instant,
    write_from: Instant,
}

impl EstateStream {
    /// The next response; `None` if the cluster has disconnected.
    async fn next(&mut self) -> Result<Option<api::AttachResponse>, Status> {
        loop {
            let response = self.response().await?;
            if self.sent.as_ref() != Some(&response) {
                let mut response = self.sent.insert(response).clone();
                if let Some(sent) = &mut self.sent_bundles {
                    response.bundle_changes = sent.send(&mut response.bundles);
                }
                return Ok(Some(response));
            }
            self.record().await;
            let (requests, read_from) = (&mut self.requests, self.read_from);
            let request = async {
                tokio::time::sleep_until(read_from).await;
                requests.message().await
            };
            tokio::select! {
                () = self.leaving.told() => return Err(Status::unavailable("this node closes the connection; attach again")),
                () = self.rebalance.expired() => return Err(rebalanced()),
                changed = self.changes.changed() => {
                    changed.map_err(|_| Status::unavailable("this node is shutting down"))?;
                    tokio::time::sleep(BATCH_WINDOW).await;
                }
                () = tokio::time::sleep(INTERVAL) => {}
                request = request => match request {
                    Ok(Some(request)) => self.take(request),
                    Ok(None) | Err(_) => return Ok(None),
                },
            }
        }
    }

    async fn response(&mut self) -> Result<api::AttachResponse, Status> {
        if self
            .service
            .state
            .age()
            .is_none_or(|age| age >= STALE_LIMIT_MIN)
        {
            return Err(Status::unavailable(
                "this node has no quorum; attach to another node",
            ));
        }
        let own = self.service.own_bundle.current();
        let own = own.as_ref().map(|own| own.version.message());
        let (bundles, path) = (&self.bundles, self.counted.path());
        let read = |directory: &Directory| estate::response(directory, bundles, own, path);
        let response = self.authorization.read(read).await;
        response.map_err(|_| {
            Status::unavailable("the caller's authorization has changed; attach again")
        })
    }

    fn take(&mut self, request: api::AttachRequest) {
        self.read_from = Instant::now() + INTERVAL;
        let path = self.counted.path();
        self.health = health::record(path, request.clusters);
        self.cluster_id = self
            .health
            .as_ref()
            .map(|health| health.cluster_id.clone())
            .unwrap_or_default();
        self.membership = request.membership;
        let department = self
            .service
            .state
            .local()
            .departments()
            .of_server(path)
            .cloned();
        let (Some(message), Some(department)) =
            (request.bundle, department.filter(|d| d.is_isolated()))
        else {
            return;
        };
        let bundle = (self.bundles.parse)(&message).and_then(|bundle| check(&department, bundle));
        let name = &department.name;
        let cause = bundle
            .as_ref()
            .err()
            .map(|why| format!("the bundle of department {name} is refused: {why}"));
        let scoped = || DEPARTMENT_BUNDLE_REFUSED.scoped(name);
        self.refusal.get_or_insert_with(scoped).set(cause);
        self.bundle = bundle.ok();
    }

    /// Writes what the cluster has reported. A write that fails is repeated.
    async fn record(&mut self) {
        let (state, path) = (&self.service.state, self.counted.path());
        let (bundle, health, change) = {
            let directory = state.local();
            if self.write_from > Instant::now() {
                return;
            }
            let is_active = directory
                .departments()
                .of_server(path)
                .is_some_and(|d| !d.suspended)
                && chancery_department::clusters::counts(&directory, path, &self.cluster_id);
            let bundle = self
                .bundle
                .as_ref()
                .filter(|b| is_active && !estate::is_stored(&directory, b));
            let bundle = bundle
                .zip(directory.downstream_entry(path))
                .map(|(bundle, entry)| SetDepartmentBundle {
                    entry_id: entry.id.to_string(),
                    bundle: bundle.clone(),
                });
            // The other stream of the cluster creates its record.
            let is_known =
                |health: &ChildHealth| directory.child(path, &health.cluster_id).is_some();
            let change = self
                .membership
                .as_ref()
                .and_then(|reported| returns::next_change(&directory, path, reported));
            // A restored cluster reports before it counts, and only then are its predecessor's nodes removed.
            let is_settled = directory
                .child(path, &self.cluster_id)
                .is_some_and(|own| own.is_current());
            self.membership.take_if(|_| change.is_none() && is_settled);
            (bundle, self.health.clone().filter(is_known), change)
        };
        for command in bundle
            .map(Command::SetDepartmentBundle)
            .into_iter()
            .chain(change.map(Command::NoteDownstreamMember))
            .chain(health.map(Command::NoteChildHealth))
        {
            self.write_from = Instant::now() + INTERVAL;
            let is_health = matches!(command, Command::NoteChildHealth(_));
            match state.write(&self.actor, command).await {
                Ok(_) if is_health => self.health = None,
                Ok(_) => {}
                Err(status) => tracing::debug!(
                    path,
                    why = status.message(),
                    "a report was not recorded; this is retried"
                ),
            }
        }
    }
}

fn check(department: &Department, bundle: FederatedBundle) -> Result<FederatedBundle, String> {
    if bundle.trust_domain != department.trust_domain {
        return Err(format!(
            "it is of {}, not of {}",
            bundle.trust_domain, department.trust_domain
        ));
    }
    match bundle.encoded_len() <= BUNDLE_BYTES_MAX {
        true => Ok(bundle),
        false => Err(format!("it is larger than {BUNDLE_BYTES_MAX} bytes")),
    }
}
