//! A node receives more requests than its token can sign: checks from outside which are served
//! first.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::ensure;
use chancery_pkcs11_shim::{Call, Control, Rule};
use chancery_tests::agent::{Agent, attest_call, key_and_csr};
use chancery_tests::cluster::{LIMIT, Node, Options, eventually};
use chancery_tests::steered::Steered;
use chancery_tests::tls::connect;
use tokio::task::JoinSet;

/// Far more than the token signs at a time: 8 for each session.
const ATTESTATIONS: usize = 150;

/// Waits until the node's metrics show more than `count` SVIDs of a class in its queue.
async fn queued(node: &Node, class: &str, count: usize) -> anyhow::Result<()> {
    let series = format!("chancery_signing_waiting{{class=\"{class}\"}}");
    eventually(&format!("{series} above {count}"), LIMIT, || async {
        let waiting = node.metric(|one| one == series)? as usize;
        ensure!(waiting > count, "it is {waiting}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_during_mass_attestation_is_served_first() -> anyhow::Result<()> {
    let options = Options {
        nodes: 1,
        ..Options::default()
    };
    let Steered {
        cluster, steering, ..
    } = &Steered::start_with(&options, Some("deadline = \"1m\""))?;
    let node = &cluster.nodes()[0];
    let trust = cluster.trust()?;
    let token = cluster.token(node).await?;
    let agent = Agent::attest(&node.api, &trust, &token, None).await?;
    let renews_on = agent.connect(&node.api).await?;
    let mut tokens = Vec::new();
    for _ in 0..ATTESTATIONS {
        tokens.push(cluster.token(node).await?);
    }
    // A connection carries 100 calls at a time.
    let mut connections = Vec::new();
    for _ in 0..3 {
        connections.push(connect(&node.api, &trust, None, None).await?);
    }

    // The token signs nothing until the calls are queued, however slowly they arrive.
    steering.set(&Control {
        rules: vec![Rule::hangs(Call::Sign)],
        ..Control::default()
    })?;
    let attested = Arc::new(AtomicUsize::new(0));
    let mut attesting = JoinSet::new();
    for (token, channel) in tokens.into_iter().zip(connections.iter().cycle()) {
        let (channel, attested) = (channel.clone(), Arc::clone(&attested));
        let (_, csr) = key_and_csr()?;
        attesting.spawn(async move {
            attest_call(channel, &token, csr).await?;
            attested.fetch_add(1, Ordering::SeqCst);
            Ok::<_, tonic::Status>(())
        });
    }
    queued(node, "attestation", ATTESTATIONS * 3 / 4).await?;
    let renewing = tokio::spawn(async move {
        agent.renew(renews_on).await?;
        anyhow::Ok(attested.load(Ordering::SeqCst))
    });
    queued(node, "renewal", 0).await?;

    steering.set(&Control {
        signatures_per_second: Some(25),
        ..Control::default()
    })?;
    let before = renewing.await??;
    ensure!(
        before < ATTESTATIONS * 2 / 3,
        "{before} of {ATTESTATIONS} attestations were served before the renewal"
    );
    steering.set(&Control::default())?;
    while let Some(done) = attesting.join_next().await {
        done??;
    }
    Ok(())
}
