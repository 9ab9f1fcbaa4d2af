//! A Chancery cluster or SPIRE servers as upstream.
//!
//! The servers must present `spiffe://TD/spire/server` of this cluster's own trust domain.
//! `identity` authenticates this node to them in the background; `call` requests signatures and
//! publishes keys; `follow` receives their trust bundle. Any of the servers can answer.

mod call;
mod enrolment;
mod follow;
mod identity;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use chancery_client::proxy::Proxy;
use chancery_client::servers::{self, Servers};
use chancery_client::tls::Trust;
use chancery_identity::bundle::{Bundle, JwtAuthority};
use chancery_identity::id::TrustDomain;
use tokio::sync::{mpsc, watch};
use tonic::Request;

use super::{
    CLUSTER_METADATA, KeysInUse, Minted, PAST_CLUSTER_METADATA, ParentSettings, Upstream,
    UpstreamError,
};
pub use enrolment::Enrolment;
use identity::Identity;

/// A member that waits for the parent's admission.
#[derive(Debug, Clone)]
pub struct Applicant {
    /// Its ID.
    pub node_id: u64,
    /// See [`chancery_raft_store::model::Member::parent_token`].
    pub hidden_token: String,
    /// See [`chancery_raft_store::model::Member::joined_through`].
    pub joined_through: u64,
}

/// See [`LocalCluster::application`].
pub type Application = watch::Sender<String>;

/// What this cluster has recorded about itself.
#[derive(Debug, Clone, Default)]
pub struct LocalCluster {
    /// Cluster id; empty before the cluster is founded.
    pub cluster_id: String,
    /// Id of the cluster that this node has joined, also before the state has it.
    pub member_of: String,
    /// Id of this node.
    pub node_id: u64,
    /// Whether this node has caught up with its cluster since it started.
    pub has_caught_up: bool,
    /// Name of the department that this cluster belongs to, once its parent has sent it.
    pub department: Option<String>,
    /// Sequence number of this cluster's trust bundle. It changes with every change of the parent's
    /// bundle.
    pub bundle_sequence: u64,
    /// Sequence number of the parent's bundle when it was last recorded; 0 if it never was.
    pub upstream_sequence: u64,
    /// The parent's roots as this cluster has recorded them (DER).
    pub parent_roots: Vec<Vec<u8>>,
    /// The parent's servers as this cluster has recorded them.
    pub parent_servers: Vec<String>,
    /// This node has restored or recovered the cluster, so the state may be older than its configuration.
    pub is_restored_here: bool,
    /// The latest checkpoints of the audit logs of its members.
    pub audit_checkpoints: Vec<chancery_api::chancery::audit::v1::Checkpoint>,
    /// Its IDs before restores and recoveries.
    pub past_cluster_ids: Vec<String>,
    /// The members that wait for the parent's admission.
    pub applicants: Vec<Applicant>,
    /// Receives the hidden join token with which this node waits for it, and an empty text afterwards. `None` if
    /// no other member could vouch for it.
    pub application: Option<Application>,
}

/// Reads the current values. It is called often, so it must be fast.
pub type ReadLocalCluster = Arc<dyn Fn() -> LocalCluster + Send + Sync>;

/// The upstream servers, as this node reaches them.
pub struct Parent {
    trust_domain: TrustDomain,
    name: String,
    version: String,
    local_cluster: ReadLocalCluster,
    identity: Identity,
    /// From the parent's last response.
    stolen_roots: std::sync::Mutex<Vec<String>>,
}

impl Parent {
    /// Starts to authenticate at once, because a join token expires soon. It stops when the value
    /// is dropped. `version` is this program's version; the folder `dir` is created and keeps what
    /// must survive a restart. Call it within a runtime.
    ///
    /// # Errors
    /// [`UpstreamError::Unusable`]: the TLS provider fails, `HTTPS_PROXY` is invalid, or the folder
    /// cannot be created.
    pub fn new(
        settings: ParentSettings,
        trust_domain: TrustDomain,
        version: String,
        dir: PathBuf,
        local_cluster: ReadLocalCluster,
    ) -> Result<Self, UpstreamError> {
        let proxy = Proxy::of_process();
        let proxy = proxy.map_err(|error| UpstreamError::Unusable(error.to_string()))?;
        Self::with_proxy(settings, trust_domain, version, dir, local_cluster, proxy)
    }

    fn with_proxy(
        settings: ParentSettings,
        trust_domain: TrustDomain,
        version: String,
        dir: PathBuf,
        local_cluster: ReadLocalCluster,
        proxy: Proxy,
    ) -> Result<Self, UpstreamError> {
        let nobody_yet = Trust {
            trust_domain: trust_domain.clone(),
            roots: Vec::new(),
        };
        let servers =
            Servers::new(settings.servers, Some(nobody_yet), proxy).map_err(identity::tls)?;
        servers.exclude_cluster(local_cluster().member_of);
        servers.avoid_stolen_servers(local_cluster().parent_servers);
        let identity = Identity::new(
            servers,
            settings.identity,
            trust_domain.clone(),
            dir,
            Arc::clone(&local_cluster),
        )?;
        Ok(Self {
            stolen_roots: std::sync::Mutex::default(),
            trust_domain,
            name: settings.name,
            version,
            local_cluster,
            identity,
        })
    }

    /// The parent's servers, as soon as they accept this node as a downstream server.
    ///
    /// # Errors
    /// Why they do not.
    pub async fn servers(&self) -> Result<&Servers, UpstreamError> {
        self.identity.servers().await
    }

    /// The parent's servers as it has last named them to this node. Empty unless the node is enrolled.
    pub fn members(&self) -> Vec<String> {
        self.identity.members()
    }

    /// The parent's roots as this cluster has recorded them (DER).
    pub fn recorded_roots(&self) -> Vec<Vec<u8>> {
        (self.local_cluster)().parent_roots
    }

    /// Name of this cluster in the parent's lists; may be empty.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Adds this cluster's ids to a request.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = servers::request(message);
        // There is none before the cluster is founded.
        let LocalCluster {
            cluster_id: id,
            past_cluster_ids,
            ..
        } = (self.local_cluster)();
        if let (false, Ok(id)) = (id.is_empty(), id.parse()) {
            request.metadata_mut().insert(CLUSTER_METADATA, id);
        }
        for id in past_cluster_ids.iter().filter_map(|id| id.parse().ok()) {
            request.metadata_mut().append(PAST_CLUSTER_METADATA, id);
        }
        request
    }
}

impl fmt::Debug for Parent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parent = f.debug_struct("Parent").field("name", &self.name).finish();
        parent.and_then(|()| write!(f, " as {:?}", self.identity))
    }
}

#[tonic::async_trait]
impl Upstream for Parent {
    fn kind(&self) -> &'static str {
        "parent"
    }

    fn stolen_roots(&self) -> Vec<String> {
        chancery_base::lock(&self.stolen_roots).clone()
    }

    async fn reach(&self) -> Result<(), UpstreamError> {
        call::reach(self).await
    }

    async fn mint_ca(&self, csr: &[u8], ttl: i64) -> Result<Minted, UpstreamError> {
        call::mint_ca(self, csr, ttl).await
    }

    async fn publish_jwt_key(&self, key: &JwtAuthority) -> Result<(), UpstreamError> {
        call::publish_jwt_key(self, key).await
    }

    async fn publish_wit_key(&self, key: &JwtAuthority) -> Result<(), UpstreamError> {
        call::publish_wit_key(self, key).await
    }

    async fn follow(
        &self,
        keys_in_use: watch::Receiver<KeysInUse>,
        bundles: mpsc::Sender<Bundle>,
    ) -> UpstreamError {
        follow::follow(self, keys_in_use, bundles).await
    }
}
