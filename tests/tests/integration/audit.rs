//! The audit log of real servers, read and verified with the command line.

mod cluster;
mod complete;
mod failures;
mod scenarios;
mod tessera;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::ensure;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, bin_dir, text};
use serde_json::Value;

fn start(nodes: usize, head: &str, extra: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "disk",
        head,
        extra,
        env: &[("CHANCERY_FAULT_POINTS", "1")],
        ..Options::default()
    })
}

/// Runs a command whose words are separated by spaces.
fn call(cluster: &Cluster, node: &Node, line: &str) -> anyhow::Result<Output> {
    cluster.cli(node, &line.split(' ').collect::<Vec<_>>())
}

/// Standard output of a command that succeeds.
pub(crate) fn run(cluster: &Cluster, node: &Node, line: &str) -> anyhow::Result<String> {
    let output = call(cluster, node, line)?;
    ensure!(output.status.success(), "{line}: {}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

fn lines(text: &str) -> anyhow::Result<Vec<Value>> {
    text.lines()
        .map(|line| Ok(serde_json::from_str(line)?))
        .collect()
}

pub(crate) fn search(cluster: &Cluster, node: &Node, flags: &str) -> anyhow::Result<Vec<Value>> {
    lines(&run(
        cluster,
        node,
        &format!("audit search -output json {flags}"),
    )?)
}

fn directory(node: &Node) -> PathBuf {
    node.data_dir.join("audit")
}

/// The folders of a log's segments, oldest first.
fn segments(node: &Node, log: &str) -> anyhow::Result<Vec<PathBuf>> {
    let items = std::fs::read_dir(directory(node).join(log))?;
    let mut paths = items
        .map(|item| Ok(item?.path()))
        .collect::<anyhow::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// Whether `audit verify` succeeds, and what it prints.
pub(crate) fn verify(path: &Path, flags: &[&str]) -> anyhow::Result<(bool, String)> {
    let mut command = Command::new(bin_dir()?.join("chancery"));
    let output = command
        .args(["audit", "verify"])
        .arg(path)
        .args(flags)
        .output()?;
    Ok((output.status.success(), text(&output)))
}

/// Replaces text in a file by other text of the same length.
fn overwrite(path: &Path, old: &str, new: &str) -> anyhow::Result<()> {
    let mut bytes = std::fs::read(path)?;
    let at = bytes
        .windows(old.len())
        .position(|part| part == old.as_bytes());
    let at = at.ok_or_else(|| anyhow::anyhow!("{} has no {old}", path.display()))?;
    bytes[at..at + old.len()].copy_from_slice(new.as_bytes());
    Ok(std::fs::write(path, bytes)?)
}
