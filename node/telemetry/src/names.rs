//! The one list of metrics. The recorder's help texts and the table in `docs/reference/telemetry.md` come
//! from it.
//!
//! Labels have few values, because they never come from requests.

use chancery_hsm::metered as signer;
use metrics::{Unit, describe_counter, describe_gauge, describe_histogram};

/// Version and commit.
pub const BUILD_INFO: &str = "chancery_build_info";
/// Finished calls.
pub const RPCS: &str = "chancery_rpc_total";
/// Time of a call.
pub const RPC_SECONDS: &str = "chancery_rpc_seconds";
/// Calls that a rate limit applies to.
pub const RATE_LIMIT: &str = "chancery_rate_limit_total";
/// Time that they waited.
pub const RATE_LIMIT_SECONDS: &str = "chancery_rate_limit_seconds";
/// Open connections.
pub const CONNECTIONS: &str = "chancery_connections";
/// Limit of connections.
pub const CONNECTIONS_MAX: &str = "chancery_connections_max";
/// Refused connections.
pub const CONNECTIONS_REFUSED: &str = "chancery_connections_refused_total";
/// TLS handshakes of listeners.
pub const TLS_HANDSHAKES: &str = "chancery_tls_handshakes_total";
/// Raft commands that this node proposed.
pub const PROPOSALS: &str = "chancery_proposals_total";
/// Time until a proposal is applied.
pub const PROPOSAL_SECONDS: &str = "chancery_proposal_seconds";
/// Time until a quorum confirms the state.
pub const QUORUM_ROUND_TRIP_SECONDS: &str = "chancery_quorum_round_trip_seconds";
/// Time of a synced write.
pub const FSYNC_SECONDS: &str = "chancery_fsync_seconds";
/// Age of the running write.
pub const OLDEST_WRITE_SECONDS: &str = "chancery_oldest_write_seconds";
/// Free disk space.
pub const DISK_FREE: &str = "chancery_disk_free_bytes";
/// Whether free disk space is too low for writes.
pub const DISK_SHORT: &str = "chancery_disk_short";
/// Time of the last backup.
pub const LAST_BACKUP_SECONDS: &str = "chancery_last_backup_timestamp_seconds";
/// Log entries that are committed but not applied.
pub const APPLY_LAG: &str = "chancery_apply_lag_entries";
/// Time since a quorum confirmed the state.
pub const FRESHNESS_SECONDS: &str = "chancery_freshness_seconds";
/// Changes of leader.
pub const LEADER_CHANGES: &str = "chancery_leader_changes_total";
/// Whether this node is the leader.
pub const LEADER: &str = "chancery_leader";
/// Members of the cluster.
pub const MEMBERS: &str = "chancery_members";
/// Members that respond.
pub const MEMBERS_REACHABLE: &str = "chancery_members_reachable";
/// Voters of the cluster.
pub const VOTERS: &str = "chancery_voters";
/// Voters that the cluster is to have.
pub const VOTERS_EXPECTED: &str = "chancery_voters_expected";
/// Voters that respond.
pub const VOTERS_REACHABLE: &str = "chancery_voters_reachable";
/// Servers that may fail now.
pub const FAILURE_TOLERANCE: &str = "chancery_failure_tolerance";
/// Hosts of the cluster.
pub const HOSTS: &str = "chancery_hosts";
/// Hosts whose agent has stopped or lost contact, without a power-off.
pub const HOSTS_SILENT: &str = "chancery_hosts_silent";
/// Hosts at this node that report a critical condition or a wrong clock.
pub const HOSTS_UNHEALTHY: &str = "chancery_hosts_unhealthy";
/// Time for which this node can issue without a quorum.
pub const OUTAGE_BUDGET_SECONDS: &str = "chancery_outage_budget_seconds";
/// The same for each cause.
pub const OUTAGE_PART_SECONDS: &str = "chancery_outage_part_seconds";
/// Difference between the voters' clocks and this node's.
pub const CLOCK_OFFSET_SECONDS: &str = "chancery_clock_offset_seconds";
/// Whether this node can issue SVIDs.
pub const READY: &str = "chancery_ready";
/// Whether this node has a condition.
pub const CONDITION: &str = "chancery_condition";
/// Signed certificates and tokens.
pub const SIGNATURES: &str = "chancery_signatures_total";
/// Time to sign a certificate or token.
pub const SIGNATURE_SECONDS: &str = "chancery_signature_seconds";
/// SVIDs that wait to be signed.
pub const SIGNING_WAITING: &str = "chancery_signing_waiting";
/// Calls refused because the queue for signatures is too long.
pub const SIGNING_REFUSED: &str = "chancery_signing_refused_total";

/// Identities of swarms that were minted or renewed.
pub const SWARM_IDENTITIES: &str = "chancery_swarm_identities_total";
/// Calls refused at a limit of a swarm.
pub const SWARM_REFUSED: &str = "chancery_swarm_refused_total";
/// Requests to the token endpoint.
pub const TOKEN_REQUESTS: &str = "chancery_token_requests_total";
/// Requests with the token of a platform.
pub const PLATFORM_REQUESTS: &str = "chancery_platform_requests_total";
/// Requests of Istio's proxies.
pub const ISTIO_REQUESTS: &str = "chancery_istio_requests_total";
/// Audit events.
pub const AUDIT_EVENTS: &str = "chancery_audit_events_total";
/// Disk space of an audit log.
pub const AUDIT_BYTES: &str = "chancery_audit_bytes";

/// Time until the active authority expires.
pub const AUTHORITY_SECONDS: &str = "chancery_authority_seconds";
/// Whether its rotation is overdue.
pub const AUTHORITY_OVERDUE: &str = "chancery_authority_overdue";
/// Holders of SVIDs of an old authority.
pub const OLD_AUTHORITY_HOLDERS: &str = "chancery_old_authority_holders";
/// Rows of the ledger of SVID holders.
pub const LEDGER_ROWS: &str = "chancery_ledger_rows";
/// Pairs of holder and authority that this node tracks.
pub const LEDGER_PAIRS: &str = "chancery_ledger_pairs";

/// Connected downstream clusters.
pub const CHILDREN_ATTACHED: &str = "chancery_children_attached";
/// JWT keys of downstream servers in the bundle.
pub const PUBLISHED_JWT_KEYS: &str = "chancery_published_jwt_keys";

/// Use of a department.
pub const DEPARTMENT_USED: &str = "chancery_department_used";
/// Quota of a department.
pub const DEPARTMENT_QUOTA: &str = "chancery_department_quota";
/// Whether a department is suspended.
pub const DEPARTMENT_SUSPENDED: &str = "chancery_department_suspended";
/// Signatures of a department.
pub const DEPARTMENT_SIGNATURES: &str = "chancery_department_signatures_total";
/// Health of a downstream cluster.
pub const CHILD_HEALTH: &str = "chancery_child_health";
/// Counts of a downstream cluster.
pub const CHILD_OBJECTS: &str = "chancery_child_objects";

/// Custom resources with an error.
pub const REGISTRAR_ERRORS: &str = "chancery_registrar_resource_errors";
/// Failed lists and watches of the registrar.
pub const REGISTRAR_WATCH_ERRORS: &str = "chancery_registrar_watch_errors_total";

/// Whether a plugin runs; set by `chancery-plugin`.
pub const PLUGIN_UP: &str = "chancery_plugin_up";
/// Failures of a plugin; counted by `chancery-plugin`.
pub const PLUGIN_RESTARTS: &str = "chancery_plugin_restarts_total";
/// Trust bundles sent to plugins.
pub const PLUGIN_PUBLICATIONS: &str = "chancery_plugin_publications_total";
/// CPU time of the process.
pub const PROCESS_CPU_SECONDS: &str = "process_cpu_seconds_total";
/// Its open file descriptors.
pub const PROCESS_OPEN_FDS: &str = "process_open_fds";
/// Limit of its open file descriptors.
pub const PROCESS_MAX_FDS: &str = "process_max_fds";
/// Its memory in RAM.
pub const PROCESS_RESIDENT_BYTES: &str = "process_resident_memory_bytes";
/// Its address space.
pub const PROCESS_VIRTUAL_BYTES: &str = "process_virtual_memory_bytes";
/// When it started.
pub const PROCESS_START_SECONDS: &str = "process_start_time_seconds";

/// Type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// The current value.
    Gauge,
    /// A distribution, in buckets.
    Histogram,
}

impl Kind {
    /// Its name in Prometheus.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// One metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Full name.
    pub name: &'static str,
    /// Type.
    pub kind: Kind,
    /// Unit of its values.
    pub unit: Unit,
    /// Labels, in the order of the documentation.
    pub labels: &'static [&'static str],
    /// Description.
    pub help: &'static str,
}

const fn counter(
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    Metric {
        name,
        kind: Kind::Counter,
        unit: Unit::Count,
        labels,
        help,
    }
}

const fn gauge(
    name: &'static str,
    unit: Unit,
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    Metric {
        name,
        kind: Kind::Gauge,
        unit,
        labels,
        help,
    }
}

const fn seconds(
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    Metric {
        name,
        kind: Kind::Histogram,
        unit: Unit::Seconds,
        labels,
        help,
    }
}

/// Every metric, in the order of the documentation.
pub const DECLARED: &[Metric] = &[
    gauge(
        BUILD_INFO,
        Unit::Count,
        &["version", "commit"],
        "Always 1; the labels have the version of the program and the commit that it was built from",
    ),
    counter(
        RPCS,
        &["method", "code"],
        "Finished calls on the agent port and the admin socket, by gRPC code",
    ),
    seconds(
        RPC_SECONDS,
        &["method", "code"],
        "Time from the headers of a call to the end of its response; for streams, their whole duration",
    ),
    counter(
        RATE_LIMIT,
        &["method", "code"],
        "Calls that a rate limit applies to: code OK or ResourceExhausted",
    ),
    seconds(
        RATE_LIMIT_SECONDS,
        &["method"],
        "Time that these calls waited for the rate limit",
    ),
    gauge(
        CONNECTIONS,
        Unit::Count,
        &["port"],
        "Open connections (port agent, peer, admin or istio)",
    ),
    gauge(
        CONNECTIONS_MAX,
        Unit::Count,
        &["port"],
        "Limit of connections (port agent or peer)",
    ),
    counter(
        CONNECTIONS_REFUSED,
        &["port", "reason"],
        "Refused connections (reason limit, descriptors, memory, evicted, timeout, left, stale, proxy, handshake, protocol or certificate)",
    ),
    counter(
        TLS_HANDSHAKES,
        &["port", "version", "group"],
        "TLS handshakes of listeners. The version is none if the client offered nothing that is allowed",
    ),
    counter(
        PROPOSALS,
        &["command", "result"],
        "Raft commands that this server proposed, by result",
    ),
    seconds(
        PROPOSAL_SECONDS,
        &["command"],
        "Time from a proposal until it is applied on this server, including forwarding and elections",
    ),
    seconds(
        QUORUM_ROUND_TRIP_SECONDS,
        &[],
        "Time until a quorum confirmed this server's state; failed attempts are not counted",
    ),
    seconds(
        FSYNC_SECONDS,
        &[],
        "Time of a synced write of the Raft log or vote",
    ),
    gauge(
        OLDEST_WRITE_SECONDS,
        Unit::Seconds,
        &[],
        "Age of the running write of the Raft log or vote; 0 if there is none",
    ),
    gauge(
        DISK_FREE,
        Unit::Bytes,
        &[],
        "Free disk space for the data directory",
    ),
    gauge(
        DISK_SHORT,
        Unit::Count,
        &[],
        "1 while this server refuses writes, because free space is below `storage.min_free_mib` plus a missing reserve file",
    ),
    gauge(
        LAST_BACKUP_SECONDS,
        Unit::Seconds,
        &[],
        "Time of the last complete backup from this server, in Unix seconds; 0 if there was none",
    ),
    gauge(
        APPLY_LAG,
        Unit::Count,
        &[],
        "Log entries that are committed but not yet applied on this server",
    ),
    gauge(
        FRESHNESS_SECONDS,
        Unit::Seconds,
        &[],
        "Time since a quorum last confirmed this server's state; infinite before the first confirmation",
    ),
    counter(
        LEADER_CHANGES,
        &[],
        "Leader changes that this server observed",
    ),
    gauge(
        LEADER,
        Unit::Count,
        &[],
        "1 while this server is the leader and a quorum answers it",
    ),
    gauge(
        MEMBERS,
        Unit::Count,
        &[],
        "Servers of the cluster, including this one",
    ),
    gauge(
        MEMBERS_REACHABLE,
        Unit::Count,
        &[],
        "Servers that responded within two seconds, including this server",
    ),
    gauge(
        VOTERS,
        Unit::Count,
        &[],
        "Voters of the cluster now. Writes need a majority of them",
    ),
    gauge(
        VOTERS_EXPECTED,
        Unit::Count,
        &[],
        "Voters that the cluster should have, according to its peer list or the last membership change",
    ),
    gauge(
        VOTERS_REACHABLE,
        Unit::Count,
        &[],
        "Voters that responded within two seconds, this server included if it votes",
    ),
    gauge(
        FAILURE_TOLERANCE,
        Unit::Count,
        &[],
        "Further servers that may fail now while the cluster keeps its quorum and a server that issues",
    ),
    gauge(
        HOSTS,
        Unit::Count,
        &[],
        "Hosts of the cluster, whether they run or not",
    ),
    gauge(
        HOSTS_SILENT,
        Unit::Count,
        &[],
        "Hosts of the cluster whose `chancery-agent` has stopped or lost contact, although they were not powered off",
    ),
    gauge(
        HOSTS_UNHEALTHY,
        Unit::Count,
        &[],
        "Hosts that report a critical condition or a wrong clock to this server",
    ),
    gauge(
        OUTAGE_BUDGET_SECONDS,
        Unit::Seconds,
        &[],
        "Time for which this server can issue X.509-SVIDs if it loses the quorum now (in mode `intermediate` also the HSM); 0 after that",
    ),
    gauge(
        OUTAGE_PART_SECONDS,
        Unit::Seconds,
        &["part"],
        "The same for each cause: `issuance.stale_issuance_limit` (freshness), and the expiry of the authority and server_svid (mode `direct`), of this server's intermediate CA (intermediate) or of the upstream CA's certificate (upstream); infinite if the cause does not apply",
    ),
    gauge(
        CLOCK_OFFSET_SECONDS,
        Unit::Seconds,
        &[],
        "How far the median clock of a majority of voters is ahead of this server's clock. Beyond 5 s this server does not lead, beyond 10 s it does not sign",
    ),
    gauge(
        READY,
        Unit::Count,
        &[],
        "1 while this server can issue SVIDs",
    ),
    gauge(
        CONDITION,
        Unit::Count,
        &["name", "severity"],
        "1 while this server has the condition with this name, otherwise 0",
    ),
    counter(
        SIGNATURES,
        &["kind", "authority", "backend", "result"],
        "Signed certificates and tokens (kind x509, x509_intermediate, x509_ca or jwt), by authority ID and result ok or error",
    ),
    seconds(
        SIGNATURE_SECONDS,
        &["kind", "backend"],
        "Time to sign a certificate or token, including waiting and verification",
    ),
    gauge(
        SIGNING_WAITING,
        Unit::Count,
        &["class"],
        "SVIDs that wait to be signed (class renewal, workload or attestation, in this order of priority)",
    ),
    counter(
        SIGNING_REFUSED,
        &["class"],
        "Calls refused at once, because their SVIDs would be signed after the deadline or the queue is full",
    ),
    counter(
        SWARM_IDENTITIES,
        &["swarm", "how"],
        "Identities of a swarm that this server has minted, renewed or extended, and grants that it has exchanged",
    ),
    counter(
        SWARM_REFUSED,
        &["swarm", "limit"],
        "Calls refused because a swarm would exceed its limit (live or rate)",
    ),
    counter(
        TOKEN_REQUESTS,
        &["result"],
        "Requests to the token endpoint (result ok, or the OAuth error)",
    ),
    counter(
        PLATFORM_REQUESTS,
        &["platform", "result"],
        "Requests of CI jobs and functions for SVIDs (result ok, or the error; platform empty if it is unknown)",
    ),
    counter(
        ISTIO_REQUESTS,
        &["cluster", "result"],
        "Requests of Istio's proxies for certificates (result is the gRPC code; cluster is the registrar, empty if it is unknown)",
    ),
    counter(
        AUDIT_EVENTS,
        &["log", "result"],
        "Audit events that were written, lost, or suppressed by the rate limit of refusals",
    ),
    gauge(
        AUDIT_BYTES,
        Unit::Bytes,
        &["log"],
        "Disk space of an audit log",
    ),
    gauge(
        AUTHORITY_SECONDS,
        Unit::Seconds,
        &["kind"],
        "Time until the active authority of this server expires (kind x509, jwt, wit, wag or access); 0 if there is none",
    ),
    gauge(
        AUTHORITY_OVERDUE,
        Unit::Count,
        &["kind"],
        "1 while the rotation of this authority is overdue. The leader reports shared authorities, each server its own",
    ),
    gauge(
        OLD_AUTHORITY_HOLDERS,
        Unit::Count,
        &["kind"],
        "Agents and servers that still have SVIDs of an old authority; for several, the largest number. Updated every minute",
    ),
    gauge(
        LEDGER_ROWS,
        Unit::Count,
        &[],
        "Rows of the ledger of SVID holders, at most 250,000. Updated every minute",
    ),
    gauge(
        LEDGER_PAIRS,
        Unit::Count,
        &[],
        "Pairs of holder and authority whose SVIDs this server tracks. Updated every minute",
    ),
    gauge(
        REGISTRAR_ERRORS,
        Unit::Count,
        &["cluster"],
        "Custom resources of Kubernetes with an error in their status. Only the leader updates it",
    ),
    counter(
        REGISTRAR_WATCH_ERRORS,
        &["cluster"],
        "Failed attempts of the registrar to list or watch objects of Kubernetes",
    ),
    gauge(
        DEPARTMENT_USED,
        Unit::Count,
        &["department", "resource"],
        "What a department uses: `entries`, `agents` with unused join tokens, and `signatures_per_second` on this server",
    ),
    gauge(
        DEPARTMENT_QUOTA,
        Unit::Count,
        &["department", "resource"],
        "Quota of a department for the same resources",
    ),
    gauge(
        DEPARTMENT_SUSPENDED,
        Unit::Count,
        &["department"],
        "1 while a department is suspended",
    ),
    counter(
        DEPARTMENT_SIGNATURES,
        &["department", "result"],
        "Signatures that a department's quota has `allowed` or `refused` on this server",
    ),
    gauge(
        CHILD_HEALTH,
        Unit::Count,
        &["cluster_id", "name", "department"],
        "Health of a downstream cluster on any level: 0 healthy, 1 warning, 2 critical, 3 unknown",
    ),
    gauge(
        CHILD_OBJECTS,
        Unit::Count,
        &["cluster_id", "name", "department", "kind"],
        "The `nodes`, `ready_nodes`, `entries`, `agents` and `conditions` that a downstream cluster reported",
    ),
    gauge(
        CHILDREN_ATTACHED,
        Unit::Count,
        &[],
        "Open streams of downstream clusters at this server, one for each cluster",
    ),
    gauge(
        PUBLISHED_JWT_KEYS,
        Unit::Count,
        &[],
        "JWT keys of downstream clusters and servers in the trust bundle",
    ),
    counter(
        signer::CALLS,
        &["backend", "operation", "result"],
        "Calls to the key backend, by result ok or the kind of error",
    ),
    seconds(
        signer::SECONDS,
        &["backend", "operation"],
        "Time of these calls, including the wait for a session",
    ),
    gauge(
        signer::SESSIONS_FREE,
        Unit::Count,
        &["backend"],
        "Idle HSM sessions",
    ),
    gauge(
        signer::USABLE,
        Unit::Count,
        &["backend"],
        "1 while the key backend can be used",
    ),
    gauge(
        PLUGIN_UP,
        Unit::Count,
        &["type", "name"],
        "1 while an external plugin runs",
    ),
    counter(
        PLUGIN_RESTARTS,
        &["type", "name"],
        "Restarts of a plugin that crashed, hung, responded invalidly or did not start",
    ),
    counter(
        PLUGIN_PUBLICATIONS,
        &["name", "result"],
        "Trust bundles that the leader sent to Notifier and BundlePublisher plugins",
    ),
    counter(
        PROCESS_CPU_SECONDS,
        &[],
        "User and system CPU time of the process, in seconds",
    ),
    gauge(
        PROCESS_OPEN_FDS,
        Unit::Count,
        &[],
        "Open file descriptors of the process",
    ),
    gauge(
        PROCESS_MAX_FDS,
        Unit::Count,
        &[],
        "Limit of open file descriptors",
    ),
    gauge(
        PROCESS_RESIDENT_BYTES,
        Unit::Bytes,
        &[],
        "Memory of the process in RAM",
    ),
    gauge(
        PROCESS_VIRTUAL_BYTES,
        Unit::Bytes,
        &[],
        "Size of the address space of the process",
    ),
    gauge(
        PROCESS_START_SECONDS,
        Unit::Seconds,
        &[],
        "Time when the process started, in Unix seconds",
    ),
];

/// Registers the descriptions with the installed recorder.
pub(super) fn describe() {
    for metric in DECLARED {
        match metric.kind {
            Kind::Counter => describe_counter!(metric.name, metric.unit, metric.help),
            Kind::Gauge => describe_gauge!(metric.name, metric.unit, metric.help),
            Kind::Histogram => describe_histogram!(metric.name, metric.unit, metric.help),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_names_follow_the_rules_of_prometheus() {
        for metric in DECLARED {
            let name = metric.name;
            // All Prometheus clients export metrics with the prefix `process_`.
            let is_ours = name.starts_with("chancery_") || name.starts_with("process_");
            assert!(is_ours, "{name}");
            assert!(
                name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'),
                "{name}"
            );
            assert_eq!(
                name.ends_with("_total"),
                metric.kind == Kind::Counter,
                "{name}"
            );
            assert_eq!(
                name.ends_with("_seconds"),
                metric.unit == Unit::Seconds,
                "{name}"
            );
        }
    }

    #[test]
    fn declared_names_are_unique() {
        for (at, metric) in DECLARED.iter().enumerate() {
            assert!(
                DECLARED[..at].iter().all(|other| other.name != metric.name),
                "{}",
                metric.name
            );
        }
    }
}
