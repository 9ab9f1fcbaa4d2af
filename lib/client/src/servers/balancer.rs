//! Selects the node for each call, from the results of earlier calls. Clock and random numbers are
//! parameters.
//!
//! Of two random [preferred](preference) nodes, the less busy one receives the call, if the
//! difference is clear. An agent's watched node is always the first of the two, and loses a call only
//! if it is clearly slower. A node that failed is excluded for a time that grows with each failure.
//! Then a single call probes whether it works again.

mod preference;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

pub(super) use self::preference::{Location, NEAR, Preference};
use super::Address;

/// Shorter latencies count as equal, so that healthy nodes share the calls evenly.
const LATENCY_FLOOR: Duration = Duration::from_millis(50);
/// The weight of a measured latency halves after this time, so that a slow node is tried again.
const LATENCY_HALF_LIFE: Duration = Duration::from_secs(5);
/// A node is skipped if it is this many times as busy as the other one.
const BUSY_FACTOR: f64 = 2.0;
/// Longest exclusion after the first failure.
const EXCLUSION_FIRST: Duration = Duration::from_secs(1);
/// Longest exclusion.
const EXCLUSION_MAX: Duration = Duration::from_secs(8);
/// Longest pause that a node can request for itself.
const REQUESTED_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Calls that may be sent to a second node because the first is slow; ten responses or heartbeats
/// add one more.
/// Without this limit, hedging would slow down an overloaded cluster.
const HEDGE_BUDGET_MAX: f64 = 3.0;
const HEDGE_BUDGET_PER_ANSWER: f64 = 0.1;

/// Why a node receives no calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exclusion {
    /// A call failed.
    Failed,
    /// The node requested a pause.
    Busy,
}

#[derive(Debug)]
struct Node {
    /// Named only in the configuration. Used if no member of the cluster is available.
    is_fallback: bool,
    /// Calls in progress.
    calls: u32,
    /// Smoothed latency at the time `seen`.
    latency: Duration,
    seen: Instant,
    /// Recent failures; each response reduces the number.
    failures: u32,
    /// The exclusion and its end. After the end, a probe must succeed first.
    exclusion: Option<(Exclusion, Instant)>,
    /// Whether a probe is in progress.
    has_probe: bool,
    location: Option<Location>,
    /// The last attempt to locate it has failed. Those attempts continue, so calls need not probe it.
    is_unreachable: bool,
    /// The node says that it has a fault.
    is_impaired: bool,
    /// Set until the first attempt to locate the node has ended.
    unlocated_since: Option<Instant>,
}

impl Node {
    fn new(now: Instant) -> Self {
        Self {
            is_fallback: false,
            calls: 0,
            latency: Duration::ZERO,
            seen: now,
            failures: 0,
            exclusion: None,
            has_probe: false,
            location: None,
            is_unreachable: false,
            is_impaired: false,
            unlocated_since: Some(now),
        }
    }

    fn is_available(&self, now: Instant) -> bool {
        match self.exclusion {
            None => true,
            Some((_, until)) => until <= now && !self.has_probe,
        }
    }

    /// Smoothed latency, reduced by its age.
    fn latency(&self, now: Instant) -> Duration {
        let age = now.saturating_duration_since(self.seen).as_secs_f64();
        let counts = (-age / LATENCY_HALF_LIFE.as_secs_f64()).exp2();
        self.latency.mul_f64(counts)
    }

    /// Estimated seconds for a call while no other is in progress.
    fn call_seconds(&self, now: Instant) -> f64 {
        self.latency(now).max(LATENCY_FLOOR).as_secs_f64()
    }

    /// Estimated seconds for one more call.
    fn cost(&self, now: Instant) -> f64 {
        self.call_seconds(now) * f64::from(self.calls + 1)
    }
}

/// A call in progress.
#[derive(Debug)]
pub(super) struct CallTicket {
    pub(super) address: Address,
    pub(super) began: Instant,
    /// Whether the call probes an excluded node.
    pub(super) is_probe: bool,
}

/// The result of a call, as far as it concerns the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The node answered, possibly with an error for this request.
    Answered,
    /// No response, or a temporary error.
    Failed,
    /// The node requested a pause.
    Busy(Duration),
    /// The caller no longer waits.
    Abandoned,
}

/// The nodes and their state.
#[derive(Debug)]
pub(super) struct Balancer {
    nodes: BTreeMap<Address, Node>,
    hedge_budget: f64,
    preference: Preference,
    /// The node of the agent's stream. After a renewal of its SVID, that of its next stream.
    watched: Option<Address>,
    /// The watched node reports its health by itself.
    has_heartbeats: bool,
}

impl Balancer {
    pub(super) fn new() -> Self {
        Self {
            nodes: BTreeMap::new(),
            hedge_budget: HEDGE_BUDGET_MAX,
            preference: Preference::None,
            watched: None,
            has_heartbeats: false,
        }
    }

    /// Sets the members of the cluster and the configured nodes. Known nodes keep their state.
    pub(super) fn set(
        &mut self,
        members: &BTreeSet<Address>,
        configured: &BTreeSet<Address>,
        now: Instant,
    ) {
        self.nodes
            .retain(|address, _| members.contains(address) || configured.contains(address));
        for address in members.union(configured) {
            let node = self.nodes.entry(address.clone());
            let node = node.or_insert_with(|| Node::new(now));
            node.is_fallback = !members.is_empty() && !members.contains(address);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub(super) fn has(&self, address: &Address) -> bool {
        self.nodes.contains_key(address)
    }

    /// Whether the node is known, and the last attempt to reach it has not failed.
    pub(super) fn works(&self, address: &Address) -> bool {
        self.nodes.get(address).is_some_and(|node| {
            !node.is_unreachable && !matches!(node.exclusion, Some((Exclusion::Failed, _)))
        })
    }

    pub(super) fn set_watched(&mut self, address: Option<Address>) {
        self.watched = address;
        self.has_heartbeats = false;
    }

    /// Replaces the watched node, if there is one, by a random preferred node.
    pub(super) fn choose_next_watched(
        &mut self,
        now: Instant,
        random_below: impl FnMut(usize) -> usize,
    ) {
        if self.watched.take().is_some() {
            self.watched = self.pick(now, &[], random_below);
        }
    }

    pub(super) fn note_heartbeat(&mut self, address: &Address, is_impaired: bool) {
        self.has_heartbeats = true;
        self.set_impaired(address, is_impaired);
        // An agent makes too few calls to refill the budget.
        self.refill_hedge_budget();
    }

    fn refill_hedge_budget(&mut self) {
        let more = self.hedge_budget + HEDGE_BUDGET_PER_ANSWER;
        self.hedge_budget = more.min(HEDGE_BUDGET_MAX);
    }

    /// Whether no member answers. Behind a load balancer, only the configured address may ever answer.
    fn is_cut_off(&self) -> bool {
        let mut nodes = self.nodes.values();
        nodes.all(|node| node.is_fallback || node.is_unreachable)
    }

    /// The node for the next call, except those in `asked`. `random_below(n)` returns a random
    /// number smaller than `n`. `None` if there is no other node, or all requested a pause.
    pub(super) fn pick(
        &self,
        now: Instant,
        asked: &[Address],
        mut random_below: impl FnMut(usize) -> usize,
    ) -> Option<Address> {
        let left = || self.nodes.iter().filter(|(a, _)| !asked.contains(a));
        let is_cut_off = self.is_cut_off();
        for is_fallback in [is_cut_off, !is_cut_off] {
            let able: Vec<_> = left()
                .filter(|(_, node)| node.is_fallback == is_fallback && node.is_available(now))
                .collect();
            match self.preferred(able, now).as_slice() {
                [] => {}
                [(address, _)] => return Some((*address).clone()),
                several => {
                    let watched = several
                        .iter()
                        .position(|(address, _)| self.watched.as_ref() == Some(*address));
                    let one = watched.unwrap_or_else(|| random_below(several.len()));
                    // A different node, all with equal probability.
                    let other = (one + 1 + random_below(several.len() - 1)) % several.len();
                    let (one, other) = (several[one], several[other]);
                    // Calls in progress are no reason for a handshake with another node.
                    let cost = match watched {
                        Some(_) => Node::call_seconds,
                        None => Node::cost,
                    };
                    let is_busy = cost(one.1, now) > BUSY_FACTOR * cost(other.1, now);
                    return Some(if is_busy { other.0 } else { one.0 }.clone());
                }
            }
        }
        // All nodes failed. The one whose exclusion ends first is the best choice.
        let failed = left().filter_map(|(address, node)| match node.exclusion {
            Some((Exclusion::Failed, until)) => Some((until, address)),
            _ => None,
        });
        failed.min().map(|(_, address)| address.clone())
    }

    /// When a node accepts calls again; later than `now` only if all nodes requested a pause.
    pub(super) fn next_available_at(&self, now: Instant) -> Instant {
        let each = self.nodes.values().map(|node| match node.exclusion {
            Some((Exclusion::Busy, until)) => until.max(now),
            _ => now,
        });
        each.min().unwrap_or(now)
    }

    /// Records the start of a call.
    pub(super) fn begin(&mut self, address: Address, now: Instant) -> CallTicket {
        let mut is_probe = false;
        if let Some(node) = self.nodes.get_mut(&address) {
            node.calls += 1;
            is_probe = node.exclusion.is_some() && !node.has_probe;
            node.has_probe |= is_probe;
        }
        CallTicket {
            address,
            began: now,
            is_probe,
        }
    }

    /// Records the result of a call; `fraction` is a random number from 0 to 1.
    pub(super) fn end(
        &mut self,
        ticket: &CallTicket,
        outcome: Outcome,
        now: Instant,
        fraction: f64,
    ) {
        // The node may have left the cluster.
        let Some(node) = self.nodes.get_mut(&ticket.address) else {
            return;
        };
        node.calls = node.calls.saturating_sub(1);
        node.has_probe &= !ticket.is_probe;
        match outcome {
            Outcome::Abandoned => {}
            Outcome::Answered => {
                let took = now.saturating_duration_since(ticket.began);
                node.latency = (node.latency(now) * 2 + took) / 3;
                node.seen = now;
                node.is_unreachable = false;
                node.failures = node.failures.saturating_sub(1);
                // A response to an earlier call does not end a requested pause.
                if !matches!(node.exclusion, Some((Exclusion::Busy, until)) if until > now) {
                    node.exclusion = None;
                }
                self.refill_hedge_budget();
            }
            Outcome::Busy(pause) => {
                node.exclusion = Some((Exclusion::Busy, now + pause.min(REQUESTED_PAUSE_MAX)));
            }
            // Concurrent calls that fail count as one failure.
            Outcome::Failed if node.exclusion.is_some() && !ticket.is_probe => {}
            Outcome::Failed => {
                let longest = EXCLUSION_FIRST * 2_u32.saturating_pow(node.failures.min(16));
                let pause = longest.min(EXCLUSION_MAX).mul_f64(0.5 + fraction / 2.0);
                node.failures += 1;
                node.exclusion = Some((Exclusion::Failed, now + pause));
            }
        }
    }

    /// Nodes that are excluded.
    #[cfg(test)]
    pub(super) fn out(&self, now: Instant) -> Vec<Address> {
        let out = self
            .nodes
            .iter()
            .filter(|(_, node)| !node.is_available(now));
        out.map(|(address, _)| address.clone()).collect()
    }

    /// Whether a call may also be sent to another node while `silent` have not answered. Always if
    /// one of them failed before; otherwise the budget limits it.
    pub(super) fn may_hedge(&mut self, silent: &[Address]) -> bool {
        let mut silent = silent.iter().filter_map(|a| self.nodes.get(a));
        if silent.any(|node| node.exclusion.is_some()) {
            return true;
        }
        let may = self.hedge_budget >= 1.0;
        if may {
            self.hedge_budget -= 1.0;
        }
        may
    }
}

#[cfg(test)]
mod tests;
