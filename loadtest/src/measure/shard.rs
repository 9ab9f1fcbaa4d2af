//! The records of one thread.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::{Sample, Shape, merge, micros};
use crate::fault::{Fault, Kind};

/// Largest recorded latency in microseconds: one hour.
const LATENCY_US_MAX: u64 = 3_600_000_000;
/// Largest number of distinct errors. Further ones are counted together.
const FAILURES_MAX: usize = 50;

/// The records of one thread, or the sum of all.
pub struct Shard {
    /// Latencies of successful operations in microseconds, by stream and node.
    pub latency: Vec<Vec<Histogram<u64>>>,
    /// Failed operations, by stream and node.
    pub failed: Vec<Vec<u64>>,
    /// Operations that were due.
    pub due: u64,
    /// Operations that ended successfully in the measured period, by stream and node.
    pub on_time: Vec<Vec<u64>>,
    /// Delay between the due time and the start of operations, in microseconds.
    pub late: Histogram<u64>,
    /// By stream and code.
    pub failures: BTreeMap<(usize, String), Failure>,
    /// Curves over the whole run.
    pub bins: Vec<Bin>,
}

/// Operations that failed with the same code.
#[derive(Debug, Clone)]
pub struct Failure {
    /// Their number.
    pub count: u64,
    /// The first error message.
    pub message: String,
    /// The kind of the error.
    pub kind: Kind,
}

/// A point of the curves.
#[derive(Debug, Clone, Default)]
pub struct Bin {
    /// Operations that succeeded in this interval.
    pub done: u64,
    /// Operations that failed in this interval.
    pub failed: u64,
    /// Latencies of operations that were due in this interval, in microseconds.
    pub latency: Option<Histogram<u32>>,
}

impl Shard {
    pub(crate) fn new(shape: &Shape) -> Self {
        Self {
            latency: vec![vec![fine(); shape.nodes]; shape.streams],
            failed: vec![vec![0; shape.nodes]; shape.streams],
            due: 0,
            on_time: vec![vec![0; shape.nodes]; shape.streams],
            late: fine(),
            failures: BTreeMap::new(),
            bins: Vec::new(),
        }
    }

    pub(super) fn add(
        &mut self,
        shape: &Shape,
        bin: Duration,
        sample: Sample,
        fault: Option<Fault>,
    ) {
        let latency_us = micros(sample.ended.saturating_sub(sample.due));
        let is_measured = shape.window.contains(&sample.due);
        if is_measured {
            self.due += 1;
            self.late
                .saturating_record(micros(sample.began.saturating_sub(sample.due)));
        }
        let Some(fault) = fault else {
            self.bin(sample.ended, bin).done += 1;
            let latency = &mut self.bin(sample.due, bin).latency;
            latency
                .get_or_insert_with(coarse)
                .saturating_record(latency_us);
            self.on_time[sample.stream][sample.node] +=
                u64::from(shape.window.contains(&sample.ended));
            if is_measured {
                self.latency[sample.stream][sample.node].saturating_record(latency_us);
            }
            return;
        };
        self.bin(sample.ended, bin).failed += 1;
        if is_measured {
            self.failed[sample.stream][sample.node] += 1;
            self.fail(sample.stream, fault, 1);
        }
    }

    pub(super) fn miss(&mut self, shape: &Shape, bin: Duration, stream: usize, due: Duration) {
        self.bin(due, bin).failed += 1;
        if shape.window.contains(&due) {
            self.due += 1;
            let fault = Fault {
                code: "NotBegun".into(),
                message: "the limit `in_flight` was reached".into(),
                kind: Kind::NotBegun,
            };
            self.fail(stream, fault, 1);
        }
    }

    pub(crate) fn fail(&mut self, stream: usize, fault: Fault, count: u64) {
        let is_known = self.failures.contains_key(&(stream, fault.code.clone()));
        let code = match is_known || self.failures.len() < FAILURES_MAX {
            true => fault.code,
            false => "others".into(),
        };
        let failure = self.failures.entry((stream, code));
        let failure = failure.or_insert(Failure {
            count: 0,
            message: fault.message,
            kind: fault.kind,
        });
        failure.count += count;
    }

    pub(super) fn merge(&mut self, other: &Self) {
        let both = self
            .latency
            .iter_mut()
            .flatten()
            .zip(other.latency.iter().flatten());
        both.for_each(|(to, from)| merge(to, from));
        for (to, from) in [
            (&mut self.failed, &other.failed),
            (&mut self.on_time, &other.on_time),
        ] {
            let both = to.iter_mut().flatten().zip(from.iter().flatten());
            both.for_each(|(to, from)| *to += from);
        }
        self.due += other.due;
        merge(&mut self.late, &other.late);
        for ((stream, code), failure) in &other.failures {
            let fault = Fault {
                code: code.clone(),
                message: failure.message.clone(),
                kind: failure.kind,
            };
            self.fail(*stream, fault, failure.count);
        }
        if self.bins.len() < other.bins.len() {
            self.bins.resize(other.bins.len(), Bin::default());
        }
        for (to, from) in self.bins.iter_mut().zip(&other.bins) {
            to.done += from.done;
            to.failed += from.failed;
            if let Some(latency) = &from.latency {
                merge(to.latency.get_or_insert_with(coarse), latency);
            }
        }
    }

    fn bin(&mut self, at: Duration, length: Duration) -> &mut Bin {
        let index = index(at, length);
        if self.bins.len() <= index {
            self.bins.resize(index + 1, Bin::default());
        }
        &mut self.bins[index]
    }
}

/// Index of the interval that contains a time.
pub(super) fn index(at: Duration, length: Duration) -> usize {
    usize::try_from(at.as_micros() / length.as_micros().max(1)).unwrap_or(usize::MAX)
}

/// Three significant digits.
pub(crate) fn fine() -> Histogram<u64> {
    histogram(3)
}

/// Two significant digits, because there is one for each interval.
pub(crate) fn coarse() -> Histogram<u32> {
    histogram(2)
}

fn histogram<T: hdrhistogram::Counter>(digits: u8) -> Histogram<T> {
    Histogram::new_with_max(LATENCY_US_MAX, digits).expect("these bounds are allowed")
}
