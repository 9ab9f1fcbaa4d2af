//! Streams spread over the nodes again after a node has returned.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chancery_api::chancery::watch::v1::SubscribeRequest;
use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_client::bundle_change::ReceivedBundles;
use chancery_client::proxy::Proxy;
use chancery_client::servers::Servers;
use chancery_tests::tls::ClientIdentity;
use futures::{StreamExt as _, stream};
use tokio::task::JoinSet;

use super::*;

const CLUSTERS: usize = 30;

/// What the simulated clusters have received.
#[derive(Default)]
struct Counts {
    streams: AtomicUsize,
    whole_bundles: AtomicUsize,
}

/// Attaches again whenever its stream ends, as a downstream cluster does.
async fn stay_attached(servers: Servers, counts: Arc<Counts>) -> anyhow::Result<()> {
    let mut received = ReceivedBundles::default();
    loop {
        let request = AttachRequest {
            held_bundles: Some(received.held()),
            ..attach_request(&[])
        };
        let opened = servers.open(|channel| {
            let requests = stream::iter([request.clone()]).chain(stream::pending());
            async move { NestedClient::new(channel).attach(requests).await }
        });
        let mut responses = opened.await?.0.into_inner();
        counts.streams.fetch_add(1, Ordering::SeqCst);
        while let Ok(Some(response)) = responses.message().await {
            let mut bundles = Vec::from_iter(response.bundle);
            counts
                .whole_bundles
                .fetch_add(bundles.len(), Ordering::SeqCst);
            let changes = Vec::from_iter(response.bundle_change);
            received
                .receive(&mut bundles, changes)
                .map_err(anyhow::Error::msg)?;
        }
    }
}

fn attached(node: &Node) -> anyhow::Result<f64> {
    node.metric(|name| name.starts_with("chancery_children_attached"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_after_a_node_returns_spread_without_whole_bundles() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "disk",
        ..Options::default()
    })?;
    for node in cluster.nodes() {
        cluster.until_well(node).await?;
    }
    let returning = cluster.leader(&cluster.nodes()[0]).await?;
    let staying = cluster.nodes().iter().find(|node| node.id != returning);
    let staying = staying.context("a follower")?.clone();
    let token = cluster.token(&staying).await?;
    let agent = Agent::attest(&staying.api, &cluster.trust()?, &token, None).await?;
    let child = Child::below(&cluster, &agent, "/payments", DEPARTMENT).await?;
    cluster.signal(&returning, libc::SIGKILL)?;
    cluster.condition(&staying, "member_down").await?;
    let write = || async { cluster.token(&staying).await.map(Some) };
    eventually("another leader", LIMIT, write).await?;

    let (counts, mut clusters) = (Arc::<Counts>::default(), JoinSet::new());
    let identity = ClientIdentity {
        chain: child.caller.svid.chain.clone(),
        key: child.caller.svid.key.clone(),
    };
    for _ in 0..CLUSTERS {
        let addresses = cluster.nodes().iter().map(|node| node.api.clone());
        let servers = Servers::new(addresses.collect(), None, Proxy::default())?;
        servers.become_known(agent.trust.clone(), &identity)?;
        clusters.spawn(stay_attached(servers, Arc::clone(&counts)));
    }
    let requests = stream::iter([SubscribeRequest::default()]).chain(stream::pending());
    let mut client = WatchClient::new(agent.connect(&staying.api).await?);
    let mut updates = client.subscribe(requests).await?.into_inner();
    let has_opened = |streams| counts.streams.load(Ordering::SeqCst) >= streams;
    let all = || async { Ok(has_opened(CLUSTERS).then_some(())) };
    eventually("all are attached", LIMIT, all).await?;

    cluster.restart(&returning, &[])?;
    // Connections reach their maximum age only after three minutes.
    let again = || async { Ok(has_opened(2 * CLUSTERS).then_some(())) };
    eventually("all have attached again", LIMIT, again).await?;
    let shares: Vec<_> = cluster
        .nodes()
        .iter()
        .map(attached)
        .collect::<Result<_, _>>()?;
    println!("streams of each node: {shares:?}");
    // Each has ten on average, and fewer than two once in 5,000 runs.
    ensure!(shares.iter().all(|share| *share >= 2.0), "{shares:?}");
    assert_eq!(counts.whole_bundles.load(Ordering::SeqCst), CLUSTERS);
    // An agent's stream ends without an error, so the agent opens the next one at once.
    while timeout(LIMIT, updates.message()).await??.is_some() {}
    Ok(())
}
