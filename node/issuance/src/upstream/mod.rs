//! The upstream CA: it signs the certificates of this cluster's X.509 authorities, and its trust
//! bundle is shared.
//!
//! Without an upstream CA every authority is a self-signed root. With one, authorities are
//! intermediate CAs and the roots are the upstream's. Signing SVIDs never calls the upstream, so an
//! outage matters only when an authority must be renewed.
//!
//! Answers are returned unchanged; `authority` checks whether they can be used. Every call ends
//! within [`CALL_LIMIT`], or a plugin's own time limit.
//! This module does not know the replicated state or the leader.

mod disk;
mod existing;
pub mod parent;
mod pkcs11;
pub mod plugin;
pub mod vault;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;

use chancery_identity::bundle::{Bundle, JwtAuthority};
use tokio::sync::{mpsc, watch};

pub use existing::ExistingCa;

/// The value of `upstream.authority` for an offline CA.
pub const OFFLINE: &str = "manual";
/// Time limit of every call to an upstream.
pub const CALL_LIMIT: Duration = Duration::from_secs(10);
/// Metadata key with the id of the calling cluster in calls of SPIRE's methods. SPIRE servers
/// ignore it.
pub const CLUSTER_METADATA: &str = "chancery-cluster";
/// The same for each id that the cluster had before a restore or a recovery.
pub const PAST_CLUSTER_METADATA: &str = "chancery-past-cluster";
/// Metadata key with which a caller that publishes a key asks for a response without the keys of
/// the trust bundle. SPIRE servers ignore it.
pub const OMIT_KEYS_METADATA: &str = "chancery-omit-keys";

/// Configuration of the upstream CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Settings {
    /// A CA whose key is in a file.
    Disk(DiskSettings),
    /// A CA whose key is in the token that `keys.pkcs11` names.
    Pkcs11(Pkcs11Settings),
    /// A Chancery cluster, or SPIRE servers.
    Parent(ParentSettings),
    /// The PKI secrets engine of Vault or OpenBao.
    Vault(vault::VaultSettings),
    /// An offline CA, with the file of its roots.
    Manual(PathBuf),
    /// The UpstreamAuthority plugin.
    Plugin,
}

/// A CA whose key is in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskSettings {
    /// PEM: the CA's certificate, then the certificates between it and the root.
    pub certificate: PathBuf,
    /// PEM: its private key.
    pub key: PathBuf,
    /// PEM: the roots, unless the certificate is one itself.
    pub bundle: Option<PathBuf>,
    /// Whether the key is used although other users can read it.
    pub key_may_be_open: bool,
}

/// A CA whose key is in a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pkcs11Settings {
    /// PEM: the CA's certificate, then the certificates between it and the root.
    pub certificate: PathBuf,
    /// `CKA_LABEL` of its private key.
    pub key_label: Option<String>,
    /// `CKA_ID` of its private key.
    pub key_id: Option<Vec<u8>>,
    /// PEM: the roots, unless the certificate is one itself.
    pub bundle: Option<PathBuf>,
}

/// A Chancery cluster or SPIRE servers in the same trust domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentSettings {
    /// host:port of its nodes; one DNS name may have several addresses.
    pub servers: Vec<String>,
    /// Name of this cluster in the upstream's lists; may be empty.
    pub name: String,
    /// How this node authenticates.
    pub identity: ParentIdentity,
}

/// How a node authenticates to the upstream servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ParentIdentity {
    /// With the X.509-SVID that a local agent gives it. The path is the agent's Workload API
    /// socket.
    Agent(PathBuf),
    /// By node attestation, like an agent, and a downstream entry for that agent.
    Direct {
        /// PEM: roots for the first connection.
        trust_bundle: PathBuf,
        /// Credential for the attestation.
        proof: Proof,
    },
}

/// Credential for node attestation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proof {
    /// File with a join token of the upstream servers. It works once.
    JoinToken(PathBuf),
    /// An [enrolment file](parent::Enrolment). It is also the trust bundle.
    Enrolment(PathBuf),
    /// A certificate with its private key.
    X509Pop {
        /// PEM.
        private_key: PathBuf,
        /// PEM.
        certificate: PathBuf,
        /// PEM: certificates between it and the upstream servers' root.
        intermediates: Option<PathBuf>,
    },
}

/// A CA certificate from the upstream CA.
#[derive(Debug, Clone)]
pub struct Minted {
    /// DER: the new certificate, then those above it without the root.
    pub chain: Vec<Vec<u8>>,
    /// The upstream's trust bundle, requested after the signature.
    pub bundle: Bundle,
}

/// Keys that this cluster reports upstream as in use, its own and those of downstream clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeysInUse {
    /// Ids of JWT and WIT keys whose tokens must be trusted.
    pub jwt_key_ids: Vec<String>,
    /// Subject key ids of CAs that sign, will sign, or have signed SVIDs that may be in use. Empty
    /// if this is not known yet.
    pub x509_key_ids: Vec<String>,
    /// Subject key ids of CAs that will never sign again, and whose SVIDs have no holders.
    pub retired_x509_key_ids: Vec<String>,
    /// Subject key ids of the upstream's roots that this cluster has recorded.
    pub root_ids: Vec<String>,
    /// Those, and the roots that clusters below this one may still trust.
    pub trusted_root_ids: Vec<String>,
    /// This cluster and its running hosts have at least this version of the upstream's bundle, if it can tell.
    pub bundle_sequence: Option<u64>,
}

/// Why a call to an upstream failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum UpstreamError {
    /// A retry, or another node, may succeed.
    #[error("the upstream CA cannot be reached: {0}")]
    Unreachable(String),
    /// The upstream refused the call.
    #[error("the upstream CA refused: {0}")]
    Refused(String),
    /// The parent has revoked the key that was to be published.
    #[error("the parent has revoked this key; create a new one")]
    KeyRevoked,
    /// A file, key or credential of this node cannot be used.
    #[error("{0}")]
    Unusable(String),
}

impl UpstreamError {
    fn not_followed() -> Self {
        Self::Unusable("the trust bundle is not followed any more".to_owned())
    }
}

/// An upstream CA, as one node reaches it.
#[tonic::async_trait]
pub trait Upstream: Debug + Send + Sync {
    /// The value of `upstream.authority`.
    fn kind(&self) -> &'static str;

    /// Whether it may know only its present root, not earlier ones. Authorities that it no longer
    /// reports then stay in the trust bundle.
    fn is_ca(&self) -> bool {
        false
    }

    /// Ids of the authorities that such an upstream has revoked.
    fn revoked(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Ids of its roots whose keys may be stolen, as far as it has said so.
    fn stolen_roots(&self) -> Vec<String> {
        Vec::new()
    }

    /// Receives the reason why a certificate from [`Upstream::mint_ca`] is invalid.
    fn report_invalid(&self, _why: &str) {}

    /// Checks whether it would answer now. Called before a key is created, so that an unavailable
    /// upstream does not cause unused keys.
    ///
    /// # Errors
    /// [`UpstreamError`].
    async fn reach(&self) -> Result<(), UpstreamError> {
        Ok(())
    }

    /// Requests a CA certificate for the key in a CSR, valid for `ttl` seconds if the upstream
    /// agrees.
    ///
    /// # Errors
    /// [`UpstreamError`].
    async fn mint_ca(&self, csr: &[u8], ttl: i64) -> Result<Minted, UpstreamError>;

    /// The roots in its files.
    ///
    /// # Errors
    /// [`UpstreamError`].
    async fn configured_roots(&self) -> Result<Bundle, UpstreamError> {
        Err(UpstreamError::Unusable(
            "the upstream CA has no file with roots".to_owned(),
        ))
    }

    /// Publishes a JWT key upstream, so that its tokens are trusted there. Does nothing if the
    /// upstream has no JWT keys.
    ///
    /// # Errors
    /// [`UpstreamError`].
    async fn publish_jwt_key(&self, key: &JwtAuthority) -> Result<(), UpstreamError>;

    /// The same for a WIT key.
    ///
    /// # Errors
    /// [`UpstreamError`].
    async fn publish_wit_key(&self, _key: &JwtAuthority) -> Result<(), UpstreamError> {
        Ok(())
    }

    /// Sends the upstream's trust bundle now and after each change, until the connection is lost.
    /// May be dropped at any time.
    async fn follow(
        &self,
        keys_in_use: watch::Receiver<KeysInUse>,
        bundles: mpsc::Sender<Bundle>,
    ) -> UpstreamError;
}
