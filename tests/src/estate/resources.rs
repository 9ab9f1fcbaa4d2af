//! Checks that the machine has the memory, disk space and open files for an estate.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use chancery_base::process::raise_open_files;

use super::Size;
use super::phases::say;
use super::report::gib;
use crate::cluster::Cluster;

const MIB: u64 = 1 << 20;
/// Estimates of memory in bytes. An agent's includes its connection in the server.
const MEMORY_PER_NODE: u64 = 150 * MIB;
const MEMORY_PER_AGENT: u64 = 300 << 10;
const MEMORY_PER_WORKLOAD: u64 = 1200;
/// Estimates of disk space in bytes. A node's includes its reserve.
const DISK_PER_NODE: u64 = 300 * MIB;
const DISK_PER_WORKLOAD: u64 = 600;
const AUDIT_PER_WORKLOAD: u64 = 2000;
const AUDIT_PER_NODE_MAX: u64 = 1024 * MIB;
/// A run stops when less memory or disk space is left.
const REMAINING_MIN: u64 = 400 * MIB;

/// Checks the machine before a run. With `force`, only the limit of open files is checked.
///
/// # Errors
/// Something is too small; the error says what to change.
pub fn check_resources(size: Size, force: bool) -> anyhow::Result<()> {
    let (agents, departments) = (size.agents() as u64, size.departments as u64);
    let (files, files_needed) = (raise_open_files(), agents + agents / 2 + 200);
    ensure!(
        files >= files_needed,
        "{agents} agents need {files_needed} open files, but the limit is {files}; raise `ulimit -Hn`, or use fewer --agents"
    );
    let (nodes, workloads) = (departments + 3, size.workloads());
    let memory =
        nodes * MEMORY_PER_NODE + agents * MEMORY_PER_AGENT + workloads * MEMORY_PER_WORKLOAD;
    let audit = (workloads * AUDIT_PER_WORKLOAD).min(departments * AUDIT_PER_NODE_MAX);
    let disk = nodes * DISK_PER_NODE + workloads * DISK_PER_WORKLOAD + audit;
    let folder = std::env::temp_dir();
    let is_in_memory = rustix::fs::statfs(&folder)?.f_type == libc::TMPFS_MAGIC;
    let memory = memory + if is_in_memory { disk } else { 0 };
    let (memory_free, disk_free) = (free_memory()?, free_disk()?);
    let text = format!(
        "needs about {} of memory ({} available) and {} in {} ({} free)",
        gib(memory),
        gib(memory_free),
        gib(disk),
        folder.display(),
        gib(disk_free)
    );
    ensure!(
        force || (memory <= memory_free && disk <= disk_free),
        "the estate {text}; use fewer --agents, set TMPDIR to a folder on a larger disk, or give --force"
    );
    say(&text);
    Ok(())
}

/// Fails before the machine runs out of memory or disk space.
pub(super) fn check_remaining() -> anyhow::Result<()> {
    for (what, left) in [("memory", free_memory()?), ("disk space", free_disk()?)] {
        ensure!(
            left >= REMAINING_MIN,
            "only {} of {what} is left; use fewer --agents",
            gib(left)
        );
    }
    Ok(())
}

/// Bytes of these clusters on disk: all, and audit files.
pub(super) fn disk_usage(clusters: &[Cluster]) -> (u64, u64) {
    let nodes = clusters.iter().flat_map(Cluster::nodes);
    let all = nodes.clone().map(|node| bytes_in(&node.data_dir));
    let audit = nodes.map(|node| bytes_in(&node.data_dir.join("audit")));
    (all.sum(), audit.sum())
}

/// Files that a server deletes meanwhile count as empty.
fn bytes_in(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        Ok(found) => found.blocks() * 512,
        Err(_) => 0,
    });
    bytes.sum()
}

fn free_memory() -> anyhow::Result<u64> {
    let info = std::fs::read_to_string("/proc/meminfo")?;
    let line = info
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    Ok(kib.context("/proc/meminfo has no MemAvailable")? * 1024)
}

fn free_disk() -> anyhow::Result<u64> {
    let disk = rustix::fs::statvfs(std::env::temp_dir())?;
    Ok(disk.f_bavail * disk.f_frsize)
}
