//! Every node loses power, and one disk is replaced by an older copy of itself, like a restored
//! volume. That node must copy the state of the others before it votes again.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use rustix::process::Signal;

use super::cluster::Cluster;
use super::injection::{Injection, Seen};
use super::lab;
use super::random::Random;
use crate::cluster::eventually;

/// The node logs this when it has copied the state of the others.
const CAUGHT_UP: &str = "caught up: this node votes again";
/// Time limit for that.
const LIMIT: Duration = Duration::from_secs(30);

/// Replaces the disk of one node by an older copy.
pub struct OldDisk {
    /// Index of the node.
    pub victim: usize,
    /// Nodes of the cluster: all lose power.
    pub nodes: usize,
    /// Description for the log.
    pub whom: String,
    /// Decides how long the node continues after the copy.
    pub random: Random,
}

impl OldDisk {
    fn copy(&self, cluster: &Cluster) -> PathBuf {
        cluster.nodes[self.victim].home.join("copy")
    }
}

#[async_trait]
impl Injection for OldDisk {
    fn says(&self) -> String {
        format!(
            "power loss of every node, and an older disk of {}",
            self.whom
        )
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["member_down"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        (0..self.nodes).collect()
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let node = &cluster.nodes[self.victim];
        let (from, to) = (node.data_dir(), self.copy(cluster));
        node.pause().await?;
        let (from, to) = (from.display().to_string(), to.display().to_string());
        let copied = lab::run("cp", &["-a", &from, &to]);
        node.signal(Signal::CONT)?;
        copied?;
        // After a slow copy the node must reconnect. Until it acknowledges a later write, the copy lacks nothing.
        eventually("a write through the node", LIMIT, || async {
            Ok(cluster.token(self.victim).await.ok())
        })
        .await?;
        tokio::time::sleep(self.random.ms(600, 1_500)).await;
        for node in &cluster.nodes {
            node.kill()?;
        }
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        for node in &mut cluster.nodes {
            node.ended().await?;
        }
        let node = &cluster.nodes[self.victim];
        let (data_dir, log) = (node.data_dir(), node.log());
        std::fs::remove_dir_all(&data_dir)?;
        // The data directory may be on another file system.
        lab::run(
            "mv",
            &[
                &self.copy(cluster).to_string_lossy(),
                &data_dir.to_string_lossy(),
            ],
        )?;
        let before = std::fs::metadata(&log).map_or(0, |m| m.len());
        for index in 0..cluster.nodes.len() {
            cluster.start_node(index).await?;
        }
        let caught_up = eventually("the node has caught up", LIMIT, || async {
            let log = std::fs::read(&log)?;
            let new = log.get(usize::try_from(before)?..).unwrap_or_default();
            let new = String::from_utf8_lossy(new);
            Ok(new.contains(CAUGHT_UP).then_some(()))
        });
        Ok(match caught_up.await {
            Ok(()) => Seen::Met(format!("node {}: {CAUGHT_UP}", self.victim)),
            Err(_) => Seen::Wrong(format!(
                "node {} did not notice that its disk is an older copy",
                self.victim
            )),
        })
    }
}
