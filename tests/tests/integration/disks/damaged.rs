//! A node with a damaged store refuses to start, and rejoins as the runbook describes.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, entry_ids, eventually, text};

use super::node::{gone, stop, write};

/// The largest file of a store with this name ending.
fn file_of(store: &Path, ending: &str) -> anyhow::Result<std::path::PathBuf> {
    let mut found = Vec::new();
    for file in fs::read_dir(store)? {
        let path = file?.path();
        if path.extension().is_some_and(|e| e == ending) {
            found.push((path.metadata()?.len(), path));
        }
    }
    found.sort();
    Ok(found
        .pop()
        .with_context(|| format!("no .{ending} in {}", store.display()))?
        .1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_damaged_store_rejoins_by_runbook() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let first = cluster.nodes()[0].clone();
    for n in 0..20 {
        write(&cluster, &first, &format!("/kept/{n}")).await?;
    }
    let kept = entry_ids(&first).await?;
    let third = cluster.node("3")?.clone();
    stop(&cluster, "3").await?;
    let wal = file_of(&third.data_dir.join("store"), "log")?;
    let mut bytes = fs::read(&wal)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&wal, bytes)?;
    let said = match cluster.restart("3", &[]) {
        Ok(()) => anyhow::bail!("node 3 serves with a damaged store"),
        Err(error) => format!("{error:#}"),
    };
    let name = wal
        .file_name()
        .context("no name")?
        .to_string_lossy()
        .into_owned();
    for part in [
        &*name,
        "chancery cluster rejoin",
        "join again under a new id",
    ] {
        ensure!(said.contains(part), "{part:?} is not in {said}");
    }

    let removed = cluster.cli(&first, &["cluster", "remove", "-allowEven", "3"])?;
    ensure!(removed.status.success(), "{}", text(&removed));
    let rejoined = Command::new(bin_dir()?.join("chancery"))
        .args(["cluster", "rejoin", "-yes", "-config"])
        .arg(&third.config)
        .output()?;
    ensure!(rejoined.status.success(), "{}", text(&rejoined));
    cluster.restart("3", &[])?;
    eventually("a voter with a new id", LIMIT, || async {
        let status = cluster.status(&first)?;
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let roles: Vec<_> = members
            .iter()
            .map(|m| (m["id"].clone(), m["role"] == "learner"))
            .collect();
        Ok((roles
            == [
                ("1".into(), false),
                ("2".into(), false),
                ("4".into(), false),
            ])
        .then_some(()))
    })
    .await?;
    let back = cluster.node("4")?.clone();
    ensure!(entry_ids(&back).await? == kept, "not all entries are there");
    write(&cluster, &back, "/again").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_start_with_flipped_bit_in_table_file_exits_and_names_file() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        // Snapshots move the log into table files.
        extra: "[raft]\nsnapshot_after_entries = 100\nentries_kept_after_snapshot = 0\n",
        ..Options::default()
    })?;
    let node = cluster.nodes()[0].clone();
    let store = node.data_dir.join("store");
    for n in 0..200 {
        write(&cluster, &node, &format!("/kept/{n}")).await?;
    }
    // A start moves the write-ahead log into table files.
    stop(&cluster, &node.id).await?;
    cluster.restart(&node.id, &[])?;
    stop(&cluster, &node.id).await?;
    let table = file_of(&store, "sst")?;
    let mut bytes = fs::read(&table)?;
    bytes[100] ^= 1;
    fs::write(&table, bytes)?;
    // The node may exit before or after it has opened its ports.
    let _ = cluster.restart(&node.id, &[]);
    let pid = cluster.node(&node.id)?.pid;
    gone(pid).await?;
    let log = fs::read_to_string(&node.log)?;
    let name = table.file_name().context("no name")?.to_string_lossy();
    let end = log.lines().rev().take(3).collect::<String>();
    for part in [&*name, "chancery cluster rejoin"] {
        ensure!(end.contains(part), "{part:?} is not in {end}");
    }
    let error = log.lines().rfind(|line| line.starts_with("Error: "));
    let error = error.with_context(|| format!("no error in {end}"))?;
    ensure!(
        error.matches("Corruption").count() == 1,
        "the cause must be named once: {error}"
    );
    Ok(())
}
