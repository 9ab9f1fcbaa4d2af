//! Records the results of operations by time, operation, node and agent.
//!
//! Promises: recording never blocks, because each thread has its own shard. Memory is limited,
//! however long a run takes. Latency is that of successful operations, from the moment at which
//! they were due.

mod shard;

use std::cell::Cell;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use tonic::Status;

use crate::fault::Fault;
pub use shard::{Bin, Failure, Shard};
pub(crate) use shard::{coarse, fine};

/// Largest number of points in the curves.
const BINS_MAX: u32 = 300;

/// A completed operation. Times are since the start of the run.
#[derive(Debug, Clone, Copy)]
pub struct Sample {
    /// Index of its stream.
    pub stream: usize,
    /// Index of the node that answered, or was tried last.
    pub node: usize,
    /// Index of the agent.
    pub agent: usize,
    /// When it was due.
    pub due: Duration,
    /// When it started.
    pub began: Duration,
    /// When it ended.
    pub ended: Duration,
}

/// The dimensions of the records.
#[derive(Debug, Clone)]
pub struct Shape {
    /// Number of streams.
    pub streams: usize,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of agents.
    pub agents: usize,
    /// The measured period; the rest is warm-up.
    pub window: Range<Duration>,
    /// Latest end of an operation.
    pub end_max: Duration,
    /// Shortest interval of the curves.
    pub bin_min: Duration,
}

impl Shape {
    /// Interval of the curves.
    pub(crate) fn bin(&self) -> Duration {
        // Round intervals are easier to read on an axis.
        let lengths = [
            250, 500, 1_000, 2_000, 5_000, 10_000, 30_000, 60_000, 300_000,
        ];
        let lengths = lengths.map(Duration::from_millis);
        let least = self.bin_min.max(self.end_max / BINS_MAX);
        lengths
            .into_iter()
            .find(|length| *length >= least)
            .unwrap_or(least)
    }
}

/// Records results.
pub struct Recorder {
    shape: Shape,
    bin: Duration,
    shards: Box<[Mutex<Shard>]>,
    agents: Box<[AgentTally]>,
    done: AtomicU64,
    failed: AtomicU64,
    last_done_us: AtomicU64,
    pause_max_us: AtomicU64,
}

#[derive(Default)]
struct AgentTally {
    done: AtomicU32,
    failed: AtomicU32,
    refused: AtomicU32,
    latency_us: AtomicU64,
}

/// The results of one agent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AgentShare {
    /// Successful operations.
    pub done: u32,
    /// Failed operations.
    pub failed: u32,
    /// Failed operations that the server refused.
    pub refused: u32,
    /// Mean latency of successful operations.
    pub latency: Duration,
}

impl AgentShare {
    /// Whether the agent had an operation.
    pub fn was_active(&self) -> bool {
        self.done > 0 || self.failed > 0
    }
}

/// Current results, for progress reports.
#[derive(Debug, Clone, Copy, Default)]
pub struct Live {
    /// Successful operations since the start.
    pub done: u64,
    /// Failed operations since the start.
    pub failed: u64,
    /// Median of recent latencies.
    pub p50: Duration,
    /// 99th percentile of recent latencies.
    pub p99: Duration,
}

/// The results of a measurement.
pub struct Measured {
    /// The dimensions of the records.
    pub shape: Shape,
    /// Interval of the curves.
    pub bin: Duration,
    /// The results of all threads.
    pub all: Shard,
    /// By agent.
    pub agents: Vec<AgentShare>,
    /// Longest time without a successful operation.
    pub pause_max: Duration,
}

impl Recorder {
    /// A recorder for `threads` threads.
    pub fn new(shape: Shape, threads: usize) -> Self {
        let shards = (0..threads.max(1)).map(|_| Mutex::new(Shard::new(&shape)));
        Self {
            bin: shape.bin(),
            shards: shards.collect(),
            agents: (0..shape.agents).map(|_| AgentTally::default()).collect(),
            done: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            last_done_us: AtomicU64::new(micros(shape.window.start)),
            pause_max_us: AtomicU64::new(0),
            shape,
        }
    }

    /// Records a completed operation.
    pub fn record(&self, sample: Sample, outcome: Result<(), &Status>) {
        let is_measured = self.shape.window.contains(&sample.due);
        let fault = outcome.err().map(Fault::of);
        let agent = &self.agents[sample.agent % self.agents.len()];
        match &fault {
            None => {
                self.done.fetch_add(1, Relaxed);
                self.note_pause(sample.ended);
                if is_measured {
                    agent.done.fetch_add(1, Relaxed);
                    agent
                        .latency_us
                        .fetch_add(micros(sample.ended - sample.due), Relaxed);
                }
            }
            Some(fault) => {
                self.failed.fetch_add(1, Relaxed);
                if is_measured {
                    agent.failed.fetch_add(1, Relaxed);
                    let refused = u32::from(fault.kind.is_refusal());
                    agent.refused.fetch_add(refused, Relaxed);
                }
            }
        }
        self.shard().add(&self.shape, self.bin, sample, fault);
    }

    /// Records an operation that did not start, because too many were in progress.
    pub fn miss(&self, stream: usize, due: Duration) {
        self.failed.fetch_add(1, Relaxed);
        self.shard().miss(&self.shape, self.bin, stream, due);
    }

    /// Results at `now`.
    pub fn live(&self, now: Duration) -> Live {
        let mut recent = coarse();
        let current = shard::index(now, self.bin);
        for shard in &self.shards {
            let shard = lock(shard);
            let bins = shard
                .bins
                .iter()
                .take(current + 1)
                .skip(current.saturating_sub(1));
            for latency in bins.filter_map(|bin| bin.latency.as_ref()) {
                merge(&mut recent, latency);
            }
        }
        Live {
            done: self.done.load(Relaxed),
            failed: self.failed.load(Relaxed),
            p50: quantile(&recent, 0.5),
            p99: quantile(&recent, 0.99),
        }
    }

    /// The merged results of all threads.
    pub fn measured(&self) -> Measured {
        self.measured_until(Duration::MAX)
    }

    /// The same for a run that was stopped at `end`.
    pub fn measured_until(&self, end: Duration) -> Measured {
        let end = end.min(self.shape.window.end);
        let mut all = Shard::new(&self.shape);
        for shard in &self.shards {
            all.merge(&lock(shard));
        }
        let mut pause_max_us = self.pause_max_us.load(Relaxed);
        // The period of a wave has no end.
        if self.shape.window.end < Duration::MAX {
            let last = self.last_done_us.load(Relaxed);
            pause_max_us = pause_max_us.max(micros(end).saturating_sub(last));
        }
        let agents = self.agents.iter().map(|agent| {
            let done = agent.done.load(Relaxed);
            let latency_us = agent.latency_us.load(Relaxed) / u64::from(done.max(1));
            AgentShare {
                done,
                failed: agent.failed.load(Relaxed),
                refused: agent.refused.load(Relaxed),
                latency: Duration::from_micros(latency_us),
            }
        });
        Measured {
            shape: self.shape.clone(),
            bin: self.bin,
            all,
            agents: agents.collect(),
            pause_max: Duration::from_micros(pause_max_us),
        }
    }

    fn note_pause(&self, ended: Duration) {
        if self.shape.window.contains(&ended) {
            let ended = micros(ended);
            let before = self.last_done_us.fetch_max(ended, Relaxed);
            self.pause_max_us
                .fetch_max(ended.saturating_sub(before), Relaxed);
        }
    }

    /// The shard of this thread. It is locked by another thread only while results are read.
    fn shard(&self) -> MutexGuard<'_, Shard> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static THREAD: Cell<Option<usize>> = const { Cell::new(None) });
        let thread = THREAD
            .get()
            .unwrap_or_else(|| THREADS.fetch_add(1, Relaxed));
        THREAD.set(Some(thread));
        lock(&self.shards[thread % self.shards.len()])
    }
}

/// A quantile of the latency; zero if there are no records.
pub fn quantile<T: hdrhistogram::Counter>(of: &Histogram<T>, part: f64) -> Duration {
    Duration::from_micros(of.value_at_quantile(part))
}

/// Adds the counts of one histogram to another with the same bounds.
fn merge<T: hdrhistogram::Counter>(to: &mut Histogram<T>, from: &Histogram<T>) {
    let merged = to.add(from);
    debug_assert!(
        merged.is_ok(),
        "histograms of one recorder have the same bounds"
    );
}

pub(crate) fn micros(of: Duration) -> u64 {
    u64::try_from(of.as_micros()).unwrap_or(u64::MAX)
}

fn lock(of: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
