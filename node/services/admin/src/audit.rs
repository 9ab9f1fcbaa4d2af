//! `chancery.audit.v1.Audit`: pages of the audit logs of all members, and their checkpoints.

use chancery_admission::call::permit;
use chancery_api::chancery::audit::v1 as api;
use chancery_api::chancery::audit::v1::audit_server::Audit;
use chancery_audit::Reader;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::notice;
use chancery_common_services::sight;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::TrustDomain;
use tonic::{Request, Response, Status};

pub(crate) struct AuditService {
    pub(crate) state: StateHandle,
    pub(crate) trust_domain: TrustDomain,
    pub(crate) audit_reader: Reader,
}

#[grpc_service]
impl Audit for AuditService {
    async fn get_checkpoints(
        &self,
        request: Request<api::GetCheckpointsRequest>,
    ) -> Result<Response<api::GetCheckpointsResponse>, Status> {
        let mut response = self.audit_reader.checkpoints();
        let sight = sight(&self.state, &request)?;
        if request.get_ref().with_copies {
            (response.copies, response.lost) = self.audit_reader.best_copies().await;
        }
        if !sight.is_whole() {
            (response.checkpoints, response.downstream) = (Vec::new(), Vec::new());
        }
        Ok(notice::within(&sight, response))
    }

    async fn read_piece(
        &self,
        request: Request<api::ReadPieceRequest>,
    ) -> Result<Response<api::Piece>, Status> {
        permit(&request)?;
        self.audit_reader
            .piece(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn read_events(
        &self,
        request: Request<api::ReadEventsRequest>,
    ) -> Result<Response<api::ReadEventsResponse>, Status> {
        let (sight, caller) = (
            sight(&self.state, &request)?,
            permit(&request)?.actor().id.clone(),
        );
        let root = self.trust_domain.id_string();
        let mut request = request.into_inner();
        // The first match decides which files are searched, and so how long a search takes. With the
        // caller's own first, that time would reveal text in the events of others.
        if let Some(condition) = sight.audit_condition(&root, &caller) {
            request.matches.insert(0, condition);
        }
        let mut page = self.audit_reader.read(request).await?;
        page.events
            .retain(|event| sight.has_event(&root, &caller, &event.json));
        Ok(Response::new(page))
    }
}
