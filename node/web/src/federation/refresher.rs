//! The leader's task: fetches the bundles of other trust domains when they are due.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_api::chancery::federation::v1 as api;
use chancery_api::spire::api::types;
use chancery_base::environment::{Clock, Stopwatch, fraction};
use chancery_base::lock;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::server::{
    FEDERATION_CONFIG_DIFFERS, FEDERATION_FAILING, FEDERATION_KEYS_IGNORED,
};
use chancery_identity::id::TrustDomain;
use chancery_raft_store::command::{
    Command, FederatedBundles, RelationshipDraft, RelationshipFields, UpdateRelationships,
};
use chancery_raft_store::model::{FederatedBundle, FederationRelationship};
use chancery_raft_store::{Change, ChangeKind, Refusal};
use tokio::runtime::Handle;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tonic::Status;

use super::document::{self, Verdict};
use super::fetch::{self, Failure, Trust};
use super::members::MemberLink;
use super::relationship::{Profile, Relationship};
use super::schedule;
use crate::bundle::BundleSource;

/// Fetches at a time, apart from those that an administrator requests.
const CONCURRENT_MAX: usize = 16;
/// How often other members report to the leader.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The same after a failure.
const REPORT_RETRY: Duration = Duration::from_secs(5);

/// What the configuration says about other trust domains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// They override relationships that were created by command.
    pub federates_with: Vec<Relationship>,
    /// CA certificates for `https_web`, instead of those of the machine.
    pub web_ca_file: Option<PathBuf>,
}

/// Bundles of other trust domains. Cheap to clone.
#[derive(Clone)]
pub struct Federation(Arc<Inner>);

struct Inner {
    state: StateHandle,
    members: MemberLink,
    clock: Arc<dyn Clock>,
    settings: Settings,
    own_domain: TrustDomain,
    own_bundle: BundleSource,
    progress: Mutex<BTreeMap<String, Progress>>,
    /// When bundles were last fetched, as the leader reported it.
    reported: Mutex<BTreeMap<String, i64>>,
    /// Members whose configuration differs, with the trust domains.
    differing: Mutex<BTreeMap<u64, Vec<String>>>,
    /// Relationships from custom resources, by Kubernetes cluster. Only the leader has them.
    declared: Mutex<BTreeMap<String, Vec<Relationship>>>,
    /// A fetch has ended, or the declared relationships have changed.
    wake: Notify,
    slots: Semaphore,
    /// Runs the fetches of other members' calls, which arrive on the runtime of consensus.
    runtime: Handle,
}

/// A relationship in use, and where it is from.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Source {
    relationship: Relationship,
    /// From the configuration or a custom resource, so not in the registry.
    configured: bool,
}

/// What happened to one relationship since this node leads.
struct Progress {
    source: Source,
    running: bool,
    /// Failures in a row.
    failures: u32,
    error: Option<String>,
    /// Why keys of its last bundle were left out.
    ignored: Vec<String>,
    /// Unix seconds; 0 if unknown.
    last_success: i64,
    /// Boot time.
    next: Duration,
    /// Boot time since which the endpoint returns lower sequence numbers.
    older_since: Option<Duration>,
    /// The bundle that a failed attempt authenticated the endpoint with.
    tried_with: Option<Arc<FederatedBundle>>,
}

impl Federation {
    /// Must be called on the runtime that the fetches run on. `own_bundle` is the bundle of the
    /// cluster's own trust domain.
    pub fn new(
        state: StateHandle,
        members: MemberLink,
        settings: Settings,
        own_domain: TrustDomain,
        own_bundle: BundleSource,
    ) -> Self {
        Self(Arc::new(Inner {
            clock: Arc::clone(state.consensus().clock()),
            state,
            members,
            settings,
            own_domain,
            own_bundle,
            progress: Mutex::default(),
            reported: Mutex::default(),
            differing: Mutex::default(),
            declared: Mutex::default(),
            wake: Notify::new(),
            slots: Semaphore::new(CONCURRENT_MAX),
            runtime: Handle::current(),
        }))
    }

    /// Fetches bundles while this node leads. Never returns.
    pub async fn run(self) {
        let consensus = self.0.state.consensus();
        let mut feed = self.0.state.registry().subscribe_to_cluster();
        let mut running = JoinSet::new();
        loop {
            let seen = consensus.leadership();
            let wait = if consensus.is_leader() {
                self.start_due(&mut running)
            } else {
                running.abort_all();
                lock(&self.0.progress).clear();
                lock(&self.0.differing).clear();
                lock(&self.0.declared).clear();
                REPORT_INTERVAL
            };
            self.update_conditions();
            tokio::select! {
                () = consensus.leadership_changed(seen, wait) => {}
                () = relationship_changed(&mut feed) => {}
                () = self.0.wake.notified() => {}
                Some(_) = running.join_next() => {}
            }
        }
    }

    /// Reports the configured relationships to the leader while another node leads. Never returns.
    pub async fn report(self) {
        let consensus = self.0.state.consensus();
        loop {
            let seen = consensus.leadership();
            let mut wait = REPORT_INTERVAL;
            if !consensus.is_leader() {
                match self.0.members.report(consensus, self.configured()).await {
                    Ok(status) => {
                        let times = status.relationships.into_iter().filter_map(|status| {
                            let name = status.relationship?.trust_domain;
                            Some((name, status.last_success))
                        });
                        *lock(&self.0.reported) = times.collect();
                    }
                    Err(_) => wait = REPORT_RETRY,
                }
            }
            consensus.leadership_changed(seen, wait).await;
        }
    }

    /// The status of all relationships, from the leader.
    ///
    /// # Errors
    /// No leader answers.
    pub async fn status(&self) -> Result<api::GetStatusResponse, Status> {
        if self.leads() {
            return Ok(self.own_status());
        }
        let consensus = self.0.state.consensus();
        self.0.members.report(consensus, self.configured()).await
    }

    /// Fetches the bundle of a trust domain now, through the leader.
    ///
    /// # Errors
    /// NOT_FOUND if there is no relationship with it. Otherwise why its bundle was not fetched.
    pub async fn refresh(&self, trust_domain: &str) -> Result<(), Status> {
        if self.leads() {
            return self.refresh_here(trust_domain).await;
        }
        let consensus = self.0.state.consensus();
        self.0.members.refresh(consensus, trust_domain).await
    }

    /// Replaces the relationships that the custom resources of a Kubernetes cluster declare. Those
    /// from commands and from the configuration take precedence. Returns the trust domains that have no relationship any more.
    pub fn declare(&self, cluster: &str, relationships: Vec<Relationship>) -> Vec<String> {
        let before = lock(&self.0.declared).insert(cluster.to_owned(), relationships);
        self.0.wake.notify_one();
        let related = self.related();
        let names = before
            .into_iter()
            .flatten()
            .map(|one| one.trust_domain.to_string());
        names.filter(|name| !related.contains(name)).collect()
    }

    pub(super) fn leads(&self) -> bool {
        self.0.state.consensus().is_leader()
    }

    /// [`Self::refresh`] on the leader.
    pub(super) async fn refresh_here(&self, trust_domain: &str) -> Result<(), Status> {
        let source = self.sources().remove(trust_domain);
        let source = source.ok_or_else(|| {
            Status::not_found(format!(
                "no relationship with trust domain \"{trust_domain}\""
            ))
        })?;
        let this = self.clone();
        // It ends even if the caller does not wait for it.
        let fetch = self.0.runtime.spawn(async move {
            this.note_started(&source);
            this.attempt(source, true).await
        });
        match fetch.await {
            Ok(done) => done.map_err(Status::internal),
            Err(_) => Err(Status::unavailable("this node is stopping; try again")),
        }
    }

    /// All relationships by trust domain.
    fn sources(&self) -> BTreeMap<String, Source> {
        let directory = self.0.state.local();
        let stored = directory.federation().relationships_after(0);
        let stored = stored.filter_map(|record| Relationship::of_record(record));
        let configured = self.0.settings.federates_with.iter().cloned();
        let declared = lock(&self.0.declared).clone().into_values().flatten();
        let all = declared
            .map(|relationship| (relationship, true))
            .chain(stored.map(|relationship| (relationship, false)))
            .chain(configured.map(|relationship| (relationship, true)));
        let by_name = all.map(|(relationship, configured)| {
            let name = relationship.trust_domain.to_string();
            let source = Source {
                relationship,
                configured,
            };
            (name, source)
        });
        by_name.collect()
    }

    /// The trust domains with a relationship.
    pub(super) fn related(&self) -> BTreeSet<String> {
        self.sources().into_keys().collect()
    }

    pub(super) fn stored(&self, trust_domain: &str) -> Option<Arc<FederatedBundle>> {
        let directory = self.0.state.local();
        directory.federation().bundle(trust_domain).cloned()
    }

    /// The stored bundle that authenticates the endpoint.
    fn endpoint_bundle(&self, relationship: &Relationship) -> Option<Arc<FederatedBundle>> {
        match &relationship.profile {
            Profile::HttpsWeb => None,
            Profile::HttpsSpiffe(id) => self.stored(id.trust_domain_name()),
        }
    }

    /// Starts the fetches that are due. Returns the time until the next one.
    fn start_due(&self, running: &mut JoinSet<()>) -> Duration {
        let now = self.0.clock.boottime();
        let sources = self.sources();
        let mut wait = REPORT_INTERVAL;
        let mut due = Vec::new();
        let mut progress = lock(&self.0.progress);
        progress.retain(|name, _| sources.contains_key(name));
        for (name, source) in sources {
            let bundle = self.endpoint_bundle(&source.relationship);
            let known = progress.entry(name).or_insert_with_key(|name| {
                let last_success = lock(&self.0.reported).get(name).copied();
                Progress::new(source.clone(), now, last_success.unwrap_or_default())
            });
            if known.source != source {
                *known = Progress::new(source.clone(), now, known.last_success);
            }
            // An administrator has stored the bundle that was missing.
            let is_new = match (&known.tried_with, &bundle) {
                (Some(tried), Some(bundle)) => !Arc::ptr_eq(tried, bundle),
                (tried, bundle) => tried.is_some() != bundle.is_some(),
            };
            if known.failures > 0 && is_new {
                known.next = now;
            }
            if known.running {
                continue;
            }
            if known.next <= now {
                known.running = true;
                due.push(source);
            } else {
                wait = wait.min(known.next - now);
            }
        }
        drop(progress);
        for source in due {
            let this = self.clone();
            running.spawn(async move {
                // It is never closed.
                let _slot = this.0.slots.acquire().await;
                let _ = this.attempt(source, false).await;
            });
        }
        wait
    }

    fn note_started(&self, source: &Source) {
        let name = source.relationship.trust_domain.as_str();
        if let Some(known) = lock(&self.0.progress).get_mut(name) {
            known.running = true;
        }
    }

    /// Fetches and stores a bundle, and notes the result. `at_once` accepts a lower sequence number.
    async fn attempt(&self, source: Source, at_once: bool) -> Result<(), String> {
        let name = source.relationship.trust_domain.to_string();
        let tried_with = self.endpoint_bundle(&source.relationship);
        tracing::debug!(trust_domain = name, "Polling for bundle update");
        let began = Stopwatch::start();
        let result = self.update(&source, at_once).await;
        let has_changed = result.as_ref().ok().copied();
        chancery_telemetry::spire::fetched_bundle(&name, has_changed, began.elapsed());
        match &result {
            Ok(true) => tracing::info!(trust_domain = name, "Bundle refreshed"),
            Ok(false) => {}
            Err(Failure { why, .. }) => {
                tracing::error!(trust_domain = name, error = why, "Error updating bundle")
            }
        }
        let hint = self.stored(&name).map(|bundle| bundle.refresh_hint);
        let mut progress = lock(&self.0.progress);
        // The relationship may have changed since.
        if let Some(known) = progress.get_mut(&name)
            && known.source == source
        {
            known.running = false;
            let failure = result.as_ref().err();
            known.error = failure.map(ToString::to_string);
            match &result {
                Ok(_) => {
                    known.failures = 0;
                    known.tried_with = None;
                    known.last_success = self.0.clock.now_unix_ms().div_euclid(1_000);
                }
                Err(_) => {
                    known.failures = known.failures.saturating_add(1);
                    known.tried_with = tried_with;
                }
            }
            let wait = schedule::wait(hint, known.failures, fraction());
            let asked = failure.map_or(Duration::ZERO, |failure| failure.retry_after);
            known.next = self.0.clock.boottime() + wait.max(asked);
        }
        drop(progress);
        self.update_conditions();
        self.0.wake.notify_one();
        result.map(drop).map_err(|failure| failure.why)
    }

    /// Returns whether the stored bundle changed.
    async fn update(&self, source: &Source, at_once: bool) -> Result<bool, Failure> {
        let relationship = &source.relationship;
        let name = relationship.trust_domain.as_str();
        let answer = self.fetch(relationship).await?;
        let read = document::read(relationship.trust_domain.clone(), &answer);
        let (found, ignored) = read.map_err(|error| error.to_string())?;
        if let Some(known) = lock(&self.0.progress).get_mut(name) {
            known.ignored.clone_from(&ignored);
        }
        for error in ignored {
            tracing::warn!(trust_domain = name, %error, "authority of a bundle left out");
        }
        let stored = self.stored(name);
        let older_for = match at_once {
            true => None,
            false => Some(self.older_for(name, stored.as_deref(), &found)),
        };
        let verdict = document::judge(stored.as_deref(), &found, older_for);
        match verdict.map_err(|error| error.to_string())? {
            Verdict::Same => return Ok(false),
            Verdict::New => {}
            Verdict::Older => tracing::warn!(
                trust_domain = name,
                sequence_number = found.sequence_number,
                "bundle accepted although its sequence number is lower than before"
            ),
        }
        self.store(source, found).await?;
        Ok(true)
    }

    /// How long the endpoint has returned lower sequence numbers than the stored bundle has.
    fn older_for(
        &self,
        name: &str,
        stored: Option<&FederatedBundle>,
        found: &FederatedBundle,
    ) -> Duration {
        let now = self.0.clock.boottime();
        let mut progress = lock(&self.0.progress);
        let Some(known) = progress.get_mut(name) else {
            return Duration::ZERO;
        };
        if !stored.is_some_and(|stored| document::is_older(stored, found)) {
            known.older_since = None;
            return Duration::ZERO;
        }
        now.saturating_sub(*known.older_since.get_or_insert(now))
    }

    async fn fetch(&self, relationship: &Relationship) -> Result<bytes::Bytes, Failure> {
        let trust = match &relationship.profile {
            Profile::HttpsWeb => Trust::Web(self.0.settings.web_ca_file.clone()),
            Profile::HttpsSpiffe(id) => {
                let trust_domain = id.trust_domain();
                let missing = || {
                    format!(
                        "can't perform SPIFFE Authentication: local copy of bundle not found; get \
                         the bundle of {trust_domain} from its operator and run `chancery bundle set -id TRUST_DOMAIN -path FILE`"
                    )
                };
                let roots = match trust_domain == self.0.own_domain {
                    true => (self.0.own_bundle)().roots(),
                    false => {
                        let bundle = self.stored(trust_domain.as_str()).ok_or_else(missing)?;
                        let roots = bundle.x509_authorities.iter();
                        roots.map(|root| root.certificate.clone()).collect()
                    }
                };
                Trust::Spiffe(id.clone(), roots)
            }
        };
        fetch::fetch(&relationship.endpoint_url, trust, Arc::clone(&self.0.clock)).await
    }

    async fn store(&self, source: &Source, bundle: FederatedBundle) -> Result<(), String> {
        // A relationship that was deleted during the fetch must not bring its bundle back.
        let command = match source.configured {
            true => Command::SetFederatedBundles(FederatedBundles {
                bundles: vec![bundle],
            }),
            false => Command::UpdateRelationships(UpdateRelationships {
                drafts: vec![RelationshipDraft {
                    relationship: Some(FederationRelationship {
                        trust_domain: bundle.trust_domain.clone(),
                        ..FederationRelationship::default()
                    }),
                    bundle: Some(bundle),
                }],
                fields: Some(RelationshipFields {
                    bundle: true,
                    ..RelationshipFields::default()
                }),
            }),
        };
        let outcome = self.0.state.propose(command).await;
        let outcome = outcome.map_err(|error| format!("the bundle was not stored: {error}"))?;
        let of_bundles = outcome.federated_bundles.iter().map(|r| r.refusal());
        let of_relationships = outcome.relationships.iter().map(|r| r.refusal());
        let mut refusals = std::iter::once(outcome.refusal())
            .chain(of_bundles)
            .chain(of_relationships);
        match refusals.find(|refusal| *refusal != Refusal::None) {
            None => Ok(()),
            Some(Refusal::NotFound) => Err("the relationship was deleted meanwhile".to_owned()),
            Some(refusal) => Err(format!("the bundle was not stored: {refusal:?}")),
        }
    }

    fn configured(&self) -> Vec<types::FederationRelationship> {
        let configured = self.0.settings.federates_with.iter();
        let mut messages: Vec<_> = configured.map(Relationship::message).collect();
        messages.sort_by(|a, b| a.trust_domain.cmp(&b.trust_domain));
        messages
    }

    /// Compares a member's configuration with this node's, and warns of a new difference.
    pub(super) fn note_configured(&self, from: u64, theirs: &[types::FederationRelationship]) {
        let domains = differences(&self.configured(), theirs);
        self.0.wake.notify_one();
        let mut differing = lock(&self.0.differing);
        let before = match domains.is_empty() {
            true => {
                differing.remove(&from);
                return;
            }
            false => differing.insert(from, domains.clone()),
        };
        if before.as_ref() != Some(&domains) {
            tracing::warn!(
                node = from,
                trust_domains = domains.join(", "),
                "federation.federates_with differs between the nodes; the leader's applies"
            );
        }
    }

    /// Only the leader has any.
    fn update_conditions(&self) {
        let progress = lock(&self.0.progress);
        FEDERATION_FAILING.replace(progress.iter().filter_map(|(name, known)| {
            let error = known.error.as_ref()?;
            let cause = format!("the bundle of {name} cannot be fetched: {error}");
            Some((name.clone(), cause))
        }));
        FEDERATION_KEYS_IGNORED.replace(progress.iter().filter_map(|(name, known)| {
            let error = known.ignored.first()?;
            let cause = format!("a key of the bundle of {name} is left out: {error}");
            Some((name.clone(), cause))
        }));
        drop(progress);
        let mut differing = lock(&self.0.differing).clone();
        differing.retain(|node, _| self.0.state.local().member(*node).is_some());
        FEDERATION_CONFIG_DIFFERS.replace(differing.iter().map(|(node, domains)| {
            let domains = domains.join(", ");
            let cause = format!("node {node} has another federation.federates_with for {domains}");
            (format!("node {node}"), cause)
        }));
    }

    /// The status that this node knows as leader.
    pub(super) fn own_status(&self) -> api::GetStatusResponse {
        let now = self.0.clock.boottime();
        let now_ms = self.0.clock.now_unix_ms();
        let declared: BTreeSet<_> = lock(&self.0.declared)
            .values()
            .flatten()
            .map(|relationship| relationship.trust_domain.to_string())
            .collect();
        let progress = lock(&self.0.progress);
        let status = |(name, source): (String, Source)| {
            let known = progress.get(&name);
            let wait = known.map_or(Duration::ZERO, |known| known.next.saturating_sub(now));
            let wait_ms = i64::try_from(wait.as_millis()).unwrap_or(i64::MAX);
            let stored = self.stored(&name);
            api::RelationshipStatus {
                relationship: Some(source.relationship.message()),
                configured: source.configured,
                declared: declared.contains(&name),
                last_success: known.map_or(0, |known| known.last_success),
                next_attempt: now_ms.saturating_add(wait_ms).div_euclid(1_000),
                error: known.and_then(|k| k.error.clone()).unwrap_or_default(),
                sequence_number: stored.map_or(0, |bundle| bundle.sequence_number),
                ignored_keys: known.map(|k| k.ignored.clone()).unwrap_or_default(),
            }
        };
        let relationships = self.sources().into_iter().map(status).collect();
        let differing = lock(&self.0.differing);
        let differences = differing.iter().map(|(node, domains)| {
            format!(
                "node {node}: federation.federates_with differs from the leader's for {}; set the \
                 same on every node",
                domains.join(", ")
            )
        });
        api::GetStatusResponse {
            relationships,
            differences: differences.collect(),
        }
    }
}

impl Progress {
    fn new(source: Source, now: Duration, last_success: i64) -> Self {
        Self {
            source,
            running: false,
            failures: 0,
            error: None,
            ignored: Vec::new(),
            last_success,
            next: now,
            older_since: None,
            tried_with: None,
        }
    }
}

/// Trust domains whose relationship is not the same in both lists.
fn differences(
    ours: &[types::FederationRelationship],
    theirs: &[types::FederationRelationship],
) -> Vec<String> {
    let only = |of: &[types::FederationRelationship], not: &[types::FederationRelationship]| {
        let missing = of.iter().filter(|relationship| !not.contains(relationship));
        missing
            .map(|relationship| relationship.trust_domain.clone())
            .collect::<Vec<_>>()
    };
    let mut domains = [only(ours, theirs), only(theirs, ours)].concat();
    domains.sort_unstable();
    domains.dedup();
    domains
}

/// Waits until a relationship or a bundle of another trust domain changes.
async fn relationship_changed(feed: &mut Receiver<Change>) {
    loop {
        match feed.recv().await {
            Ok(change) => match change.kind {
                ChangeKind::RelationshipSet(_)
                | ChangeKind::RelationshipRemoved(_)
                | ChangeKind::FederatedBundleSet(_)
                | ChangeKind::FederatedBundleRemoved(_)
                | ChangeKind::StateReplaced => return,
                _ => {}
            },
            Err(RecvError::Lagged(_)) => return,
            // The store has closed, and the server is stopping.
            Err(RecvError::Closed) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_names_missing_and_changed_relationships() {
        let relationship = |name: &str, url: &str| types::FederationRelationship {
            trust_domain: name.into(),
            bundle_endpoint_url: url.into(),
            ..types::FederationRelationship::default()
        };
        let ours = [relationship("a", "1"), relationship("b", "1")];
        let theirs = [relationship("b", "2"), relationship("c", "1")];
        assert_eq!(differences(&ours, &theirs), ["a", "b", "c"]);
        assert_eq!(differences(&ours, &ours), [""; 0]);
    }
}
