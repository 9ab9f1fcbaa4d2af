//! Calls between members, which pass a domain's state on.

use std::time::Duration;

use chancery_api::chancery::peer::v1::Target;
use chancery_api::chancery::web::v1 as wire;
use chancery_api::chancery::web::v1::WebCertificate;
use chancery_api::chancery::web::v1::web_certificates_client::WebCertificatesClient;
use chancery_api::chancery::web::v1::web_certificates_server::WebCertificates;
use chancery_cluster::peer_keys::PeerKeys;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use chancery_transport::PeerTls;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use super::store::{AcmeStore, STATE_BYTES_MAX, StoreError};

/// Time limit of a call.
const LIMIT: Duration = Duration::from_secs(5);

/// The other members of the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Members {
    state: StateHandle,
    keys: PeerKeys,
    tls: PeerTls,
    /// Number of nodes that form the cluster.
    founders: usize,
}

/// What the other members answered.
#[derive(Debug)]
pub(super) struct Answers {
    /// What they have that is newer.
    pub(super) newer: Vec<WebCertificate>,
    /// Some did not answer, or have not joined yet.
    pub(super) incomplete: bool,
}

impl Members {
    /// Connects to them with this node's peer key. `founders` is the number of nodes that form the
    /// cluster, which join one by one.
    pub fn new(state: StateHandle, keys: PeerKeys, tls: PeerTls, founders: usize) -> Self {
        Self {
            state,
            keys,
            tls,
            founders,
        }
    }

    pub(super) fn state(&self) -> &StateHandle {
        &self.state
    }

    fn others(&self) -> Vec<u64> {
        let me = self.state.consensus().me();
        let directory = self.state.local();
        let ids = directory.members().map(|member| member.node_id);
        ids.filter(|id| *id != me).collect()
    }

    fn client(&self, to: u64) -> Option<(WebCertificatesClient<Channel>, Target)> {
        let (address, pin) = self.keys.find(to)?;
        let consensus = self.state.consensus();
        let target = Target {
            cluster_id: consensus.cluster_id().to_owned(),
            to,
            from: consensus.me(),
            ..Target::default()
        };
        Some((
            WebCertificatesClient::new(self.tls.channel(&address, pin)),
            target,
        ))
    }

    /// Asks all of them for a newer state than `revision`.
    pub(super) async fn get(&self, domain: &str, revision: u64) -> Answers {
        let others = self.others();
        let mut answers = Answers {
            newer: Vec::new(),
            incomplete: others.len() + 1 < self.founders,
        };
        for node in others {
            let Some((mut client, target)) = self.client(node) else {
                continue;
            };
            let request = wire::GetRequest {
                target: Some(target),
                domain: domain.to_owned(),
                revision,
            };
            match tokio::time::timeout(LIMIT, client.get(request)).await {
                Ok(Ok(answer)) => answers.newer.extend(answer.into_inner().state),
                Ok(Err(status)) if has_none(&status) => {}
                Ok(Err(_)) | Err(_) => answers.incomplete = true,
            }
        }
        answers
    }

    /// Gives all of them a state. Returns those that do not have it now, with the reasons.
    pub(super) async fn put(&self, state: &WebCertificate) -> Vec<String> {
        let mut failed = Vec::new();
        for node in self.others() {
            let Some((mut client, target)) = self.client(node) else {
                continue;
            };
            let request = wire::PutRequest {
                target: Some(target),
                state: Some(state.clone()),
            };
            match tokio::time::timeout(LIMIT, client.put(request)).await {
                Ok(Ok(_)) => {}
                Ok(Err(status)) if has_none(&status) => {}
                Ok(Err(status)) => failed.push(format!("node {node}: {}", status.message())),
                Err(_) => failed.push(format!("node {node}: no answer within {LIMIT:?}")),
            }
        }
        failed
    }
}

/// The member has no such endpoint.
fn has_none(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition
}

/// Serves the other members.
pub struct CertificateService {
    peers: PeerServer,
    store: AcmeStore,
}

impl CertificateService {
    /// Largest request.
    pub const MESSAGE_BYTES_MAX: usize = STATE_BYTES_MAX + 1024;

    /// Serves the members that `peers` admits.
    pub fn new(peers: PeerServer, store: AcmeStore) -> Self {
        Self { peers, store }
    }
}

fn refused(error: &StoreError) -> Status {
    match error {
        StoreError::Domain => Status::failed_precondition(error.to_string()),
        StoreError::Io { .. } => Status::unavailable(error.to_string()),
        _ => Status::invalid_argument(error.to_string()),
    }
}

#[grpc_service]
impl WebCertificates for CertificateService {
    async fn get(
        &self,
        request: Request<wire::GetRequest>,
    ) -> Result<Response<wire::GetResponse>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        let request = request.into_inner();
        let held = self.store.get(&request.domain).map_err(|e| refused(&e))?;
        let state = (held.state.revision > request.revision).then(|| held.state.clone());
        Ok(Response::new(wire::GetResponse { state }))
    }

    async fn put(
        &self,
        request: Request<wire::PutRequest>,
    ) -> Result<Response<wire::PutResponse>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        let state = request.into_inner().state.unwrap_or_default();
        let store = self.store.clone();
        let written = tokio::task::spawn_blocking(move || store.put(state)).await;
        written
            .map_err(|_| Status::internal("writing ended unexpectedly"))?
            .map_err(|error| refused(&error))?;
        Ok(Response::new(wire::PutResponse {}))
    }
}
