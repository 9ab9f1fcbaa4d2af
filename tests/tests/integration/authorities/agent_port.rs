//! The agent port stays open while agents learn a new root.

use super::*;

/// Nodes wait only if an agent is attested.
async fn cluster_with_agent(options: &Options<'_>) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(options)?;
    let node = &cluster.nodes()[0];
    let token = cluster.token(node).await?;
    Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn taint_server_svids_expire_during_the_wait_keeps_ports_open() -> anyhow::Result<()> {
    let options = Options {
        extra: "\n[issuance]\nserver_svid_ttl = \"6s\"\n",
        ..Options::default()
    };
    let cluster = cluster_with_agent(&options).await?;
    let first = &cluster.nodes()[0];
    let [old, ..] = show(first).await?;
    let next = prepare(first).await?;
    activate(first, &next).await??;
    taint(first, &old.context("an authority")?).await??;
    let issued = format!("server SVID issued authority={next}");
    for node in cluster.nodes() {
        let log = node.logged(&issued).await?;
        ensure!(!log.contains("Port closed"), "{log}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_with_a_new_root_that_it_has_served_does_not_wait() -> anyhow::Result<()> {
    let options = Options {
        nodes: 1,
        ..Options::default()
    };
    let mut cluster = cluster_with_agent(&options).await?;
    cluster.restart("all", &[])?;
    let node = &cluster.nodes()[0];
    connect(&node.api, &cluster.trust()?, None, None).await?;
    let log = std::fs::read_to_string(&node.log)?;
    ensure!(!log.contains("waiting for agents"), "{log}");
    Ok(())
}
