//! `bundle`: the trust bundle, and those of federated trust domains.

use chancery_admin_client::channel::Channel;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::pages::Pages;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_admin_client::{input, text};
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::bundle::v1::{
    AppendBundleRequest, BatchDeleteFederatedBundleRequest, BatchSetFederatedBundleRequest,
    CountBundlesRequest, GetBundleRequest, GetFederatedBundleRequest, ListFederatedBundlesRequest,
    ListFederatedBundlesResponse, batch_delete_federated_bundle_request::Mode,
};
use chancery_api::spire::api::types::Bundle;
use clap::{Args, Subcommand};

use crate::batch::failed;
use crate::bundle_file::{self, Form};

/// The verbs of `bundle`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Prints the trust domain's own bundle
    Show(Show),
    /// Lists the bundles of federated trust domains
    List(List),
    /// Adds authorities to the trust domain's own bundle
    Append(Append),
    /// Creates or updates the bundle of a federated trust domain
    Set(Set),
    /// Deletes the bundle of a federated trust domain
    Delete(Delete),
    /// Counts bundles
    Count(Count),
}

/// `bundle show`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery bundle show > roots.pem\n  \
    chancery bundle show -format spiffe")]
pub(crate) struct Show {
    /// Format of the bundle, pem or spiffe; with -output pretty only
    #[arg(long, value_name = "FORM", default_value = "pem")]
    format: String,
    #[command(flatten)]
    common: Common,
}

/// `bundle list`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery bundle list\n  \
    chancery bundle list -id spiffe://other.org -format spiffe")]
pub(crate) struct List {
    /// SPIFFE ID of the one trust domain whose bundle to print
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    id: String,
    /// Format of the bundles, pem or spiffe; with -output pretty only
    #[arg(long, value_name = "FORM", default_value = "pem")]
    format: String,
    #[command(flatten)]
    common: Common,
}

/// `bundle append`.
#[derive(Debug, Args)]
#[command(after_help = "Example, after a restore:\n  \
    chancery bundle append -path bundle-of-an-agent.pem")]
pub(crate) struct Append {
    /// File with the authorities; by default standard input. Those that the bundle has already are
    /// ignored
    #[arg(
        long,
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    path: String,
    /// Format of the file, pem or spiffe
    #[arg(long, value_name = "FORM", default_value = "pem")]
    format: String,
    #[command(flatten)]
    common: Common,
}

/// `bundle set`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery bundle set -id spiffe://other.org -path other.pem\n  \
    chancery bundle set -id spiffe://other.org -format spiffe < other.json")]
pub(crate) struct Set {
    /// SPIFFE ID of the trust domain; required
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    id: String,
    /// File with the bundle; by default standard input
    #[arg(
        long,
        value_name = "FILE",
        default_value = "",
        hide_default_value = true
    )]
    path: String,
    /// Format of the bundle, pem or spiffe
    #[arg(long, value_name = "FORM", default_value = "pem")]
    format: String,
    #[command(flatten)]
    common: Common,
}

/// `bundle delete`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery bundle delete -id spiffe://other.org\n  \
    chancery bundle delete -id spiffe://other.org -mode dissociate")]
pub(crate) struct Delete {
    /// SPIFFE ID of the trust domain; required
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    id: String,
    /// What happens to entries that federate with it: restrict refuses to delete while there are
    /// any, delete deletes them too, dissociate removes the trust domain from them
    #[arg(long, value_name = "MODE", default_value = "restrict")]
    mode: String,
    #[command(flatten)]
    common: Common,
}

/// `bundle count`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery bundle count -output json")]
pub(crate) struct Count {
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let common = match &self {
            Verb::Show(verb) => &verb.common,
            Verb::List(verb) => &verb.common,
            Verb::Append(verb) => &verb.common,
            Verb::Set(verb) => &verb.common,
            Verb::Delete(verb) => &verb.common,
            Verb::Count(verb) => &verb.common,
        };
        Session::run(common, host, async |session| match &self {
            Verb::Show(verb) => verb.show(session).await,
            Verb::List(verb) => verb.list(session).await,
            Verb::Append(verb) => verb.append(session).await,
            Verb::Set(verb) => verb.set(session).await,
            Verb::Delete(verb) => verb.delete(session).await,
            Verb::Count(_) => count(session).await,
        })
    }
}

async fn client(session: &Session<'_, '_>) -> Result<BundleClient<Channel>, CliError> {
    let channel = session.channel().await?;
    Ok(BundleClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX))
}

/// The format of `-format`. With `-output json` it has no effect, so an invalid one is no error.
fn form(name: &str, session: &Session<'_, '_>) -> Result<Form, CliError> {
    Form::named(name).or_else(|error| match session.is_json() {
        true => Ok(Form::Pem),
        false => Err(error),
    })
}

impl Show {
    async fn show(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let form = form(&self.format, session)?;
        let mut client = client(session).await?;
        let call = client.get_bundle(request(GetBundleRequest::default()));
        let bundle = session.call(call).await?;
        session.print("spire.api.types.Bundle", &bundle, || {
            bundle_file::written(&bundle, form)
        })
    }
}

impl List {
    async fn list(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let form = form(&self.format, session)?;
        let mut client = client(session).await?;
        if !self.id.is_empty() {
            let call = client.get_federated_bundle(request(GetFederatedBundleRequest {
                trust_domain: self.id.clone(),
                output_mask: None,
            }));
            let bundle = session.call(call).await?;
            if session.is_table() {
                return print_table(session, &[bundle]);
            }
            return session.print("spire.api.types.Bundle", &bundle, || {
                bundle_file::written(&bundle, form)
            });
        }
        let mut listed = ListFederatedBundlesResponse::default();
        let mut pages = Pages::default();
        while let Some(page_token) = pages.token() {
            // Without a page size, a server that has no limit returns everything at once.
            let call = client.list_federated_bundles(request(ListFederatedBundlesRequest {
                output_mask: None,
                page_size: 0,
                page_token,
            }));
            let page = session.call(call).await?;
            listed.bundles.extend(page.bundles);
            pages.advance(page.next_page_token)?;
        }
        if session.is_table() {
            return print_table(session, &listed.bundles);
        }
        session.print(
            "spire.api.server.bundle.v1.ListFederatedBundlesResponse",
            &listed,
            || list_text(&listed.bundles, form),
        )
    }
}

fn print_table(session: &mut Session<'_, '_>, bundles: &[Bundle]) -> Result<(), CliError> {
    let headings = [
        "TRUST DOMAIN",
        "X.509 AUTHORITIES",
        "JWT AUTHORITIES",
        "SEQUENCE",
    ];
    let rows = bundles.iter().map(|bundle| {
        vec![
            bundle.trust_domain.clone(),
            bundle.x509_authorities.len().to_string(),
            bundle.jwt_authorities.len().to_string(),
            bundle.sequence_number.to_string(),
        ]
    });
    session.out(&text::headed_table(&headings, rows, session.paint()))
}

fn list_text(bundles: &[Bundle], form: Form) -> Result<String, CliError> {
    const RULE: &str = "****************************************";
    let mut blocks = Vec::with_capacity(bundles.len());
    for bundle in bundles {
        let written = bundle_file::written(bundle, form)?;
        let trust_domain = &bundle.trust_domain;
        blocks.push(format!("{RULE}\n* {trust_domain}\n{RULE}\n{written}"));
    }
    Ok(blocks.join("\n"))
}

/// Reads a bundle from the file of `-path`, or from standard input.
fn read(
    session: &mut Session<'_, '_>,
    path: &str,
    form: Form,
    trust_domain: &str,
) -> Result<Bundle, CliError> {
    let bytes = match path {
        "" => input::standard_input(session.host()),
        path => input::file(path),
    };
    let bytes = bytes.map_err(CliError::during("unable to load bundle data"))?;
    let mut warnings = Vec::new();
    let bundle = bundle_file::read(&bytes, form, trust_domain, &mut warnings)?;
    input::warn(&warnings, session.host())?;
    Ok(bundle)
}

impl Append {
    async fn append(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let form = Form::named(&self.format)?;
        let mut client = client(session).await?;
        let call = client.get_bundle(request(GetBundleRequest::default()));
        let before = session.call(call).await?;
        let added = read(session, &self.path, form, &before.trust_domain)?;
        let call = client.append_bundle(request(AppendBundleRequest {
            x509_authorities: added.x509_authorities,
            jwt_authorities: added.jwt_authorities,
            wit_authorities: added.wit_authorities,
            output_mask: None,
        }));
        let bundle = session.call(call).await?;
        session.print("spire.api.types.Bundle", &bundle, || {
            let count = |bundle: &Bundle| {
                bundle.x509_authorities.len()
                    + bundle.jwt_authorities.len()
                    + bundle.wit_authorities.len()
            };
            let added = count(&bundle).saturating_sub(count(&before));
            Ok(format!("Authorities added to the bundle: {added}\n"))
        })
    }
}

impl Set {
    async fn set(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.id.is_empty() {
            return Err(CliError::Flags("id flag is required"));
        }
        let form = Form::named(&self.format)?;
        let bundle = vec![read(session, &self.path, form, &self.id)?];

        let mut client = client(session).await?;
        let call = client.batch_set_federated_bundle(request(BatchSetFederatedBundleRequest {
            bundle,
            output_mask: None,
        }));
        let set = session
            .call(call)
            .await
            .map_err(CliError::during("failed to set federated bundle"))?;
        session.print_result(
            "spire.api.server.bundle.v1.BatchSetFederatedBundleResponse",
            &set,
            || {
                let result = set.results.first().ok_or_else(CliError::no_result)?;
                match failed(result.status.as_ref()) {
                    None => Ok("bundle set.\n".to_owned()),
                    Some(status) => Err(CliError::Message(format!(
                        "failed to set federated bundle: {}",
                        status.message
                    ))),
                }
            },
        )
    }
}

impl Delete {
    async fn delete(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if self.id.is_empty() {
            return Err(CliError::Flags("id is required"));
        }
        let mode = match &*self.mode {
            "" | "restrict" => Mode::Restrict,
            "dissociate" => Mode::Dissociate,
            "delete" => Mode::Delete,
            other => return Err(CliError::Message(format!("unsupported mode {other:?}"))),
        };
        let mut client = client(session).await?;
        let call =
            client.batch_delete_federated_bundle(request(BatchDeleteFederatedBundleRequest {
                trust_domains: vec![self.id.clone()],
                mode: mode.into(),
            }));
        let deleted = session
            .call(call)
            .await
            .map_err(CliError::during("failed to delete federated bundle"))?;
        session.print_result(
            "spire.api.server.bundle.v1.BatchDeleteFederatedBundleResponse",
            &deleted,
            || {
                let result = deleted.results.first().ok_or_else(CliError::no_result)?;
                match failed(result.status.as_ref()) {
                    None => Ok("bundle deleted.\n".to_owned()),
                    Some(status) => Err(CliError::Message(format!(
                        "failed to delete federated bundle {:?}: {}",
                        result.trust_domain, status.message
                    ))),
                }
            },
        )
    }
}

async fn count(session: &mut Session<'_, '_>) -> Result<(), CliError> {
    let mut client = client(session).await?;
    let call = client.count_bundles(request(CountBundlesRequest {}));
    let counted = session.call(call).await?;
    session.print(
        "spire.api.server.bundle.v1.CountBundlesResponse",
        &counted,
        || {
            let number = usize::try_from(counted.count).unwrap_or(0);
            Ok(text::count(number, "bundle", "bundles") + "\n")
        },
    )
}
