//! Metrics and the log.
//!
//! Names, units and labels of metrics are declared in [`names::DECLARED`], from which the
//! documentation comes. Other crates call functions that record an event. Recording never fails or
//! blocks, and does nothing before [`install`]. Metrics that SPIRE has too are also recorded under
//! its names ([`spire`]).

pub mod activity;
mod audit_tap;
mod calls;
pub mod departments;
mod levels;
mod lines;
mod logging;
pub mod names;
mod process;
mod recorder;
mod signature_counts;
mod signatures;
pub mod spire;
mod store;
#[cfg(test)]
mod testing;
mod text;

use std::sync::atomic::Ordering;
use std::time::Duration;

use chancery_conditions::catalogue;
use metrics::{counter, gauge, histogram};
use tonic::Code;

pub use metrics_exporter_prometheus::PrometheusHandle;

pub use audit_tap::{AUDIT_COPY, AUDIT_TARGET, AuditTap};
pub use calls::Calls;
pub use levels::{LogLevel, LogLevels};
pub use lines::{deferred, together};
pub use logging::{LogFormat, LoggingError, logging, rfc3339};
pub use recorder::{InstallError, install};
pub use signatures::{Signatures, signature};
pub use store::MeteredStore;

/// The page of `/metrics`.
pub fn page(metrics: &PrometheusHandle) -> String {
    let mut page = metrics.render();
    signature_counts::write(&mut page);
    process::write(&mut page);
    page
}

/// Records the program's version, and the commit that it was built from.
pub fn build_info(version: &'static str, commit: Option<&'static str>) {
    let commit = commit.unwrap_or("unknown");
    gauge!(names::BUILD_INFO, "version" => version, "commit" => commit).set(1);
}

/// The gauges of all kinds of conditions.
#[derive(Default)]
pub struct ConditionGauges {
    /// The kinds at the last update.
    listed: Option<Vec<&'static str>>,
}

impl ConditionGauges {
    /// Sets them from the list of this process, if that has changed.
    pub fn update(&mut self) {
        let current = chancery_conditions::current();
        let listed = Vec::from_iter(current.iter().map(|found| found.kind.name));
        if self.listed.as_ref() == Some(&listed) {
            return;
        }
        for kind in catalogue::of_server() {
            let is_listed = listed.contains(&kind.name);
            gauge!(names::CONDITION, "name" => kind.name, "severity" => kind.severity.as_str())
                .set(u8::from(is_listed));
        }
        self.listed = Some(listed);
    }
}

/// Records a call that was accepted or refused by its rate limit after `waited`.
pub fn rate_limit(method: &'static str, code: Code, waited: Duration) {
    if code != Code::Ok || waited >= Duration::from_millis(1) {
        activity::RATE_LIMITED.fetch_add(1, Ordering::Relaxed);
    }
    let code = code_name(code);
    counter!(names::RATE_LIMIT, "method" => method, "code" => code).increment(1);
    histogram!(names::RATE_LIMIT_SECONDS, "method" => method).record(waited);
    spire::rate_limit(method, code, waited);
}

/// Records a proposed command and its result.
pub fn proposal(command: &'static str, result: &'static str, elapsed: Duration) {
    counter!(names::PROPOSALS, "command" => command, "result" => result).increment(1);
    histogram!(names::PROPOSAL_SECONDS, "command" => command).record(elapsed);
}

/// Records that a quorum confirmed this node's state.
pub fn quorum_round_trip(elapsed: Duration) {
    histogram!(names::QUORUM_ROUND_TRIP_SECONDS).record(elapsed);
}

/// Records that the trust bundle was sent to a plugin.
pub fn plugin_publication(name: &str, is_ok: bool) {
    let result = if is_ok { "ok" } else { "error" };
    counter!(names::PLUGIN_PUBLICATIONS, "name" => name.to_owned(), "result" => result)
        .increment(1);
}

/// Records a synced write.
pub fn fsync(elapsed: Duration) {
    histogram!(names::FSYNC_SECONDS).record(elapsed);
}

/// Records that `svids` of `class` begin or stop to wait for their signatures.
pub fn signing_waits(class: &'static str, svids: usize, begins: bool) {
    activity::SIGNING_WAITS.fetch_add(begins.into(), Ordering::Relaxed);
    let svids = approximate(svids as u64);
    gauge!(names::SIGNING_WAITING, "class" => class).increment(if begins { svids } else { -svids });
}

/// Records a call that was refused because the queue for signatures is too long.
pub fn signing_refused(class: &'static str) {
    counter!(names::SIGNING_REFUSED, "class" => class).increment(1);
}

/// Counts identities of a swarm; `how` is `minted`, `renewed`, `extended` or `exchanged`.
pub fn swarm_identities(swarm: &str, how: &'static str, count: u64) {
    counter!(names::SWARM_IDENTITIES, "swarm" => swarm.to_owned(), "how" => how).increment(count);
}

/// Counts a call that was refused at a limit of a swarm, `live` or `rate`.
pub fn swarm_refused(swarm: &str, limit: &'static str) {
    counter!(names::SWARM_REFUSED, "swarm" => swarm.to_owned(), "limit" => limit).increment(1);
}

/// Counts a request to the token endpoint; `result` is `ok` or the OAuth error.
pub fn token_request(result: &'static str) {
    counter!(names::TOKEN_REQUESTS, "result" => result).increment(1);
}

/// Counts a request with the token of a platform; `result` is `ok` or the error.
pub fn platform_request(platform: &str, result: &'static str) {
    counter!(names::PLATFORM_REQUESTS, "platform" => platform.to_owned(), "result" => result)
        .increment(1);
}

/// Counts a request of an Istio proxy; `result` is the name of its gRPC code.
pub fn istio_request(cluster: &str, result: &'static str) {
    counter!(names::ISTIO_REQUESTS, "cluster" => cluster.to_owned(), "result" => result)
        .increment(1);
}

/// Counts events of an audit log that were `written`, `lost` or `suppressed` by the rate limit.
pub fn audit_events(log: &'static str, result: &'static str, count: u64) {
    counter!(names::AUDIT_EVENTS, "log" => log, "result" => result).increment(count);
}

/// Sets the disk space of an audit log.
pub fn audit_bytes(log: &'static str, bytes: u64) {
    gauge!(names::AUDIT_BYTES, "log" => log).set(approximate(bytes));
}

/// Sets the number of log entries that are committed but not applied.
pub fn apply_lag(log_entries: u64) {
    gauge!(names::APPLY_LAG).set(approximate(log_entries));
}

/// Sets the time since a quorum confirmed the state; `None` if none has. The gauge is infinite
/// then, so that an alert needs no second condition.
pub fn freshness(age: Option<Duration>) {
    gauge!(names::FRESHNESS_SECONDS).set(age.map_or(f64::INFINITY, |age| age.as_secs_f64()));
}

/// Sets the age of the running write; zero if there is none.
pub fn oldest_write(age: Duration) {
    gauge!(names::OLDEST_WRITE_SECONDS).set(age.as_secs_f64());
}

/// Sets the free disk space, and whether it is too low for writes.
pub fn disk(free_bytes: u64, short: bool) {
    // Exact up to 2^53 bytes, which is 8 PiB.
    gauge!(names::DISK_FREE).set(free_bytes as f64);
    gauge!(names::DISK_SHORT).set(if short { 1.0 } else { 0.0 });
}

/// Sets the time of the last backup, in Unix seconds; 0 if there was none.
pub fn last_backup(unix_s: u64) {
    gauge!(names::LAST_BACKUP_SECONDS).set(approximate(unix_s));
}

/// Sets the time until the active authority of `kind` (`x509` or `jwt`) expires, 0 if there is
/// none, and whether its rotation is overdue.
pub fn authority(kind: &'static str, seconds_left: i64, overdue: bool) {
    let left = approximate(u64::try_from(seconds_left).unwrap_or(0));
    gauge!(names::AUTHORITY_SECONDS, "kind" => kind).set(left);
    gauge!(names::AUTHORITY_OVERDUE, "kind" => kind).set(u8::from(overdue));
}

/// Sets the size of the ledger of SVID holders, and the number of pairs that this node tracks.
pub fn ledger(rows: usize, pairs: usize) {
    gauge!(names::LEDGER_ROWS).set(approximate(rows as u64));
    gauge!(names::LEDGER_PAIRS).set(approximate(pairs as u64));
}

/// Sets the number of holders of SVIDs of an old authority of `kind`.
pub fn old_authority_holders(kind: &'static str, holders: u64) {
    gauge!(names::OLD_AUTHORITY_HOLDERS, "kind" => kind).set(approximate(holders));
}

/// Sets the number of open streams of downstream clusters.
pub fn children_attached(streams: usize) {
    gauge!(names::CHILDREN_ATTACHED).set(approximate(streams as u64));
}

/// Sets the number of custom resources with an error in a Kubernetes cluster.
pub fn registrar_errors(cluster: &str, resources: usize) {
    gauge!(names::REGISTRAR_ERRORS, "cluster" => cluster.to_owned())
        .set(approximate(resources as u64));
}

/// Counts a failed list or watch of the registrar.
pub fn registrar_watch_failed(cluster: &str) {
    counter!(names::REGISTRAR_WATCH_ERRORS, "cluster" => cluster.to_owned()).increment(1);
}

/// Sets the number of JWT keys of downstream servers in the bundle.
pub fn published_jwt_keys(keys: usize) {
    gauge!(names::PUBLISHED_JWT_KEYS).set(approximate(keys as u64));
}

/// Records a change of leader.
pub fn leader_change() {
    counter!(names::LEADER_CHANGES).increment(1);
}

/// Sets whether this node is the leader.
pub fn leader(is_leader: bool) {
    gauge!(names::LEADER).set(u8::from(is_leader));
}

/// Sets the numbers of reachable and of all members, both including this node.
pub fn members(reachable: usize, total: usize) {
    gauge!(names::MEMBERS_REACHABLE).set(approximate(reachable as u64));
    gauge!(names::MEMBERS).set(approximate(total as u64));
}

/// Numbers of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voters {
    /// In Raft's membership.
    pub now: usize,
    /// That the cluster is to have.
    pub expected: usize,
    /// That respond.
    pub reachable: usize,
}

/// Sets the numbers of voters.
pub fn voters(voters: Voters) {
    gauge!(names::VOTERS).set(approximate(voters.now as u64));
    gauge!(names::VOTERS_EXPECTED).set(approximate(voters.expected as u64));
    gauge!(names::VOTERS_REACHABLE).set(approximate(voters.reachable as u64));
}

/// Sets how many more servers may fail.
pub fn failure_tolerance(servers: u32) {
    gauge!(names::FAILURE_TOLERANCE).set(servers);
}

/// Sets the number of the cluster's hosts, and of those that are silent.
pub fn hosts(all: usize, silent: usize) {
    gauge!(names::HOSTS).set(approximate(all as u64));
    gauge!(names::HOSTS_SILENT).set(approximate(silent as u64));
}

/// Sets the number of hosts that report a critical condition or a wrong clock to this node.
pub fn unhealthy_hosts(count: usize) {
    gauge!(names::HOSTS_UNHEALTHY).set(approximate(count as u64));
}

/// Sets the time for which this node can issue without the others, by cause, the earliest first.
pub fn outage_budget(parts: &[(&'static str, Duration)]) {
    let budget = parts.first().map_or(Duration::ZERO, |(_, left)| *left);
    gauge!(names::OUTAGE_BUDGET_SECONDS).set(budget.as_secs_f64());
    for part in OUTAGE_PARTS {
        let found = parts.iter().find(|(name, _)| name == part);
        let left = found.map_or(f64::INFINITY, |(_, left)| left.as_secs_f64());
        gauge!(names::OUTAGE_PART_SECONDS, "part" => *part).set(left);
    }
}

/// Causes that can end issuance. The gauge of one that does not apply is infinite.
const OUTAGE_PARTS: &[&str] = &[
    "freshness",
    "authority",
    "server_svid",
    "intermediate",
    "upstream",
];

/// Sets the difference between the voters' clocks and this node's.
pub fn clock_offset(offset_ms: i64) {
    #[allow(clippy::cast_precision_loss, reason = "a gauge")]
    gauge!(names::CLOCK_OFFSET_SECONDS).set(offset_ms as f64 / 1000.0);
}

/// Sets whether this node can issue SVIDs.
pub fn ready(is_ready: bool) {
    gauge!(names::READY).set(u8::from(is_ready));
}

/// The name of a gRPC code in SPIRE's metrics and logs.
pub fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

/// Converts to a gauge value, which is exact up to 2^53.
#[allow(clippy::cast_precision_loss, reason = "see above")]
fn approximate(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::names::{CONNECTIONS, CONNECTIONS_REFUSED, DECLARED};

    /// Label names by metric, as rendered.
    fn rendered(text: &str) -> BTreeMap<String, BTreeSet<String>> {
        let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for line in text
            .lines()
            .filter(|l| !l.is_empty() && !l.starts_with('#'))
        {
            let (series, _) = line.rsplit_once(' ').unwrap();
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let name = ["_bucket", "_sum", "_count"]
                .iter()
                .fold(name, |n, s| n.strip_suffix(s).unwrap_or(n));
            let labels = labels
                .trim_end_matches('}')
                .split(',')
                .filter_map(|l| l.split_once('='));
            let labels = labels.map(|(l, _)| l.to_owned()).filter(|l| l != "le");
            found.entry(name.to_owned()).or_default().extend(labels);
        }
        found
    }

    #[test]
    fn recorded_metrics_are_the_declared_ones() {
        let recorder = recorder::builder().unwrap().build_recorder();
        let a_while = Duration::from_millis(3);
        metrics::with_local_recorder(&recorder, || {
            names::describe();
            build_info("1.2.3", None);
            Calls::default().ended("/a.B/C", Code::Ok, a_while);
            rate_limit("/a.B/C", Code::Ok, a_while);
            proposal("ban", "applied", a_while);
            quorum_round_trip(a_while);
            fsync(a_while);
            oldest_write(a_while);
            disk(1 << 30, true);
            last_backup(1_700_000_000);
            signature("x509", "a1b2", "memory", true, a_while);
            signing_waits("renewal", 1, true);
            signing_refused("renewal");
            swarm_identities("research", "minted", 2);
            swarm_refused("research", "rate");
            audit_events("admin", "written", 1);
            audit_bytes("admin", 4096);
            apply_lag(3);
            freshness(None);
            leader_change();
            leader(true);
            members(2, 3);
            voters(Voters {
                now: 3,
                expected: 3,
                reachable: 2,
            });
            outage_budget(&[("freshness", a_while)]);
            clock_offset(-3);
            ready(true);
            ConditionGauges::default().update();
            authority("x509", 60, false);
            ledger(1, 1);
            old_authority_holders("x509", 1);
            children_attached(1);
            departments::department_signatures("a", 1, true);
            departments::department("a", None);
            departments::child(&Default::default(), None);
            registrar_errors("a", 1);
            registrar_watch_failed("a");
            plugin_publication("a", true);
            published_jwt_keys(1);
            token_request("ok");
            platform_request("a", "ok");
            istio_request("a", "OK");
            failure_tolerance(1);
            hosts(2, 1);
            unhealthy_hosts(1);
        });
        let text = page(&recorder.handle());
        // The transport, the plugins and the signer record these themselves.
        let elsewhere = |name: &str| {
            [
                CONNECTIONS,
                CONNECTIONS_REFUSED,
                names::CONNECTIONS_MAX,
                names::TLS_HANDSHAKES,
                names::PLUGIN_UP,
                names::PLUGIN_RESTARTS,
            ]
            .contains(&name)
                || name.starts_with("chancery_signer_")
        };
        let declared: BTreeMap<_, BTreeSet<_>> = DECLARED
            .iter()
            .filter(|metric| !elsewhere(metric.name))
            .map(|metric| {
                (
                    metric.name.to_owned(),
                    metric.labels.iter().map(|l| (*l).to_owned()).collect(),
                )
            })
            .collect();
        let mut found = rendered(&text);
        found.retain(|name, _| !name.starts_with(spire::PREFIX));
        assert_eq!(found, declared, "{text}");
        for metric in DECLARED.iter().filter(|metric| !elsewhere(metric.name)) {
            assert!(
                text.contains(&format!(
                    "# TYPE {} {}\n",
                    metric.name,
                    metric.kind.as_str()
                )),
                "{text}"
            );
            assert!(text.contains(&format!("# HELP {} ", metric.name)), "{text}");
        }
    }

    #[test]
    fn build_info_without_commit_is_labelled_unknown() {
        let recorder = recorder::builder().unwrap().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            build_info("1.2.3", None);
            build_info("1.2.4", Some("abcdef0"));
        });
        let text = recorder.handle().render();
        for series in [
            "chancery_build_info{version=\"1.2.3\",commit=\"unknown\"} 1\n",
            "chancery_build_info{version=\"1.2.4\",commit=\"abcdef0\"} 1\n",
        ] {
            assert!(text.contains(series), "{series} in\n{text}");
        }
    }

    #[test]
    fn freshness_without_confirmation_is_infinite() {
        let recorder = recorder::builder().unwrap().build_recorder();
        metrics::with_local_recorder(&recorder, || freshness(None));
        assert!(
            recorder
                .handle()
                .render()
                .contains("chancery_freshness_seconds inf")
        );
        metrics::with_local_recorder(&recorder, || freshness(Some(Duration::from_millis(250))));
        assert!(
            recorder
                .handle()
                .render()
                .contains("chancery_freshness_seconds 0.25")
        );
    }

    #[test]
    fn code_name_returns_the_names_of_spire() {
        assert_eq!(code_name(Code::Ok), "OK");
        assert_eq!(code_name(Code::Cancelled), "Canceled");
        let names: BTreeSet<_> = (0..17).map(|n| code_name(Code::from_i32(n))).collect();
        assert_eq!(names.len(), 17);
    }
}
