//! `entry create`.

use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session};
use chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest;
use chancery_api::spire::api::types::{Entry, Spiffeid, entry::AdditionalAttributes};
use chancery_base::duration::format_duration;
use clap::Args;
use tonic::metadata::AsciiMetadataValue;

use super::fields::Fields;
use super::{client, data, parts, pretty};
use crate::filter;
use crate::spool::Spool;

/// `entry create`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery entry create -parentID spiffe://example.org/node -spiffeID spiffe://example.org/web -selector unix:uid:1000 -dns web.example.org\n  \
    chancery entry create -parentID spiffe://example.org/node -spiffeID spiffe://example.org/orders -selector unix:uid:1001 -claim policy=readonly -subject CN=orders -ip 10.1.2.3\n  \
    chancery entry create -node -spiffeID spiffe://example.org/node -selector x509pop:subject:cn:web\n  \
    chancery entry create -data entries.json -waitAgents 5s")]
pub(crate) struct Create {
    #[command(flatten)]
    fields: Fields,
    /// Creates a node alias: its selectors match agents instead of workloads
    #[arg(long)]
    node: bool,
    /// Agents fetch the X.509-SVID on demand only
    #[arg(long = "disableX509SVIDPrefetch")]
    disable_x509_svid_prefetch: bool,
    /// JWT-SVIDs carry a `jti` claim and are not cached
    #[arg(long = "jwtSVIDIncludeJTI")]
    jwt_svid_include_jti: bool,
    /// Longest wait until connected agents have received the entries, such as 5s
    #[arg(long = "waitAgents", value_name = "DURATION", value_parser = wait)]
    wait_agents: Option<AsciiMetadataValue>,
    #[command(flatten)]
    common: Common,
}

/// Longest wait for agents; it fits into a call's deadline.
const WAIT_MAX: Duration = Duration::from_secs(25);

/// Checks the duration, and returns it in Go's notation.
fn wait(text: &str) -> Result<AsciiMetadataValue, String> {
    let wait = chancery_cli::duration(text)?;
    if wait > WAIT_MAX {
        return Err(format!("is longer than {WAIT_MAX:?}"));
    }
    format_duration(wait)
        .parse()
        .map_err(|_| "is not valid text".to_owned())
}

impl Create {
    pub(super) fn common(&self) -> &Common {
        &self.common
    }

    pub(super) async fn create(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let entries = match self.fields.data.as_str() {
            "" => {
                let mut entry = self.entry()?;
                entry.svid_values = self.fields.svid_values.applied_to(Default::default());
                Spool::of(&entry, session.host())?
            }
            path => data::entries(path, session.host())?,
        };
        super::check_expiry(&entries, session.host())?;
        super::svid_values::check_dns_names(&entries, false, session).await?;
        super::warn_of_selectors(&entries, session)?;
        let mut client = client(session).await?;
        let sent = parts::send(session, entries, async |session, entries| {
            let mut request = self.fields.request(BatchCreateEntryRequest {
                entries: entries.clone(),
                output_mask: None,
            });
            if let Some(wait) = &self.wait_agents {
                let metadata = request.metadata_mut();
                metadata.insert("chancery-wait-agents", wait.clone());
            }
            let created = session.call(client.batch_create_entry(request)).await?;
            let results = created.results.into_iter().zip(entries);
            Ok(results
                .map(|(result, sent)| parts::written(result.status, result.entry, sent))
                .collect())
        });
        sent.await?.print(session, &pretty::CREATED)
    }

    /// The entry of the flags. Errors and their order are SPIRE's.
    fn entry(&self) -> Result<Entry, CliError> {
        self.check()?;
        let spiffe_id = filter::id("SPIFFE ID", &self.fields.spiffe_id)?;
        let parent_id = if self.node {
            Spiffeid {
                trust_domain: spiffe_id.trust_domain.clone(),
                path: "/spire/server".to_owned(),
            }
        } else {
            filter::id("parent ID", &self.fields.parent_id)?
        };
        let attributes = AdditionalAttributes {
            disable_x509_svid_prefetch: self.disable_x509_svid_prefetch,
            jwt_svid_include_jti: self.jwt_svid_include_jti,
        };
        let attributes = (attributes != AdditionalAttributes::default()).then_some(attributes);
        self.fields.entry(spiffe_id, parent_id, attributes)
    }

    fn check(&self) -> Result<(), CliError> {
        let fields = &self.fields;
        let wrong = if fields.selector.is_empty() {
            "at least one selector is required"
        } else if self.node && !fields.federates_with().is_empty() {
            "node entries can not federate"
        } else if fields.parent_id.is_empty() && !self.node {
            "a parent ID is required if the node flag is not set"
        } else if fields.spiffe_id.is_empty() {
            "a SPIFFE ID is required"
        } else {
            return fields.check_ttls();
        };
        Err(CliError::Flags(wrong))
    }
}
