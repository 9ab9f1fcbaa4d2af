//! Several instances that run one scenario at the same time, and their common report.
//!
//! Promises: percentiles come from the sum of the histograms, so they are those that one instance
//! would have measured for all operations. A report has every instance of its run exactly once.

mod histograms;

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::measure::{AgentShare, Bin, Measured, Shard, coarse};
use crate::report::{Report, Servers, Source, Table, Used};
use crate::run::{Outcome, shape};
pub use histograms::Histograms;
use histograms::NODES_MAX;

/// Largest number of instances in a run.
const INSTANCES_MAX: usize = 1000;

/// One of the instances of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    /// From 0.
    pub index: usize,
    /// Number of all instances.
    pub count: usize,
    /// Unix second of their common start.
    pub start_at: i64,
}

/// Why results cannot be stored or merged.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// A file cannot be used.
    #[error("{}: {why}", .path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// The results are not those of all instances of one run.
    #[error("cannot merge: {0}")]
    Mismatch(String),
}

impl Instance {
    /// Checks the numbers.
    ///
    /// # Errors
    /// One is out of range.
    pub fn check(&self) -> Result<(), String> {
        let Self { index, count, .. } = *self;
        if !(1..=INSTANCES_MAX).contains(&count) {
            return Err(format!(
                "a run has 1 to {INSTANCES_MAX} instances, not {count}"
            ));
        }
        match index < count {
            true => Ok(()),
            false => Err(format!(
                "there is no instance {index} among {count}; they are numbered from 0"
            )),
        }
    }
}

/// The report of all instances of a run.
///
/// # Errors
/// An instance is missing or repeated, or belongs to another run.
pub fn merge(mut parts: Vec<Histograms>) -> Result<Report, MergeError> {
    parts.sort_by_key(|part| part.instance.index);
    let first = check_complete(&parts).map_err(MergeError::Mismatch)?;
    let nodes = node_names(&parts).map_err(MergeError::Mismatch)?;
    // Instances on the same machine have measured the same server processes.
    let metering = parts.iter().find(|part| !part.servers_used.is_empty());
    let metering = metering.unwrap_or(first);
    let own = parts.iter().map(|part| &part.own_used);
    let outcome = Outcome {
        measured: sum(first, &parts, &nodes),
        operations: first.scenario.operations(),
        nodes,
        began_at: first.instance.start_at,
        took: longest(&parts, |part| part.took_us),
        servers: metering.servers_used.clone(),
        own: Used {
            cpu_s: own.clone().map(|used| used.cpu_s).sum(),
            memory_max_bytes: own.map(|used| used.memory_max_bytes).fold(0, u64::max),
            ..first.own_used.clone()
        },
        metered: Duration::from_micros(metering.metered_us),
        cpu: Vec::new(),
        events: parts.iter().flat_map(|part| part.events.clone()).collect(),
        verified: parts.iter().map(|part| part.verified).sum(),
        samples: Vec::new(),
    };
    let mut report = Report::new(&Source {
        name: &first.name,
        scenario: &first.scenario,
        is_rate_given: first.is_rate_given,
        servers: Servers::together(parts.iter().map(|part| part.servers.clone())),
        machine: first.machine.clone(),
        outcome: &outcome,
    });
    report.tables.push(instances(&parts));
    Ok(report)
}

/// Returns the first of the sorted parts if they are all instances of one run.
fn check_complete(parts: &[Histograms]) -> Result<&Histograms, String> {
    let first = parts.first().ok_or("there are no results")?;
    let Instance {
        index,
        count,
        start_at,
    } = first.instance;
    for part in parts {
        let difference = match part.instance {
            other if other.start_at != start_at => "start times",
            other if other.count != count => "numbers of instances",
            _ if part.scenario != first.scenario => "scenarios",
            _ => continue,
        };
        return Err(format!(
            "instances {index} and {} have different {difference}; give the results of one run",
            part.instance.index
        ));
    }
    let indexes: Vec<_> = parts.iter().map(|part| part.instance.index).collect();
    if let Some(pair) = indexes.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("instance {} is given twice", pair[0]));
    }
    let missing = (0..count).filter(|index| !indexes.contains(index));
    let missing: Vec<_> = missing.map(|index| index.to_string()).collect();
    match missing.is_empty() {
        true => Ok(first),
        false => Err(format!(
            "these of {count} instances have no results: {}; check their output for errors",
            missing.join(", ")
        )),
    }
}

/// Instances may have called different nodes.
fn node_names(parts: &[Histograms]) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    for (name, _) in parts.iter().flat_map(|part| &part.nodes) {
        if !names.contains(name) {
            names.push(name.clone());
        }
        if names.len() > NODES_MAX {
            return Err(format!("the instances called more than {NODES_MAX} nodes"));
        }
    }
    Ok(names)
}

fn sum(first: &Histograms, parts: &[Histograms], nodes: &[String]) -> Measured {
    let agents = parts.iter().flat_map(|part| &part.agents);
    let agents = agents.map(|&(done, failed, refused, latency_us)| AgentShare {
        done,
        failed,
        refused,
        latency: Duration::from_micros(latency_us),
    });
    let agents: Vec<_> = agents.collect();
    let shape = shape(&first.scenario, nodes.len(), agents.len());
    let mut all = Shard::new(&shape);
    for part in parts {
        add(&mut all, part, nodes);
    }
    Measured {
        bin: shape.bin(),
        shape,
        all,
        agents,
        pause_max: longest(parts, |part| part.pause_max_us),
    }
}

fn add(all: &mut Shard, part: &Histograms, nodes: &[String]) {
    all.due += part.due;
    for &(us, count) in &part.late {
        all.late.saturating_record_n(us, count);
    }
    for (name, streams) in &part.nodes {
        let node = nodes.iter().position(|known| known == name);
        let node = node.expect("`nodes` has the names of all parts");
        for (stream, results) in streams.iter().enumerate() {
            all.on_time[stream][node] += results.done;
            all.failed[stream][node] += results.failed;
            for &(us, count) in &results.latency {
                all.latency[stream][node].saturating_record_n(us, count);
            }
        }
    }
    for (stream, fault, count) in &part.failures {
        all.fail(*stream, fault.clone(), *count);
    }
    let bins = all.bins.len().max(part.bins.len());
    all.bins.resize(bins, Bin::default());
    for (bin, results) in all.bins.iter_mut().zip(&part.bins) {
        bin.done += results.done;
        bin.failed += results.failed;
        for &(us, count) in &results.latency {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            bin.latency
                .get_or_insert_with(coarse)
                .saturating_record_n(us, count);
        }
    }
}

fn longest(parts: &[Histograms], us: impl Fn(&Histograms) -> u64) -> Duration {
    Duration::from_micros(parts.iter().map(us).fold(0, u64::max))
}

fn instances(parts: &[Histograms]) -> Table {
    let head = [
        "instance",
        "operations",
        "failed or not begun",
        "processors",
        "processor time",
    ];
    let rows = parts.iter().map(|part| {
        let lost: u64 = part.failures.iter().map(|(.., count)| count).sum();
        vec![
            part.instance.index.to_string(),
            part.due.to_string(),
            lost.to_string(),
            part.machine.cores.to_string(),
            format!("{:.2} s", part.own_used.cpu_s),
        ]
    });
    Table {
        title: "Instances".into(),
        rows: [head.map(str::to_owned).into()]
            .into_iter()
            .chain(rows)
            .collect(),
    }
}

#[cfg(test)]
mod tests;
