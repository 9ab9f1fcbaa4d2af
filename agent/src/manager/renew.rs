//! Requests the SVIDs of workloads, renews them, and publishes snapshots. `plan` selects them; the
//! time of a renewal comes from `Svid::renew_at`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::{self, Stopwatch};
use chancery_client::servers::Backoff;
use chancery_client::wire;
use chancery_conditions::catalogue::agent::SVID_REFUSED;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::AgentError;
use super::agent::{Agent, ClusterError, call_failed, record_call};
use super::issuers::{IssuerTracker, Progress};
use super::plan::{CachedSvid, Plan, plan, trim};
use super::registry::Registry;
use super::signing::{Batch, Sender};
use crate::entry::Entry;
use crate::refusals::{code_for_streams, is_definite};
use crate::snapshot::{Demand, Identity, Snapshot};
use crate::telemetry::ServerCall;

/// Largest number of SVIDs in one call; a limit of the servers.
const BATCH_MAX: usize = 500;
/// Range of the pause after a failed call.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);
/// Range of the pause before an entry that a server refused is tried again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
const REFUSAL_PAUSE_MAX: Duration = Duration::from_secs(60);
/// After this many refusals nothing waits for the entry any more.
const REFUSALS_MAX: u32 = 3;
/// A request that takes longer counts as failing until it is answered.
const SLOW_REQUEST: Duration = Duration::from_secs(5);
/// Longest sleep, since the clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) type RegistryReceiver = watch::Receiver<Option<Arc<Registry>>>;

pub(super) struct SvidRenewer {
    agent: Arc<Agent>,
    sender: Arc<Sender>,
    registries: RegistryReceiver,
    demand: Demand,
    published: watch::Sender<Option<Arc<Snapshot>>>,
    progress: watch::Sender<Progress>,
    issuers: IssuerTracker,
    /// Changes with each new SVID of the agent itself.
    identities: watch::Receiver<u64>,
    cache_max: usize,
    cached: BTreeMap<String, CachedSvid>,
    /// Entries that a server refused to sign, by id.
    refusals: HashMap<String, Refusal>,
    /// Ids of the tainted roots that were logged.
    tainted: BTreeSet<String>,
    batch_max: usize,
    /// The last request for SVIDs failed. Workloads then receive the valid SVIDs without waiting
    /// for the others.
    is_failing: bool,
}

/// An entry that a server refused to sign.
struct Refusal {
    /// A changed entry is tried at once.
    revision: i64,
    until: Instant,
    pauses: Backoff,
    count: u32,
    /// The error for workloads, if the last refusal was definite.
    error: Option<(Code, String)>,
}

impl Refusal {
    fn is_pausing(&self) -> bool {
        Instant::now() < self.until
    }
}

impl SvidRenewer {
    /// Caches up to `cache_max` SVIDs, and all that workloads want.
    pub(super) fn new(
        agent: Arc<Agent>,
        registries: RegistryReceiver,
        demand: Demand,
        published: watch::Sender<Option<Arc<Snapshot>>>,
        progress: watch::Sender<Progress>,
        cache_max: usize,
    ) -> Self {
        Self {
            identities: agent.servers().identities(),
            agent,
            sender: Arc::default(),
            registries,
            demand,
            published,
            progress,
            issuers: IssuerTracker::default(),
            cache_max,
            cached: BTreeMap::new(),
            refusals: HashMap::new(),
            tainted: BTreeSet::new(),
            batch_max: BATCH_MAX,
            is_failing: false,
        }
    }

    /// Runs until the agent must end, and returns the reason.
    pub(super) async fn run(mut self) -> AgentError {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        // The sender exists as long as this future runs.
        let _ = self.registries.wait_for(Option::is_some).await;
        loop {
            let Some(registry) = self.registries.borrow_and_update().clone() else {
                return AgentError::Ended;
            };
            self.log_tainted(&registry);
            let plan = self.plan(&registry);
            if plan.sign.is_empty() {
                self.publish(&registry);
                // `entry create -waitAgents` waits for this report, so entries that may still be
                // signed delay it.
                let mut refusals = self.refusals.values();
                if !refusals.any(|refusal| refusal.is_pausing() && refusal.count < REFUSALS_MAX) {
                    self.report_served(registry.feed_index);
                }
                self.report_issuers(&registry, false);
                self.wait(plan.next_at).await;
                continue;
            }
            // Deleted entries disappear at once, and valid SVIDs are served while others are
            // signed.
            self.publish(&registry);
            self.report_issuers(&registry, true);
            let began = Stopwatch::start();
            let signed = self.sign(&plan.sign).await;
            record_call(ServerCall::Sign, &signed, began.elapsed());
            match signed {
                Ok(()) => {
                    self.is_failing = false;
                    backoff.reset();
                    self.batch_max = (self.batch_max * 2).min(BATCH_MAX);
                }
                Err(error) => {
                    // The batch may have been too large.
                    self.batch_max = (self.batch_max / 2).max(1);
                    self.is_failing = true;
                    self.publish_latest();
                    if let Err(fatal) = self.agent.handle(error).await {
                        return fatal;
                    }
                    let pause = backoff.next(environment::fraction());
                    tokio::select! {
                        () = tokio::time::sleep(pause) => {}
                        _ = self.registries.changed() => {}
                    }
                }
            }
        }
    }

    fn plan(&mut self, registry: &Registry) -> Plan {
        let now = environment::now();
        let demand = &self.demand;
        let is_wanted = |id: &str| demand.is_wanted(id);
        for (id, cached) in &mut self.cached {
            if is_wanted(id) {
                cached.wanted_at = now;
            }
        }
        trim(&mut self.cached, registry, is_wanted, self.cache_max);
        let entries = &registry.entries;
        self.refusals.retain(|id, refusal| {
            let entry = entries.get(id);
            entry.is_some_and(|entry| entry.revision == refusal.revision)
        });
        let is_paused = |entry: &Entry| {
            let refusal = self.refusals.get(&entry.id);
            refusal.is_some_and(Refusal::is_pausing)
        };
        let bounds = (self.cache_max, self.batch_max);
        plan(now, registry, &self.cached, is_wanted, is_paused, bounds)
    }

    /// Logs how many SVIDs must be replaced because their root has been tainted.
    fn log_tainted(&mut self, registry: &Registry) {
        let before = std::mem::replace(&mut self.tainted, registry.tainted_roots());
        let new = &self.tainted - &before;
        if new.is_empty() {
            return;
        }
        let roots = self.cached.values().filter_map(|c| c.authority.as_ref());
        let count = roots.filter(|root| new.contains(*root)).count();
        tracing::debug!(
            count,
            "Scheduled rotation for SVID entries due to tainted X.509 authorities"
        );
    }

    fn record_refusal(&mut self, entry: &Entry, error: Option<(Code, String)>) {
        let refusal = self
            .refusals
            .entry(entry.id.clone())
            .or_insert_with(|| Refusal {
                revision: entry.revision,
                until: Instant::now(),
                pauses: Backoff::new(REFUSAL_PAUSE, REFUSAL_PAUSE_MAX),
                count: 0,
                error: None,
            });
        refusal.error = error;
        refusal.count += 1;
        refusal.until = Instant::now() + refusal.pauses.next(environment::fraction());
    }

    /// Reports once that workloads are served up to this position.
    fn report_served(&self, feed_index: u64) {
        self.progress.send_if_modified(|progress| {
            let is_news = progress.feed_index != feed_index;
            progress.feed_index = feed_index;
            is_news
        });
    }

    /// Reports the issuers of all SVIDs in use, when they change.
    fn report_issuers(&mut self, registry: &Registry, is_partial: bool) {
        // After a restart the agent uses the SVID on disk.
        let Some(svid) = self.agent.saved_svid() else {
            return;
        };
        let now = environment::now();
        let has_entry = |id: &str| registry.entries.contains_key(id);
        let report = self
            .issuers
            .report(svid.issuers(), has_entry, now, is_partial);
        let Some(issuers) = report else { return };
        self.progress.send_if_modified(|progress| {
            let is_news = progress.issuers.as_ref() != Some(&issuers);
            progress.issuers = Some(issuers);
            is_news
        });
    }

    /// Waits until the registry, the demand or the time may change the plan.
    async fn wait(&mut self, next_at: Option<i64>) {
        let remaining = next_at.map(|at| u64::try_from(at - environment::now()).unwrap_or(0));
        let sleep = remaining
            .map_or(CHECK_INTERVAL, Duration::from_secs)
            .min(CHECK_INTERVAL);
        // If the pause is over and the entry was not planned, no workload wants it.
        let refusals = self
            .refusals
            .values()
            .filter(|refusal| refusal.is_pausing());
        let retries = refusals.map(|refusal| refusal.until);
        let until = retries.chain([Instant::now() + sleep]).min();
        let until = until.unwrap_or_else(Instant::now);
        tokio::select! {
            _ = self.registries.changed() => {}
            _ = self.identities.changed() => {}
            () = self.demand.more() => {}
            () = tokio::time::sleep_until(until) => {}
        }
    }

    /// Requests SVIDs for these entries, and publishes changes meanwhile.
    async fn sign(&mut self, entries: &[Arc<Entry>]) -> Result<(), ClusterError> {
        let ids = entries.iter().map(|entry| entry.id.as_str());
        let batch = Batch::generate(ids).map_err(AgentError::from)?;
        let (agent, sender) = (Arc::clone(&self.agent), Arc::clone(&self.sender));
        let call = agent.call(|channel| sender.send(channel, &batch));
        tokio::pin!(call);
        let slow = tokio::time::sleep(SLOW_REQUEST);
        tokio::pin!(slow);
        let answer = loop {
            tokio::select! {
                answer = &mut call => break answer,
                Ok(()) = self.registries.changed() => self.publish_latest(),
                () = &mut slow, if !self.is_failing => {
                    self.is_failing = true;
                    self.publish_latest();
                }
            }
        };
        let answer = answer.map_err(call_failed("requesting SVIDs"))?;
        let results = answer.results;
        if results.len() != entries.len() {
            let answered = format!(
                "{} SVIDs were requested, {} returned",
                entries.len(),
                results.len()
            );
            return Err(ClusterError::Response(answered));
        }
        let now = environment::now();
        for ((entry, key), result) in entries.iter().zip(batch.private_keys()).zip(results) {
            let id = entry.id.clone();
            let Some(svid) = result.svid else {
                let status = result.status.unwrap_or_default();
                tracing::warn!(
                    entry = id,
                    code = status.code,
                    status.message,
                    "the server refused to sign an SVID"
                );
                let (spiffe_id, why) = (&entry.spiffe_id, &status.message);
                SVID_REFUSED.note(&id, format!("the server does not sign {spiffe_id}: {why}"));
                let status = Status::new(Code::from(status.code), status.message);
                let error = || (code_for_streams(&status), status.message().to_owned());
                self.record_refusal(entry, is_definite(&status).then(error));
                continue;
            };
            self.refusals.remove(&id);
            SVID_REFUSED.clear(&id);
            let svid = wire::svid(svid, key, now);
            tracing::debug!(entry = id, spiffe_id = %entry.spiffe_id, "SVID updated");
            self.issuers.record(&id, svid.issuers(), svid.expires_at);
            let cached = CachedSvid {
                renew_at: svid.renew_at(environment::fraction()),
                authority: svid.authority_id(),
                spread: environment::fraction(),
                wanted_at: now,
                entry: Arc::clone(entry),
                svid: Arc::new(svid),
            };
            let registry = self.registries.borrow().clone();
            if registry.is_some_and(|registry| cached.due_at(&registry) <= now) {
                // Avoids a busy loop while the server still signs with the old authority.
                self.record_refusal(entry, None);
            }
            self.cached.insert(id, cached);
        }
        Ok(())
    }

    fn publish_latest(&self) {
        let registry = self.registries.borrow().clone();
        registry.iter().for_each(|registry| self.publish(registry));
    }

    /// Publishes a snapshot if it differs from the last one.
    fn publish(&self, registry: &Registry) {
        let now = environment::now();
        let identity = |(id, entry): (&String, &Arc<Entry>)| {
            let cached = self
                .cached
                .get(id)
                .filter(|cached| cached.serves(entry, now));
            let refusal = self.refusals.get(id);
            // After the pause a call waits, so that its entry is requested again.
            let current = refusal.filter(|refusal| refusal.is_pausing());
            let identity = Identity {
                entry: Arc::clone(entry),
                svid: cached.map(|cached| Arc::clone(&cached.svid)),
                is_refused: refusal.is_some(),
                error: current.and_then(|refusal| refusal.error.clone()),
            };
            (id.clone(), identity)
        };
        let next = Snapshot {
            identities: registry.entries.iter().map(identity).collect(),
            bundle: Arc::clone(&registry.bundle),
            federated: registry.federated.clone(),
            is_signing_failing: self.is_failing,
        };
        self.published.send_if_modified(|now| {
            let is_same = now.as_ref().is_some_and(|now| now.is_equivalent(&next));
            if !is_same {
                *now = Some(Arc::new(next));
            }
            !is_same
        });
    }
}
