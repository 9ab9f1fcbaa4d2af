//! The live identities that this process has minted or extended. They are in memory only: the audit log is the
//! record that lasts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::swarm::v1 as api;
use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::id::SpiffeId;
use chancery_raft_store::model::Swarm;

/// Most identities that are remembered, about 80 MiB.
const COUNT_MAX: usize = 500_000;

/// Most identities of a page.
const PAGE_MAX: usize = 2_000;

/// Interval at which ended identities are forgotten.
const FORGET_EVERY: Duration = Duration::from_secs(10);

/// Identities that are forgotten under one lock.
const FORGOTTEN_AT_ONCE: usize = 1_024;

/// What the identities of one call have in common.
#[derive(Clone)]
pub struct MintCall {
    /// [`Swarm::instance`].
    pub instance: u64,
    /// SPIFFE ID of the caller.
    pub minter: String,
    /// The user for whom they act; empty without one.
    pub user: String,
    /// Unix seconds.
    pub minted_at: i64,
    /// Unix seconds.
    pub end: i64,
}

/// The identities. Cheap to clone.
#[derive(Clone)]
pub struct Identities {
    state: StateHandle,
    /// The number that marks the quota shares of this process.
    holder: u64,
    known: Arc<Mutex<Known>>,
}

#[derive(Default)]
struct Known {
    by_id: BTreeMap<Arc<str>, Arc<MintCall>>,
    by_end: BTreeMap<i64, BTreeSet<Arc<str>>>,
    /// Until when identities that did not fit are live, by instance of their swarm.
    left_out: BTreeMap<u64, i64>,
}

impl Identities {
    pub(super) fn new(state: StateHandle, holder: u64) -> Self {
        Self {
            state,
            holder,
            known: Arc::default(),
        }
    }

    /// Remembers the identities of a call that has minted or extended them.
    pub fn add(&self, call: MintCall, ids: &[SpiffeId]) {
        self.known().add(call, ids);
    }

    /// Until when this node counts an identity of the swarm.
    pub(super) fn end_of(&self, swarm: &Swarm, id: &str) -> Option<i64> {
        let known = self.known();
        let call = known.by_id.get(id)?;
        (call.instance == swarm.instance).then_some(call.end)
    }

    /// Gives a known identity a later end, if `move_count` succeeds for its present end. Returns whether it lasts until `end` now.
    pub(super) fn prolong(&self, id: &str, end: i64, move_count: impl FnOnce(i64) -> bool) -> bool {
        let mut known = self.known();
        let Some(call) = known.by_id.get(id).cloned() else {
            return false;
        };
        if call.end < end {
            if !move_count(call.end) {
                return false;
            }
            let mut call = Arc::unwrap_or_clone(call);
            call.end = end;
            known.insert(id.into(), Arc::new(call));
        }
        true
    }

    /// This node's part of a page. Revoked identities are not marked.
    pub(super) fn list(
        &self,
        swarm: &Swarm,
        request: &api::ListIdentitiesRequest,
    ) -> api::ListIdentitiesResponse {
        let (me, now) = (self.state.consensus().me(), self.state.earlier_clock());
        let (mut below, has_restarted) = {
            let directory = self.state.local();
            let quota = directory.swarms().quota(&swarm.name);
            let mut shares = quota.iter().flat_map(|quota| &quota.shares);
            let trust_domain = &directory.cluster().trust_domain;
            (
                format!("spiffe://{trust_domain}{}/", swarm.prefix),
                shares.any(|s| {
                    s.node_id == me && s.holder != self.holder && s.live > 0 && s.until >= now
                }),
            )
        };
        if !request.task.is_empty() {
            below = format!("{below}{}/", request.task);
        }
        let after = Bound::Excluded(below.as_str().max(&request.page_token));
        let known = self.known();
        let found = known.by_id.range::<str, _>((after, Bound::Unbounded));
        let found = found
            .take_while(|(id, _)| id.starts_with(&below))
            .filter(|(_, call)| call.instance == swarm.instance && call.end >= now)
            .map(|(id, call)| api::LiveIdentity {
                spiffe_id: id.to_string(),
                minter: call.minter.clone(),
                node_id: me,
                minted_at: call.minted_at,
                ends_at: call.end,
                revoked: false,
                user: call.user.clone(),
            });
        let left_out = known.left_out.get(&swarm.instance);
        let is_incomplete = has_restarted || left_out.is_some_and(|until| *until >= now);
        api::ListIdentitiesResponse {
            // One more shows that there is another page.
            identities: found.take(page_size(request) + 1).collect(),
            next_page_token: String::new(),
            incomplete_nodes: is_incomplete.then_some(me).into_iter().collect(),
        }
    }

    /// Forgets identities that have ended. Never returns.
    pub(super) async fn run(&self) {
        let mut ticks = environment::ticks(&**self.state.consensus().clock(), FORGET_EVERY);
        loop {
            ticks.tick().await;
            let now = self.state.earlier_clock();
            while self.known().forget_some(now) {
                tokio::task::yield_now().await;
            }
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn add(&mut self, call: MintCall, ids: &[SpiffeId]) {
        if self.by_id.len() + ids.len() > COUNT_MAX {
            let until = self.left_out.entry(call.instance).or_default();
            *until = call.end.max(*until);
            return;
        }
        let call = Arc::new(call);
        for id in ids {
            self.insert(id.as_str().into(), Arc::clone(&call));
        }
    }

    /// An identity that is known already keeps the later of both ends.
    fn insert(&mut self, id: Arc<str>, call: Arc<MintCall>) {
        if let Some(earlier) = self.by_id.get(&id) {
            if earlier.end >= call.end {
                return;
            }
            if let Some(ending) = self.by_end.get_mut(&earlier.end) {
                ending.remove(&id);
            }
        }
        let ending = self.by_end.entry(call.end).or_default();
        ending.insert(Arc::clone(&id));
        self.by_id.insert(id, call);
    }

    /// Returns whether it has forgotten any.
    fn forget_some(&mut self, now: i64) -> bool {
        let Some(mut ended) = self.by_end.first_entry().filter(|e| *e.key() < now) else {
            self.left_out.retain(|_, until| *until >= now);
            return false;
        };
        for id in std::iter::from_fn(|| ended.get_mut().pop_first()).take(FORGOTTEN_AT_ONCE) {
            self.by_id.remove(&id);
        }
        if ended.get().is_empty() {
            ended.remove();
        }
        true
    }
}

/// Number of identities on the requested page.
pub(super) fn page_size(request: &api::ListIdentitiesRequest) -> usize {
    match request.page_size as usize {
        0 => PAGE_MAX,
        size => size.min(PAGE_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forget_some_extended_identity_stays_until_its_latest_end() {
        let ids = [SpiffeId::parse("spiffe://example.org/swarm/s/t/a").unwrap()];
        let mut known = Known::default();
        for end in [10, 30, 20] {
            let call = MintCall {
                instance: 1,
                minter: String::new(),
                user: String::new(),
                minted_at: 0,
                end,
            };
            known.add(call, &ids);
        }
        while known.forget_some(30) {}
        assert_eq!(known.by_id[ids[0].as_str()].end, 30);
        while known.forget_some(31) {}
        assert!(known.by_id.is_empty() && known.by_end.is_empty());
    }
}
