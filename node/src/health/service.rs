//! `grpc.health.v1.Health` on the admin socket: whether this server has a trust bundle, as in SPIRE,
//! and whether agents can connect. Whether it can issue SVIDs is shown by `chancery cluster status`
//! and the readiness endpoint.

use chancery_admission::authz::Permit;
use chancery_api::grpc::health::v1 as api;
use chancery_api::grpc::health::v1::health_check_response::ServingStatus;
use chancery_api::grpc::health::v1::health_server::Health;
use chancery_grpc_service::grpc_service;
use chancery_issuance::authority::Issuer;
use futures::stream::BoxStream;
use tonic::{Request, Response, Status};

use super::agent_port::AgentPort;

/// Serves `grpc.health.v1.Health`.
pub struct HealthService {
    issuer: Issuer,
    agent_port: AgentPort,
}

impl HealthService {
    /// Reads the health of these parts at each request.
    pub fn new(issuer: Issuer, agent_port: AgentPort) -> Self {
        Self { issuer, agent_port }
    }

    /// Why the server is not healthy.
    fn problem(&self) -> Option<&'static str> {
        if self.issuer.bundle().x509_authorities.is_empty() {
            Some("bundle is missing")
        } else if !self.agent_port.is_open() {
            Some("agent port is closed")
        } else {
            None
        }
    }
}

/// The error of SPIRE's gRPC library for methods that the server does not implement.
fn not_implemented(method: &str) -> Status {
    Status::unimplemented(format!("method {method} not implemented"))
}

#[grpc_service]
impl Health for HealthService {
    type WatchStream = BoxStream<'static, Result<api::HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<api::HealthCheckRequest>,
    ) -> Result<Response<api::HealthCheckResponse>, Status> {
        Permit::of(request.extensions())?;
        if !request.get_ref().service.is_empty() {
            return Err(Status::invalid_argument(
                "per-service health is not supported",
            ));
        }
        let status = match self.problem() {
            None => ServingStatus::Serving,
            Some(reason) => {
                tracing::warn!(reason, "Health check failed");
                ServingStatus::NotServing
            }
        };
        Ok(Response::new(api::HealthCheckResponse {
            status: status.into(),
        }))
    }

    async fn watch(
        &self,
        request: Request<api::HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Permit::of(request.extensions())?;
        Err(not_implemented("Watch"))
    }

    async fn list(
        &self,
        request: Request<api::HealthListRequest>,
    ) -> Result<Response<api::HealthListResponse>, Status> {
        Permit::of(request.extensions())?;
        Err(not_implemented("List"))
    }
}
