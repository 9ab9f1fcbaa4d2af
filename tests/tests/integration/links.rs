//! Clusters with default settings on long and on slow links.

mod proxy;

use std::time::Duration;

use anyhow::ensure;
use chancery_api::spire::api::types;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, Ports, eventually};

use self::proxy::{Proxy, Shape};
use crate::disks::node::{gone, leader_and_others, start, stop, write};

const KILL: i32 = 9;

/// Three nodes, each behind a proxy at its advertised peer address.
struct Proxied {
    cluster: Cluster,
    /// In the order of the nodes.
    proxies: Vec<Proxy>,
    _ports: Ports,
}

impl Proxied {
    /// The nodes elect their leader over links of this `shape`.
    async fn start(shape: Shape, extra: &str) -> anyhow::Result<Self> {
        let mut cluster = Cluster::start(&Options {
            keys: "memory",
            extra,
            ..Options::default()
        })?;
        let ports = Ports::reserve()?;
        let mut proxies = Vec::new();
        for (node, port) in cluster.nodes().iter().zip(ports.first()..) {
            stop(&cluster, &node.id).await?;
            let (public, own) = (&node.peer, format!("127.0.0.1:{port}"));
            let config = std::fs::read_to_string(&node.config)?.replace(
                &format!("[peer]\naddress = \"{public}\""),
                &format!("[peer]\naddress = \"{own}\"\nadvertise = \"{public}\""),
            );
            std::fs::write(&node.config, config)?;
            proxies.push(Proxy::start(public, own, shape).await?);
        }
        cluster.restart("all", &[])?;
        Ok(Self {
            cluster,
            proxies,
            _ports: ports,
        })
    }

    fn shape(&self, node: &Node, shape: Shape) {
        let proxies = self.cluster.nodes().iter().zip(&self.proxies);
        for (_, proxy) in proxies.filter(|(other, _)| other.id == node.id) {
            proxy.set(shape);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_at_round_trip_of_300_ms_succeeds_also_after_failover() -> anyhow::Result<()> {
    let far = Shape {
        delay: Duration::from_millis(150),
        rate: None,
    };
    let proxied = Proxied::start(far, "").await?;
    let cluster = &proxied.cluster;
    let (leader, others) = leader_and_others(cluster).await?;
    for node in cluster.nodes() {
        write(cluster, node, &format!("/before/{}", node.id)).await?;
    }
    cluster.signal(&leader.id, KILL)?;
    gone(leader.pid).await?;
    for node in &others {
        let name = format!("/after/{}", node.id);
        eventually("a write after the failover", LIMIT, || async {
            let created = cluster.create(node, vec![cluster.entry("/host", &name)]);
            Ok(Some(created.await?))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_behind_2_mbit_link_catches_up_by_log_and_by_snapshot() -> anyhow::Result<()> {
    let extra = "\n[raft]\nsnapshot_after_entries = 200\nentries_kept_after_snapshot = 0\n";
    let proxied = Proxied::start(Shape::default(), extra).await?;
    let cluster = &proxied.cluster;
    let (leader, others) = leader_and_others(cluster).await?;
    let follower = &others[0];
    stop(cluster, &follower.id).await?;
    let slow = Shape {
        delay: Duration::from_millis(40),
        rate: Some(250_000),
    };
    proxied.shape(follower, slow);
    let catches_up = async |count: u64| {
        let process = start(follower)?;
        eventually("the follower catches up", LIMIT, || async {
            let status = cluster.status(follower)?;
            let counted = cluster.json(follower, &["entry", "count"])?;
            Ok((status["ready"] == true && counted["count"] == count).then_some(()))
        })
        .await?;
        anyhow::Ok(process)
    };

    // 1.4 MB. One log entry alone takes longer than the time limit of a piece.
    let mut created = 0;
    for count in [600, 100, 100, 100, 100, 100, 100, 100] {
        let entries = (created..created + count).map(|n| types::Entry {
            hint: format!("{n:01000}"),
            ..cluster.entry("/host", &format!("/large/{n}"))
        });
        let results = cluster.create(&leader, entries.collect()).await?;
        ensure!(results.iter().all(|(status, _)| status.code == 0));
        created += count;
    }
    catches_up(created).await?.kill().await?;

    // The leader does not purge log entries while it tries to send them, so a round may go by log.
    for _ in 0..4 {
        for _ in 0..220 {
            write(cluster, &leader, &format!("/small/{created}")).await?;
            created += 1;
        }
        let mut process = catches_up(created).await?;
        process.start_kill()?;
        let log = process.wait_with_output().await?.stderr;
        if String::from_utf8_lossy(&log).contains("snapshot installed") {
            return Ok(());
        }
    }
    anyhow::bail!("the follower never received a snapshot")
}
