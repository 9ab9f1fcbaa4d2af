//! The admin socket, from the start of the process.
//!
//! Calls wait until the services are there. Only `chancery cluster status` is answered earlier,
//! while this node waits for its peers or does not take part in consensus: that can last until an
//! operator acts.

use chancery_conditions::catalogue::server::CLUSTER_NOT_FOUNDED;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use chancery_api::chancery::cluster::v1::{StatusRequest, StatusResponse};
use chancery_cluster::progress::Progress;
use chancery_transport::{AdminSocket, GrpcService, Limits};
use http::{Request, Response};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic_prost::ProstCodec;
use tower::{Service, ServiceExt as _};

/// The call that is answered before this node belongs to a cluster.
const STATUS: &str = "/chancery.cluster.v1.Cluster/Status";
/// It waits this long for the services: if all peers run, the cluster forms sooner.
const FORMS_WITHIN: Duration = Duration::from_secs(1);
/// Other calls wait this long for a node that does not take part in consensus.
const ABSENT_WAIT: Duration = Duration::from_secs(5);

type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;
type Handler = Arc<dyn Fn(Request<Body>) -> Answer + Send + Sync>;
/// Returns the status of a node that does not take part in consensus.
type AbsentStatus = Arc<dyn Fn() -> StatusResponse + Send + Sync>;

/// What the socket can answer.
#[derive(Clone)]
enum Stage {
    /// Nothing yet.
    Starts,
    /// What this node waits for.
    Forms(Progress),
    /// Why this node does not take part in consensus.
    Absent(AbsentStatus),
    Serves(Handler),
}

/// The served admin socket.
pub(super) struct AdminPort {
    stage: watch::Sender<Stage>,
    served: JoinHandle<()>,
}

impl AdminPort {
    /// Serves the socket until `stop`.
    pub(super) fn open(socket: AdminSocket, limits: Limits, stop: CancellationToken) -> Self {
        let (stage, seen) = watch::channel(Stage::Starts);
        let served = tokio::spawn(socket.serve(limits, EarlyService(seen), stop));
        Self { stage, served }
    }

    /// Answers `cluster status` with `progress` from now on.
    pub(super) fn forms(&self, progress: Progress) {
        self.stage.send_replace(Stage::Forms(progress));
    }

    /// Answers `cluster status` with `status` from now on, and other calls with its advice.
    pub(super) fn is_absent(&self, status: AbsentStatus) {
        self.stage.send_replace(Stage::Absent(status));
    }

    /// Lets all calls wait again: this node belongs to a cluster.
    pub(super) fn formed(&self) {
        self.stage.send_replace(Stage::Starts);
    }

    /// Answers all calls by `services` from now on. The returned task ends when the socket closes.
    pub(super) fn serve(self, services: impl GrpcService + Sync) -> JoinHandle<()> {
        let handler: Handler = Arc::new(move |request| {
            let services = services.clone();
            Box::pin(services.oneshot(request))
        });
        self.stage.send_replace(Stage::Serves(handler));
        self.served
    }
}

/// Holds calls until there are services.
#[derive(Clone)]
struct EarlyService(watch::Receiver<Stage>);

impl EarlyService {
    /// The services, or what this node waits for if they take longer than `limit`.
    async fn stage(&mut self, limit: Duration) -> Stage {
        let serves = self.0.wait_for(|stage| matches!(stage, Stage::Serves(_)));
        // After a timeout the current stage counts.
        let _ = tokio::time::timeout(limit, serves).await;
        self.0.borrow().clone()
    }
}

impl Service<Request<Body>> for EarlyService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Answer {
        let mut this = self.clone();
        Box::pin(async move {
            let is_status = request.uri().path() == STATUS;
            let limit = if is_status { FORMS_WITHIN } else { ABSENT_WAIT };
            loop {
                match this.stage(limit).await {
                    Stage::Serves(services) => return services(request).await,
                    Stage::Forms(_) if is_status && let Some(status) = standing_by() => {
                        return Ok(answer_status(status, request).await);
                    }
                    Stage::Forms(progress) if is_status => {
                        return Ok(Status::unavailable(progress.sentence()).into_http());
                    }
                    Stage::Absent(status) if is_status => {
                        return Ok(answer_status(status(), request).await);
                    }
                    Stage::Absent(status) => {
                        return Ok(Status::unavailable(status().advice.join("; ")).into_http());
                    }
                    _ if this.0.has_changed().is_err() => {
                        return Ok(Status::unavailable("this server is stopping").into_http());
                    }
                    Stage::Starts | Stage::Forms(_) => {}
                }
            }
        })
    }
}

/// The status of a server that waits for a person's decision before it forms a cluster.
fn standing_by() -> Option<StatusResponse> {
    let mut conditions =
        chancery_cluster::conditions::own(0, chancery_base::environment::now() * 1_000);
    conditions.retain(|condition| condition.name == CLUSTER_NOT_FOUNDED.name);
    (!conditions.is_empty()).then(|| StatusResponse {
        conditions,
        ..StatusResponse::default()
    })
}

async fn answer_status(status: StatusResponse, request: Request<Body>) -> Response<Body> {
    let service = tower::service_fn(move |_: tonic::Request<StatusRequest>| {
        std::future::ready(Ok::<_, Status>(tonic::Response::new(status.clone())))
    });
    let codec = ProstCodec::<StatusResponse, StatusRequest>::default();
    tonic::server::Grpc::new(codec)
        .unary(service, request)
        .await
}
