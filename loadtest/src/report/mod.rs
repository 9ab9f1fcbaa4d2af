//! The report of a measurement, as text, JSON and a web page.
//!
//! | module | what it does |
//! | --- | --- |
//! | `build`, `curve`, `served` | calculates the figures |
//! | `rollout` | the hosts, shares and SVIDs of a rollout |
//! | `swarm` | joins the phases of a swarm, with their targets |
//! | `limit` | what limited the run |
//! | `sizing` | the number of hosts that the servers carry |
//! | `table` | text for a terminal |
//! | `page` | a web page in one file |
//! | `machine` | describes the machine |

mod build;
mod curve;
mod limit;
mod machine;
mod page;
mod rollout;
mod served;
mod sizing;
mod swarm;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::event::ExecutedEvent;
use crate::members::Member;
use crate::scenario::{Operation, Scenario};
use crate::verdict::Verdict;
pub use build::Source;
pub use limit::Limit;
pub use machine::Machine;
pub use rollout::Rollout;
pub use served::Served;
pub use swarm::{Goal, Phase, SwarmReport, phase_name};
pub(crate) use table::aligned;
pub use table::{duration, table};

/// Names of the two files.
const JSON: &str = "report.json";
const PAGE: &str = "report.html";
/// Version of the JSON format.
const FORMAT: u32 = 1;

/// A report.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Version of this format.
    pub format: u32,
    /// Version of this program.
    pub version: String,
    /// Start in Unix seconds.
    pub began_at: i64,
    /// Name of the scenario.
    pub name: String,
    /// All settings of the scenario.
    pub scenario: Scenario,
    /// Problems and warnings.
    pub verdict: Verdict,
    /// The servers.
    pub servers: Servers,
    /// The machine of the load generator.
    pub machine: Machine,
    /// Operations a second that were due; `None` if every agent performed one.
    pub offered: Option<f64>,
    /// Length of the measured period in seconds.
    pub measured_s: f64,
    /// All operations together.
    pub all: Row,
    /// All operations, failed and missed ones included; missing in old reports.
    #[serde(default)]
    pub served: Served,
    /// By operation.
    pub operations: Vec<Row>,
    /// By node.
    pub nodes: Vec<Row>,
    /// Operations of the busiest node divided by the mean: 1 if all had the same number. `None` for
    /// one node or too few operations.
    #[serde(default)]
    pub balance: Option<f64>,
    /// How evenly agents were served.
    pub agents: Agents,
    /// Errors by operation and code.
    pub errors: Vec<Failed>,
    /// Usage of the servers, and of this program.
    pub processes: Vec<Used>,
    /// Processor time of all servers per successful operation, in milliseconds.
    pub cpu_ms_per_operation: Option<f64>,
    /// Only with hosts: processor time of all servers per host and hour, in milliseconds.
    pub cpu_ms_per_host_hour: Option<f64>,
    /// Longest time without a successful operation, in milliseconds.
    pub pause_max_ms: f64,
    /// Percentiles of the latency: a part from 0 to 1, and milliseconds.
    pub percentiles: Vec<(f64, f64)>,
    /// Curves over the whole run.
    pub curve: Vec<Point>,
    /// Commands that ran during the measurement.
    pub events: Vec<ExecutedEvent>,
    /// Credentials of a swarm that passed verification; only a sample is verified.
    #[serde(default)]
    pub verified: u64,
    /// All phases of the scenario `swarm`. The other figures are those of its phase "mint latency".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swarm: Option<SwarmReport>,
    /// The results of the scenario `rollout`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
    /// Further results, shown before the others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<Table>,
    /// Each objective, and whether it was met.
    #[serde(default)]
    pub objectives: BTreeMap<String, bool>,
    /// What limited the run.
    pub limited_by: Option<String>,
    /// About how many hosts the servers carry.
    pub hosts: Option<u64>,
    /// The workloads of those hosts.
    pub workloads: Option<u64>,
    /// The number of hosts with its assumptions.
    pub estimate: Option<String>,
}

/// Results as text.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// What it shows.
    pub title: String,
    /// The names of the columns, and then the results.
    pub rows: Vec<Vec<String>>,
}

/// The servers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Servers {
    /// The version that they report, or the one from the command line.
    pub version: Option<String>,
    /// Servers that did not answer, with the reason.
    pub absent: Vec<String>,
    /// What the nodes report about themselves.
    #[serde(default)]
    pub members: Vec<Member>,
    /// Limits that they met in other steps than this measurement, each with its step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits_met: Vec<String>,
    /// Lifetime of the SVIDs that they issued, in seconds. It can be shorter than the requested one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub svid_lifetime_s: Option<i64>,
}

impl Servers {
    /// Describes several groups of servers as one.
    pub fn together(groups: impl Iterator<Item = Self>) -> Self {
        let (mut versions, mut absent) = (BTreeSet::new(), Vec::new());
        let mut members = Vec::new();
        let mut lifetimes = Vec::new();
        let mut limits_met = BTreeSet::new();
        for group in groups {
            limits_met.extend(group.limits_met);
            lifetimes.extend(group.svid_lifetime_s);
            // The instances of a run have asked the same nodes.
            members = std::cmp::max_by_key(members, group.members, Vec::len);
            versions.extend(group.version);
            for why in group.absent {
                if !absent.contains(&why) {
                    absent.push(why);
                }
            }
        }
        Self {
            version: versions.into_iter().reduce(|all, next| all + "; " + &next),
            absent,
            members,
            limits_met: limits_met.into_iter().collect(),
            svid_lifetime_s: lifetimes.into_iter().min(),
        }
    }
}

/// Figures of a group of operations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Name of the group.
    pub name: String,
    /// Successful operations a second.
    pub rate: f64,
    /// Successful operations.
    pub done: u64,
    /// Failed operations.
    pub failed: u64,
    /// Latency of successful operations, from the moment at which they were due.
    pub latency: Latency,
}

/// Latencies in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// Mean.
    pub mean: f64,
    /// Median.
    pub p50: f64,
    /// 90th percentile.
    pub p90: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p999: f64,
    /// Maximum.
    pub max: f64,
}

/// How evenly agents were served.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Agents {
    /// Number of agents.
    pub count: usize,
    /// Agents that were refused at least as often as they succeeded.
    pub refused: usize,
    /// Fewest and most successful operations of one agent.
    pub done: (u32, u32),
    /// Mean latency of the median agent and of the slowest one, in milliseconds.
    pub latency_ms: (f64, f64),
    /// Jain's index of the successful operations: 1 if every agent had the same number. `None` if
    /// there are too few.
    pub fairness: Option<f64>,
}

/// Operations that failed with the same code.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Failed {
    /// The operation.
    pub operation: Operation,
    /// The gRPC code, with SPIRE's reason if there is one.
    pub code: String,
    /// Number of failures.
    pub count: u64,
    /// The first error message.
    pub message: String,
}

/// Resource usage of a process during the measurement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Used {
    /// Name of the node, or of this program.
    pub name: String,
    /// Name of its program.
    pub program: String,
    /// Processor time in seconds.
    pub cpu_s: f64,
    /// Largest resident memory in bytes.
    pub memory_max_bytes: u64,
    /// Whether the node reported these figures over the network.
    #[serde(default)]
    pub is_remote: bool,
}

/// A point of the curves.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// Seconds since the start of the run, warm-up included.
    pub at_s: f64,
    /// Whether it is in the measured period.
    pub is_measured: bool,
    /// Successful operations a second.
    pub rate: f64,
    /// Failed operations a second.
    pub failed: f64,
    /// Median, 99th percentile and maximum latency of the operations that were due, in
    /// milliseconds; `None` if none succeeded.
    pub latency_ms: Option<(f64, f64, f64)>,
    /// Processor time of all servers per operation, in milliseconds.
    pub cpu_ms: Option<f64>,
}

/// Why a report cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// A file or folder cannot be accessed.
    #[error("report {}: {cause}", .path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// The system's error.
        cause: io::Error,
    },
    /// The file is not a report.
    #[error("{}: not a report of chancery-load: {why}", .path.display())]
    Foreign {
        /// Its path.
        path: PathBuf,
        /// The reason.
        why: String,
    },
}

impl Report {
    /// Creates the folder of a report before the measurement, so that an error appears early.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn prepare(folder: &Path) -> Result<(), ReportError> {
        std::fs::create_dir_all(folder).map_err(|cause| ReportError::File {
            path: folder.to_owned(),
            cause,
        })
    }

    /// Writes both files into a folder. Returns the path of the web page.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write(&self, folder: &Path) -> Result<PathBuf, ReportError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |cause| ReportError::File { path, cause }
        };
        Self::prepare(folder)?;
        let json = folder.join(JSON);
        let text = serde_json::to_string_pretty(self).map_err(io::Error::from);
        let text = text.map_err(failed(&json))?;
        std::fs::write(&json, &text).map_err(failed(&json))?;
        let page = folder.join(PAGE);
        std::fs::write(&page, page::page(&text)).map_err(failed(&page))?;
        Ok(page)
    }

    /// Reads a report from its folder or JSON file.
    ///
    /// # Errors
    /// It is missing or not a report.
    pub fn read(path: &Path) -> Result<Self, ReportError> {
        let path = if path.is_dir() {
            path.join(JSON)
        } else {
            path.to_owned()
        };
        let text = std::fs::read_to_string(&path).map_err(|cause| ReportError::File {
            path: path.clone(),
            cause,
        })?;
        let report: Self = serde_json::from_str(&text).map_err(|e| ReportError::Foreign {
            path: path.clone(),
            why: e.to_string(),
        })?;
        match report.format {
            FORMAT => Ok(report),
            other => Err(ReportError::Foreign {
                path,
                why: format!("its format is {other}, but this version reads {FORMAT}"),
            }),
        }
    }

    /// The most important result in one line.
    pub fn headline(&self) -> String {
        if let Some((_, problem)) = self.verdict.problems.first() {
            return format!("{}: {problem}", self.name);
        }
        if let Some(swarm) = &self.swarm {
            return format!("{}: {}", self.name, swarm.summary());
        }
        if let Some(rollout) = &self.rollout {
            let (hosts, took) = (rollout.attested, duration(1000.0 * self.measured_s));
            let losses = self.served.losses();
            return format!("{}: {hosts} hosts attested in {took}, {losses}", self.name);
        }
        let latency = &self.all.latency;
        format!(
            "{}: {:.1} operations a second, half within {}, 99 of 100 within {}, {}",
            self.name,
            self.all.rate,
            duration(latency.p50),
            duration(latency.p99),
            self.served.losses()
        )
    }
}
