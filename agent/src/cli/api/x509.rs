use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_api::workload::X509svidResponse;
use chancery_base::environment::Stopwatch;
use chancery_client::workload::{ClientError, Svid};
use chancery_identity::bundle::split_certificates;
use clap::Args;
use serde_json::{Value, json};

use super::{Common, json_line, text};
use crate::cli::print;
use crate::files::{self, certificates_pem, key_pem};

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    chancery-agent api fetch x509\n  \
    chancery-agent api fetch x509 -silent -write /tmp/svid")]
pub(super) struct X509 {
    #[command(flatten)]
    common: Common,
    /// Prints nothing
    #[arg(long)]
    silent: bool,
    /// Folder for svid.N.pem, svid.N.key, bundle.N.pem and federated_bundle.N.M.pem
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    write: Option<PathBuf>,
}

impl X509 {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let mut client = self.common.connect().await?;
        let started = Stopwatch::start();
        let answer = self.common.within(client.x509_svids()).await?;
        let after = started.elapsed();
        let (svids, federated) = read(&answer)?;
        if !self.silent {
            print(&match self.common.is_json() {
                true => json_line(json(&answer)),
                false => text::svids(&svids, federated.iter(), after)?,
            })?;
        }
        let Some(dir) = &self.write else {
            return Ok(());
        };
        let written = write(dir, &svids, &federated)?;
        match self.silent || self.common.is_json() {
            true => Ok(()),
            false => print(&written),
        }
    }
}

/// DER certificates by trust domain.
type Federated = BTreeMap<String, Vec<Vec<u8>>>;

/// Reads a response and verifies each SVID against its bundle.
///
/// # Errors
/// A part cannot be read or verified.
pub(super) fn read(answer: &X509svidResponse) -> Result<(Vec<Svid>, Federated), ClientError> {
    let svids = answer.svids.iter().map(Svid::read);
    // Other agents also send trust domains that have only JWT keys.
    let federated = answer
        .federated_bundles
        .iter()
        .filter(|(_, der)| !der.is_empty());
    let federated = federated.map(|(id, der)| {
        let roots = split_certificates(der).map_err(|source| ClientError::Unreadable {
            id: id.clone(),
            what: "bundle",
            source,
        })?;
        Ok((id.clone(), roots))
    });
    Ok((
        svids.collect::<Result<_, _>>()?,
        federated.collect::<Result<_, ClientError>>()?,
    ))
}

/// Writes the same files as SPIRE's agent, and returns the lines to print.
fn write(dir: &Path, svids: &[Svid], federated: &Federated) -> anyhow::Result<String> {
    let mut output = String::new();
    for (n, svid) in svids.iter().enumerate() {
        for (what, name, mode, pem) in [
            (
                "SVID",
                format!("svid.{n}.pem"),
                0o644,
                certificates_pem(&svid.chain),
            ),
            ("key", format!("svid.{n}.key"), 0o600, key_pem(&svid.key)),
            (
                "bundle",
                format!("bundle.{n}.pem"),
                0o644,
                certificates_pem(&svid.roots),
            ),
        ] {
            let path = dir.join(name);
            files::replace(&path, mode, pem.as_bytes())?;
            output.push_str(&format!(
                "Writing {what} #{n} to file {}.\n",
                path.display()
            ));
        }
        for (m, (trust_domain, roots)) in federated.iter().enumerate() {
            let path = dir.join(format!("federated_bundle.{n}.{m}.pem"));
            files::replace(&path, 0o644, certificates_pem(roots).as_bytes())?;
            output.push_str(&format!(
                "Writing federated bundle #{m} for trust domain {trust_domain} to file {}.\n",
                path.display()
            ));
        }
    }
    Ok(output)
}

fn json(answer: &X509svidResponse) -> Value {
    let svid = |svid: &chancery_api::workload::X509svid| {
        json!({
            "bundle": STANDARD.encode(&svid.bundle),
            "hint": svid.hint,
            "spiffe_id": svid.spiffe_id,
            "x509_svid": STANDARD.encode(&svid.x509_svid),
            "x509_svid_key": STANDARD.encode(&svid.x509_svid_key),
        })
    };
    json!({
        "crl": answer.crl.iter().map(|der| STANDARD.encode(der)).collect::<Vec<_>>(),
        "federated_bundles": super::bundles::json(&answer.federated_bundles),
        "svids": answer.svids.iter().map(svid).collect::<Vec<_>>(),
    })
}
