//! Equal shares of the signing queue for departments (start-time fair queueing).
//!
//! Each department has a lane, and so have all SVIDs outside departments. A call's ticket counts only
//! the SVIDs before it in its own lane, so a long lane does not delay a short one. With one lane, calls
//! are served in the order of their arrival.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The department that a call is for.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lane(pub Option<Arc<str>>);

/// The lanes of one class.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    /// SVIDs of the calls that were admitted while the queue was not empty.
    queued: BTreeMap<Lane, usize>,
    /// The next ticket of each lane, while it is ahead of `served`.
    next: BTreeMap<Lane, u64>,
    /// The highest ticket that was served.
    served: u64,
}

impl Lanes {
    /// All queued SVIDs.
    pub(super) fn total(&self) -> usize {
        self.queued.values().sum()
    }

    /// Queued SVIDs that are signed before a new call with `svids` ends.
    pub(super) fn before(&self, lane: &Lane, svids: usize) -> usize {
        let own = self.of(lane) + svids;
        self.queued.values().map(|queued| own.min(*queued)).sum()
    }

    /// Whether `limit` SVIDs wait, and the lane has its share of them. A lane's only call is admitted
    /// however large it is.
    pub(super) fn is_full(&self, lane: &Lane, svids: usize, limit: usize) -> bool {
        let own = self.of(lane);
        own > 0 && self.total() + svids > limit && own + svids > limit / self.queued.len()
    }

    pub(super) fn add(&mut self, lane: &Lane, svids: usize) {
        *self.queued.entry(lane.clone()).or_default() += svids;
    }

    pub(super) fn remove(&mut self, lane: &Lane, svids: usize) {
        match self.of(lane) - svids {
            0 => self.queued.remove(lane),
            left => self.queued.insert(lane.clone(), left),
        };
    }

    /// The place of a call with `svids` in the queue.
    pub(super) fn ticket(&mut self, lane: &Lane, svids: usize) -> u64 {
        let served = self.served;
        self.next.retain(|_, next| *next > served);
        let next = self.next.entry(lane.clone()).or_insert(served);
        let ticket = *next;
        *next += svids.max(1) as u64;
        ticket
    }

    /// Records that an SVID with this ticket has a slot.
    pub(super) fn serve(&mut self, ticket: u64) {
        self.served = self.served.max(ticket);
    }

    fn of(&self, lane: &Lane) -> usize {
        self.queued.get(lane).copied().unwrap_or(0)
    }
}
