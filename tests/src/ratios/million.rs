//! A registry with a million entries.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::{Loads, Ratio, bound, grouped, registry};
use crate::cluster::{each_page, eventually};

const ENTRIES: usize = 1_000_000;
const LIMIT: Duration = Duration::from_secs(300);

/// Rows for a node's memory, its start, and a list of all entries.
pub(super) async fn rows(mut loads: Loads) -> anyhow::Result<Vec<Ratio>> {
    registry::fill(&loads, ENTRIES).await?;
    let node = loads.cluster.nodes()[0].clone();
    let began = Instant::now();
    let mut listed = 0;
    each_page(&node, |entries| listed += entries.len()).await?;
    let took = began.elapsed().as_secs_f64();
    ensure!(listed >= ENTRIES, "{listed} entries are listed");
    let list = bound(
        "1 million entries: list all, 500 per page",
        format!("{took:.1} s"),
        took,
        5.0,
        "5 s",
    );
    let last = loads.cluster.nodes().last().context("no node")?.id.clone();
    loads.cluster.signal(&last, 15)?;
    let stopped = loads.cluster.node(&last)?.clone();
    eventually("the end of a node", LIMIT, || async {
        Ok(resident(stopped.pid).is_err().then_some(()))
    })
    .await?;
    let began = Instant::now();
    loads.cluster.restart(&last, &[])?;
    let took = began.elapsed().as_secs_f64();
    let start = bound(
        "the same: start of a node until it serves",
        format!("{took:.1} s"),
        took,
        3.0,
        "3 s",
    );
    let memory = resident(loads.cluster.node(&last)?.pid)?;
    let started = bound(
        "the same: memory of that node",
        format!("{} MB", grouped(memory)),
        memory,
        600.0,
        "600 MB",
    );
    // The other nodes have applied the entries, and one has listed them.
    let memory = loads.cluster.nodes().iter().map(|node| resident(node.pid));
    let memory = memory.collect::<anyhow::Result<Vec<_>>>()?;
    let memory = memory.into_iter().fold(0.0, f64::max);
    let memory = bound(
        "the same: memory of the largest node",
        format!("{} MB", grouped(memory)),
        memory,
        900.0,
        "900 MB",
    );
    Ok(vec![list, start, started, memory])
}

/// Resident memory of a process, in megabytes.
pub(crate) fn resident(pid: u32) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next());
    let kib: f64 = kib.context("the process has exited")?.parse()?;
    Ok(kib * 1024.0 / 1e6)
}
