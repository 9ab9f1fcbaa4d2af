//! A data directory is replaced by an older copy: the node cannot detect that, but its peers can. It
//! then copies their state before it votes again.

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, create, entry_ids, eventually};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;

use super::node::{copy, gone, leader_and_others, start, stop, write};

const KILL: i32 = 9;
const PAUSE: i32 = 19;
const GO_ON: i32 = 18;
/// Writes after the copy was made.
const WRITES: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_rolled_back_data_dir_catches_up_while_others_run() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let (leader, others) = leader_and_others(&cluster).await?;
    let mut entries = Vec::new();
    // The leader comes second: the other follower then follows a new leader.
    for (round, id) in [&others[0].id, &leader.id].into_iter().enumerate() {
        let node = cluster.node(id)?.clone();
        stop(&cluster, id).await?;
        let image = cluster.dir().join(format!("image-{round}"));
        copy(&node.data_dir, &image)?;
        cluster.restart(id, &[])?;
        for n in 0..WRITES {
            entries.push(write(&cluster, &node, &format!("/kept/{round}/{n}")).await?);
        }
        stop(&cluster, id).await?;
        std::fs::remove_dir_all(&node.data_dir)?;
        std::fs::rename(&image, &node.data_dir)?;
        cluster.restart(id, &[])?;
        for part in [
            "has seen a newer state of this node",
            "this node's data directory is an older copy",
            "caught up: this node votes again",
        ] {
            node.logged(part).await?;
        }
        let ids = entry_ids(&node).await?;
        ensure!(
            entries.iter().all(|entry| ids.contains(entry)),
            "node {id} has not caught up"
        );
    }
    Ok(())
}

/// A cluster whose follower kept running after its disk was copied, and then lost power together
/// with all other nodes.
struct Outage {
    cluster: Cluster,
    leader: Node,
    put_back: Node,
    other: Node,
    /// Acknowledged writes.
    entries: Vec<String>,
}

impl Outage {
    /// `stopped`: the follower was stopped for the copy and restarted.
    async fn new(stopped: bool) -> anyhow::Result<Self> {
        let mut cluster = Cluster::start(&Options {
            keys: "disk",
            ..Options::default()
        })?;
        let (leader, others) = leader_and_others(&cluster).await?;
        let [put_back, other] = <[Node; 2]>::try_from(others).ok().context("three nodes")?;
        let image = cluster.dir().join("image");
        if stopped {
            stop(&cluster, &put_back.id).await?;
            copy(&put_back.data_dir, &image)?;
            cluster.restart(&put_back.id, &[])?;
        } else {
            cluster.signal(&put_back.id, PAUSE)?;
            copy(&put_back.data_dir, &image)?;
            cluster.signal(&put_back.id, GO_ON)?;
        }
        let mut entries = Vec::new();
        for n in 0..WRITES {
            let (node, name) = ([&put_back, &other][n % 2], format!("/kept/{n}"));
            entries.push(write(&cluster, node, &name).await?);
        }
        for node in cluster.nodes().to_vec() {
            cluster.signal(&node.id, KILL)?;
            gone(node.pid).await?;
        }
        std::fs::remove_dir_all(&put_back.data_dir)?;
        copy(&image, &put_back.data_dir)?;
        Ok(Self {
            cluster,
            leader,
            put_back,
            other,
            entries,
        })
    }

    /// Checks that each node accepts a write and has every acknowledged entry. `name` is new.
    async fn goes_on(&self, name: &str, nodes: &[&Node]) -> anyhow::Result<()> {
        for node in nodes {
            let name = format!("/after/{name}/{}", node.id);
            eventually("a write", LIMIT, || async {
                Ok(write(&self.cluster, node, &name).await.ok())
            })
            .await?;
            let ids = entry_ids(node).await?;
            for id in &self.entries {
                ensure!(ids.contains(id), "entry {id} was acknowledged and is gone");
            }
        }
        Ok(())
    }
}

/// Waits until the log of a node contains `part`, and reads on in the background.
async fn logs(node: &mut Child, part: &str) -> anyhow::Result<()> {
    let log = node.stderr.take().context("its log was read before")?;
    let mut lines = BufReader::new(log).lines();
    let mut so_far = Vec::new();
    let found = async {
        while let Some(line) = lines.next_line().await? {
            let found = line.contains(part);
            so_far.push(line);
            if found {
                return Ok(());
            }
        }
        anyhow::bail!("the node ended")
    };
    let found = tokio::time::timeout(LIMIT, found).await;
    let found = found.unwrap_or_else(|_| Err(anyhow::anyhow!("it took too long")));
    found.with_context(|| format!("{part:?} is not in {so_far:?}"))?;
    tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_restart_with_one_rolled_back_disk_keeps_every_write_and_vote() -> anyhow::Result<()>
{
    for stopped in [true, false] {
        let outage = Outage::new(stopped).await?;
        let (leader, put_back, other) = (&outage.leader, &outage.put_back, &outage.other);
        let _put_back = start(put_back)?;
        let (mut first, _other) = (start(leader)?, start(other)?);
        outage.goes_on("all", &[leader, other, put_back]).await?;
        // Of three nodes two remain, so each must vote and confirm log entries.
        first.kill().await?;
        outage.goes_on("two", &[put_back, other]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_restart_without_leader_and_one_rolled_back_disk_refuses_writes()
-> anyhow::Result<()> {
    let outage = Outage::new(false).await?;
    let (leader, put_back, other) = (&outage.leader, &outage.put_back, &outage.other);
    let entry = outage.cluster.entry("/spire/agent/x", "/alone");
    let mut waiting = start(put_back)?;
    let _other = start(other)?;
    logs(&mut waiting, "this node cannot catch up yet").await?;
    let refused = create(other, vec![entry.clone()]).await;
    ensure!(refused.is_err(), "one of three nodes acknowledged a write");
    // A restart does not make it forget that it must catch up.
    waiting.kill().await?;
    let mut waiting = start(put_back)?;
    logs(&mut waiting, "this node cannot catch up yet").await?;
    let refused = create(other, vec![entry]).await;
    ensure!(refused.is_err(), "one of three nodes acknowledged a write");
    let _leader = start(leader)?;
    outage.goes_on("all", &[leader, other, put_back]).await
}
