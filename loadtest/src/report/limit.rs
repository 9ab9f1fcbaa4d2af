//! Finds what limited a run, or one of its steps.

use super::Report;
use super::build::STARVED;
use crate::members::{Member, missing};

/// Processors limit a run if they are busy for this part of the time.
const BUSY: f64 = 0.8;
/// A rate limit counts if it delayed more than this part of the operations.
const DELAYED: f64 = 0.01;
/// Errors that more processors would not prevent.
const REJECTED: [&str; 4] = [
    "InvalidArgument",
    "NotFound",
    "PermissionDenied",
    "Unimplemented",
];
const RATE_LIMIT: &str =
    "a rate limit of the servers, not their capacity; exempt this machine by `ratelimit.rules`";

/// Why a step was not faster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Limit {
    /// A limit in the servers' configuration.
    Setting(String),
    /// The servers' resources, so the step has measured their capacity.
    Capacity(&'static str),
    /// Anything else.
    Other(&'static str),
}

impl Limit {
    /// Its description in reports.
    pub fn text(&self) -> &str {
        match self {
            Self::Setting(text) => text,
            Self::Capacity(text) | Self::Other(text) => text,
        }
    }

    /// Whether the servers could not have done more.
    pub fn is_capacity(&self) -> bool {
        matches!(self, Self::Capacity(_))
    }

    /// The limits in their configuration that `members` met during so many operations.
    pub fn settings(members: &[Member], operations: u64) -> Vec<Self> {
        let mut found = Vec::new();
        for connections in members.iter().filter_map(|node| node.connections.as_ref()) {
            for key in connections.refused.keys() {
                let origin = match connections.limited_by.as_str() {
                    _ if key != "api.max_connections" => format!("set by `{key}`"),
                    "api.max_connections" => format!("{}, set by `{key}`", connections.limit),
                    cause => format!("{}, derived from their {cause}", connections.limit),
                };
                let text = format!("the servers' limit of connections ({origin})");
                let limit = Self::Setting(text);
                if !found.contains(&limit) {
                    found.push(limit);
                }
            }
        }
        let delayed: f64 = members.iter().map(|m| m.rate_limited_calls as f64).sum();
        if delayed > DELAYED * operations.max(1) as f64 {
            found.push(Self::Setting(RATE_LIMIT.to_owned()));
        }
        found
    }
}

impl Report {
    /// What limited this run. `machines` ran its instances.
    pub fn limit(&self, machines: usize) -> Limit {
        let members = &self.servers.members;
        let due = self.served.due;
        if let Some(setting) = Limit::settings(members, due).into_iter().next() {
            return setting;
        }
        let waits: f64 = members.iter().map(|m| m.signing_waits as f64).sum();
        let is_busy = |node: &Member| node.busy_cores >= BUSY * node.cores as f64;
        let local = self.processes.iter().filter(|used| !used.is_remote);
        let local_cores = local.map(|used| used.cpu_s).sum::<f64>() / self.measured_s;
        let has_kept_up = self.offered.is_some_and(|due| self.all.rate >= 0.9 * due);
        Limit::Other(
            if self.errors.iter().any(|e| e.message.contains("rate limit")) {
                return Limit::Setting(RATE_LIMIT.to_owned());
            } else if self.has_rejections() {
                "failed operations"
            } else if members.iter().any(is_busy) {
                return Limit::Capacity("the processors of a node");
            } else if local_cores >= BUSY * self.machine.cores as f64 * machines as f64 {
                "the processors of the machine that runs chancery-load; use a separate or larger one"
            } else if due == 0 {
                "the size of the run, in which no operation was due; use more agents or a longer duration"
            } else if has_kept_up && self.all.failed == 0 && self.verdict.problems.is_empty() {
                match self.scenario.has_hosts() {
                    true => "the number of hosts, which were all served",
                    false => {
                        "the offered load, which was served; `chancery-load capacity` finds the highest rate"
                    }
                }
            } else if self.verdict.warnings.iter().any(|w| w.starts_with(STARVED)) {
                "chancery-load, which began operations late; use a separate or larger machine"
            } else if waits > 0.5 * self.scenario.batch as f64 * due.max(1) as f64 {
                return Limit::Capacity("the queue for signatures (HSM or processors)");
            } else if self.served.not_begun > self.all.failed {
                "the setting `in_flight`, which is too low for this rate and latency"
            } else if self.all.failed > 0 {
                "failed operations"
            } else if members.is_empty() {
                "unknown, because only Chancery's nodes report their usage"
            } else if missing(members) > 0 {
                "waiting, probably for a server that failed; no other node had busy processors"
            } else {
                "waiting, as for the network, disks or polls; no node had busy processors"
            },
        )
    }

    /// Whether over a twentieth of the operations failed for a reason that load does not explain.
    fn has_rejections(&self) -> bool {
        let rejected = self
            .errors
            .iter()
            .filter(|e| REJECTED.iter().any(|code| e.code.starts_with(code)));
        rejected.map(|e| e.count).sum::<u64>() > self.served.due / 20
    }
}
