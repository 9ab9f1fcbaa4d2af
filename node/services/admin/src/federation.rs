//! `chancery.federation.v1.Federation`: when the bundles of other trust domains were fetched.

use chancery_admission::call::permit;
use chancery_api::chancery::federation::v1 as api;
use chancery_api::chancery::federation::v1::federation_server::Federation;
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

pub(crate) struct FederationService {
    pub(crate) federation: chancery_web::federation::Federation,
}

#[grpc_service]
impl Federation for FederationService {
    async fn get_status(
        &self,
        request: Request<api::GetStatusRequest>,
    ) -> Result<Response<api::GetStatusResponse>, Status> {
        permit(&request)?;
        let status = self.federation.status().await?;
        Ok(Response::new(status))
    }
}
