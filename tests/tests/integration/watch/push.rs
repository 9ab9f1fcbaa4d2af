//! Measures how long a workload waits for an SVID after its entry is created.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::chancery::watch::v1::SubscribeRequest;
use chancery_api::workload::X509svidRequest;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Options, count};
use chancery_tests::host::{Host, Setup};
use chancery_tests::tls::connect_admin;
use chancery_tests::workload::{ids, request};

use super::{LIMIT, Watcher};

/// An agent that watches a node and applies updates, until it is dropped.
async fn simulated(
    cluster: &Cluster,
    number: usize,
) -> anyhow::Result<tokio::task::JoinHandle<()>> {
    let node = &cluster.nodes()[number % cluster.nodes().len()];
    let token = cluster.token(node).await?;
    // Attestations are rate-limited by address.
    let [high, low] = u16::try_from(number)?.to_be_bytes();
    let source = IpAddr::V4(Ipv4Addr::new(127, 9, high, low));
    let agent = Agent::attest(&node.api, &cluster.trust()?, &token, Some(source)).await?;
    let mut watcher = Watcher::open(&agent, node, SubscribeRequest::default()).await?;
    let all = watcher.next().await?;
    watcher.has(&all).await?;
    Ok(tokio::spawn(async move {
        while let Ok(Some(update)) = watcher.updates.message().await {
            if watcher.has(&update).await.is_err() {
                return;
            }
        }
    }))
}

/// Entries of other agents, so that lookups have something to skip.
async fn fill(cluster: &Cluster, entries: usize) -> anyhow::Result<()> {
    let node = &cluster.nodes()[0];
    let numbers: Vec<usize> = (0..entries).collect();
    for some in numbers.chunks(500) {
        let entry =
            |n: &usize| cluster.entry(&format!("/host-{}", n % 1_000), &format!("/fill/{n}"));
        cluster
            .create(node, some.iter().map(entry).collect())
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_entry_without_polling_reaches_workload() -> anyhow::Result<()> {
    let (agents, entries, rounds) = (count(30, 500), count(2_000, 100_000), count(20, 300));
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    fill(&cluster, entries).await?;
    let mut watching = Vec::new();
    for number in 0..agents {
        watching.push(simulated(&cluster, number).await?);
    }
    // An entry that is not pushed never arrives.
    let setup = Setup {
        more: "sync_interval = '1h'\n",
        ..Setup::of(&cluster)
    };
    let host = Host::join(&cluster, setup).await?;
    let uid = rustix::process::geteuid().as_raw();
    let entry = |n: usize| host.entry(&cluster, &format!("/pushed/{n}"), uid);
    cluster.create(&cluster.nodes()[0], vec![entry(0)]).await?;
    host.serves().await?;
    let mut client = SpiffeWorkloadApiClient::new(connect_admin(&host.socket()).await?);
    let answers = client.fetch_x509svid(request(X509svidRequest {})).await?;
    let mut answers = answers.into_inner();
    let mut until = async |path: &str| -> anyhow::Result<()> {
        let id = format!("spiffe://example.org{path}");
        loop {
            let answer = tokio::time::timeout(LIMIT, answers.message()).await;
            let answer = answer
                .context("no answer in time")??
                .context("the stream ended")?;
            if ids(&answer).contains(&id.as_str()) {
                return Ok(());
            }
        }
    };
    until("/pushed/0").await?;
    let mut waits = Vec::new();
    for round in 1..=rounds {
        let node = &cluster.nodes()[round % cluster.nodes().len()];
        let made = cluster.create(node, vec![entry(round)]).await?;
        let returned = Instant::now();
        ensure!(made[0].0.code == 0, "{:?}", made[0]);
        until(&format!("/pushed/{round}")).await?;
        waits.push(returned.elapsed());
    }
    waits.sort_unstable();
    let at = |part: f64| -> anyhow::Result<Duration> {
        #[allow(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "an index into a list"
        )]
        let place = ((waits.len() - 1) as f64 * part).ceil() as usize;
        waits.get(place).copied().context("no measurement")
    };
    let (p50, p99) = (at(0.5)?, at(0.99)?);
    println!(
        "push: {agents} agents watch, {entries} entries: from the return of the creation to the SVID in a workload's \
         hand p50 {p50:.1?}, p99 {p99:.1?} of {rounds}"
    );
    for task in watching {
        ensure!(!task.is_finished(), "an agent stopped watching");
        task.abort();
    }
    Ok(())
}
