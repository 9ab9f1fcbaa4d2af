//! Requests SVIDs for workloads, and accepts only those that pass the [`Rules`].
//!
//! The node that signs need not be the one that sends the entries and the bundle. Either can be ahead
//! of the other. So the agent first waits a moment for its own update, and then asks another node.

mod rules;
mod server_clock;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chancery_base::environment;
use chancery_client::credentials::Svid;
use chancery_client::servers::{Servers, is_temporary};
use chancery_conditions::catalogue::agent::SVID_UNUSABLE;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

pub(crate) use self::rules::{Clock, Flaw, Rules, check_renewal};
pub(crate) use self::server_clock::{ServerClock, host_ahead};
use crate::entry::Entry;
use crate::snapshot::{Snapshot, Snapshots};

/// How long an SVID waits for the bundle or the entry from which it was signed.
const UPDATE_WAIT: Duration = Duration::from_millis(500);
/// The same while the agent polls: a little more than the default `sync_interval`.
const POLL_WAIT: Duration = Duration::from_secs(6);

/// Why an entry has no new SVID.
#[derive(Debug, Clone)]
pub(crate) enum Failure {
    /// The server has not signed one.
    Refused(Status),
    /// The server has signed one that workloads must not receive.
    Unusable(Flaw),
    /// During the request, the agent has learned that the entry was changed or deleted.
    EntryChanged,
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(status) => status,
            Failure::Unusable(flaw) => Self::unavailable(flaw.to_string()),
            Failure::EntryChanged => Self::aborted("the entry changed during the request"),
        }
    }
}

/// The result for each entry of a request, in their order.
pub(crate) type Results<T> = Vec<Result<T, Failure>>;

/// Sends the requests for all kinds of SVIDs.
pub(crate) struct Requester {
    pub(crate) servers: Arc<Servers>,
    pub(crate) snapshots: Snapshots,
    pub(crate) server_clock: Arc<ServerClock>,
    /// Returns the agent's own SVID.
    pub(crate) own_svid: Box<dyn Fn() -> Svid + Send + Sync>,
}

impl Requester {
    /// Asks nodes until one returns a usable SVID, or refuses all. `ask` calls one node with the log index
    /// that this agent has seen, and returns one item for each entry. `check` applies the rules to an item.
    ///
    /// # Errors
    /// The call failed as a whole.
    pub(crate) async fn request<R, T, F>(
        &self,
        entries: &[Arc<Entry>],
        ask: impl Fn(Channel, u64) -> F,
        check: impl Fn(&Rules<'_>, &R) -> Result<T, Flaw>,
    ) -> Result<Results<T>, Status>
    where
        F: Future<Output = Result<Vec<Result<R, Status>>, Status>>,
    {
        let seen = self.snapshots.borrow().as_ref().map_or(0, |s| s.feed_index);
        let rejected = OnceLock::new();
        let untimely = AtomicU32::new(0);
        let ask_node = |channel| async {
            let results = self
                .check_all(
                    entries,
                    ask(channel, seen).await?,
                    &check,
                    untimely.load(Ordering::Relaxed),
                )
                .await?;
            if results
                .iter()
                .any(|result| matches!(flaw(result), Some(Flaw::NotYetValid | Flaw::Expired)))
            {
                untimely.fetch_add(1, Ordering::Relaxed);
            }
            let error = match results.iter().find_map(flaw) {
                Some(flaw) if results.iter().all(Result::is_err) => flaw.to_string(),
                _ => return Ok(results),
            };
            rejected.get_or_init(|| results);
            Err(Status::unavailable(error))
        };
        // An update can explain a rejected SVID later, while the call waits for a node that hangs.
        let mut snapshots = self.snapshots.clone();
        let is_outdated = |snapshot: &Option<Arc<Snapshot>>| {
            rejected.get().is_some()
                && snapshot
                    .as_ref()
                    .is_some_and(|now| !entries.iter().any(|entry| now.has(entry)))
        };
        let answer = tokio::select! {
            answer = self.servers.call(ask_node) => answer,
            true = async { snapshots.wait_for(is_outdated).await.is_ok() } => {
                return Ok(entries.iter().map(|_| Err(Failure::EntryChanged)).collect());
            }
        };
        match (answer, rejected.into_inner()) {
            (Ok(results), _) => {
                let accepted = entries.iter().zip(&results).filter(|(_, r)| r.is_ok());
                accepted.for_each(|(entry, _)| SVID_UNUSABLE.clear(&entry.id));
                Ok(results)
            }
            (Err(status), Some(results)) if is_temporary(&status) => {
                report(entries, &results);
                Ok(results)
            }
            (Err(status), _) => Err(status),
        }
    }

    /// Checks the items of one response. Repeats that with newer snapshots, while those could help.
    /// `untimely` counts the earlier responses whose SVIDs were not valid by the host's clock.
    async fn check_all<R, T>(
        &self,
        entries: &[Arc<Entry>],
        items: Vec<Result<R, Status>>,
        check: impl Fn(&Rules<'_>, &R) -> Result<T, Flaw>,
        untimely: u32,
    ) -> Result<Results<T>, Status> {
        if items.len() != entries.len() {
            return Err(Status::internal(format!(
                "{} SVIDs were requested, {} returned",
                entries.len(),
                items.len()
            )));
        }
        let (mut snapshots, arrived) = (self.snapshots.clone(), Instant::now());
        loop {
            let Some(snapshot) = snapshots.borrow_and_update().clone() else {
                return Err(Status::unavailable("the agent has not synced yet"));
            };
            let clock = Clock::new(
                environment::now(),
                &(self.own_svid)(),
                &self.server_clock,
                untimely,
            );
            let mut results = Vec::with_capacity(items.len());
            for (entry, item) in entries.iter().zip(&items) {
                let rules = Rules {
                    entry,
                    bundle: &snapshot.bundle,
                    clock: clock.clone(),
                };
                results.push(match item.as_ref().map(|item| check(&rules, item)) {
                    Ok(Ok(svid)) => Ok(svid),
                    Ok(Err(_)) if !snapshot.has(entry) => Err(Failure::EntryChanged),
                    Ok(Err(flaw)) => Err(Failure::Unusable(flaw)),
                    Err(status) if status.code() == Code::NotFound && !snapshot.has(entry) => {
                        Err(Failure::EntryChanged)
                    }
                    Err(status) => Err(Failure::Refused(status.clone())),
                });
            }
            let failures = results.iter().filter_map(|result| result.as_ref().err());
            let wait = failures
                .map(|failure| update_wait(failure, &snapshot))
                .max();
            let deadline = arrived + wait.unwrap_or_default();
            let update = async { tokio::time::timeout_at(deadline, snapshots.changed()).await };
            if Instant::now() >= deadline || !matches!(update.await, Ok(Ok(()))) {
                return Ok(results);
            }
        }
    }
}

/// How long the agent waits for an update that would explain a failure.
fn update_wait(failure: &Failure, snapshot: &Snapshot) -> Duration {
    let is_watching = snapshot.feed_index > 0;
    match failure {
        Failure::Unusable(Flaw::OtherVersion | Flaw::UnknownAuthority) => match is_watching {
            true => UPDATE_WAIT,
            false => POLL_WAIT,
        },
        Failure::Refused(status) if status.code() == Code::NotFound && is_watching => UPDATE_WAIT,
        _ => Duration::ZERO,
    }
}

fn flaw<T>(result: &Result<T, Failure>) -> Option<&Flaw> {
    match result {
        Err(Failure::Unusable(flaw)) => Some(flaw),
        _ => None,
    }
}

fn report<T>(entries: &[Arc<Entry>], results: &Results<T>) {
    for (entry, result) in entries.iter().zip(results) {
        if let Some(error) = flaw(result) {
            let spiffe_id = &entry.spiffe_id;
            tracing::warn!(entry = entry.id, spiffe_id, %error, "no server returned a usable SVID");
            SVID_UNUSABLE.note(&entry.id, format!("{spiffe_id}: {error}"));
        }
    }
}
