//! The WIT-SVID of each entry that a workload has asked for.
//!
//! The cache keeps those in use, and the most recently used others up to its size. All of them are
//! renewed, so that a workload finds a valid one during an outage.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chancery_base::environment;
use chancery_identity::bundle::Bundle;
use tokio::sync::watch;

use super::svid::{SavedWit, WitSvid};
use crate::entry::Entry;
use crate::snapshot::{Demand, Snapshot};
use crate::workload::messages::Refusal;

/// The cache. Cheap to clone.
#[derive(Clone, Default)]
pub(in crate::workload) struct WitSvids {
    /// The entries in use.
    pub(in crate::workload) demand: Demand,
    cache: Arc<Mutex<Cache>>,
    changed: watch::Sender<()>,
}

/// What the cache has for an entry.
pub(in crate::workload) enum Lookup {
    Valid(Arc<WitSvid>),
    /// A result follows if the entry is in [`WitSvids::demand`].
    Pending,
    /// No WIT-SVID is valid, and the last request failed.
    Failed(Refusal),
}

#[derive(Default)]
struct Cache {
    /// By entry id.
    records: HashMap<String, Record>,
    lookups: u64,
}

#[derive(Default)]
struct Record {
    svid: Option<Arc<WitSvid>>,
    /// Why the last request failed.
    failure: Option<Refusal>,
    /// Unix second of the next request, at the earliest.
    not_before: i64,
    /// Value of [`Cache::lookups`] at the last use.
    last_used: u64,
    /// `svid` is from before a restart, and a server may still answer promptly.
    awaits_server: bool,
}

impl WitSvids {
    pub(in crate::workload) fn get(&self, entry: &Entry, bundle: &Bundle, now: i64) -> Lookup {
        let cache = &mut *self.cache();
        let Some(record) = cache.records.get_mut(&entry.id) else {
            return Lookup::Pending;
        };
        cache.lookups += 1;
        record.last_used = cache.lookups;
        match (&record.svid, &record.failure) {
            _ if record.awaits_server => Lookup::Pending,
            (Some(svid), _) if svid.is_valid(entry, bundle, now) => Lookup::Valid(Arc::clone(svid)),
            (_, Some(failure)) => Lookup::Failed(failure.clone()),
            (_, None) => Lookup::Pending,
        }
    }

    /// Changes after each request to the servers.
    pub(in crate::workload) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Number of cached WIT-SVIDs.
    pub(in crate::workload) fn count(&self) -> usize {
        let cache = self.cache();
        cache.records.values().filter(|r| r.svid.is_some()).count()
    }

    /// The valid WIT-SVIDs of the snapshot's entries.
    pub(in crate::workload) fn to_saved(&self, snapshot: &Snapshot) -> Vec<SavedWit> {
        let now = environment::now();
        let saved = |(id, record): (&String, &Record)| {
            let (svid, entry) = (record.svid.as_ref()?, &snapshot.identities.get(id)?.entry);
            let is_valid = svid.is_valid(entry, &snapshot.bundle, now);
            is_valid.then(|| svid.to_saved())?
        };
        self.cache().records.iter().filter_map(saved).collect()
    }

    /// Fills an empty cache. Each WIT-SVID is served only after its renewal has failed, or after
    /// [`Self::serve_restored`].
    pub(in crate::workload) fn restore(&self, saved: &[SavedWit], snapshot: &Snapshot) {
        let record = |saved: &SavedWit| {
            let entry = &snapshot.identities.get(&saved.entry_id)?.entry;
            let record = Record {
                svid: Some(Arc::new(saved.restore(entry)?)),
                awaits_server: true,
                ..Record::default()
            };
            Some((entry.id.clone(), record))
        };
        self.cache().records = saved.iter().filter_map(record).collect();
    }

    /// Stops waiting for the servers to replace the restored WIT-SVIDs.
    pub(in crate::workload) fn serve_restored(&self) {
        for record in self.cache().records.values_mut() {
            record.awaits_server = false;
        }
        self.changed.send_replace(());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cache().records.is_empty()
    }

    /// Removes what is no longer needed, and returns the entries to request now: first those
    /// without a valid WIT-SVID, then the others in the order of their expiry.
    pub(super) fn plan(&self, snapshot: &Snapshot, max: usize, now: i64) -> Vec<Arc<Entry>> {
        let wanted = self.demand.ids();
        let entry_of = |id: &str| {
            let entry = &snapshot.identities.get(id)?.entry;
            (!entry.store_svid).then_some(entry)
        };
        let records = &mut self.cache().records;
        for id in &wanted {
            if !records.contains_key(id) {
                records.insert(id.clone(), Record::default());
            }
        }
        records.retain(|id, record| {
            record.svid.take_if(|svid| svid.expires_at <= now);
            // A failure stays until the next attempt is allowed, so that callers cannot cause a
            // request each.
            let is_useful = record.svid.is_some() || now < record.not_before;
            entry_of(id).is_some() && (is_useful || wanted.contains(id))
        });
        if records.len() > max {
            let idle = records.iter().filter(|(id, _)| !wanted.contains(*id));
            let mut idle: Vec<_> = idle.map(|(id, r)| (r.last_used, id.clone())).collect();
            idle.sort_unstable();
            for (_, id) in idle.iter().take(records.len() - max) {
                records.remove(id);
            }
        }
        let bundle = &snapshot.bundle;
        let due = records.iter().filter_map(|(id, record)| {
            let entry = entry_of(id).filter(|_| now >= record.not_before)?;
            let svid = record.svid.as_ref();
            let valid = svid.filter(|svid| svid.is_valid(entry, bundle, now));
            let is_due = valid.is_none_or(|svid| svid.is_due(entry, bundle, now));
            is_due.then(|| (valid.map(|svid| svid.expires_at), Arc::clone(entry)))
        });
        let mut due: Vec<_> = due.collect();
        due.sort_unstable_by_key(|(expires_at, _)| *expires_at);
        due.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Stores the results of a request. A failure keeps the previous WIT-SVID, and is retried at
    /// `retry_at`.
    pub(super) fn store(
        &self,
        results: impl IntoIterator<Item = (Arc<Entry>, Result<WitSvid, Refusal>)>,
        now: i64,
        retry_at: i64,
    ) {
        let mut cache = self.cache();
        for (entry, result) in results {
            let record = cache.records.entry(entry.id.clone()).or_default();
            record.awaits_server = false;
            match result {
                Ok(svid) => {
                    record.svid = Some(Arc::new(svid));
                    record.failure = None;
                    // Avoids a busy loop while the server still signs with a tainted authority.
                    record.not_before = now + 1;
                }
                Err(failure) => {
                    record.failure = Some(failure);
                    record.not_before = retry_at;
                }
            }
        }
        drop(cache);
        self.changed.send_replace(());
    }

    /// Stops serving the WIT-SVID of an entry.
    pub(super) fn discard(&self, entry: &Entry) {
        if let Some(record) = self.cache().records.get_mut(&entry.id) {
            record.svid = None;
        }
    }

    /// Allows requests again that a clock set backwards would delay beyond `latest`.
    pub(super) fn limit_pauses(&self, latest: i64) {
        for record in self.cache().records.values_mut() {
            record.not_before = record.not_before.min(latest);
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
