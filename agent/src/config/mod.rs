//! The configuration file: TOML. Unknown keys are errors, and every value is checked before
//! anything starts.
//!
//! `read` and the modules beside it declare the keys. `reference` lists them for the manual.
//!
//! `spire` converts SPIRE's `agent.conf` to such a file.
//!
//! Settings flow one way. `workload`, `svid_store` and `telemetry` declare the types of their
//! settings and never import this module, which fills them in.

mod attestors;
mod endpoints;
mod kubernetes;
mod node_attestors;
mod read;
pub(crate) mod reference;
mod services;
pub(crate) mod spire;
mod stores;

use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_base::printable;
use chancery_client::attest::x509pop;
use chancery_client::credentials::WorkloadKeyType;
use chancery_client::state::Keys;
use chancery_config::spire::Program;
use chancery_config::{ConfigFile, Problem, parse_toml, set_key};
use chancery_identity::id::TrustDomain;
use chancery_plugin::PluginConfig;
use serde::Deserialize;
use url::Url;

pub(crate) use self::node_attestors::BuiltIn;
use crate::log::LogFormat;
use crate::svid_store::StoreSettings;
use crate::telemetry::TelemetrySettings;
use crate::workload::broker::BrokerSettings;
use crate::workload::{DockerSettings, K8sSettings, Limits, SdsSettings, SystemdSettings, Unix};

/// The configuration of an agent.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    /// The trust domain of the cluster.
    pub(crate) trust_domain: TrustDomain,
    /// `host:port` of nodes. A name may have several addresses.
    pub(crate) servers: Vec<String>,
    /// The agent prefers nodes of this region.
    pub(crate) region: Option<String>,
    /// How the first connection verifies the server.
    pub(crate) bootstrap: Bootstrap,
    /// Folder for the SVID, key and bundle, with mode 0700.
    pub(crate) data_dir: PathBuf,
    /// Socket of the Workload API.
    pub(crate) socket_path: PathBuf,
    /// Socket for administrators of the host.
    pub(crate) admin_socket_path: Option<PathBuf>,
    /// File with a join token.
    pub(crate) join_token_file: Option<PathBuf>,
    /// Certificate for attestation without a join token.
    pub(crate) x509pop: Option<x509pop::Files>,
    /// Service account token for attestation without a join token.
    pub(crate) k8s_psat: Option<kubernetes::K8sPsat>,
    /// Another built-in method of attestation without a join token.
    pub(crate) built_in_attestor: Option<BuiltIn>,
    /// Where the agent's own key is stored.
    pub(crate) keys: Keys,
    /// Key type of the X.509-SVIDs of workloads.
    pub(crate) workload_key_type: WorkloadKeyType,
    /// Polling interval for servers that do not push changes.
    pub(crate) sync_interval: Duration,
    /// What to do when no server has a certificate of a trusted CA.
    pub(crate) rebootstrap: Rebootstrap,
    /// Settings of the `unix` workload attestor, unless it is disabled.
    pub(crate) unix: Option<Unix>,
    /// Settings of the `k8s` workload attestor, if it is enabled.
    pub(crate) k8s: Option<K8sSettings>,
    /// Settings of the `docker` workload attestor, if it is enabled.
    pub(crate) docker: Option<DockerSettings>,
    /// Settings of the `systemd` workload attestor, if it is enabled.
    pub(crate) systemd: Option<SystemdSettings>,
    /// Settings of SDS, unless it is disabled.
    pub(crate) sds: Option<SdsSettings>,
    /// SPIFFE IDs that may use the Delegated Identity API.
    pub(crate) authorized_delegates: Vec<String>,
    /// Settings of the Broker API, if it is enabled.
    pub(crate) broker: Option<BrokerSettings>,
    /// The SVID stores.
    pub(crate) stores: StoreSettings,
    /// The enabled external plugins.
    pub(crate) plugins: Vec<PluginConfig>,
    /// What TLS connections may use.
    pub(crate) tls: chancery_tls::Policy,
    /// Metrics and health checks.
    pub(crate) telemetry: TelemetrySettings,
    /// Whether workloads without an identity receive the bundles of the agent's trust domain.
    pub(crate) allow_unauthenticated_verifiers: bool,
    /// Claims of other trust domains' tokens that are returned besides `sub`, `exp` and `aud`.
    pub(crate) allowed_foreign_jwt_claims: Vec<String>,
    /// Whether the Workload API serves WIT-SVIDs.
    pub(crate) enable_wit_svids: bool,
    /// Whether the agent creates proof tokens for workloads.
    pub(crate) enable_proof_tokens: bool,
    /// What the folders of its sockets must meet.
    pub(crate) socket_folders: crate::workload::SocketFolders,
    /// Limits for callers of the Workload API.
    pub(crate) limits: Limits,
    /// Sizes of the caches.
    pub(crate) cache: Cache,
    /// Level of the log at the start, as in `RUST_LOG`.
    pub(crate) log_level: &'static str,
    /// Format of the log.
    pub(crate) log_format: LogFormat,
    /// Where the log is written; `None` is standard error.
    pub(crate) log_file: Option<PathBuf>,
}

/// How the first connection verifies the server, if no roots are stored.
#[derive(Debug, Clone)]
pub(crate) enum Bootstrap {
    /// By the roots in a file.
    File(PathBuf, BundleFormat),
    /// By the roots that a web server returns over HTTPS.
    Url(Url, BundleFormat),
    /// Not at all. The bundle from this server is trusted from then on.
    Insecure,
}

/// Format of a trust bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum BundleFormat {
    /// Concatenated PEM certificates.
    Pem,
    /// A SPIFFE bundle document.
    Spiffe,
}

/// Whether the agent starts again with the configured bundle when no server is trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rebootstrap {
    pub(crate) mode: RebootstrapMode,
    /// How long no server must have been trusted before.
    pub(crate) delay: Duration,
}

/// See [`Rebootstrap`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RebootstrapMode {
    /// Never; the agent ends.
    Never,
    /// If the agent can attest again with the same credential.
    Auto,
    /// Always, if necessary with a new join token.
    Always,
}

/// Number of cached SVIDs. SVIDs in use are kept in addition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cache {
    pub(crate) x509_svids: usize,
    pub(crate) jwt_svids: usize,
    pub(crate) wit_svids: usize,
    /// Where X.509-SVIDs are kept for a restart; `None` if the agent chooses.
    pub(crate) directory: Option<PathBuf>,
}

/// Values from the command line that replace those of the file.
#[derive(Debug, Clone, Default)]
pub(crate) struct Overrides {
    /// `-trustBundle`. Replaces every bootstrap setting of the file.
    pub(crate) trust_bundle_path: Option<PathBuf>,
    /// Keys by their dotted paths. Each is checked like a key of the file.
    pub(crate) keys: Vec<(&'static str, toml::Value)>,
}

/// What is wrong with a file. Its text has several lines, and is safe to print.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    /// It cannot be read, or is not TOML.
    #[error("{}: {why}", shown(.path))]
    Unreadable { path: PathBuf, why: String },
    #[error("{}: {}", shown(.path), list(.problems))]
    Problems {
        path: PathBuf,
        problems: Vec<String>,
    },
}

fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy()).into_owned()
}

/// One problem, or their number and a line for each.
fn list(problems: &[String]) -> String {
    let lines = Vec::from_iter(problems.iter().map(|problem| printable(problem.trim_end())));
    match lines.as_slice() {
        [one] => one.to_string(),
        _ => format!("{} problems\n  {}", lines.len(), lines.join("\n  ")),
    }
}

impl Config {
    /// Checks the text of a file, and reports all problems together. `path` appears in errors.
    pub(crate) fn parse(
        path: &Path,
        text: &str,
        overrides: &Overrides,
    ) -> Result<Self, ConfigError> {
        let path = || path.to_owned();
        let unreadable = |why: &str| ConfigError::Unreadable {
            path: path(),
            why: why.to_owned(),
        };
        let mut table = parse_toml(text).map_err(|error| match Program::of(text) {
            Some(Program::Agent) => unreadable(spire::AGENT_FILE),
            Some(Program::Server) => unreadable(spire::SERVER_FILE),
            None => unreadable(&error),
        })?;
        let of_server = ["api", "cluster", "issuance", "peer"];
        if !table.contains_key("servers") && of_server.iter().any(|key| table.contains_key(*key)) {
            return Err(unreadable(
                "is the configuration of a server, not of an agent; use it with `chancery server run -config FILE`",
            ));
        }
        for (key, value) in &overrides.keys {
            set_key(&mut table, key, value.clone());
        }
        let mut file = ConfigFile::new(table);
        let config = read::config(&mut file, overrides);
        match (config, file.finish()) {
            (Some(config), problems) if problems.is_empty() => Ok(config),
            (_, problems) => Err(ConfigError::Problems {
                path: path(),
                problems: problems.iter().map(Problem::to_string).collect(),
            }),
        }
    }
}

#[cfg(test)]
mod tests;
