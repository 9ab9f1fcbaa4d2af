//! Serves identities: attests workloads and returns their SVIDs and bundles, to themselves, to Envoy,
//! or to a delegate or broker.
//!
//! | module | what it does |
//! | --- | --- |
//! | `socket`, `socket_store` | creates sockets, and keeps them open through a restart under systemd |
//! | `socket_server`, `connections` | accepts and serves connections, also while the agent starts |
//! | `connection_slots`, `call_slots` | limits the number of connections and of open calls |
//! | `request_body`, `rate_limiter`, `limits` | limits the size and rate of requests |
//! | `visibility` | detects callers whose processes the agent cannot see |
//! | `http2_authority` | accepts clients that send the socket's path as the HTTP/2 authority |
//! | `attest` | workload attestation: selectors of the calling process |
//! | `index` | finds the identities that match these selectors |
//! | `uncertain` | finds those that depend on selectors which are not known now |
//! | `lineup` | decides which identities the next message of a stream has |
//! | `topics`, `messages` | streams updates, encoded once per set of selectors |
//! | `jwt_svids`, `unverified_jwt`, `validate` | JWT-SVIDs: requests, cache, validation |
//! | `wit`, `proof_tokens` | WIT-SVIDs: cache and renewal; proof tokens for them |
//! | `saved_tokens` | keeps JWT-SVIDs and WIT-SVIDs through a restart |
//! | `revocations` | streams the revoked identities of swarms |
//! | `locks` | streams the locked and rekeyed SPIFFE IDs |
//! | `explain` | reports why a process has an identity, or none |
//! | `unregistered` | logs callers that no entry matches |
//! | `workloads` | what all services share |
//! | `service`, `health` | the Workload API and gRPC health |
//! | `sds` | Envoy's Secret Discovery Service, on the same socket |
//! | `delegated` | the Delegated Identity API, on the admin socket |
//! | `broker` | the Broker API, with mutual TLS on endpoints of its own |
//! | `client_svids` | verifies the SVIDs of brokers, and of readers of metrics |
//! | `grpc` | reads requests and writes responses |

pub mod attest;
pub(crate) mod broker;
mod call_slots;
pub(crate) mod client_svids;
mod conditions;
mod connection_slots;
mod connections;
mod delegated;
mod explain;
mod grpc;
mod health;
pub mod http2_authority;
mod index;
mod jwt_svids;
mod limits;
mod lineup;
mod locks;
mod messages;
pub mod proof_tokens;
mod rate_limiter;
mod request_body;
mod revocations;
mod saved_tokens;
pub mod sds;
mod service;
mod socket;
mod socket_server;
mod socket_store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod topics;
mod uncertain;
mod unregistered;
pub mod unverified_jwt;
pub mod validate;
mod visibility;
mod wit;
mod workloads;

use std::sync::Arc;

use chancery_api::chancery::explain::v1::processes_server::ProcessesServer;
use chancery_api::chancery::inspect::v1::Diagnostics;
use chancery_api::chancery::workload::v1::conditions_server::{self, ConditionsServer};
use chancery_api::grpc::health::v1::health_server::{self, HealthServer};
use chancery_base::unix_socket::Listener;
use tokio::sync::watch;
use tonic::service::Routes;

use crate::acceptance::Requester;
use crate::locks::Locks;
use crate::revocations::Revocations;
use crate::snapshot::{Demand, Snapshots};
use attest::Attestor;
pub(crate) use attest::{DockerSettings, K8sSettings, PodSource, SystemdSettings, Unix};
use conditions::ConditionsService;
pub(crate) use connections::accept;
use delegated::DelegatedIdentity;
use explain::ProcessesService;
use grpc::{Methods as _, Server};
use health::HealthService;
pub(crate) use health::ensure_serving;
use jwt_svids::JwtSvids;
pub(crate) use limits::{Limits, Rates};
use locks::LocksApi;
pub(crate) use messages::id_message;
use proof_tokens::ProofTokens;
use revocations::RevocationsApi;
pub(crate) use saved_tokens::SavedTokens;
use sds::Sds;
pub(crate) use sds::SdsSettings;
use service::WorkloadApi;
pub(crate) use socket::{SocketFolders, check_path, check_unused, listen, listen_for_group};
pub(crate) use socket_server::SocketServer;
pub(crate) use socket_store::SocketStore;
pub(crate) use visibility::Visibility;
use wit::WitRenewer;
use workloads::Sources;
pub(crate) use workloads::Workloads;

/// Settings of the services.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) attestors: Vec<Attestor>,
    pub(crate) limits: Limits,
    /// Cached JWT-SVIDs at most.
    pub(crate) jwt_svids_max: usize,
    /// Cached WIT-SVIDs at most; `None` if they are disabled.
    pub(crate) wit_svids_max: Option<usize>,
    /// Whether workloads may request proof tokens.
    pub(crate) enable_proof_tokens: bool,
    /// Whether workloads without an identity receive the bundles of the agent's trust domain.
    pub(crate) allow_unauthenticated_verifiers: bool,
    /// Claims of other trust domains' tokens that ValidateJWTSVID returns besides `sub`, `exp` and
    /// `aud`.
    pub(crate) allowed_foreign_jwt_claims: Vec<String>,
    /// `None` if SDS is disabled.
    pub(crate) sds: Option<SdsSettings>,
    /// SPIFFE IDs that may use the Delegated Identity API.
    pub(crate) authorized_delegates: Vec<String>,
}

impl Workloads {
    /// Serves from `snapshots`, and requests JWT-SVIDs and WIT-SVIDs by `requester`.
    pub(crate) fn new(
        snapshots: Snapshots,
        demand: Demand,
        requester: Arc<Requester>,
        revocations: Revocations,
        locks: Locks,
        agent_id: impl Fn() -> String + Send + Sync + 'static,
        settings: Settings,
    ) -> Arc<Self> {
        let sources = Sources {
            jwt_svids: JwtSvids::new(Arc::clone(&requester), settings.jwt_svids_max),
            wit_renewer: settings
                .wit_svids_max
                .map(|max| WitRenewer::new(requester, max)),
            revocations,
            locks,
            agent_id: Box::new(agent_id),
        };
        Self::with_sources(snapshots, demand, sources, settings)
    }

    /// Serves the Workload API and SDS on the socket of `server`. The future updates the streams of all
    /// services, until the manager stops publishing snapshots.
    pub(crate) fn serve<D: Fn() -> Diagnostics + Send + Sync + 'static>(
        self: Arc<Self>,
        server: &SocketServer,
        diagnostics: D,
    ) -> impl Future<Output = ()> + use<D> {
        let snapshots = self.latest.snapshots();
        let mut routes = Routes::new(Server::new(WorkloadApi(Arc::clone(&self))))
            .add_service(Server::new(ProofTokens(Arc::clone(&self))))
            .add_service(Server::new(RevocationsApi(Arc::clone(&self))))
            .add_service(Server::new(LocksApi(Arc::clone(&self))))
            .add_service(ProcessesServer::new(ProcessesService(Arc::clone(&self))))
            .add_service(ConditionsServer::new(ConditionsService {
                snapshots: snapshots.clone(),
                diagnostics: Some(Box::new(diagnostics)),
            }))
            .add_service(HealthServer::new(HealthService {
                snapshots,
                visibility: server.visibility(),
            }));
        let mut names = vec!["SpiffeWorkloadAPI", "grpc.health.v1.Health"];
        names.extend(
            self.settings
                .enable_proof_tokens
                .then_some(proof_tokens::SERVICE),
        );
        names.push(revocations::SERVICE);
        if let Some(settings) = self.settings.sds.clone() {
            routes = routes.add_service(Server::new(Sds::new(Arc::clone(&self), settings)));
            names.push(sds::SERVICE);
        }
        server.set_ready(with_reflection(routes, &names));
        self.update_streams()
    }

    async fn update_streams(self: Arc<Self>) {
        let renew_wit_svids = async {
            match &self.wit_renewer {
                Some(renewer) => renewer.run(&self.wit_svids, self.latest.snapshots()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = renew_wit_svids => {}
            () = self.remove_tainted_jwt_svids() => {}
            () = self.topics.run() => {}
        }
    }

    /// Serves the Delegated Identity API on the admin socket, beside the services in `routes`.
    pub(crate) fn serve_delegates(self: Arc<Self>, server: &SocketServer, routes: Routes) {
        server.set_ready(routes.add_service(Server::new(DelegatedIdentity(self))));
    }
}

impl SocketServer {
    /// For the socket of the Workload API. Until [`Workloads::serve`], only health checks and requests for
    /// the conditions are answered.
    pub(crate) fn for_workloads(
        listener: Listener,
        limits: &Limits,
        visibility: Visibility,
    ) -> Self {
        let visibility = Arc::new(visibility);
        let (_, snapshots) = watch::channel(None);
        let health = HealthService {
            snapshots: snapshots.clone(),
            visibility: Some(Arc::clone(&visibility)),
        };
        let conditions = ConditionsService {
            snapshots,
            diagnostics: None,
        };
        let starting =
            Routes::new(HealthServer::new(health)).add_service(ConditionsServer::new(conditions));
        let waits = |method: &str| {
            !is_of(method, health_server::SERVICE_NAME)
                && !is_of(method, conditions_server::SERVICE_NAME)
        };
        Self::start(listener, limits, Some(visibility), starting, waits)
    }

    /// For the admin socket, with the services in `routes`. Delegates wait until [`Workloads::serve_delegates`].
    pub(crate) fn for_admins(listener: Listener, routes: Routes) -> Self {
        let waits = |method: &str| is_of(method, DelegatedIdentity::NAME);
        Self::start(listener, &Limits::of_delegates(), None, routes, waits)
    }
}

/// Whether the path of a call belongs to the service with this name.
fn is_of(method: &str, service: &str) -> bool {
    method.split('/').nth(1) == Some(service)
}

/// Adds gRPC server reflection for the services with these names.
fn with_reflection(routes: Routes, names: &[&str]) -> Routes {
    let reflection = || {
        let builder = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(chancery_api::FILE_DESCRIPTOR_SET);
        let names = names.iter();
        names.fold(builder, |builder, name| builder.with_service_name(*name))
    };
    match (reflection().build_v1(), reflection().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => routes.add_service(v1).add_service(v1alpha),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "gRPC server reflection is not available");
            routes
        }
    }
}
