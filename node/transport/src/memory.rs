//! Refuses connections when the process uses too much memory, as during a mass reconnect.
//!
//! The allocator keeps much of what was freed, so the size of the process does not say how much
//! memory is free. Growth of the process does show that none is free. When the process grows above
//! its limit, the current number of connections becomes the maximum. If it still grows, the maximum
//! becomes lower. The maximum is lifted when the process is well below the limit.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_conditions::catalogue::server::MEMORY_LIMIT_REACHED;
use tokio::sync::Notify;

/// How often the size of the process is read while clients connect. Too short for handshakes to add much memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The memory limit of this process. Cheap to clone; the default is unlimited.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    /// Bytes; `None` if unlimited.
    limit: Option<u64>,
    /// Connections that are always accepted: otherwise a server whose registry alone is above the
    /// limit would serve nobody.
    connections_min: usize,
    state: Arc<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Connections now.
    open: AtomicUsize,
    /// Notified by each new connection.
    connected: Notify,
    /// Set while connections are limited.
    full: Mutex<Option<Full>>,
}

/// The limit on connections.
#[derive(Clone, Copy, Debug)]
struct Full {
    /// Largest size of the process since then, in bytes.
    peak: u64,
    connections_max: usize,
}

/// A connection that uses memory until it is dropped.
#[derive(Debug)]
pub(super) struct MemoryUse(Arc<State>);

impl Drop for MemoryUse {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Memory {
    /// A limit of so many bytes; 0 means unlimited.
    #[must_use]
    pub fn capped(limit: u64, connections_min: u32) -> Self {
        Self {
            limit: (limit > 0).then_some(limit),
            connections_min: connections_min as usize,
            state: Arc::default(),
        }
    }

    /// Checks the size of the process while clients connect or are refused. Never returns if there is a limit.
    pub async fn watch(self) {
        if self.limit.is_none() {
            return;
        }
        loop {
            let Some(bytes) = resident() else {
                tracing::error!(
                    "cannot read the size of this process from /proc/self/status: api.max_memory_mib has no effect"
                );
                return;
            };
            self.check(bytes);
            if self.full().is_none() {
                self.state.connected.notified().await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Admits one more connection; `None` if there is no memory for it.
    pub(super) fn admit(&self) -> Option<MemoryUse> {
        let open = self.state.open.fetch_add(1, Ordering::Relaxed);
        self.state.connected.notify_one();
        // Dropped, and so not counted, if it is refused.
        let admitted = MemoryUse(Arc::clone(&self.state));
        let full = *self.full();
        full.is_none_or(|full| open < full.connections_max)
            .then_some(admitted)
    }

    fn full(&self) -> MutexGuard<'_, Option<Full>> {
        let full = self.state.full.lock();
        full.unwrap_or_else(PoisonError::into_inner)
    }

    /// Adjusts the limit on connections to the size of the process.
    fn check(&self, bytes: u64) {
        let Some(limit) = self.limit else {
            return;
        };
        let open = self.state.open.load(Ordering::Relaxed);
        let mut full = self.full();
        if let Some(full) = full.as_mut().filter(|full| bytes > full.peak) {
            full.peak = bytes;
            if open >= full.connections_max {
                full.connections_max = (open - open / 16).max(self.connections_min);
            }
        } else if full.is_none() && bytes > limit {
            let connections_max = open.max(self.connections_min);
            tracing::warn!(
                bytes,
                limit,
                connections = connections_max,
                "api.max_memory_mib is reached: refusing agents above this number of connections"
            );
            let cause = format_args!("the server uses more than {} MiB of memory", limit >> 20);
            MEMORY_LIMIT_REACHED.raise("", cause);
            *full = Some(Full {
                peak: bytes,
                connections_max,
            });
        } else if full.is_some() && bytes < limit / 10 * 9 {
            *full = None;
            MEMORY_LIMIT_REACHED.clear("");
            tracing::info!(
                bytes,
                limit,
                "memory is below api.max_memory_mib again: accepting all agents"
            );
        }
    }
}

/// Resident size of this process in bytes. `statm` would need `rustix::param::page_size`, which can
/// panic before Linux 6.4 in a process that has disabled core dumps.
fn resident() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.split_once("\nVmRSS:")?.1.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn check_above_limit_keeps_the_number_of_connections() {
        let memory = Memory::capped(1_000, 64);
        let mut open: Vec<MemoryUse> = (0..100).map(|_| memory.admit().unwrap()).collect();
        memory.check(1_000);
        open.push(memory.admit().unwrap());
        memory.check(1_001);
        assert!(memory.admit().is_none() && memory.admit().is_none());
        // A new connection reuses the memory of a closed one.
        open.pop();
        memory.check(1_001);
        open.push(memory.admit().unwrap());
        assert!(memory.admit().is_none());
        // The process still grows: the maximum becomes lower.
        memory.check(1_002);
        open.truncate(95);
        assert!(memory.admit().is_none());
        // It grows although there are fewer connections: they are not the cause.
        open.truncate(80);
        memory.check(1_003);
        open.extend((80..95).map(|_| memory.admit().unwrap()));
        memory.check(900);
        assert!(memory.admit().is_none(), "it is not well below the cap yet");
        memory.check(899);
        assert!(memory.admit().is_some());
    }

    #[test]
    fn admit_tiny_limit_accepts_some_connections() {
        let memory = Memory::capped(1, 64);
        memory.check(1 << 30);
        let open: Vec<_> = std::iter::from_fn(|| memory.admit()).take(1_000).collect();
        assert_eq!(open.len(), 64);
    }

    #[test]
    fn admit_without_limit_accepts_all() {
        let memory = Memory::capped(0, 64);
        memory.check(u64::MAX);
        assert!(memory.admit().is_some());
        assert!(resident().unwrap() > 1 << 20);
    }
}
