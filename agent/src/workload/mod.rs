//! Serves identities: attests workloads and returns their SVIDs and bundles, to themselves, to Envoy,
//! or to a delegate or broker.
//!
//! | module | what it does |
//! | --- | --- |
//! | `socket`, `connections`, `connection_slots` | accepts connections and limits their number |
//! | `request_body`, `rate_limiter`, `limits` | limits requests and calls |
//! | `http2_authority` | accepts clients that send the socket's path as the HTTP/2 authority |
//! | `attest` | workload attestation: selectors of the calling process |
//! | `index` | finds the identities that match these selectors |
//! | `topics`, `messages` | streams updates, encoded once per set of selectors |
//! | `jwt_svids`, `unverified_jwt`, `validate` | JWT-SVIDs: requests, cache, validation |
//! | `wit`, `proof_tokens` | WIT-SVIDs: cache and renewal; proof tokens for them |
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
mod locks;
mod messages;
pub mod proof_tokens;
mod rate_limiter;
mod request_body;
mod revocations;
pub mod sds;
mod service;
mod socket;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod topics;
mod unregistered;
pub mod unverified_jwt;
pub mod validate;
mod wit;
mod workloads;

use std::sync::Arc;

use chancery_api::chancery::explain::v1::processes_server::ProcessesServer;
use chancery_api::chancery::inspect::v1::Diagnostics;
use chancery_api::chancery::workload::v1::conditions_server::ConditionsServer;
use chancery_api::grpc::health::v1::health_server::HealthServer;
use tokio::net::UnixListener;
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
use grpc::Server;
pub(crate) use health::HEALTH_PROBLEM;
use health::HealthService;
use jwt_svids::JwtSvids;
pub(crate) use limits::{Limits, Rates};
use locks::LocksApi;
pub(crate) use messages::id_message;
use proof_tokens::ProofTokens;
use revocations::RevocationsApi;
use sds::Sds;
pub(crate) use sds::SdsSettings;
use service::WorkloadApi;
pub(crate) use socket::{SocketFolders, check_path, check_unused, listen, listen_for_group};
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

    /// Serves the Workload API and SDS, and updates the streams of all services, until the manager
    /// stops publishing snapshots.
    pub(crate) async fn serve(
        self: Arc<Self>,
        listener: UnixListener,
        diagnostics: impl Fn() -> Diagnostics + Send + Sync + 'static,
    ) {
        let snapshots = self.latest.snapshots();
        let mut routes = Routes::new(Server::new(WorkloadApi(Arc::clone(&self))))
            .add_service(Server::new(ProofTokens(Arc::clone(&self))))
            .add_service(Server::new(RevocationsApi(Arc::clone(&self))))
            .add_service(Server::new(LocksApi(Arc::clone(&self))))
            .add_service(ProcessesServer::new(ProcessesService(Arc::clone(&self))))
            .add_service(ConditionsServer::new(ConditionsService {
                snapshots: snapshots.clone(),
                diagnostics: Box::new(diagnostics),
            }))
            .add_service(HealthServer::new(HealthService { snapshots }));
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
        let routes = with_reflection(routes, &names);
        let renew_wit_svids = async {
            match &self.wit_renewer {
                Some(renewer) => renewer.run(&self.wit_svids, self.latest.snapshots()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = renew_wit_svids => {}
            () = self.remove_tainted_jwt_svids() => {}
            () = connections::serve(listener, routes, &self.settings.limits) => {}
            () = self.topics.run() => {}
        }
    }

    /// Serves the admin socket: the Delegated Identity API, and the services in `routes`.
    pub(crate) async fn serve_admin(self: Arc<Self>, listener: UnixListener, routes: Routes) {
        let routes = routes.add_service(Server::new(DelegatedIdentity(self)));
        connections::serve(listener, routes, &Limits::of_delegates()).await;
    }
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
