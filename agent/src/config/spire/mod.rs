//! Converts SPIRE's `agent.conf`. A key is converted, or a remark says why not and what to do.
//!
//! | module | what it converts |
//! | --- | --- |
//! | `agent` | the section `agent` |
//! | `plugins` | key managers, attestors and SVID stores |
//! | `broker` | the Broker API, which two sections configure |

mod agent;
mod broker;
mod plugins;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::LazyLock;

use chancery_base::printable;
use chancery_config::spire::{Program, Remark, Section, Severity, Source, Work, listeners};
use chancery_config::{ConfigFile, Key, Kind};
use zeroize::Zeroizing;

use super::{Config, ConfigError, Overrides};

/// Reported for SPIRE's `server.conf`.
pub(super) const SERVER_FILE: &str = "is the configuration of SPIRE's server, not of an agent; convert it with \
    `chancery migrate config FILE`, or call chancery as `spire-server` to run it";
/// Reported for an `agent.conf` in place of the TOML parser's error.
pub(super) const AGENT_FILE: &str = "is in SPIRE's format; convert it with `chancery-agent migrate config FILE -out \
    agent.toml`, or call this program as `spire-agent` to run it";

static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let mut file = ConfigFile::new(toml::Table::new());
    super::read::config(&mut file, &Overrides::default());
    file.keys().to_vec()
});

/// A converted file.
pub(crate) struct Converted {
    /// Chancery's configuration.
    pub(crate) toml: String,
    /// In the order of their lines.
    pub(crate) remarks: Vec<Remark>,
    /// The value of `join_token`. It is a secret, so `toml` does not have it.
    pub(crate) join_token: Option<Zeroizing<String>>,
}

/// # Errors
/// The text is neither HCL nor JSON, or is not for an agent.
pub(crate) fn convert(source: &Source<'_>) -> Result<Converted, ConfigError> {
    let unreadable = |why: String| ConfigError::Unreadable {
        path: source.origin.into(),
        why,
    };
    if Program::of(source.text) == Some(Program::Server) {
        return Err(unreadable(SERVER_FILE.to_owned()));
    }
    let items = source.parse(Program::Agent);
    let items = items.map_err(|error| unreadable(printable(&error.to_string()).into_owned()))?;
    let mut work = Work::new(Program::Agent, &KEYS, source);
    let mut file = Section::file(&items);
    let Some(section) = work.section(&mut file, "agent") else {
        let why = "is not the configuration of SPIRE's agent: it has no section `agent`";
        return Err(unreadable(why.to_owned()));
    };
    let join_token = agent::carry(&mut work, section);
    match work.section(&mut file, "plugins") {
        Some(section) => plugins::carry(&mut work, section),
        None => work.remark(None, "plugins", "must be configured"),
    }
    if let Some(section) = work.section(&mut file, "telemetry") {
        listeners::telemetry(&mut work, section);
    }
    if let Some(section) = work.section(&mut file, "health_checks") {
        listeners::health_checks(&mut work, section);
    }
    work.refuse_unknown(&file);
    let (toml, remarks) = work.finish(&[
        format!("Written from {} by `chancery-agent migrate config`.", printable(source.origin)),
        "Every key: docs/reference/agent-configuration.md. Check it with `chancery-agent validate -config FILE`.".to_owned(),
    ]);
    Ok(Converted {
        toml,
        remarks,
        join_token,
    })
}

impl Converted {
    /// The configuration of an agent that runs the file at `path` directly.
    ///
    /// # Errors
    /// The file is invalid, or has a setting without which the agent must not run.
    pub(crate) fn config(&self, path: &Path) -> Result<Config, ConfigError> {
        let problems = self.remarks_of(Severity::Error);
        if !problems.is_empty() {
            let path = path.to_owned();
            return Err(ConfigError::Problems { path, problems });
        }
        Config::parse(path, &self.toml, &Overrides::default())
    }

    pub(crate) fn remarks_of(&self, severity: Severity) -> Vec<String> {
        let remarks = self
            .remarks
            .iter()
            .filter(|remark| remark.severity == severity);
        remarks.map(Remark::with_line).collect()
    }
}

/// Copies keys that have the same name in our section `to`, each as the type of our key.
fn copy(work: &mut Work, from: &mut Section<'_>, to: &str, names: &[&str]) {
    for key in KEYS.iter() {
        let (section, name) = key.path.rsplit_once('.').unwrap_or(("", key.path));
        if section != to || !names.contains(&name) {
            continue;
        }
        match key.kind {
            Kind::AbsolutePath => work.path(from, name, key.path),
            Kind::Bool => work.boolean(from, name, key.path),
            Kind::Integer { .. } => work.integer(from, name, key.path),
            Kind::Texts { .. } => work.texts(from, name, key.path),
            _ => work.text(from, name, key.path),
        }
    }
}
