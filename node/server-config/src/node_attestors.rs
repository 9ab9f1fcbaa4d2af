//! `[node_attestors]`: methods of node attestation, with parsed templates.

use std::path::PathBuf;

use chancery_attest::x509pop::Settings;
use chancery_config::{ConfigFile, boolean, integer, one_of, path, text, texts};
use chancery_template::Template;
use chancery_transport::roots_file::read_roots;

use super::Problem;
use super::built_in_attestors::{self, BuiltInAttestors};

const SECTION: &str = "node_attestors.x509pop";
/// SPIRE's defaults.
const PREFIX_DEFAULT: &str = "/spire-exchange/";
const INTERMEDIATES_DEFAULT: usize = 4;
const RSA_BITS_DEFAULT: usize = 8_192;

/// The enabled methods. Join tokens are always enabled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeAttestors {
    /// `x509pop`: by a certificate and its private key.
    pub x509pop: Option<X509PopConfig>,
    /// The methods for clouds, TPMs, SSH certificates and HTTP.
    pub built_in: BuiltInAttestors,
}

/// Attestation by a certificate and its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct X509PopConfig {
    /// Roots that the certificates must chain to.
    pub roots: X509PopRoots,
    /// All other settings.
    pub settings: Settings,
}

/// Roots that nodes' certificates must chain to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum X509PopRoots {
    /// Those in files.
    Files {
        /// Key that names the files: `ca_bundle_path` or `ca_bundle_paths`.
        key: &'static str,
        /// At least one.
        paths: Vec<PathBuf>,
    },
    /// Those of this cluster's trust bundle.
    Spiffe {
        /// Required prefix of an SVID's path; ends with a slash.
        prefix: String,
    },
}

impl X509PopConfig {
    /// Problems of the files, with the path of the key that names them.
    pub(super) fn check_files(&self) -> Vec<Problem> {
        let X509PopRoots::Files { key, paths } = &self.roots else {
            return Vec::new();
        };
        let problem = |path: &PathBuf| {
            let error = read_roots(path).err()?;
            let text = format!("{} {error}", path.display());
            Some(Problem::new(format!("{SECTION}.{key}"), text))
        };
        paths.iter().filter_map(problem).collect()
    }
}

/// Reads `[node_attestors]`.
pub(super) fn read(file: &mut ConfigFile, defaults: crate::Defaults) -> NodeAttestors {
    NodeAttestors {
        x509pop: x509pop(file),
        built_in: built_in_attestors::read(file, defaults),
    }
}

#[rustfmt::skip]
fn x509pop(file: &mut ConfigFile) -> Option<X509PopConfig> {
    let mode = file.optional("node_attestors.x509pop.mode", one_of(&["external_pki", "spiffe"]), "`\"external_pki\"`; without the section, `x509pop` is disabled",
        "`external_pki`: the hosts' certificates must chain to a root in `ca_bundle_path`. `spiffe`: hosts exchange X.509-SVIDs of this trust domain, signed by this cluster, for agent SVIDs.");
    let ca_bundle_path = file.optional("node_attestors.x509pop.ca_bundle_path", path(), "this or `ca_bundle_paths` is required in mode `external_pki`",
        "PEM file with the roots of the hosts' certificates. Read when the server starts.");
    let ca_bundle_paths = file.optional("node_attestors.x509pop.ca_bundle_paths", texts(64), "none",
        "Several such files, instead of `ca_bundle_path`.");
    let spiffe_prefix = file.optional("node_attestors.x509pop.spiffe_prefix", text(1_024), "`\"/spire-exchange/\"`",
        "Mode `spiffe`: prefix that the path of an X.509-SVID must have to be exchanged. A slash is added at the end. `/` accepts every SVID.");
    let agent_path_template = file.optional("node_attestors.x509pop.agent_path_template", text(4_096), "`/{{ .PluginName }}/{{ .Fingerprint }}`, or `/{{ .PluginName }}/{{ .SVIDPathTrimmed }}` in mode `spiffe`",
        "Template of the agent's path below `/spire/agent`; see [path templates](reference/configuration.md#path-templates).");
    let max_intermediates = file.optional("node_attestors.x509pop.max_intermediates", integer(1, 32), "`4`",
        "Most intermediate certificates that a host may send.");
    let max_rsa_key_size = file.optional("node_attestors.x509pop.max_rsa_key_size", integer(1, 8_192), "`8192`",
        "Largest RSA key, in bits, in the certificates that a host sends.");
    let verify_client_ip = file.optional("node_attestors.x509pop.verify_client_ip", boolean(), "`false`",
        "Requires that the host's IP address is a subject alternative name of its certificate.");
    if !file.has_section(SECTION) {
        return None;
    }
    let agent_path_template = agent_path_template.and_then(|source| {
        file.check("node_attestors.x509pop.agent_path_template", Template::parse(&source))
    });
    let roots = if mode.is_some_and(|mode: String| mode == "spiffe") {
        spiffe_roots(file, ca_bundle_path, ca_bundle_paths, spiffe_prefix)
    } else {
        roots_in_files(file, ca_bundle_path, ca_bundle_paths, spiffe_prefix)
    };
    let settings = Settings {
        agent_path_template,
        max_intermediates: max_intermediates.unwrap_or(INTERMEDIATES_DEFAULT),
        max_rsa_key_size: max_rsa_key_size.unwrap_or(RSA_BITS_DEFAULT),
        verify_client_ip: verify_client_ip.unwrap_or(false),
    };
    roots.map(|roots| X509PopConfig { roots, settings })
}

fn roots_in_files(
    file: &mut ConfigFile,
    path: Option<PathBuf>,
    paths: Option<Vec<PathBuf>>,
    spiffe_prefix: Option<String>,
) -> Option<X509PopRoots> {
    if spiffe_prefix.is_some() {
        file.report(
            "node_attestors.x509pop.spiffe_prefix",
            "has no effect unless mode is \"spiffe\"",
        );
    }
    let (key, paths) = match (path, paths) {
        (Some(_), Some(_)) => {
            file.report(
                "node_attestors.x509pop.ca_bundle_paths",
                "only one of ca_bundle_path or ca_bundle_paths can be configured, not both",
            );
            return None;
        }
        (Some(path), None) => ("ca_bundle_path", vec![path]),
        (None, Some(paths)) if !paths.is_empty() => ("ca_bundle_paths", paths),
        (None, _) => {
            file.report(
                "node_attestors.x509pop.ca_bundle_path",
                "one of ca_bundle_path or ca_bundle_paths must be configured",
            );
            return None;
        }
    };
    Some(X509PopRoots::Files { key, paths })
}

fn spiffe_roots(
    file: &mut ConfigFile,
    path: Option<PathBuf>,
    paths: Option<Vec<PathBuf>>,
    spiffe_prefix: Option<String>,
) -> Option<X509PopRoots> {
    for (key, is_set) in [
        ("ca_bundle_path", path.is_some()),
        ("ca_bundle_paths", paths.is_some()),
    ] {
        if is_set {
            file.report(
                format!("{SECTION}.{key}"),
                "you can not use ca_bundle_path or ca_bundle_paths in spiffe mode",
            );
        }
    }
    let mut prefix = spiffe_prefix.unwrap_or_else(|| PREFIX_DEFAULT.into());
    if !prefix.ends_with('/') {
        prefix.push('/');
    }
    Some(X509PopRoots::Spiffe { prefix })
}
