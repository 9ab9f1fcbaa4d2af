//! CA keys in a KeyManager plugin.

use std::collections::BTreeSet;

use anyhow::ensure;
use chancery_tests::cluster::{Cluster, Options, eventually, text};
use chancery_tests::plugins::TestPlugin;

use super::{FAULTS, LIMIT, refuses_svids, restarted, restarts, rotate, running, signs};

fn start(nodes: usize, settings: &str) -> anyhow::Result<(TestPlugin, Cluster)> {
    let plugin = TestPlugin::new("server/KeyManager", "files")?;
    let cluster = Cluster::start(&Options {
        nodes,
        keys: "extra",
        extra: &format!("[keys]\nbackend = 'plugin'\n{settings}\n{}", plugin.table()),
        ..Options::default()
    })?;
    Ok((plugin, cluster))
}

fn key_count(plugin: &TestPlugin) -> anyhow::Result<usize> {
    Ok(std::fs::read_dir(plugin.dir().join("ca-keys"))?.count())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_manager_per_node_keeps_keys_bounded_and_replaces_lost_ones() -> anyhow::Result<()> {
    let types = "[issuance]\nca_key_type = 'ec-p384'\njwt_key_type = 'rsa-2048'";
    let (plugin, mut cluster) = start(3, types)?;
    let mut roots = BTreeSet::new();
    for node in cluster.nodes() {
        let [root, _] = signs(node, 1).await?;
        roots.insert(root);
    }
    ensure!(roots.len() == 3 && key_count(&plugin)? == 6);

    let node = cluster.nodes()[0].clone();
    for _ in 0..4 {
        rotate(&cluster, &node, "x509").await?;
        let [root, _] = signs(&node, 1).await?;
        ensure!(roots.insert(root), "the old authority still signs");
    }
    ensure!(key_count(&plugin)? == 7, "two IDs take turns");
    // Prepared keys never replace the active one.
    let active = signs(&node, 1).await?;
    for _ in 0..3 {
        cluster.authority(&node, "x509", "prepare", "")?;
    }
    ensure!(key_count(&plugin)? == 8);
    // Neither a restart nor the first step towards shared keys replaces the authorities.
    let config = std::fs::read_to_string(&node.config)?;
    std::fs::write(&node.config, config + "\n[keys.plugin]\nshared = true\n")?;
    cluster.restart(&node.id, &[])?;
    ensure!(cluster.status(&node)?.to_string().contains("shared-plugin"));
    ensure!(signs(&node, 1).await? == active);
    let listed = text(&cluster.cli(&node, &["hsm", "keys"])?);
    ensure!(listed.contains("plugin cannot list keys"), "{listed}");

    std::fs::remove_dir_all(plugin.dir().join("ca-keys"))?;
    let [root, jwt_key] = signs(&node, 1).await?;
    ensure!(root != active[0] && jwt_key != active[1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_manager_shared_has_one_authority_across_leader_failover() -> anyhow::Result<()> {
    let (plugin, cluster) = start(3, "[keys.plugin]\nshared = true")?;
    let first = signs(&cluster.nodes()[0], 1).await?;
    for node in cluster.nodes() {
        ensure!(signs(node, 1).await? == first);
    }
    ensure!(key_count(&plugin)? == 2);

    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    // The third authority has the ID of the first one, whose public key all nodes have read.
    rotate(&cluster, cluster.node(&leader)?, "x509").await?;
    rotate(&cluster, cluster.node(&leader)?, "x509").await?;
    let third = signs(cluster.node(&leader)?, 1).await?;
    ensure!(third != first && key_count(&plugin)? == 3);
    cluster.signal(&leader, 9)?;
    for node in cluster.nodes().iter().filter(|node| node.id != leader) {
        eventually("the shared authority", LIMIT, || async {
            Ok((signs(node, 1).await? == third).then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_manager_fault_stops_signing_until_restart() -> anyhow::Result<()> {
    let (plugin, cluster) = start(1, "")?;
    let node = &cluster.nodes()[0];
    let authorities = signs(node, 1).await?;
    for fault in FAULTS {
        let before = restarts(node)?;
        plugin.set_fault(fault)?;
        refuses_svids(&cluster, node, fault).await?;
        restarted(node, before).await?;
        plugin.set_fault("")?;
        running(node, 1.0).await?;
        ensure!(signs(node, 1).await? == authorities, "after {fault}");
    }
    node.logged("the signature does not verify").await?;
    Ok(())
}
