//! The end of a report: how many hosts the servers carry. `docs/guides/capacity.md` has the same
//! assumptions.

use std::collections::BTreeMap;

use super::{Limit, Report};
use crate::members::Member;
use crate::scenario::{Api, Operation};

/// Part of an X.509-SVID's lifetime after which agents renew it.
const X509_RENEWED_AFTER: f64 = 0.45;
/// Part of a JWT-SVID's lifetime for which agents cache it.
const JWT_RENEWED_AFTER: f64 = 0.5;
/// Part of the processors that normal load may use.
const LOAD_SHARE: f64 = 0.25;
/// Part of the limit of connections at which servers warn.
const CONNECTION_SHARE: f64 = 0.8;
/// Servers allow 64 KiB for a connection, in three quarters of their memory.
const MEMORY_PER_CONNECTION: f64 = 65_536.0 / 0.75;
/// That leaves a quarter for entries, at 1 KiB each.
const MEMORY_PER_WORKLOAD: f64 = 4096.0;

/// The number of hosts that one resource allows.
struct Bound {
    hosts: f64,
    /// False if the run did not reach the limit of this resource.
    is_exact: bool,
    basis: String,
}

impl Report {
    /// Adds the result of [`Self::limit`] and the number of hosts.
    pub fn add_sizing(&mut self, limit: Limit) {
        self.limited_by = Some(limit.text().to_owned());
        if !self.verdict.problems.is_empty() {
            return;
        }
        let measured = match self.scenario.operation {
            Operation::Hosts => self.bound_by_processors(),
            Operation::Sign | Operation::Jwt | Operation::Steady => self.bound_by_signing(&limit),
            _ => None,
        };
        let Some(measured) = measured else { return };
        let mut bounds = vec![measured];
        bounds.extend(self.bound_by_connections());
        bounds.extend(self.bounds_by_memory());
        bounds.sort_by(|a, b| a.hosts.total_cmp(&b.hosts));
        // Signing is only a part of what a host costs.
        let is_whole = !matches!(self.scenario.operation, Operation::Sign | Operation::Jwt);
        let words = match (is_whole, bounds[0].is_exact) {
            (true, true) => "about",
            (true, false) => "at least",
            (false, true) => "at most",
            (false, false) => "the signing of at least",
        };
        let hosts = rounded(bounds[0].hosts);
        let each = self.scenario.workloads;
        let mut estimate = format!("{words} {hosts} hosts with {each} workloads each:");
        for bound in &bounds {
            estimate += &format!("\n  {} by {}", rounded(bound.hosts), bound.basis);
        }
        if self.bound_by_connections().is_none() {
            estimate +=
                "\n  the servers do not report their limit of connections, which may be lower";
        }
        if !is_whole {
            estimate += "\n  the scenario `hosts` also measures what connections and renewals of agents cost";
        }
        self.hosts = Some(hosts);
        self.workloads = Some(hosts.saturating_mul(each as u64));
        self.estimate = Some(estimate);
    }

    /// The last lines for a terminal.
    pub fn conclusion(&self) -> String {
        let mut text = String::from("\n");
        for node in &self.servers.members {
            let [used, all] = [node.memory_bytes >> 20, node.memory_limit_bytes >> 20];
            text += &format!(
                "{} used {:.2} of {} processors and {used} of {all} MiB",
                node.name, node.busy_cores, node.cores
            );
            let connections = node.connections.iter();
            text.extend(
                connections.map(|c| format!(", with {} of {} connections", c.open, c.limit)),
            );
            text += "\n";
        }
        for (objective, is_met) in &self.objectives {
            let result = if *is_met { "met" } else { "not met" };
            text += &format!("objective {objective}: {result}\n");
        }
        text.extend(self.limited_by.iter().map(|t| format!("limited by: {t}\n")));
        let others = self.servers.limits_met.iter();
        text.extend(others.map(|t| format!("also limited {t}\n")));
        text.extend(self.estimate.iter().map(|t| format!("carries {t}\n")));
        text
    }

    /// A lower bound, because the busiest node's time includes what it needs without hosts.
    fn bound_by_processors(&self) -> Option<Bound> {
        let members = self.servers.members.iter();
        let busy = members.map(|node| node.busy_cores / node.cores as f64);
        let busy = busy.reduce(f64::max).filter(|busy| *busy > 0.0)?;
        Some(Bound {
            hosts: self.agents.count as f64 * LOAD_SHARE / busy,
            is_exact: false,
            basis: format!(
                "processors, if normal load uses a quarter of them; {} hosts used {:.1} % of the busiest node's",
                self.agents.count,
                100.0 * busy
            ),
        })
    }

    fn bound_by_signing(&self, limit: &Limit) -> Option<Bound> {
        let (kind, batch, renewed_after) = match self.scenario.operation {
            Operation::Jwt => ("JWT-SVID", 1, JWT_RENEWED_AFTER),
            _ => ("X.509-SVID", self.scenario.batch, X509_RENEWED_AFTER),
        };
        // The first operation of `steady` is `sign`.
        let rate = self.operations.first()?.rate * batch as f64;
        let ttl = self.servers.svid_lifetime_s?;
        Some(Bound {
            hosts: rate * LOAD_SHARE * renewed_after * ttl as f64 / self.scenario.workloads as f64,
            is_exact: limit.is_capacity(),
            basis: format!(
                "signing, if normal load is a quarter of the measured {rate:.0} SVIDs a second, \
                 and each workload has one {kind} of {ttl} s that is renewed after {:.0} % of that",
                100.0 * renewed_after
            ),
        })
    }

    fn bound_by_connections(&self) -> Option<Bound> {
        let hosts = self.connected(|node| Some(node.connections.as_ref()?.limit as f64))?;
        let limits = self.servers.members.iter();
        let limits = limits.filter_map(|node| node.connections.as_ref());
        let lowest = limits.min_by_key(|connections| connections.limit)?;
        Some(Bound {
            hosts,
            is_exact: true,
            basis: format!(
                "connections, at 80 % of the limit of {} ({}), {}",
                lowest.limit,
                lowest.limited_by,
                self.connection_rule()
            ),
        })
    }

    fn bounds_by_memory(&self) -> impl Iterator<Item = Bound> {
        let memory = |node: &Member| Some(node.memory_limit_bytes as f64).filter(|b| *b > 0.0);
        let per_host = MEMORY_PER_WORKLOAD * self.scenario.workloads as f64;
        let of_entries = self.sum_of_clusters(memory, |sizes, _| sizes[0] / per_host);
        let of_connections = self.connected(|node| Some(memory(node)? / MEMORY_PER_CONNECTION));
        // A derived limit of connections already has this bound.
        let by_connections = self.bound_by_connections().map(|bound| bound.hosts);
        let of_connections =
            of_connections.filter(|hosts| by_connections.is_none_or(|limit| *hosts < 0.99 * limit));
        let bounds = [
            (of_entries, "entries, at 1 KiB each in a quarter"),
            (
                of_connections,
                "connections, at 64 KiB each in three quarters",
            ),
        ];
        bounds.into_iter().filter_map(|(hosts, what)| {
            Some(Bound {
                hosts: hosts?,
                is_exact: true,
                basis: format!("memory for {what} of it"),
            })
        })
    }

    /// The hosts that can connect without a warning, if a node takes `limit` connections.
    fn connected(&self, limit: impl Fn(&Member) -> Option<f64>) -> Option<f64> {
        let hosts = self.sum_of_clusters(limit, |limits, cluster_size| match limits {
            // The cluster has lost a server already.
            _ if limits.len() < cluster_size && self.has_one_connection() => limits.iter().sum(),
            [remaining @ .., _] if !remaining.is_empty() && self.has_one_connection() => {
                remaining.iter().sum()
            }
            _ => limits[0],
        });
        Some(CONNECTION_SHARE * hosts?)
    }

    /// Whether the scenario stands for `chancery-agent`.
    fn has_one_connection(&self) -> bool {
        self.scenario.has_hosts() || self.scenario.api == Api::Chancery
    }

    fn connection_rule(&self) -> &'static str {
        match self.servers.members.len() {
            1 => "with one server",
            _ if self.has_one_connection() => "after the loss of one server",
            _ => "since SPIRE's agent connects to every server",
        }
    }

    /// `of_cluster` receives the values of a cluster's nodes in ascending order, at least one, and
    /// the size of that cluster. `None` unless every node that reported has a value.
    fn sum_of_clusters(
        &self,
        of_node: impl Fn(&Member) -> Option<f64>,
        of_cluster: impl Fn(&[f64], usize) -> f64,
    ) -> Option<f64> {
        let mut clusters = BTreeMap::<_, Vec<_>>::new();
        for node in &self.servers.members {
            clusters
                .entry((node.cluster, node.cluster_size))
                .or_default()
                .push(of_node(node)?);
        }
        let hosts = clusters.into_iter().map(|((_, size), mut values)| {
            values.sort_by(f64::total_cmp);
            of_cluster(&values, size)
        });
        hosts.reduce(|sum, hosts| sum + hosts)
    }
}

/// Rounds down to two significant digits.
fn rounded(hosts: f64) -> u64 {
    let hosts = hosts as u64;
    hosts - hosts % 10_u64.pow(hosts.max(10).ilog10() - 1)
}
