//! How many connections a port has, and how many it has refused at each limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// A limit that a connection has met.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exceeded {
    Connections,
    Source,
    Anonymous,
    Memory,
}

impl Exceeded {
    const ALL: [Self; 4] = [
        Self::Connections,
        Self::Source,
        Self::Anonymous,
        Self::Memory,
    ];

    /// The configuration key of this limit on the agent port.
    pub(super) fn key(self) -> &'static str {
        match self {
            Self::Connections => "api.max_connections",
            Self::Source => "api.max_connections_per_source",
            Self::Anonymous => "api.max_anonymous_connections_per_source",
            Self::Memory => "api.max_memory_mib",
        }
    }

    /// The label `reason` of the metric.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Connections | Self::Source | Self::Anonymous => "limit",
        }
    }

    /// Whether the whole port is full, and not only the share of the client's address.
    pub(super) fn is_of_port(self) -> bool {
        matches!(self, Self::Connections | Self::Memory)
    }
}

/// The counters of one port. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct PortUsage(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    open: AtomicU32,
    refused: [AtomicU64; Exceeded::ALL.len()],
}

/// Counts towards the limit of its port until it is dropped.
#[derive(Debug)]
pub(super) struct OpenConnection(PortUsage);

impl PortUsage {
    /// The connections that count towards the limit now.
    pub fn open(&self) -> u32 {
        self.0.open.load(Ordering::Relaxed)
    }

    /// How many connections each limit has refused, by its configuration key. Omits those that refused none.
    pub fn refused(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Exceeded::ALL
            .into_iter()
            .zip(&self.0.refused)
            .map(|(limit, count)| (limit.key(), count.load(Ordering::Relaxed)))
            .filter(|(_, count)| *count > 0)
    }

    /// Counts one more connection; `None` if `max` are open.
    pub(super) fn add(&self, max: u32) -> Option<OpenConnection> {
        let one_more = |open| (open < max).then_some(open + 1);
        self.0
            .open
            .try_update(Ordering::Relaxed, Ordering::Relaxed, one_more)
            .ok()?;
        Some(OpenConnection(self.clone()))
    }

    pub(super) fn count_refused(&self, limit: Exceeded) {
        self.0.refused[limit as usize].fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}
