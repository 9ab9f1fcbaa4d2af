//! A node that runs out of file descriptors.

use std::time::Duration;

use async_trait::async_trait;
use tokio::net::TcpStream;

use super::cluster::Cluster;
use super::injection::{Injection, Seen};
use super::lab;

/// File descriptors that the node may still open.
const LEFT: usize = 4;
/// Connections that the harness opens to use them up.
const CONNECTIONS: usize = 40;

/// Lowers a node's limit of open files to just above the current number and opens connections to
/// it.
pub struct NoDescriptors {
    /// Index of the node.
    pub victim: usize,
    /// Description for the log.
    pub whom: String,
    before: String,
    open: Vec<TcpStream>,
    limit: usize,
}

impl NoDescriptors {
    /// Limits the descriptors of `victim`.
    pub fn new(victim: usize, who: &str) -> Self {
        Self {
            victim,
            whom: format!("{who}, node {victim}"),
            before: String::new(),
            open: Vec::new(),
            limit: 0,
        }
    }

    /// Number of rejected connections: never accepted, or closed by the node.
    fn rejected(&self) -> usize {
        let closed = |stream: &&TcpStream| {
            let read = stream.try_read(&mut [0]);
            !matches!(read, Err(e) if e.kind() == std::io::ErrorKind::WouldBlock)
        };
        CONNECTIONS - self.open.len() + self.open.iter().filter(closed).count()
    }

    fn count(&self, cluster: &Cluster) -> anyhow::Result<usize> {
        let pid = cluster.nodes[self.victim].pid()?.as_raw_nonzero();
        Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count())
    }
}

#[async_trait]
impl Injection for NoDescriptors {
    fn says(&self) -> String {
        format!("{} may open {LEFT} more files", self.whom)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["open_files_low"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        vec![self.victim]
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let pid = cluster.nodes[self.victim]
            .pid()?
            .as_raw_nonzero()
            .to_string();
        let shown = [
            "--pid",
            &pid,
            "--nofile",
            "--raw",
            "--noheadings",
            "--output=SOFT",
        ];
        lab::run("prlimit", &shown)?
            .trim()
            .clone_into(&mut self.before);
        self.limit = self.count(cluster)? + LEFT;
        let limit = format!("--nofile={}:", self.limit);
        lab::run("prlimit", &["--pid", &pid, &limit])?;
        for _ in 0..CONNECTIONS {
            let connect = TcpStream::connect(cluster.nodes[self.victim].api());
            // A rejected connection is the expected effect.
            if let Ok(Ok(stream)) = tokio::time::timeout(Duration::from_millis(50), connect).await {
                self.open.push(stream);
            }
        }
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let node = &mut cluster.nodes[self.victim];
        if node.has_ended()? {
            let (signal, code) = node.ended().await?;
            self.open.clear();
            cluster.start_node(self.victim).await?;
            return Ok(Seen::Wrong(format!("it ended with {signal:?} {code:?}")));
        }
        let pid = node.pid()?.as_raw_nonzero().to_string();
        let (open, limit, rejected) = (self.count(cluster)?, self.limit, self.rejected());
        lab::run(
            "prlimit",
            &["--pid", &pid, &format!("--nofile={}:", self.before)],
        )?;
        self.open.clear();
        let summary =
            format!("{rejected} of {CONNECTIONS} connections rejected, {open} of {limit} open");
        // The node may free a few descriptors, but must still reject most connections.
        Ok(Seen::when(rejected * 2 > CONNECTIONS, summary))
    }
}
