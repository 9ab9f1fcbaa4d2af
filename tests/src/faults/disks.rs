//! Disk faults: failed or slow syncs, injected with strace, and a full disk.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;

use super::cluster::Cluster;
use super::injection::{Injection, Seen};
use super::tracer::Tracer;

/// System calls with which RocksDB and the node make data durable.
const SYNCS: &str = "fdatasync,fsync,sync_file_range,msync";

/// How syncs are changed.
#[derive(Clone, Copy, Debug)]
pub enum Sync {
    /// Each takes this much longer.
    Slow(Duration),
    /// The n-th sync after the injection fails with EIO.
    Fails(usize),
}

/// Slow or failed syncs of one node.
pub struct TamperedSync {
    /// Index of the node.
    pub victim: usize,
    /// Description for the log.
    pub whom: String,
    /// How its syncs are changed.
    pub sync: Sync,
    tracer: Option<Tracer>,
}

impl TamperedSync {
    /// Changes the syncs of `victim`.
    pub fn new(victim: usize, who: &str, sync: Sync) -> Self {
        Self {
            victim,
            whom: format!("{who}, node {victim}"),
            sync,
            tracer: None,
        }
    }
}

/// Number of changed calls in strace's output.
fn tampered(calls: &str) -> usize {
    let tampered = |line: &&str| line.contains("(INJECTED)") || line.contains("(DELAYED)");
    calls.lines().filter(tampered).count()
}

#[async_trait]
impl Injection for TamperedSync {
    fn says(&self) -> String {
        match self.sync {
            Sync::Slow(by) => format!("each sync of {} takes {by:?} longer", self.whom),
            Sync::Fails(n) => format!("sync {n} of {} fails with EIO", self.whom),
        }
    }

    fn conditions(&self) -> &'static [&'static str] {
        match self.sync {
            Sync::Slow(by) if by < Duration::from_millis(100) => &[],
            Sync::Slow(by) if by >= Duration::from_secs(1) => &["disk_slow", "disk_stalled"],
            Sync::Slow(_) => &["disk_slow"],
            Sync::Fails(_) => &["not_issuing", "member_down"],
        }
    }

    fn without_quorum(&self) -> Vec<usize> {
        vec![self.victim]
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let inject = match self.sync {
            Sync::Slow(by) => format!("inject={SYNCS}:delay_enter={}", by.as_micros()),
            Sync::Fails(n) => format!("inject={SYNCS}:error=EIO:when={n}"),
        };
        let trace = format!("trace={SYNCS}");
        let args = ["-e", &trace, "-e", &inject];
        self.tracer = Some(Tracer::attach(cluster, self.victim, &args).await?);
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let tracer = self.tracer.take().context("strace was not started")?;
        if matches!(self.sync, Sync::Slow(_)) {
            let slow = tampered(&tracer.detach()?);
            return Ok(Seen::when(slow > 0, format!("{slow} syncs were slow")));
        }
        if !tracer.calls()?.contains("(INJECTED)") {
            tracer.detach()?;
            return Ok(Seen::NotMet("no sync failed".into()));
        }
        // The node must not rely on data that is not durable: after a restart it reads what is
        // there. A node that shuts down has ten seconds for its open calls.
        let ended = cluster.nodes[self.victim].ended().await;
        tracer.detach()?;
        let Ok((signal, code)) = ended else {
            let violation = format!("node {} continues after a failed sync", self.victim);
            return Ok(Seen::Wrong(violation));
        };
        cluster.start_node(self.victim).await?;
        let summary = format!("it ended with {signal:?} {code:?} after a failed sync");
        Ok(match code {
            Some(code) if code != 0 => Seen::Met(summary),
            _ => Seen::Wrong(summary),
        })
    }
}

/// The disk of one node is full.
pub struct FullDisk {
    /// Index of the node.
    pub victim: usize,
    /// Description for the log.
    pub whom: String,
}

impl FullDisk {
    fn filler(&self, cluster: &Cluster) -> PathBuf {
        cluster.nodes[self.victim].home.join("data/filler")
    }
}

#[async_trait]
impl Injection for FullDisk {
    fn says(&self) -> String {
        format!("the disk of {} is full", self.whom)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &["disk_full"]
    }

    fn without_quorum(&self) -> Vec<usize> {
        // It rejects writes and continues to sign.
        Vec::new()
    }

    fn stalled(&self) -> Option<usize> {
        Some(self.victim)
    }

    fn silent(&self) -> Vec<usize> {
        vec![self.victim]
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let mut filler = std::fs::File::create(self.filler(cluster))?;
        let mut chunk = vec![0_u8; 1 << 20];
        // Whole megabytes first, then the rest.
        while !chunk.is_empty() {
            match filler.write_all(&chunk) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                    chunk.truncate(chunk.len() / 16);
                }
                Err(error) => return Err(error).context("cannot fill the disk"),
            }
        }
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let filler = self.filler(cluster);
        let bytes = std::fs::metadata(&filler)?.len();
        std::fs::remove_file(&filler)?;
        let node = &mut cluster.nodes[self.victim];
        let summary = format!("{} MiB filled it", bytes >> 20);
        if node.has_ended()? {
            let (signal, code) = node.ended().await?;
            cluster.start_node(self.victim).await?;
            return Ok(Seen::Wrong(format!(
                "{summary}; it ended with {signal:?} {code:?}"
            )));
        }
        Ok(Seen::Met(summary))
    }
}
