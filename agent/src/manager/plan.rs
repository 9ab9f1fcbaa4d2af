//! Selects the SVIDs to sign next and those to keep. Pure functions.
//!
//! SVIDs that workloads wait for come first. Then come renewals of SVIDs in use, in the order of
//! their expiry. If there is room in the cache, SVIDs are signed before a workload asks for them.
//! A call that renews an SVID because of its age also renews the others that [join](Term::joins) it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_client::credentials::Svid;
use chancery_client::renewal::Term;

use super::arrival::Arrival;
use super::registry::Registry;
use crate::clock::is_before_arrival;
use crate::entry::Entry;

/// Largest batch that no workload waits for, so that urgent requests are not delayed.
const PREFETCH_BATCH_MAX: usize = 100;

/// A cached SVID.
#[derive(Debug, Clone)]
pub(super) struct CachedSvid {
    pub(super) svid: Arc<Svid>,
    pub(super) arrival: Arrival,
    /// The entry at the time of signing.
    pub(super) entry: Arc<Entry>,
    /// Id of the root to which its chain leads.
    pub(super) authority: Option<String>,
    /// It is from the agent's previous process.
    pub(super) is_saved: bool,
    /// Unix second of its renewal.
    pub(super) renew_at: i64,
    /// Position of its renewal in the authority's renewal window, from 0 to 1.
    pub(super) spread: f64,
    /// Unix second at which a workload last wanted it.
    pub(super) wanted_at: i64,
}

impl CachedSvid {
    /// Whether it can be served for `entry`: same SPIFFE ID, not expired. If the entry selects further
    /// processes now, they must not receive the key and the DNS names of the earlier version.
    pub(super) fn serves(&self, entry: &Entry, now: i64) -> bool {
        let mut selectors = self.entry.selectors.iter();
        self.entry.spiffe_id == entry.spiffe_id
            && !self.svid.has_expired(now)
            && !self.arrival.has_expired()
            && selectors.all(|old| entry.selectors.contains(old))
    }

    /// Whether the entry is unchanged, or a new SVID would differ only in its key and its dates.
    fn is_current_for(&self, entry: &Entry) -> bool {
        entry.has_same_svids(&self.entry)
    }

    /// Unix second of its renewal, renewal windows and tainted authorities included.
    pub(super) fn due_at(&self, registry: &Registry) -> i64 {
        if self.arrival.is_due() {
            return 0;
        }
        registry.due_at(self.authority.as_deref(), self.renew_at, self.spread)
    }

    /// The same, but 0 if it must be replaced at once because of `entry` or the clock.
    fn due_for(&self, entry: &Entry, registry: &Registry, now: i64) -> i64 {
        // An expired SVID is due, even if the clock was wrong when it arrived.
        let is_usable = !is_before_arrival(now, self.svid.issued_at)
            && self.is_current_for(entry)
            && self.serves(entry, now);
        if is_usable { self.due_at(registry) } else { 0 }
    }

    fn term(&self) -> Term {
        Term {
            issued_at: self.svid.issued_at,
            renew_at: self.renew_at,
        }
    }
}

/// What to do now.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Entries to sign in one call, the most urgent first.
    pub(super) sign: Vec<Arc<Entry>>,
    /// Unix second of the next renewal, if nothing changes.
    pub(super) next_at: Option<i64>,
}

/// Plans at `now` (Unix seconds). `cache_max` is the size of the cache, `batch_max` the largest
/// number of SVIDs in one call, and `is_paused` says whether a server refused an entry recently.
pub(super) fn plan(
    now: i64,
    registry: &Registry,
    cached: &BTreeMap<String, CachedSvid>,
    is_wanted: impl Fn(&str) -> bool,
    is_paused: impl Fn(&Entry) -> bool,
    (cache_max, batch_max): (usize, usize),
) -> Plan {
    let mut plan = Plan::default();
    let mut urgent = Vec::new();
    let mut prefetch = Vec::new();
    // Those that no workload waits for, and that may join a renewal.
    let mut held = Vec::new();
    let mut room = cache_max.saturating_sub(cached.len());
    for (id, entry) in &registry.entries {
        let svid = cached.get(id);
        let due_at = svid.map_or(0, |svid| svid.due_for(entry, registry, now));
        if due_at > now {
            plan.next_at = Some(plan.next_at.map_or(due_at, |next| next.min(due_at)));
            held.extend(svid.filter(|_| !is_paused(entry)).map(|svid| (svid, entry)));
            continue;
        }
        if is_paused(entry) {
            continue;
        }
        // Entries without a valid SVID come first.
        let expires_at = svid.filter(|svid| svid.serves(entry, now));
        let expires_at = expires_at.map_or(0, |svid| svid.svid.expires_at);
        if is_wanted(id) {
            urgent.push((expires_at, entry));
        } else if let Some(svid) = svid {
            held.push((svid, entry));
            prefetch.push((expires_at, entry));
        } else if room > 0 && entry.is_prefetched {
            room -= 1;
            prefetch.push((i64::MAX, entry));
        }
    }
    let (mut chosen, limit) = match urgent.is_empty() {
        true => (prefetch, batch_max.min(PREFETCH_BATCH_MAX)),
        false => (urgent, batch_max),
    };
    chosen.sort_by_key(|(expires_at, _)| *expires_at);
    let is_awaited = chosen
        .first()
        .is_some_and(|(expires_at, _)| *expires_at == 0);
    let chosen = chosen.into_iter().take(limit);
    plan.sign = chosen.map(|(_, entry)| Arc::clone(entry)).collect();
    if !is_awaited {
        let room = batch_max
            .min(PREFETCH_BATCH_MAX)
            .saturating_sub(plan.sign.len());
        let joining = joining(now, &plan.sign, cached, &held, room);
        plan.sign.extend(joining);
    }
    plan
}

/// Up to `room` further entries of `held` whose SVIDs are renewed together with those of `sign`.
fn joining(
    now: i64,
    sign: &[Arc<Entry>],
    cached: &BTreeMap<String, CachedSvid>,
    held: &[(&CachedSvid, &Arc<Entry>)],
    room: usize,
) -> Vec<Arc<Entry>> {
    let terms = sign
        .iter()
        .filter_map(|entry| Some(cached.get(&entry.id)?.term()));
    let mut due: Vec<_> = terms.filter(|term| term.is_due(now)).collect();
    due.dedup();
    held.iter()
        .filter(|(svid, _)| {
            due.iter()
                .any(|due| svid.term().is_due(now) || svid.term().joins(*due, now))
        })
        .filter(|(_, entry)| sign.iter().all(|signed| signed.id != entry.id))
        .take(room)
        .map(|(_, entry)| Arc::clone(entry))
        .collect()
}

/// Records that workloads have wanted these entries. Returns whether each has an SVID that is not due.
pub(super) fn note_wanted(
    now: i64,
    registry: &Registry,
    cached: &mut BTreeMap<String, CachedSvid>,
    ids: &BTreeSet<String>,
) -> bool {
    let mut are_served = true;
    for id in ids {
        match cached.get_mut(id).zip(registry.entries.get(id)) {
            Some((svid, entry)) => {
                svid.wanted_at = now;
                are_served &= svid.due_for(entry, registry, now) > now;
            }
            None => are_served = false,
        }
    }
    are_served
}

/// Removes SVIDs whose root has left the bundle.
pub(super) fn remove_untrusted(cached: &mut BTreeMap<String, CachedSvid>, registry: &Registry) {
    let roots = registry.bundle.x509_authorities.iter();
    let ids: Vec<_> = roots.map(|root| Some(root.authority_id())).collect();
    cached.retain(|_, svid| ids.contains(&svid.authority));
}

/// Removes SVIDs without an entry. If more than `cache_max` remain, also removes those that
/// workloads have not wanted for the longest time.
pub(super) fn trim(
    cached: &mut BTreeMap<String, CachedSvid>,
    registry: &Registry,
    is_wanted: impl Fn(&str) -> bool,
    cache_max: usize,
) {
    cached.retain(|id, _| registry.entries.contains_key(id));
    let surplus = cached.len().saturating_sub(cache_max);
    if surplus == 0 {
        return;
    }
    let idle = cached.iter().filter(|(id, _)| !is_wanted(id));
    let mut idle: Vec<_> = idle
        .map(|(id, cached)| (cached.wanted_at, id.clone()))
        .collect();
    idle.sort_unstable();
    for (_, id) in idle.into_iter().take(surplus) {
        cached.remove(&id);
    }
}

#[cfg(test)]
mod tests;
