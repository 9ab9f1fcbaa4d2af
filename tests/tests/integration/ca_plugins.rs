//! Servers with the plugins that take part in signing: UpstreamAuthority, KeyManager and
//! CredentialComposer.

mod composer;
mod key_manager;
mod upstream;

use anyhow::ensure;
use chancery_tests::cluster::{Cluster, LIMIT, Node, eventually};
use chancery_tests::documents::signing;

/// Faults of a test plugin. The server restarts it after each of them.
const FAULTS: [&str; 3] = ["invalid", "crash", "hang"];

/// Waits until a node signs valid SVIDs whose chain has `certificates`. Returns their root in hex,
/// and the id of the JWT key.
async fn signs(node: &Node, certificates: usize) -> anyhow::Result<[String; 2]> {
    let socket = &node.admin_socket;
    eventually("SVIDs", LIMIT, || signing(socket, socket, certificates)).await
}

/// Prepares a new authority and activates it.
async fn rotate(cluster: &Cluster, node: &Node, kind: &str) -> anyhow::Result<()> {
    let prepare = || async { cluster.authority(node, kind, "prepare", "").map(Some) };
    let id = eventually("a new authority", LIMIT, prepare).await?;
    let activate = || async { cluster.authority(node, kind, "activate", &id).map(Some) };
    eventually("its activation", LIMIT, activate)
        .await
        .map(drop)
}

fn restarts(node: &Node) -> anyhow::Result<f64> {
    node.metric(|line| line.starts_with("chancery_plugin_restarts_total"))
}

async fn restarted(node: &Node, before: f64) -> anyhow::Result<()> {
    let has_restarted = || async { Ok((restarts(node)? > before).then_some(())) };
    eventually("a restart of the plugin", LIMIT, has_restarted).await
}

/// Waits until all `count` plugins of a node run.
async fn running(node: &Node, count: f64) -> anyhow::Result<()> {
    eventually("the plugins", LIMIT, || async {
        let up = node.metric(|line| line.starts_with("chancery_plugin_up"))?;
        Ok((up >= count).then_some(()))
    })
    .await
}

/// Checks that a node neither signs nor has stopped serving its other methods.
async fn refuses_svids(cluster: &Cluster, node: &Node, fault: &str) -> anyhow::Result<()> {
    let signed = signing(&node.admin_socket, &node.admin_socket, 1).await?;
    ensure!(signed.is_none(), "it signed with the fault {fault}");
    cluster.token(node).await.map(drop)
}
