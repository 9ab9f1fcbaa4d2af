//! Confirmed writes survive old disks and repeated restores.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types;
use chancery_api::workload::X509svidRequest;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_tests::cluster::{
    Cluster, LIMIT, Node, Options, bin_dir, entry_ids, eventually, text,
};
use chancery_tests::host::Host;
use chancery_tests::nested::{department, trusted};
use chancery_tests::tls::connect_admin;
use chancery_tests::workload::{ids, request};
use rustix::process::geteuid;

use crate::disks::node::{copy, gone, leader_and_others, reports, start, stop, write};

const KILL: i32 = 9;

fn cluster(nodes: usize, keys: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys,
        ..Options::default()
    })
}

/// Runs a command on the data directory of a stopped node.
fn offline(node: &Node, args: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(bin_dir()?.join("chancery"));
    let output = command
        .args(args)
        .arg("-config")
        .arg(&node.config)
        .output()?;
    ensure!(output.status.success(), "{args:?}: {}", text(&output));
    Ok(())
}

async fn kill(cluster: &Cluster, id: &str) -> anyhow::Result<()> {
    cluster.signal(id, KILL)?;
    gone(cluster.node(id)?.pid).await
}

/// Copies a folder of a node while the node is stopped. Returns the copy.
async fn image(cluster: &mut Cluster, id: &str, folder: &Path) -> anyhow::Result<PathBuf> {
    let image = cluster.dir().join(format!("image-{id}"));
    stop(cluster, id).await?;
    copy(folder, &image)?;
    cluster.restart(id, &[])?;
    Ok(image)
}

fn put_back(image: &Path, folder: &Path) -> anyhow::Result<()> {
    std::fs::remove_dir_all(folder)?;
    copy(image, folder)
}

/// Creates an entry for this test's process; its ID is `name`.
async fn register(cluster: &Cluster, host: &Host, name: &str) -> anyhow::Result<()> {
    let entry = types::Entry {
        id: name.into(),
        ..host.entry(cluster, &format!("/{name}"), geteuid().as_raw())
    };
    let created = cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    ensure!(created.iter().all(|(status, _)| status.code == 0));
    Ok(())
}

/// Waits until the agent serves exactly the SVIDs with these names, which are sorted.
async fn serves(host: &Host, names: &[&str]) -> anyhow::Result<()> {
    let wanted = names.iter().map(|n| format!("spiffe://example.org/{n}"));
    let wanted: Vec<String> = wanted.collect();
    eventually("the agent's SVIDs", LIMIT, || async {
        let mut client = SpiffeWorkloadApiClient::new(connect_admin(&host.socket()).await?);
        let answers = client.fetch_x509svid(request(X509svidRequest {})).await?;
        let answer = answers.into_inner().message().await?.context("no answer")?;
        let mut served = ids(&answer);
        served.sort_unstable();
        ensure!(served == wanted, "the agent serves {served:?}");
        Ok(Some(()))
    })
    .await
    .with_context(|| host.log())
}

/// Writes that no agent receives, so that the log grows.
async fn grow_log(cluster: &Cluster) -> anyhow::Result<()> {
    for n in 0..60 {
        write(cluster, &cluster.nodes()[0], &format!("/other/{n}")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn complete_node_after_majority_lost_writes_keeps_them_for_recover() -> anyhow::Result<()> {
    let mut cluster = cluster(3, "disk")?;
    let (complete, others) = leader_and_others(&cluster).await?;
    let (restored, lagging) = (&others[0], &others[1]);
    // First, so that it does not see the restart for the image and cannot detect the older copy.
    kill(&cluster, &lagging.id).await?;
    let image = image(&mut cluster, &restored.id, &restored.data_dir).await?;
    let mut confirmed = Vec::new();
    for n in 0..10 {
        confirmed.push(write(&cluster, &complete, &format!("/confirmed/{n}")).await?);
    }
    for node in [&complete, restored] {
        kill(&cluster, &node.id).await?;
    }
    put_back(&image, &restored.data_dir)?;
    let majority = [start(restored)?, start(lagging)?];
    eventually("a write without the complete node", LIMIT, || async {
        Ok(Some(write(&cluster, lagging, "/later").await?))
    })
    .await?;

    // The second start must remember it, and still change nothing.
    for _ in 0..2 {
        let mut process = start(&complete)?;
        for node in [&complete, lagging] {
            let condition = reports(node, "log_diverged").await?;
            ensure!(condition.subject == format!("node {}", complete.id));
            ensure!(condition.remedy.contains("`chancery cluster recover`"));
        }
        let shown = text(&cluster.cli(&complete, &["cluster", "status"])?);
        ensure!(shown.contains("cluster recover"), "{shown}");
        process.kill().await?;
    }

    for mut process in majority {
        process.kill().await?;
    }
    offline(&complete, &["cluster", "recover", "-yes"])?;
    let _recovered = start(&complete)?;
    let found = eventually("the recovered node", LIMIT, || async {
        Ok(Some(entry_ids(&complete).await?))
    });
    let found = found.await?;
    ensure!(found == confirmed.into_iter().collect(), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_status_with_two_old_disks_names_cause_on_every_node() -> anyhow::Result<()> {
    let mut cluster = cluster(3, "memory")?;
    let (leader, others) = leader_and_others(&cluster).await?;
    let mut images = Vec::new();
    for node in &others {
        images.push(image(&mut cluster, &node.id, &node.data_dir).await?);
    }
    for node in &others {
        write(&cluster, node, &format!("/kept/{}", node.id)).await?;
    }
    for (node, image) in others.iter().zip(&images) {
        kill(&cluster, &node.id).await?;
        put_back(image, &node.data_dir)?;
    }
    // One after the other: together they could elect a leader before they hear of the third node.
    let mut waiting = Vec::new();
    for node in &others {
        waiting.push(start(node)?);
        let condition = reports(node, "data_dir_outdated").await?;
        ensure!(condition.cause.contains("older copy"), "{condition:?}");
        let runbook = "change-members.md#the-data-directory-is-an-older-copy";
        ensure!(condition.runbook.contains(runbook), "{condition:?}");
    }
    let condition = reports(&leader, "too_many_outdated_nodes").await?;
    for node in &others {
        ensure!(condition.cause.contains(&format!("node {}", node.id)));
        eventually("the advice of a waiting node", LIMIT, || async {
            let shown = text(&cluster.cli(node, &["cluster", "status"])?);
            ensure!(shown.contains("no majority: only"), "{shown}");
            Ok(Some(()))
        })
        .await?;
    }
    ensure!(condition.runbook.contains("recover-from-one-survivor.md"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_after_second_restore_of_same_backup_follows_cluster() -> anyhow::Result<()> {
    let mut cluster = cluster(1, "softhsm")?;
    let host = Host::start(&cluster).await?;
    register(&cluster, &host, "web").await?;
    serves(&host, &["web"]).await?;
    let backup = cluster.dir().join("backup").display().to_string();
    let saved = cluster.cli(&cluster.nodes()[0], &["backup", "save", "-file", &backup])?;
    ensure!(saved.status.success(), "{}", text(&saved));

    let mut reached = (0, 0);
    for name in ["first", "second"] {
        let node = cluster.nodes()[0].clone();
        stop(&cluster, &node.id).await?;
        offline(&node, &["cluster", "rejoin", "-yes"])?;
        // A replay would delete the entry, because the cluster in between has given it another ID.
        offline(
            &node,
            &["backup", "restore", "-file", &backup, "-skipReplay"],
        )?;
        cluster.restart(&node.id, &[])?;
        let index = applied_index(&cluster)?;
        if name == "first" {
            grow_log(&cluster).await?;
        }
        // The same entry gets another SPIFFE ID in each restored cluster.
        let (id, parent) = (format!("spiffe://example.org/{name}"), host.parent());
        let parent = format!("spiffe://example.org{parent}");
        let selector = format!("unix:uid:{}", geteuid().as_raw());
        let flags = [
            "-spiffeID",
            &id,
            "-parentID",
            &parent,
            "-selector",
            &selector,
        ];
        let update = [&["entry", "update", "-entryID", "web"], flags.as_slice()].concat();
        let updated = cluster.json(&cluster.nodes()[0], &update)?;
        serves(&host, &[name]).await?;
        let revision = number(&updated["results"][0]["entry"]["revision_number"])?;
        ensure!(index > reached.0 && revision > reached.1, "{reached:?}");
        reached = (applied_index(&cluster)?, revision);
    }
    Ok(())
}

fn applied_index(cluster: &Cluster) -> anyhow::Result<u64> {
    number(&cluster.status(&cluster.nodes()[0])?["members"][0]["applied_index"])
}

/// A JSON number, which may be quoted.
fn number(value: &serde_json::Value) -> anyhow::Result<u64> {
    let text = value.to_string();
    text.trim_matches('"').parse().context(text.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_and_downstream_cluster_after_disk_was_set_back_follow() -> anyhow::Result<()> {
    let mut parent = cluster(1, "disk")?;
    let options = Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    };
    let downstream = department(&parent, "sales", options).await?;
    let host = Host::start(&parent).await?;
    register(&parent, &host, "web").await?;
    serves(&host, &["web"]).await?;
    let node = parent.nodes()[0].clone();
    // With its keys.
    let home = node.data_dir.parent().context("the node's folder")?;
    let image = image(&mut parent, &node.id, home).await?;
    let trusts_new_key = async |parent: &Cluster| {
        let key = parent.authority(&node, "jwt", "prepare", "")?;
        eventually("the key in the downstream cluster", LIMIT, || async {
            let keys = trusted(&downstream.nodes()[0]).await?.keys;
            Ok(keys.contains(&key).then_some(()))
        })
        .await
    };

    for _ in 0..4 {
        trusts_new_key(&parent).await?;
    }
    grow_log(&parent).await?;
    register(&parent, &host, "lost").await?;
    serves(&host, &["lost", "web"]).await?;
    stop(&parent, &node.id).await?;
    put_back(&image, home)?;
    parent.restart(&node.id, &[])?;

    trusts_new_key(&parent).await?;
    register(&parent, &host, "new").await?;
    serves(&host, &["new", "web"]).await?;
    reports(&node, "cluster_set_back").await?;
    Ok(())
}
