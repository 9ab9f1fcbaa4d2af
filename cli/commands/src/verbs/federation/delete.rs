//! `federation delete`.

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::chancery::federation::v1::GetStatusRequest;
use chancery_api::chancery::federation::v1::federation_client::FederationClient;
use chancery_api::spire::api::server::bundle::v1::BatchDeleteFederatedBundleRequest;
use chancery_api::spire::api::server::bundle::v1::batch_delete_federated_bundle_request::Mode;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::trustdomain::v1::BatchDeleteFederationRelationshipRequest;
use clap::Args;
use tonic::Code;

use crate::batch::failed;

const RESPONSE: &str = "spire.api.server.trustdomain.v1.BatchDeleteFederationRelationshipResponse";
const STILL_TRUSTED: &str = "workloads still trust that trust domain; repeat this command";

/// `federation delete`.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// SPIFFE ID of the trust domain; required
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    id: String,
    /// Only stops the fetches, as SPIRE does; workloads keep trusting the last bundle
    #[arg(long = "keepBundle")]
    keep_bundle: bool,
    #[command(flatten)]
    pub(super) common: Common,
}

impl Delete {
    pub(super) async fn delete(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.id.is_empty() {
            return Err(CliError::Flags("id is required"));
        }
        let trust_domains = vec![self.id.clone()];
        let mut client = super::client(session).await?;
        let call = client.batch_delete_federation_relationship(request(
            BatchDeleteFederationRelationshipRequest { trust_domains },
        ));
        let mut deleted = session
            .call(call)
            .await
            .map_err(CliError::during("failed to delete federation relationship"))?;
        let result = deleted
            .results
            .first_mut()
            .ok_or_else(CliError::no_result)?;
        let is_spire = session.host().is_spire_server;
        // An earlier run may have deleted only the relationship.
        let is_gone = failed(result.status.as_ref())
            .is_none_or(|status| status.code == Code::NotFound as i32);
        let mut text = "federation relationship deleted.\n".to_owned();
        if is_gone && !is_spire && !self.keep_bundle && self.end_trust(session).await? {
            result.status = Some(Default::default());
            text.push_str("bundle deleted; no entry federates with that trust domain any more.\n");
        }
        let error = failed(result.status.as_ref()).map(|status| {
            CliError::Message(format!(
                "failed to delete federation relationship {:?}: {}",
                result.trust_domain, status.message
            ))
        });
        session.print_result(RESPONSE, &deleted, || error.map_or(Ok(text), Err))
    }

    /// Returns whether there was a bundle.
    async fn end_trust(&self, session: &mut Session<'_, '_>) -> Result<bool, CliError> {
        if self.is_still_fetched(session).await? {
            return Err(CliError::Message(format!(
                "{} is still trusted, because the servers' configuration or a ClusterFederatedTrustDomain names it; \
                 remove it there, and repeat this command",
                self.id
            )));
        }
        let mut client = BundleClient::new(session.channel().await?);
        let call =
            client.batch_delete_federated_bundle(request(BatchDeleteFederatedBundleRequest {
                trust_domains: vec![self.id.clone()],
                mode: Mode::Dissociate.into(),
            }));
        let deleted = session
            .call(call)
            .await
            .map_err(CliError::during(STILL_TRUSTED))?;
        let result = deleted.results.first().ok_or_else(CliError::no_result)?;
        match failed(result.status.as_ref()) {
            None => Ok(true),
            Some(status) if status.code == Code::NotFound as i32 => Ok(false),
            Some(status) => Err(CliError::Message(format!(
                "failed to delete the bundle of {}, so workloads still trust it: {}",
                self.id, status.message
            ))),
        }
    }

    async fn is_still_fetched(&self, session: &mut Session<'_, '_>) -> Result<bool, CliError> {
        let mut client = FederationClient::new(session.channel().await?)
            .max_decoding_message_size(ANSWER_BYTES_MAX);
        let found = match session
            .call(client.get_status(request(GetStatusRequest {})))
            .await
        {
            // The server is SPIRE's.
            Err(CliError::Refused(status)) if status.code() == Code::Unimplemented => {
                return Ok(false);
            }
            found => found.map_err(CliError::during(STILL_TRUSTED))?,
        };
        let name = self.id.trim_start_matches("spiffe://");
        let mut all = found
            .relationships
            .iter()
            .filter_map(|status| status.relationship.as_ref());
        Ok(all.any(|relationship| relationship.trust_domain == name))
    }
}
