//! Faults at the agents: a wrong clock, a hanging disk, and an outage that outlasts their SVIDs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use chancery_api::chancery::cluster::v1::Condition;
use chancery_api::chancery::workload::v1::conditions_client::ConditionsClient;
use rustix::process::Signal;

use super::clients::limited;
use super::clock;
use super::cluster::Cluster;
use super::injection::{Injection, Seen};
use super::tracer::Tracer;
use crate::tls::connect_admin;
use crate::workload::request;

/// Lifetime of the SVIDs of agents in the cluster of the long outage.
pub const AGENT_TTL: Duration = Duration::from_secs(30);

/// The folder of the agent that gets the faults.
pub(super) fn home(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("root-agent0")
}

/// The conditions of the agent with this socket.
pub(super) async fn conditions(socket: &Path) -> anyhow::Result<Vec<Condition>> {
    let mut client = ConditionsClient::new(connect_admin(socket).await?);
    Ok(limited(client.list_conditions(request(Default::default())))
        .await?
        .into_inner()
        .conditions)
}

/// Whether the agent lists this condition.
async fn names(cluster: &Cluster, name: &str) -> Seen {
    match conditions(&home(cluster).join("public/api.sock")).await {
        Ok(all) if all.iter().any(|found| found.name == name) => {
            Seen::Met(format!("the agent names {name}"))
        }
        found => Seen::Wrong(format!("the agent does not name {name}: {found:?}")),
    }
}

/// The clock of an agent is this many seconds ahead.
pub(super) struct AgentClock(pub(super) i32);

#[async_trait]
impl Injection for AgentClock {
    fn says(&self) -> String {
        format!("the clock of an agent is {:+} s off", self.0)
    }

    fn conditions(&self) -> &'static [&'static str] {
        &[]
    }

    fn without_quorum(&self) -> Vec<usize> {
        Vec::new()
    }

    /// By its clock, no certificate is valid.
    fn spares_majority(&self, _: usize) -> bool {
        false
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        clock::set(&clock::file(&home(cluster)), &format!("{:+}", self.0))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let seen = names(cluster, "host_clock_wrong").await;
        clock::set(&clock::file(&home(cluster)), clock::RIGHT)?;
        Ok(seen)
    }
}

/// Writes to the state and the log of an agent hang.
#[derive(Default)]
pub(super) struct AgentDisk(Option<Tracer>);

#[async_trait]
impl Injection for AgentDisk {
    fn says(&self) -> String {
        "the disk of an agent hangs".into()
    }

    fn conditions(&self) -> &'static [&'static str] {
        &[]
    }

    fn without_quorum(&self) -> Vec<usize> {
        Vec::new()
    }

    async fn begin(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let home = home(cluster);
        let files = ["log", "data/agent.json.part"].map(|name| home.join(name));
        self.0 = Some(
            Tracer::hang_writes(&std::fs::read_to_string(home.join("pid"))?, &home, &files).await?,
        );
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let seen = names(cluster, "log_blocked").await;
        Ok(
            match self
                .0
                .take()
                .context("strace was not started")?
                .detach()?
                .contains("write")
            {
                true => seen,
                false => Seen::NotMet("the agent wrote nothing".into()),
            },
        )
    }
}

/// Every node is down until the SVIDs of the agents and of the department's node have expired.
#[derive(Default)]
pub(super) struct LongOutage {
    earlier_returns: usize,
}

impl LongOutage {
    /// Two agents and the department's node.
    const HOSTS: usize = 3;

    fn returns(cluster: &Cluster) -> usize {
        let logs = cluster
            .nodes
            .iter()
            .filter_map(|node| std::fs::read_to_string(node.log()).ok());
        logs.map(|log| log.matches("how=\"returned\"").count())
            .sum()
    }
}

#[async_trait]
impl Injection for LongOutage {
    fn says(&self) -> String {
        format!("every node was down for {AGENT_TTL:?}")
    }

    fn conditions(&self) -> &'static [&'static str] {
        &[]
    }

    fn without_quorum(&self) -> Vec<usize> {
        Vec::new()
    }

    async fn before_clients(&mut self, cluster: &mut Cluster) -> anyhow::Result<bool> {
        self.earlier_returns = Self::returns(cluster);
        for node in &mut cluster.nodes {
            node.signal(Signal::KILL)?;
            node.ended().await?;
        }
        tokio::time::sleep(AGENT_TTL).await;
        for node in 0..cluster.nodes.len() {
            cluster.start_node(node).await?;
        }
        Ok(true)
    }

    async fn begin(&mut self, _: &mut Cluster) -> anyhow::Result<()> {
        Ok(())
    }

    async fn end(&mut self, cluster: &mut Cluster) -> anyhow::Result<Seen> {
        let returns = Self::returns(cluster) - self.earlier_returns;
        Ok(Seen::when(
            returns >= Self::HOSTS,
            format!("{returns} returns"),
        ))
    }
}
