//! Real agents with their servers, and a twin of the servers that has no agents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_api::workload::{X509svidRequest, X509svidResponse};
use futures::StreamExt as _;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Streaming;

use super::entries;
use super::installed::Installed;
use super::running::{Running, processor_time};
use super::sockets::Clients;
use super::spire::Spire;
use crate::cluster::{LIMIT, eventually};
use crate::tls::connect_admin;
use crate::workload;

/// Name of the group of all hosts, which is the parent of the entries.
pub(super) const GROUP: &str = "hosts";
/// X.509-SVIDs of each host.
pub(super) const SVIDS: u32 = 15;
/// Agents that start at the same time.
const STARTING: usize = 20;
/// How long a host may take to get its SVIDs.
const START_LIMIT: Duration = Duration::from_secs(180);

/// A host whose agent does not run yet.
pub(super) struct Host {
    pub(super) agent: Command,
    pub(super) log: PathBuf,
    /// Its Workload API.
    pub(super) socket: PathBuf,
}

/// One product's side of the comparison.
pub(super) struct Fleet {
    /// First, so that they end before their servers and folders.
    agents: Vec<Running>,
    waiting: Vec<Host>,
    workloads: Arc<Workloads>,
    servers: Servers,
    twin: Servers,
}

/// Processor time since the start.
#[derive(Clone, Copy)]
pub(super) struct Times {
    pub(super) servers: Duration,
    pub(super) twin: Duration,
}

/// What all hosts together have done since the start.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) workload_renewals: f64,
    pub(super) agent_renewals: f64,
    /// By method and code. SPIRE counts calls only with telemetry, which is off by default.
    pub(super) calls: Option<BTreeMap<String, f64>>,
    pub(super) handshakes: f64,
    /// Those that are open now.
    pub(super) connections: f64,
    /// Of the servers and of the twin.
    pub(super) leader_changes: f64,
    /// Workloads whose agent has ended their stream.
    pub(super) lost_workloads: f64,
}

/// What the workloads have seen.
#[derive(Default)]
struct Workloads {
    renewals: AtomicU32,
    lost: AtomicU32,
}

enum Servers {
    Chancery(Installed),
    Spire(Spire, Clients),
}

impl Fleet {
    /// Sets up Chancery from the folder `programs`. `lifetime` replaces the default of all SVIDs.
    pub(super) async fn chancery(
        programs: &Path,
        hosts: usize,
        lifetime: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let settings = lifetimes("issuance.", lifetime);
        let start = || Installed::start(programs, &settings);
        let (servers, twin) = tokio::try_join!(start(), start())?;
        let hosts = servers.hosts(hosts).await?;
        Self::new(hosts, Servers::Chancery(servers), Servers::Chancery(twin)).await
    }

    /// The same for SPIRE.
    pub(super) async fn spire(
        programs: &Path,
        hosts: usize,
        lifetime: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let settings = lifetimes("", lifetime);
        let start = || Spire::start(programs, &settings, None, None);
        let (server, twin) = tokio::try_join!(start(), start())?;
        let mut waiting = Vec::new();
        for _ in 0..hosts {
            waiting.push(server.host(&format!("/{GROUP}")).await?);
        }
        let [server, twin] = [server, twin].map(|spire| Servers::Spire(spire, Clients::default()));
        Self::new(waiting, server, twin).await
    }

    async fn new(waiting: Vec<Host>, servers: Servers, twin: Servers) -> anyhow::Result<Self> {
        let uid = rustix::process::geteuid().as_raw();
        let entry = |number| entries::entry(&format!("/{GROUP}"), &format!("/w{number}"), uid);
        for socket in [servers.admin_socket(), twin.admin_socket()] {
            let create = || async {
                let admin = connect_admin(&socket).await?;
                let created = entries::create(admin, (0..SVIDS).map(entry).collect());
                created.await.map(Some)
            };
            eventually("the entries", LIMIT, create).await?;
        }
        Ok(Self {
            agents: Vec::new(),
            waiting,
            workloads: Arc::default(),
            servers,
            twin,
        })
    }

    /// Starts the agents. Returns when a workload on each host has all SVIDs; it stays connected.
    /// On a busy machine, up to one host in twenty may fail to start, and is left out.
    #[allow(clippy::print_stderr, reason = "progress of a long run")]
    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        let mut spare = self.waiting.len() / 20;
        let start = |host| start_host(host, Arc::clone(&self.workloads));
        let starts = futures::stream::iter(self.waiting.drain(..)).map(start);
        let mut starts = starts.buffer_unordered(STARTING);
        while let Some(started) = starts.next().await {
            match started {
                Ok(agent) => self.agents.push(agent),
                Err(error) if spare == 0 => return Err(error),
                Err(error) => {
                    spare -= 1;
                    eprintln!("warning: a host is left out: {error:#}");
                }
            }
        }
        Ok(())
    }

    pub(super) fn hosts(&self) -> usize {
        self.agents.len()
    }

    pub(super) fn times(&mut self) -> anyhow::Result<Times> {
        Ok(Times {
            servers: processor_time(self.servers.processes())?,
            twin: processor_time(self.twin.processes())?,
        })
    }

    /// Whether a workload has received a renewed SVID.
    pub(super) fn has_renewed(&self) -> bool {
        self.workloads.renewals.load(Ordering::Relaxed) > 0
    }

    /// Must be called at least once a minute, or SPIRE's count of handshakes misses some.
    pub(super) fn note_connections(&mut self) -> anyhow::Result<()> {
        match &mut self.servers {
            Servers::Chancery(_) => Ok(()),
            Servers::Spire(spire, clients) => clients.update(spire.port()),
        }
    }

    /// Reads Chancery's metrics, which costs its servers some processor time.
    pub(super) fn counts(&mut self) -> anyhow::Result<Counts> {
        self.note_connections()?;
        let mut counts = match &self.servers {
            Servers::Chancery(cluster) => Counts::of_metrics(&cluster.metrics()?),
            Servers::Spire(_, clients) => {
                let renewals = |agent: &Running| {
                    let log = agent.log();
                    log.matches("Successfully rotated agent SVID").count()
                };
                Counts {
                    agent_renewals: self.agents.iter().map(renewals).sum::<usize>() as f64,
                    handshakes: clients.opened as f64,
                    connections: clients.open as f64,
                    ..Counts::default()
                }
            }
        };
        if let Servers::Chancery(twin) = &self.twin {
            counts.leader_changes += Counts::of_metrics(&twin.metrics()?).leader_changes;
        }
        counts.workload_renewals = self.workloads.renewals.load(Ordering::Relaxed).into();
        counts.lost_workloads = self.workloads.lost.load(Ordering::Relaxed).into();
        Ok(counts)
    }
}

impl Counts {
    /// What has happened since `before`.
    pub(super) fn since(mut self, before: &Self) -> Self {
        self.workload_renewals -= before.workload_renewals;
        self.agent_renewals -= before.agent_renewals;
        self.handshakes -= before.handshakes;
        self.leader_changes -= before.leader_changes;
        if let Some((calls, earlier)) = self.calls.as_mut().zip(before.calls.as_ref()) {
            calls.retain(|method, count| {
                *count -= earlier.get(method).unwrap_or(&0.0);
                *count > 0.0
            });
        }
        self
    }

    fn of_metrics(series: &[(String, f64)]) -> Self {
        let sum = |parts: &[&str]| {
            let chosen = series.iter();
            let chosen = chosen.filter(|(name, _)| parts.iter().all(|part| name.contains(part)));
            chosen.fold(0.0, |sum, (_, value)| sum + value)
        };
        let mut calls = BTreeMap::<String, f64>::new();
        for (name, value) in series {
            if let Some(labels) = name.strip_prefix("chancery_rpc_total") {
                *calls.entry(labels.to_owned()).or_default() += value;
            }
        }
        Self {
            agent_renewals: sum(&["chancery_rpc_total{", "/RenewAgent\"", "code=\"OK\""]),
            calls: Some(calls),
            handshakes: sum(&["chancery_tls_handshakes_total{", "port=\"agent\""]),
            connections: sum(&["chancery_connections{", "port=\"agent\""]),
            leader_changes: sum(&["chancery_leader_changes_total"]),
            ..Self::default()
        }
    }
}

impl Servers {
    fn admin_socket(&self) -> PathBuf {
        match self {
            Self::Chancery(cluster) => cluster.admin_socket(0),
            Self::Spire(spire, _) => spire.admin_socket(),
        }
    }

    fn processes(&mut self) -> &mut [Running] {
        match self {
            Self::Chancery(cluster) => &mut cluster.servers,
            Self::Spire(spire, _) => std::slice::from_mut(&mut spire.process),
        }
    }
}

/// Both products have these keys, below `prefix`.
fn lifetimes(prefix: &str, lifetime: Option<Duration>) -> String {
    let keys = ["agent_ttl", "default_x509_svid_ttl"].into_iter();
    let line = |key| Some(format!("{prefix}{key} = \"{}s\"\n", lifetime?.as_secs()));
    keys.filter_map(line).collect()
}

async fn start_host(host: Host, workloads: Arc<Workloads>) -> anyhow::Result<Running> {
    let mut agent = Running::start(host.agent, &host.log)?;
    let deadline = Instant::now() + START_LIMIT;
    let (mut stream, mut seen) = loop {
        let fetched = timeout_at(deadline, fetch_all(&host.socket)).await;
        let fetched =
            fetched.with_context(|| format!("no SVIDs in time; {}", agent.last_lines()))?;
        if let Ok(fetched) = fetched {
            break fetched;
        }
        ensure!(
            Instant::now() < deadline,
            "no SVIDs in time; {}",
            agent.last_lines()
        );
        // As its service manager would: an agent exits if its first attestations fail.
        if agent.has_ended()? {
            sleep(Duration::from_secs(1)).await;
            agent.restart()?;
        }
        sleep(Duration::from_millis(100)).await;
    };
    tokio::spawn(async move {
        while let Ok(Some(answer)) = stream.message().await {
            for svid in answer.svids {
                if seen.insert(svid.x509_svid) {
                    workloads.renewals.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        workloads.lost.fetch_add(1, Ordering::Relaxed);
    });
    Ok(agent)
}

/// Opens a stream, and reads it until it has all SVIDs. Returns it, and their certificates.
async fn fetch_all(
    socket: &Path,
) -> anyhow::Result<(Streaming<X509svidResponse>, BTreeSet<Vec<u8>>)> {
    let connection = tokio::net::UnixStream::connect(socket).await?;
    let mut client = workload::client(connection.into_std()?).await?;
    let request = workload::request(X509svidRequest::default());
    let mut stream = client.fetch_x509svid(request).await?.into_inner();
    loop {
        let answer = stream.message().await?.context("the stream ended")?;
        if answer.svids.len() == SVIDS as usize {
            let certificates = answer.svids.into_iter().map(|svid| svid.x509_svid);
            return Ok((stream, certificates.collect()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_since_add_the_servers_and_leave_out_peers_and_the_start() {
        let renew = r#"chancery_rpc_total{method="/a.Agent/RenewAgent",code="OK"}"#;
        let attest = r#"chancery_rpc_total{method="/a.Agent/AttestAgent",code="OK"}"#;
        let agents = r#"chancery_tls_handshakes_total{port="agent",version="1.3"}"#;
        let peers = r#"chancery_tls_handshakes_total{port="peer",version="1.3"}"#;
        let counts = |series: &[(&str, f64)]| {
            let series = series
                .iter()
                .map(|(name, value)| (name.to_string(), *value));
            Counts::of_metrics(&series.collect::<Vec<_>>())
        };
        let before = counts(&[(attest, 5.0), (agents, 10.0)]);
        let after = [
            (attest, 5.0),
            (agents, 14.0),
            (peers, 9.0),
            (renew, 2.0),
            (renew, 3.0),
        ];
        let counts = counts(&after).since(&before);
        assert_eq!((counts.agent_renewals, counts.handshakes), (5.0, 4.0));
        assert_eq!(Vec::from_iter(counts.calls.unwrap().into_values()), [5.0]);
    }
}
