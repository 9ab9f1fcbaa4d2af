//! Which nodes are preferred: those of the client's region, or else those that are clearly nearer
//! than the others. A preferred node loses that rank while it is overloaded or impaired.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::{Address, Balancer, Node};

/// Round trips up to this long count as equal, as between the zones of a region.
pub(in crate::servers) const NEAR: Duration = Duration::from_millis(10);
/// A node is far if its round trip is longer than [`NEAR`] plus this multiple of the shortest one.
const FAR_FACTOR: f64 = 1.5;
/// A preferred node is overloaded if it takes twice as long as another node, and this much more.
const OVERLOAD_MARGIN: Duration = Duration::from_millis(250);
/// How long calls wait for the location of a new node, so that the first streams and the first
/// SVIDs after a start use near nodes too.
const LOCATION_WAIT: Duration = Duration::from_millis(250);

/// Where a node is.
#[derive(Debug, Clone)]
pub(in crate::servers) struct Location {
    /// Empty if the node reports none.
    pub(in crate::servers) region: String,
    /// Round trip of the network.
    pub(in crate::servers) distance: Duration,
}

/// Which nodes a client prefers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::servers) enum Preference {
    /// Nodes are not located.
    None,
    Nearest,
    /// The nodes of this region, and then the nearest.
    Region(String),
}

type Candidates<'a> = Vec<(&'a Address, &'a Node)>;

impl Balancer {
    pub(in crate::servers) fn set_preference(&mut self, preference: Preference, now: Instant) {
        self.preference = preference;
        for node in self.nodes.values_mut() {
            node.unlocated_since = node.unlocated_since.map(|_| now);
        }
    }

    /// The nodes whose location matters.
    pub(in crate::servers) fn to_locate(&self) -> BTreeSet<Address> {
        if self.preference == Preference::Nearest && self.nodes.len() < 2 {
            return BTreeSet::new();
        }
        self.regular().map(|(address, _)| address.clone()).collect()
    }

    /// Records an attempt to locate a node. After a failure its last location stays.
    pub(in crate::servers) fn located(&mut self, address: &Address, location: Option<Location>) {
        if let Some(node) = self.nodes.get_mut(address) {
            node.unlocated_since = None;
            node.is_unreachable = location.is_none();
            node.location = location.or(node.location.take());
        }
    }

    /// Records what a node says about its health.
    pub(in crate::servers) fn set_impaired(&mut self, address: &Address, is_impaired: bool) {
        if let Some(node) = self.nodes.get_mut(address) {
            node.is_impaired = is_impaired;
        }
    }

    /// Whether a call to `called` is a reason to ask `address` for its health: only nodes in use are
    /// asked, and those that may have recovered. A node that sends heartbeats is not.
    pub(in crate::servers) fn needs_check(&self, address: &Address, called: &Address) -> bool {
        if self.has_heartbeats && self.watched.as_ref() == Some(address) {
            return false;
        }
        address == called || self.nodes.get(address).is_some_and(|node| node.is_impaired)
    }

    /// The number of nodes that are not just a fallback.
    pub(in crate::servers) fn choices(&self) -> usize {
        self.regular().count()
    }

    /// Whether other nodes rank higher by their locations. Their health does not count, because an
    /// agent that makes no calls does not notice a recovery.
    pub(in crate::servers) fn has_nearer_than(&self, address: &Address) -> bool {
        let Some(own) = self.nodes.get(address) else {
            return true;
        };
        if own.is_fallback {
            return !self.is_cut_off();
        }
        let (best, _) = self.split(self.regular().collect());
        best.iter().all(|(near, _)| *near != address)
    }

    /// Until when a call should wait for the locations of new nodes.
    pub(in crate::servers) fn wait_for_locations(&self, now: Instant) -> Option<Instant> {
        if self.preference == Preference::None || self.regular().nth(1).is_none() {
            return None;
        }
        let newest = self.regular().filter_map(|(_, node)| node.unlocated_since);
        Some(newest.max()? + LOCATION_WAIT).filter(|until| *until > now)
    }

    /// The round trip to a node; zero if it is unknown.
    pub(in crate::servers) fn distance(&self, address: &Address) -> Duration {
        let node = self.nodes.get(address);
        node.and_then(Node::distance).unwrap_or_default()
    }

    /// The client's region, if it has one.
    pub(in crate::servers) fn region(&self) -> Option<&str> {
        match &self.preference {
            Preference::Region(region) => Some(region),
            Preference::None | Preference::Nearest => None,
        }
    }

    /// Why calls leave the client's region.
    pub(in crate::servers) fn region_problem(&self) -> Option<String> {
        let region = self.region()?;
        let nodes = || self.regular().map(|(_, node)| node);
        let own = || nodes().filter(|node| node.is_in(region));
        if own().any(|node| node.exclusion.is_none() && !node.is_impaired) {
            return None;
        }
        if own().next().is_some() {
            return Some(format!("every node of region {region:?} fails or is busy"));
        }
        let are_all_asked = nodes().all(|node| node.unlocated_since.is_none());
        are_all_asked.then(|| format!("no node that answers is in region {region:?}"))
    }

    /// The best of `nodes` that are not overloaded; empty only if `nodes` is.
    pub(super) fn preferred<'a>(&self, mut nodes: Candidates<'a>, now: Instant) -> Candidates<'a> {
        if nodes.iter().any(|(_, node)| !node.is_impaired) {
            nodes.retain(|(_, node)| !node.is_impaired);
        }
        loop {
            let (mut best, others) = self.split(nodes);
            let elsewhere = others.iter().map(|(_, node)| {
                let distance = node.distance().unwrap_or_default();
                node.latency(now).max(distance)
            });
            let Some(elsewhere) = elsewhere.min() else {
                return best;
            };
            // Calls in progress do not count: a burst is no reason to cross an ocean.
            best.retain(|(_, node)| node.latency(now) <= 2 * elsewhere + OVERLOAD_MARGIN);
            if !best.is_empty() {
                return best;
            }
            nodes = others;
        }
    }

    /// Splits `nodes` into the best ones, at least one, and the others.
    fn split<'a>(&self, nodes: Candidates<'a>) -> (Candidates<'a>, Candidates<'a>) {
        let is_own = |node: &Node| self.region().is_some_and(|region| node.is_in(region));
        if nodes.iter().any(|(_, node)| is_own(node)) {
            return nodes.into_iter().partition(|(_, node)| is_own(node));
        }
        let Some(nearest) = nodes.iter().filter_map(|(_, node)| node.distance()).min() else {
            return (nodes, Vec::new());
        };
        let limit = nearest.mul_f64(FAR_FACTOR) + NEAR;
        let is_near = |node: &Node| node.distance().is_some_and(|distance| distance <= limit);
        nodes.into_iter().partition(|(_, node)| is_near(node))
    }

    /// The nodes that are not just a fallback.
    fn regular(&self) -> impl Iterator<Item = (&Address, &Node)> {
        self.nodes.iter().filter(|(_, node)| !node.is_fallback)
    }
}

impl Node {
    fn distance(&self) -> Option<Duration> {
        self.location.as_ref().map(|location| location.distance)
    }

    fn is_in(&self, region: &str) -> bool {
        self.location.as_ref().is_some_and(|at| at.region == region)
    }
}
