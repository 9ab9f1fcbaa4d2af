//! The root cluster: its rotation, and the calls that it receives.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;

use super::SETTINGS;
use crate::cluster::{Cluster, Node, Options, eventually, series};

const LIMIT: Duration = Duration::from_secs(60);

/// By default, departments open their streams again every three minutes. Those calls would depend
/// on the length of a run, and hide whether the others depend on the number of workloads.
const LONG_CONNECTIONS: &str = "max_connection_age = \"24h\"\n";

/// Services that only this program calls.
const OWN_CALLS: [&str; 3] = [".LocalAuthority/", ".Cluster/", ".Ledger/"];

type Calls = BTreeMap<String, u64>;

/// Three nodes with one authority in SoftHSM.
pub(super) struct Root {
    cluster: Cluster,
    /// Calls before the measurement.
    before: Calls,
    /// Id of the killed node, and its calls until then.
    killed: Option<(String, Calls)>,
}

/// Ids of the old and the new X.509 authority.
pub(super) struct Rotation {
    pub(super) old: String,
    pub(super) new: String,
}

impl Root {
    pub(super) fn start() -> anyhow::Result<Self> {
        // The departments attest from one address.
        let extra = format!("{LONG_CONNECTIONS}{SETTINGS}attestation = false\n");
        Ok(Self {
            cluster: Cluster::start(&Options {
                extra: &extra,
                ..Options::default()
            })?,
            before: Calls::new(),
            killed: None,
        })
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Earlier calls are not counted.
    pub(super) fn start_counting(&mut self) -> anyhow::Result<()> {
        self.before = self.calls()?;
        Ok(())
    }

    /// Finished calls from departments, by method.
    pub(super) fn calls(&self) -> anyhow::Result<Calls> {
        let mut all = self.killed.clone().unwrap_or_default().1;
        for node in self.running() {
            for (method, count) in calls_of(node)? {
                *all.entry(method).or_default() += count;
            }
        }
        for (method, count) in &mut all {
            *count -= self.before.get(method).copied().unwrap_or_default();
        }
        all.retain(|_, count| *count > 0);
        Ok(all)
    }

    pub(super) fn prepare(&self) -> anyhow::Result<Rotation> {
        let state = self
            .cluster
            .json(self.node()?, &["localauthority", "x509", "show"])?;
        let old = state["active"]["authority_id"].as_str();
        Ok(Rotation {
            old: old.context("the root has no active authority")?.to_owned(),
            new: self.step("prepare", "")?,
        })
    }

    /// The root refuses until each node has tested the new key.
    pub(super) async fn activate(&self, rotation: &Rotation) -> anyhow::Result<()> {
        let activate = || async { self.step("activate", &rotation.new).map(|_| Some(())) };
        eventually("the activation of the new root", LIMIT, activate).await
    }

    /// Returns the id of the node, which stays down.
    pub(super) async fn kill_leader(&mut self) -> anyhow::Result<String> {
        let leader = self.cluster.leader(self.node()?).await?;
        let calls = calls_of(self.cluster.node(&leader)?)?;
        self.cluster.signal(&leader, libc::SIGKILL)?;
        self.killed = Some((leader.clone(), calls));
        Ok(leader)
    }

    /// Tries until the other nodes have elected a leader.
    pub(super) async fn taint(&self, rotation: &Rotation) -> anyhow::Result<()> {
        eventually("the taint of the old root", LIMIT, || async {
            match self.step("taint", &rotation.old) {
                // An earlier try may have succeeded after its response was lost.
                Err(error) if !error.to_string().contains("already tainted") => Err(error),
                _ => Ok(Some(())),
            }
        })
        .await
    }

    fn step(&self, step: &str, id: &str) -> anyhow::Result<String> {
        self.cluster.authority(self.node()?, "x509", step, id)
    }

    fn node(&self) -> anyhow::Result<&Node> {
        self.running().next().context("no node of the root runs")
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        let killed = self.killed.as_ref().map(|(id, _)| id);
        let nodes = self.cluster.nodes().iter();
        nodes.filter(move |node| Some(&node.id) != killed)
    }
}

fn calls_of(node: &Node) -> anyhow::Result<Calls> {
    let mut calls = Calls::new();
    for (series, count) in series(&node.metrics)? {
        let labels = series.strip_prefix("chancery_rpc_total{");
        let method = labels.and_then(|labels| labels.split_once("method=\"")?.1.split('"').next());
        if let Some(method) =
            method.filter(|method| !OWN_CALLS.iter().any(|own| method.contains(own)))
        {
            let short = method.rsplit('.').next().unwrap_or(method);
            *calls.entry(short.to_owned()).or_default() += count as u64;
        }
    }
    Ok(calls)
}
