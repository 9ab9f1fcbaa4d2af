//! The checked configuration: typed, complete, valid by construction.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use chancery_admission::pacing::RenewalWindow;
use chancery_admission::ratelimit::settings::RateLimit;
use chancery_base::cidr::Cidr;
use chancery_config::HostPort;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_raft_store::model::{AuthorityScope, IssuanceMode};
use chancery_telemetry::{LogFormat, LogLevel};
use chancery_transport::AgentPortLimits;
use serde::Deserialize;

use super::keys::Keys;
use super::node_attestors::NodeAttestors;
use super::web::Web;

/// A checked configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Trust domain of the cluster.
    pub trust_domain: TrustDomain,
    /// Directory of this node's state.
    pub data_dir: PathBuf,
    /// The set of defaults that the other values follow.
    pub defaults: super::Defaults,
    /// Region of this node.
    pub region: Option<String>,
    /// Lowest severity that is logged at the start.
    pub log_level: LogLevel,
    /// Format of the log.
    pub log_format: LogFormat,
    /// File that the log is appended to; `None` is standard error.
    pub log_file: Option<PathBuf>,
    /// Whether messages have their source file and line.
    pub log_source_location: bool,
    /// SPIFFE IDs of administrators.
    pub admin_ids: Vec<SpiffeId>,
    /// Agent port and admin socket.
    pub api: Api,
    /// Peer port.
    pub peer: Peer,
    /// What TLS connections may use.
    pub tls: chancery_tls::Policy,
    /// The same for the public HTTPS endpoints.
    pub web_tls: chancery_tls::Policy,
    /// Rate limits.
    pub ratelimit: RateLimit,
    /// Queue for signatures.
    pub pacing: Pacing,
    /// How the cluster is formed.
    pub cluster: Cluster,
    /// Consensus timers and log.
    pub raft: Raft,
    /// Disk space.
    pub storage: Storage,
    /// The audit log.
    pub audit: chancery_audit::Settings,
    /// Lifetimes of SVIDs and authorities.
    pub issuance: Issuance,
    /// Eviction of expired agents.
    pub agents: Agents,
    /// Where the private keys of authorities are.
    pub keys: Keys,
    /// Methods of node attestation besides join tokens.
    pub node_attestors: NodeAttestors,
    /// Everything that uses the API servers of Kubernetes clusters.
    pub kubernetes: super::Kubernetes,
    /// The Istio meshes whose CA this cluster is.
    pub istio: Option<chancery_istio::Settings>,
    /// A cluster that its servers replace when they start.
    pub recovery: Option<super::Recovery>,
    /// `[backup]`.
    pub backup: super::Backup,
    /// `[[plugins]]`: the enabled ones.
    pub plugins: Vec<chancery_plugin::PluginConfig>,
    /// Upstream CA that signs this cluster's authorities; `None`: each is a root.
    pub upstream: Option<chancery_issuance::upstream::Settings>,
    /// The parent, if this cluster is an isolated department.
    pub isolated_parent: Option<super::IsolatedParent>,
    /// Identity providers for people and CI jobs.
    pub sign_in: chancery_sign_in::Settings,
    /// Issuers whose tokens get SVIDs.
    pub platforms: Vec<chancery_platform::Platform>,
    /// Address that serves `/metrics`.
    pub metrics: Option<SocketAddr>,
    /// `[metrics.tls]`.
    pub metrics_tls: Option<chancery_tls::metrics_settings::MetricsTlsSettings>,
    /// Whether metrics are also served under SPIRE's names.
    pub spire_metric_names: bool,
    /// Address that serves health checks.
    pub health: Option<SocketAddr>,
    /// Paths of the health checks.
    pub health_paths: HealthPaths,
    /// Public HTTPS endpoints: trust bundle and OIDC discovery.
    pub web: Web,
    /// Whether the program runs as `spire-server`, so that its log and the order of entries are SPIRE's.
    pub is_spire_server: bool,
    /// The file.
    pub written: crate::values::Written,
}

/// Paths of the health checks: different, and neither is `/metrics`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthPaths {
    /// Liveness: whether the process responds.
    pub live: String,
    /// Readiness: whether this node can issue SVIDs.
    pub ready: String,
}

/// Agent port and admin socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Api {
    /// Address to listen on.
    pub address: SocketAddr,
    /// Address that agents and other members connect to.
    pub advertise: HostPort,
    /// Address of the whole cluster for clients in other networks.
    pub external_address: Option<HostPort>,
    /// Path of the admin socket.
    pub admin_socket: PathBuf,
    /// Limits of the agent port.
    pub limits: AgentPortLimits,
    /// IP ranges of load balancers whose PROXY protocol headers are trusted.
    pub proxy_protocol_trusted_cidrs: Vec<Cidr>,
}

/// Queue for signatures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pacing {
    /// Most waiting SVIDs of each class.
    pub waiting_max: u32,
    /// How fast agents replace SVIDs of a tainted authority.
    pub renewal_window: RenewalWindow,
}

/// Peer port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Address to listen on.
    pub address: SocketAddr,
    /// Address that the other nodes connect to.
    pub advertise: HostPort,
}

/// How the cluster is formed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Every node that forms the new cluster, in the order of the file. Empty, or includes this
    /// node's [`Peer::advertise`].
    pub peers: Vec<HostPort>,
    /// File with the shared secret; set whenever `peers` has more than one node.
    pub secret_file: Option<PathBuf>,
    /// File with the token by which a node without a cluster joins one.
    pub join_token_file: Option<PathBuf>,
    /// Whether this node is promoted to voter automatically.
    pub auto_promote: bool,
    /// Preferred region of the leader.
    pub leader_region: Option<String>,
}

/// Space on the disk of the data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Storage {
    /// Free bytes below which writes are refused.
    pub min_free: u64,
    /// Size of the reserve file in bytes; 0: no reserve.
    pub reserve: u64,
}

/// Consensus timers and log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Raft {
    /// Raft timers.
    pub profile: RaftProfile,
    /// Log entries between snapshots.
    pub snapshot_after_entries: u32,
    /// Log entries kept after a snapshot.
    pub entries_kept_after_snapshot: u32,
}

impl Raft {
    /// Time between the leader's heartbeats.
    pub fn heartbeat(&self) -> Duration {
        Duration::from_millis(250) * self.profile.scale()
    }

    /// Shortest and longest wait before an election. It begins at the end of the leader's lease,
    /// which lasts as long as the longest wait: at least three heartbeat intervals pass without a
    /// heartbeat before an election.
    pub fn election(&self) -> (Duration, Duration) {
        let scale = self.profile.scale();
        (
            Duration::from_millis(300) * scale,
            Duration::from_millis(450) * scale,
        )
    }
}

/// Lifetimes of SVIDs and authorities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issuance {
    /// Which key signs X.509-SVIDs in a cluster that this node creates, if configured.
    pub mode: Option<IssuanceMode>,
    /// Whether nodes share authorities in a cluster that this node creates, if configured.
    pub authority_scope: Option<AuthorityScope>,
    /// Lifetime of a node's intermediate CA, at most a sixth of `ca_ttl`.
    pub intermediate_ttl: Duration,
    /// Key type of a node's intermediate CA; never RSA.
    pub intermediate_key_type: CaKeyType,
    /// Lifetime of agents' SVIDs.
    pub agent_ttl: Duration,
    /// Lifetime of a workload's X.509-SVID if its entry sets none.
    pub default_x509_svid_ttl: Duration,
    /// Lifetime of a JWT-SVID if its entry sets none.
    pub default_jwt_svid_ttl: Duration,
    /// Lifetime of this node's server SVID.
    pub server_svid_ttl: Duration,
    /// Lifetime of a new authority.
    pub ca_ttl: Duration,
    /// Time without a quorum's confirmation after which this node stops issuing; zero is strict.
    /// At most `agent_ttl`.
    pub stale_issuance_limit: Duration,
    /// Without a quorum, polls are answered even if a majority may run elsewhere.
    pub always_answer_polls: bool,
    /// Key type of a new authority.
    pub ca_key_type: CaKeyType,
    /// Key type of a new JWT authority.
    pub jwt_key_type: CaKeyType,
    /// `iss` claim of JWT-SVIDs.
    pub jwt_issuer: Option<String>,
    /// Whether an X.509-SVID without a common name has its SPIFFE ID in the subject.
    pub unique_subjects: bool,
    /// Whether JWT-SVIDs are disabled.
    pub disable_jwt_svids: bool,
    /// Whether WIT-SVIDs are issued.
    pub enable_wit_svids: bool,
    /// Lifetime of a WIT-SVID if its entry sets none.
    pub default_wit_svid_ttl: Duration,
    /// Key type of a new WIT authority.
    pub wit_key_type: CaKeyType,
    /// `iss` claim of WIT-SVIDs.
    pub wit_issuer: Option<String>,
    /// Whether WAGs are issued. Then `jwt_issuer` is an HTTPS URL.
    pub enable_wags: bool,
    /// The same for access tokens.
    pub enable_access_tokens: bool,
    /// CA certificates of the swarms' identity providers; the system's if `None`.
    pub user_issuer_ca_file: Option<PathBuf>,
    /// Subject of a new authority.
    pub ca_subject: CaSubject,
}

/// Eviction of expired agents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agents {
    /// Time after the expiry of its SVID when an agent is evicted; `None`: never.
    pub prune_expired_for: Option<Duration>,
    /// Most agents evicted at a time.
    pub prune_batch_size: u32,
    /// Whether agents that cannot attest again by themselves are evicted too.
    pub prune_tofu: bool,
    /// Seconds after the expiry of its SVID in which an agent may return; 0: never.
    pub return_within: u32,
}

/// Subject of a new authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaSubject {
    /// Country attributes, in order.
    pub country: Vec<String>,
    /// Organization attributes, in order.
    pub organization: Vec<String>,
    /// Common name.
    pub common_name: Option<String>,
}

/// Raft timers for a kind of network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftProfile {
    /// Round trips of up to 300 ms, within and between regions.
    Lan,
    /// Longer round trips, and links that stall for seconds.
    Wan,
}

impl RaftProfile {
    fn scale(self) -> u32 {
        match self {
            Self::Lan => 1,
            Self::Wan => 10,
        }
    }
}

/// Key type of a new authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum CaKeyType {
    /// ECDSA over P-256.
    #[serde(rename = "ec-p256")]
    EcP256,
    /// ECDSA over P-384.
    #[serde(rename = "ec-p384")]
    EcP384,
    /// RSA of 2048 bits.
    #[serde(rename = "rsa-2048")]
    Rsa2048,
    /// RSA of 4096 bits.
    #[serde(rename = "rsa-4096")]
    Rsa4096,
}
