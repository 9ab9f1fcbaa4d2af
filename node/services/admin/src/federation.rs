//! `chancery.federation.v1.Federation`: when the bundles of other trust domains were fetched.

use chancery_api::chancery::federation::v1 as api;
use chancery_api::chancery::federation::v1::federation_server::Federation;
use tonic::{Request, Response, Status};

use super::{Context, permit};

pub(super) struct FederationService {
    context: Context,
}

impl FederationService {
    pub(super) fn new(context: Context) -> Self {
        Self { context }
    }
}

#[tonic::async_trait]
impl Federation for FederationService {
    async fn get_status(
        &self,
        request: Request<api::GetStatusRequest>,
    ) -> Result<Response<api::GetStatusResponse>, Status> {
        permit(&request)?;
        let status = self.context.federation()?.status().await?;
        Ok(Response::new(status))
    }
}
