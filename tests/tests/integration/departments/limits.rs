//! Suspension and the quota of signatures.

use anyhow::ensure;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Options, text};
use tonic::Code;

use super::Terminal as _;

#[tokio::test]
async fn suspend_stops_one_department_on_every_node_and_names_the_absent() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let nodes = cluster.nodes();
    cluster.ok("department create a")?;
    cluster.ok("department create b")?;
    cluster.ok("swarm create a.bots -kind x509")?;
    let agent = Agent::attest(
        &nodes[0].api,
        &cluster.trust()?,
        &cluster.join_token("@/host")?,
        None,
    )
    .await?;
    let entries = [
        cluster.register("-parentID @/host -spiffeID @/a/web")?,
        cluster.register("-parentID @/host -spiffeID @/b/db")?,
    ];
    let signed = async |at: usize| {
        let results = agent
            .sign(agent.connect(&nodes[at].api).await?, &entries)
            .await?;
        anyhow::Ok(results.iter().map(Result::is_ok).collect::<Vec<_>>())
    };
    assert_eq!(signed(1).await?, [true, true]);

    // When the command returns, it holds on every node.
    cluster.ok("department suspend a")?;
    for at in 0..nodes.len() {
        assert_eq!(signed(at).await?, [false, true], "node {at}");
    }
    let jwt = agent
        .jwt(agent.connect(&nodes[2].api).await?, &entries[0], "x")
        .await;
    ensure!(
        jwt.as_ref()
            .is_err_and(|status| status.message().contains("department a is suspended")),
        "{jwt:?}"
    );
    for line in [
        "x509 mint -spiffeID @/a/x",
        "jwt mint -spiffeID @/a/x -audience x",
        "swarm mint a.bots -task t",
    ] {
        cluster.refused(line, "department a is suspended")?;
    }
    cluster.condition(&nodes[0], "department_suspended").await?;
    cluster.ok("department resume a")?;
    assert_eq!(signed(0).await?, [true, true]);

    // Its quota is its own.
    cluster.ok("department update a -maxSignatures 1")?;
    let flood: Vec<_> = [&entries[0], &entries[1]]
        .repeat(40)
        .into_iter()
        .cloned()
        .collect();
    let results = agent
        .sign(agent.connect(&nodes[0].api).await?, &flood)
        .await?;
    ensure!(results.iter().skip(1).step_by(2).all(Result::is_ok));
    let refused: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    ensure!(
        refused.len() >= 30
            && refused
                .iter()
                .all(|status| status.code == Code::ResourceExhausted as i32),
        "{refused:?}"
    );
    ensure!(
        refused[0]
            .message
            .contains("quota of 1 signatures per second"),
        "{refused:?}"
    );
    cluster.condition(&nodes[0], "department_throttled").await?;

    let leader = cluster.leader(&nodes[0]).await?;
    let absent = &nodes[if nodes[1].id == leader { 2 } else { 1 }].id;
    cluster.signal(absent, libc::SIGKILL)?;
    let said = text(&cluster.run("department suspend b")?);
    ensure!(said.contains(&format!("node {absent}")), "{said}");
    Ok(())
}
