//! Lists and prolongs the live identities of a swarm at the members that minted them, and answers the other
//! members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_api::chancery::peer::v1::Target;
use chancery_api::chancery::swarm::v1 as api;
use chancery_api::chancery::swarm::v1::swarm_peer_client::SwarmPeerClient;
use chancery_api::chancery::swarm::v1::swarm_peer_server::SwarmPeer;
use chancery_cluster::peer_keys::AddressAndPin;
use chancery_cluster::peers::MESSAGE_BYTES_MAX;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_raft_store::command::UseProof;
use chancery_raft_store::model::Swarm;
use chancery_web::federation::MemberLink;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use prost::Message as _;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::Swarms;
use super::identities::{Identities, page_size};

/// Time limit for a member's answer.
const LIMIT: Duration = Duration::from_secs(2);

/// Most bytes of a page, below gRPC's usual limit.
const PAGE_BYTES_MAX: usize = 3 << 20;

/// All members, this node included. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    state: StateHandle,
    members: MemberLink,
    own: Identities,
    /// By node. Extensions are too frequent for a handshake each.
    channels: Arc<Mutex<BTreeMap<u64, (AddressAndPin, Channel)>>>,
}

impl Peers {
    pub(super) fn new(state: StateHandle, members: MemberLink, own: Identities) -> Self {
        Self {
            state,
            members,
            own,
            channels: Arc::default(),
        }
    }

    /// A page of the identities of all nodes.
    pub async fn list(
        &self,
        swarm: &Swarm,
        request: &api::ListIdentitiesRequest,
    ) -> api::ListIdentitiesResponse {
        let now = self.state.earlier_clock();
        let nodes = self.counting_nodes(swarm);
        let answers = nodes.iter().map(|node| self.ask(*node, swarm, request));
        let mut page = api::ListIdentitiesResponse::default();
        for (node, answer) in nodes.iter().zip(futures::future::join_all(answers).await) {
            if answer
                .as_ref()
                .is_none_or(|a| !a.incomplete_nodes.is_empty())
            {
                page.incomplete_nodes.push(*node);
            }
            page.identities
                .extend(answer.unwrap_or_default().identities);
        }

        let identities = &mut page.identities;
        // Each node that has extended an identity lists it too. The latest end counts.
        identities.sort_unstable_by(|one, other| {
            (&one.spiffe_id, other.ends_at).cmp(&(&other.spiffe_id, one.ends_at))
        });
        identities.dedup_by(|one, other| one.spiffe_id == other.spiffe_id);
        let mut bytes = 0;
        let fitting = identities.iter().take(page_size(request));
        let fitting = fitting.take_while(|identity| {
            bytes += identity.encoded_len();
            bytes <= PAGE_BYTES_MAX
        });
        let fitting = fitting.count();
        if identities.len() > fitting {
            identities.truncate(fitting);
            let last = identities.last().map(|last| last.spiffe_id.clone());
            page.next_page_token = last.unwrap_or_default();
        }

        let directory = self.state.local();
        let root = format!("spiffe://{}", directory.cluster().trust_domain);
        for identity in identities {
            let path = identity.spiffe_id.strip_prefix(&root).unwrap_or_default();
            identity.revoked = directory.swarms().revocation_of(path, now).is_some();
        }
        page
    }

    /// Asks the other members to count an identity for longer. Returns whether one of them does.
    pub(super) async fn prolong(
        &self,
        swarm: &Swarm,
        request: &api::ProlongIdentityRequest,
    ) -> bool {
        let mut nodes = self.counting_nodes(swarm);
        nodes.remove(&self.state.consensus().me());
        let mut answers = FuturesUnordered::new();
        for node in nodes {
            answers.push(self.prolong_at(node, request.clone()));
        }
        while let Some(answer) = answers.next().await {
            if answer == Some(true) {
                return true;
            }
        }
        false
    }

    async fn prolong_at(
        &self,
        node: u64,
        mut request: api::ProlongIdentityRequest,
    ) -> Option<bool> {
        request.target = Some(self.target(node));
        let mut client = SwarmPeerClient::new(self.channel(node)?);
        let answer = tokio::time::timeout(LIMIT, client.prolong_identity(request)).await;
        Some(answer.ok()?.ok()?.into_inner().is_counted)
    }

    /// A node without a share has no live identities.
    fn counting_nodes(&self, swarm: &Swarm) -> BTreeSet<u64> {
        let now = self.state.earlier_clock();
        let directory = self.state.local();
        let quota = directory.swarms().quota(&swarm.name);
        let shares = quota.iter().flat_map(|quota| &quota.shares);
        let shares = shares.filter(|share| share.live > 0 && share.until >= now);
        shares.map(|share| share.node_id).collect()
    }

    fn target(&self, node: u64) -> Target {
        let consensus = self.state.consensus();
        Target {
            cluster_id: consensus.cluster_id().to_owned(),
            to: node,
            from: consensus.me(),
            ..Target::default()
        }
    }

    fn channel(&self, node: u64) -> Option<Channel> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        channels.retain(|node, (known, _)| self.members.keys.find(*node).as_ref() == Some(&*known));
        let endpoint = self.members.keys.find(node)?;
        let (_, channel) = channels.entry(node).or_insert_with(|| {
            let channel = self.members.tls.channel(&endpoint.0, endpoint.1);
            (endpoint, channel)
        });
        Some(channel.clone())
    }

    async fn ask(
        &self,
        node: u64,
        swarm: &Swarm,
        request: &api::ListIdentitiesRequest,
    ) -> Option<api::ListIdentitiesResponse> {
        if node == self.state.consensus().me() {
            return Some(self.own.list(swarm, request));
        }
        let (address, pin) = self.members.keys.find(node)?;
        let request = api::ListOwnIdentitiesRequest {
            target: Some(self.target(node)),
            page: Some(request.clone()),
        };
        let mut client = SwarmPeerClient::new(self.members.tls.channel(&address, pin))
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answer = tokio::time::timeout(LIMIT, client.list_own_identities(request)).await;
        Some(answer.ok()?.ok()?.into_inner())
    }
}

/// Answers the other members.
pub struct SwarmPeerService {
    peers: PeerServer,
    swarms: Swarms,
}

impl SwarmPeerService {
    /// Serves the members that `peers` admits.
    pub fn new(peers: PeerServer, swarms: Swarms) -> Self {
        Self { peers, swarms }
    }
}

#[grpc_service]
impl SwarmPeer for SwarmPeerService {
    async fn list_own_identities(
        &self,
        request: Request<api::ListOwnIdentitiesRequest>,
    ) -> Result<Response<api::ListIdentitiesResponse>, Status> {
        let target = request.get_ref().target.as_ref();
        self.peers.check(&request, target)?;
        let page = request.into_inner().page.unwrap_or_default();
        let swarm = self.swarms.state.local().swarms().get(&page.swarm).cloned();
        let swarm = swarm.ok_or_else(|| Status::not_found("swarm not found"))?;
        Ok(Response::new(self.swarms.identities.list(&swarm, &page)))
    }

    async fn prolong_identity(
        &self,
        request: Request<api::ProlongIdentityRequest>,
    ) -> Result<Response<api::ProlongIdentityResponse>, Status> {
        let asked = request.get_ref();
        self.peers.check(&request, asked.target.as_ref())?;
        let swarm = self
            .swarms
            .state
            .local()
            .swarms()
            .get(&asked.swarm)
            .cloned();
        let swarm = swarm.ok_or_else(|| Status::not_found("swarm not found"))?;
        let is_counted = self.swarms.prolong_own(&swarm, asked).await?;
        Ok(Response::new(api::ProlongIdentityResponse { is_counted }))
    }

    async fn use_proof(
        &self,
        request: Request<api::UseProofRequest>,
    ) -> Result<Response<api::UseProofResponse>, Status> {
        let target = request.get_ref().target.as_ref();
        self.peers.check(&request, target)?;
        let api::UseProofRequest {
            digest, expires_at, ..
        } = request.into_inner();
        let single_use = &self.swarms.proofs.single_use;
        single_use.decide(UseProof { digest, expires_at }).await?;
        Ok(Response::new(api::UseProofResponse {}))
    }
}
