//! Requests the SVIDs of workloads, renews them, and publishes snapshots. `plan` selects them; the
//! time of a renewal comes from `Svid::renew_at`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment::{self, Stopwatch};
use chancery_base::lock;
use chancery_client::credentials::WorkloadKeyType;
use chancery_client::servers::is_of_department;
use chancery_conditions::catalogue::agent::{SVID_REFUSED, SVID_UNUSABLE};
use chancery_identity::bundle::X509Authority;
use futures::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::AgentError;
use super::agent::{Agent, ClusterError, call_failed, record_call};
use super::issuers::{IssuerTracker, Progress};
use super::plan::{CachedSvid, Plan, note_wanted, plan, remove_untrusted, trim};
use super::registry::Registry;
use super::restart::Owner;
use super::signing::{Batch, Sender};
use crate::acceptance::{Failure, Flaw, Requester, Results};
use crate::entry::Entry;
use crate::refusals::DefiniteRefusal;
use crate::snapshot::{Demand, Identity, Snapshot};
use crate::telemetry::ServerCall;

/// Largest number of SVIDs in one call; a limit of the servers.
const BATCH_MAX: usize = 500;
/// The same with RSA keys. They are slow to generate, and a new workload waits for the current batch.
const RSA_BATCH_MAX: usize = 4;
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
/// Time for workloads to reconnect after a start of the agent.
const RECONNECT_WITHIN: Duration = Duration::from_secs(30);
/// Longest sleep, since the clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) type RegistryReceiver = watch::Receiver<Option<Arc<Registry>>>;

pub(super) struct SvidRenewer {
    agent: Arc<Agent>,
    requester: Arc<Requester>,
    sender: Arc<Sender>,
    registries: RegistryReceiver,
    demand: Demand,
    published: watch::Sender<Option<Arc<Snapshot>>>,
    progress: watch::Sender<Progress>,
    issuers: IssuerTracker,
    /// Changes with each new SVID of the agent itself.
    identities: watch::Receiver<u64>,
    /// The same for all SVIDs of this host, so that those which arrive together are due together.
    spread: f64,
    cache_max: usize,
    cached: BTreeMap<String, CachedSvid>,
    /// Entries that a server refused to sign, by id.
    refusals: HashMap<String, Refusal>,
    /// Ids of the tainted roots that were logged.
    tainted: BTreeSet<String>,
    /// The roots at the time of the last plan.
    roots: Vec<X509Authority>,
    batch_max: usize,
    /// The last request for SVIDs failed. Workloads then receive the valid SVIDs without waiting
    /// for the others.
    is_failing: bool,
    /// Until then, or until a request fails, workloads wait for new SVIDs instead of receiving those of
    /// the previous process.
    prefers_new_until: Option<Instant>,
}

/// An entry that a server refused to sign.
struct Refusal {
    /// A changed entry is tried at once.
    entry: Arc<Entry>,
    until: Instant,
    pauses: Backoff,
    count: u32,
    /// The error for workloads, if the last refusal was definite.
    error: Option<DefiniteRefusal>,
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
        requester: Arc<Requester>,
        registries: RegistryReceiver,
        demand: Demand,
        published: watch::Sender<Option<Arc<Snapshot>>>,
        progress: watch::Sender<Progress>,
        cache_max: usize,
    ) -> Self {
        Self {
            identities: agent.servers().identities(),
            agent,
            requester,
            sender: Arc::default(),
            registries,
            demand,
            published,
            progress,
            issuers: IssuerTracker::default(),
            spread: environment::fraction(),
            cache_max,
            cached: BTreeMap::new(),
            refusals: HashMap::new(),
            tainted: BTreeSet::new(),
            roots: Vec::new(),
            batch_max: BATCH_MAX,
            is_failing: false,
            prefers_new_until: None,
        }
    }

    /// Begins with the SVIDs of the previous process, and serves them from `until` on.
    pub(super) fn resume(&mut self, saved: BTreeMap<String, CachedSvid>, until: Instant) {
        saved.into_values().for_each(|cached| self.insert(cached));
        self.prefers_new_until = Some(until);
    }

    /// Runs until the agent must end, and returns the reason.
    pub(super) async fn run(mut self) -> AgentError {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        // The sender exists as long as this future runs.
        let _ = self.registries.wait_for(Option::is_some).await;
        let serving = Stopwatch::start();
        loop {
            let Some(registry) = self.registries.borrow_and_update().clone() else {
                return AgentError::Ended;
            };
            self.log_tainted(&registry);
            self.handle_new_roots(&registry);
            let plan = self.plan(&registry);
            if plan.sign.is_empty() {
                self.prefers_new_until = None;
                self.publish(&registry);
                // `entry create -waitAgents` waits for this report, so entries that may still be
                // signed delay it.
                let mut refusals = self.refusals.values();
                if !refusals.any(|refusal| refusal.is_pausing() && refusal.count < REFUSALS_MAX) {
                    self.report_served(registry.feed_index);
                }
                self.report_issuers(&registry, self.awaits_workloads(&registry, &serving));
                self.wait(&registry, plan.next_at).await;
                continue;
            }
            // Deleted entries disappear at once, and valid SVIDs are served while others are
            // signed.
            self.publish(&registry);
            self.report_issuers(&registry, true);
            let batch = match self.generate_keys(&plan.sign).await {
                Ok(batch) => batch,
                Err(error) => return error.into(),
            };
            let began = Stopwatch::start();
            let signed = self.sign(&plan.sign, &batch).await;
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
                    self.prefers_new_until = None;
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
        note_wanted(now, registry, &mut self.cached, &demand.take_new());
        let is_wanted = |id: &str| demand.is_wanted(id);
        let own = self.agent.arrival();
        for (id, cached) in &mut self.cached {
            if is_wanted(id) {
                cached.wanted_at = now;
            }
            if own.is_some_and(|own| cached.arrival.is_disproved_by(&own, now)) {
                cached.renew_at = now;
            }
        }
        remove_untrusted(&mut self.cached, registry);
        trim(&mut self.cached, registry, is_wanted, self.cache_max);
        let entries = &registry.entries;
        self.refusals.retain(|id, refusal| {
            let is_unchanged = entries.get(id) == Some(&refusal.entry);
            if !is_unchanged {
                SVID_REFUSED.clear(id);
            }
            is_unchanged
        });
        let is_paused = |entry: &Entry| {
            let refusal = self.refusals.get(&entry.id);
            refusal.is_some_and(Refusal::is_pausing)
        };
        if self.agent.config().workload_key_type == WorkloadKeyType::Rsa2048 {
            self.batch_max = self.batch_max.min(RSA_BATCH_MAX);
        }
        let bounds = (self.cache_max, self.batch_max);
        plan(now, registry, &self.cached, is_wanted, is_paused, bounds)
    }

    /// Records changed roots, and ends the pauses: an SVID may have lacked its root, or may lose it now.
    fn handle_new_roots(&mut self, registry: &Registry) {
        if self.roots != registry.bundle.x509_authorities {
            self.roots.clone_from(&registry.bundle.x509_authorities);
            self.issuers
                .record_roots(self.roots.iter().map(X509Authority::authority_id));
            self.refusals.retain(|_, refusal| refusal.error.is_some());
        }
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

    fn record_refusal(&mut self, entry: &Arc<Entry>, error: Option<DefiniteRefusal>) {
        self.issuers.record_failure(&entry.id, error.is_some());
        let refusal = self
            .refusals
            .entry(entry.id.clone())
            .or_insert_with(|| Refusal {
                entry: Arc::clone(entry),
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

    /// Whether a workload of the agent's previous process may still reconnect for an SVID that this one
    /// has not requested.
    fn awaits_workloads(&self, registry: &Registry, serving: &Stopwatch) -> bool {
        let mut ids = registry.entries.keys();
        !self.issuers.has_reported()
            && serving.elapsed() < RECONNECT_WITHIN
            && ids.any(|id| !self.issuers.has_svid_of(id))
    }

    /// Reports the issuers of all SVIDs in use, when they change.
    fn report_issuers(&mut self, registry: &Registry, is_partial: bool) {
        // After a restart the agent uses the SVID on disk.
        let Some(svid) = self.agent.saved_svid() else {
            return;
        };
        let now = environment::now();
        let has_entry = |id: &str| registry.entries.contains_key(id);
        self.issuers.record_intermediates(&svid);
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
    async fn wait(&mut self, registry: &Registry, next_at: Option<i64>) {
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
        let mut timer = std::pin::pin!(sleep_until(until));
        loop {
            let wanted = tokio::select! {
                _ = self.registries.changed() => return,
                _ = self.identities.changed() => return,
                () = &mut timer => return,
                wanted = self.demand.more() => wanted,
            };
            // A plan reads all entries of the host, so a fetch of cached SVIDs must not cause one.
            if !note_wanted(environment::now(), registry, &mut self.cached, &wanted) {
                return;
            }
        }
    }

    /// Generates keys for these entries, and publishes changes meanwhile.
    async fn generate_keys(&mut self, entries: &[Arc<Entry>]) -> Result<Batch, rcgen::Error> {
        let ids = entries.iter().map(|entry| entry.id.clone()).collect();
        let keys = Batch::generate(ids, self.agent.config().workload_key_type);
        tokio::pin!(keys);
        loop {
            tokio::select! {
                batch = &mut keys => return batch,
                Ok(()) = self.registries.changed() => self.publish_latest(),
            }
        }
    }

    /// Requests SVIDs for these entries, and publishes changes meanwhile.
    async fn sign(&mut self, entries: &[Arc<Entry>], batch: &Batch) -> Result<(), ClusterError> {
        let (requester, sender) = (Arc::clone(&self.requester), Arc::clone(&self.sender));
        let ask = |channel, seen| sender.send(channel, batch, seen);
        let spread = self.spread;
        let call = requester.request(entries, ask, |rules, signed| signed.accept(rules, spread));
        tokio::pin!(call);
        let slow = tokio::time::sleep(SLOW_REQUEST);
        tokio::pin!(slow);
        let answer = loop {
            tokio::select! {
                answer = &mut call => break answer,
                Ok(()) = self.registries.changed() => self.publish_latest(),
                Some(()) = OptionFuture::from(self.prefers_new_until.map(sleep_until)) => {
                    self.prefers_new_until = None;
                    self.publish_latest();
                }
                () = &mut slow, if !self.is_failing => {
                    self.is_failing = true;
                    self.publish_latest();
                }
            }
        };
        // Only these entries pause, so that other departments do not wait for one quota.
        if let Some(status) = answer
            .as_ref()
            .err()
            .filter(|status| is_of_department(status))
        {
            entries
                .iter()
                .for_each(|entry| self.report_refusal(entry, status));
            return Ok(());
        }
        let results = answer.map_err(call_failed("requesting SVIDs"))?;
        self.agent.note_known_server();
        self.record_results(entries, results);
        Ok(())
    }

    fn record_results(&mut self, entries: &[Arc<Entry>], results: Results<CachedSvid>) {
        let has_asked_all_nodes = results.iter().all(Result::is_err);
        for (entry, result) in entries.iter().zip(results) {
            match result {
                Ok(svid) if self.has_better_than(&svid) => {
                    SVID_UNUSABLE.note(
                        &entry.id,
                        format!("{}: {}", entry.spiffe_id, Flaw::NotYetValid),
                    );
                    self.record_refusal(entry, None);
                }
                Ok(svid) => self.store(svid),
                Err(Failure::Refused(status)) => self.report_refusal(entry, &status),
                Err(Failure::Unusable(_)) if has_asked_all_nodes => {
                    self.record_refusal(entry, None)
                }
                // The next plan has the entry again.
                Err(Failure::Unusable(_) | Failure::EntryChanged) => {}
            }
        }
    }

    /// Whether the cached SVID is valid, and `new` is not valid yet.
    fn has_better_than(&self, new: &CachedSvid) -> bool {
        self.cached.get(&new.entry.id).is_some_and(|held| {
            held.serves(&new.entry, environment::now()) && held.arrival.is_better_than(&new.arrival)
        })
    }

    fn report_refusal(&mut self, entry: &Arc<Entry>, status: &Status) {
        let (spiffe_id, why) = (&entry.spiffe_id, status.message());
        tracing::warn!(
            entry = entry.id,
            code = i32::from(status.code()),
            status.message = why,
            "the server refused to sign an SVID"
        );
        SVID_REFUSED.note(
            &entry.id,
            format!("the server does not sign {spiffe_id}: {why}"),
        );
        self.record_refusal(entry, DefiniteRefusal::of(status));
    }

    fn store(&mut self, cached: CachedSvid) {
        let (id, svid) = (cached.entry.id.clone(), &cached.svid);
        self.refusals.remove(&id);
        SVID_REFUSED.clear(&id);
        tracing::debug!(entry = id, spiffe_id = %svid.id, "SVID updated");
        let registry = self.registries.borrow().clone();
        if registry.is_some_and(|registry| cached.due_at(&registry) <= environment::now()) {
            // Avoids a busy loop while the server still signs with the old authority.
            self.record_refusal(&cached.entry, None);
        }
        self.insert(cached);
    }

    fn insert(&mut self, cached: CachedSvid) {
        let (id, svid) = (cached.entry.id.clone(), &cached.svid);
        self.issuers.record_intermediates(svid);
        self.issuers
            .record(&id, svid.issuers(), svid.expires_at, cached.arrival);
        self.cached.insert(id, cached);
    }

    fn publish_latest(&mut self) {
        let registry = self.registries.borrow().clone();
        if let Some(registry) = registry {
            remove_untrusted(&mut self.cached, &registry);
            self.publish(&registry);
        }
    }

    /// Publishes a snapshot if it differs from the last one.
    fn publish(&self, registry: &Registry) {
        let now = environment::now();
        let serves_saved = self
            .prefers_new_until
            .is_none_or(|until| until <= Instant::now());
        let identity = |(id, entry): (&String, &Arc<Entry>)| {
            let cached = self
                .cached
                .get(id)
                .filter(|cached| cached.serves(entry, now));
            let refusal = self.refusals.get(id);
            let cached = cached.filter(|c| !c.is_saved || serves_saved || refusal.is_some());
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
            feed_index: registry.feed_index,
            identities: registry.entries.iter().map(identity).collect(),
            bundle: Arc::clone(&registry.bundle),
            federated: registry.federated.clone(),
            is_signing_failing: self.is_failing,
            is_host_locked: self.agent.is_locked(),
            lacks_token_keys: registry.lacks_token_keys,
        };
        let last = self.published.borrow().clone();
        let is_new = last.is_none_or(|last| !last.is_equivalent(&next));
        let cache = &self.agent.restart_cache;
        // First, so that the next process cannot serve what this one has withdrawn.
        if is_new || cache.is_missing() && !self.agent.is_locked() {
            let agent = &self.agent;
            let owner = Owner::new(&agent.svid(), agent.servers(), agent.config());
            let cluster_cas = lock(&agent.cluster_cas).clone();
            cache.save(owner, registry, &self.cached, cluster_cas);
        }
        if is_new {
            self.published.send_replace(Some(Arc::new(next)));
        }
    }
}
