//! The interface of a fault: how it is injected and ended.

use std::time::Duration;

use async_trait::async_trait;

use super::cluster::Cluster;

/// Whether a fault took effect, known when it has ended. The text gives the details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// It took effect.
    Met(String),
    /// It took no effect: the round does not count.
    NotMet(String),
    /// It took effect, and a node reacted wrongly.
    Wrong(String),
}

impl Seen {
    /// The result of two faults: the worse one.
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Met(one), Self::Met(other)) => Self::Met(format!("{one}; {other}")),
            (_, seen @ Self::Wrong(_)) | (Self::Met(_), seen) | (seen, _) => seen,
        }
    }

    /// Met if `met`.
    pub fn when(met: bool, how: String) -> Self {
        if met {
            Self::Met(how)
        } else {
            Self::NotMet(how)
        }
    }
}

/// One fault on chosen nodes of a running cluster.
#[async_trait]
pub trait Injection: Send {
    /// Describes the fault for the log.
    fn says(&self) -> String;

    /// Nodes without contact to a quorum, from before the fault until they are ready again. Clients
    /// do not expect answers from them.
    fn without_quorum(&self) -> Vec<usize>;

    /// Whether a majority of a cluster of this size stays healthy, so that workloads must notice nothing.
    fn spares_majority(&self, nodes: usize) -> bool {
        2 * self.without_quorum().len() < nodes
    }

    /// Whether a majority keeps running, even if some of it is slow, or the fault is at an agent.
    fn leaves_quorum(&self, nodes: usize) -> bool {
        self.spares_majority(nodes) || self.keeps_writing() || self.without_quorum().is_empty()
    }

    /// `cluster status` must list one of these conditions during the fault, and none after it. Empty
    /// for a form of a fault that is within what a healthy cluster meets.
    fn conditions(&self) -> &'static [&'static str];

    /// Time limit from the fault until status names it.
    fn named_within(&self) -> Duration {
        Duration::from_secs(5)
    }

    /// Whether the guarantees assume that this does not happen. Then only identities and status are
    /// checked, and the cluster is not used again.
    fn breaks_assumptions(&self) -> bool {
        false
    }

    /// Nodes that must acknowledge no write from the fault to its end.
    fn silent(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Whether a node that the fault spares must acknowledge a write before the fault ends.
    fn keeps_writing(&self) -> bool {
        false
    }

    /// A node that keeps its quorum but applies nothing. It signs only for agents that say what they have seen.
    fn stalled(&self) -> Option<usize> {
        None
    }

    /// Nodes that must sign nothing from soon after the fault to its end.
    fn mute(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Whether a node may exit because of the fault; the harness then restarts it.
    fn may_end(&self, _node: usize) -> bool {
        false
    }

    /// The part of a fault that the round's own clients would not survive; only workloads run. Returns
    /// whether there was one.
    async fn before_clients(&mut self, _: &mut Cluster) -> anyhow::Result<bool> {
        Ok(false)
    }

    /// Injects the fault. It is in effect when this returns.
    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()>;

    /// Ends the fault.
    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen>;
}
