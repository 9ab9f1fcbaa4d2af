//! `[node_attestors.…]` for clouds, TPMs, SSH certificates and HTTP. The keys have SPIRE's names.

mod clouds;
mod hosts;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_attest::{Attestors, aws_iid, azure_imds, gcp_iit, http_challenge, sshpop, tpm_devid};
use chancery_config::{ConfigFile, Type, text};
use chancery_identity::id::TrustDomain;
use chancery_identity::pki::Certificate;
use chancery_template::{AgentPath, Method};
use chancery_transport::roots_file::read_roots;

use super::{Defaults, Problem};

/// The enabled methods. Their files are not read yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BuiltInAttestors {
    /// With `certificates_path`.
    aws_iid: Option<(aws_iid::Settings, Option<PathBuf>)>,
    gcp_iit: Option<gcp_iit::Settings>,
    /// With `trust_bundle_path`.
    azure_imds: Option<(azure_imds::Settings, Option<PathBuf>)>,
    /// `devid_ca_path` and `endorsement_ca_path`.
    tpm_devid: Option<(PathBuf, PathBuf)>,
    sshpop: Option<hosts::SshPop>,
    http_challenge: Option<http_challenge::Settings>,
}

pub(super) fn read(file: &mut ConfigFile, defaults: Defaults) -> BuiltInAttestors {
    BuiltInAttestors {
        aws_iid: clouds::aws_iid(file),
        gcp_iit: clouds::gcp_iit(file),
        azure_imds: clouds::azure_imds(file),
        tpm_devid: hosts::tpm_devid(file),
        sshpop: hosts::sshpop(file),
        http_challenge: hosts::http_challenge(file, defaults),
    }
}

impl BuiltInAttestors {
    pub(crate) fn lacks_dns_patterns(&self) -> bool {
        let settings = self.http_challenge.as_ref();
        settings.is_some_and(|settings| settings.allowed_dns_patterns.is_empty())
    }

    /// Without `assume_role`, EC2 finds only the instances of the server's own account.
    pub(crate) fn lacks_aws_accounts(&self) -> bool {
        self.aws_iid.as_ref().is_some_and(|(settings, _)| {
            settings.assume_role.is_some()
                && settings.organization.is_none()
                && settings.allowed_account_ids.is_empty()
        })
    }

    pub(crate) fn allows_non_root_ports(&self) -> Option<bool> {
        Some(self.http_challenge.as_ref()?.allow_non_root_ports)
    }

    pub(crate) fn allows_any_port(&self) -> bool {
        let settings = self.http_challenge.as_ref();
        settings.is_some_and(|s| s.allow_non_root_ports && s.required_port.is_none())
    }

    /// Reads the files and creates the attestors. Contacts no cloud.
    ///
    /// # Errors
    /// The problems of all files.
    pub fn load(&self, trust_domain: &TrustDomain) -> Result<Attestors, Vec<Problem>> {
        let (mut attestors, mut files) = (Attestors::default(), Files::default());
        if let Some((settings, certificates)) = &self.aws_iid {
            if let Some(key) = &settings.access_key {
                files.check("aws_iid.secret_access_key_file", key.secret());
            }
            if let Some(aws_iid::Organization::File(path)) = &settings.organization {
                files.check(
                    "aws_iid.verify_organization.account_list_file",
                    aws_iid::read_account_list(path),
                );
            }
            let certificates =
                files.certificates("aws_iid.certificates_path", certificates.as_deref());
            attestors.add(Arc::new(aws_iid::AwsIid::new(
                trust_domain.clone(),
                settings.clone(),
                certificates,
            )));
        }
        if let Some(settings) = &self.gcp_iit {
            if let Some(path) = &settings.service_account_file {
                files.check(
                    "gcp_iit.service_account_file",
                    gcp_iit::ServiceAccount::read(path),
                );
            }
            attestors.add(Arc::new(gcp_iit::GcpIit::new(
                trust_domain.clone(),
                settings.clone(),
            )));
        }
        if let Some((settings, roots)) = &self.azure_imds {
            for tenant in &settings.tenants {
                files.check("azure_imds.tenants", tenant.check_files());
            }
            let roots = files.certificates("azure_imds.trust_bundle_path", roots.as_deref());
            attestors.add(Arc::new(azure_imds::AzureImds::new(
                trust_domain.clone(),
                settings.clone(),
                roots,
            )));
        }
        if let Some((devid, endorsement)) = &self.tpm_devid {
            attestors.add(Arc::new(tpm_devid::TpmDevId {
                trust_domain: trust_domain.clone(),
                devid_roots: files.certificates("tpm_devid.devid_ca_path", Some(devid)),
                endorsement_roots: files
                    .certificates("tpm_devid.endorsement_ca_path", Some(endorsement)),
            }));
        }
        if let Some(config) = &self.sshpop {
            attestors.add(Arc::new(sshpop::SshPop {
                trust_domain: trust_domain.clone(),
                authorities: files
                    .check("sshpop.cert_authorities_path", config.authorities())
                    .unwrap_or_default(),
                canonical_domain: config.canonical_domain.clone(),
                agent_path: config.agent_path.clone(),
            }));
        }
        if let Some(settings) = &self.http_challenge {
            attestors.add(Arc::new(http_challenge::HttpChallenge::new(
                trust_domain.clone(),
                settings.clone(),
            )));
        }
        if files.0.is_empty() {
            Ok(attestors)
        } else {
            Err(files.0)
        }
    }
}

/// Collects the problems of files.
#[derive(Default)]
struct Files(Vec<Problem>);

impl Files {
    fn check<T>(&mut self, key: &str, read: Result<T, String>) -> Option<T> {
        read.map_err(|why| {
            self.0
                .push(Problem::new(format!("node_attestors.{key}"), why))
        })
        .ok()
    }

    fn certificates(&mut self, key: &str, path: Option<&Path>) -> Vec<Certificate> {
        let read = path
            .map(|path| read_roots(path).map_err(|error| format!("{} {error}", path.display())));
        read.and_then(|read| self.check(key, read))
            .unwrap_or_default()
    }
}

/// Reads a key whose default, which is TOML in backticks, applies only if its section exists. The
/// schema must not list it as a literal: writing it would enable the attestor.
fn or<T>(
    file: &mut ConfigFile,
    key: &'static str,
    of: fn() -> Type<T>,
    default: &'static str,
    meaning: &'static str,
) -> T {
    file.optional(key, of(), default, meaning)
        .unwrap_or_else(|| {
            ConfigFile::new(toml::Table::new()).or(key, of(), default.trim_matches('`'), meaning)
        })
}

/// Reads the key with the template of a method.
fn agent_path(
    file: &mut ConfigFile,
    key: &'static str,
    method: Method,
    default: &'static str,
) -> Option<AgentPath> {
    let meaning = "Template of the agent's path below `/spire/agent`; see [its fields](reference/node-attestation.md#agent-ids-and-selectors).";
    let source: String = or(file, key, || text(4_096), default, meaning);
    file.check(key, AgentPath::parse(method, &source))
}

#[cfg(test)]
mod tests {
    use crate::Config;

    const HEAD: &str =
        "trust_domain = 'example.org'\ndata_dir = '/d'\n[api]\naddress = '127.0.0.1:1'\n";

    #[test]
    fn read_unsafe_or_incomplete_section_names_the_key() {
        for (section, key) in [
            (
                "[node_attestors.http_challenge]\ntofu = false\nallow_non_root_ports = true",
                "http_challenge.tofu",
            ),
            (
                "[node_attestors.http_challenge]\ntofu = false\nallow_non_root_ports = false\nrequired_port = 1024",
                "http_challenge.tofu",
            ),
            (
                "[node_attestors.http_challenge]\nallowed_dns_patterns = ['(']",
                "http_challenge.allowed_dns_patterns",
            ),
            (
                "[node_attestors.aws_iid]\nallowed_account_ids = ['1234']",
                "aws_iid.allowed_account_ids",
            ),
            ("[node_attestors.gcp_iit]", "gcp_iit.projectid_allow_list"),
            (
                "[node_attestors.aws_iid.verify_organization]",
                "aws_iid.verify_organization",
            ),
            (
                "[node_attestors.aws_iid]\nendpoint = 'http://example.org'",
                "aws_iid.endpoint",
            ),
            (
                "[node_attestors.aws_iid]\nagent_path_template = '/{{ .VMID }}'",
                "aws_iid.agent_path_template",
            ),
            ("[node_attestors.azure_imds]", "azure_imds.tenants"),
            (
                "[node_attestors.sshpop]\ncert_authorities = ['ssh-rsa']",
                "sshpop.cert_authorities",
            ),
        ] {
            let problems = Config::parse(&format!("{HEAD}{section}"), "test")
                .expect_err(section)
                .problems;
            let paths: Vec<_> = problems.into_iter().map(|problem| problem.path).collect();
            assert_eq!(paths, [format!("node_attestors.{key}")]);
        }
    }

    #[test]
    fn load_missing_files_reports_every_key() {
        let sections = "[node_attestors]\n\
            aws_iid = { access_key_id = 'a', secret_access_key_file = '/no', certificates_path = '/no', verify_organization.account_list_file = '/no' }\n\
            gcp_iit = { projectid_allow_list = ['p'], service_account_file = '/no' }\n\
            azure_imds = { trust_bundle_path = '/no', tenants = [{ domain = 'd', app_id = 'a', token_path = '/no' }] }\n\
            tpm_devid = { devid_ca_path = '/no', endorsement_ca_path = '/no' }\n\
            sshpop = { cert_authorities_path = '/no' }";
        let config = Config::parse(&format!("{HEAD}{sections}"), "test").expect("is valid");
        let loaded = config.node_attestors.built_in.load(&config.trust_domain);
        let problems = loaded.err().expect("has problems");
        assert_eq!(
            problems.len(),
            sections.matches("/no").count(),
            "{problems:?}"
        );
        assert!(
            problems
                .iter()
                .all(|problem| problem.to_string().contains("/no")),
            "{problems:?}"
        );
    }
}
