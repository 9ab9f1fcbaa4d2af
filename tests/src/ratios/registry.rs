//! Registration entries: polls by agents, and writes that a majority has synced to disk.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types::EntryMask;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::fleet::within;
use super::loads::each_processor_second;
use super::{Loads, Ratio, bound, grouped, limits};
use crate::cluster::{Cluster, Node};
use crate::tls::{connect, connect_admin};

/// Pause between two calls and between two synced writes, the limits of single new entries: the
/// same as between those.
const PAUSE: Duration = Duration::from_millis(20);
/// Number of poll measurements; the median counts.
const POLL_ROUNDS: usize = 3;
/// Entries per call when filling the registry, and concurrent calls.
const FILL: usize = 1024;
const FILL_CALLS: usize = 8;

/// The row for polls with this number of registered `entries`.
pub(super) async fn polls(loads: &Loads, entries: usize) -> anyhow::Result<Ratio> {
    fill(&loads.cluster, entries).await?;
    // Poll at the maximum rate: at lower rates, most of the cost is waking up for each call. A poll
    // waits up to 200 ms for its barriers, so that takes many in progress, and connections for them.
    let settings = ["rate=20000", "in_flight=2000", "agents=50", "workloads=100"];
    let mut costs = Vec::new();
    for _ in 0..POLL_ROUNDS {
        costs.push(1e6 / each_processor_second(&loads.timed("sync", &settings)?)?);
    }
    let cost = limits::median(costs)?;
    let what = format!(
        "sync of an agent with 100 entries, {} registered",
        grouped(entries as f64)
    );
    Ok(bound(
        &what,
        format!("{cost:.0} µs of processor time"),
        cost,
        60.0,
        "60 µs",
    ))
}

/// Registers entries until there are `entries`. A hundred share a parent, and all their selector.
pub(super) async fn fill(cluster: &Cluster, entries: usize) -> anyhow::Result<()> {
    let node = &cluster.nodes()[0];
    let client = EntryClient::new(connect_admin(&node.admin_socket).await?);
    let calls = (count(cluster, node)?..entries).step_by(FILL).map(|first| {
        let batch = (first..entries.min(first + FILL)).map(|number| {
            let parent = format!("/fill/{}", number / 100);
            cluster.entry(&parent, &format!("/fill/workload/{number}"))
        });
        let request = BatchCreateEntryRequest {
            entries: batch.collect(),
            output_mask: Some(EntryMask::default()),
        };
        let mut client = client.clone();
        async move {
            let created = client.batch_create_entry(request).await;
            let created = created.with_context(|| format!("creating entry {first}"))?;
            for result in created.into_inner().results {
                let status = result.status.unwrap_or_default();
                ensure!(status.code == 0, "an entry was refused: {}", status.message);
            }
            Ok(())
        }
    });
    let calls = stream::iter(calls).buffer_unordered(FILL_CALLS);
    calls.try_collect().await
}

/// The number of entries that a node has.
pub(super) fn count(cluster: &Cluster, node: &Node) -> anyhow::Result<usize> {
    let count = cluster.json(node, &["entry", "count"])?;
    Ok(count["count"].as_u64().context("a count")?.try_into()?)
}

/// Rows for new entries, created through the followers.
pub(super) async fn rows(mut loads: Loads) -> anyhow::Result<Vec<Ratio>> {
    let leader = loads.cluster.leader(&loads.cluster.nodes()[0]).await?;
    loads.ask_only(|id| id != leader)?;
    // Request more than the cluster can handle, to measure its maximum.
    let many = loads.timed("register", &["rate=1000", "batch=50", "in_flight=32"])?;
    let made = 50.0 * many.all.rate;
    let durable = Ratio {
        is_reached: made >= 20_000.0,
        ratio: format!("{:.2}", made / 20_000.0),
        ..bound(
            "new entries, 50 per call, through followers",
            format!("{} per second", grouped(made)),
            made,
            20_000.0,
            "20,000 per second",
        )
    };
    let one = loads.timed("register", &["rate=50"])?;
    let write = limits::synced_write(loads.cluster.dir(), PAUSE)?.as_secs_f64() * 1000.0;
    let call = empty_call(&loads).await? * 1000.0;
    let limit = write + 2.0 * call;
    let took = within(one.served.p50);
    let single = Ratio {
        limit: format!("{limit:.2} ms"),
        ratio: format!("{:.1}", took / limit),
        is_reached: took <= 3.0 * limit,
        ..bound(
            "one new entry through a follower, median at 50 per second; limit: a synced write and two reads",
            format!("{took:.2} ms"),
            took,
            limit,
            "3 times",
        )
    };
    Ok(vec![durable, single])
}

/// Median time of a minimal read call over TLS, in seconds. The caller has no SVID, because an agent
/// would wait for a read barrier.
async fn empty_call(loads: &Loads) -> anyhow::Result<f64> {
    let node = &loads.cluster.nodes()[0];
    let channel = connect(&node.api, &loads.cluster.trust()?, None, None).await?;
    let mut client = BundleClient::new(channel);
    let mut took = Vec::new();
    for _ in 0..limits::SAMPLES {
        tokio::time::sleep(PAUSE).await;
        let began = Instant::now();
        client.get_bundle(GetBundleRequest::default()).await?;
        took.push(began.elapsed());
    }
    Ok(limits::median(took)?.as_secs_f64())
}
