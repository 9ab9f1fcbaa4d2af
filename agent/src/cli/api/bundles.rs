use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_identity::bundle::split_certificates;
use chancery_identity::id::SpiffeId;
use clap::Args;
use serde_json::{Value, json};

use super::{Common, json_line, text};
use crate::cli::print;
use crate::files::{self, certificates_pem};

#[derive(Args)]
#[command(after_help = "Example:\n  chancery-agent api fetch bundles -write /tmp/bundles")]
pub(super) struct Bundles {
    #[command(flatten)]
    common: Common,
    /// Folder for bundle.TRUST-DOMAIN.pem and bundle.TRUST-DOMAIN.jwks
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    write: Option<PathBuf>,
}

impl Bundles {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        let mut client = self.common.connect().await?;
        let x509 = self.common.within(client.x509_bundles()).await?.bundles;
        let jwt = self.common.within(client.jwt_bundles()).await?.bundles;
        let mut output = String::new();
        for (id, der) in x509.iter().filter(|(_, der)| !der.is_empty()) {
            let roots = split_certificates(der).with_context(|| format!("the bundle of {id}"))?;
            output.push_str(&text::roots(&format!("[{id}] "), &roots)?);
            if let Some(path) = self.file(id, "pem")? {
                files::replace(&path, 0o644, certificates_pem(&roots).as_bytes())?;
            }
        }
        for (id, jwks) in &jwt {
            output.push_str(&self::jwks(id, jwks));
            if let Some(path) = self.file(id, "jwks")? {
                files::replace(&path, 0o644, jwks)?;
            }
        }
        print(&match self.common.is_json() {
            true => json_line(json!([
                {"bundles": json(&x509), "crl": []},
                {"bundles": json(&jwt)},
            ])),
            false => output,
        })
    }

    /// The path for a bundle. Trust domain names are safe in file names.
    fn file(&self, id: &str, ending: &str) -> anyhow::Result<Option<PathBuf>> {
        let Some(dir) = &self.write else {
            return Ok(None);
        };
        let id = SpiffeId::parse(id).with_context(|| format!("a bundle of \"{id}\""))?;
        let trust_domain = id.trust_domain_name();
        Ok(Some(dir.join(format!("bundle.{trust_domain}.{ending}"))))
    }
}

/// Formats JWT keys as SPIRE's agent does.
pub(super) fn jwks(id: &str, jwks: &[u8]) -> String {
    format!("bundle({id}):\n\t{}\n", String::from_utf8_lossy(jwks))
}

/// Bundles by trust domain, in protobuf's JSON format.
pub(super) fn json(bundles: &BTreeMap<String, Vec<u8>>) -> Value {
    let encoded = bundles
        .iter()
        .map(|(id, bytes)| (id.clone(), Value::String(STANDARD.encode(bytes))));
    Value::Object(encoded.collect())
}
