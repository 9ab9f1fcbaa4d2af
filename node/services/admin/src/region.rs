//! `chancery.region.v1.Region`: the region of this node, and the servers that clients must avoid.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_admission::call::permit;
use chancery_api::chancery::region::v1::region_server::Region;
use chancery_api::chancery::region::v1::{GetRegionRequest, GetRegionResponse, StolenServers};
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use tonic::{Request, Response, Status};

/// Clients measure their distance by these calls, so it never waits for other nodes.
pub struct RegionService {
    region: String,
    impaired: Arc<AtomicBool>,
    state: StateHandle,
}

impl RegionService {
    /// `region` as configured.
    pub fn new(region: Option<String>, impaired: Arc<AtomicBool>, state: StateHandle) -> Self {
        Self {
            region: region.unwrap_or_default(),
            impaired,
            state,
        }
    }

    fn stolen_servers(&self) -> StolenServers {
        let (me, directory) = (self.state.consensus().me(), self.state.local());
        let own_address = directory.member(me).map(|own| own.api_address.clone());
        StolenServers {
            addresses: directory.stolen_addresses(),
            own_address: own_address.unwrap_or_default(),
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
        let wants_stolen = request.get_ref().wants_stolen_servers;
        Ok(Response::new(GetRegionResponse {
            region: self.region.clone(),
            impaired: self.impaired.load(Ordering::Relaxed),
            stolen_servers: wants_stolen.then(|| self.stolen_servers()),
        }))
    }
}
