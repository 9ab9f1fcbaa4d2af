//! What the agent serves besides the Workload API: SDS, delegates, brokers, metrics and health. Keys
//! that SPIRE has too have its names.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use chancery_config::{
    ConfigFile, Key, Kind, WhenAbsent, absolute_path, bind, boolean, key, one_of, other, tables,
    text, texts,
};
use chancery_identity::id::{SPIFFE_ID_BYTES_MAX, SpiffeId, TrustDomain};
use chancery_tls::metrics_settings::MetricsTlsSettings;

use crate::http_pages::parse_path;
use crate::telemetry::TelemetrySettings;
use crate::workload::SdsSettings;
use crate::workload::broker::{Broker, BrokerSettings, OBJECT_REFERENCE, PID_REFERENCE};

/// Reports a socket that workloads can reach because it is in the folder of theirs.
pub(super) fn check_private(
    file: &mut ConfigFile,
    key: &str,
    socket: Option<&Path>,
    public: Option<&Path>,
) {
    if let Some((socket, dir)) = socket.zip(public.and_then(Path::parent))
        && socket.starts_with(dir)
    {
        let what =
            "is in the folder of socket_path, which every workload can access; use another folder";
        file.report(key, what);
    }
}

#[rustfmt::skip]
pub(super) fn delegates(file: &mut ConfigFile, trust_domain: Option<&TrustDomain>, has_socket: bool) -> Vec<String> {
    let key = "authorized_delegates";
    let ids: Vec<String> = file.or(key, texts(64), "[]",
        "SPIFFE IDs of the workloads that may [fetch the identities of all others](guides/agent/envoy.md#delegates-and-brokers) on this host.");
    for id in &ids {
        let checked = SpiffeId::parse(id).and_then(|id| trust_domain.map_or(Ok(()), |own| id.require_member(own)));
        file.check(key, checked.map_err(|error| format!("{id:?}: {error}")));
    }
    if !ids.is_empty() && !has_socket {
        file.report(key, "needs admin_socket_path");
    }
    ids
}

#[rustfmt::skip]
pub(super) fn sds(file: &mut ConfigFile) -> Option<SdsSettings> {
    let is_disabled = file.or("disable_sds_api", boolean(), "false",
        "Whether the socket of the Workload API serves no [SDS for Envoy](guides/agent/envoy.md).");
    let settings = SdsSettings {
        default_svid_name: file.or("sds.default_svid_name", text(256), "\"default\"",
            "Resource name of a workload's first SVID."),
        default_bundle_name: file.or("sds.default_bundle_name", text(256), "\"ROOTCA\"",
            "Resource name of the bundle of this trust domain."),
        default_all_bundles_name: file.or("sds.default_all_bundles_name", text(256), "\"ALL\"",
            "Resource name of that bundle together with the federated ones."),
        disable_spiffe_cert_validation: file.or("sds.disable_spiffe_cert_validation", boolean(), "false",
            "Sends bundles as `trusted_ca` instead of configuring Envoy's SPIFFE certificate validator."),
    };
    let names = [&settings.default_svid_name, &settings.default_bundle_name, &settings.default_all_bundles_name];
    if BTreeSet::from(names).len() < names.len() || names.iter().any(|name| name.starts_with("spiffe://")) {
        file.report("sds", "the three default names must differ, and must not be SPIFFE IDs");
    }
    (!is_disabled).then_some(settings)
}

#[rustfmt::skip]
const BROKER_KEYS: &[Key] = &[
    key("id", Kind::Text { bytes_max: SPIFFE_ID_BYTES_MAX }, WhenAbsent::Required,
        "SPIFFE ID of the broker; also of a trust domain that an entry of this agent federates with."),
    key("allowed_reference_types", Kind::Other("list of tables"), WhenAbsent::Required,
        "Each has a `type_url`, or `\"*\"` for all types, and optionally `allow_over_tcp = true`."),
    key("pod_reference_scope", Kind::Choice { of: &["agent_node", "cluster"] }, WhenAbsent::Absent("`\"agent_node\"`"),
        "The pods that the broker may refer to."),
];

#[rustfmt::skip]
pub(super) fn broker(file: &mut ConfigFile, public: Option<&Path>, admin: Option<&Path>, has_k8s: bool, has_plugins: bool) -> Option<BrokerSettings> {
    let socket_path = file.optional("broker.socket_path", absolute_path(), "none",
        "Socket of the [Broker API](guides/agent/envoy.md#broker-api), with mode 0770; not in or below the folder of `socket_path`.");
    let bind_address = file.optional("broker.bind_address", bind(), "none",
        "TCP address of the Broker API.");
    let policy: Option<String> = file.optional("broker.access_policy", one_of(&["enforced", "permissive"]), "required with the `k8s` workload attestor",
        "`enforced`: Kubernetes must allow the broker the verb `impersonate-via-spire` on each pod or object.");
    let brokers: Vec<Broker> = file.or("broker.brokers", tables(64, BROKER_KEYS), "[]",
        "The authorized brokers.");
    if !file.has_section("broker") {
        return None;
    }
    check_private(file, "broker.socket_path", socket_path.as_deref(), public);
    if socket_path.is_some() && socket_path.as_deref() == admin {
        file.report("broker.socket_path", "is the same as admin_socket_path; use another path");
    }
    if socket_path.is_none() && !file.has_problem("broker.socket_path") {
        file.needed("broker.bind_address", bind_address, "is required without broker.socket_path");
    }
    if has_k8s {
        file.needed("broker.access_policy", policy.as_ref(), "is required with the k8s workload attestor; set \"enforced\" or \"permissive\"");
    }
    file.needed("broker.brokers", brokers.first(), "needs at least one broker");
    let mut ids = BTreeSet::new();
    for broker in &brokers {
        let checked = match ids.insert(&broker.id) {
            true => check_broker(broker, has_plugins),
            false => Err("is listed twice".into()),
        };
        file.check("broker.brokers", checked.map_err(|why| format!("{:?}: {why}", broker.id)));
    }
    Some(BrokerSettings {
        socket_path,
        bind_address,
        brokers: brokers.into_iter().map(Arc::new).collect(),
        reviews_access: policy.is_some_and(|policy| policy == "enforced"),
    })
}

/// Workload attestor plugins may know further types of references.
fn check_broker(broker: &Broker, has_plugins: bool) -> Result<(), String> {
    SpiffeId::parse(&broker.id).map_err(|error| error.to_string())?;
    let urls = broker.allowed_reference_types.iter();
    let urls: Vec<_> = urls.map(|allowed| allowed.type_url.as_str()).collect();
    let is_known = |url: &&str| {
        [PID_REFERENCE, OBJECT_REFERENCE].contains(url) || has_plugins && url.contains('/')
    };
    match urls.as_slice() {
        ["*"] => Ok(()),
        [_, ..] if urls.iter().all(is_known) => Ok(()),
        _ => Err(format!(
            "allowed_reference_types must have the type_url {PID_REFERENCE}, {OBJECT_REFERENCE} or both, or only \"*\""
        )),
    }
}

#[rustfmt::skip]
pub(super) fn telemetry(file: &mut ConfigFile) -> TelemetrySettings {
    let path = || other("path of a URL", |value| Ok(parse_path(&super::read::text(value)?)?));
    let metrics_address = file.optional("metrics.address", bind(), "no listener",
        "Address that serves [`/metrics`](guides/monitoring.md#an-agents-own-endpoints) over HTTP, or over HTTPS with `[metrics.tls]`. May have the port of `health.address`, if it is the same address or a wildcard.");
    TelemetrySettings {
        metrics_address,
        has_spire_names: file.or("metrics.spire_names", boolean(), "true",
            "Also serves metrics under the names of SPIRE's agent."),
        tls: MetricsTlsSettings::read(file, absolute_path, metrics_address.is_some()),
        health_address: file.optional("health.address", bind(), "no listener",
            "Address that serves health checks over HTTP."),
        live_path: file.or("health.live_path", path(), "\"/live\"",
            "Path of the liveness check: whether the process responds."),
        ready_path: file.or("health.ready_path", path(), "\"/ready\"",
            "Path of the readiness check: whether the agent serves workloads."),
    }
}

/// Reports two listeners on one port. The listener for metrics can serve the health checks too.
pub(super) fn check_ports(
    file: &mut ConfigFile,
    telemetry: &TelemetrySettings,
    broker: Option<&BrokerSettings>,
) {
    let all = [
        ("metrics.address", telemetry.metrics_address),
        ("health.address", telemetry.health_listener()),
        (
            "broker.bind_address",
            broker.and_then(|broker| broker.bind_address),
        ),
    ];
    for (at, &(key, address)) in all.iter().enumerate() {
        let mut earlier = all[..at].iter();
        if let Some(why) = earlier
            .find_map(|&(other, taken)| chancery_config::port_conflict(address?, other, taken?))
        {
            file.report(key, why);
        }
    }
}
