//! A cluster with its agents, and a workload of each user on each of them.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context as _, bail};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{Condition, StatusRequest};
use chancery_api::spire::api::types;
pub(super) use chancery_base::lock;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::task::JoinSet;

use super::judge::{Grant, Judge, Process};
use super::programs::{self, DEPARTMENT, Daemon, START_LIMIT};
use crate::cluster::{Ports, eventually};
use crate::faults::clients::{entries, limited};
use crate::faults::cluster::{Cluster, TRUST_DOMAIN};
use crate::faults::node::Node;
use crate::faults::{clock, hosts};
use crate::tls::connect_admin;

/// The users of the workloads.
pub(super) const USERS: [u32; 2] = [4_241, 4_242];
/// The end of the alias that all agents of a cluster have.
pub(super) const HOST: &str = "/host";
/// Seconds; so short that faults meet renewals.
const SVID_TTL: i32 = 60;

#[derive(Default)]
pub(super) struct Site {
    pub(super) name: &'static str,
    pub(super) admin_sockets: Vec<PathBuf>,
    /// The path with which its SPIFFE IDs begin.
    prefix: String,
    judge: Arc<Mutex<Judge>>,
    observers: JoinSet<()>,
    agents: Vec<Daemon>,
    _server: Option<(Daemon, Ports)>,
}

impl Site {
    /// Two agents of the cluster that gets the faults.
    pub(super) async fn root(cluster: &Cluster, observer: &Path) -> anyhow::Result<Self> {
        let site = Self {
            name: "root",
            admin_sockets: cluster.nodes.iter().map(Node::admin_socket).collect(),
            ..Self::default()
        };
        if cluster.shape.own_clocks {
            let home = hosts::home(cluster);
            std::fs::create_dir_all(&home)?;
            clock::set(&clock::file(&home), clock::RIGHT)?;
        }
        // An agent first watches the node that it knows.
        let addresses: Vec<_> = cluster.nodes.iter().take(2).map(Node::api).collect();
        site.with_agents(cluster.dir(), &addresses, observer).await
    }

    /// A department below that cluster, with one agent.
    pub(super) async fn department(cluster: &Cluster, observer: &Path) -> anyhow::Result<Self> {
        let (home, ports) = (cluster.dir().join(DEPARTMENT), Ports::reserve()?);
        let server =
            programs::department(&home, &cluster.nodes[0].admin_socket(), ports.first()).await?;
        let address = format!("127.0.0.1:{}", ports.first());
        let site = Self {
            name: "department",
            admin_sockets: vec![server.socket.clone()],
            prefix: format!("/{DEPARTMENT}"),
            _server: Some((server, ports)),
            ..Self::default()
        };
        site.with_agents(cluster.dir(), &[address], observer).await
    }

    pub(super) fn judge(&self) -> MutexGuard<'_, Judge> {
        lock(&self.judge)
    }

    /// The SPIFFE ID for a path within this site.
    pub(super) fn id(&self, path: &str) -> String {
        format!("spiffe://{TRUST_DOMAIN}{}{path}", self.prefix)
    }

    /// Records that workloads may receive this grant from now on, and returns its entry.
    pub(super) fn allow(&self, entry_id: &str, grant: &Grant) -> types::Entry {
        self.judge().grant(grant.clone());
        let path = grant.id.replace(&format!("spiffe://{TRUST_DOMAIN}"), "");
        let mut entry = types::Entry {
            id: entry_id.to_owned(),
            dns_names: grant.dns_names.clone(),
            x509_svid_ttl: SVID_TTL,
            jwt_svid_ttl: SVID_TTL,
            ..entries::entry(&format!("{}{HOST}", self.prefix), &path)
        };
        entry.selectors[0].value = format!("uid:{}", grant.uid);
        entry
    }

    /// Fails if a server or an agent has a condition, or does not answer.
    pub(super) async fn check_status(&self) -> anyhow::Result<()> {
        for socket in &self.admin_sockets {
            let mut client = ClusterClient::new(connect_admin(socket).await?);
            let mut conditions = limited(client.status(StatusRequest {}))
                .await?
                .into_inner()
                .conditions;
            // The simulated hosts of each round end with it, and the cluster rightly reports that.
            conditions.retain(|found| !["hosts_silent", "hosts_vanished"].contains(&&*found.name));
            // Only a later round revokes the root that this one has tainted.
            conditions.retain(|found| found.name != "tainted_authority_trusted");
            // It lasts a day after a fault has set a disk back.
            conditions.retain(|found| found.name != "audit_events_lost");
            check_empty(socket, &conditions)?;
        }
        for Daemon { socket, .. } in &self.agents {
            check_empty(socket, &hosts::conditions(socket).await?)?;
        }
        Ok(())
    }

    async fn with_agents(
        mut self,
        dir: &Path,
        addresses: &[String],
        observer: &Path,
    ) -> anyhow::Result<Self> {
        let admin = self.admin_sockets[0].clone();
        let steady = USERS.map(|uid| Grant {
            uid,
            id: self.id(&format!("/steady/{uid}")),
            dns_names: Vec::new(),
        });
        for grant in &steady {
            let (status, created) =
                entries::create_one(connect_admin(&admin).await?, self.allow("", grant)).await?;
            created.with_context(|| format!("the entry for {}: {status}", grant.id))?;
        }
        for (number, address) in addresses.iter().enumerate() {
            let host = format!("{}-agent{number}", self.name);
            let agent = programs::agent(&dir.join(&host), &admin, address, &self.id(HOST)).await?;
            for Grant { uid, id, .. } in steady.clone() {
                let process = Process {
                    host: host.clone(),
                    uid,
                };
                self.judge().expect(process.clone(), id);
                self.observe(observer, &agent, process)?;
            }
            self.agents.push(agent);
        }
        eventually("the first SVIDs", START_LIMIT, || async {
            self.judge()
                .without_svid()
                .map_or(Ok(Some(())), |why| Err(anyhow::anyhow!(why)))
        })
        .await?;
        self.judge().set_majority(true);
        Ok(self)
    }

    /// Starts a workload, and passes its output to the judge.
    fn observe(&mut self, observer: &Path, agent: &Daemon, process: Process) -> anyhow::Result<()> {
        let mut child = Command::new(observer)
            .arg(process.uid.to_string())
            .current_dir(agent.socket.parent().context("a folder")?)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("an output")?).lines();
        let judge = Arc::clone(&self.judge);
        self.observers.spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                match serde_json::from_str(&line) {
                    Ok(response) => lock(&judge).receive(&process, response),
                    Err(error) => {
                        lock(&judge).violation(format!("{process} printed {line}: {error}"))
                    }
                }
            }
            let status = child.wait().await;
            lock(&judge).violation(format!("the workload of {process} ended: {status:?}"));
        });
        Ok(())
    }
}

fn check_empty(socket: &Path, conditions: &[Condition]) -> anyhow::Result<()> {
    match conditions.first() {
        Some(Condition { name, cause, .. }) => bail!("{name} at {}: {cause}", socket.display()),
        None => Ok(()),
    }
}
