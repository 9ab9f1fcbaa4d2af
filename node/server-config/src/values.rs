//! The values of a configuration by key: to show them, to compare them, and to pass them to a joining server.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read as _;
use std::net::SocketAddr;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_base::duration::{format_duration, parse_duration};
use chancery_config::{Key, Kind, WhenAbsent, set_key};
use chancery_identity::{pem, text};
use toml::{Table, Value};

use crate::schema::KEYS;
use crate::scope::{self, Effect, Scope};
use crate::{Config, Keys};

const CA_FILE_BYTES_MAX: u64 = 2 << 20;

/// The sections of the public listeners. Their addresses belong to the node, but every member should have them.
pub const LISTENERS: [&str; 3] = ["oidc", "federation.bundle_endpoint", "istio"];

/// A node serves metrics over TLS if it sets one of these keys.
pub const METRICS_TLS_KEYS: [&str; 2] = ["metrics.tls.cert_file", "metrics.tls.use_spire_svid"];

/// The keys of `[metrics]` that a joining server can take over, besides the address.
const METRICS_KEYS: [&str; 3] = [
    "metrics.spire_names",
    "metrics.tls.use_spire_svid",
    "metrics.tls.authorized_spiffe_ids",
];

/// Whether other machines can reach this value of `metrics.address`, as [`Setting::shown`] has it.
pub fn is_on_network(shown: &str) -> bool {
    let address = shown.trim_matches(['"', '\'']).parse::<SocketAddr>();
    address.is_ok_and(|address| !address.ip().is_loopback())
}

/// The key that is among a node's values, even without a value, exactly if the node has this listener.
pub fn listener_key(section: &str) -> String {
    format!("{section}.address")
}

/// The file of a [`Config`]. Configurations that mean the same are equal, however they are written.
#[derive(Clone, Default)]
pub struct Written(pub(crate) Table);

impl PartialEq for Written {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Written {}

/// The file may have secrets.
impl fmt::Debug for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// The values in force, with the contents that CA files had when they were read.
#[derive(Clone)]
pub struct Values(BTreeMap<String, Setting>);

/// The value of one key.
#[derive(Clone)]
pub struct Setting {
    /// As TOML, without secrets; empty if there is none.
    pub shown: String,
    /// Whether the file leaves it at its default.
    pub is_default: bool,
    /// What members compare; empty for a key of the node.
    pub digest: Vec<u8>,
    /// With the paths of CA files.
    value: Option<Value>,
    /// With their contents.
    contents: Option<Value>,
}

impl Values {
    /// Reads the CA files.
    pub fn of(config: &Config) -> Self {
        let (file, mut all) = (&config.written.0, BTreeMap::new());
        for path in scope::switches() {
            let value = get(file, &path).map(|_| Table::new().into());
            all.insert(path.clone(), Setting::new(&path, value.is_none(), value));
        }
        for key in KEYS.iter() {
            let (written, default) = (
                get(file, key.path).map(|value| normal(key, value)),
                default(key),
            );
            let is_default = written.is_none() || written == default;
            if !is_default || applies(config, key.path) {
                let value = written.or(default).or_else(|| derived(config, key.path));
                all.insert(
                    key.path.to_owned(),
                    Setting::new(key.path, is_default, value),
                );
            }
        }
        Self(all)
    }

    /// All keys with their values.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Setting)> {
        self.0.iter()
    }

    /// A short digest of the cluster's keys that do not have their default, and of which listeners there are.
    pub fn digest(&self) -> Vec<u8> {
        let is_set = |key: &&str| self.0.get(*key).is_some_and(|value| !value.is_default);
        let listeners = LISTENERS
            .into_iter()
            .filter(|section| self.0.contains_key(&listener_key(section)))
            .chain(METRICS_TLS_KEYS.iter().any(is_set).then_some("metrics.tls"))
            .chain(
                self.0
                    .get("metrics.address")
                    .filter(|address| is_on_network(&address.shown))
                    .map(|_| "metrics"),
            );
        let set = self
            .iter()
            .filter(|(_, s)| !s.is_default)
            .flat_map(|(_, s)| s.digest.clone())
            .chain(listeners.flat_map(str::bytes));
        digest(&SHA256, &Vec::from_iter(set)).as_ref()[..16].to_vec()
    }

    /// Reads the files again that the server reads at each use. `None` if it has none.
    pub fn with_current_files(&self) -> Option<Self> {
        let mut new = None;
        for (path, old) in self
            .iter()
            .filter(|(path, s)| !s.is_default && scope::of(path).1 == Effect::EachUse)
        {
            new.get_or_insert_with(|| self.clone())
                .0
                .insert(path.clone(), Setting::new(path, false, old.value.clone()));
        }
        new
    }

    /// The keys that `new` changes: those that a reload applies, and those that need a restart.
    pub fn changes(&self, new: &Self) -> (Vec<String>, Vec<String>) {
        let differs = |path: &String| match (self.0.get(path), new.0.get(path)) {
            (Some(old), Some(new)) => {
                old.value != new.value
                    || old.contents != new.contents && scope::of(path).1 != Effect::EachUse
            }
            (old, new) => old.or(new).is_some_and(|only| !only.is_default),
        };
        paths()
            .filter(differs)
            .partition(|path| scope::of(path).1 == Effect::Reload)
    }

    /// Takes over these keys from `new`.
    pub fn take(&mut self, new: &Self, keys: &[String]) {
        self.0.extend(
            new.iter()
                .filter(|(path, _)| keys.contains(path))
                .map(|(path, s)| (path.clone(), s.clone())),
        );
    }

    /// The cluster's keys that do not have their default, with the contents of CA files in place of their paths.
    /// Also `[metrics]`, unless it needs files that the joiner lacks.
    pub fn for_joiner(&self) -> Table {
        let mut table = Table::new();
        for (path, setting) in self
            .iter()
            .filter(|(path, s)| !s.is_default && scope::of(path).0.is_of_cluster())
        {
            if let Some(value) = &setting.contents {
                set_key(&mut table, path, value.clone());
            }
        }
        let own = |key: &str| self.0.get(key).filter(|s| !s.is_default)?.value.clone();
        if own("metrics.tls.cert_file").is_none() && own("metrics.tls.client_ca_file").is_none() {
            for key in METRICS_KEYS.into_iter().chain(["metrics.address"]) {
                if let Some(value) = own(key) {
                    set_key(&mut table, key, value);
                }
            }
        }
        table
    }
}

/// The `[metrics]` of [`Values::for_joiner`], so that a new server is monitored like its inviter. An address counts only if
/// it is a wildcard, because any other one belongs to the inviter's machine. `port` replaces its port.
pub fn received_metrics(settings: &Table, port: Option<u16>) -> Table {
    let mut table = Table::new();
    let address = get(settings, "metrics.address")
        .and_then(|address| address.as_str()?.parse::<SocketAddr>().ok())
        .filter(|address| address.ip().is_unspecified());
    if let Some(address) = address {
        let address = SocketAddr::new(address.ip(), port.unwrap_or(address.port()));
        set_key(&mut table, "metrics.address", address.to_string().into());
    }
    for key in METRICS_KEYS {
        if let Some(value) = get(settings, key) {
            set_key(&mut table, key, value.clone());
        }
    }
    table
}

/// Turns [`Values::for_joiner`] into keys of a file, and drops all that are not the cluster's. `store`
/// receives a name and the contents of each CA file, and returns its path.
pub fn received(settings: &Table, mut store: impl FnMut(&str, &str) -> String) -> Table {
    let mut table = Table::new();
    for path in paths().filter(|path| scope::of(path).0.is_of_cluster()) {
        match get(settings, &path) {
            Some(Value::Table(_)) => set_key(&mut table, &path, Table::new().into()),
            Some(value) => {
                let value = map_texts(&path, value, &mut |scope, text| match scope {
                    Scope::CaFile => store(&format!("ca-{}.pem", fingerprint(text)), text),
                    _ => text.to_owned(),
                });
                set_key(&mut table, &path, value);
            }
            None => {}
        }
    }
    table
}

impl Setting {
    fn new(path: &str, is_default: bool, value: Option<Value>) -> Self {
        let contents = value.as_ref().map(|value| {
            map_texts(path, value, &mut |scope, text| match scope {
                Scope::CaFile => ca_file(text),
                _ => text.to_owned(),
            })
        });
        let text_with = |mut change: fn(Scope, &str) -> String| {
            contents
                .as_ref()
                .map(|value| map_texts(path, value, &mut change).to_string())
                .unwrap_or_default()
        };
        let shown = text_with(|scope, text| match scope {
            Scope::NodeSecret | Scope::ClusterSecret => "(secret)".to_owned(),
            Scope::CaFile if text.is_empty() => "(unreadable)".to_owned(),
            Scope::CaFile => format!("sha256:{}", fingerprint(text)),
            Scope::Node | Scope::Cluster => chancery_audit::redact(text),
        });
        let compared = text_with(|scope, text| {
            if scope.is_of_cluster() {
                text.to_owned()
            } else {
                String::new()
            }
        });
        let digest = match scope::of(path).0.is_of_cluster() {
            true => digest(&SHA256, format!("{path}={compared}").as_bytes())
                .as_ref()
                .to_vec(),
            false => Vec::new(),
        };
        Self {
            shown,
            is_default,
            digest,
            value,
            contents,
        }
    }
}

/// Sections come before their keys.
fn paths() -> impl Iterator<Item = String> {
    scope::switches().chain(KEYS.iter().map(|key| key.path.to_owned()))
}

pub(crate) fn get<'a>(table: &'a Table, path: &str) -> Option<&'a Value> {
    match path.split_once('.') {
        Some((section, rest)) => get(table.get(section)?.as_table()?, rest),
        None => table.get(path),
    }
}

/// Changes every string in a value. A secret counts as one string, whatever its type is.
fn map_texts(path: &str, value: &Value, change: &mut dyn FnMut(Scope, &str) -> String) -> Value {
    match (scope::of(path).0, value) {
        (scope, Value::String(text)) => change(scope, text).into(),
        (Scope::NodeSecret, secret) => change(Scope::NodeSecret, &secret.to_string()).into(),
        (_, Value::Array(items)) => Value::Array(
            items
                .iter()
                .map(|item| map_texts(path, item, change))
                .collect(),
        ),
        (_, Value::Table(item)) if !path.contains("[]") => Value::Table(
            item.iter()
                .map(|(name, value)| {
                    (
                        name.clone(),
                        map_texts(&format!("{path}[].{name}"), value, change),
                    )
                })
                .collect(),
        ),
        (_, other) => other.clone(),
    }
}

/// One spelling for values that mean the same.
fn normal(key: &Key, value: &Value) -> Value {
    match (key.kind, value) {
        (Kind::Duration { .. }, Value::String(text)) => parse_duration(text)
            .map_or_else(|_| text.clone(), format_duration)
            .into(),
        (Kind::Texts { .. } | Kind::Ranges { .. }, Value::Array(items))
            if !key.path.ends_with("_paths")
                && !key.path.contains("ca_subject")
                && key.path != "plugin_args" =>
        {
            let mut items = items.clone();
            items.sort_by_cached_key(Value::to_string);
            items.into()
        }
        (Kind::Tables { of, .. }, Value::Array(items)) => {
            let field = |item: &Value, key: &Key| {
                Some((key.path.to_owned(), normal(key, item.get(key.path)?)))
                    .filter(|(_, value)| Some(value) != default(key).as_ref())
            };
            Value::Array(
                items
                    .iter()
                    .map(|item| {
                        Value::Table(of.iter().filter_map(|key| field(item, key)).collect())
                    })
                    .collect(),
            )
        }
        _ => value.clone(),
    }
}

fn default(key: &Key) -> Option<Value> {
    let literal = match key.default {
        WhenAbsent::Literal(literal) => literal,
        WhenAbsent::Absent(words) => words.strip_prefix('`')?.strip_suffix('`')?,
        WhenAbsent::Required => return None,
    };
    Some(normal(key, &literal.parse().ok()?))
}

/// Defaults that depend on other keys, or on the set of defaults.
fn derived(config: &Config, path: &str) -> Option<Value> {
    let issuance = &config.issuance;
    Some(Value::String(match path {
        "defaults" => config.defaults.as_str().to_owned(),
        "keys.backend" => "memory".to_owned(),
        "api.admin_socket" => config.api.admin_socket.display().to_string(),
        "agents.return_within" => {
            format_duration(Duration::from_secs(config.agents.return_within.into()))
        }
        "issuance.unique_subjects" => return Some(issuance.unique_subjects.into()),
        "oidc.own_keys_only" => return Some(config.web.own_keys_only.into()),
        "node_attestors.http_challenge.allow_non_root_ports" => {
            let attestors = &config.node_attestors.built_in;
            return attestors.allows_non_root_ports().map(Value::from);
        }
        "api.advertise" => config.api.advertise.to_string(),
        "peer.advertise" => config.peer.advertise.to_string(),
        "issuance.ca_ttl" => format_duration(issuance.ca_ttl),
        "issuance.intermediate_ttl" => format_duration(issuance.intermediate_ttl),
        "issuance.stale_issuance_limit" => format_duration(issuance.stale_issuance_limit),
        "sign_in.default_ttl" => format_duration(config.sign_in.default_ttl),
        "issuance.jwt_key_type" | "issuance.wit_key_type" => {
            let of_ca = KEYS.iter().find(|key| key.path == "issuance.ca_key_type")?;
            return get(&config.written.0, of_ca.path)
                .cloned()
                .or_else(|| default(of_ca));
        }
        _ => return None,
    }))
}

/// Not every node has an HSM, a public endpoint, or each attestor.
fn applies(config: &Config, path: &str) -> bool {
    match path.split('.').collect::<Vec<_>>()[..] {
        ["keys", "pkcs11", ..] => matches!(config.keys, Keys::Pkcs11(_)),
        ["istio", ..] => config.istio.as_ref().is_some_and(|of| of.address.is_some()),
        ["oidc", ..] => config.web.oidc.is_some(),
        ["federation", "bundle_endpoint", ..] => config.web.bundle.is_some(),
        ["node_attestors", "k8s_psat", ..] => true,
        [section @ ("node_attestors" | "upstream"), name, _, ..] => {
            get(&config.written.0, &format!("{section}.{name}")).is_some()
        }
        _ => true,
    }
}

/// The certificates of a file in a fixed order, or its lines if it has none. Never a private key.
fn ca_file(path: &str) -> String {
    let mut bytes = Vec::new();
    if std::fs::File::open(path)
        .and_then(|file| file.take(CA_FILE_BYTES_MAX).read_to_end(&mut bytes))
        .is_err()
    {
        return String::new();
    }
    let mut blocks = Vec::from_iter(
        pem::certificates(&bytes)
            .into_iter()
            .flatten()
            .map(|found| chancery_identity::bundle::pem_certificate(&found.der)),
    );
    blocks.sort();
    blocks.dedup();
    match str::from_utf8(&text::to_utf_8(&bytes)) {
        Ok(text) if blocks.is_empty() && !text.contains("PRIVATE KEY") => text
            .trim()
            .lines()
            .flat_map(|line| [line.trim_end(), "\n"])
            .collect(),
        _ => blocks.concat(),
    }
}

fn fingerprint(contents: &str) -> String {
    hex::encode(&digest(&SHA256, contents.as_bytes()).as_ref()[..8])
}

#[cfg(test)]
mod tests;
