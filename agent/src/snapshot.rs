//! Connects the manager and the Workload API.
//!
//! The manager publishes [`Snapshot`]s, and the Workload API reads them. In the other direction
//! only [`Demand`] flows: the entries that workloads want, so that the manager signs their SVIDs
//! first.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chancery_base::lock;
use chancery_client::credentials::Svid;
use chancery_identity::bundle::Bundle;
use tokio::sync::{Notify, watch};

use crate::entry::Entry;
use crate::refusals::DefiniteRefusal;

/// An entry and its SVID.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) entry: Arc<Entry>,
    /// `None` until it is signed. Beyond the cache's size, SVIDs are signed on request.
    pub(crate) svid: Option<Arc<Svid>>,
    /// The server refused to sign an SVID for this entry and has not signed one since.
    pub(crate) is_refused: bool,
    /// The server's refusal, until the agent may ask again.
    pub(crate) error: Option<DefiniteRefusal>,
}

impl Identity {
    /// Its SVID, unless it has expired at `now` (Unix seconds).
    pub(crate) fn valid_svid(&self, now: i64) -> Option<&Svid> {
        self.svid.as_deref().filter(|svid| !svid.has_expired(now))
    }
}

/// All data that workloads are served from. Immutable.
#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    /// Log index of the entries and bundles; 0 if they were polled.
    pub(crate) feed_index: u64,
    /// By entry id.
    pub(crate) identities: BTreeMap<String, Identity>,
    /// The bundle of the agent's trust domain.
    pub(crate) bundle: Arc<Bundle>,
    /// Bundles of other trust domains, by name.
    pub(crate) federated: BTreeMap<String, Arc<Bundle>>,
    /// The last request for SVIDs failed, for example because no server is reachable.
    pub(crate) is_signing_failing: bool,
    /// The host is locked, so it has no identities.
    pub(crate) is_host_locked: bool,
    /// The agent has started on a locked host, and no server has sent the bundle yet. So `bundle` has only the roots.
    pub(crate) lacks_token_keys: bool,
}

impl Snapshot {
    /// Whether it has this version of the entry.
    pub(crate) fn has(&self, entry: &Entry) -> bool {
        let identity = self.identities.get(&entry.id);
        identity.is_some_and(|identity| *identity.entry == *entry)
    }

    /// The identities that workloads can receive; the others are for SVID stores.
    pub(crate) fn of_workloads(&self) -> impl Iterator<Item = &Identity> {
        let identities = self.identities.values();
        identities.filter(|identity| !identity.entry.store_svid)
    }

    /// The bundle of the agent's trust domain, then all others.
    pub(crate) fn bundles(&self) -> impl Iterator<Item = &Bundle> {
        let all = std::iter::once(&self.bundle).chain(self.federated.values());
        all.map(AsRef::as_ref)
    }

    /// The bundles of all trust domains that the identities federate with, sorted by name.
    pub(crate) fn federated_with<'a>(
        &'a self,
        identities: &[&Identity],
    ) -> impl Iterator<Item = &'a Bundle> + use<'a> {
        let names = identities.iter().flat_map(|i| &i.entry.federates_with);
        let names: BTreeSet<_> = names.collect();
        let bundles = names
            .into_iter()
            .filter_map(|name| self.federated.get(name));
        bundles.map(AsRef::as_ref).collect::<Vec<_>>().into_iter()
    }

    /// Number of workloads' identities without a valid SVID that no server signs now. Others are
    /// signed on request.
    pub(crate) fn missing_svids(&self, now: i64) -> usize {
        self.of_workloads()
            .filter(|identity| identity.valid_svid(now).is_none() && self.is_delayed(identity))
            .count()
    }

    /// Whether the agent is ready: not if its host is locked, or if every SVID is missing and no server
    /// signs one. A host without entries is ready.
    pub(crate) fn is_serving(&self, now: i64) -> bool {
        let missing = self.missing_svids(now);
        !self.is_host_locked && (missing == 0 || missing < self.of_workloads().count())
    }

    /// Whether a missing SVID cannot be signed soon, so that workloads should not wait for it.
    pub(crate) fn is_delayed(&self, identity: &Identity) -> bool {
        self.is_signing_failing || identity.is_refused
    }

    /// Whether workloads would receive the same from both, at the same log index.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let same = |(a, b): (&Identity, &Identity)| {
            let is_same_svid = match (&a.svid, &b.svid) {
                (Some(a), Some(b)) => Arc::ptr_eq(a, b),
                (a, b) => a.is_none() && b.is_none(),
            };
            is_same_svid && a.entry == b.entry && a.is_refused == b.is_refused && a.error == b.error
        };
        let pairs = self.identities.values().zip(other.identities.values());
        self.is_signing_failing == other.is_signing_failing
            && self.is_host_locked == other.is_host_locked
            && self.lacks_token_keys == other.lacks_token_keys
            && self.feed_index == other.feed_index
            && self.bundle == other.bundle
            && self.federated == other.federated
            && self.identities.len() == other.identities.len()
            && pairs.into_iter().all(same)
    }
}

/// Whether a bundle belongs in a response about X.509. Envoy and SPIFFE libraries reject a whole
/// response if one of its trust domains has no root certificate.
pub(crate) fn has_roots(bundle: &Bundle) -> bool {
    !bundle.x509_authorities.is_empty()
}

/// Receives snapshots; `None` before the first sync.
pub(crate) type Snapshots = watch::Receiver<Option<Arc<Snapshot>>>;

/// The entries that workloads want now. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Demand {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Number of guards per entry.
    wanted: Mutex<HashMap<String, usize>>,
    /// The entries that became wanted since [`Demand::take_new`].
    new: Mutex<BTreeSet<String>>,
    /// Notified when a new entry is wanted.
    more: Notify,
}

impl Demand {
    /// Registers entries as wanted until the guard is dropped.
    pub(crate) fn hold(&self, ids: BTreeSet<String>) -> DemandGuard {
        let mut wanted = self.wanted();
        let mut is_new = false;
        for id in &ids {
            let count = wanted.entry(id.clone()).or_default();
            *count += 1;
            if *count == 1 {
                is_new = true;
                lock(&self.inner.new).insert(id.clone());
            }
        }
        drop(wanted);
        if is_new {
            self.inner.more.notify_one();
        }
        DemandGuard {
            demand: self.clone(),
            ids,
        }
    }

    /// Whether a workload wants an entry.
    pub(crate) fn is_wanted(&self, id: &str) -> bool {
        self.wanted().contains_key(id)
    }

    /// The entries that workloads want.
    pub(crate) fn ids(&self) -> BTreeSet<String> {
        self.wanted().keys().cloned().collect()
    }

    /// Waits until a new entry is wanted, and returns [`Self::take_new`]. Returns at once if that
    /// happened since the last call.
    pub(crate) async fn more(&self) -> BTreeSet<String> {
        self.inner.more.notified().await;
        self.take_new()
    }

    /// The entries that became wanted since the last call, even if they are not wanted any more.
    pub(crate) fn take_new(&self) -> BTreeSet<String> {
        std::mem::take(&mut *lock(&self.inner.new))
    }

    fn wanted(&self) -> MutexGuard<'_, HashMap<String, usize>> {
        self.inner
            .wanted
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Registers entries as wanted while it exists.
pub(crate) struct DemandGuard {
    demand: Demand,
    ids: BTreeSet<String>,
}

impl DemandGuard {
    pub(crate) fn ids(&self) -> &BTreeSet<String> {
        &self.ids
    }
}

impl Drop for DemandGuard {
    fn drop(&mut self) {
        let mut wanted = self.demand.wanted();
        for id in &self.ids {
            if let Some(count) = wanted.get_mut(id) {
                *count -= 1;
                if *count == 0 {
                    wanted.remove(id);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[&str]) -> BTreeSet<String> {
        ids.iter().map(|id| (*id).to_owned()).collect()
    }

    #[tokio::test]
    async fn is_wanted_until_the_last_guard_is_dropped() {
        let demand = Demand::default();
        let first = demand.hold(ids(&["a", "b"]));
        assert_eq!(demand.more().await, ids(&["a", "b"]));
        let second = demand.hold(ids(&["b"]));
        assert!(demand.take_new().is_empty());
        drop(first);
        assert!(!demand.is_wanted("a"));
        assert!(demand.is_wanted("b"));
        assert_eq!(second.ids(), &ids(&["b"]));
        drop(second);
        assert!(!demand.is_wanted("b"));
        assert!(demand.wanted().is_empty());
    }
}
