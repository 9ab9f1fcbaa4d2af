//! gRPC health on the socket of the Workload API, compatible with SPIRE's agent.
//!
//! An agent that lost some SVIDs in an outage still serves the others, so it is healthy: a restart
//! by a liveness probe would lose them all. The response's metadata says what is missing.

use std::sync::Arc;

use anyhow::bail;
use chancery_api::grpc::health::v1 as api;
use chancery_api::grpc::health::v1::health_check_response::ServingStatus;
use chancery_api::grpc::health::v1::health_server::Health;
use chancery_base::environment;
use chancery_client::version;
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

use super::connections::Connection;
use super::visibility::Visibility;
use crate::conditions::{STARTING, missing_svids};
use crate::snapshot::Snapshots;

/// Response metadata that describes the problem.
pub(super) const HEALTH_PROBLEM: &str = "chancery-agent-problem";

/// Fails with the agent's reason unless its response says that it serves workloads.
pub(crate) fn ensure_serving(response: &Response<api::HealthCheckResponse>) -> anyhow::Result<()> {
    let status = response.get_ref().status();
    let name = status.as_str_name();
    match response
        .metadata()
        .get(HEALTH_PROBLEM)
        .map(|text| text.to_str())
    {
        _ if status == ServingStatus::Serving => Ok(()),
        Some(Ok(problem)) => bail!("agent returned status {name:?}: {problem}"),
        _ => bail!("agent returned status {name:?}"),
    }
}

/// Serving after the first sync, while [`crate::snapshot::Snapshot::is_serving`] and the agent sees its callers.
pub(super) struct HealthService {
    pub(super) snapshots: Snapshots,
    pub(super) visibility: Option<Arc<Visibility>>,
}

impl HealthService {
    /// An agent that streams to some workloads stays ready, even if it cannot see other callers.
    fn invisible_callers<T>(&self, request: &Request<T>) -> Option<&'static str> {
        let connection = request.extensions().get::<Connection>()?;
        let problem = self.visibility.as_ref()?.problem();
        problem.filter(|_| !connection.slot.is_any_streaming())
    }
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
        let invisible = self.invisible_callers(&request);
        let is_serving =
            invisible.is_none() && snapshot.as_ref().is_some_and(|s| s.is_serving(now));
        let status = match is_serving {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        let mut response = Response::new(api::HealthCheckResponse {
            status: status.into(),
        });
        version::announce(response.metadata_mut());
        let problem = match (invisible, &snapshot) {
            (Some(problem), _) => Some(problem.to_owned()),
            (None, Some(snapshot)) => missing_svids(snapshot),
            (None, None) => Some(STARTING.to_owned()),
        };
        if let Some(problem) = problem {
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
