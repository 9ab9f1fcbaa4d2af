//! Metrics and health checks.
//!
//! | module | what it does |
//! | --- | --- |
//! | `names` | declares the agent's own metrics |
//! | `spire` | records metrics under SPIRE's names |
//! | `calls` | counts the calls that the agent serves |
//! | `endpoints` | serves metrics and health over HTTP |
//! | `svids` | the SVIDs for metrics over TLS |
//!
//! Recording never fails or blocks, and does nothing unless `metrics.address` is set.

mod calls;
mod endpoints;
pub(crate) mod names;
mod spire;
mod svids;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metrics::{counter, gauge, histogram};
use tonic::Code;

pub(crate) use calls::Call;
pub(crate) use endpoints::{Endpoints, TelemetrySettings};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

/// A call of the agent to the cluster.
#[derive(Clone, Copy)]
pub(crate) enum ServerCall {
    /// Opens the stream of entries, or polls them.
    Sync,
    /// Requests X.509-SVIDs.
    Sign,
    /// Renews the agent's SVID.
    Renew,
    /// Requests WIT-SVIDs.
    SignWit,
    /// Opens the stream of revocations.
    Revocations,
}

impl ServerCall {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Sign => "sign",
            Self::Renew => "renew",
            Self::SignWit => "sign_wit",
            Self::Revocations => "revocations",
        }
    }
}

pub(crate) fn server_call(call: ServerCall, code: Code, elapsed: Duration) {
    let spire_name = match call {
        ServerCall::Sync => Some("manager_sync_fetch_entries_updates"),
        ServerCall::Sign => Some("manager_sync_fetch_svids_updates"),
        ServerCall::Renew => Some("agent_svid_rotate"),
        ServerCall::SignWit | ServerCall::Revocations => None,
    };
    counter!(names::SERVER_CALLS, "call" => call.name(), "code" => code_name(code)).increment(1);
    if let Some(spire_name) = spire_name {
        spire::timed(spire_name, None, code, elapsed);
    }
}

/// Records a workload attestation with its number of selectors; `None` if it failed.
pub(crate) fn attestation(selectors: Option<usize>, elapsed: Duration) {
    if !is_enabled() {
        return;
    }
    let code = code_of(selectors.is_some());
    spire::timed("workload_api_workload_attestation", None, code, elapsed);
    if let Some(count) = selectors {
        spire::sample("workload_api_discovered_selectors", &[], count as f64);
    }
}

/// Records the part of one attestor.
pub(crate) fn attestor(name: &'static str, is_ok: bool, elapsed: Duration) {
    if !is_enabled() {
        return;
    }
    counter!(names::ATTESTATIONS, "attestor" => name, "result" => result(is_ok)).increment(1);
    histogram!(names::ATTESTATION_SECONDS, "attestor" => name).record(elapsed);
    let label = Some(("attestor", name));
    spire::timed(
        "workload_api_workload_attestor",
        label,
        code_of(is_ok),
        elapsed,
    );
}

pub(crate) fn rate_limited(method: &'static str) {
    counter!(names::RATE_LIMITED, "method" => method).increment(1);
    spire::count("workload_api_rate_limit_exceeded", &[("method", method)]);
}

pub(crate) fn sds_rejected() {
    counter!(names::SDS_REJECTIONS).increment(1);
}

pub(crate) fn store_operation(store: &'static str, operation: &'static str, is_ok: bool) {
    let labels = [
        ("store", store),
        ("operation", operation),
        ("result", result(is_ok)),
    ];
    counter!(names::STORE_OPERATIONS, &labels).increment(1);
}

pub(crate) fn store_problems(store: &'static str, count: usize) {
    gauge!(names::STORE_PROBLEMS, "store" => store).set(count as f64);
}

fn result(is_ok: bool) -> &'static str {
    if is_ok { "ok" } else { "error" }
}

fn code_of(is_ok: bool) -> Code {
    if is_ok { Code::Ok } else { Code::Unknown }
}

/// The name of a code in Go's gRPC library.
fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".into(),
        Code::Cancelled => "Canceled".into(),
        code => format!("{code:?}"),
    }
}
