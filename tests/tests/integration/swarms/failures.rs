//! Limits and revocations while nodes restart, hang or lose the quorum.

use rustix::process::Signal;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mint_on_all_nodes_and_after_a_restart_stays_within_max_live() -> anyhow::Result<()> {
    let mut scene = Scene::start("disk", |template| template.max_live = 60).await?;
    let nodes = scene.cluster.nodes().to_vec();
    let mut clients = Vec::new();
    for node in &nodes {
        clients.push(scene.client(node, Some(SUPERVISOR)).await?);
    }
    let calls = clients.iter().cycle().take(30);
    let calls = calls.map(|client| mint(client, 3, request("t")));
    let results = futures::future::join_all(calls).await;
    let mut live: usize = results.iter().flatten().map(Vec::len).sum();
    ensure!((3..=60).contains(&live), "{live}");
    // Idle nodes return their reserves, so one node gets all that is left.
    while live < 60 {
        let one = || async { Ok(Some(mint(&clients[0], 1, request("t")).await?.len())) };
        live += eventually("a free identity", LIMIT, one).await?;
    }

    scene.cluster.signal(&nodes[0].id, Signal::KILL.as_raw())?;
    scene.cluster.restart(&nodes[0].id, &[])?;
    for node in &nodes {
        let client = scene.client(node, Some(SUPERVISOR)).await?;
        let status = mint(&client, 1, request("t"))
            .await
            .err()
            .context("a refusal")?;
        ensure!(
            status.metadata().contains_key("grpc-retry-pushback-ms"),
            "{status:?}"
        );
        refused::<()>(Err(status), Code::ResourceExhausted, "60 live identities")?;
    }
    let request = api::ListIdentitiesRequest {
        swarm: "s".into(),
        ..Default::default()
    };
    let page = admin(&nodes[1])
        .await?
        .list_identities(request)
        .await?
        .into_inner();
    ensure!(
        page.incomplete_nodes == [nodes[0].id.parse::<u64>()?],
        "{page:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_quorum_stops_minting_and_misses_no_revocation() -> anyhow::Result<()> {
    let scene = Scene::start("memory", |_| {}).await?;
    let (cluster, nodes) = (&scene.cluster, scene.cluster.nodes());
    let leader = cluster.leader(&nodes[0]).await?;
    let at = nodes
        .iter()
        .position(|node| node.id != leader)
        .context("a follower")?;
    let follower = &nodes[at];
    let supervisor = scene.client(follower, Some(SUPERVISOR)).await?;
    let agents = mint(&supervisor, 1, request("revoked")).await?;
    let wit = &agents[0].identity.wit;

    // The follower hangs with a valid lease. When it wakes up, the revocation has returned.
    cluster.signal(&follower.id, Signal::STOP.as_raw())?;
    let mut admin = admin(cluster.node(&leader)?).await?;
    let revoked = admin.revoke(revoke_task("revoked")).await?.into_inner();
    ensure!(
        revoked.unreachable_nodes == [follower.id.parse::<u64>()?],
        "{revoked:?}"
    );
    let others = || nodes.iter().filter(|node| node.id != follower.id);
    for node in others() {
        cluster.signal(&node.id, Signal::STOP.as_raw())?;
    }
    cluster.signal(&follower.id, Signal::CONT.as_raw())?;
    ensure!(mint(&supervisor, 1, request("revoked")).await.is_err());
    refused(
        mint(&supervisor, 1, request("t")).await,
        Code::Unavailable,
        "no quorum for 5s",
    )?;
    ensure!(scene.introspect(at, wit)?.0 == 503);
    svid(follower, SUPERVISOR)
        .await
        .context("other SVIDs are still signed")?;

    for node in others() {
        cluster.signal(&node.id, Signal::CONT.as_raw())?;
    }
    let one = || async { Ok(Some(mint(&supervisor, 1, request("t")).await?)) };
    eventually("the node mints again", LIMIT, one).await?;
    refused(
        mint(&supervisor, 1, request("revoked")).await,
        Code::PermissionDenied,
        "is revoked",
    )?;
    let inactive = || async { Ok((scene.introspect(at, wit)?.1["active"] == false).then_some(())) };
    eventually("the token is inactive", LIMIT, inactive).await
}
