//! Two faults that the seed selects, at the same time.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;

use super::catalogue::{FAULTS, Fault, Situation};
use super::cluster::Cluster;
use super::injection::{Injection, Seen};

/// Attempts to find victims for which both faults can be injected at once.
const ATTEMPTS: usize = 20;

/// How a fault is injected. Two faults begin and end in this order, because a later tool may stop
/// what an earlier one needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tool {
    /// The clock of a node.
    Clock,
    /// The clock of an agent.
    AgentClock,
    /// The disk of an agent.
    AgentDisk,
    /// `/etc/hosts`.
    Names,
    /// The PKCS#11 shim.
    Hsm,
    /// The routes between the nodes.
    Shaper,
    /// `iptables`.
    Firewall,
    /// It needs the node's process to itself.
    Process,
}

struct Pair {
    first: Box<dyn Injection>,
    second: Box<dyn Injection>,
    nodes: usize,
    /// If both need the same process or device, the first lasts this long, and the second follows at once.
    first_alone: Option<Duration>,
    first_seen: Option<Seen>,
    are_clocks: bool,
    conditions: &'static [&'static str],
}

/// Selects two faults and their victims.
pub(super) fn aim(situation: &mut Situation) -> Box<dyn Injection> {
    let single: Vec<&Fault> = FAULTS.iter().filter(|fault| fault.tool.is_some()).collect();
    let mut faults = [(); 2].map(|()| single[situation.random.below(single.len())]);
    faults.sort_by_key(|fault| fault.tool);
    let mut attempt = 0;
    loop {
        let [(first, hold), (second, _)] = faults.map(|fault| {
            situation.turn = situation.random.below(24);
            fault.aim(situation)
        });
        let collide = faults[0].tool == faults[1].tool
            && match faults[0].tool {
                Some(Tool::Firewall) => false,
                Some(Tool::Clock | Tool::Hsm | Tool::Process) => {
                    !victims(&*first).is_disjoint(&victims(&*second))
                }
                _ => true,
            };
        attempt += 1;
        if collide && attempt < ATTEMPTS {
            continue;
        }
        return Box::new(Pair {
            // One fault may hide the other.
            conditions: match collide {
                true => second.conditions(),
                // A slow network hides a slow disk.
                false
                    if faults[0].tool == Some(Tool::Shaper)
                        && second.conditions().contains(&"disk_slow") =>
                {
                    &["disk_slow", "disk_stalled", "member_slow"]
                }
                false => [first.conditions(), second.conditions()].concat().leak(),
            },
            are_clocks: !collide && faults[1].tool <= Some(Tool::AgentClock),
            first,
            second,
            nodes: situation.nodes,
            first_alone: collide.then_some(hold),
            first_seen: None,
        });
    }
}

fn victims(fault: &dyn Injection) -> BTreeSet<usize> {
    fault
        .without_quorum()
        .into_iter()
        .chain(fault.stalled())
        .collect()
}

impl Pair {
    fn victims(&self) -> BTreeSet<usize> {
        &victims(&*self.first) | &victims(&*self.second)
    }
}

#[async_trait]
impl Injection for Pair {
    fn says(&self) -> String {
        let word = if self.first_alone.is_some() {
            "THEN"
        } else {
            "AND"
        };
        format!("{} {word} {}", self.first.says(), self.second.says())
    }

    fn conditions(&self) -> &'static [&'static str] {
        self.conditions
    }

    fn named_within(&self) -> Duration {
        self.first.named_within() + self.second.named_within()
    }

    fn without_quorum(&self) -> Vec<usize> {
        match self.victims() {
            few if 2 * few.len() < self.nodes => few.into_iter().collect(),
            _ => (0..self.nodes).collect(),
        }
    }

    fn spares_majority(&self, nodes: usize) -> bool {
        2 * self.victims().len() < nodes
            && self.first.spares_majority(nodes)
            && self.second.spares_majority(nodes)
    }

    fn keeps_writing(&self) -> bool {
        2 * self.victims().len() < self.nodes
    }

    fn breaks_assumptions(&self) -> bool {
        self.are_clocks
    }

    fn silent(&self) -> Vec<usize> {
        match self.first_alone {
            Some(_) => self.second.silent(),
            None => [self.first.silent(), self.second.silent()].concat(),
        }
    }

    fn may_end(&self, node: usize) -> bool {
        self.first.may_end(node) || self.second.may_end(node)
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        self.first.begin(cluster).await?;
        if let Some(hold) = self.first_alone {
            tokio::time::sleep(hold).await;
            self.first_seen = Some(self.first.end(cluster).await?);
        }
        self.second.begin(cluster).await
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let first = match self.first_seen.take() {
            Some(seen) => seen,
            None => self.first.end(cluster).await?,
        };
        Ok(first.and(self.second.end(cluster).await?))
    }
}
