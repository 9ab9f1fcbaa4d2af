//! `join -attestor`: sets this host up with a node attestor. No flag is a secret, so the command can be in a launch template.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use chancery_config::{parse_toml, read_text};
use chancery_setup::{JoinRecord, Machine};
use chancery_tls::roots_file::read_certificates;
use clap::Args;
use toml::{Table, Value};

use crate::config::{Config, Overrides};
use crate::files::certificates_pem;

#[derive(Args)]
pub(super) struct AttestorFlags {
    /// Uses this node attestor instead of an invitation; the servers must have it enabled
    #[arg(long, value_name = "NAME", conflicts_with = "invitation_file", requires_all = ["server", "trust_domain", "roots"],
        value_parser = ["aws_iid", "gcp_iit", "azure_imds", "x509pop", "tpm_devid", "sshpop", "http_challenge"])]
    pub(super) attestor: Option<String>,
    /// A key of the attestor's section in the configuration; may be repeated
    #[arg(long = "attestorSetting", value_name = "KEY=VALUE", requires = "attestor", value_parser = setting)]
    settings: Vec<(String, Value)>,
    /// With -attestor: addresses of the servers, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(requires = "attestor")]
    server: Vec<String>,
    /// With -attestor: trust domain of the cluster
    #[arg(long = "trustDomain", value_name = "NAME", requires = "attestor")]
    trust_domain: Option<String>,
    /// With -attestor: file with the output of `chancery bundle show`
    #[arg(long = "trustBundle", value_name = "FILE")]
    #[arg(group = "roots", requires = "attestor")]
    trust_bundle: Option<PathBuf>,
    /// Instead of -trustBundle: the cluster's bundle endpoint, with a web certificate that this host trusts
    #[arg(long = "bundleEndpointURL", value_name = "URL")]
    #[arg(group = "roots", requires = "attestor")]
    bundle_endpoint: Option<String>,
}

impl AttestorFlags {
    pub(super) fn run(&self, attestor: &str, machine: &mut Machine<'_>) -> anyhow::Result<()> {
        let path = machine.config_file();
        let wanted = self.keys(attestor, machine);
        let text = match path.exists() {
            true => read(&path)?,
            false => format!("{}\n{wanted}", super::local_keys(machine)),
        };
        let config = Config::parse(&path, &text, &Overrides::default())?;
        let found = parse_toml(&text).map_err(anyhow::Error::msg)?;
        if let Some(key) = wanted.keys().find(|&key| found.get(key) != wanted.get(key)) {
            let difference = format!("`{key}` in {} differs from the flags", path.display());
            return Err(machine.conflict(&difference));
        }
        // The agent would continue with a stored identity, and never use the attestor.
        let state = super::stored_state(&config.data_dir);
        let is_repeat = path.exists()
            && JoinRecord::load(machine).is_some_and(|own| own.host_name == Machine::host_name());
        if state.is_some() && !is_repeat {
            return Err(machine.conflict(
                "this host has an identity from an earlier set-up, or from the machine that it was cloned from",
            ));
        }
        if let Some(source) = &self.trust_bundle {
            let roots = read_certificates(source)
                .map_err(|why| anyhow!("-trustBundle {}: {why}", source.display()))?;
            let pem = certificates_pem(&roots);
            let copy = machine.public("bundle.pem");
            match &state {
                None => machine.make_room(&copy, pem.as_bytes())?,
                Some(state) if roots.iter().any(|root| state.roots.contains(root)) => {}
                // The roots have rotated since the first run.
                Some(_) if read_certificates(&copy).is_ok_and(|first| first == roots) => {}
                Some(_) => {
                    return Err(machine.conflict("-trustBundle has no root of this host's cluster"));
                }
            }
            machine.create(&copy, pem.as_bytes())?;
        }
        JoinRecord::save_as(machine, &format!("attested by {attestor}"), &[])?;
        machine.create(&path, text.as_bytes())?;
        machine.start(&config.socket_path, &[])
    }

    /// The part of the configuration that the flags decide.
    fn keys(&self, attestor: &str, machine: &Machine<'_>) -> Table {
        let settings = Table::from_iter(self.settings.clone());
        let section = Table::from_iter([(attestor.to_owned(), settings.into())]);
        let trust_domain = self.trust_domain.clone().unwrap_or_default();
        let mut keys = Table::new();
        keys.insert("trust_domain".into(), trust_domain.into());
        keys.insert("servers".into(), self.server.clone().into());
        if let Some(url) = self.bundle_endpoint.as_deref() {
            keys.insert("trust_bundle_url".into(), url.into());
            keys.insert("trust_bundle_format".into(), "spiffe".into());
        } else {
            let copy = machine.public("bundle.pem");
            keys.insert("trust_bundle_path".into(), super::quoted(&copy));
        }
        keys.insert("node_attestor".into(), section.into());
        keys
    }
}

/// All settings of attestors are strings, except ports.
fn setting(text: &str) -> Result<(String, Value), &'static str> {
    let (key, value) = text.split_once('=').ok_or("write it as KEY=VALUE")?;
    let value = value.parse().map_or_else(|_| value.into(), Value::Integer);
    Ok((key.to_owned(), value))
}

fn read(path: &Path) -> anyhow::Result<String> {
    read_text(path).map_err(|why| anyhow!("{} {why}", path.display()))
}
