//! WIT keys and swarms in nested clusters.

use chancery_tests::documents::bundle;
use chancery_tests::nested::department;

use super::*;

/// Ids of the WIT keys in a cluster's trust bundle, sorted.
async fn wit_keys(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let keys = bundle(&cluster.nodes()[0].admin_socket)
        .await?
        .wit_authorities;
    let mut ids: Vec<_> = keys.into_iter().map(|key| key.key_id).collect();
    ids.sort();
    Ok(ids)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wit_key_of_downstream_cluster_is_trusted_upstream_until_revoked() -> anyhow::Result<()> {
    let options = Options {
        nodes: 1,
        keys: "memory",
        extra: "\n[issuance]\nenable_wit_svids = true\n",
        ..Options::default()
    };
    let parent = Cluster::start(&options)?;
    let downstream = department(&parent, "agents", options).await?;
    eventually("both trust both keys", LIMIT, || async {
        let (above, below) = (wit_keys(&parent).await?, wit_keys(&downstream).await?);
        ensure!(above.len() == 2 && above == below, "{above:?}, {below:?}");
        Ok(Some(()))
    })
    .await
    .with_context(|| parent.logs() + &downstream.logs())?;

    let shown = downstream.json(&downstream.nodes()[0], &["localauthority", "wit", "show"])?;
    let id = shown["active"]["authority_id"].as_str().context("an id")?;
    parent.authority(&parent.nodes()[0], "wit", "taint", id)?;
    eventually("the downstream cluster replaces it", LIMIT, || async {
        let shown = downstream.json(&downstream.nodes()[0], &["localauthority", "wit", "show"])?;
        Ok(
            (shown["prepared"]["authority_id"].is_string() || shown["old"]["authority_id"] == id)
                .then_some(()),
        )
    })
    .await?;
    parent.authority(&parent.nodes()[0], "wit", "revoke", id)?;
    ensure!(!wit_keys(&parent).await?.iter().any(|key| key == id));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_swarm_in_downstream_cluster_has_a_prefix_of_its_own() -> anyhow::Result<()> {
    let options = Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    };
    let parent = Cluster::start(&options)?;
    let downstream = department(&parent, "agents", options).await?;
    let prefix = |cluster: &Cluster, verb: &[&str]| {
        let swarm = cluster.json(&cluster.nodes()[0], &[&["swarm"], verb].concat())?;
        let prefix = swarm["template"]["prefix"].as_str();
        prefix.map(str::to_owned).context("a prefix")
    };
    ensure!(prefix(&parent, &["create", "s"])? == "/swarm/s");
    let status = downstream.status(&downstream.nodes()[0])?;
    let id = status["cluster_id"]
        .as_str()
        .context("an ID")?
        .replace('-', "");
    let own = prefix(&downstream, &["create", "s"])?;
    ensure!(own == format!("/cluster/{}/swarm/s", &id[..12]), "{own}");
    ensure!(prefix(&downstream, &["update", "s", "-live", "5"])? == own);
    ensure!(prefix(&downstream, &["create", "t", "-prefix", "/chosen"])? == "/chosen");
    Ok(())
}
