//! Helpers for nodes in the disk tests.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{Condition, StatusRequest};
use chancery_api::spire::api::types;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, bin_dir, eventually};
use chancery_tests::tls::connect_admin;

pub(crate) const TERMINATE: i32 = 15;

/// Waits until the process `pid` has ended, even if it was not reaped yet.
pub(crate) async fn gone(pid: u32) -> anyhow::Result<()> {
    eventually("the node's end", LIMIT, || async move {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // The main thread may be a zombie while other threads still hold the ports and the store's lock.
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        Ok((stat.is_empty() || (stat.contains(") Z ") && threads <= 1)).then_some(()))
    })
    .await
}

/// Stops a node and waits until its process has ended.
pub(crate) async fn stop(cluster: &Cluster, id: &str) -> anyhow::Result<()> {
    let pid = cluster.node(id)?.pid;
    cluster.signal(id, TERMINATE)?;
    gone(pid).await
}

/// The leader and the other nodes.
pub(crate) async fn leader_and_others(cluster: &Cluster) -> anyhow::Result<(Node, Vec<Node>)> {
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let others = cluster.nodes().iter().filter(|n| n.id != leader);
    Ok((cluster.node(&leader)?.clone(), others.cloned().collect()))
}

/// Creates an entry through a node; returns its ID.
pub(crate) async fn write(cluster: &Cluster, node: &Node, name: &str) -> anyhow::Result<String> {
    let entry = cluster.entry("/spire/agent/x", name);
    let created = cluster.create(node, vec![entry]).await?;
    let (status, entry): (types::Status, _) = created.into_iter().next().context("no result")?;
    ensure!(status.code == 0, "{status:?}");
    Ok(entry.context("no entry")?.id)
}

/// The conditions that `cluster status` returns at a node.
pub(crate) async fn conditions(node: &Node) -> anyhow::Result<Vec<Condition>> {
    let mut client = ClusterClient::new(connect_admin(&node.admin_socket).await?);
    let status = tokio::time::timeout(Duration::from_secs(5), client.status(StatusRequest {}));
    let status = status.await.context("no answer to `cluster status`")??;
    Ok(status.into_inner().conditions)
}

/// Waits until `cluster status` at a node has the condition `name`.
pub(crate) async fn reports(node: &Node, name: &str) -> anyhow::Result<Condition> {
    let what = format!("condition {name} at node {}", node.id);
    eventually(&what, LIMIT, || async {
        let conditions = conditions(node).await?;
        Ok(conditions.into_iter().find(|c| c.name == name))
    })
    .await
}

/// Copies a file or folder to a path that does not exist yet.
pub(crate) fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    let output = Command::new("cp").arg("-a").args([from, to]).output()?;
    ensure!(output.status.success(), "cp: {output:?}");
    Ok(())
}

/// Writes the order `what` for the fault point `point` of a node; returns the order's file.
/// Removing the file ends the order.
pub(crate) fn order(node: &Node, point: &str, what: &str) -> anyhow::Result<std::path::PathBuf> {
    let directory = node.data_dir.join("faults");
    std::fs::create_dir_all(&directory)?;
    let file = directory.join(point);
    std::fs::write(&file, what)?;
    Ok(file)
}

fn program(node: &Node) -> anyhow::Result<tokio::process::Command> {
    let mut program = tokio::process::Command::new(bin_dir()?.join("chancery"));
    program
        .args(["server", "run", "--config"])
        .arg(&node.config)
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::piped())
        .kill_on_drop(true);
    Ok(program)
}

/// Starts a node of a cluster as a child process, which ends when it is dropped.
pub(crate) fn start(node: &Node) -> anyhow::Result<tokio::process::Child> {
    Ok(program(node)?.spawn()?)
}

/// A single node as a child process, so that the test sees its exit code.
pub(crate) struct Solo {
    pub(crate) cluster: Cluster,
    pub(crate) node: Node,
    pub(crate) process: tokio::process::Child,
}

impl Solo {
    pub(crate) async fn start(env: &[(&str, &str)], extra: &str) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&Options {
            nodes: 1,
            keys: "memory",
            extra,
            ..Options::default()
        })?;
        let node = cluster.nodes()[0].clone();
        stop(&cluster, &node.id).await?;
        let process = program(&node)?.envs(env.iter().copied()).spawn()?;
        let solo = Self {
            cluster,
            node,
            process,
        };
        eventually("the node serves", LIMIT, || async {
            Ok(solo.cluster.status(&solo.node)?["leader"]
                .as_str()
                .map(|_| ()))
        })
        .await?;
        Ok(solo)
    }

    /// Waits until the process exits; returns its exit code and error.
    pub(crate) async fn end(self) -> anyhow::Result<(Option<i32>, String)> {
        let output = tokio::time::timeout(LIMIT, self.process.wait_with_output());
        let output = output.await.context("the node is still running")??;
        let said = chancery_tests::cluster::text(&output);
        let error = said
            .rfind("Error: ")
            .with_context(|| format!("no error: {said}"))?;
        Ok((output.status.code(), said[error..].to_owned()))
    }
}
