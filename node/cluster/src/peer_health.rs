//! What the status requests to the other members say about their links and disks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::lock;
use tokio::time::Instant;

/// Time limits allow for synced writes up to this long. A vote takes three to five fsync calls.
pub(super) const WRITE_MAX: Duration = Duration::from_secs(10);
/// A member is unreachable when requests have failed for this long after the first one.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

/// The last result for each member. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct PeerHealth(Arc<Mutex<BTreeMap<u64, Health>>>);

#[derive(Clone, Copy)]
enum Health {
    /// It answers, and a write to its disk takes this long.
    Answers(Duration),
    /// The first and the last failure since it has answered.
    Fails(Instant, Instant),
}

impl PeerHealth {
    pub(super) fn answered(&self, node: u64, write_ms: u64) {
        let write = Duration::from_millis(write_ms).min(WRITE_MAX);
        lock(&self.0).insert(node, Health::Answers(write));
    }

    pub(super) fn failed(&self, node: u64) {
        let (mut all, now) = (lock(&self.0), Instant::now());
        let first = match all.get(&node) {
            Some(Health::Fails(first, _)) => *first,
            _ => now,
        };
        all.insert(node, Health::Fails(first, now));
    }

    /// Forgets all nodes but these.
    pub(super) fn retain(&self, members: &BTreeSet<u64>) {
        lock(&self.0).retain(|node, _| members.contains(node));
    }

    /// The members that this node cannot call.
    pub(super) fn unreachable(&self) -> Vec<u64> {
        let lasts = |health: &Health| matches!(*health, Health::Fails(first, last) if last - first >= UNREACHABLE_AFTER);
        lock(&self.0)
            .iter()
            .filter(|(_, health)| lasts(health))
            .map(|(node, _)| *node)
            .collect()
    }

    /// More time for a call that waits for a member's disk: its write may wait for the one before.
    pub(super) fn disk_allowance(&self, node: u64) -> Duration {
        match lock(&self.0).get(&node) {
            Some(Health::Answers(write)) => 2 * *write,
            _ => Duration::ZERO,
        }
    }
}
