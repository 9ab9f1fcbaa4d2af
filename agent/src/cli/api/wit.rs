//! `api fetch wit`.

use std::path::{Path, PathBuf};

use chancery_api::workload::{Witsvid, WitsvidRequest};
use chancery_base::printable;
use chancery_client::workload::{Client, ClientError};
use clap::Args;
use serde_json::json;

use super::{Common, bundles, json_line};
use crate::cli::print;
use crate::files;

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    chancery-agent api fetch wit\n  \
    chancery-agent api fetch wit -silent -write /tmp/svid")]
pub(super) struct Fetch {
    #[command(flatten)]
    common: Common,
    /// SPIFFE ID of the token; without it, one token for each identity
    #[arg(long = "spiffeID", value_name = "ID")]
    spiffe_id: Option<String>,
    /// Prints nothing
    #[arg(long)]
    silent: bool,
    /// Folder for svid.N.token and its private key, svid.N.jwk
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    write: Option<PathBuf>,
}

impl Fetch {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let mut client = self.common.connect().await?;
        let keys = self.common.within(client.wit_bundles()).await;
        let keys = keys.map_err(explain_unimplemented)?.bundles;
        let request = WitsvidRequest {
            spiffe_id: self.spiffe_id.clone().unwrap_or_default(),
        };
        let call = async |client: &mut Client| client.wit_svids(request).await;
        let svids = self
            .common
            .for_id(&mut client, self.spiffe_id.as_deref(), call)
            .await?
            .svids;
        let written = self.write.map(|dir| write(&dir, &svids)).transpose()?;
        if self.silent {
            return Ok(());
        }
        if self.common.is_json() {
            let svids = svids.iter().map(|svid| {
                json!({
                    "hint": svid.hint,
                    "spiffe_id": svid.spiffe_id,
                    "wit_svid": svid.wit_svid,
                    "wit_svid_key": svid.wit_svid_key,
                })
            });
            let svids: Vec<_> = svids.collect();
            return print(&json_line(json!([{"svids": svids}, {"bundles": keys}])));
        }
        let mut text = String::new();
        for svid in &svids {
            let id = printable(&svid.spiffe_id);
            text.push_str(&format!("token({id}):\n\t{}\n", printable(&svid.wit_svid)));
            if !svid.hint.is_empty() {
                text.push_str(&format!("hint({id}):\n\t{}\n", printable(&svid.hint)));
            }
        }
        for (id, jwks) in &keys {
            text.push_str(&bundles::jwks(id, jwks.as_bytes()));
        }
        text.extend(written);
        print(&text)
    }
}

/// Writes each token and its key, and returns the lines to print.
fn write(dir: &Path, svids: &[Witsvid]) -> anyhow::Result<String> {
    let mut output = String::new();
    for (n, svid) in svids.iter().enumerate() {
        for (what, ending, content) in [
            ("SVID", "token", &svid.wit_svid),
            ("key", "jwk", &svid.wit_svid_key),
        ] {
            let path = dir.join(format!("svid.{n}.{ending}"));
            files::replace(&path, 0o600, content.as_bytes())?;
            let path = path.display();
            output.push_str(&format!("Writing {what} #{n} to file {path}.\n"));
        }
    }
    Ok(output)
}

fn explain_unimplemented(error: anyhow::Error) -> anyhow::Error {
    match error
        .downcast_ref()
        .is_some_and(ClientError::is_unimplemented)
    {
        true => error
            .context("WIT-SVIDs are disabled; set enable_wit_svids in the agent's configuration"),
        false => error,
    }
}
