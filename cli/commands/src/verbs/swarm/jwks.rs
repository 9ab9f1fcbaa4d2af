//! `swarm jwks`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use chancery_admin_client::error::CliError;
use chancery_admin_client::session::{Common, Session, request};
use chancery_api::chancery::swarm::v1::{GetDiscoveryRequest, GetDiscoveryResponse};
use chancery_base::printable;
use clap::{Args, ValueEnum};

use super::{Name, client};
use crate::verbs::oidc::{CONFIGURATION_PATH, publish};

/// `swarm jwks`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery swarm jwks research\n  \
    chancery swarm jwks research -kind wit\n  \
    chancery swarm jwks research -write /var/www/oidc/swarms/research\n\n\
    Keys rotate, so repeat -write regularly.")]
pub(crate) struct Jwks {
    #[command(flatten)]
    name: Name,
    /// Kind of tokens whose keys are printed
    #[arg(
        long,
        value_enum,
        ignore_case = true,
        default_value_t = Tokens::Wag,
        conflicts_with = "write"
    )]
    kind: Tokens,
    /// Folder that a web host serves at the swarm's issuer URL; receives the discovery document and
    /// the keys of WAGs and WIT-SVIDs
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    write: Option<PathBuf>,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Tokens {
    Wag,
    Wit,
    Access,
}

impl Jwks {
    pub(super) async fn run(&self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        let mut client = client(session).await?;
        let swarm = self.name.get();
        let call = client.get_discovery(request(GetDiscoveryRequest { swarm }));
        let found = session.call(call).await?;
        let text = match (&self.write, self.kind) {
            (Some(folder), _) => write(folder, &found, session)?,
            (None, Tokens::Wag) => key_set(&found.keys, "enable_wags", session)?,
            (None, Tokens::Wit) => key_set(&found.wit_keys, "enable_wit_svids", session)?,
            (None, Tokens::Access) => key_set(&found.access_keys, "enable_access_tokens", session)?,
        };
        session.print("chancery.swarm.v1.GetDiscoveryResponse", &found, || {
            Ok(text)
        })
    }
}

/// The key set to print. Warns if it is empty; `setting` turns its kind on.
fn key_set(jwks: &str, setting: &str, session: &mut Session<'_, '_>) -> Result<String, CliError> {
    let parsed: serde_json::Value = serde_json::from_str(jwks).unwrap_or_default();
    if parsed["keys"][0].is_null() && !session.is_json() {
        session.err(&format!(
            "warning: the key set is empty; is issuance.{setting} set on the server?\n"
        ))?;
    }
    Ok(format!("{}\n", jwks.trim_end()))
}

/// Writes the files, and returns the text to print.
fn write(
    folder: &Path,
    found: &GetDiscoveryResponse,
    session: &mut Session<'_, '_>,
) -> Result<String, CliError> {
    let discovery = format!("Discovery document of {}", printable(&found.issuer));
    // The keys first: the document leads to them.
    let mut files = vec![
        ("WAG keys", "keys", &found.keys),
        ("WIT keys", "wit-keys", &found.wit_keys),
    ];
    if found.configuration.is_empty() {
        session.err("warning: no discovery document; set issuance.jwt_issuer on the server\n")?;
    } else {
        files.push((&discovery, CONFIGURATION_PATH, &found.configuration));
    }
    let mut text = String::new();
    for (what, name, content) in files {
        let path = folder.join(name);
        publish(&path, content)?;
        let _ = writeln!(text, "{what} written to {}", path.display());
    }
    Ok(text)
}
