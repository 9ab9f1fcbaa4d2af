//! A registry with millions of entries.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::{Ratio, bound, grouped, registry};
use crate::cluster::{Cluster, Options, each_page, eventually};

/// Time limit for a node to stop, start or catch up.
const LIMIT: Duration = Duration::from_secs(1800);
/// The ordinary log has no size limit, unlike the audit log's own files.
const CONFIGURATION: &str = "\n[audit]\nto_log = false\n";

/// The size of the part `million`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Size {
    /// Entries in the part `million`
    #[arg(long, default_value_t = 1_000_000, requires = "only", value_parser = clap::value_parser!(u32).range(1..))]
    entries: u32,
    /// Nodes that are filled in the part `million`; one more joins them afterwards
    #[arg(long, default_value_t = 3, requires = "only", value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: u8,
}

/// Rows for a node's memory, a list of all entries, a node's start, and a new member's catch-up.
#[allow(clippy::print_stderr, reason = "progress of a long run")]
pub(super) async fn rows(size: Size) -> anyhow::Result<Vec<Ratio>> {
    let mut cluster = Cluster::start(&Options {
        nodes: size.nodes.into(),
        keys: "memory",
        extra: CONFIGURATION,
        ..Options::default()
    })?;
    let entries = usize::try_from(size.entries)?;
    let millions = (f64::from(size.entries) / 1e6).max(1.0);
    let mut rows = Vec::new();
    let mut add = |row: Ratio| {
        eprintln!("million: {}: {}", row.what, row.figure);
        rows.push(row);
    };
    let memory = |what: &str, pids: &[u32]| {
        let largest = |key| {
            pids.iter()
                .try_fold(0.0, |most, pid| megabytes(*pid, key).map(|of| of.max(most)))
        };
        let (now, peak) = (largest("VmRSS:")?, largest("VmHWM:")?);
        let figure = format!("{} MB, peak {} MB", grouped(now), grouped(peak));
        anyhow::Ok(bound(
            what,
            figure,
            now,
            400.0 * millions,
            "400 MB per million",
        ))
    };
    let time = |what: &str, began: Instant, target: Option<(f64, &'static str)>| {
        let took = began.elapsed().as_secs_f64();
        let (most, target) = target.unwrap_or((f64::INFINITY, "none"));
        bound(what, format!("{took:.1} s"), took, most * millions, target)
    };

    let began = Instant::now();
    registry::fill(&cluster, entries).await?;
    let what = format!("{} entries: create all", grouped(size.entries.into()));
    add(time(&what, began, None));
    let pids: Vec<_> = cluster.nodes().iter().map(|node| node.pid).collect();
    add(memory("the same: memory of the largest node", &pids)?);

    let (began, mut listed) = (Instant::now(), 0);
    each_page(&cluster.nodes()[0], |page| listed += page.len()).await?;
    ensure!(
        listed == entries,
        "{listed} of {entries} entries are listed"
    );
    let target = Some((5.0, "5 s per million"));
    add(time("the same: list all, 500 per page", began, target));

    let last = cluster.nodes().last().context("no node")?.clone();
    cluster.signal(&last.id, 15)?;
    eventually("the end of a node", LIMIT, || async {
        Ok(resident(last.pid).is_err().then_some(()))
    })
    .await?;
    let (began, timeout) = (Instant::now(), LIMIT.as_secs().to_string());
    cluster.restart_with(&last.id, &[], &["--timeout", &timeout])?;
    let target = Some((3.0, "3 s per million"));
    add(time(
        "the same: start of a node until it serves",
        began,
        target,
    ));
    let started = [cluster.node(&last.id)?.pid];
    add(memory("the same: memory of that node", &started)?);

    let began = Instant::now();
    let added = cluster.add(&["--timeout", &timeout])?;
    let added = cluster.node(&added)?;
    eventually("the entries of the new member", LIMIT, || async {
        Ok((registry::count(&cluster, added)? == entries).then_some(()))
    })
    .await?;
    add(time(
        "the same: a new member until it serves all entries",
        began,
        None,
    ));
    add(memory("the same: memory of that member", &[added.pid])?);
    let pids: Vec<_> = cluster.nodes().iter().map(|node| node.pid).collect();
    add(memory(
        "the same: memory of the largest node afterwards",
        &pids,
    )?);
    Ok(rows)
}

/// Resident memory of a process, in megabytes.
pub(crate) fn resident(pid: u32) -> anyhow::Result<f64> {
    megabytes(pid, "VmRSS:")
}

fn megabytes(pid: u32, key: &str) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(key));
    let kib = line.and_then(|line| line.split_whitespace().next());
    let kib: f64 = kib.context("the process has exited")?.parse()?;
    Ok(kib * 1024.0 / 1e6)
}
