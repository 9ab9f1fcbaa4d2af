//! The keys of the file, each with its type, limits, default and description, and the rules between
//! them.

use std::path::PathBuf;
use std::time::Duration;

use chancery_client::attest::x509pop::Files;
use chancery_client::state::Keys;
use chancery_config::{
    ConfigFile, DAY, HOUR, SECOND, absolute_path, boolean, duration, integer, one_of, other,
};
use chancery_identity::id::TrustDomain;
use chancery_plugin::{Kind, Program};
use toml::Value;
use url::Url;

use super::{Bootstrap, Cache, Config, Overrides, Rebootstrap, RebootstrapMode};
use super::{attestors, endpoints, kubernetes, stores};
use crate::workload::{Limits, Rates, SocketFolders, Unix};

/// Largest number of servers in a file.
const SERVERS_MAX: usize = 64;

/// Reads all keys. Returns `None` only if a problem was recorded.
#[rustfmt::skip]
pub(super) fn config(file: &mut ConfigFile, overrides: &Overrides) -> Option<Config> {
    let trust_domain = file.required("trust_domain", other("string", trust_domain),
        "Trust domain of the cluster.");
    let servers = file.required("servers", other("`host:port`, or a list of 1 to 64", servers),
        "Servers of the cluster. A name stands for all its addresses.");
    let region = file.optional("region", chancery_config::text(63), "none: the agent prefers servers that are clearly nearer",
        "The agent prefers the servers with this [`region`](guides/regions.md#how-agents-select-nodes) while one of them is healthy.");
    let bootstrap = bootstrap(file, overrides);
    let data_dir = file.required("data_dir", absolute_path(),
        "Where the agent stores its SVID, key and trust bundle (mode 0700, files 0600). Each agent needs its own folder.");
    let socket_path = file.required("socket_path", absolute_path(),
        "Socket of the Workload API.");
    let admin_socket_path = file.optional("admin_socket_path", absolute_path(), "none",
        "Socket of the [Delegated Identity API](guides/agent/envoy.md#delegates-and-brokers) and of [`logger` and `debug`](guides/monitoring.md#an-agents-log-level-and-state), with mode 0770; not in or below the folder of `socket_path`.");
    endpoints::check_private(file, "admin_socket_path", admin_socket_path.as_deref(), socket_path.as_deref());
    let authorized_delegates = endpoints::delegates(file, trust_domain.as_ref(), admin_socket_path.is_some());
    let join_token_file = file.optional("join_token_file", absolute_path(), "none",
        "File with a join token, alone or as SPIRE's `token generate` prints it; `chancery-agent join` writes this file. The flag `-joinTokenFile` overrides it, and also reads a pipe such as `/dev/stdin`. The agent attests again with [a new token](reference/agent.md#new-trust-bundle-or-join-token).");
    let keys: String = file.or("keys", one_of(&["disk", "memory"]), "\"disk\"",
        "Where the agent's key is. `memory`: the agent never writes it, and attests again at each start.");
    let workload_key_type: String = file.or("workload_x509_svid_key_type", one_of(&["ec-p256", "ec-p384", "rsa-2048"]), "\"ec-p256\"",
        "[Key type](guides/keys.md#key-types) of the X.509-SVIDs of workloads. RSA keys are slow to generate.");
    let sync_interval = file.or("sync_interval", duration(SECOND, HOUR), "\"5s\"",
        "How often the agent asks for changes if the server does not send them.");
    let x509pop = x509pop(file);
    let k8s_psat = kubernetes::node_attestor(file);
    if x509pop.is_some() && k8s_psat.is_some() {
        file.report("node_attestor", "has both x509pop and k8s_psat; remove one");
    }
    let other_attestor = x509pop.as_ref().map(|_| "x509pop").or(k8s_psat.as_ref().map(|_| "k8s_psat"));
    let built_in_attestor = super::node_attestors::read(file, other_attestor);
    let rebootstrap = Rebootstrap {
        mode: file.or("rebootstrap.mode", other("\"never\", \"auto\" or \"always\"", mode), "\"never\"",
            "Whether the agent attests again, trusting the configured bundle, if no server has a certificate that it trusts: `never`, `auto` (if its node attestor can attest again), or `always` (also with a join token). [A new bundle](reference/agent.md#after-the-loss-of-all-ca-keys) is used in every mode."),
        delay: file.or("rebootstrap.delay", duration(Duration::ZERO, DAY), "\"10m\"",
            "How long the agent waits before it attests again by `rebootstrap.mode`."),
    };
    if rebootstrap.mode != RebootstrapMode::Never && matches!(bootstrap, Some(Bootstrap::Insecure)) {
        let what = "must be \"never\" with insecure_bootstrap; configure a trust bundle";
        file.report("rebootstrap.mode", what);
    }
    let has_unix = file.or("workload_attestor.unix.enabled", boolean(), "true",
        "Whether workloads have [`unix` selectors](reference/agent.md#workload-attestation).");
    let unix = Unix {
        discover_workload_path: file.or("workload_attestor.unix.discover_workload_path", boolean(), "false",
            "Whether workloads have the selectors `path` and `sha256`."),
        workload_size_limit: file.or("workload_attestor.unix.workload_size_limit", integer(i64::MIN, i64::MAX), "0",
            "Largest program to hash, in bytes; larger ones are not attested. 0: 2 GiB; negative: no hashes."),
    };
    let k8s = kubernetes::workload_attestor(file);
    let docker = attestors::docker(file);
    let systemd = attestors::systemd(file);
    let plugins = chancery_plugin::read_config(file, Program::Agent);
    let has_plugin = |kind| plugins.iter().any(|plugin| plugin.kind == kind);
    if has_plugin(Kind::NodeAttestor) && (other_attestor.is_some() || built_in_attestor.is_some()) {
        file.report("node_attestor", "cannot be combined with a NodeAttestor plugin; remove one");
    }
    if !(has_unix || k8s.is_some() || docker.is_some() || systemd.is_some() || has_plugin(Kind::WorkloadAttestor)) {
        file.report("workload_attestor.unix.enabled", "is false, so no workload would get an identity; enable this or another workload attestor");
    }
    let sds = endpoints::sds(file);
    let broker = endpoints::broker(file, socket_path.as_deref(), admin_socket_path.as_deref(), k8s.is_some(), has_plugin(Kind::WorkloadAttestor));
    let stores = stores::stores(file);
    let tls = chancery_tls::Policy::read(file);
    let telemetry = endpoints::telemetry(file);
    endpoints::check_ports(file, &telemetry, broker.as_ref());
    let allow_unauthenticated_verifiers = file.or("allow_unauthenticated_verifiers", boolean(), "false",
        "Whether processes without an identity can fetch the bundles of this trust domain.");
    let allowed_foreign_jwt_claims = file.or("allowed_foreign_jwt_claims", other("list of strings", texts), "[]",
        "Claims that ValidateJWTSVID returns for tokens of other trust domains, besides `sub`, `exp` and `aud`.");
    let enable_wit_svids = file.or("enable_wit_svids", boolean(), "false",
        "Whether the Workload API serves [WIT-SVIDs](guides/agent/wit.md). The servers need `issuance.enable_wit_svids`.");
    let enable_proof_tokens = file.or("enable_proof_tokens", boolean(), "false",
        "Whether the agent creates [proof tokens](guides/agent/wit.md) for workloads. Needs `enable_wit_svids`.");
    if enable_proof_tokens && !enable_wit_svids && !file.has_problem("enable_wit_svids") {
        file.report("enable_proof_tokens", "needs enable_wit_svids = true");
    }
    file.or("watch_revocations", boolean(), "true",
        "Has no effect: the agent always follows the [revocations of swarms](guides/swarms.md#refuse-revoked-identities).");
    let allow_open_socket_dir = file.or("allow_open_socket_dir", boolean(), "false",
        "Whether the agent's sockets may be in a directory that other users can write to, such as an `emptyDir` of Kubernetes. Those users can replace a socket and give workloads a false trust bundle.");
    let log_level: String = file.or("log_level", one_of(&["panic", "fatal", "error", "warn", "info", "debug", "trace"]), "\"info\"",
        "Lowest severity that is logged at the start; `panic` and `fatal` log nothing. The variable `RUST_LOG` overrides it, and [`logger set`](guides/monitoring.md#an-agents-log-level-and-state) changes it.");
    let log_level = ["error", "warn", "info", "debug", "trace"].into_iter().find(|level| *level == log_level).unwrap_or("off");
    let log_format = file.or("log_format", one_of(&["text", "json"]), "\"text\"",
        "Format of the log. `json`: one object for each line.");
    let log_file = file.optional("log_file", absolute_path(), "standard error",
        "File that the log is appended to, created with mode 0640. After SIGHUP or SIGUSR2 the agent opens it again by name, for log rotation by renaming.");
    let cache = Cache {
        x509_svids: file.or("cache.x509_svids", integer(0, 1_000_000), "1000",
            "X.509-SVIDs in the cache. Those in use always stay."),
        jwt_svids: file.or("cache.jwt_svids", integer(0, 1_000_000), "1000",
            "JWT-SVIDs in the cache."),
        wit_svids: file.or("cache.wit_svids", integer(0, 1_000_000), "1000",
            "WIT-SVIDs in the cache. Those in use always stay."),
        directory: file.optional("cache.directory", absolute_path(), "below `/run` or `/dev/shm`",
            "Folder on a tmpfs in which the agent keeps its SVIDs [for a restart](reference/agent.md#restarts). Workloads must not mount it."),
    };
    let limits = limits(file);
    Some(Config {
        trust_domain: trust_domain?,
        servers: servers?,
        region,
        bootstrap: bootstrap?,
        data_dir: data_dir?,
        socket_path: socket_path?,
        admin_socket_path,
        join_token_file,
        x509pop,
        k8s_psat,
        built_in_attestor,
        keys: if keys == "memory" { Keys::Memory } else { Keys::Disk },
        workload_key_type: workload_key_type.parse().ok()?,
        sync_interval,
        rebootstrap,
        unix: has_unix.then_some(unix),
        k8s,
        docker,
        systemd,
        sds,
        authorized_delegates,
        broker,
        stores,
        plugins,
        tls,
        telemetry,
        allow_unauthenticated_verifiers,
        allowed_foreign_jwt_claims,
        enable_wit_svids,
        enable_proof_tokens,
        socket_folders: if allow_open_socket_dir { SocketFolders::MayBeOpen } else { SocketFolders::Closed },
        limits,
        cache,
        log_level,
        log_format,
        log_file,
    })
}

#[rustfmt::skip]
fn bootstrap(file: &mut ConfigFile, overrides: &Overrides) -> Option<Bootstrap> {
    let path: Option<PathBuf> = file.optional("trust_bundle_path", absolute_path(), "one of these three is required",
        "File with the roots that the first connection trusts; the flag `-trustBundle` overrides it. [A new bundle](reference/agent.md#new-trust-bundle-or-join-token) replaces the stored roots.");
    let url = file.optional("trust_bundle_url", other("`https` URL", https), "none",
        "URL of these roots, instead of a file; at most 10 s, 4 MiB and 10 redirects. Each server must use `https` and have a certificate that this host trusts.");
    let is_insecure = file.or("insecure_bootstrap", boolean(), "false",
        "Trusts any server at the first connection; for tests only.");
    let format = file.or("trust_bundle_format", one_of(&["pem", "spiffe"]), "\"pem\"",
        "Format of the trust bundle. `spiffe`: a SPIFFE bundle document.");
    if let Some(path) = &overrides.trust_bundle_path {
        return Some(Bootstrap::File(path.clone(), format));
    }
    let ways = ["trust_bundle_path", "trust_bundle_url", "insecure_bootstrap"];
    match (path, url, is_insecure) {
        (Some(path), None, false) => Some(Bootstrap::File(path, format)),
        (None, Some(url), false) => Some(Bootstrap::Url(url, format)),
        (None, None, true) => Some(Bootstrap::Insecure),
        (None, None, false) if ways.iter().filter(|key| file.has_problem(key)).count() == 1 => None,
        _ => {
            let what = "set one of trust_bundle_path, trust_bundle_url and insecure_bootstrap = true";
            file.report("trust_bundle_path", what);
            None
        }
    }
}

#[rustfmt::skip]
fn x509pop(file: &mut ConfigFile) -> Option<Files> {
    let private_key = file.optional("node_attestor.x509pop.private_key_path", absolute_path(), "none",
        "PEM key for attestation if there is no join token: RSA, P-256, P-384 or P-521.");
    let certificate = file.optional("node_attestor.x509pop.certificate_path", absolute_path(), "required with `private_key_path`",
        "Its certificate, optionally followed by intermediates: from your PKI, or an X.509-SVID, depending on the server's `mode`.");
    let intermediates = file.optional("node_attestor.x509pop.intermediates_path", absolute_path(), "none",
        "The intermediates, if they are in a separate file.");
    if !file.has_section("node_attestor.x509pop") {
        return None;
    }
    let private_key = file.needed("node_attestor.x509pop.private_key_path", private_key, "is required");
    let certificate = file.needed("node_attestor.x509pop.certificate_path", certificate, "is required");
    Some(Files { private_key: private_key?, certificate: certificate?, intermediates })
}

#[rustfmt::skip]
fn limits(file: &mut ConfigFile) -> Limits {
    let rate = || integer(0, 1_000_000);
    Limits {
        connections: file.or("limits.connections", integer(1, 1_000_000), "10000",
            "Concurrent connections of workloads."),
        connections_per_uid: file.or("limits.connections_per_uid", integer(1, 1_000_000), "7500",
            "Concurrent connections of one user."),
        streams_per_connection: file.or("limits.streams_per_connection", integer(1, 100_000), "10000",
            "Open calls on one connection, streams included. Further calls fail."),
        rates: Rates {
            fetch_x509_svid: file.or("limits.calls_per_second.fetch_x509_svid", rate(), "0",
                "Calls of this method per second by workloads with the same selectors; 0: no limit."),
            fetch_x509_bundles: file.or("limits.calls_per_second.fetch_x509_bundles", rate(), "0",
                "The same limit for this method."),
            fetch_jwt_svid: file.or("limits.calls_per_second.fetch_jwt_svid", rate(), "0",
                "The same limit for this method."),
            fetch_jwt_bundles: file.or("limits.calls_per_second.fetch_jwt_bundles", rate(), "0",
                "The same limit for this method."),
            fetch_wit_svid: file.or("limits.calls_per_second.fetch_wit_svid", rate(), "0",
                "The same limit for this method."),
            fetch_wit_bundles: file.or("limits.calls_per_second.fetch_wit_bundles", rate(), "0",
                "The same limit for this method."),
            create_proof_token: file.or("limits.calls_per_second.create_proof_token", rate(), "0",
                "The same limit for this method."),
            watch_revocations: file.or("limits.calls_per_second.watch_revocations", rate(), "0",
                "The same limit for watching revocations, and for watching locks."),
            stream_secrets: file.or("limits.calls_per_second.stream_secrets", rate(), "0",
                "The same limit for this method."),
            fetch_secrets: file.or("limits.calls_per_second.fetch_secrets", rate(), "0",
                "The same limit for this method."),
        },
    }
}

pub(super) fn text(value: Value) -> Result<String, String> {
    match value {
        Value::String(text) if text.is_empty() => Err("must not be empty".into()),
        Value::String(text) => Ok(text),
        value => Err(format!("must be a string, not {}", value.type_str())),
    }
}

fn texts(value: Value) -> Result<Vec<String>, String> {
    match value {
        Value::Array(items) => items.into_iter().map(text).collect(),
        value => Err(format!("must be a list, not {}", value.type_str())),
    }
}

fn trust_domain(value: Value) -> Result<TrustDomain, String> {
    TrustDomain::parse(&text(value)?).map_err(|e| e.to_string())
}

/// Errors do not repeat the URL, which may contain a secret.
fn https(value: Value) -> Result<Url, String> {
    let url = Url::parse(&text(value)?).ok();
    let url = url.filter(|url| url.scheme() == "https");
    let url = url.ok_or("must be a URL that begins with https://")?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("must not contain a user or a password".to_owned());
    }
    Ok(url)
}

fn mode(value: Value) -> Result<RebootstrapMode, String> {
    match value.as_str() {
        Some("never") => Ok(RebootstrapMode::Never),
        Some("auto") => Ok(RebootstrapMode::Auto),
        Some("always") => Ok(RebootstrapMode::Always),
        _ => Err("must be \"never\" or \"auto\" or \"always\"".into()),
    }
}

/// One `host:port` or a list of them.
fn servers(value: Value) -> Result<Vec<String>, String> {
    let items = match value {
        Value::Array(items) => items,
        one => vec![one],
    };
    if items.is_empty() || items.len() > SERVERS_MAX {
        return Err(format!(
            "must have 1 to {SERVERS_MAX} addresses of the form \"host:port\""
        ));
    }
    items.into_iter().map(server).collect()
}

fn server(value: Value) -> Result<String, String> {
    let server = text(value)?;
    let is_address = server.parse::<std::net::SocketAddr>();
    let is_name = |host: &str| {
        let known = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        !host.is_empty() && host.chars().all(known)
    };
    let named = server.rsplit_once(':').filter(|(host, _)| is_name(host));
    let port = match (is_address, named) {
        (Ok(address), _) => Some(address.port()),
        (Err(_), Some((_, port))) => port.parse().ok(),
        (Err(_), None) => None,
    };
    match port {
        Some(1..) => Ok(server),
        _ => Err(format!("\"{server}\" is not \"host:port\"")),
    }
}
