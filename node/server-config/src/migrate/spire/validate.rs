//! Checks a `server.conf` as `spire-server validate` does: SPIRE's keys, their values, and the
//! settings that its built-in plugins require.

use std::fmt;

use chancery_base::cidr::Cidr;
use chancery_base::duration::parse_duration;
use chancery_config::hcl;
use chancery_config::spire::{Found, Section};
use chancery_identity::id::{SpiffeId, TrustDomain};

/// Why SPIRE's server would refuse a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invalid {
    /// Its syntax, or a key outside of `plugins`.
    File(String),
    /// Problems by plugin.
    Plugins(Vec<(String, String)>),
}

impl std::error::Error for Invalid {}

impl fmt::Display for Invalid {
    /// SPIRE's text, with spaces for its tabs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const INVALID: &str = "SPIRE server configuration file is invalid";
        match self {
            Self::File(why) => write!(f, "{INVALID}: {why}"),
            Self::Plugins(notes) => {
                write!(f, "{INVALID}.\nValidation errors:")?;
                let mut current = "";
                for (plugin, note) in notes {
                    if plugin != current {
                        write!(f, "\n  {plugin}:")?;
                        current = plugin;
                    }
                    write!(f, "\n    {note}")?;
                }
                Ok(())
            }
        }
    }
}

/// What a value must be.
#[derive(Clone, Copy)]
enum Type {
    Text,
    Integer,
    Boolean,
    Texts,
    Duration,
    OneOf(&'static [&'static str]),
    TrustDomain,
    Ids,
    Cidrs,
    /// Not checked.
    Any,
}

const KEY_TYPES: &[&str] = &["rsa-2048", "rsa-4096", "ec-p256", "ec-p384"];
const LEVELS: &[&str] = &[
    "panic", "fatal", "error", "warn", "warning", "info", "debug", "trace",
];
const SERVER: &[(&str, Type)] = &[
    ("admin_ids", Type::Ids),
    ("agent_ttl", Type::Duration),
    ("audit_log_enabled", Type::Boolean),
    ("bind_address", Type::Text),
    ("bind_port", Type::Integer),
    ("ca_key_type", Type::OneOf(KEY_TYPES)),
    ("ca_ttl", Type::Duration),
    ("data_dir", Type::Text),
    ("default_x509_svid_ttl", Type::Duration),
    ("default_jwt_svid_ttl", Type::Duration),
    ("disable_jwt_svids", Type::Boolean),
    ("experimental", Type::Any),
    ("jwt_issuer", Type::Text),
    ("jwt_key_type", Type::OneOf(KEY_TYPES)),
    ("log_file", Type::Text),
    ("log_level", Type::OneOf(LEVELS)),
    ("log_format", Type::OneOf(&["text", "json"])),
    ("log_source_location", Type::Boolean),
    ("max_attested_node_info_staleness", Type::Duration),
    ("profiling_enabled", Type::Boolean),
    ("profiling_port", Type::Integer),
    ("profiling_freq", Type::Integer),
    ("profiling_names", Type::Texts),
    ("proxy_protocol_trusted_cidrs", Type::Cidrs),
    ("prune_attested_nodes_expired_for", Type::Duration),
    ("prune_attested_nodes_batch_size", Type::Integer),
    ("prune_tofu_nodes", Type::Boolean),
    ("socket_path", Type::Text),
    ("tls_config", Type::Any),
    ("trust_domain", Type::TrustDomain),
];
const HEALTH_CHECKS: &[(&str, Type)] = &[
    ("listener_enabled", Type::Boolean),
    ("bind_address", Type::Text),
    ("bind_port", Type::Text),
    ("live_path", Type::Text),
    ("ready_path", Type::Text),
];
const CA_SUBJECT: &[(&str, Type)] = &[
    ("country", Type::Texts),
    ("organization", Type::Texts),
    ("common_name", Type::Text),
];
const RATELIMIT: &[(&str, Type)] = &[("attestation", Type::Boolean), ("signing", Type::Boolean)];

/// Plugin types, and the built-in plugins of each.
#[rustfmt::skip]
const PLUGINS: &[(&str, &[&str])] = &[
    ("DataStore", &["sql"]),
    ("KeyManager", &["aws_kms", "azure_key_vault", "disk", "gcp_kms", "hashicorp_vault", "memory"]),
    ("NodeAttestor", &["aws_iid", "azure_imds", "azure_msi", "gcp_iit", "http_challenge", "join_token", "k8s_psat", "sshpop",
                       "tpm_devid", "x509pop"]),
    ("UpstreamAuthority", &["aws_pca", "awssecret", "cert-manager", "disk", "ejbca", "gcp_cas", "spire", "vault"]),
    ("CredentialComposer", &["uniqueid"]),
    ("Notifier", &["gcs_bundle", "k8sbundle"]),
    ("BundlePublisher", &["aws_rolesanywhere_trustanchor", "aws_s3", "azure_blob", "gcp_cloudstorage", "k8s_configmap"]),
];

/// Settings that built-in plugins require, with SPIRE's messages. One of each list must be set.
#[rustfmt::skip]
const REQUIRED: &[(&str, &str, &[&str], &str)] = &[
    ("DataStore", "sql", &["database_type"], "database_type must be set"),
    ("DataStore", "sql", &["connection_string"], "connection_string must be set"),
    ("KeyManager", "disk", &["keys_path"], "keys_path is required"),
    ("NodeAttestor", "x509pop", &["ca_bundle_path", "ca_bundle_paths", "mode"],
        "one of ca_bundle_path or ca_bundle_paths must be configured"),
    ("UpstreamAuthority", "disk", &["cert_file_path"], CERT_AND_KEY),
    ("UpstreamAuthority", "disk", &["key_file_path"], CERT_AND_KEY),
    ("UpstreamAuthority", "spire", &["server_address"], "server_address is required"),
    ("UpstreamAuthority", "spire", &["server_port"], "server_port is required"),
    ("UpstreamAuthority", "spire", &["workload_api_socket"], "workload_api_socket is required"),
];
const CERT_AND_KEY: &str = "'cert_file_path' and 'key_file_path' must be set and not empty";

/// Checks the text of a `server.conf`. `given` are keys of `server` that flags set. `read_file`
/// returns the settings of a plugin from another file.
///
/// # Errors
/// Why SPIRE's server would refuse it.
pub fn validate(
    text: &str,
    given: &[&str],
    read_file: impl Fn(&str) -> Result<String, String>,
) -> Result<(), Invalid> {
    let invalid = |why: String| Err(Invalid::File(why));
    let items = match hcl::parse(text) {
        Ok(items) => items,
        Err(error) => return invalid(format!("unable to decode configuration: {error}")),
    };
    let mut file = Section::file(&items);
    let Some(server) = take(&mut file, "server")? else {
        return invalid("server section must be configured".to_owned());
    };
    check_server(server, given)?;
    let Some(plugins) = take(&mut file, "plugins")? else {
        return invalid("plugins section must be configured".to_owned());
    };
    take(&mut file, "telemetry")?;
    if let Some(health_checks) = take(&mut file, "health_checks")? {
        check_keys("health check", health_checks, HEALTH_CHECKS)?;
    }
    check_keys("top-level", file, &[])?;
    check_plugins(plugins, read_file)
}

fn take<'a>(section: &mut Section<'a>, key: &str) -> Result<Option<Section<'a>>, Invalid> {
    let taken = section.take_section(key).transpose();
    taken.map_err(|found| Invalid::File(format!("line {}: {key} is no section", found.line)))
}

fn check_server(mut server: Section<'_>, given: &[&str]) -> Result<(), Invalid> {
    if let Some(subject) = take(&mut server, "ca_subject")? {
        check_keys("ca_subject", subject, CA_SUBJECT)?;
    }
    if let Some(limits) = take(&mut server, "ratelimit")? {
        check_keys("ratelimit", limits, RATELIMIT)?;
    }
    if let Some(federation) = take(&mut server, "federation")? {
        check_federation(federation)?;
    }
    let set = check_keys("server", server, SERVER)?;
    for key in ["trust_domain", "data_dir"] {
        if !set.contains(&key) && !given.contains(&key) {
            return Err(Invalid::File(format!("{key} must be configured")));
        }
    }
    Ok(())
}

/// Checks the values of a section and returns its keys that are not empty. Other keys than those in
/// `known` are an error.
fn check_keys(
    name: &str,
    mut section: Section<'_>,
    known: &[(&'static str, Type)],
) -> Result<Vec<&'static str>, Invalid> {
    let mut set = Vec::new();
    for (key, of_type) in known {
        let Some(found) = section.take(key) else {
            continue;
        };
        let is_empty = found.text().is_ok_and(|text| text.is_empty());
        if is_empty {
            continue;
        }
        if let Err(why) = of_type.check(&found) {
            let text = format!("line {}: could not parse {key}: {why}", found.line);
            return Err(Invalid::File(text));
        }
        set.push(*key);
    }
    let unknown: Vec<_> = section.rest().map(|found| found.path).collect();
    if unknown.is_empty() {
        Ok(set)
    } else {
        let keys = unknown.join(", ");
        Err(Invalid::File(format!(
            "unknown configuration detected in section {name}: {keys}"
        )))
    }
}

impl Type {
    fn check(self, found: &Found<'_>) -> Result<(), String> {
        let each = |valid: fn(&str) -> Result<(), String>| {
            let texts = found.texts()?;
            texts.iter().try_for_each(|text| valid(text))
        };
        match self {
            Self::Any => Ok(()),
            Self::Text => Ok(found.text().map(drop)?),
            Self::Integer => Ok(found.integer().map(drop)?),
            Self::Boolean => Ok(found.boolean().map(drop)?),
            Self::Texts => each(|_| Ok(())),
            Self::Duration => {
                let duration = parse_duration(&found.text()?);
                duration.map(drop).map_err(|e| e.to_string())
            }
            Self::OneOf(words) => {
                let text = found.text()?;
                if words.iter().any(|word| word.eq_ignore_ascii_case(&text)) {
                    Ok(())
                } else {
                    Err(format!("{text:?} is none of {}", words.join(", ")))
                }
            }
            Self::TrustDomain => {
                let trust_domain = TrustDomain::parse_name_or_id(&found.text()?);
                trust_domain.map(drop).map_err(|e| e.to_string())
            }
            Self::Ids => each(|id| SpiffeId::parse(id).map(drop).map_err(|e| e.to_string())),
            Self::Cidrs => each(|range| {
                let range = range.parse::<Cidr>();
                range.map(drop).map_err(|e| e.to_string())
            }),
        }
    }
}

fn check_federation(mut federation: Section<'_>) -> Result<(), Invalid> {
    let Some(domains) = take(&mut federation, "federates_with")? else {
        return Ok(());
    };
    for (name, domain) in domains.into_sections() {
        let invalid = |why: &str| {
            let text = format!("federation.federates_with[{name:?}]{why}");
            Err(Invalid::File(text))
        };
        let Ok(mut domain) = domain else {
            return invalid(" is no section");
        };
        let url = domain.take("bundle_endpoint_url");
        let url = url.and_then(|url| url.text().ok()).unwrap_or_default();
        if url.is_empty() {
            return invalid(".bundle_endpoint_url must be configured");
        }
        if !url.to_ascii_lowercase().starts_with("https://") {
            return invalid(".bundle_endpoint_url must use the HTTPS protocol");
        }
        if take(&mut domain, "bundle_endpoint_profile")?.is_none() {
            return invalid(": missing bundle endpoint configuration");
        }
    }
    Ok(())
}

fn check_plugins(
    plugins: Section<'_>,
    read_file: impl Fn(&str) -> Result<String, String>,
) -> Result<(), Invalid> {
    let mut notes = Vec::new();
    let (mut stores, mut key_managers, mut upstreams) = (0, 0, 0);
    for (kind, plugins) in plugins.into_sections() {
        let known = PLUGINS.iter().find(|(known, _)| *known == kind);
        let (Some((_, built_in)), Ok(plugins)) = (known, plugins) else {
            return Err(Invalid::File(format!("unsupported plugin type {kind:?}")));
        };
        for (name, plugin) in plugins.into_sections() {
            let Ok(mut plugin) = plugin else {
                return Err(Invalid::File(format!("plugin {name:?} is no section")));
            };
            let is_off = |found: Found<'_>| found.boolean() == Ok(false);
            if plugin.take("enabled").is_some_and(is_off) {
                continue;
            }
            match kind.as_str() {
                "DataStore" => stores += 1,
                "KeyManager" => key_managers += 1,
                "UpstreamAuthority" => upstreams += 1,
                _ => {}
            }
            let command = plugin
                .take("plugin_cmd")
                .and_then(|found| found.text().ok());
            if command.is_some_and(|command| !command.is_empty()) {
                continue;
            }
            if !built_in.contains(&name.as_str()) {
                let why = format!("failed to load plugin {name:?}: no built-in plugin {name:?}");
                return Err(Invalid::File(why));
            }
            let id = format!("{kind} \"{name}\"");
            let found = check_data(&kind, &name, plugin, &read_file);
            notes.extend(found.into_iter().map(|note| (id.clone(), note)));
        }
    }
    let mut constraint =
        |plugin: &str, note: &str| notes.push((plugin.to_owned(), note.to_owned()));
    if stores == 0 {
        constraint("DataStore \"sql\"", "'datastore' must be configured");
    }
    if key_managers != 1 {
        let note = "constraint not satisfied: expected exactly 1 plugin";
        constraint("KeyManager", note);
    }
    if upstreams > 1 {
        let note = "constraint not satisfied: expected at most 1 plugin";
        constraint("UpstreamAuthority", note);
    }
    if notes.is_empty() {
        Ok(())
    } else {
        Err(Invalid::Plugins(notes))
    }
}

/// Problems of the settings of one plugin.
fn check_data(
    kind: &str,
    name: &str,
    mut plugin: Section<'_>,
    read_file: impl Fn(&str) -> Result<String, String>,
) -> Vec<String> {
    let unreadable = |why: &str| vec![format!("failed to read plugin configuration: {why}")];
    let file = plugin.take("plugin_data_file");
    let file = file.and_then(|found| found.text().ok());
    let text = match file.map(|file| read_file(&file)).transpose() {
        Ok(text) => text,
        Err(why) => return unreadable(&why),
    };
    let items = match text.as_deref().map(hcl::parse).transpose() {
        Ok(items) => items,
        Err(error) => return unreadable(&error.to_string()),
    };
    let mut data = match (&items, plugin.take_section("plugin_data")) {
        (Some(items), _) => Some(Section::file(items)),
        (None, Some(Ok(data))) => Some(data),
        (None, Some(Err(_))) => return vec!["plugin configuration is malformed".to_owned()],
        (None, None) => None,
    };
    let mut is_set = |key: &&str| {
        let found = data.as_mut().and_then(|data| data.take(key));
        found.is_some_and(|found| found.text().map_or(true, |text| !text.is_empty()))
    };
    let mut notes = Vec::new();
    for (_, _, keys, note) in REQUIRED.iter().filter(|r| (r.0, r.1) == (kind, name)) {
        if !keys.iter().any(&mut is_set) && !notes.iter().any(|known| known == note) {
            notes.push((*note).to_owned());
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str = "server {\n  trust_domain = \"example.org\"\n  data_dir = \"/data\"\n}\n";
    const PLUGINS: &str = "DataStore \"sql\" {\n plugin_data {\n database_type = \"sqlite3\"\n \
                           connection_string = \"/db\"\n }\n }\n KeyManager \"memory\" {\n plugin_data = {}\n }\n";

    fn said(text: &str) -> String {
        let missing = |file: &str| Err(format!("open {file}: no such file or directory"));
        let outcome = validate(text, &[], missing);
        outcome.err().map_or_else(String::new, |e| e.to_string())
    }

    fn with_plugins(more: &str) -> String {
        format!("{SERVER}plugins {{\n{PLUGINS}{more}}}\n")
    }

    #[test]
    fn validate_complete_file_is_valid() {
        assert_eq!(said(&with_plugins("")), "");
    }

    #[test]
    fn validate_wrong_keys_and_values_names_them() {
        let valid = with_plugins("");
        for (from, to, why) in [
            (
                "server {",
                "server { odd = 1",
                "unknown configuration detected in section server: server.odd",
            ),
            (
                "plugins {",
                "odd = 1\nplugins {",
                "unknown configuration detected in section top-level: odd",
            ),
            ("data_dir = \"/data\"", "", "data_dir must be configured"),
            (
                "server {",
                "server { agent_ttl = \"1x\"",
                "line 1: could not parse agent_ttl",
            ),
            (
                "server {",
                "server { log_level = \"loud\"",
                "could not parse log_level: \"loud\" is none of",
            ),
            ("example.org", "Example_!", "could not parse trust_domain"),
            (
                "server {",
                "server { admin_ids = [\"x\"]",
                "could not parse admin_ids",
            ),
            ("server {", "server {{", "unable to decode configuration"),
            ("\"sql\"", "\"mongo\"", "no built-in plugin \"mongo\""),
            (
                "DataStore",
                "Database",
                "unsupported plugin type \"Database\"",
            ),
        ] {
            let said = said(&valid.replacen(from, to, 1));
            assert!(said.contains(why), "{to}: {said}");
            assert!(
                said.starts_with("SPIRE server configuration file is invalid: "),
                "{said}"
            );
        }
        assert!(said(SERVER).contains("plugins section must be configured"));
        assert_eq!(
            validate(&valid.replace("data_dir", "#"), &["data_dir"], |_| Err(
                String::new()
            )),
            Ok(())
        );
    }

    #[test]
    fn validate_plugins_reports_all_problems() {
        let more = "NodeAttestor \"x509pop\" {\n plugin_data_file = \"x.conf\"\n}\n\
                    UpstreamAuthority \"disk\" {\n plugin_data {}\n}\n";
        assert_eq!(
            said(&with_plugins(more)),
            "SPIRE server configuration file is invalid.\nValidation errors:\
             \n  NodeAttestor \"x509pop\":\n    failed to read plugin configuration: open x.conf: no such file or directory\
             \n  UpstreamAuthority \"disk\":\n    'cert_file_path' and 'key_file_path' must be set and not empty"
        );
        let two = said(&with_plugins("KeyManager \"disk\" {\n}\n"));
        assert!(
            two.contains("keys_path is required") && two.contains("exactly 1"),
            "{two}"
        );
    }
}
