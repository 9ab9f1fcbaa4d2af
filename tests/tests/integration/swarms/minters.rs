//! A new swarm with several minters.

use super::*;

const OTHER: &str = "spiffe://example.org/other";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoke_by_a_minter_covers_only_its_own_agents() -> anyhow::Result<()> {
    let scene = Scene::start("memory", |template| {
        template.minters.push(OTHER.into());
        template.require_bound_proofs = None;
    })
    .await?;
    let nodes = scene.cluster.nodes();
    let mut supervisor = scene.client(&nodes[0], Some(SUPERVISOR)).await?;
    let other = scene.client(&nodes[1], Some(OTHER)).await?;
    let own = mint(&supervisor, 1, request("shared")).await?.remove(0);
    let foreign = mint(&other, 1, request("shared")).await?.remove(0);
    mint(&supervisor, 1, request("own")).await?;
    // An update must not change which agents are whose.
    let shown = scene
        .cluster
        .json(&nodes[0], &["swarm", "update", "s", "-rate", "500"])?;
    ensure!(shown["template"]["require_bound_proofs"] == true, "{shown}");

    let of = |task: &str, agent: &str, user: &str| api::RevokeRequest {
        swarm: "s".into(),
        task: task.into(),
        agent: agent.into(),
        user: user.into(),
        ..api::RevokeRequest::default()
    };
    for (request, why) in [
        (of("", &foreign.identity.spiffe_id, ""), "has not minted"),
        (of("shared", "", ""), "has agents of another minter"),
        (of("", "", "alice"), "would apply to all minters"),
    ] {
        refused(
            supervisor.revoke(request).await,
            Code::PermissionDenied,
            why,
        )?;
    }
    supervisor
        .revoke(of("", &own.identity.spiffe_id, ""))
        .await?;
    supervisor.revoke(of("own", "", "")).await?;
    ensure!(scene.introspect(0, &own.identity.wit)?.1["active"] == false);
    ensure!(scene.introspect(0, &foreign.identity.wit)?.1["active"] == true);

    // Anybody can compute the hash without a key.
    let revoked = admin(&nodes[0]).await?.revoke(of("", "", "alice")).await?;
    let id = revoked.into_inner().revocation.context("a revocation")?.id;
    let guessed = chancery_identity::swarm::user_segment("/swarm/s", b"", "alice");
    ensure!(id.contains("/user-") && !id.ends_with(&guessed), "{id}");
    Ok(())
}
