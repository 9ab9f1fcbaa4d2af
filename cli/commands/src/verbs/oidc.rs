//! `oidc`: OIDC discovery for relying parties that do not know SPIFFE.

use std::path::Path;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::{ANSWER_BYTES_MAX, Common, Session, request};
use chancery_api::chancery::oidc::v1::GetDiscoveryRequest;
use chancery_api::chancery::oidc::v1::oidc_client::OidcClient;
use clap::{Args, Subcommand};

use super::mint::{Readers, write};

/// The discovery document, below the issuer's URL (OpenID Connect Discovery §4).
pub(super) const CONFIGURATION_PATH: &str = ".well-known/openid-configuration";

/// The verbs of `oidc`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Writes the discovery document and the keys, for a static web host
    Export(Export),
}

/// `oidc export`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery oidc export -write /var/www/oidc")]
pub(crate) struct Export {
    /// Folder that the web host serves at the issuer's URL; required
    #[arg(
        long,
        value_name = "DIR",
        default_value = "",
        hide_default_value = true
    )]
    write: String,
    #[command(flatten)]
    common: Common,
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>) -> Result<(), CliError> {
        let Verb::Export(verb) = self;
        Session::run(&verb.common, host, async |session| {
            verb.export(session).await
        })
    }
}

impl Export {
    async fn export(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        if chancery_cli::is_stdout(&self.write) {
            return Err(CliError::Flags(
                "-write cannot be standard output; pass a folder",
            ));
        }
        if self.write.is_empty() {
            return Err(CliError::Flags("write must be specified"));
        }
        let mut client =
            OidcClient::new(session.channel().await?).max_decoding_message_size(ANSWER_BYTES_MAX);
        let call = client.get_discovery(request(GetDiscoveryRequest {}));
        let found = session.call(call).await?;
        let folder = Path::new(&self.write);
        let keys = folder.join("keys");
        // The keys first: the document leads to them.
        publish(&keys, &found.keys)?;
        let configuration = folder.join(CONFIGURATION_PATH);
        publish(&configuration, &found.configuration)?;
        session.print("chancery.oidc.v1.GetDiscoveryResponse", &found, || {
            Ok(format!(
                "Discovery document of {} written to {}\nKeys written to {}\n",
                found.issuer,
                configuration.display(),
                keys.display()
            ))
        })
    }
}

/// Writes a file for a web host, and creates its folder if it is missing.
pub(super) fn publish(path: &Path, content: &str) -> Result<(), CliError> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(|source| CliError::Write {
            path: folder.to_owned(),
            source,
        })?;
    }
    write(path, content.as_bytes(), Readers::Everyone)
}
