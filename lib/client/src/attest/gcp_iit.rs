//! `gcp_iit`: the agent sends an instance identity token of Google Compute Engine.

use async_trait::async_trait;

use super::metadata::Metadata;
use super::{AttestorError, NoChallenges, NodeAttestor, Session};

/// Name of the method.
pub const NAME: &str = "gcp_iit";
/// Audience of the token.
pub const AUDIENCE: &str = "spire-gcp-node-attestor";

/// The attestor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GcpIit {
    /// Google's metadata server.
    pub metadata: Metadata,
    /// The instance's service account that the token names: a valid segment of a URL's path.
    pub service_account: String,
}

#[async_trait]
impl NodeAttestor for GcpIit {
    fn name(&self) -> &str {
        NAME
    }

    fn uses_quota(&self) -> bool {
        true
    }

    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError> {
        let path = format!(
            "/computeMetadata/v1/instance/service-accounts/{}/identity?audience={AUDIENCE}&format=full",
            self.service_account
        );
        let token = self
            .metadata
            .get(&path, &[("metadata-flavor", "Google")])
            .await;
        let token =
            token.map_err(|e| AttestorError::of("unable to retrieve valid identity token", e))?;
        Ok((token.into_bytes(), Box::new(NoChallenges)))
    }
}
