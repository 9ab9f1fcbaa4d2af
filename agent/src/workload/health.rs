//! gRPC health on the socket of the Workload API, compatible with SPIRE's agent.
//!
//! An agent that lost some SVIDs in an outage still serves the others, so it is healthy: a restart
//! by a liveness probe would lose them all. The response's metadata says what is missing.

use chancery_api::grpc::health::v1 as api;
use chancery_api::grpc::health::v1::health_check_response::ServingStatus;
use chancery_api::grpc::health::v1::health_server::Health;
use chancery_base::environment;
use chancery_client::version;
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

use crate::conditions::missing_svids;
use crate::snapshot::Snapshots;

/// Response metadata that describes the problem.
pub(crate) const HEALTH_PROBLEM: &str = "chancery-agent-problem";

/// Serving after the first sync, while [`crate::snapshot::Snapshot::is_serving`].
pub(super) struct HealthService {
    pub(super) snapshots: Snapshots,
}

#[grpc_service]
impl Health for HealthService {
    type WatchStream = tokio_stream::Empty<Result<api::HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<api::HealthCheckRequest>,
    ) -> Result<Response<api::HealthCheckResponse>, Status> {
        if !request.get_ref().service.is_empty() {
            return Err(Status::invalid_argument(
                "per-service health is not supported",
            ));
        }
        let snapshot = self.snapshots.borrow().clone();
        let now = environment::now();
        let is_serving = snapshot.as_ref().is_some_and(|s| s.is_serving(now));
        let status = match is_serving {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        let mut response = Response::new(api::HealthCheckResponse {
            status: status.into(),
        });
        version::announce(response.metadata_mut());
        if let Some(problem) = snapshot.as_deref().and_then(missing_svids) {
            let problem = problem.parse().map_err(|_| Status::internal("health"))?;
            response.metadata_mut().insert(HEALTH_PROBLEM, problem);
        }
        Ok(response)
    }

    async fn watch(
        &self,
        _: Request<api::HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("method Watch not implemented"))
    }

    async fn list(
        &self,
        _: Request<api::HealthListRequest>,
    ) -> Result<Response<api::HealthListResponse>, Status> {
        Err(Status::unimplemented("method List not implemented"))
    }
}
