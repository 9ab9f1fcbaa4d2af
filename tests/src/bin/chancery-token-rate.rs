//! Compares the nodes' signing rate in mode `direct` with the rate of their token, for
//! `docs/contributing/measurements.md`. The PKCS#11 shim slows SoftHSM down to the rates of real HSMs.

use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::svid::v1 as svid_api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_pkcs11_shim::{Control, Profile, Steering, module_path};
use chancery_tests::agent::{Agent, key_and_csr};
use chancery_tests::cluster::{Cluster, Node, Options, bin_dir, eventually, softhsm_module, text};
use chancery_tests::cpu::Cpu;
use clap::Parser;
use tokio::task::JoinSet;
use tonic::transport::Channel;

/// Requests SVIDs with three token speeds and prints the share of the token's rate that reaches
/// clients.
#[derive(Parser)]
struct Args {
    /// Seconds of each measurement, after one second of warm-up.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

/// PKCS#11 sessions of a node and of `hsm bench`: a large HSM takes a millisecond for a signature.
const SESSIONS: u32 = 16;
/// Connections to each node.
const CONNECTIONS: usize = 16;
/// CSRs per call in the closed loop.
const BATCH: usize = 20;
/// Minimum share of the token's rate that must reach clients.
const REACHED: f64 = 0.95;
/// Load of the open loop, as a share of the measured rate.
const LOAD: f64 = 0.8;
/// Maximum 99th percentile of the latency, in multiples of the token's time per signature at its
/// rate: with random arrivals at 80 % of a fixed rate the queue is longer once in a hundred (M/D/1:
/// about 9).
const WAITS: f64 = 25.0;
/// Extra latency, because nodes and clients share the machine.
const SCHEDULING: Duration = Duration::from_millis(25);
/// If the processors are idle for less than this, the machine is the limit, not the token.
const IDLE: f64 = 0.1;
const LIMIT: Duration = Duration::from_secs(60);

struct Bench {
    cluster: Cluster,
    agent: Agent,
    entry: String,
    csr: Vec<u8>,
}

impl Bench {
    async fn start(
        nodes: usize,
        environment: &[(&str, &str)],
        shim: &Path,
    ) -> anyhow::Result<Self> {
        let mut cluster = Cluster::start(&Options {
            nodes,
            env: environment,
            extra: "\n[ratelimit]\nattestation = false\nsigning = false\n",
            module: Some(shim),
            ..Options::default()
        })?;
        cluster.add_pkcs11_setting(&format!("sessions = {SESSIONS}"))?;
        cluster.restart("all", environment)?;
        let first = &cluster.nodes()[0];
        let token = cluster.token(first).await?;
        let agent = Agent::attest(&first.api, &cluster.trust()?, &token, None).await?;
        let entry = cluster.entry(agent.path(), "/workload");
        let made = cluster.create(first, vec![entry]).await?.pop();
        let entry = made.and_then(|(_, entry)| entry).context("an entry")?.id;
        for node in cluster.nodes() {
            eventually("the entry on every node", LIMIT, || async {
                let entries = agent.sync(agent.connect(&node.api).await?).await?;
                Ok(entries.iter().any(|e| e.id == entry).then_some(()))
            })
            .await?;
        }
        Ok(Self {
            cluster,
            agent,
            entry,
            csr: key_and_csr()?.1,
        })
    }

    fn request(&self, count: usize) -> svid_api::BatchNewX509svidRequest {
        let params = svid_api::NewX509svidParams {
            entry_id: self.entry.clone(),
            csr: self.csr.clone(),
        };
        svid_api::BatchNewX509svidRequest {
            params: vec![params; count],
        }
    }

    async fn channels(&self, node: &Node) -> anyhow::Result<Vec<Channel>> {
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS {
            channels.push(self.agent.connect(&node.api).await?);
        }
        Ok(channels)
    }

    /// SVIDs per second, with enough concurrent requests to keep the token busy.
    async fn closed_loop(&self, seconds: u64) -> anyhow::Result<f64> {
        let signed = Arc::new(AtomicU64::new(0));
        let mut callers: JoinSet<anyhow::Result<f64>> = JoinSet::new();
        for node in self.cluster.nodes() {
            for channel in self.channels(node).await? {
                let (request, signed) = (self.request(BATCH), Arc::clone(&signed));
                callers.spawn(async move {
                    let mut client = SvidClient::new(channel);
                    loop {
                        let answer = client.batch_new_x509svid(request.clone()).await?;
                        let results = answer.into_inner().results;
                        for result in &results {
                            let status = result.status.clone().unwrap_or_default();
                            ensure!(status.code == 0, "{}", status.message);
                        }
                        signed.fetch_add(results.len() as u64, Ordering::Relaxed);
                    }
                });
            }
        }
        let failed = async {
            // Callers stop only after an error.
            let ended = callers.join_next().await.context("no callers")?;
            ended?
        };
        let measured = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let (before, began) = (signed.load(Ordering::Relaxed), Instant::now());
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            (signed.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64()
        };
        tokio::select! {
            failed = failed => failed,
            rate = measured => Ok(rate),
        }
    }

    /// Latency percentiles 50 and 99 of single SVID requests, sent at `rate` a second at random
    /// times, independent of earlier answers.
    async fn open_loop(&self, rate: f64, seconds: u64) -> anyhow::Result<[Duration; 2]> {
        let node = &self.cluster.nodes()[0];
        let channels = self.channels(node).await?;
        let mut alone = Vec::new();
        for turn in 0..100 {
            alone.push(
                self.one(&channels[turn % CONNECTIONS], Instant::now())
                    .await?,
            );
        }
        let unloaded = percentile(&mut alone, 50);
        let mut calls: JoinSet<anyhow::Result<Duration>> = JoinSet::new();
        let (began, mut at) = (Instant::now(), Duration::ZERO);
        let mut state: u64 = 20_261_127;
        let this = Arc::new((self.request(1), channels));
        for turn in 0_usize.. {
            // Exponential gaps: requests arrive independently of each other.
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let uniform = ((state >> 11) as f64 + 1.0) / (1_u64 << 53) as f64;
            at += Duration::from_secs_f64(-uniform.ln() / rate);
            if at > Duration::from_secs(seconds) {
                break;
            }
            let due = began + at;
            tokio::time::sleep_until(due.into()).await;
            let this = Arc::clone(&this);
            calls.spawn(async move {
                let channel = this.1[turn % CONNECTIONS].clone();
                signed_one(channel, this.0.clone(), due).await
            });
        }
        let mut took = Vec::new();
        while let Some(call) = calls.join_next().await {
            took.push(call??.saturating_sub(unloaded));
        }
        Ok([50, 99].map(|part| percentile(&mut took, part)))
    }

    async fn one(&self, channel: &Channel, due: Instant) -> anyhow::Result<Duration> {
        signed_one(channel.clone(), self.request(1), due).await
    }
}

/// Requests one SVID. Returns the time since the request was due.
async fn signed_one(
    channel: Channel,
    request: svid_api::BatchNewX509svidRequest,
    due: Instant,
) -> anyhow::Result<Duration> {
    let answer = SvidClient::new(channel).batch_new_x509svid(request).await?;
    let result = answer.into_inner().results.pop().context("a result")?;
    let status = result.status.unwrap_or_default();
    ensure!(status.code == 0, "{}", status.message);
    Ok(due.elapsed())
}

fn percentile(times: &mut [Duration], part: usize) -> Duration {
    times.sort_unstable();
    let at = times.len().saturating_mul(part) / 100;
    times.get(at).or(times.last()).copied().unwrap_or_default()
}

/// The token's signatures per second, measured by `hsm bench`.
fn token_rate(node: &Node, environment: &[(&str, &str)], dir: &Path) -> anyhow::Result<f64> {
    let output = Command::new(bin_dir()?.join("chancery"))
        .args([
            "hsm",
            "bench",
            "-sessions",
            &SESSIONS.to_string(),
            "-config",
        ])
        .arg(&node.config)
        .envs(environment.iter().copied())
        .env("SOFTHSM2_CONF", dir.join("softhsm2.conf"))
        .output()?;
    ensure!(output.status.success(), "hsm bench: {}", text(&output));
    let said = String::from_utf8(output.stdout)?;
    let row = said.lines().nth(1).context("a row")?;
    let rate = row.split_whitespace().nth(2).context("a rate")?;
    Ok(rate.parse()?)
}

#[tokio::main]
#[allow(clippy::print_stdout, reason = "its table")]
async fn main() -> anyhow::Result<ExitCode> {
    let Args { seconds } = Args::parse();
    let softhsm = softhsm_module()?;
    let shim = module_path().context("the shim is not built")?;
    println!(
        "| token, signatures/s | nodes | `hsm bench` | SVIDs/s | of the token's rate | CPU idle | latency p50 | p99 | allowed p99 |"
    );
    println!("| ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |");
    let mut missed = 0;
    for profile in Profile::ALL {
        let (ceiling, _) = profile.speed();
        for nodes in [1, 3] {
            let directory = tempfile::tempdir()?;
            let steering = Steering::new(directory.path())?;
            let environment = steering.environment(&softhsm);
            let environment: Vec<_> = environment
                .iter()
                .map(|(name, value)| (*name, value.to_str().unwrap_or_default()))
                .collect();
            let bench = Bench::start(nodes, &environment, &shim).await?;
            steering.set(&Control {
                profile: Some(profile),
                ..Control::default()
            })?;
            let first = bench.cluster.nodes()[0].clone();
            let token = token_rate(&first, &environment, bench.cluster.dir())?;
            let before = Cpu::now()?;
            let served = bench.closed_loop(seconds).await?;
            let idle = before.idle_since()?;
            let [p50, p99] = bench.open_loop(LOAD * token, seconds).await?;
            let bound = Duration::from_secs_f64(WAITS / token) + SCHEDULING;
            let limits = idle >= IDLE;
            let ratio = served / token;
            let good = ratio >= REACHED && p99 <= bound;
            missed += usize::from(limits && !good);
            let verdict = match (limits, good) {
                (false, _) => " (the machine limits)",
                (true, true) => "",
                (true, false) => " (MISSED)",
            };
            println!(
                "| {ceiling} | {nodes} | {token:.0} | {served:.0} | {:.1} %{verdict} | {:.0} % | {:.1} ms | {:.1} ms | {:.1} ms |",
                100.0 * ratio,
                100.0 * idle,
                1000.0 * p50.as_secs_f64(),
                1000.0 * p99.as_secs_f64(),
                1000.0 * bound.as_secs_f64(),
            );
        }
    }
    if missed == 0 {
        println!("token-rate: ok");
        return Ok(ExitCode::SUCCESS);
    }
    println!("token-rate: {missed} of 6 rows missed");
    Ok(ExitCode::FAILURE)
}
