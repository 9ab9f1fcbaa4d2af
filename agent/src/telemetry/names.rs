//! The agent's own metrics.

/// Type of a metric.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

macro_rules! declare {
    ($($constant:ident: $kind:ident $name:literal $labels:literal $help:literal;)*) => {
        $(pub(crate) const $constant: &str = concat!("chancery_agent_", $name);)*
        /// Name, type, labels and meaning.
        pub(super) const DECLARED: &[(&str, Kind, &str, &str)] =
            &[$(($constant, Kind::$kind, $labels, $help)),*];
    };
}

declare! {
    BUILD_INFO: Gauge "build_info" "version" "Always 1.";
    CONDITION: Gauge "condition" "name" "1 while the agent has the condition with this name, otherwise 0.";
    RPC: Counter "rpc_total" "method code" "Finished calls to the agent. A stream that its client ends is OK.";
    RPC_SECONDS: Histogram "rpc_seconds" "method" "Time until a response or stream begins.";
    RPC_OPEN: Gauge "rpc_open" "api" "Open calls and streams.";
    RATE_LIMITED: Counter "rate_limited_total" "method" "Calls that a rate limit refused.";
    TLS_HANDSHAKES: Counter "tls_handshakes_total" "port version group" "TLS handshakes of listeners. The version is none if the client offered nothing that is allowed.";
    SDS_REJECTIONS: Counter "sds_rejections_total" "" "Responses that Envoy rejected (NACK).";
    ATTESTATIONS: Counter "workload_attestations_total" "attestor result" "Calls of each workload attestor.";
    ATTESTATION_SECONDS: Histogram "workload_attestation_seconds" "attestor" "Their time.";
    SERVER_CALLS: Counter "server_calls_total" "call code" "Calls to the cluster: sync of entries, sign X.509-SVIDs, sign_wit for WIT-SVIDs, renew the agent's SVID, open the stream of revocations.";
    LAST_SYNC: Gauge "last_sync_timestamp_seconds" "" "Time until which the entries are known to be current.";
    OWN_EXPIRY: Gauge "svid_expiry_timestamp_seconds" "" "Expiry of the agent's own SVID.";
    ENTRIES: Gauge "entries" "" "Registration entries of this agent.";
    SVIDS: Gauge "cached_svids" "type" "Cached SVIDs: x509, jwt, wit, or store for those of SVID stores.";
    MISSING: Gauge "missing_svids" "" "Identities of workloads that have no valid SVID, because no server signs one.";
    REVOCATIONS: Gauge "revocations" "" "Known revocations of swarms that have not ended.";
    REVOCATIONS_UP: Gauge "revocations_stream_up" "" "Whether a node sends revocations now.";
    STORE_OPERATIONS: Counter "svid_store_operations_total" "store operation result" "Writes to and deletions from SVID stores.";
    STORE_PROBLEMS: Gauge "svid_store_problems" "store" "Secrets that are not current because a request failed or their entry is invalid.";
    PLUGIN_UP: Gauge "plugin_up" "type name" "Whether an external plugin runs.";
    PLUGIN_RESTARTS: Counter "plugin_restarts_total" "type name" "Failures after which an external plugin was restarted.";
}

/// The table of the manual, in Markdown.
pub(crate) fn table() -> String {
    let rows = DECLARED.iter().map(|(name, kind, labels, help)| {
        let kind = format!("{kind:?}").to_lowercase();
        let labels = Vec::from_iter(labels.split_whitespace().map(|label| format!("`{label}`")));
        format!("| `{name}` | {kind} | {} | {help} |", labels.join(", "))
    });
    chancery_cli::table(&["metric", "type", "labels", "meaning"], rows)
}
