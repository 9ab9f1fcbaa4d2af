//! The configured methods of node attestation.

use std::sync::Arc;

use anyhow::Context as _;
use async_trait::async_trait;
use chancery_attest::Attestors;
use chancery_attest::k8s_psat::K8sPsat;
use chancery_attest::signed_here::own_cas;
use chancery_attest::x509pop::{KnownCas, OwnAuthorities, Roots, X509Pop};
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::pki::Certificate;
use chancery_issuance::issue::BACKDATE_SECONDS;
use chancery_raft_store::standing::{self, Credential};
use chancery_server_config::{Config, X509PopConfig, X509PopRoots};
use tonic::Status;

/// What the attestors read from files.
pub(super) struct AttestorFiles {
    x509pop_roots: Vec<Certificate>,
    /// The attestors that need nothing from the cluster.
    built_in: Attestors,
}

/// Reads the files of all attestors.
pub(super) fn read_attestor_files(config: &Config) -> anyhow::Result<AttestorFiles> {
    let built_in = config
        .node_attestors
        .built_in
        .load(&config.trust_domain)
        .map_err(|problems| {
            let lines: Vec<_> = problems.iter().map(ToString::to_string).collect();
            anyhow::anyhow!(lines.join("; "))
        })?;
    Ok(AttestorFiles {
        x509pop_roots: external_roots(config)?,
        built_in,
    })
}

/// Reads the CA certificates that sign nodes' certificates, if they are configured as files.
fn external_roots(config: &Config) -> anyhow::Result<Vec<Certificate>> {
    let Some(X509PopConfig {
        roots: X509PopRoots::Files { key, paths },
        ..
    }) = &config.node_attestors.x509pop
    else {
        return Ok(Vec::new());
    };
    let mut roots = Vec::new();
    for path in paths {
        let read = chancery_transport::roots_file::read_roots(path);
        roots.extend(
            read.with_context(|| format!("[node_attestors.x509pop] {key}: {}", path.display()))?,
        );
    }
    Ok(roots)
}

/// The cluster's own trust bundle and CAs, against which `x509pop` verifies SVIDs.
struct ClusterAuthorities {
    state: StateHandle,
}

#[async_trait]
impl OwnAuthorities for ClusterAuthorities {
    fn known(&self) -> KnownCas {
        let directory = self.state.local();
        KnownCas {
            roots: directory.unsuspected_roots(),
            own: own_cas(&directory),
        }
    }

    async fn ensure_latest(&self) -> Result<(), Status> {
        self.state.ensure_latest().await
    }

    async fn check_locks(&self, id: &str, not_before: i64) -> Result<(), Status> {
        self.state.ensure_latest().await?;
        let issued_at = not_before.saturating_add(BACKDATE_SECONDS);
        standing::check(&self.state.local(), Credential::Svid { id, issued_at })
            .map(drop)
            .map_err(|refused| Status::permission_denied(refused.to_string()))
    }
}

/// The prefix of the SVIDs with which `x509pop` attests agents.
pub(super) fn exchanged_prefix(config: &Config) -> Option<String> {
    match &config.node_attestors.x509pop.as_ref()?.roots {
        X509PopRoots::Spiffe { prefix } => Some(prefix.clone()),
        X509PopRoots::Files { .. } => None,
    }
}

/// The configured methods, with their background tasks started.
pub(super) fn attestors(config: &Config, files: AttestorFiles, state: &StateHandle) -> Attestors {
    let mut attestors = files.built_in;
    if let Some(x509pop) = &config.node_attestors.x509pop {
        let roots = match &x509pop.roots {
            X509PopRoots::Files { .. } => Roots::External(Arc::new(files.x509pop_roots)),
            X509PopRoots::Spiffe { prefix } => Roots::Spiffe {
                authorities: Arc::new(ClusterAuthorities {
                    state: state.clone(),
                }),
                prefix: prefix.clone(),
            },
        };
        let trust_domain = config.trust_domain.clone();
        let settings = x509pop.settings.clone();
        attestors.add(Arc::new(X509Pop::new(trust_domain, roots, settings)));
    }
    let clusters = &config.kubernetes.attested_clusters;
    if !clusters.is_empty() {
        attestors.add(Arc::new(K8sPsat::new(
            config.trust_domain.clone(),
            clusters,
        )));
    }
    attestors.start();
    attestors
}
