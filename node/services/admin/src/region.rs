//! `chancery.region.v1.Region`: the region of this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_admission::call::permit;
use chancery_api::chancery::region::v1::region_server::Region;
use chancery_api::chancery::region::v1::{GetRegionRequest, GetRegionResponse};
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

/// Clients measure their distance by these calls, so it never waits for state or for other nodes.
pub struct RegionService {
    region: String,
    impaired: Arc<AtomicBool>,
}

impl RegionService {
    /// `region` as configured.
    pub fn new(region: Option<String>, impaired: Arc<AtomicBool>) -> Self {
        Self {
            region: region.unwrap_or_default(),
            impaired,
        }
    }
}

#[grpc_service]
impl Region for RegionService {
    async fn get_region(
        &self,
        request: Request<GetRegionRequest>,
    ) -> Result<Response<GetRegionResponse>, Status> {
        permit(&request)?;
        Ok(Response::new(GetRegionResponse {
            region: self.region.clone(),
            impaired: self.impaired.load(Ordering::Relaxed),
        }))
    }
}
