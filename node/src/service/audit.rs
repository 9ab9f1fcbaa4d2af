//! `chancery.audit.v1.Audit`: pages of the audit logs of all members, and their checkpoints.

use chancery_api::chancery::audit::v1 as api;
use chancery_api::chancery::audit::v1::audit_server::Audit;
use chancery_audit::Reader;
use tonic::{Request, Response, Status};

use super::permit;

pub(super) struct AuditService(pub(super) Reader);

#[tonic::async_trait]
impl Audit for AuditService {
    async fn get_checkpoints(
        &self,
        request: Request<api::GetCheckpointsRequest>,
    ) -> Result<Response<api::GetCheckpointsResponse>, Status> {
        permit(&request)?;
        Ok(Response::new(self.0.checkpoints()))
    }

    async fn read_events(
        &self,
        request: Request<api::ReadEventsRequest>,
    ) -> Result<Response<api::ReadEventsResponse>, Status> {
        permit(&request)?;
        self.0.read(request.into_inner()).await.map(Response::new)
    }
}
