//! `plugins`: SPIRE's plugins, and the settings that replace them.

use std::path::Path;

use chancery_config::spire::plugins::{self, Plugin};
use chancery_config::spire::{Found, Section, Severity, Work};
use toml::Value;

use super::Datastore;
use super::config_maps::ConfigMaps;

/// Types of plugins, with the remark for one that cannot be converted.
#[rustfmt::skip]
const TYPES: &[(&str, &str)] = &[
    ("NodeAttestor", "not carried over: it is not built in; run it as an external plugin (docs/guides/plugins.md)"),
    ("CredentialComposer", "not carried over: it is not built in; run it as an external plugin (docs/guides/plugins.md)"),
    ("Notifier", "not carried over: it is not built in; use kubernetes.bundle_config_maps, or run it as an external plugin (docs/guides/plugins.md)"),
    ("BundlePublisher", "not carried over: it is not built in; use kubernetes.bundle_config_maps, or run it as an external plugin (docs/guides/plugins.md)"),
    ("UpstreamAuthority", "not carried over: it is not built in; run it as an external plugin (docs/guides/plugins.md), \
                           or the cluster's own authority is the root"),
];

/// The types of external plugins that a server runs.
#[rustfmt::skip]
const EXTERNAL: &[&str] = &["BundlePublisher", "CredentialComposer", "KeyManager", "NodeAttestor", "Notifier", "UpstreamAuthority"];

pub(super) fn carry(work: &mut Work, section: Section<'_>) -> Option<Datastore> {
    let mut config_maps = ConfigMaps::default();
    let mut datastore = None;
    plugins::carry(work, section, EXTERNAL, |work, mut plugin| {
        if let ("DataStore", Some(data)) = (plugin.kind, &mut plugin.data) {
            datastore = Datastore::of(data);
        }
        one(work, plugin, &mut config_maps)
    });
    datastore
}

fn one(work: &mut Work, plugin: Plugin<'_>, config_maps: &mut ConfigMaps) {
    let Plugin {
        kind,
        name,
        at,
        data,
    } = plugin;
    let Some(data) = data else {
        return match kind {
            "KeyManager" => work.set_at(at, "keys.backend", "plugin".into()),
            "UpstreamAuthority" => work.set_at(at, "upstream.authority", "plugin".into()),
            _ => {}
        };
    };
    let is_empty = data.rest().next().is_none();
    match (kind, name) {
        ("DataStore", _) => {
            let why = "not needed: the cluster stores its state itself. It does not have the entries, agents and bans of \
                       this database, and shares nothing with other servers that use it; copy them with \
                       chancery migrate data --from-socket PATH";
            work.add(Severity::Warning, at.0, &at.1, why);
        }
        ("KeyManager", "memory") => work.set_at(at, "keys.backend", "memory".into()),
        ("KeyManager", "disk") => {
            disk_keys(work, data);
            let why = "keys stay in files: those of this cluster in keys.disk.directory. SPIRE's are not carried over; \
                       each node makes its own. A PKCS#11 token, which nodes share, is the better place";
            work.add(Severity::Warning, at.0, &at.1, why);
        }
        ("KeyManager", _) => {
            pkcs11_placeholders(work);
            let why = "not carried over: it is not built in; run it as an external plugin (docs/guides/plugins.md), \
                       or fill in [keys.pkcs11] and set keys.backend = \"pkcs11\". Otherwise keys are lost when the server stops";
            work.remark(at.0, &at.1, why);
        }
        ("NodeAttestor", "join_token") => work.unknown(&data),
        ("NodeAttestor", "x509pop") if is_empty => {
            let why = "not carried over: it has no plugin_data; set ca_bundle_path";
            work.remark(at.0, &at.1, why);
        }
        ("NodeAttestor", "x509pop") => x509pop(work, data),
        ("NodeAttestor", "k8s_psat") => k8s_psat(work, data),
        ("NodeAttestor", _) if super::node_attestors::is_known(name) => {
            super::node_attestors::carry(work, name, at, data);
        }
        ("Notifier", "k8sbundle") => config_maps.notifier(work, at, data),
        ("BundlePublisher", "k8s_configmap") => config_maps.publisher(work, at, data),
        ("UpstreamAuthority", "disk") => disk_upstream(work, data),
        ("UpstreamAuthority", "spire") => parent(work, data),
        ("UpstreamAuthority", "vault") => {
            upstream(work, &data, "vault");
            super::vault::carry(work, data);
        }
        _ => {
            let known = TYPES.iter().find(|(known, _)| *known == kind);
            let unknown = "unknown type of plugin; SPIRE's server has none of that name";
            work.remark(at.0, &at.1, known.map_or(unknown, |(_, why)| *why));
        }
    }
}

/// Writes `[keys.disk]`, with a new directory beside SPIRE's key file.
fn disk_keys(work: &mut Work, mut data: Section<'_>) {
    let found = data.take("keys_path");
    work.unknown(&data);
    let path = work.read(found.as_ref(), Found::text);
    let folder = Path::new(path.as_deref().unwrap_or_default()).parent();
    let disk = Value::String("disk".to_owned());
    let directory = folder.map(|folder| folder.join("chancery-keys").display().to_string());
    match (directory, found) {
        (Some(directory), Some(found)) => {
            work.set(&found, "keys.backend", disk);
            work.set(&found, "keys.disk.directory", Value::String(directory));
        }
        _ => {
            work.draft.add_placeholder("keys.backend", &disk);
            let directory = Value::String("/var/lib/chancery-keys".to_owned());
            work.draft
                .add_placeholder("keys.disk.directory", &directory);
        }
    }
}

/// Writes `[keys.pkcs11]` as comments.
fn pkcs11_placeholders(work: &mut Work) {
    for (path, example) in [
        ("keys.backend", "pkcs11"),
        ("keys.pkcs11.module", "/usr/lib/softhsm/libsofthsm2.so"),
        ("keys.pkcs11.token_label", "chancery"),
        ("keys.pkcs11.pin_file", "/etc/chancery/pin"),
    ] {
        if !work.draft.has(path) {
            let example = Value::String(example.to_owned());
            work.draft.add_placeholder(path, &example);
        }
    }
}

/// Sets `upstream.authority`.
fn upstream(work: &mut Work, data: &Section<'_>, kind: &str) {
    let kind = Value::String(kind.to_owned());
    if work.draft.set("upstream.authority", kind).is_err() {
        work.remark(data.line, &data.path, "not carried over");
    }
}

/// Our keys have SPIRE's names.
fn disk_upstream(work: &mut Work, mut data: Section<'_>) {
    upstream(work, &data, "disk");
    for (key, path) in [
        ("cert_file_path", "upstream.disk.cert_file_path"),
        ("key_file_path", "upstream.disk.key_file_path"),
        ("bundle_file_path", "upstream.disk.bundle_file_path"),
    ] {
        work.text(&mut data, key, path);
    }
    work.unknown(&data);
}

/// SPIRE's plugin for nested servers: a parent, through its local agent.
fn parent(work: &mut Work, mut data: Section<'_>) {
    upstream(work, &data, "parent");
    let (host, port) = (data.take("server_address"), data.take("server_port"));
    let named = work.read(host.as_ref(), Found::text);
    let port = work.read(port.as_ref(), Found::text);
    if let (Some(found), Some(host), Some(port)) = (host, named, port) {
        let server = if host.contains(':') && !host.starts_with('[') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        work.set(&found, "upstream.parent.servers", vec![server].into());
    }
    let socket = "upstream.parent.workload_api_socket";
    work.text(&mut data, "workload_api_socket", socket);
    if let Some(mut experimental) = work.section(&mut data, "experimental") {
        let hybrid = chancery_config::spire::tls::HYBRID_GROUPS.to_vec().into();
        if work.draft.get("tls.key_exchange_groups") == Some(&hybrid) {
            experimental.take("require_pq_kem");
        }
        #[rustfmt::skip]
        let keys = [
            ("require_pq_kem", Severity::Error, "not carried over: it cannot apply to the parent alone; also set server.experimental.require_pq_kem"),
            ("workload_api_named_pipe_name", Severity::Error, "not carried over: there is no such setting"),
        ];
        work.without_counterpart(&mut experimental, &keys);
        work.unknown(&experimental);
    }
    work.unknown(&data);
}

/// SPIRE's map of clusters becomes a list of tables with the same keys.
fn k8s_psat(work: &mut Work, mut data: Section<'_>) {
    let clusters = match data.take_section("clusters") {
        Some(Ok(clusters)) => clusters.into_sections(),
        Some(Err(found)) => return work.remark_on(&found, "is no section; it was left out"),
        None => Vec::new(),
    };
    let mut tables = Vec::new();
    for (name, cluster) in clusters {
        match cluster {
            Ok(cluster) => tables.push(k8s_cluster(work, name, cluster)),
            Err(found) => work.remark_on(&found, "is no section; it was left out"),
        }
    }
    work.set_at(
        (data.line, data.path.clone()),
        "node_attestors.k8s_psat.clusters",
        Value::Array(tables),
    );
    work.unknown(&data);
}

fn k8s_cluster(work: &mut Work, name: String, mut cluster: Section<'_>) -> Value {
    let mut table = toml::Table::from_iter([("name".to_owned(), name.into())]);
    let mut copy = |key: &str, read: fn(&Found<'_>) -> Result<Value, &'static str>| {
        let value = work.read(cluster.take(key).as_ref(), read);
        table.extend(
            value
                .filter(|value| value.as_str() != Some(""))
                .map(|value| (key.to_owned(), value)),
        );
    };
    for key in [
        "service_account_allow_list",
        "audience",
        "allowed_node_label_keys",
        "allowed_pod_label_keys",
    ] {
        copy(key, |found| found.texts().map(Value::from));
    }
    copy("kube_config_file", |found| found.text().map(Value::from));
    copy("use_pod_uid_for_agent_id", |found| {
        found.boolean().map(Value::from)
    });
    work.unknown(&cluster);
    table.into()
}

/// Our keys have SPIRE's names.
fn x509pop(work: &mut Work, mut data: Section<'_>) {
    for (key, path) in [
        ("mode", "node_attestors.x509pop.mode"),
        ("ca_bundle_path", "node_attestors.x509pop.ca_bundle_path"),
        ("spiffe_prefix", "node_attestors.x509pop.spiffe_prefix"),
        (
            "agent_path_template",
            "node_attestors.x509pop.agent_path_template",
        ),
    ] {
        work.text(&mut data, key, path);
    }
    work.texts(
        &mut data,
        "ca_bundle_paths",
        "node_attestors.x509pop.ca_bundle_paths",
    );
    for (key, path) in [
        (
            "max_intermediates",
            "node_attestors.x509pop.max_intermediates",
        ),
        (
            "max_rsa_key_size",
            "node_attestors.x509pop.max_rsa_key_size",
        ),
    ] {
        let found = data.take(key);
        if let (Some(number), Some(found)) = (work.read(found.as_ref(), Found::integer), found) {
            work.set(&found, path, Value::Integer(number));
        }
    }
    let found = data.take("verify_client_ip");
    if let (Some(value), Some(found)) = (work.read(found.as_ref(), Found::boolean), found) {
        let path = "node_attestors.x509pop.verify_client_ip";
        work.set(&found, path, Value::Boolean(value));
    }
    work.unknown(&data);
}
