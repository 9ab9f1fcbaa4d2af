//! The members of a department's cluster admit its new servers at the parent.
//!
//! A new server records the digest of a join token in its cluster's state. A member that the parent knows passes that on,
//! and the new server then attests with the token.

use std::time::Duration;

use chancery_api::chancery::returns::v1::VouchRequest;
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_client::servers;
use chancery_raft_store::apply::hidden_token;
use tokio::time::Instant;

use super::{Direct, unusable};
use crate::upstream::{Proof, UpstreamError};

/// The member at which a server was invited vouches first. The others wait this long, and so does a repeat.
const PAUSE: Duration = Duration::from_secs(5);

impl Direct {
    /// Attests with a token for which a member has vouched, and asks for that if none has.
    pub(super) async fn attest_as_vouched(&mut self) -> Result<(), UpstreamError> {
        let Some(application) = (self.local_cluster)().application else {
            return Err(UpstreamError::Refused(
                "no other member can vouch for this node".to_owned(),
            ));
        };
        let token = self.store.own_token().map_err(unusable)?;
        application.send_replace(hidden_token(&token));
        self.attest_once(Some(token)).await
    }

    /// Withdraws this node's application, and vouches for those of others. The node must have an agent.
    pub(super) async fn vouch(&mut self) {
        let local = (self.local_cluster)();
        if !matches!(self.proof, Proof::Enrolment(_)) || !self.is_reported || self.is_unsaved {
            return;
        }
        if local
            .application
            .is_some_and(|own| own.send_if_modified(|token| !std::mem::take(token).is_empty()))
            && let Err(error) = self.store.forget_own_token()
        {
            tracing::warn!(%error, "cannot delete a used join token");
        }
        self.vouch_at.retain(|token, _| {
            local
                .applicants
                .iter()
                .any(|one| one.hidden_token == *token)
        });
        for applicant in local
            .applicants
            .into_iter()
            .filter(|one| one.node_id != local.node_id)
        {
            let delay = PAUSE * u32::from(applicant.joined_through != local.node_id);
            let due = self
                .vouch_at
                .entry(applicant.hidden_token.clone())
                .or_insert(Instant::now() + delay);
            if Instant::now() < *due {
                continue;
            }
            *due = Instant::now() + 6 * PAUSE;
            let request = VouchRequest {
                node_id: applicant.node_id,
                hidden_token: applicant.hidden_token,
            };
            let vouched = self.servers.call(|channel| {
                let request = servers::request(request.clone());
                async move { ReturnsClient::new(channel).vouch(request).await }
            });
            if let Err(status) = vouched.await {
                tracing::warn!(
                    node = request.node_id,
                    error = status.message(),
                    "the parent has not admitted a new member; retrying"
                );
                self.vouch_at
                    .insert(request.hidden_token, Instant::now() + PAUSE);
            }
        }
    }
}
