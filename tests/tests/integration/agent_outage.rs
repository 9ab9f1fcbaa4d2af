//! Workloads keep valid SVIDs while every node is killed and restarted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types;
use chancery_api::workload::spiffe_workload_api_client::SpiffeWorkloadApiClient;
use chancery_api::workload::{JwtsvidRequest, X509svidRequest};
use chancery_identity::bundle::split_certificates;
use chancery_identity::x509_svid::read_svid;
use chancery_tests::cluster::{Cluster, LIMIT, Options, count, eventually};
use chancery_tests::host::Host;
use chancery_tests::names::AllNodes;
use chancery_tests::tls::connect_admin;
use chancery_tests::workload::request;
use tokio::task::JoinSet;
use tonic::transport::Channel;

/// Identities, each with a connection that requests JWT-SVIDs.
const WORKLOADS: usize = 50;
/// Connections that stream all X.509-SVIDs.
const WATCHING: usize = 5;
/// TTL of an X.509-SVID in seconds: it is renewed after 12 to 15.
const X509_TTL: i32 = 30;
/// TTL of a JWT-SVID in seconds: it is renewed after five.
const JWT_TTL: i32 = 10;
/// Shortest downtime of a killed node.
const DOWNTIME: Duration = Duration::from_secs(3);

fn now() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| i64::try_from(now.as_secs()).unwrap_or(i64::MAX))
}

/// What all workloads together received.
#[derive(Default)]
struct Seen {
    calls: AtomicU64,
    updates: AtomicU64,
    /// The first few failures.
    failures: Mutex<Vec<String>>,
    /// Expiry of each identity's newest X.509-SVID, in Unix seconds.
    good_until: Mutex<BTreeMap<String, i64>>,
}

impl Seen {
    fn failed(&self, what: String) {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        if failures.len() < 10 {
            failures.push(what);
        }
    }

    /// Identities without a valid SVID now.
    fn without(&self) -> Vec<String> {
        let now = now();
        let good = self
            .good_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let ended = good.iter().filter(|(_, until)| **until <= now);
        ended
            .map(|(id, until)| format!("{id}: {} s", now - until))
            .collect()
    }
}

/// Reads X.509-SVIDs from the stream until it fails.
async fn watch(mut client: SpiffeWorkloadApiClient<Channel>, seen: Arc<Seen>) {
    let watching = async {
        let answers = client.fetch_x509svid(request(X509svidRequest {})).await?;
        let mut answers = answers.into_inner();
        while let Some(answer) = answers.message().await? {
            seen.updates.fetch_add(1, Ordering::Relaxed);
            for svid in answer.svids {
                let leaf = split_certificates(&svid.x509_svid)?.remove(0);
                let until = read_svid(&leaf)?.not_after;
                let mut good = seen
                    .good_until
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner);
                let known = good.entry(svid.spiffe_id).or_default();
                *known = until.max(*known);
            }
        }
        anyhow::bail!("the stream ended")
    };
    let ended: anyhow::Result<()> = watching.await;
    if let Err(error) = ended {
        seen.failed(format!("watching: {error:#}"));
    }
}

/// Requests a JWT-SVID for one identity ten times a second, without end.
async fn ask(mut client: SpiffeWorkloadApiClient<Channel>, id: String, seen: Arc<Seen>) {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let asked = JwtsvidRequest {
            audience: vec!["db".into()],
            spiffe_id: id.clone(),
        };
        seen.calls.fetch_add(1, Ordering::Relaxed);
        if let Err(status) = client.fetch_jwtsvid(request(asked)).await {
            seen.failed(format!("a token of {id}: {status}"));
        }
    }
}

/// Kills nodes and restarts them after [`DOWNTIME`].
async fn kill_and_restart(cluster: &mut Cluster, ids: &[String]) -> anyhow::Result<()> {
    for id in ids {
        cluster.signal(id, 9)?;
    }
    tokio::time::sleep(DOWNTIME).await;
    for id in ids {
        cluster.restart(id, &[])?;
    }
    for id in ids {
        let node = cluster.node(id)?;
        let leads = || async { Ok(cluster.leader(node).await.ok()) };
        eventually("a restarted node", LIMIT, leads).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_while_nodes_are_killed_keeps_svids_valid() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let host = Host::start(&cluster).await?;
    kill_in_turn(cluster, host).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workload_api_with_one_dns_name_while_nodes_are_killed_keeps_svids_valid()
-> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let all = AllNodes::new(&cluster, &[0, 1, 2]).await?;
    let host = Host::join(&cluster, all.setup(&cluster)).await?;
    kill_in_turn(cluster, host).await
}

async fn kill_in_turn(mut cluster: Cluster, host: Host) -> anyhow::Result<()> {
    let uid = rustix::process::geteuid().as_raw();
    let entry = |n: usize| types::Entry {
        x509_svid_ttl: X509_TTL,
        jwt_svid_ttl: JWT_TTL,
        ..host.entry(&cluster, &format!("/w/{n}"), uid)
    };
    let made = cluster.create(&cluster.nodes()[0], (0..WORKLOADS).map(entry).collect());
    for (status, _) in made.await? {
        ensure!(status.code == 0, "{status:?}");
    }
    host.serves().await?;
    let seen = Arc::new(Seen::default());
    let client = async || {
        anyhow::Ok(SpiffeWorkloadApiClient::new(
            connect_admin(&host.socket()).await?,
        ))
    };
    let mut workloads = JoinSet::new();
    for _ in 0..WATCHING {
        workloads.spawn(watch(client().await?, Arc::clone(&seen)));
    }
    let all = || async {
        let good = seen
            .good_until
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        Ok((good.len() == WORKLOADS).then_some(()))
    };
    eventually("an SVID for every identity", LIMIT, all).await?;
    for n in 0..WORKLOADS {
        let id = format!("spiffe://example.org/w/{n}");
        workloads.spawn(ask(client().await?, id, Arc::clone(&seen)));
    }
    let gaps = Arc::new(Mutex::new(Vec::new()));
    let (watched, found) = (Arc::clone(&seen), Arc::clone(&gaps));
    workloads.spawn(async move {
        loop {
            let without = watched.without();
            found
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .extend(without);
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });

    // At least two lifetimes of an X.509-SVID.
    let span = Duration::from_secs(count(60, 600).try_into()?);
    let (began, mut kills) = (Instant::now(), 0);
    let ids: Vec<String> = cluster.nodes().iter().map(|node| node.id.clone()).collect();
    while began.elapsed() < span {
        for id in &ids {
            kill_and_restart(&mut cluster, std::slice::from_ref(id)).await?;
        }
        let leader = cluster.leader(&cluster.nodes()[0]).await?;
        let follower = ids.iter().find(|id| **id != leader).context("a follower")?;
        kill_and_restart(&mut cluster, &[leader.clone(), follower.clone()]).await?;
        kills += ids.len() + 2;
    }
    workloads.abort_all();
    let failures = seen.failures.lock().unwrap_or_else(PoisonError::into_inner);
    let gaps = gaps.lock().unwrap_or_else(PoisonError::into_inner);
    println!(
        "{WORKLOADS} workloads for {:.0?}, {kills} nodes killed: {} calls, {} updates, failed {}, without a valid SVID {}",
        began.elapsed(),
        seen.calls.load(Ordering::Relaxed),
        seen.updates.load(Ordering::Relaxed),
        failures.len(),
        gaps.len()
    );
    ensure!(failures.is_empty(), "{failures:#?}\n{}", host.log());
    ensure!(gaps.is_empty(), "{gaps:#?}\n{}", host.log());
    Ok(())
}
