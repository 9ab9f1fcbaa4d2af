//! Regions of nodes and agents, and the preferred region of the leader. All nodes are equally near
//! here; `faults` has the tests with delay.

use std::ops::Range;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually, text};
use chancery_tests::host::{Host, Setup};

use crate::agent_nodes::fleet::Workload;
use crate::agent_nodes::{jwt_svid_calls, serve_me};
use crate::disks::node::{conditions, reports, stop};

/// Starts three voters, each with its `region` and `cluster.leader_region`.
async fn start(regions: [(&str, Option<&str>); 3]) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start(&Options {
        keys: "disk",
        ..Options::default()
    })?;
    for (node, (own, of_leader)) in cluster.nodes().iter().zip(regions) {
        stop(&cluster, &node.id).await?;
        let of_leader = of_leader.map(|region| format!("leader_region = '{region}'\n"));
        let section = format!("[cluster]\n{}", of_leader.unwrap_or_default());
        let config = std::fs::read_to_string(&node.config)?.replace("[cluster]\n", &section);
        std::fs::write(&node.config, format!("region = '{own}'\n{config}"))?;
    }
    cluster.restart("all", &[])?;
    Ok(cluster)
}

/// Requests `count` JWT-SVIDs; returns how many of the calls each of `nodes` received.
async fn sign(workload: &mut Workload, nodes: &[Node], count: usize) -> anyhow::Result<Vec<usize>> {
    let before: anyhow::Result<Vec<_>> = nodes.iter().map(jwt_svid_calls).collect();
    for _ in 0..count {
        workload.sign().await?;
    }
    let both = nodes.iter().zip(before?);
    both.map(|(node, before)| Ok(jwt_svid_calls(node)? - before))
        .collect()
}

async fn agent_in(cluster: &Cluster, region: &str) -> anyhow::Result<(Host, Workload)> {
    let setup = Setup {
        servers: format!("'{}'", cluster.nodes()[0].api),
        more: &format!("region = '{region}'\n"),
        ..Setup::of(cluster)
    };
    let agent = Host::join(cluster, setup).await?;
    serve_me(cluster, agent.parent()).await?;
    let mut workload = Workload::on(&agent).await?;
    workload.first().await.with_context(|| agent.log())?;
    Ok((agent, workload))
}

/// Signs until 40 calls in a row reach the nodes at the positions `region`.
async fn until_served_by(
    workload: &mut Workload,
    nodes: &[Node],
    region: Range<usize>,
) -> anyhow::Result<()> {
    let began = std::time::Instant::now();
    loop {
        let calls = sign(workload, nodes, 40).await?;
        if calls[region.clone()].iter().sum::<usize>() >= 40 {
            return Ok(());
        }
        ensure!(began.elapsed() < LIMIT, "{calls:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_with_region_prefers_it_leaves_it_and_returns() -> anyhow::Result<()> {
    let mut cluster = start([("us", None), ("us", None), ("eu", None)]).await?;
    let nodes = cluster.nodes().to_vec();
    let (_us, mut workload) = agent_in(&cluster, "us").await?;
    until_served_by(&mut workload, &nodes, 0..2).await?;
    let calls = sign(&mut workload, &nodes, 100).await?;
    ensure!(calls[0] + calls[1] >= 95, "{calls:?}");

    let (eu, mut workload) = agent_in(&cluster, "eu").await?;
    until_served_by(&mut workload, &nodes, 2..3).await?;
    stop(&cluster, &nodes[2].id).await?;
    until_served_by(&mut workload, &nodes[..2], 0..2).await?;
    let health = text(&eu.command(&["healthcheck", "-verbose"])?.output()?);
    ensure!(health.contains("every node of region \"eu\""), "{health}");
    let status = cluster.status(&nodes[0])?;
    let members = status["members"].as_array().context("no members")?;
    let stopped = members.iter().find(|member| member["id"] == *nodes[2].id);
    ensure!(
        stopped.is_some_and(|member| member["region"] == "eu"),
        "{status}"
    );

    cluster.restart(&nodes[2].id, &[])?;
    until_served_by(&mut workload, &nodes, 2..3).await?;
    let health = text(&eu.command(&["healthcheck", "-verbose"])?.output()?);
    ensure!(!health.contains("region"), "{health}");
    Ok(())
}

/// Makes `node` the leader by command.
async fn lead(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    eventually("the transfer", LIMIT, || async {
        let output = cluster.cli(node, &["cluster", "transfer-leader", "-to", &node.id])?;
        ensure!(output.status.success(), "{}", text(&output));
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_leader_reaches_each_named_voter() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    for node in cluster.nodes().iter().rev() {
        lead(&cluster, node).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_outside_its_region_reports_it_and_returns_with_an_audit_event() -> anyhow::Result<()>
{
    let mut cluster = start(["eu", "ap", "us"].map(|own| (own, Some("eu")))).await?;
    // The preferred voter has the lowest id, so it would lose a tie in an election.
    let nodes: Vec<_> = cluster.nodes().iter().rev().cloned().collect();
    let answers = || async {
        let status = cluster.status(&nodes[0])?;
        Ok(status
            .to_string()
            .contains("\"region\":\"eu\"")
            .then_some(()))
    };
    eventually("the region in the status", LIMIT, answers).await?;
    stop(&cluster, &nodes[2].id).await?;
    let cause = reports(&nodes[0], "leader_outside_region").await?.cause;
    ensure!(cause.contains("leads outside region \"eu\""), "{cause}");

    cluster.restart(&nodes[2].id, &[])?;
    eventually("the leader in its region", LIMIT, || async {
        let conditions = conditions(&nodes[0]).await?;
        let is_clear = conditions.iter().all(|c| !c.name.starts_with("leader_"));
        let leader = cluster.leader(&nodes[0]).await?;
        Ok((is_clear && leader == nodes[2].id).then_some(()))
    })
    .await?;
    eventually("the audit event", LIMIT, || async {
        let found = cluster.cli(&nodes[0], &["audit", "search", "-log", "admin"])?;
        Ok(text(&found)
            .contains("leader_region_transfer")
            .then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_voters_that_prefer_each_others_region_stays() -> anyhow::Result<()> {
    let cluster = start([("us", Some("eu")), ("eu", Some("us")), ("ap", None)]).await?;
    let nodes = cluster.nodes();
    lead(&cluster, &nodes[0]).await?;
    reports(&nodes[2], "leader_region_differs").await?;
    let obstacle = format!("node {} has another cluster.leader_region", nodes[1].id);
    eventually("the reason to stay", LIMIT, || async {
        let conditions = conditions(&nodes[2]).await?;
        Ok(conditions.into_iter().find(|c| c.cause.contains(&obstacle)))
    })
    .await?;
    ensure!(cluster.leader(&nodes[2]).await? == nodes[0].id);
    Ok(())
}
