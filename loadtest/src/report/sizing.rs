//! The end of a report: what limited the run, and how many workloads the servers carry.

use std::collections::BTreeSet;

use super::Report;
use super::build::STARVED;
use crate::members::Member;
use crate::scenario::Operation;

/// Processors limit a run if they are busy for this part of the time.
const BUSY: f64 = 0.8;
/// Errors that more processors would not prevent.
const REJECTED: [&str; 4] = [
    "InvalidArgument",
    "NotFound",
    "PermissionDenied",
    "Unimplemented",
];
/// These three are the assumptions of `docs/guides/capacity.md`.
const RENEWED_AFTER: f64 = 0.45;
const LOAD_SHARE: f64 = 0.25;
const BYTES_PER_WORKLOAD: u64 = 4096;

impl Report {
    /// What limited this run, and whether that was the servers' capacity. `machines` ran its instances.
    pub fn limit(&self, machines: usize) -> (&'static str, bool) {
        let members = &self.servers.members;
        let share = |count: fn(&Member) -> u64| {
            members.iter().map(|m| count(m) as f64).sum::<f64>() / self.served.due.max(1) as f64
        };
        let was_refused = self.errors.iter().any(|e| e.message.contains("rate limit"));
        let is_busy = |node: &Member| node.busy_cores >= BUSY * node.cores as f64;
        let local = self.processes.iter().filter(|used| !used.is_remote);
        let local_cores = local.map(|used| used.cpu_s).sum::<f64>() / self.measured_s;
        let has_kept_up = self.offered.is_some_and(|due| self.all.rate >= 0.9 * due);
        let not_capacity = if was_refused || share(|m| m.rate_limited_calls) > 0.01 {
            "a rate limit of the servers, not their capacity; exempt this machine by `ratelimit.rules`"
        } else if self.has_rejections() {
            "failed operations"
        } else if members.iter().any(is_busy) {
            return ("the processors of a node", true);
        } else if local_cores >= BUSY * self.machine.cores as f64 * machines as f64 {
            "the processors of the machine that runs chancery-load; use a separate or larger one"
        } else if has_kept_up && self.all.failed == 0 && self.verdict.problems.is_empty() {
            "the offered load, which was served; `chancery-load capacity` finds the highest rate"
        } else if self.verdict.warnings.iter().any(|w| w.starts_with(STARVED)) {
            "chancery-load, which began operations late; use a separate or larger machine"
        } else if share(|m| m.signing_waits) > 0.5 * self.scenario.batch as f64 {
            return ("the queue for signatures (HSM or processors)", true);
        } else if self.served.not_begun > self.all.failed {
            "the setting `in_flight`, which is too low for this rate and latency"
        } else if self.all.failed > 0 {
            "failed operations"
        } else if members.is_empty() {
            "unknown, because only Chancery's nodes report their usage"
        } else {
            "waiting, as for the network, disks or polls; no node had busy processors"
        };
        (not_capacity, false)
    }

    /// Whether over a twentieth of the operations failed for a reason that load does not explain.
    fn has_rejections(&self) -> bool {
        let rejected = self
            .errors
            .iter()
            .filter(|e| REJECTED.iter().any(|code| e.code.starts_with(code)));
        rejected.map(|e| e.count).sum::<u64>() > self.served.due / 20
    }

    /// Adds the result of [`Self::limit`] and the number of workloads.
    pub fn add_sizing(&mut self, (limit, is_capacity): (&str, bool)) {
        self.limited_by = Some(limit.to_owned());
        let scenario = &self.scenario;
        let load = match scenario.operation {
            Operation::Sign => "X.509-SVID, and agents do not poll",
            Operation::Jwt => "JWT-SVID, and no agent polls",
            Operation::Steady => "X.509-SVID, beside the other calls",
            _ => return,
        };
        let is_jwt = scenario.operation == Operation::Jwt;
        let batch = if is_jwt { 1 } else { scenario.batch };
        // The first operation of `steady` is `sign`.
        let ([signing, ..], []) = (&self.operations[..], &self.verdict.problems[..]) else {
            return;
        };
        let Some(ttl) = self.servers.svid_lifetime_s else {
            return;
        };
        let rate = signing.rate * batch as f64;
        let mut count = (rate * LOAD_SHARE * RENEWED_AFTER * ttl as f64) as u64;
        let mut bound = if is_capacity { "about" } else { "at least" };
        let mut basis =
            format!("normal load is a quarter of the measured {rate:.0} SVIDs a second");
        let members = self.servers.members.iter();
        let clusters = BTreeSet::from_iter(members.clone().map(|node| node.cluster)).len() as u64;
        let fitting = members.map(|node| node.memory_limit_bytes / BYTES_PER_WORKLOAD);
        let fitting = fitting.min().unwrap_or(0).saturating_mul(clusters);
        if fitting > 0 && fitting < count {
            count = fitting;
            bound = "about";
            basis = "each needs 4 KiB of the smallest node's memory, which runs out first".into();
        }
        // Only two digits are significant.
        count -= count % 10_u64.pow(count.max(10).ilog10() - 1);
        self.workloads = Some(count);
        self.estimate = Some(format!(
            "{bound} {count} workloads, if each has one {load}; \
             that SVID lasts {ttl} s and is renewed after 45 % of that; and {basis}"
        ));
    }

    /// The last lines for a terminal.
    pub fn conclusion(&self) -> String {
        let mut text = String::from("\n");
        for node in &self.servers.members {
            let [used, all] = [node.memory_bytes >> 20, node.memory_limit_bytes >> 20];
            text += &format!(
                "{} used {:.2} of {} processors and {used} of {all} MiB\n",
                node.name, node.busy_cores, node.cores
            );
        }
        for (objective, is_met) in &self.objectives {
            let result = if *is_met { "met" } else { "not met" };
            text += &format!("objective {objective}: {result}\n");
        }
        text.extend(self.limited_by.iter().map(|t| format!("limited by: {t}\n")));
        text.extend(self.estimate.iter().map(|t| format!("carries {t}\n")));
        text
    }
}
