//! The state of one domain, shared by all members.

use std::sync::Arc;

use chancery_api::chancery::web::v1::WebCertificate;
use chancery_cluster::Consensus;
use chancery_conditions::catalogue::process::WEB_CERTIFICATE_FAILING;

use super::members::Members;
use super::store::{AcmeStore, Held};

/// Reads and writes the state of a domain here and on the other members.
pub(super) struct SharedState {
    domain: String,
    store: AcmeStore,
    members: Members,
}

impl SharedState {
    pub(super) fn new(domain: String, store: AcmeStore, members: Members) -> Self {
        Self {
            domain,
            store,
            members,
        }
    }

    pub(super) fn consensus(&self) -> &Consensus {
        self.members.state().consensus()
    }

    /// What this node has.
    pub(super) fn held(&self) -> Option<Arc<Held>> {
        self.store.get(&self.domain).ok()
    }

    /// Takes what other members have newer. Returns whether all have answered.
    pub(super) async fn fetch(&self) -> bool {
        let revision = self.held().map_or(0, |held| held.state.revision);
        let answers = self.members.get(&self.domain, revision).await;
        for state in answers.newer {
            if let Err(error) = self.put(state).await {
                tracing::warn!(domain = %self.domain, %error, "a member's certificate cannot be used");
                let subject = format!("copy of {}", self.domain);
                let cause = format_args!("cannot store a {subject}'s certificate: {error}");
                WEB_CERTIFICATE_FAILING.note(&subject, cause);
            }
        }
        !answers.incomplete
    }

    async fn put(&self, state: WebCertificate) -> Result<(), String> {
        let store = self.store.clone();
        let written = tokio::task::spawn_blocking(move || store.put(state)).await;
        written
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())
    }

    /// Makes a state the newest one, here and on all members that can be reached.
    pub(super) async fn share(&self, state: &mut WebCertificate) -> Result<(), String> {
        let now = self.consensus().clock().now_unix_ms();
        state.revision = (state.revision + 1).max(u64::try_from(now).unwrap_or(0));
        self.put(state.clone()).await?;
        let failed = self.members.put(state).await;
        if !failed.is_empty() {
            tracing::warn!(
                domain = %self.domain,
                failed = failed.join("; "),
                "members lack the latest certificate or ACME challenge; they fetch it later"
            );
        }
        Ok(())
    }
}
