//! Memory, idle cost and latency of the two agents, each with its own kind of server.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::agent::v1::CreateJoinTokenRequest;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::workload::X509svidRequest;

use super::running::Running;
use super::spire::Spire;
use super::table::Table;
use super::usage::processor_time;
use super::{Runs, entries, rounded, spread};
use crate::cluster::{Cluster, eventually};
use crate::host::{Host, Setup};
use crate::ratios::resident;
use crate::tls::connect_admin;
use crate::workload;

/// Entries of each agent; one is for this process.
const ENTRIES: u32 = 100;
/// Calls whose latency is measured.
const CALLS: usize = 200;
/// Time between two of them: an agent is usually idle when a workload starts.
const PAUSE: Duration = Duration::from_millis(10);

/// Measures both agents at the same time.
#[allow(clippy::print_stderr, reason = "progress of a long run")]
pub(super) async fn table(runs: &Runs, cluster: &Cluster, spire: &Spire) -> anyhow::Result<Table> {
    eprintln!("compare: the agents");
    let node = cluster.nodes().first().context("no node")?;
    let token = register(&node.admin_socket).await?;
    let host = Host::with(Setup {
        token: Some(&token),
        ..Setup::of(cluster)
    })?;
    let stock_host = spire.host_with(&register(&spire.admin_socket()).await?)?;
    let stock = Running::start(stock_host.agent, &stock_host.log)?;
    let pids = [
        host.pid()?.as_raw_nonzero().get().unsigned_abs(),
        stock.pid(),
    ];
    let sockets = [host.socket(), stock_host.socket];
    for socket in &sockets {
        let serves = || async { fetch(socket).await.map(Some) };
        eventually("an SVID", Duration::from_secs(60), serves).await?;
    }

    let mut latencies = [Vec::new(), Vec::new()];
    for _ in 0..CALLS {
        for (socket, latencies) in sockets.iter().zip(&mut latencies) {
            tokio::time::sleep(PAUSE).await;
            latencies.push(1000.0 * fetch(socket).await?.as_secs_f64());
        }
    }
    let [ours, theirs] = latencies.map(|all| spread(all.into_iter()).map(|[_, median, _]| median));
    let latency = [ours.context("no call")?, theirs.context("no call")?];

    let idle = Duration::from_secs(10 * runs.seconds);
    let before = [processor_time(pids[0])?, processor_time(pids[1])?];
    tokio::time::sleep(idle).await;
    let idle_cost = |at: usize| {
        let used = processor_time(pids[at])? - before[at];
        anyhow::Ok(60_000.0 * used.as_secs_f64() / idle.as_secs_f64())
    };
    let rows = [
        ("memory, MB", [resident(pids[0])?, resident(pids[1])?]),
        (
            "idle: processor time in a minute, ms",
            [idle_cost(0)?, idle_cost(1)?],
        ),
        (
            "first `FetchX509SVID` of a new connection: median, ms",
            latency,
        ),
    ];
    let title = format!("agent with {ENTRIES} entries");
    let mut table = Table::new(
        "agents",
        &[&title, "`chancery-agent`", "`spire-agent`", "ratio"],
    );
    for (name, [ours, theirs]) in rows {
        let [ours, theirs, ratio] = [ours, theirs, theirs / ours].map(rounded);
        table.push(vec![name.into(), ours, theirs, format!("**{ratio}**")]);
    }
    Ok(table)
}

/// Creates a join token and the entries of its agent at a server. Returns the token.
async fn register(admin_socket: &Path) -> anyhow::Result<String> {
    let admin = connect_admin(admin_socket).await?;
    let request = CreateJoinTokenRequest {
        ttl: 600,
        ..Default::default()
    };
    let token = AgentClient::new(admin.clone())
        .create_join_token(request)
        .await?;
    let token = token.into_inner().value;
    let parent = format!("/spire/agent/join_token/{token}");
    let uid = rustix::process::geteuid().as_raw();
    let entry = |number| {
        entries::entry(
            &parent,
            &format!("/host/{number}"),
            uid.wrapping_add(number),
        )
    };
    entries::create(admin, (0..ENTRIES).map(entry).collect()).await?;
    Ok(token)
}

/// Time from connecting until the first SVID arrives.
async fn fetch(socket: &Path) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let stream = tokio::net::UnixStream::connect(socket).await?;
    let mut client = workload::client(stream.into_std()?).await?;
    let request = workload::request(X509svidRequest::default());
    let mut answers = client.fetch_x509svid(request).await?.into_inner();
    let answer = answers.message().await?.context("the stream ended")?;
    ensure!(answer.svids.len() == 1, "{:?}", workload::ids(&answer));
    Ok(began.elapsed())
}
