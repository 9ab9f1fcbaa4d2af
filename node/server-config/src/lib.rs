//! The configuration file: TOML, checked strictly and once.
//!
//! The check finds all problems in one pass and reports each with the path of its key. A [`Config`]
//! is valid by construction, so no other code checks a value again. A new key needs a default, so
//! that old files keep working.
//!
//! | module | what it does |
//! | --- | --- |
//! | `read`, `keys`, `upstream`, … | declare the keys: type, limits, default, description; and rules between them |
//! | `defaults` | the defaults that decide how safe a cluster is, and which set of them applies |
//! | `schema` | the list of all keys |
//! | `scope`, [`values`] | which keys belong to the cluster; their values, to show, compare and pass on |
//! | `overrides` | command-line flags that override keys |
//! | `checked` | the result that the server uses |
//! | `environment` | checks against this machine: directories, files, modes |
//! | `upstream_ca` | whether the configured upstream CA can sign |
//! | `lifetimes` | lifetimes that are too long for the authorities |
//! | [`migrate`] | converts SPIRE's configuration |

mod backup;
mod built_in_attestors;
mod checked;
mod defaults;
mod enrolment;
mod environment;
mod keys;
mod kubernetes;
mod lifetimes;
pub mod migrate;
pub mod named_files;
mod node_attestors;
mod overrides;
mod raw;
mod read;
mod recovery;
pub mod schema;
mod scope;
mod token;
mod upstream;
mod upstream_ca;
pub mod values;
mod vault;
mod web;

use std::fmt;
use std::path::{Path, PathBuf};

use chancery_config::spire::{Program, expand};
use chancery_config::{ConfigFile, parse_toml, read_text};
use chancery_plugin::{Kind, PluginConfig};

pub use backup::Backup;
pub use chancery_admission::ratelimit::settings::{RateLimit, RateRule};
pub use chancery_config::{HostPort, Problem};
pub use checked::{
    Agents, Api, CaKeyType, CaSubject, Cluster, Config, HealthPaths, Issuance, Pacing, Peer, Raft,
    RaftProfile, Storage,
};
pub use defaults::Defaults;
pub use enrolment::IsolatedParent;
pub use keys::{DiskKeys, Keys, PinSource, Pkcs11, TokenName};
pub use kubernetes::{BundleConfigMap, Kubernetes, StatefulSet};
pub use node_attestors::{NodeAttestors, X509PopConfig, X509PopRoots};
pub use overrides::{Overrides, Variables};
pub use recovery::Recovery;
pub use token::pkcs11_config;
pub use web::{BundleEndpoint, Oidc, OidcListener, ServingCertificate, Web};

/// Reported instead of the TOML parser's error.
const SPIRE_FORMAT: &str = "is in SPIRE's format; translate it with `chancery migrate config FILE -out \
                        chancery.toml`, then use -config chancery.toml; or call this program as `spire-server` to run it as a single node";
/// Reported for SPIRE's `agent.conf`.
pub const SPIRE_AGENT_FILE: &str = "is the configuration of SPIRE's agent, not of a server; convert it with \
                        `chancery-agent migrate config FILE`, or call chancery-agent as `spire-agent` to run it";
/// Reported instead of all the unknown keys.
const AGENT_FILE: &str = "is the configuration of an agent, not of a server; use it with `chancery-agent run -config FILE`";

/// A problem that a check against this machine found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// What is wrong.
    pub problem: Problem,
    /// Which starts it prevents.
    pub prevents: Prevents,
}

/// Which starts of a server a problem prevents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prevents {
    /// Every start.
    Start,
    /// The first start of a node: before it uses a join token, tries a PIN or founds a cluster.
    /// Later it starts, because it can work without what the key is for.
    FirstStart,
    /// None.
    Nothing,
}

/// A key that selects one of the sections beside it, such as `keys.backend`.
struct Switch {
    path: &'static str,
    choice: String,
}

impl Switch {
    fn new(path: &'static str, choice: String) -> Self {
        Self { path, choice }
    }

    /// Reports a missing value that the choice makes necessary. `or` names alternatives.
    fn needs<T>(&self, file: &mut ConfigFile, path: &str, or: &str, value: Option<T>) -> Option<T> {
        let (switch, choice) = (self.path, &self.choice);
        let why = format!("is required{or}, because {switch} is \"{choice}\"");
        file.needed(path, value, &why)
    }

    /// Whether the choice is `plugin`. Reports it unless a plugin of this type is enabled exactly then.
    fn selects_plugin(&self, file: &mut ConfigFile, plugins: &[PluginConfig], kind: Kind) -> bool {
        let is_chosen = self.choice == "plugin";
        let is_enabled = plugins.iter().any(|plugin| plugin.kind == kind);
        if is_chosen && !is_enabled && !file.has_problem("plugins") {
            let why = format!("is \"plugin\", but no {kind} is enabled; add one to [[plugins]]");
            file.report(self.path, why);
        }
        if is_enabled && !is_chosen && !file.has_problem(self.path) {
            let why = format!("must be \"plugin\", because [[plugins]] has an enabled {kind}");
            file.report(self.path, why);
        }
        is_chosen
    }

    /// Reports keys of the other sections: the user probably expects them to apply.
    fn refuse_unused(&self, file: &mut ConfigFile) {
        self.refuse_unused_except(file, None);
    }

    /// The same for a choice that also uses the section `used`.
    fn refuse_unused_except(&self, file: &mut ConfigFile, used: Option<&str>) {
        let (switch, choice) = (self.path, &self.choice);
        for path in file.chosen().to_vec() {
            let parts: Vec<&str> = path.splitn(4, '.').collect();
            let [table, section, key, ..] = parts[..] else {
                continue;
            };
            if switch.split('.').next() == Some(table) && section != choice && Some(section) != used
            {
                file.report(
                    format!("{table}.{section}.{key}"),
                    format!("has no effect while {switch} is \"{choice}\": remove it or set {switch} = \"{section}\""),
                );
            }
        }
    }
}

/// All problems of one file; never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigErrors {
    /// The file as the user named it.
    pub origin: String,
    /// In the order of their paths.
    pub problems: Vec<Problem>,
}

impl ConfigErrors {
    fn new(origin: &str, mut problems: Vec<Problem>) -> Self {
        problems.sort();
        problems.dedup();
        Self {
            origin: origin.to_owned(),
            problems,
        }
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.problems.len();
        let noun = if count == 1 { "problem" } else { "problems" };
        write!(f, "{}: {count} {noun}", self.origin)?;
        for problem in &self.problems {
            write!(f, "\n  {problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

impl Config {
    /// Reads and checks the file at `path`.
    ///
    /// # Errors
    /// All problems of the file, or that it cannot be read, is not UTF-8, is larger than 1 MiB, or
    /// does not have the digest in `CHANCERY_CONFIG_SHA256`.
    pub fn load(path: &Path) -> Result<Self, ConfigErrors> {
        Self::load_with(path, &Overrides::default(), None)
    }

    /// [`Config::load`] with `overrides` instead of the file's keys. If `variable` is given, it
    /// replaces `$NAME` and `${NAME}` in the file.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load_with(
        path: &Path,
        overrides: &Overrides,
        variable: Option<Variables<'_>>,
    ) -> Result<Self, ConfigErrors> {
        let origin = path.display().to_string();
        let text = read_text(path)
            .and_then(|text| chancery_config::check_digest("CHANCERY_CONFIG_SHA256", text))
            .map_err(|message| ConfigErrors::new(&origin, vec![Problem::new("", message)]))?;
        let text = match variable {
            // Missing variables are empty, as in Go.
            Some(variable) => expand(&text, variable).text,
            None => text,
        };
        Self::parse_with(&text, &origin, overrides).map(Self::with_usable_socket)
    }

    /// Checks `text`; `origin` names it in errors.
    ///
    /// # Errors
    /// All problems of the text.
    pub fn parse(text: &str, origin: &str) -> Result<Self, ConfigErrors> {
        Self::parse_with(text, origin, &Overrides::default())
    }

    /// [`Config::parse`] with `overrides` instead of the text's keys.
    ///
    /// # Errors
    /// As [`Config::parse`].
    pub fn parse_with(
        text: &str,
        origin: &str,
        overrides: &Overrides,
    ) -> Result<Self, ConfigErrors> {
        let fail = |problems| Err(ConfigErrors::new(origin, problems));
        let table = parse_toml(text).map_err(|error| match Program::of(text) {
            Some(Program::Server) => SPIRE_FORMAT.to_owned(),
            Some(Program::Agent) => SPIRE_AGENT_FILE.to_owned(),
            None => error,
        });
        let mut table = match table {
            Ok(table) if table.contains_key("servers") && table.contains_key("socket_path") => {
                return fail(vec![Problem::new("", AGENT_FILE)]);
            }
            Ok(table) => table,
            Err(message) => return fail(vec![Problem::new("", message)]),
        };
        overrides.apply(&mut table);
        let mut file = ConfigFile::new(table.clone());
        let config = read::config(&mut file, overrides);
        match (config, file.finish()) {
            (Some(config), problems) if problems.is_empty() => Ok(Self {
                written: values::Written(table),
                ..config
            }),
            (_, problems) => fail(problems),
        }
    }

    /// Every check against this machine: directories, files and their modes, and whether the
    /// upstream CA can sign. `validate` refuses a file with any finding; [`Finding::prevents`] says
    /// which of them `run` refuses.
    pub fn check_environment(&self) -> Vec<Finding> {
        environment::check(self)
    }

    /// Longest lifetime of the certificates of Istio's proxies, in seconds; 0 without a mesh.
    pub fn proxy_seconds(&self) -> u32 {
        self.istio.as_ref().map_or(0, |istio| istio.max_ttl)
    }

    /// Lifetimes and intervals that do not fit each other. A server starts with them.
    pub fn lifetime_warnings(&self) -> Vec<Problem> {
        let mut problems = lifetimes::check(&self.issuance);
        if let Some(istio) = &self.istio {
            let stale_limit = self.issuance.stale_issuance_limit;
            problems.extend(lifetimes::check_stale_roots(stale_limit, istio.max_ttl));
        }
        if let Some(endpoint) = &self.web.bundle {
            problems.extend(lifetimes::check_refresh_hint(
                self.issuance.ca_ttl,
                endpoint.refresh_hint,
            ));
        }
        if self.upstream.is_none() {
            problems.extend(lifetimes::check_returns(
                self.issuance.ca_ttl,
                self.agents.return_within,
            ));
        }
        problems
    }
}

impl Pkcs11 {
    /// The file with the user PIN; `None` if the token has no login.
    ///
    /// # Errors
    /// The PIN is in a systemd credential, and this process has none.
    pub fn pin_file(&self) -> Result<Option<PathBuf>, Problem> {
        self.pin
            .as_ref()
            .map(environment::pin_file)
            .transpose()
            .map_err(|why| Problem::new("keys.pkcs11.pin_credential", why))
    }
}

impl Config {
    /// What is wrong with `cluster.peers` for a node that belongs to no cluster yet: the list does
    /// not include it. Follows the name of the key.
    pub fn unlisted(&self) -> Option<String> {
        let own = &self.peer.advertise;
        let cluster = &self.cluster;
        if cluster.peers.is_empty()
            || cluster.peers.contains(own)
            || cluster.join_token_file.is_some()
            || self.kubernetes.stateful_set.is_some()
        {
            return None;
        }
        Some(format!(
            "does not include this node, whose peer.advertise is {own}, and it belongs to no cluster yet. To add it to \
             the cluster of the listed nodes, set cluster.join_token_file to a new path, run `chancery invite server` on \
             one of them, and `chancery join` on this server; the list can stay as it is. To form a new \
             cluster, list {own} on every node"
        ))
    }
}

#[cfg(test)]
mod tests;
