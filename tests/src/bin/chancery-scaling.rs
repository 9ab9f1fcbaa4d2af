//! Measures nested clusters for `docs/contributing/measurements.md`: X.509-SVIDs per CPU-second of 1, 2 and 4
//! downstream clusters of one root, and the load on the root.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::svid::v1 as svid_api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_tests::agent::{Agent, key_and_csr};
use chancery_tests::cluster::{Cluster, Options, eventually};
use chancery_tests::nested::department;
use clap::Parser;
use tokio::task::JoinSet;

/// Requests SVIDs from downstream clusters of one root and prints the CPU time that they use.
#[derive(Parser)]
struct Args {
    /// Seconds of each measurement, after one of warming up.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Nodes of each department: an odd number.
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Key backend: softhsm, disk or memory.
    #[arg(long, default_value = "memory")]
    keys: String,
}

const LIMIT: Duration = Duration::from_secs(60);
/// CSRs of a call.
const BATCH: usize = 100;
/// Concurrent calls to a department.
const CALLS: usize = 2;

/// The downstream cluster of a department, with one agent.
struct Department {
    cluster: Cluster,
    agent: Agent,
    request: svid_api::BatchNewX509svidRequest,
}

impl Department {
    async fn start(root: &Cluster, name: &str, args: &Args) -> anyhow::Result<Self> {
        let options = Options {
            nodes: args.nodes,
            keys: &args.keys,
            extra: "\n[ratelimit]\nattestation = false\nsigning = false\n",
            ..Options::default()
        };
        let cluster = department(root, name, options).await?;
        let first = &cluster.nodes()[0];
        let token = cluster.token(first).await?;
        let agent = Agent::attest(&first.api, &cluster.trust()?, &token, None).await?;
        let entry = cluster.entry(agent.path(), &format!("/{name}/workload"));
        let made = cluster.create(first, vec![entry]).await?.pop();
        let entry = made.and_then(|(_, entry)| entry).context("an entry")?.id;
        for node in cluster.nodes() {
            eventually("the entry on every node", LIMIT, || async {
                let entries = agent.sync(agent.connect(&node.api).await?).await?;
                Ok(entries.iter().any(|e| e.id == entry).then_some(()))
            })
            .await?;
        }
        // One CSR for all requests: the client's cryptography is not measured.
        let params = svid_api::NewX509svidParams {
            entry_id: entry,
            csr: key_and_csr()?.1,
        };
        let params = vec![params; BATCH];
        Ok(Self {
            cluster,
            agent,
            request: svid_api::BatchNewX509svidRequest { params },
        })
    }

    /// Requests SVIDs from every node without a pause.
    async fn load(
        &self,
        callers: &mut JoinSet<anyhow::Result<()>>,
        signed: &Arc<AtomicU64>,
    ) -> anyhow::Result<()> {
        let nodes = self.cluster.nodes();
        for call in 0..CALLS.max(nodes.len()) {
            let channel = self.agent.connect(&nodes[call % nodes.len()].api).await?;
            let (request, signed) = (self.request.clone(), Arc::clone(signed));
            callers.spawn(async move {
                let mut client = SvidClient::new(channel);
                loop {
                    let answer = client.batch_new_x509svid(request.clone()).await?;
                    let results = answer.into_inner().results;
                    let good = results.iter().filter(|result| result.svid.is_some());
                    let good = good.count();
                    ensure!(good == BATCH, "{good} of {BATCH} signed");
                    signed.fetch_add(good as u64, Ordering::Relaxed);
                }
            });
        }
        Ok(())
    }
}

/// CPU time of a cluster's servers, in seconds.
fn cpu_seconds(cluster: &Cluster) -> anyhow::Result<f64> {
    let a_second = rustix::param::clock_ticks_per_second() as f64;
    let mut seconds = 0.0;
    for node in cluster.nodes() {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.pid))?;
        // The name, in parentheses, may contain spaces; user and system time are fields 14 and 15.
        let rest = stat.rsplit_once(')').context("a stat line")?.1;
        for ticks in rest.split_whitespace().skip(11).take(2) {
            seconds += ticks.parse::<f64>()? / a_second;
        }
    }
    Ok(seconds)
}

/// Calls answered by a cluster's servers.
fn calls(cluster: &Cluster) -> anyhow::Result<f64> {
    let nodes = cluster.nodes().iter();
    nodes
        .map(|node| node.metric(|series| series.starts_with("chancery_rpc_total{")))
        .sum()
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "its table")]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    println!(
        "| departments | SVIDs per second | SVIDs per CPU-second of the departments | CPU use of the root | calls to the root per 10,000 SVIDs |"
    );
    println!("| ---: | ---: | ---: | ---: | ---: |");
    for count in [1, 2, 4] {
        let root = Cluster::start(&Options {
            keys: &args.keys,
            ..Options::default()
        })?;
        let mut departments = Vec::new();
        for name in &["a", "b", "c", "d"][..count] {
            departments.push(Department::start(&root, name, &args).await?);
        }
        let signed = Arc::new(AtomicU64::new(0));
        let mut callers = JoinSet::new();
        for department in &departments {
            department.load(&mut callers, &signed).await?;
        }
        let measure = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let state = async || -> anyhow::Result<[f64; 4]> {
                let mut below = 0.0;
                for department in &departments {
                    below += cpu_seconds(&department.cluster)?;
                }
                let signed = signed.load(Ordering::Relaxed) as f64;
                Ok([signed, below, cpu_seconds(&root)?, calls(&root)?])
            };
            let (before, began) = (state().await?, Instant::now());
            tokio::time::sleep(Duration::from_secs(args.seconds)).await;
            let (after, took) = (state().await?, began.elapsed().as_secs_f64());
            let mut change = after;
            for (change, before) in change.iter_mut().zip(before) {
                *change -= before;
            }
            anyhow::Ok((change, took))
        };
        let ([signed, below, above, calls], took) = tokio::select! {
            measured = measure => measured?,
            failed = callers.join_next() => {
                failed.context("no callers")???;
                anyhow::bail!("a caller stopped");
            }
        };
        println!(
            "| {count} | {:.0} | {:.0} | {:.1} % | {:.1} |",
            signed / took,
            signed / below,
            100.0 * above / took,
            calls * 10_000.0 / signed,
        );
    }
    Ok(())
}
