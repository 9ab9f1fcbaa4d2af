//! Calls between members: the leader fetches the bundles, so others ask it.

use std::time::Duration;

use chancery_api::chancery::federation::v1 as api;
use chancery_api::chancery::federation::v1::federation_leader_client::FederationLeaderClient;
use chancery_api::chancery::federation::v1::federation_leader_server::FederationLeader;
use chancery_api::chancery::peer::v1::Target;
use chancery_api::spire::api::types;
use chancery_cluster::Consensus;
use chancery_cluster::peer_keys::PeerKeys;
use chancery_cluster::peers::MESSAGE_BYTES_MAX;
use chancery_cluster::server::PeerServer;
use chancery_grpc_service::grpc_service;
use chancery_transport::PeerTls;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::fetch;
use super::refresher::Federation;

/// Time limit for the status.
const STATUS_LIMIT: Duration = Duration::from_secs(5);
/// Time limit for a refresh: a fetch, and a write.
const REFRESH_LIMIT: Duration = fetch::LIMIT.saturating_add(STATUS_LIMIT);

/// Connects to the leader with this node's peer key.
#[derive(Clone)]
pub struct MemberLink {
    /// Keys and addresses of the members.
    pub keys: PeerKeys,
    /// TLS with this node's key.
    pub tls: PeerTls,
}

fn no_leader() -> Status {
    Status::unavailable("only the leader fetches bundles, and no leader is known; try again")
}

impl MemberLink {
    fn leader(
        &self,
        consensus: &Consensus,
    ) -> Result<(FederationLeaderClient<Channel>, Target), Status> {
        let leader = consensus.leadership().leader.ok_or_else(no_leader)?;
        let (address, pin) = self.keys.find(leader).ok_or_else(no_leader)?;
        let target = Target {
            cluster_id: consensus.cluster_id().to_owned(),
            to: leader,
            from: consensus.me(),
            ..Target::default()
        };
        let client = FederationLeaderClient::new(self.tls.channel(&address, pin));
        Ok((client.max_decoding_message_size(MESSAGE_BYTES_MAX), target))
    }

    /// Reports the relationships in this node's configuration, and returns the status.
    pub(super) async fn report(
        &self,
        consensus: &Consensus,
        configured: Vec<types::FederationRelationship>,
    ) -> Result<api::GetStatusResponse, Status> {
        let (mut client, target) = self.leader(consensus)?;
        let request = api::ReportRequest {
            target: Some(target),
            configured,
        };
        answer(client.report(request), STATUS_LIMIT).await
    }

    /// Has the leader fetch a bundle.
    pub(super) async fn refresh(
        &self,
        consensus: &Consensus,
        trust_domain: &str,
    ) -> Result<(), Status> {
        let (mut client, target) = self.leader(consensus)?;
        let request = api::RefreshRequest {
            target: Some(target),
            trust_domain: trust_domain.to_owned(),
        };
        answer(client.refresh(request), REFRESH_LIMIT)
            .await
            .map(drop)
    }
}

async fn answer<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
    limit: Duration,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        // Without the details of the connection between the nodes.
        Ok(Err(status)) => Err(Status::new(status.code(), status.message())),
        Err(_) => Err(Status::unavailable(format!(
            "the leader did not answer within {limit:?}; try again"
        ))),
    }
}

/// Serves the other members while this node leads.
pub struct LeaderService {
    peers: PeerServer,
    federation: Federation,
}

impl LeaderService {
    /// Serves the members that `peers` admits.
    pub fn new(peers: PeerServer, federation: Federation) -> Self {
        Self { peers, federation }
    }

    fn leads(&self) -> Result<(), Status> {
        match self.federation.leads() {
            true => Ok(()),
            false => Err(Status::failed_precondition(
                "this node does not lead any more; try again",
            )),
        }
    }
}

#[grpc_service]
impl FederationLeader for LeaderService {
    async fn report(
        &self,
        request: Request<api::ReportRequest>,
    ) -> Result<Response<api::GetStatusResponse>, Status> {
        let target = request.get_ref().target.as_ref();
        let from = self.peers.check(&request, target)?;
        self.leads()?;
        let configured = request.into_inner().configured;
        self.federation.note_configured(from, &configured);
        Ok(Response::new(self.federation.own_status()))
    }

    async fn refresh(
        &self,
        request: Request<api::RefreshRequest>,
    ) -> Result<Response<api::RefreshResponse>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        self.leads()?;
        let name = request.into_inner().trust_domain;
        self.federation.refresh_here(&name).await?;
        Ok(Response::new(api::RefreshResponse {}))
    }
}
