//! The flags of `run` and `validate`: the configuration file, and SPIRE's flags that override its
//! keys.

use std::path::{Path, PathBuf};

use chancery_config::read_text;
use chancery_config::spire::{Program, Severity, Source, expand};
use clap::Args;
use clap::builder::BoolishValueParser;
use toml::Value;
use zeroize::Zeroizing;

use crate::config::{Config, ConfigError, Overrides, spire};
use crate::workload::SocketFolders;

#[derive(Args)]
pub(super) struct ConfigFlags {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub(super) config: PathBuf,
    /// Replaces $NAME and ${NAME} in the file by environment variables
    #[arg(long = "expandEnv", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    expand_env: Option<bool>,
    /// File with a join token, for a host that is not attested yet
    #[arg(long = "joinTokenFile", value_name = "FILE")]
    pub(super) join_token_file: Option<PathBuf>,
    /// Join token; visible to every user of this host
    #[arg(
        long = "joinToken",
        value_name = "TOKEN",
        conflicts_with = "join_token_file"
    )]
    pub(super) join_token: Option<String>,
    /// PEM file with the trust bundle for the first connection; overrides the configuration
    #[arg(long = "trustBundle", value_name = "FILE")]
    trust_bundle: Option<PathBuf>,
    /// Overrides trust_bundle_url
    #[arg(long = "trustBundleUrl", value_name = "URL")]
    trust_bundle_url: Option<String>,
    /// Overrides trust_bundle_format
    #[arg(long = "trustBundleFormat", value_name = "FORMAT")]
    trust_bundle_format: Option<String>,
    /// Sets insecure_bootstrap
    #[arg(long = "insecureBootstrap", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    insecure_bootstrap: Option<bool>,
    /// Overrides trust_domain
    #[arg(long = "trustDomain", value_name = "NAME")]
    trust_domain: Option<String>,
    /// Replaces servers, together with -serverPort
    #[arg(long = "serverAddress", value_name = "HOST")]
    server_address: Option<String>,
    /// Port of -serverAddress
    #[arg(long = "serverPort", value_name = "PORT")]
    server_port: Option<u16>,
    /// Overrides data_dir
    #[arg(long = "dataDir", value_name = "FOLDER")]
    data_dir: Option<String>,
    /// Overrides socket_path
    #[arg(long = "socketPath", value_name = "PATH")]
    socket_path: Option<String>,
    /// Overrides log_level
    #[arg(long = "logLevel", value_name = "LEVEL")]
    log_level: Option<String>,
    /// Overrides log_format
    #[arg(long = "logFormat", value_name = "FORMAT")]
    log_format: Option<String>,
    /// Overrides log_file
    #[arg(long = "logFile", value_name = "FILE")]
    log_file: Option<String>,
    /// Overrides rebootstrap.mode
    #[arg(long = "rebootstrapMode", value_name = "MODE")]
    rebootstrap_mode: Option<String>,
    /// Overrides rebootstrap.delay
    #[arg(long = "rebootstrapDelay", value_name = "DURATION", value_parser = without_days)]
    rebootstrap_delay: Option<String>,
    /// Sets allow_unauthenticated_verifiers
    #[arg(long = "allowUnauthenticatedVerifiers", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    allow_unauthenticated_verifiers: Option<bool>,
    /// Sets disable_sds_api
    #[arg(long = "disableSDSAPI", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    disable_sds_api: Option<bool>,
    // These two have no counterpart. They get the same remarks as their keys in `agent.conf`.
    #[arg(long = "disableWorkloadAPI", hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new())]
    disable_workload_api: Option<bool>,
    #[arg(long = "logSourceLocation", hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = BoolishValueParser::new())]
    log_source_location: Option<bool>,
}

/// A checked configuration.
pub(super) struct Loaded {
    pub(super) config: Config,
    /// Where the agent behaves differently than an `agent.conf` or a flag says.
    pub(super) warnings: Vec<String>,
    /// The `join_token` of an `agent.conf`.
    pub(super) join_token: Option<Zeroizing<String>>,
}

impl ConfigFlags {
    /// The text of the file, after `-expandEnv`.
    pub(super) fn read(&self) -> Result<String, ConfigError> {
        let text = read_text(&self.config)
            .and_then(|text| chancery_config::check_digest("CHANCERY_AGENT_CONFIG_SHA256", text))
            .map_err(|why| self.unreadable(why))?;
        Ok(match self.expand_env {
            Some(true) => expand(&text, |name| std::env::var(name).ok()).text,
            _ => text,
        })
    }

    /// Whether `text` is read as SPIRE's `agent.conf`.
    pub(super) fn is_agent_conf(&self, text: &str) -> bool {
        let is_toml = || {
            let has_ending = self
                .config
                .extension()
                .is_some_and(|ending| ending == "toml");
            has_ending || text.parse::<toml::Table>().is_ok()
        };
        super::is_spire_agent() && (Program::of(text).is_some() || !is_toml())
    }

    /// Checks the result of [`Self::read`] together with the flags.
    pub(super) fn load(&self, text: &str) -> Result<Loaded, ConfigError> {
        let mut loaded = match self.is_agent_conf(text) {
            true => self.load_agent_conf(text)?,
            false => Loaded {
                config: Config::parse(&self.config, text, &self.overrides()?)?,
                warnings: Vec::new(),
                join_token: None,
            },
        };
        if super::is_spire_agent() && loaded.config.socket_folders == SocketFolders::Closed {
            loaded.config.socket_folders = SocketFolders::ReportedIfOpen;
        }
        if self.join_token.is_some() || self.join_token_file.is_some() {
            loaded.join_token = None;
            loaded.config.join_token_file = self.join_token_file.as_deref().map(absolute);
        }
        let dash = chancery_cli::dash_warning([self.data_dir.as_deref(), self.log_file.as_deref()]);
        loaded.warnings.extend(dash.map(str::to_owned));
        let of_tls = loaded.config.tls.warnings.iter();
        loaded.warnings.extend(of_tls.map(ToString::to_string));
        Ok(loaded)
    }

    fn load_agent_conf(&self, text: &str) -> Result<Loaded, ConfigError> {
        let flags = Vec::from_iter(self.keys().map(|(key, value)| match value {
            Value::String(text) => (key, text),
            value => (key, value.to_string()),
        }));
        let converted = spire::convert(&Source {
            text,
            origin: &self.config.display().to_string(),
            flags: &flags,
            read_file: read_text,
            runs_directly: true,
        })?;
        Ok(Loaded {
            config: converted.config(&self.config)?,
            warnings: converted.remarks_of(Severity::Warning),
            join_token: converted.join_token,
        })
    }

    /// The flags as keys of `agent.conf`. As in SPIRE, empty and false values override nothing.
    fn keys(&self) -> impl Iterator<Item = (&'static str, Value)> + use<> {
        let text = |flag: &Option<String>| {
            flag.clone()
                .filter(|text| !text.is_empty())
                .map(Value::from)
        };
        let switch = |flag: Option<bool>| flag.filter(|is_on| *is_on).map(Value::from);
        let bundle = self
            .trust_bundle
            .as_ref()
            .map(|path| path.display().to_string());
        let keys = [
            ("trust_bundle_path", text(&bundle)),
            ("trust_bundle_url", text(&self.trust_bundle_url)),
            ("trust_bundle_format", text(&self.trust_bundle_format)),
            ("insecure_bootstrap", switch(self.insecure_bootstrap)),
            ("trust_domain", text(&self.trust_domain)),
            ("server_address", text(&self.server_address)),
            (
                "server_port",
                self.server_port.map(|port| Value::Integer(port.into())),
            ),
            ("data_dir", text(&self.data_dir)),
            ("socket_path", text(&self.socket_path)),
            ("log_level", text(&self.log_level)),
            ("log_format", text(&self.log_format)),
            ("log_file", text(&self.log_file)),
            ("rebootstrap_mode", text(&self.rebootstrap_mode)),
            ("rebootstrap_delay", text(&self.rebootstrap_delay)),
            (
                "allow_unauthenticated_verifiers",
                switch(self.allow_unauthenticated_verifiers),
            ),
            ("disable_sds_api", switch(self.disable_sds_api)),
            ("disable_workload_api", switch(self.disable_workload_api)),
            ("log_source_location", switch(self.log_source_location)),
        ];
        keys.into_iter()
            .filter_map(|(key, value)| Some((key, value?)))
    }

    /// The flags as keys of Chancery's file.
    fn overrides(&self) -> Result<Overrides, ConfigError> {
        let mut keys: Vec<(&'static str, Value)> = Vec::new();
        match (&self.server_address, self.server_port) {
            (Some(host), Some(port)) if host.contains(':') => {
                keys.push(("servers", format!("[{host}]:{port}").into()))
            }
            (Some(host), Some(port)) => keys.push(("servers", format!("{host}:{port}").into())),
            (None, None) => {}
            _ => {
                return Err(self.unreadable(
                    "to replace `servers`, use both -serverAddress and -serverPort".into(),
                ));
            }
        }
        for (key, value) in self.keys() {
            let text = value.as_str().unwrap_or_default();
            keys.push(match key {
                "trust_bundle_path" | "server_address" | "server_port" => continue,
                "data_dir" | "socket_path" | "log_file" => {
                    (key, absolute(Path::new(text)).display().to_string().into())
                }
                "log_level" | "log_format" => (key, text.to_lowercase().into()),
                "rebootstrap_mode" => ("rebootstrap.mode", value),
                "rebootstrap_delay" => ("rebootstrap.delay", value),
                _ => (key, value),
            });
        }
        Ok(Overrides {
            trust_bundle_path: self.trust_bundle.clone(),
            keys,
        })
    }

    fn unreadable(&self, why: String) -> ConfigError {
        let path = self.config.clone();
        ConfigError::Unreadable { path, why }
    }
}

/// Without a current directory the path stays relative, and its use fails.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// The configuration has no unit for days. It checks all other values itself.
fn without_days(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(chancery_cli::duration(text).map_or_else(
        |_| text.to_owned(),
        chancery_base::duration::format_duration,
    ))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: ConfigFlags,
    }

    fn load(flags: &str) -> Result<Config, String> {
        let text = "trust_domain = 'a.test'\nservers = 'a:1'\ninsecure_bootstrap = true\ndata_dir = '/d'\n\
                    socket_path = '/s/api.sock'\nlog_level = 'error'\n";
        let line = format!("agent --config agent.toml {flags}");
        let flags = Line::parse_from(line.split_whitespace()).flags;
        let loaded = flags.load(text).map_err(|error| error.to_string())?;
        Ok(loaded.config)
    }

    #[test]
    fn load_with_flags_overrides_the_keys_of_the_file() {
        assert_eq!(load("").unwrap().log_level, "error");
        let flags = "--logLevel DEBUG --serverAddress ::1 --serverPort 9 --dataDir d --rebootstrapDelay 1m \
                     --disableSDSAPI --allowUnauthenticatedVerifiers=false";
        let config = load(flags).unwrap();
        assert_eq!(
            (config.log_level, config.rebootstrap.delay.as_secs()),
            ("debug", 60)
        );
        assert_eq!(config.servers, ["[::1]:9"]);
        assert_eq!(config.data_dir, std::env::current_dir().unwrap().join("d"));
        assert!(config.sds.is_none() && !config.allow_unauthenticated_verifiers);
    }

    #[test]
    fn load_with_a_flag_that_cannot_apply_fails() {
        for (flags, expected) in [
            ("--logLevel loud", "log_level: must be"),
            ("--serverPort 9", "use both"),
            ("--disableWorkloadAPI", "disable_workload_api: unknown key"),
        ] {
            let error = load(flags).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
