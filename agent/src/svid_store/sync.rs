//! Keeps a store equal to the snapshots: writes new and renewed SVIDs, and deletes those whose entry
//! is gone. Failures are retried with the latest SVID.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_conditions::catalogue::agent::SVID_STORE_FAILING;
use futures::{StreamExt as _, stream};

use super::written::Written;
use super::{Secret, Store};
use crate::snapshot::{Demand, Identity, Snapshot, Snapshots};
use crate::telemetry;

/// Concurrent requests to a store.
const REQUESTS_MAX: usize = 8;
/// Range of the pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs until the manager stops publishing snapshots; returns at once without a store.
pub(super) async fn run<S: Store>(
    store: Option<S>,
    data_dir: &Path,
    mut snapshots: Snapshots,
    demand: &Demand,
) {
    let Some(store) = store else { return };
    let mut syncer = Syncer::new(store, data_dir);
    let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
    let mut _wanted = demand.hold(BTreeSet::new());
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        let mut failures = 0;
        if let Some(snapshot) = snapshot {
            let plan = Plan::of(&syncer.store, &snapshot);
            _wanted = demand.hold(plan.entry_ids.clone());
            failures = syncer.apply(&plan).await;
            let (name, problems) = (syncer.store.name(), failures + plan.invalid.len());
            telemetry::store_problems(name, problems);
            let cause = || format!("{problems} secrets in the SVID store {name} are not current");
            SVID_STORE_FAILING.set(name, (problems > 0).then(cause));
        }
        if failures == 0 {
            backoff.reset();
        }
        let retry = async { tokio::time::sleep(backoff.next(environment::fraction())).await };
        tokio::select! {
            changed = snapshots.changed() => if changed.is_err() { return },
            () = retry, if failures > 0 => {}
        }
    }
}

/// Logs each entry once whose store is not among `configured`.
pub(super) async fn warn_of_missing_stores(configured: &[Option<&str>], mut snapshots: Snapshots) {
    let mut logged = BTreeSet::new();
    snapshots.mark_changed();
    while snapshots.changed().await.is_ok() {
        let snapshot = snapshots.borrow_and_update().clone();
        let identities = snapshot.iter().flat_map(|s| s.identities.values());
        let stores = identities.filter_map(|i| Some((&i.entry.id, store_of(i)?)));
        let missing = stores.filter(|(_, store)| !configured.contains(&Some(store)));
        let missing: BTreeSet<_> = missing.map(|(id, s)| (id.clone(), s.to_owned())).collect();
        for (entry, store) in missing.difference(&logged) {
            tracing::warn!(
                entry,
                store,
                "the SVID store of an entry is not configured; add it to [svid_store]"
            );
        }
        let cause = missing.first().map(|(entry, store)| {
            format!("entry {entry} needs the SVID store {store}, which is not configured")
        });
        SVID_STORE_FAILING.set("", cause);
        logged = missing;
    }
}

fn store_of(identity: &Identity) -> Option<&str> {
    let selector = identity.entry.selectors.first()?;
    identity.entry.store_svid.then(|| selector.kind())
}

/// What a store should contain.
#[derive(Default)]
struct Plan {
    /// By target. `None` while there is no valid SVID: the stored one stays.
    secrets: BTreeMap<String, Option<Secret>>,
    entry_ids: BTreeSet<String>,
    /// Entries that cannot be stored, with the reason.
    invalid: BTreeSet<(String, String)>,
}

impl Plan {
    fn of<S: Store>(store: &S, snapshot: &Snapshot) -> Self {
        let identities = snapshot.identities.values();
        let mut identities: Vec<_> = identities
            .filter(|i| store_of(i) == Some(store.name()))
            .collect();
        // Of several entries with one target, the oldest keeps it.
        identities.sort_by_key(|identity| identity.entry.created_at);
        let mut plan = Self::default();
        for identity in identities {
            if let Err(why) = plan.add(store, snapshot, identity) {
                plan.invalid.insert((identity.entry.id.clone(), why));
            }
        }
        plan
    }

    fn add<S: Store>(
        &mut self,
        store: &S,
        snapshot: &Snapshot,
        identity: &Identity,
    ) -> Result<(), String> {
        let parameters = store.parameters(&identity.entry)?;
        let target = store.target(&identity.entry, &parameters)?;
        if self.secrets.contains_key(&target) {
            return Err(format!(
                "an older entry is stored as {target}; use another name"
            ));
        }
        let names = identity.entry.federates_with.iter();
        let federated = names.filter_map(|name| snapshot.federated.get(name).cloned());
        let federated = federated.filter(|bundle| crate::snapshot::has_roots(bundle));
        let svid = identity
            .valid_svid(environment::now())
            .and(identity.svid.clone());
        let secret = svid.map(|svid| Secret {
            entry_id: identity.entry.id.clone(),
            parameters,
            svid,
            bundle: snapshot.bundle.clone(),
            federated: federated.collect(),
        });
        self.secrets.insert(target, secret);
        self.entry_ids.insert(identity.entry.id.clone());
        Ok(())
    }
}

/// A target with its new secret; `None` deletes it.
type Change = (String, Option<Secret>);

struct Syncer<S> {
    store: S,
    written: Written,
    /// What this process has stored, by target.
    stored: BTreeMap<String, Secret>,
    /// The invalid entries that were logged.
    invalid: BTreeSet<(String, String)>,
    has_failed_deletion: bool,
}

impl<S: Store> Syncer<S> {
    fn new(store: S, data_dir: &Path) -> Self {
        Self {
            written: Written::load(data_dir, store.name()),
            store,
            has_failed_deletion: false,
            stored: BTreeMap::new(),
            invalid: BTreeSet::new(),
        }
    }

    /// Returns the number of failures.
    async fn apply(&mut self, plan: &Plan) -> usize {
        for (entry, error) in plan.invalid.difference(&self.invalid) {
            tracing::error!(
                store = self.store.name(),
                entry,
                error,
                "the SVID of an entry cannot be stored"
            );
        }
        self.invalid.clone_from(&plan.invalid);
        self.stored
            .retain(|target, _| plan.secrets.contains_key(target));
        let mut targets = self.written.targets().clone();
        targets.extend(plan.secrets.keys().cloned());
        // Recorded first, so that a crash leaves no unknown secret. Renewals continue regardless.
        let mut failures = usize::from(!self.record(targets.clone()).await);
        // Deletions come first: for a plugin, an old and a new target may be the same secret.
        let gone = targets.iter().filter(|t| !plan.secrets.contains_key(*t));
        let gone: Vec<_> = gone.map(|target| (target.clone(), None)).collect();
        let (deleted, failed) = self.change_all(gone).await;
        if self.has_failed_deletion && !deleted.is_empty() {
            self.stored.clear();
        }
        self.has_failed_deletion = failed > 0;
        failures += failed;
        for (target, _) in deleted {
            targets.remove(&target);
        }
        failures += usize::from(!self.record(targets).await);
        let due = plan.secrets.iter().filter(|(target, secret)| {
            let is_new = secret.is_some() && self.stored.get(*target) != secret.as_ref();
            is_new && self.written.targets().contains(*target)
        });
        let due = due.map(|(target, secret)| (target.clone(), secret.clone()));
        let (put, failed) = self.change_all(due.collect()).await;
        let put = put.into_iter();
        self.stored
            .extend(put.filter_map(|(target, secret)| Some((target, secret?))));
        failures + failed
    }

    /// Returns the changes that succeeded, and the number of the others.
    async fn change_all(&self, changes: Vec<Change>) -> (Vec<Change>, usize) {
        let count = changes.len();
        let results = stream::iter(changes)
            .map(|(target, secret)| change(&self.store, target, secret))
            .buffer_unordered(REQUESTS_MAX);
        let done: Vec<_> = results.filter_map(std::future::ready).collect().await;
        let failed = count - done.len();
        (done, failed)
    }

    async fn record(&mut self, targets: BTreeSet<String>) -> bool {
        let recorded = self.written.set(targets).await;
        if let Err(error) = &recorded {
            let error = format!("{error:#}");
            tracing::error!(
                store = self.store.name(),
                error,
                "cannot record the stored SVIDs; retrying"
            );
        }
        recorded.is_ok()
    }
}

/// Writes a secret, or deletes the target without one. Returns both if that succeeds.
async fn change<S: Store>(store: &S, target: String, secret: Option<Secret>) -> Option<Change> {
    let (operation, result) = match &secret {
        Some(secret) => ("put", store.put(&target, secret).await),
        None => ("delete", store.delete(&target).await),
    };
    telemetry::store_operation(store.name(), operation, result.is_ok());
    let (svid_store, name) = (store.name(), &target);
    let entry = secret.as_ref().map(|secret| secret.entry_id.as_str());
    let spiffe_id = secret.as_ref().map(|secret| secret.svid.id.as_str());
    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    // SPIRE's messages.
    match (&secret, error) {
        (Some(_), None) => {
            tracing::debug!(
                entry,
                spiffe_id,
                svid_store,
                name,
                "SVID stored successfully"
            );
        }
        (None, None) => tracing::debug!(svid_store, name, "SVID deleted successfully"),
        (Some(_), Some(error)) => {
            tracing::error!(
                entry,
                spiffe_id,
                svid_store,
                name,
                error,
                "Failed to put X509-SVID"
            );
        }
        (None, Some(error)) => tracing::error!(svid_store, name, error, "Failed to delete SVID"),
    }
    result.ok().map(|()| (target, secret))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::svid_store::FileStore;
    use crate::workload::testing::Host;

    struct Setup(tempfile::TempDir);

    impl Setup {
        fn syncer(&self) -> Syncer<FileStore> {
            let directory = self.0.path().join("store");
            Syncer::new(FileStore { directory }, self.0.path())
        }

        /// The generation of each stored SVID.
        fn stored(&self) -> Vec<String> {
            let folders = std::fs::read_dir(self.0.path().join("store")).unwrap();
            let current = folders.flatten().filter_map(|folder| {
                let generation = std::fs::read_link(folder.path().join("current")).ok()?;
                Some(format!(
                    "{}/{}",
                    folder.file_name().display(),
                    generation.display()
                ))
            });
            Vec::from_iter(BTreeSet::from_iter(current))
        }
    }

    async fn apply(syncer: &mut Syncer<FileStore>, host: &Host) -> usize {
        syncer
            .apply(&Plan::of(&syncer.store, &host.snapshot()))
            .await
    }

    #[tokio::test]
    async fn apply_writes_only_changes_and_deletes_after_a_restart() {
        let setup = Setup(tempfile::tempdir().unwrap());
        let only_a = Host::default().stored("a", &["file:name:a"]);
        let host = only_a.clone().stored("b", &["file:name:b"]);
        let mut syncer = setup.syncer();
        assert_eq!(apply(&mut syncer, &host).await, 0);
        apply(&mut syncer, &host.signed("b")).await;
        assert_eq!(setup.stored(), ["a/generation.1", "b/generation.2"]);
        // The SVID of "a" is not signed yet; the stored one stays.
        apply(&mut setup.syncer(), &only_a.expired("a")).await;
        assert_eq!(setup.stored(), ["a/generation.1"]);
    }

    #[tokio::test]
    async fn apply_after_a_failure_writes_again() {
        let setup = Setup(tempfile::tempdir().unwrap());
        let host = Host::default().stored("a", &["file:name:a"]);
        let mut syncer = setup.syncer();
        std::fs::write(setup.0.path().join("store"), "not a folder").unwrap();
        assert_eq!(apply(&mut syncer, &host).await, 1);
        std::fs::remove_file(setup.0.path().join("store")).unwrap();
        assert_eq!(apply(&mut syncer, &host).await, 0);
        assert_eq!(setup.stored(), ["a/generation.1"]);
    }

    #[test]
    fn plan_with_invalid_selectors_skips_only_those_entries() {
        let setup = Setup(tempfile::tempdir().unwrap());
        let host = Host::default()
            .stored("old", &["file:name:web"])
            .entry("workload", &["file:name:other"], "")
            .created_at(2)
            .stored("a", &["file:name:web"])
            .stored("b", &["file:name:../etc"])
            .stored("c", &["file:nmae:x"])
            .stored("d", &["file:name:d", "file:mode:4755"]);
        let plan = Plan::of(&setup.syncer().store, &host.snapshot());
        assert_eq!(Vec::from_iter(plan.entry_ids), ["old"]);
        let expected = [
            "an older entry",
            "name: must",
            "keys name, mode",
            "mode: must",
        ];
        assert_eq!(plan.invalid.len(), expected.len());
        for ((_, why), expected) in plan.invalid.iter().zip(expected) {
            assert!(why.contains(expected), "{why}");
        }
    }
}
