//! An attestation whose join token was used, but whose response was lost.

use anyhow::{Context as _, ensure};
use chancery_tests::agent::{attest_call, key_and_csr};
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually};
use chancery_tests::host::{Host, Setup};
use chancery_tests::tls::connect;
use tonic::Code;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attest_repeated_succeeds_only_with_proof_of_the_same_key() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let (nodes, trust) = (cluster.nodes(), cluster.trust()?);
    let token = cluster.token(&nodes[0]).await?;
    let attest = async |node: usize, csr: &[u8]| {
        let channel = connect(&nodes[node].api, &trust, None, None).await?;
        anyhow::Ok(attest_call(channel, &token, csr.to_vec()).await)
    };
    let (_, csr) = key_and_csr()?;
    let first = attest(0, &csr).await??;
    let second = attest(1, &csr).await??;
    ensure!(first.id == second.id && first.cert_chain != second.cert_chain);

    let mut unsigned = csr.clone();
    *unsigned.last_mut().context("a signature")? ^= 1;
    for other in [key_and_csr()?.1, unsigned] {
        let refused = attest(2, &other).await?.err().context("accepted")?;
        ensure!(refused.code() == Code::InvalidArgument, "{refused}");
        ensure!(refused.message().ends_with("has already been used"));
    }
    let id = format!("spiffe://example.org/spire/agent/join_token/{token}");
    cluster.json(&nodes[0], &["agent", "evict", "-spiffeID", &id])?;
    ensure!(attest(0, &csr).await?.is_err(), "an evicted agent");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attest_repeated_at_lagging_node_needs_proof_of_the_key() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "disk",
        ..Options::default()
    })?;
    let (current, lagging) = (cluster.nodes()[0].clone(), cluster.nodes()[2].clone());
    cluster.signal(&lagging.id, 9)?;
    cluster.restart(&lagging.id, &[("CHANCERY_FAULT_HOLD_APPLY_MS", "1000")])?;
    let (trust, token) = (cluster.trust()?, cluster.token(&lagging).await?);
    let to_lagging = connect(&lagging.api, &trust, None, None).await?;
    let to_current = connect(&current.api, &trust, None, None).await?;
    let (_, csr) = key_and_csr()?;
    let mut unsigned = csr.clone();
    *unsigned.last_mut().context("a signature")? ^= 1;

    let first = attest_call(to_current, &token, csr.clone()).await?;
    // The lagging node still has the token as unused.
    let (forged, repeated) = tokio::join!(
        attest_call(to_lagging.clone(), &token, unsigned),
        attest_call(to_lagging, &token, csr)
    );
    let refused = forged.err().context("accepted")?;
    ensure!(
        refused.message().ends_with("has already been used"),
        "{refused}"
    );
    ensure!(repeated?.id == first.id);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_node_killed_after_using_join_token_attests_again() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "disk",
        ..Options::default()
    })?;
    let (other, victim) = (cluster.nodes()[0].clone(), cluster.nodes()[2].clone());
    let token = cluster.token(&other).await?;
    // A node answers only after it has applied the command, which this one does late.
    cluster.signal(&victim.id, 9)?;
    cluster.restart(&victim.id, &[("CHANCERY_FAULT_HOLD_APPLY_MS", "1500")])?;
    let host = Host::with(Setup {
        servers: format!("[{:?}]", victim.api),
        token: Some(&token),
        ..Setup::of(&cluster)
    })?;
    eventually("the agent's record", LIMIT, || async {
        let agents = cluster.json(&other, &["agent", "count"])?;
        Ok((agents["count"] == 1).then_some(()))
    })
    .await?;
    cluster.signal(&victim.id, 9)?;
    cluster.restart(&victim.id, &[])?;
    host.serves().await?;
    host.run(&["healthcheck"]).map(drop)
}
