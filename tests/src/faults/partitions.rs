//! Network faults by firewall rules: all or some packets between peers are dropped. Clients always
//! reach every node.

use async_trait::async_trait;

use super::cluster::Cluster;
use super::injection::{Injection, Seen};
use super::lab::{Drop, Network};
use super::node::PEER_PORT;

/// Minimum of dropped packets for a round to count. Low, because followers exchange few packets.
const DROPPED_MIN: u64 = 2;

/// Some nodes receive no packets from some others.
pub struct Partition {
    /// The dropped directions.
    pub drops: Vec<Drop>,
    /// Nodes without a quorum during the fault.
    pub without_quorum: Vec<usize>,
    /// Nodes that cannot write during the fault, whichever node leads.
    pub silent: Vec<usize>,
    /// Description for the log.
    pub whom: String,
}

/// Every drop between two groups, both ways.
pub fn apart(groups: &[Vec<usize>]) -> Vec<Drop> {
    let mut drops = Vec::new();
    for (n, group) in groups.iter().enumerate() {
        for other in groups.iter().enumerate().filter(|(m, _)| *m != n) {
            for (at, from) in group
                .iter()
                .flat_map(|a| other.1.iter().map(move |b| (*a, *b)))
            {
                drops.push(Drop { at, from });
            }
        }
    }
    drops
}

#[async_trait]
impl Injection for Partition {
    fn says(&self) -> String {
        format!("partition: {}", self.whom)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["member_down"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        self.without_quorum.clone()
    }

    fn spares_majority(&self, nodes: usize) -> bool {
        2 * self.silent.len() < nodes
    }

    fn silent(&self) -> Vec<usize> {
        self.silent.clone()
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.network.drop(&self.drops, PEER_PORT)
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let dropped = cluster.network.end_drops()?;
        // Each affected node must have dropped packets.
        let mut deaf: Vec<usize> = self.drops.iter().map(|d| d.at).collect();
        deaf.dedup();
        let quiet = deaf.iter().find(|n| dropped[**n] < DROPPED_MIN);
        Ok(Seen::when(
            quiet.is_none(),
            format!("packets dropped: {dropped:?}"),
        ))
    }
}

/// No peer can call the leader, but its own calls work.
pub struct Firewall {
    /// Index of the leader.
    pub leader: usize,
}

#[async_trait]
impl Injection for Firewall {
    fn says(&self) -> String {
        format!(
            "a firewall closes the peer port of the leader, node {}",
            self.leader
        )
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["member_down"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        vec![self.leader]
    }

    fn keeps_writing(&self) -> bool {
        true
    }

    async fn begin(&mut self, _: &mut Cluster) -> anyhow::Result<()> {
        let port = PEER_PORT.to_string();
        Network::iptables(
            self.leader,
            &["-A", "INPUT", "-p", "tcp", "--dport", &port, "-j", "DROP"],
        )
        .map(drop)
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let dropped = cluster.network.end_drops()?[self.leader];
        Ok(Seen::when(
            dropped >= DROPPED_MIN,
            format!("packets dropped: {dropped}"),
        ))
    }
}

/// Every node loses a share of its peers' packets.
pub struct Loss {
    /// Share of the packets, 0 to 1.
    pub probability: f64,
}

impl Loss {
    /// From this share on, most round trips wait for a retransmission.
    pub const SEVERE: f64 = 0.25;
}

#[async_trait]
impl Injection for Loss {
    fn says(&self) -> String {
        format!(
            "{:.0} % of the packets between peers are lost",
            self.probability * 100.0
        )
    }

    fn conditions(&self) -> &'static [&'static str] {
        match self.probability >= Self::SEVERE {
            true => &["member_slow", "member_down"],
            false => &[],
        }
    }

    fn without_quorum(&self) -> Vec<usize> {
        Vec::new()
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for node in 0..cluster.nodes.len() {
            cluster.network.lose(node, self.probability, PEER_PORT)?;
        }
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let dropped = cluster.network.end_drops()?;
        let quiet = dropped.iter().any(|packets| *packets < DROPPED_MIN);
        Ok(Seen::when(!quiet, format!("packets lost: {dropped:?}")))
    }
}
