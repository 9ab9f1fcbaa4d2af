//! The host services `AgentStore` and `IdentityProvider`.

use std::sync::{Arc, OnceLock};

use chancery_grpc_service::grpc_service;
use chancery_identity::id::SpiffeId;
use chancery_plugin::sdk::agent_store::agent_store_server::{self, AgentStore, AgentStoreServer};
use chancery_plugin::sdk::agent_store::{AgentInfo, GetAgentInfoRequest, GetAgentInfoResponse};
use chancery_plugin::sdk::identity_provider::identity_provider_server::{
    self, IdentityProvider, IdentityProviderServer,
};
use chancery_plugin::sdk::identity_provider::{
    FetchX509IdentityRequest, FetchX509IdentityResponse, X509Identity,
};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::Server;

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct HostServices(Arc<OnceLock<Server>>);

impl HostServices {
    pub(crate) const NAMES: [&str; 2] = [
        agent_store_server::SERVICE_NAME,
        identity_provider_server::SERVICE_NAME,
    ];

    pub(crate) fn routes(&self) -> Routes {
        Routes::new(AgentStoreServer::new(self.clone()))
            .add_service(IdentityProviderServer::new(self.clone()))
    }

    /// Serves from now on.
    pub(crate) fn set(&self, server: Server) {
        self.0.get_or_init(|| server);
    }

    fn server(&self) -> Result<&Server, Status> {
        let starting = || Status::failed_precondition("the server is starting; try again");
        self.0.get().ok_or_else(starting)
    }
}

#[grpc_service]
impl AgentStore for HostServices {
    async fn get_agent_info(
        &self,
        request: Request<GetAgentInfoRequest>,
    ) -> Result<Response<GetAgentInfoResponse>, Status> {
        let Server { state, issuer } = self.server()?;
        let agent_id = request.into_inner().agent_id;
        // Attestors trust an ID on its first use only, which may have been at another node.
        state.ensure_latest().await?;
        let id = SpiffeId::parse(&agent_id).ok();
        let id = id.filter(|id| id.is_member_of(issuer.trust_domain()));
        if id.is_none_or(|id| state.local().agent(id.path()).is_none()) {
            return Err(Status::not_found("no such agent"));
        }
        let info = Some(AgentInfo { agent_id });
        Ok(Response::new(GetAgentInfoResponse { info }))
    }
}

#[grpc_service]
impl IdentityProvider for HostServices {
    /// Returns a new SVID with the server's ID. The key of the agent port stays in the server.
    async fn fetch_x509_identity(
        &self,
        _: Request<FetchX509IdentityRequest>,
    ) -> Result<Response<FetchX509IdentityResponse>, Status> {
        let server = self.server()?;
        server.state.ensure_fresh().await?;
        let signed = server.issuer.sign_server_svid().await;
        let (svid, key) = signed.map_err(Into::<Status>::into)?;
        Ok(Response::new(FetchX509IdentityResponse {
            identity: Some(X509Identity {
                cert_chain: svid.chain,
                private_key: key.to_vec(),
            }),
            bundle: server.bundle(),
        }))
    }
}
