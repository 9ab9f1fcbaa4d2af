//! Process faults: SIGKILL, and SIGSTOP for a while.

use async_trait::async_trait;
use rustix::process::Signal;

use super::cluster::Cluster;
use super::injection::{Injection, Seen};

/// Kills nodes at the same moment and restarts them.
pub struct Kill {
    /// Indices of the killed nodes.
    pub victims: Vec<usize>,
    /// Description for the log.
    pub whom: String,
}

#[async_trait]
impl Injection for Kill {
    fn says(&self) -> String {
        format!("SIGKILL of {}", self.whom)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["member_down"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        self.victims.clone()
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for victim in &self.victims {
            cluster.nodes[*victim].kill()?;
        }
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let mut killed = 0;
        for victim in &self.victims {
            let (signal, code) = cluster.nodes[*victim].ended().await?;
            if signal != Some(Signal::KILL.as_raw()) {
                return Ok(Seen::NotMet(format!(
                    "node {victim} ended by itself, with {signal:?} {code:?}"
                )));
            }
            killed += 1;
        }
        for victim in self.victims.clone() {
            cluster.start_node(victim).await?;
        }
        Ok(Seen::Met(format!("{killed} killed")))
    }
}

/// SIGSTOP, and SIGCONT at the end.
pub struct Pause {
    /// Index of the stopped node.
    pub victim: usize,
    /// Description for the log.
    pub whom: String,
}

#[async_trait]
impl Injection for Pause {
    fn says(&self) -> String {
        format!("SIGSTOP of {}", self.whom)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["member_down"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        vec![self.victim]
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.nodes[self.victim].pause().await
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let node = &cluster.nodes[self.victim];
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.pid()?.as_raw_nonzero()))?;
        let stopped = stat.rsplit(") ").next().is_some_and(|s| s.starts_with('T'));
        node.signal(Signal::CONT)?;
        Ok(Seen::when(stopped, format!("stopped: {stopped}")))
    }
}

/// A node is killed while another one has a fault. The two that are left must still accept writes.
pub struct KillDuring {
    /// The earlier fault.
    pub fault: Box<dyn Injection>,
    /// The kill.
    pub kill: Box<dyn Injection>,
}

#[async_trait]
impl Injection for KillDuring {
    fn says(&self) -> String {
        format!("{}, and {}", self.fault.says(), self.kill.says())
    }

    fn conditions(&self) -> &'static [&'static str] {
        self.fault.conditions()
    }

    fn without_quorum(&self) -> Vec<usize> {
        [self.fault.without_quorum(), self.kill.without_quorum()].concat()
    }

    fn keeps_writing(&self) -> bool {
        true
    }

    fn mute(&self) -> Vec<usize> {
        self.fault.mute()
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        self.fault.begin(cluster).await?;
        self.kill.begin(cluster).await
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        Ok(self
            .fault
            .end(cluster)
            .await?
            .and(self.kill.end(cluster).await?))
    }
}
