//! Attaches again with the key of an expired SVID.

use chancery_api::chancery::returns::v1::ReportMemberRequest;
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_client::attest::last_svid;
use chancery_client::tls::Credential as _;
use chancery_client::{credentials, servers};

use super::{Direct, identity, tls, unusable};
use crate::upstream::UpstreamError;

impl Direct {
    /// Tries the expired SVID first, so that the node does not use up another node's token.
    pub(super) async fn return_or_attest(&mut self) -> Result<(), UpstreamError> {
        let Some(last) = &self.expired else {
            return self.attest().await;
        };
        let last = identity(last).certified_key().map_err(tls)?;
        let (servers, key) = (
            self.begin_attestation()?,
            credentials::generate().map_err(unusable)?,
        );
        match last_svid::attest(&servers, last, key, &self.keeper.trust_domain).await {
            Err(refusal) if last_svid::is_refusal(&refusal) => {
                self.attest().await.map_err(|error| match error {
                    UpstreamError::Refused(why) | UpstreamError::Unusable(why) => {
                        UpstreamError::Refused(format!("{refusal}; {why}"))
                    }
                    error => error,
                })
            }
            returned => self.end_attestation(returned),
        }
    }

    /// Sends this node's id, by which the parent learns of its removal later.
    pub(super) async fn report_member(&mut self) {
        let local = (self.local_cluster)();
        if self.is_reported || local.member_of.is_empty() {
            return;
        }
        let request = ReportMemberRequest {
            cluster_id: local.member_of,
            node_id: local.node_id,
        };
        let reported = self.servers.call(|channel| {
            let request = servers::request(request.clone());
            async move { ReturnsClient::new(channel).report_member(request).await }
        });
        // A parent that does not know returns is asked again after the next renewal.
        self.is_reported = !reported
            .await
            .is_err_and(|status| servers::is_temporary(&status));
    }
}
