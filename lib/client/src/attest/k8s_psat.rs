//! `k8s_psat`: the agent sends a projected service account token of Kubernetes.

use async_trait::async_trait;
use zeroize::Zeroizing;

use super::{AttestorError, NoChallenges, NodeAttestor, Session};

/// A service account token and its cluster.
pub struct K8sPsat {
    /// Name of the Kubernetes cluster in the servers' configuration.
    pub cluster: String,
    /// The token.
    pub token: Zeroizing<String>,
}

#[async_trait]
impl NodeAttestor for K8sPsat {
    fn name(&self) -> &str {
        "k8s_psat"
    }

    fn may_work_once(&self) -> bool {
        false
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        let payload = serde_json::json!({"cluster": self.cluster, "token": *self.token});
        Ok((payload.to_string().into_bytes(), Box::new(NoChallenges)))
    }
}
