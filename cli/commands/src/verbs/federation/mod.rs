//! `federation`: relationships with other trust domains.

mod delete;
mod pretty;
mod relationship;

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::chancery::federation::v1::federation_client::FederationClient;
use chancery_api::chancery::federation::v1::{GetStatusRequest, GetStatusResponse};
use chancery_api::spire::api::server::trustdomain::v1::trust_domain_client::TrustDomainClient;
use chancery_api::spire::api::server::trustdomain::v1::{
    BatchCreateFederationRelationshipRequest, BatchUpdateFederationRelationshipRequest,
    GetFederationRelationshipRequest, ListFederationRelationshipsRequest,
    ListFederationRelationshipsResponse, RefreshBundleRequest,
};
use chancery_api::spire::api::types::{FederationRelationship, Status};
use clap::{Args, Subcommand};

use crate::batch::{Batch, failed};
use relationship::Fields;

/// The verbs of `federation`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Creates relationships with other trust domains
    #[command(after_help = "Examples:\n  \
        chancery federation create -trustDomain other.org -bundleEndpointURL https://other.org/bundle -bundleEndpointProfile https_web\n  \
        chancery federation create -trustDomain other.org -bundleEndpointURL https://other.org/bundle -bundleEndpointProfile https_spiffe -endpointSpiffeID spiffe://other.org/spire/server -trustDomainBundlePath other.pem\n  \
        chancery federation create -data relationships.json")]
    Create(Write),
    /// Updates relationships with other trust domains
    #[command(after_help = "Examples:\n  \
        chancery federation update -trustDomain other.org -bundleEndpointURL https://new.other.org/bundle -bundleEndpointProfile https_web\n  \
        chancery federation update -data relationships.json")]
    Update(Write),
    /// Lists all relationships
    #[command(after_help = "Examples:\n  \
        chancery federation list\n  \
        chancery federation list -status")]
    List(List),
    /// Shows the relationship with one trust domain
    #[command(after_help = "Example:\n  chancery federation show -trustDomain other.org")]
    Show(Show),
    /// Ends the trust in another trust domain: deletes the relationship and the bundle, and removes it from entries
    #[command(after_help = "Example:\n  chancery federation delete -id spiffe://other.org")]
    Delete(delete::Delete),
    /// Fetches the bundle of one trust domain now
    #[command(after_help = "Example:\n  chancery federation refresh -id spiffe://other.org")]
    Refresh(Refresh),
}

/// `federation create` and `federation update`.
#[derive(Debug, Args)]
pub(crate) struct Write {
    #[command(flatten)]
    fields: Fields,
    #[command(flatten)]
    common: Common,
}

/// `federation list`.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Also shows relationships from the configuration, and when each bundle was fetched
    #[arg(long)]
    status: bool,
    #[command(flatten)]
    common: Common,
}

/// `federation show`.
#[derive(Debug, Args)]
pub(crate) struct Show {
    /// Name of the trust domain; required
    #[arg(
        long = "trustDomain",
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    trust_domain: String,
    /// Also shows when the bundle was fetched
    #[arg(long)]
    status: bool,
    #[command(flatten)]
    common: Common,
}

/// `federation refresh`.
#[derive(Debug, Args)]
pub(crate) struct Refresh {
    /// SPIFFE ID of the trust domain; required
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    id: String,
    /// Also shows when the bundle will be fetched again
    #[arg(long)]
    status: bool,
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let common = match &self {
            Verb::Create(verb) | Verb::Update(verb) => &verb.common,
            Verb::List(verb) => &verb.common,
            Verb::Show(verb) => &verb.common,
            Verb::Delete(verb) => &verb.common,
            Verb::Refresh(verb) => &verb.common,
        };
        Session::run(common, host, async |session| match &self {
            Verb::Create(verb) => verb.create(session).await,
            Verb::Update(verb) => verb.update(session).await,
            Verb::List(List { status: true, .. }) => status(session, None, "").await,
            Verb::List(_) => list(session).await,
            Verb::Show(verb) => verb.show(session).await,
            Verb::Delete(verb) => verb.delete(session).await,
            Verb::Refresh(verb) => verb.refresh(session).await,
        })
    }
}

async fn client(session: &Session<'_, '_>) -> Result<TrustDomainClient<Channel>, CliError> {
    let channel = session.channel().await?;
    Ok(TrustDomainClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX))
}

/// The output of a batch. `doing` is the action in the text of a failure. A failed relationship is
/// printed as it was requested, since the response does not contain it.
fn written<'a>(
    doing: &str,
    requested: &[FederationRelationship],
    results: impl Iterator<Item = (Option<&'a Status>, Option<&'a FederationRelationship>)>,
) -> Batch {
    let (mut batch, mut empty_lines) = (Batch::default(), String::new());
    for (at, (status, written)) in results.enumerate() {
        match failed(status) {
            None => {
                let block = written.map(pretty::relationship).unwrap_or_default();
                batch.out.push_str(&format!("\n{block}"));
            }
            Some(status) => {
                let block = requested
                    .get(at)
                    .map(pretty::relationship)
                    .unwrap_or_default();
                empty_lines.push('\n');
                batch.fail(doing, &status, &block);
            }
        }
    }
    // SPIRE separates failures on standard error by empty lines on standard output.
    batch.out.push_str(&empty_lines);
    batch
}

impl Write {
    async fn create(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let requested = self.fields.relationships(session.host())?;
        let mut client = client(session).await?;
        let call = client.batch_create_federation_relationship(request(
            BatchCreateFederationRelationshipRequest {
                federation_relationships: requested.clone(),
                output_mask: None,
            },
        ));
        let created = session
            .call(call)
            .await
            .map_err(CliError::during("request failed"))?;
        let mut text = Batch::default();
        session.print_result(
            "spire.api.server.trustdomain.v1.BatchCreateFederationRelationshipResponse",
            &created,
            || {
                let results = created.results.iter().map(|result| {
                    let relationship = result.federation_relationship.as_ref();
                    (result.status.as_ref(), relationship)
                });
                text = written(
                    "create the following federation relationship",
                    &requested,
                    results,
                );
                Ok(std::mem::take(&mut text.out))
            },
        )?;
        text.finish(
            session,
            "failed to create one or more federation relationships",
        )
    }

    async fn update(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let requested = self.fields.relationships(session.host())?;
        let mut client = client(session).await?;
        let call = client.batch_update_federation_relationship(request(
            BatchUpdateFederationRelationshipRequest {
                federation_relationships: requested.clone(),
                input_mask: None,
                output_mask: None,
            },
        ));
        let updated = session
            .call(call)
            .await
            .map_err(CliError::during("request failed"))?;
        let mut text = Batch::default();
        session.print_result(
            "spire.api.server.trustdomain.v1.BatchUpdateFederationRelationshipResponse",
            &updated,
            || {
                let results = updated.results.iter().map(|result| {
                    let relationship = result.federation_relationship.as_ref();
                    (result.status.as_ref(), relationship)
                });
                text = written(
                    "update the following federation relationship",
                    &requested,
                    results,
                );
                Ok(std::mem::take(&mut text.out))
            },
        )?;
        text.finish(
            session,
            "failed to update one or more federation relationships",
        )
    }
}

/// Prints the status of all relationships, or of one. `done` comes before it.
async fn status(
    session: &mut Session<'_, '_>,
    trust_domain: Option<&str>,
    done: &str,
) -> Result<(), CliError> {
    let channel = session.channel().await?;
    let mut client = FederationClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    let call = client.get_status(request(GetStatusRequest {}));
    let found = session.call(call).await;
    let mut found: GetStatusResponse =
        found.map_err(CliError::during("error reading the status of federation"))?;
    if let Some(wanted) = trust_domain {
        let wanted = wanted.trim_start_matches("spiffe://").to_owned();
        found.relationships.retain(|status| {
            let relationship = status.relationship.as_ref();
            relationship.is_some_and(|relationship| relationship.trust_domain == wanted)
        });
        if found.relationships.is_empty() {
            return Err(CliError::Message(format!(
                "there is no federation relationship with trust domain {wanted:?}"
            )));
        }
    }
    if session.is_table() {
        chancery_admin_client::input::warn(&found.differences, session.host())?;
        return session.out(&pretty::status_table(&found, session.paint()));
    }
    session.print("chancery.federation.v1.GetStatusResponse", &found, || {
        Ok(format!("{done}{}", pretty::status(&found)))
    })
}

async fn list(session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let mut client = client(session).await?;
    let mut listed = ListFederationRelationshipsResponse::default();
    let mut pages = Pages::default();
    while let Some(page_token) = pages.token() {
        // Without a page size, a server that has no limit returns everything at once.
        let call =
            client.list_federation_relationships(request(ListFederationRelationshipsRequest {
                output_mask: None,
                page_size: 0,
                page_token,
            }));
        let page = session
            .call(call)
            .await
            .map_err(CliError::during("error listing federation relationship"))?;
        listed
            .federation_relationships
            .extend(page.federation_relationships);
        pages.advance(page.next_page_token)?;
    }
    if session.is_table() {
        return session.out(&pretty::table(
            &listed.federation_relationships,
            session.paint(),
        ));
    }
    session.print(
        "spire.api.server.trustdomain.v1.ListFederationRelationshipsResponse",
        &listed,
        || Ok(pretty::list(&listed.federation_relationships)),
    )
}

impl Show {
    async fn show(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.trust_domain.is_empty() {
            return Err(CliError::Flags("a trust domain name is required"));
        }
        if self.status {
            return status(session, Some(&self.trust_domain), "").await;
        }
        let mut client = client(session).await?;
        let call = client.get_federation_relationship(request(GetFederationRelationshipRequest {
            trust_domain: self.trust_domain.clone(),
            output_mask: None,
        }));
        let relationship = session
            .call(call)
            .await
            .map_err(CliError::during("error showing federation relationship"))?;
        session.print(
            "spire.api.types.FederationRelationship",
            &relationship,
            || {
                Ok(format!(
                    "Found a federation relationship with trust domain {}:\n\n{}",
                    self.trust_domain,
                    pretty::relationship(&relationship)
                ))
            },
        )
    }
}

impl Refresh {
    async fn refresh(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.id.is_empty() {
            return Err(CliError::Flags("id is required"));
        }
        let trust_domain = self.id.clone();
        let mut client = client(session).await?;
        let call = client.refresh_bundle(request(RefreshBundleRequest { trust_domain }));
        session.call(call).await.map_err(|error| match &error {
            CliError::Refused(status) if status.code() == tonic::Code::NotFound => {
                CliError::Message(format!(
                    "there is no federation relationship with trust domain {:?}",
                    self.id
                ))
            }
            _ => CliError::during("failed to refresh bundle")(error),
        })?;
        if self.status {
            return status(session, Some(&self.id), "Bundle refreshed\n\n").await;
        }
        // SPIRE's JSON output is a status here, not the empty response.
        let done = Status {
            code: 0,
            message: "OK".to_owned(),
        };
        session.print("spire.api.types.Status", &done, || {
            Ok("Bundle refreshed\n".to_owned())
        })
    }
}

/// Part of [`crate::read_as_every_input`].
pub(crate) fn read_as_input(bytes: &[u8]) {
    let _ = relationship::of_json(bytes, &mut Vec::new());
}
