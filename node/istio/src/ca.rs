//! What the service, the port's certificate and the leader's tasks share.

use std::sync::Arc;

use chancery_admission::signing_queues::SigningQueues;
use chancery_audit::Audit;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::bundle::pem_certificate;
use chancery_identity::id::SpiffeId;
use chancery_issuance::authority::Issuer;
use chancery_issuance::signing::SvidSigner;
use chancery_kubernetes::ApiServer;
use chancery_raft_store::directory::proxies;
use tokio::sync::watch;

use crate::tokens::Tokens;
use crate::{ClusterSettings, Settings, check_department};

/// The parts of the server that the CA uses.
pub struct Components {
    /// Replicated state.
    pub state: StateHandle,
    /// Has the trust bundle.
    pub issuer: Issuer,
    /// Signs, and records the holders.
    pub signer: SvidSigner,
    /// The queues and quotas of agents' workloads.
    pub queues: SigningQueues,
    /// Records refusals.
    pub audit: Audit,
    /// The `admin_ids` in force.
    pub admin_ids: watch::Receiver<Vec<SpiffeId>>,
    /// Seconds within which kubelets update ConfigMaps and Secrets in pods.
    pub sync_seconds: u32,
}

/// The CA of the configured meshes.
pub struct IstioCa {
    pub(crate) server: Components,
    pub(crate) meshes: Vec<Mesh>,
    pub(crate) dns_names: Vec<String>,
    /// Seconds.
    pub(crate) max_ttl: u32,
    /// DER.
    extra_roots: Vec<Vec<u8>>,
}

/// The mesh of one Kubernetes cluster.
pub(crate) struct Mesh {
    pub(crate) settings: ClusterSettings,
    pub(crate) api: ApiServer,
    pub(crate) tokens: Tokens,
    /// Its path in the ledger.
    pub(crate) holder_path: String,
}

impl IstioCa {
    /// `extra_roots` are those of [`Settings::read_extra_roots`].
    pub fn new(settings: &Settings, extra_roots: Vec<Vec<u8>>, server: Components) -> Arc<Self> {
        let mesh = |cluster: &ClusterSettings| {
            let api = ApiServer::new(cluster.kubeconfig.clone());
            let clock = Arc::clone(server.state.consensus().clock());
            Mesh {
                tokens: Tokens::new(cluster.clone(), api.clone(), clock),
                holder_path: proxies::holder_path(&cluster.name, settings.max_ttl),
                settings: cluster.clone(),
                api,
            }
        };
        let meshes = settings.clusters.iter().map(mesh).collect();
        Arc::new(Self {
            meshes,
            dns_names: settings.dns_names.clone(),
            max_ttl: settings.max_ttl,
            extra_roots,
            server,
        })
    }

    /// Writes the roots, istiod's certificate and the locks to the meshes, until the future is dropped. Only the leader calls it.
    pub async fn publish(self: Arc<Self>) {
        let published = self.meshes.iter().filter(|mesh| mesh.settings.publish);
        let tasks = Vec::from_iter(published.map(|mesh| self.publish_to(mesh)));
        futures::future::join_all(tasks).await;
    }

    /// Checks that this cluster may be the CA of a mesh now.
    pub(crate) fn check_allowed(&self) -> Result<(), String> {
        let directory = self.server.state.local();
        // The rotations of older servers would not wait for the proxies.
        if !directory.cluster().is_upgraded() {
            return Err(
                "the upgrade of this cluster is not finished; see `chancery status`".into(),
            );
        }
        let own = directory.departments().own();
        own.map_or(Ok(()), |own| check_department(&own.prefix))
    }

    /// The ID of the port or of istiod. Proxies verify only their DNS names, and no policy for a service account matches it.
    pub(crate) fn own_id(&self, name: &str) -> Result<SpiffeId, String> {
        let directory = self.server.state.local();
        let prefix = directory.departments().own().map_or("", |own| &own.prefix);
        let path = format!("{prefix}/istio/{name}");
        SpiffeId::new(self.server.issuer.trust_domain(), &path).map_err(|error| error.to_string())
    }

    /// The roots that proxies trust, as DER: those of the trust bundle, then the extra ones.
    pub(crate) fn roots(&self) -> Vec<Vec<u8>> {
        let mut roots = self.server.issuer.bundle().roots();
        for extra in &self.extra_roots {
            if !roots.contains(extra) {
                roots.push(extra.clone());
            }
        }
        roots
    }

    pub(crate) fn is_admin_id(&self, id: &SpiffeId) -> bool {
        self.server.admin_ids.borrow().contains(id)
    }
}

/// Certificates as one text.
pub(crate) fn to_pem(certificates: &[Vec<u8>]) -> String {
    certificates
        .iter()
        .map(|der| pem_certificate(der))
        .collect()
}
