//! Metrics under SPIRE's names, for existing dashboards and alerts.
//!
//! Only metrics with the same meaning are here: calls, rate limits, signatures, numbers of entries
//! and agents, and authorities. Labels are SPIRE's. `metrics.spire_names` can switch them off in
//! the recorder.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use chancery_base::spire_snake_case as snake;
use metrics::{Counter, Histogram, counter, gauge, histogram};

/// Prefix of all names: SPIRE's default.
pub(super) const PREFIX: &str = "spire_server_";

const SIGNED_X509_SVID: &str = "spire_server_server_ca_sign_x509_svid";
const SIGNED_X509_CA: &str = "spire_server_server_ca_sign_x509_ca_svid";
const SIGNED_JWT_SVID: &str = "spire_server_server_ca_sign_jwt_svid";
const STARTED: &str = "spire_server_started";
const UPTIME: &str = "spire_server_uptime_in_ms";
const ENTRIES: &str = "spire_server_entry_entries_by_entryid_cache_count";
const AGENTS: &str = "spire_server_node_agents_by_id_cache_count";
const CA_EXPIRATION: &str = "spire_server_manager_x509_ca_rotate_expiration";
const CA_TTL: &str = "spire_server_manager_x509_ca_rotate_ttl";
const CA_PREPARE: &str = "spire_server_ca_manager_x509_ca_prepare";
const CA_PREPARE_TIME: &str = "spire_server_ca_manager_x509_ca_prepare_elapsed_time";
const KEY_PREPARE: &str = "spire_server_ca_manager_jwt_key_prepare";
const KEY_PREPARE_TIME: &str = "spire_server_ca_manager_jwt_key_prepare_elapsed_time";
const CA_ACTIVATE: &str = "spire_server_ca_manager_x509_ca_activate";
const KEY_ACTIVATE: &str = "spire_server_manager_jwt_key_activate";
const PRUNED: &str = "spire_server_ca_manager_bundle_pruned";
const FETCH: &str = "spire_server_bundle_manager_fetch_federated_bundle";
const FETCH_TIME: &str = "spire_server_bundle_manager_fetch_federated_bundle_elapsed_time";
const UPDATE: &str = "spire_server_bundle_manager_update_federated_bundle";

/// For the manual: name or pattern of names, type, labels and meaning.
pub const DECLARED: &[(&str, &str, &str, &str)] = &[
    (
        "spire_server_rpc_<service>_<method>",
        "counter",
        "`status`",
        "Finished calls, as `chancery_rpc_total`: `spire_server_rpc_agent_v1_agent_attest_agent`, `spire_server_rpc_health_check`. `BatchSignX509SVID` counts as `BatchNewX509SVID`.",
    ),
    (
        "spire_server_rpc_<service>_<method>_elapsed_time",
        "summary",
        "`status`",
        "Time of these calls in milliseconds.",
    ),
    (
        "spire_server_rateLimit_<service>_<method>",
        "counter",
        "`status`",
        "Calls that a rate limit applies to, as `chancery_rate_limit_total`.",
    ),
    (
        "spire_server_rateLimit_<service>_<method>_elapsed_time",
        "summary",
        "`status`",
        "Time that these calls waited, in milliseconds.",
    ),
    (
        SIGNED_X509_SVID,
        "counter",
        "",
        "Signed X.509-SVIDs of agents, workloads and this server.",
    ),
    (
        SIGNED_X509_CA,
        "counter",
        "",
        "Signed CA certificates of downstream servers.",
    ),
    (SIGNED_JWT_SVID, "counter", "", "Signed JWT-SVIDs."),
    (
        STARTED,
        "gauge",
        "`version`, `trust_domain_id`",
        "1 while the server runs.",
    ),
    (
        UPTIME,
        "gauge",
        "",
        "Time since the server started, in milliseconds.",
    ),
    (ENTRIES, "gauge", "", "Registration entries."),
    (AGENTS, "gauge", "", "Attested agents."),
    (
        CA_EXPIRATION,
        "gauge",
        "`trust_domain_id`",
        "Expiry of the active X.509 authority, in Unix seconds.",
    ),
    (CA_TTL, "gauge", "`trust_domain_id`", "Seconds until then."),
    (
        CA_PREPARE,
        "counter",
        "`status`",
        "X.509 authorities created on this server.",
    ),
    (
        CA_PREPARE_TIME,
        "summary",
        "`status`",
        "Time to create them, in milliseconds.",
    ),
    (
        KEY_PREPARE,
        "counter",
        "`status`",
        "JWT authorities created on this server.",
    ),
    (
        KEY_PREPARE_TIME,
        "summary",
        "`status`",
        "Time to create them, in milliseconds.",
    ),
    (
        CA_ACTIVATE,
        "counter",
        "",
        "X.509 authorities that this server activated.",
    ),
    (
        KEY_ACTIVATE,
        "counter",
        "",
        "JWT authorities that this server activated.",
    ),
    (
        PRUNED,
        "counter",
        "",
        "Expired authorities that this server removed from the bundle.",
    ),
    (
        FETCH,
        "counter",
        "`status`, `trust_domain_id`",
        "Fetches of the bundle of another trust domain, on the leader; status `OK` or `Unknown`.",
    ),
    (
        FETCH_TIME,
        "summary",
        "`status`, `trust_domain_id`",
        "Their time in milliseconds.",
    ),
    (
        UPDATE,
        "counter",
        "`trust_domain_id`",
        "Fetches that changed the stored bundle.",
    ),
];

/// Names of the metrics of one method.
struct Names {
    rpc: String,
    rpc_elapsed: String,
    limit: String,
    limit_elapsed: String,
}

/// By gRPC path, for SPIRE's services that this server implements.
static METHODS: LazyLock<BTreeMap<&'static str, Names>> = LazyLock::new(|| {
    let methods = chancery_api::METHODS.iter().copied();
    methods
        .filter_map(|path| {
            let key = method_key(chancery_api::spire_method(path))?;
            let name = |what: &str, end: &str| format!("{PREFIX}{what}_{key}{end}");
            let names = Names {
                rpc: name("rpc", ""),
                rpc_elapsed: name("rpc", "_elapsed_time"),
                limit: name("rateLimit", ""),
                limit_elapsed: name("rateLimit", "_elapsed_time"),
            };
            Some((path, names))
        })
        .collect()
});

/// Value of SPIRE's label `host`, which all its metrics have.
static HOST: LazyLock<String> = LazyLock::new(|| {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
});

/// Service and method in SPIRE's notation; `None` for services that SPIRE does not have.
fn method_key(path: &str) -> Option<String> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let service = match service {
        "grpc.health.v1.Health" => "Health",
        "spire.api.server.logger.v1.Logger" => "Logger",
        other => other.strip_prefix("spire.api.server.")?,
    };
    let words: Vec<String> = service.split('.').chain([method]).map(snake).collect();
    Some(words.join("_"))
}

fn host() -> &'static str {
    HOST.as_str()
}

/// Number and times of calls with one status.
pub(super) struct Timed {
    count: Counter,
    milliseconds: Histogram,
}

impl Timed {
    fn of(count: &'static str, milliseconds: &'static str, status: &'static str) -> Self {
        Self {
            count: counter!(count, "status" => status, "host" => host()),
            milliseconds: histogram!(milliseconds, "status" => status, "host" => host()),
        }
    }

    /// Records a call.
    pub(super) fn record(&self, elapsed: Duration) {
        self.count.increment(1);
        self.milliseconds.record(elapsed.as_secs_f64() * 1_000.0);
    }
}

/// Metrics for calls of a method with this status; `None` for methods that SPIRE does not have.
pub(super) fn requests(method: &'static str, status: &'static str) -> Option<Timed> {
    let names = METHODS.get(method)?;
    Some(Timed::of(&names.rpc, &names.rpc_elapsed, status))
}

/// Records a call that a rate limit applies to.
pub(super) fn rate_limit(method: &'static str, status: &'static str, elapsed: Duration) {
    if let Some(names) = METHODS.get(method) {
        Timed::of(&names.limit, &names.limit_elapsed, status).record(elapsed);
    }
}

/// Counter of signatures of this kind.
pub(super) fn signed(kind: &'static str) -> Option<Counter> {
    let name = match kind {
        "x509" => SIGNED_X509_SVID,
        "x509_ca" => SIGNED_X509_CA,
        "jwt" => SIGNED_JWT_SVID,
        _ => return None,
    };
    Some(counter!(name, "host" => host()))
}

/// Records that the server runs, and since when.
pub fn running(version: &'static str, trust_domain: &str, uptime: Duration) {
    gauge!(STARTED, "version" => version, "trust_domain_id" => trust_domain.to_owned(), "host" => host())
        .set(1);
    gauge!(UPTIME, "host" => host()).set((uptime.as_secs_f64() * 1_000.0).floor());
}

/// Records the numbers of entries and agents.
pub fn held(entries: usize, agents: usize) {
    gauge!(ENTRIES, "host" => host()).set(super::approximate(entries as u64));
    gauge!(AGENTS, "host" => host()).set(super::approximate(agents as u64));
}

/// Records the expiry of the active X.509 authority; both times in Unix seconds.
#[allow(clippy::cast_precision_loss, reason = "seconds are below 2^53")]
pub fn authority(trust_domain: &str, expires_at: i64, now: i64) {
    gauge!(CA_EXPIRATION, "trust_domain_id" => trust_domain.to_owned(), "host" => host())
        .set(expires_at as f64);
    gauge!(CA_TTL, "trust_domain_id" => trust_domain.to_owned(), "host" => host())
        .set(expires_at.saturating_sub(now) as f64);
}

/// Records that this node created an authority, or failed to.
pub fn prepared(kind: &str, ok: bool, elapsed: Duration) {
    let (count, time) = match kind {
        "jwt" => (KEY_PREPARE, KEY_PREPARE_TIME),
        "x509" => (CA_PREPARE, CA_PREPARE_TIME),
        _ => return,
    };
    Timed::of(count, time, if ok { "OK" } else { "Unknown" }).record(elapsed);
}

/// Records that this node activated an authority.
pub fn activated(kind: &str) {
    let name = match kind {
        "jwt" => KEY_ACTIVATE,
        "x509" => CA_ACTIVATE,
        _ => return,
    };
    counter!(name, "host" => host()).increment(1);
}

/// Records that this node removed expired authorities from the bundle.
pub fn pruned(authorities: usize) {
    if authorities > 0 {
        counter!(PRUNED, "host" => host()).increment(authorities as u64);
    }
}

/// Records a fetch of the bundle of another trust domain. `has_changed` is `None` if it failed.
pub fn fetched_bundle(trust_domain: &str, has_changed: Option<bool>, elapsed: Duration) {
    let status = has_changed.map_or("Unknown", |_| "OK");
    let labels = [
        ("status", status.to_owned()),
        ("trust_domain_id", trust_domain.to_owned()),
        ("host", host().to_owned()),
    ];
    counter!(FETCH, &labels).increment(1);
    histogram!(FETCH_TIME, &labels).record(elapsed.as_secs_f64() * 1_000.0);
    if has_changed == Some(true) {
        counter!(UPDATE, "trust_domain_id" => trust_domain.to_owned(), "host" => host())
            .increment(1);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn method_key_returns_the_names_of_spire() {
        for (path, key) in [
            (
                "/spire.api.server.agent.v1.Agent/AttestAgent",
                "agent_v1_agent_attest_agent",
            ),
            (
                "/spire.api.server.svid.v1.SVID/BatchNewX509SVID",
                "svid_v1_svid_batch_new_x509svid",
            ),
            (
                "/spire.api.server.svid.v1.SVID/NewJWTSVID",
                "svid_v1_svid_new_jwtsvid",
            ),
            (
                "/spire.api.server.svid.v1.SVID/NewDownstreamX509CA",
                "svid_v1_svid_new_downstream_x509ca",
            ),
            (
                "/spire.api.server.bundle.v1.Bundle/PublishJWTAuthority",
                "bundle_v1_bundle_publish_jwt_authority",
            ),
            (
                "/spire.api.server.trustdomain.v1.TrustDomain/RefreshBundle",
                "trustdomain_v1_trust_domain_refresh_bundle",
            ),
            (
                "/spire.api.server.localauthority.v1.LocalAuthority/GetX509AuthorityState",
                "localauthority_v1_local_authority_get_x509_authority_state",
            ),
            (
                "/spire.api.server.debug.v1.Debug/GetInfo",
                "debug_v1_debug_get_info",
            ),
            (
                "/spire.api.server.logger.v1.Logger/GetLogger",
                "logger_get_logger",
            ),
            ("/grpc.health.v1.Health/Check", "health_check"),
        ] {
            assert_eq!(method_key(path).as_deref(), Some(key));
        }
        assert_eq!(method_key("/chancery.cluster.v1.Cluster/Status"), None);
        assert_eq!(method_key("unknown"), None);
    }

    #[test]
    fn method_names_are_unique_and_valid_for_prometheus() {
        let mut seen = BTreeSet::new();
        for (&path, names) in METHODS.iter() {
            let spire_path = chancery_api::spire_method(path);
            if spire_path != path {
                assert_eq!(names.rpc, METHODS[spire_path].rpc);
                continue;
            }
            for name in [
                &names.rpc,
                &names.rpc_elapsed,
                &names.limit,
                &names.limit_elapsed,
            ] {
                assert!(seen.insert(name), "{name}");
                assert!(
                    name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_'),
                    "{name}"
                );
            }
        }
        assert!(seen.len() > 4 * 60);
    }

    #[test]
    fn recorded_events_appear_under_the_names_of_spire() {
        let recorder = crate::recorder::builder().unwrap().build_recorder();
        let attest = "/spire.api.server.agent.v1.Agent/AttestAgent";
        let a_while = Duration::from_millis(3);
        metrics::with_local_recorder(&recorder, || {
            let attested = requests(attest, "OK").unwrap();
            attested.record(a_while);
            attested.record(a_while);
            assert!(requests("unknown", "Unimplemented").is_none());
            rate_limit(attest, "ResourceExhausted", a_while);
            for kind in ["x509", "x509", "x509_ca", "jwt", "server_key"] {
                if let Some(count) = signed(kind) {
                    count.increment(1);
                }
            }
            running("1.2.3", "example.org", Duration::from_micros(1_999));
            held(3, 2);
            authority("example.org", 1_000, 900);
            prepared("x509", true, a_while);
            prepared("jwt", false, a_while);
            activated("x509");
            activated("jwt");
            pruned(2);
            fetched_bundle("other.org", Some(true), Duration::from_millis(5));
        });
        let text = recorder.handle().render();
        let has = |start: &str, label: &str, end: &str| {
            text.lines()
                .any(|l| l.starts_with(start) && l.contains(label) && l.ends_with(end))
        };
        for (name, label, value) in [
            (
                "spire_server_rpc_agent_v1_agent_attest_agent{",
                "status=\"OK\"",
                " 2",
            ),
            (
                "spire_server_rpc_agent_v1_agent_attest_agent_elapsed_time_sum{",
                "status=\"OK\"",
                " 6",
            ),
            (
                "spire_server_rpc_agent_v1_agent_attest_agent_elapsed_time_count{",
                "host=\"",
                " 2",
            ),
            (
                "spire_server_rateLimit_agent_v1_agent_attest_agent{",
                "status=\"ResourceExhausted\"",
                " 1",
            ),
            ("spire_server_server_ca_sign_x509_svid{", "host=", " 2"),
            (
                "spire_server_ca_manager_x509_ca_prepare{",
                "status=\"OK\"",
                " 1",
            ),
            (
                "spire_server_ca_manager_jwt_key_prepare{",
                "status=\"Unknown\"",
                " 1",
            ),
            ("spire_server_ca_manager_x509_ca_activate{", "host=", " 1"),
            ("spire_server_manager_jwt_key_activate{", "host=", " 1"),
            ("spire_server_ca_manager_bundle_pruned{", "host=", " 2"),
            ("spire_server_server_ca_sign_x509_ca_svid{", "host=", " 1"),
            ("spire_server_server_ca_sign_jwt_svid{", "host=", " 1"),
            (
                "spire_server_started{",
                "trust_domain_id=\"example.org\"",
                " 1",
            ),
            ("spire_server_started{", "version=\"1.2.3\"", " 1"),
            ("spire_server_uptime_in_ms{", "host=", " 1"),
            (
                "spire_server_entry_entries_by_entryid_cache_count{",
                "host=",
                " 3",
            ),
            ("spire_server_node_agents_by_id_cache_count{", "host=", " 2"),
            (
                "spire_server_manager_x509_ca_rotate_expiration{",
                "trust_domain_id=",
                " 1000",
            ),
            (
                "spire_server_manager_x509_ca_rotate_ttl{",
                "trust_domain_id=",
                " 100",
            ),
        ] {
            assert!(has(name, label, value), "{name}{label}{value} in\n{text}");
        }
        assert!(!text.contains("unknown"), "{text}");
        // Quantiles, as SPIRE's timers have, not buckets.
        assert!(
            text.contains(
                "# TYPE spire_server_rpc_agent_v1_agent_attest_agent_elapsed_time summary"
            ),
            "{text}"
        );
    }
}
