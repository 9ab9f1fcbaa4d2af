//! Requests the WIT-SVIDs that are missing or due.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_conditions::catalogue::agent::CLUSTER_CALL_FAILING;
use chancery_identity::bundle::Bundle;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tonic::{Code, Status};

use super::cache::WitSvids;
use super::svid::{self, Signed, WitSvid};
use crate::acceptance::Requester;
use crate::entry::Entry;
use crate::refusals::{code_for_streams, is_definite};
use crate::snapshot::Snapshots;
use crate::workload::messages::Refusal;

/// Entries in one request.
const BATCH_MAX: usize = 100;
/// How often the cache is checked for WIT-SVIDs that are due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Range of the pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);

/// Requests a WIT-SVID for each entry, and returns the results in the same order.
type Sign =
    Box<dyn Fn(Vec<Arc<Entry>>) -> BoxFuture<'static, Result<Vec<Signed>, Status>> + Send + Sync>;

pub(in crate::workload) struct WitRenewer {
    pub(super) sign: Sign,
    /// Size of the cache.
    pub(super) max: usize,
}

impl WitRenewer {
    /// Requests WIT-SVIDs from the cluster, for a cache of size `max`.
    pub(in crate::workload) fn new(requester: Arc<Requester>, max: usize) -> Self {
        let sign = Box::new(move |entries| {
            let requester = Arc::clone(&requester);
            async move { svid::request(&requester, entries).await }.boxed()
        });
        Self { sign, max }
    }

    /// Keeps `cache` current until the manager stops publishing.
    pub(in crate::workload) async fn run(&self, cache: &WitSvids, mut snapshots: Snapshots) {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        loop {
            let snapshot = snapshots.borrow_and_update().clone();
            let now = environment::now();
            cache.limit_pauses(retry_at(now, RETRY_PAUSE_MAX));
            let due = snapshot.map(|snapshot| cache.plan(&snapshot, self.max, now));
            let mut due = due.unwrap_or_default();
            if due.is_empty() {
                tokio::select! {
                    changed = snapshots.changed() => if changed.is_err() { return },
                    _ = cache.demand.more() => {}
                    () = tokio::time::sleep(CHECK_INTERVAL), if !cache.is_empty() => {}
                }
                continue;
            }
            let batch = due[..due.len().min(BATCH_MAX)].to_vec();
            let response = (self.sign)(batch).await;
            let snapshot = snapshots.borrow().clone();
            let bundle = snapshot.as_ref().map(|snapshot| &*snapshot.bundle);
            let results: Vec<_> = match response {
                Ok(signed) => {
                    due.truncate(signed.len());
                    signed.into_iter().map(|s| accept(s, bundle)).collect()
                }
                // The other batches would fail too.
                Err(status) => due.iter().map(|_| Err(status.clone())).collect(),
            };
            for (entry, result) in due.iter().zip(&results) {
                if result.as_ref().is_err_and(is_definite) {
                    cache.discard(entry);
                }
            }
            let results = results.into_iter();
            let results: Vec<_> = results
                .map(|r| r.map_err(|s| refusal(&s, bundle)))
                .collect();
            let mut failures = results.iter().filter_map(|result| result.as_ref().err());
            let pause = match failures.next() {
                Some(Refusal(_, error)) => {
                    let entries = 1 + failures.count();
                    tracing::warn!(error, entries, "cannot sign WIT-SVIDs");
                    CLUSTER_CALL_FAILING.note("sign_wit", format!("requesting WIT-SVIDs: {error}"));
                    backoff.next(environment::fraction())
                }
                None => {
                    backoff.reset();
                    CLUSTER_CALL_FAILING.clear("sign_wit");
                    Duration::ZERO
                }
            };
            let now = environment::now();
            cache.store(due.into_iter().zip(results), now, retry_at(now, pause));
        }
    }
}

/// The first Unix second after a pause.
fn retry_at(now: i64, pause: Duration) -> i64 {
    now.saturating_add_unsigned(pause.as_secs() + 1)
}

/// Refuses a WIT-SVID that workloads of this agent could not verify.
fn accept(signed: Signed, bundle: Option<&Bundle>) -> Result<WitSvid, Status> {
    let svid = signed?;
    match bundle.and_then(|bundle| svid.authority(bundle)) {
        Some(_) => Ok(svid),
        None => Err(Status::unavailable(
            "its authority is not in the agent's trust bundle yet",
        )),
    }
}

/// The error for workloads. It has the code of a definite refusal, except `Unimplemented`, which
/// says that the agent does not serve WIT-SVIDs.
fn refusal(status: &Status, bundle: Option<&Bundle>) -> Refusal {
    let is_disabled = match status.code() {
        Code::Unimplemented => true,
        // A server without a WIT authority returns this code for each entry, as SPIRE's does.
        Code::Internal => bundle.is_some_and(|bundle| bundle.wit_authorities.is_empty()),
        _ => false,
    };
    let why = match is_disabled {
        true => "the server has no WIT authority; set issuance.enable_wit_svids on the servers",
        false => status.message(),
    };
    let message = format!("could not fetch WIT-SVID: {why}");
    match is_definite(status) && !is_disabled {
        true => Refusal(code_for_streams(status), message),
        false => Refusal(Code::Unavailable, message),
    }
}
