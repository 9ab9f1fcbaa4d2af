//! Thousands of Workload API or SDS streams on one agent: memory use, and time until each receives an
//! update.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::envoy::service::discovery::v3::DiscoveryRequest;
use chancery_api::envoy::service::secret::v3::secret_discovery_service_client::SecretDiscoveryServiceClient;
use chancery_api::workload::X509svidRequest;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_tests::cluster::{Cluster, LIMIT, Options, count, eventually, long};
use chancery_tests::host::Host;
use chancery_tests::tls::connect_admin;
use chancery_tests::workload::{listener, request};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

/// Memory limit for 5,000 streams, in bytes.
const MEMORY_MAX: u64 = 250 << 20;
/// The same with Envoy's large requests. Keeping those requests would take another 290 MiB.
const SDS_MEMORY_MAX: u64 = 350 << 20;

/// Resident memory of a process, in bytes.
fn memory(pid: rustix::process::Pid) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()))?;
    let mut lines = status.lines();
    let line = lines.find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next());
    Ok(kib.context("no VmRSS")?.parse::<u64>()? << 10)
}

/// The number of SVIDs in each message of a stream.
type Updates = BoxStream<'static, Result<usize, Status>>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_thousands_of_streams_use_bounded_memory_and_update_promptly()
-> anyhow::Result<()> {
    measure(MEMORY_MAX, async |channel| {
        let mut client = SpiffeWorkloadApiClient::new(channel);
        let answers = client.fetch_x509svid(request(X509svidRequest {})).await?;
        Ok(answers
            .into_inner()
            .map_ok(|answer| answer.svids.len())
            .boxed())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sds_thousands_of_streams_use_bounded_memory_and_update_promptly() -> anyhow::Result<()> {
    measure(SDS_MEMORY_MAX, async |channel| {
        // As large as Envoy's requests, which list its extensions.
        let padding = Some(Kind::StringValue("x".repeat(60 << 10)));
        let fields = [("padding".to_owned(), Value { kind: padding })].into();
        let mut request = DiscoveryRequest::default();
        request.node.get_or_insert_default().metadata = Some(Struct { fields });
        let (requests, outgoing) = tokio::sync::mpsc::channel(2);
        requests.send(request).await?;
        let mut client = SecretDiscoveryServiceClient::new(channel);
        let responses = client.stream_secrets(ReceiverStream::new(outgoing)).await?;
        let counts = responses.into_inner().map_ok(move |response| {
            let _ = requests.try_send(DiscoveryRequest {
                version_info: response.version_info,
                response_nonce: response.nonce,
                ..DiscoveryRequest::default()
            });
            // One is the bundle.
            response.resources.len() - 1
        });
        Ok(counts.boxed())
    })
    .await
}

/// `subscribe` opens a stream on a new connection.
async fn measure(
    memory_max: u64,
    subscribe: impl AsyncFn(Channel) -> anyhow::Result<Updates>,
) -> anyhow::Result<()> {
    let streams = count(500, 5_000);
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let host = Host::start(&cluster).await?;
    let node = &cluster.nodes()[0];
    let uid = rustix::process::geteuid().as_raw();
    let created = cluster
        .create(node, vec![host.entry(&cluster, "/a", uid)])
        .await?;
    ensure!(created.iter().all(|(status, _)| status.code == 0));
    host.serves().await?;
    let agent = listener(&host.socket()).await?;
    let open = || async {
        let channel = connect_admin(&host.socket()).await?;
        let mut answers = subscribe(channel.clone()).await?;
        let svids = answers.try_next().await?.context("an answer")?;
        anyhow::Ok((svids == 1).then_some((channel, answers)))
    };
    let mut open_streams = vec![eventually("an identity", LIMIT, open).await?];
    let before = memory(agent)?;
    while open_streams.len() < streams {
        open_streams.extend(open().await?);
    }
    let after = memory(agent)?;

    let waiting = open_streams.into_iter().map(|(client, mut answers)| {
        tokio::spawn(async move {
            let received = answers.try_next().await?.context("an update")?;
            ensure!(received == 2, "{received} SVIDs");
            let at = Instant::now();
            // The connection stays open until every stream has its update.
            anyhow::Ok((at, client, answers))
        })
    });
    let waiting: Vec<_> = waiting.collect();
    cluster
        .create(node, vec![host.entry(&cluster, "/b", uid)])
        .await?;
    let mut received = Vec::new();
    for waiting in waiting {
        received.push(tokio::time::timeout(LIMIT, waiting).await???);
    }
    let updated = memory(agent)?;
    let mut times: Vec<_> = received.iter().map(|(at, ..)| *at).collect();
    times.sort_unstable();
    let since_first = |n: usize| times[n] - times[0];
    println!(
        "{streams} streams: {} MiB before, {} MiB with them, {} MiB after an update ({} bytes each); updated \
         after the first: p50 {:?}, p99 {:?}, last {:?}",
        before >> 20,
        after >> 20,
        updated >> 20,
        updated.saturating_sub(before) / u64::try_from(streams)?,
        since_first(streams / 2),
        since_first(streams * 99 / 100),
        since_first(streams - 1),
    );
    ensure!(updated < memory_max, "{updated} bytes");
    ensure!(!long() || since_first(streams - 1) < Duration::from_secs(5));
    Ok(())
}
