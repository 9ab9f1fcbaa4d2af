//! Downstream clusters as real processes: the parent stops, leaders are killed during a rotation,
//! and the downstream bundles stay small and equal.

mod handshakes;
mod lockout;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, count, eventually, long};
use chancery_tests::documents::signing;
use chancery_tests::nested::{agreed, department};

const KILL: i32 = 9;
/// Certificates in the chain of a downstream SVID: its own and the downstream CA's.
const CHAIN: usize = 2;

fn now() -> anyhow::Result<i64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(i64::try_from(now.as_secs())?)
}

/// Expiry of the CA certificate with which a downstream cluster signs.
fn certified_until(department: &Cluster) -> anyhow::Result<i64> {
    let node = department.nodes().first().context("a node")?;
    let status = department.status(node)?;
    let until = &status["upstream"]["certified_until"];
    until.as_i64().with_context(|| format!("{status:#}"))
}

/// Checks that every node signs X.509-SVIDs and JWT-SVIDs that verify with its bundle.
async fn all_sign(cluster: &Cluster, chain: usize) -> anyhow::Result<()> {
    for node in cluster.nodes() {
        let signed = signing(&node.admin_socket, &node.admin_socket, chain).await?;
        ensure!(signed.is_some(), "node {} does not sign", node.id);
    }
    Ok(())
}

/// Waits until every node signs.
async fn until_all_sign(cluster: &Cluster, chain: usize) -> anyhow::Result<()> {
    let sign = || async { all_sign(cluster, chain).await.map(Some) };
    eventually("all nodes sign", LIMIT, sign).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downstream_without_parent_signs_until_ca_expires() -> anyhow::Result<()> {
    // The parent is down for the whole life of the CA certificate except this many seconds.
    let (life, rest) = if long() { (600, 60) } else { (80, 35) };
    let mut parent = Cluster::start(&Options {
        nodes: 1,
        ..Options::default()
    })?;
    let options = Options {
        keys: "memory",
        extra: &format!("\n[issuance]\nca_ttl = \"{life}s\"\n"),
        ..Options::default()
    };
    let downstream = department(&parent, "payments", options).await?;
    let until = certified_until(&downstream)?;
    let root = parent.nodes()[0].id.clone();
    parent.signal(&root, KILL)?;
    let mut rounds = 0;
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    while now()? < until - rest {
        pace.tick().await;
        all_sign(&downstream, CHAIN).await?;
        rounds += 1;
    }
    let leader = downstream.leader(&downstream.nodes()[0]).await?;
    let status = downstream.status(downstream.node(&leader)?)?;
    ensure!(status["upstream"]["trouble"].is_string(), "{status:#}");

    let back = tokio::task::spawn_blocking(move || parent.restart(&root, &[]).map(|()| parent));
    while certified_until(&downstream)? <= until {
        pace.tick().await;
        all_sign(&downstream, CHAIN).await?;
        rounds += 1;
    }
    let parent = back.await??;
    println!("{rounds} rounds of signing by every node, 0 failed");
    agreed(&[&parent, &downstream], LIMIT, |trusted| {
        trusted.roots.len() == 1
    })
    .await?;
    Ok(())
}

/// Prepares an X.509 authority while `done` runs.
fn prepare_during(
    cluster: &Cluster,
    node: &Node,
    done: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<anyhow::Result<String>> {
    std::thread::scope(|scope| {
        let prepared = scope.spawn(|| cluster.authority(node, "x509", "prepare", ""));
        done()?;
        let prepared = prepared.join();
        prepared.map_err(|_| anyhow::anyhow!("the command panicked"))
    })
}

/// A follower.
async fn follower<'a>(cluster: &'a Cluster, leader: &str) -> anyhow::Result<&'a Node> {
    let mut others = cluster.nodes().iter().filter(|node| node.id != leader);
    others.next().context("a follower")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downstream_rotation_survives_both_leaders_killed() -> anyhow::Result<()> {
    let mut parent = Cluster::start(&Options::default())?;
    let mut downstream = department(&parent, "payments", Options::default()).await?;
    let rounds = count(2, 20);
    for round in 0..rounds {
        // Kills the parent's leader once it has recorded the certificate.
        let leader = parent.leader(&parent.nodes()[0]).await?;
        let asked = downstream.nodes()[round % 3].clone();
        let delay = Duration::from_millis(u64::try_from(round * 37 % 200)?);
        let prepared = prepare_during(&downstream, &asked, || {
            std::thread::sleep(delay);
            parent.signal(&leader, KILL)
        })?;
        let prepare = || async {
            downstream
                .authority(&asked, "x509", "prepare", "")
                .map(Some)
        };
        let prepared = match prepared {
            Ok(id) => id,
            Err(_) => eventually("an authority is prepared", LIMIT, prepare).await?,
        };
        // Kills the downstream leader between prepare and activate.
        let dead = downstream.leader(&asked).await?;
        downstream.signal(&dead, KILL)?;
        let other = follower(&downstream, &dead).await?;
        let activate = || async {
            let step = if activated(&downstream, other, &prepared)? {
                prepared.clone()
            } else {
                downstream.authority(other, "x509", "activate", &prepared)?
            };
            Ok((step == prepared).then_some(()))
        };
        eventually("the prepared authority signs", LIMIT, activate).await?;
        downstream.restart(&dead, &[])?;
        parent.restart(&leader, &[])?;
        until_all_sign(&downstream, CHAIN).await?;
    }
    let trusted = agreed(&[&parent, &downstream], LIMIT, |trusted| {
        trusted.roots.len() == 1
    })
    .await?;
    ensure!(trusted.keys.len() <= 4, "{trusted:?}");
    Ok(())
}

/// Whether an authority is active, as a node reports it.
fn activated(cluster: &Cluster, node: &Node, id: &str) -> anyhow::Result<bool> {
    let status = cluster.status(node)?;
    let all = status["authorities"].as_array().context("authorities")?;
    let mut all = all.iter();
    Ok(all.any(|authority| authority["authority_id"] == id && authority["status"] == "active"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downstream_restarts_add_no_roots_to_bundles() -> anyhow::Result<()> {
    let mut parent = Cluster::start(&Options::default())?;
    let nodes = count(1, 3);
    let mut departments = Vec::new();
    for name in &["a", "b", "c", "d"][..count(2, 4)] {
        let options = Options {
            nodes,
            ..Options::default()
        };
        departments.push(department(&parent, name, options).await?);
    }
    for round in 0..count(4, 50) {
        let clusters = departments.len() + 1;
        let cluster = match round % clusters {
            0 => &mut parent,
            other => &mut departments[other - 1],
        };
        let nodes = cluster.nodes();
        let node = nodes[round / clusters % nodes.len()].id.clone();
        cluster.signal(&node, KILL)?;
        cluster.restart(&node, &[])?;
    }
    for cluster in &departments {
        until_all_sign(cluster, CHAIN).await?;
    }
    let clusters: Vec<_> = departments.iter().chain([&parent]).collect();
    let few = 2 * clusters.len();
    agreed(&clusters, LIMIT, |trusted| {
        trusted.roots.len() == 1 && trusted.keys.len() <= few
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_root_rotation_reaches_three_levels() -> anyhow::Result<()> {
    let one = Options {
        nodes: 1,
        keys: "memory",
        // A minted SVID counts as held until it expires.
        extra: "\n[issuance]\ndefault_x509_svid_ttl = \"10s\"\n",
        ..Options::default()
    };
    let top = Cluster::start(&one)?;
    let middle = department(&top, "payments", one).await?;
    let bottom = department(&middle, "cards", one).await?;
    let all = [&top, &middle, &bottom];
    let before = agreed(&all, LIMIT, |trusted| trusted.roots.len() == 1).await?;
    let sign = || async {
        all_sign(&middle, 2).await?;
        all_sign(&bottom, 3).await
    };
    sign().await?;

    let node = &top.nodes()[0];
    let status = top.status(node)?;
    let old = status["authorities"].as_array().context("authorities")?;
    let old = old.iter().find(|authority| authority["kind"] == "x509");
    let old = old.and_then(|old| old["authority_id"].as_str());
    let old = old.context("an X.509 authority")?;
    let new = top.authority(node, "x509", "prepare", "")?;
    agreed(&all, LIMIT, |trusted| trusted.roots.len() == 2).await?;
    top.authority(node, "x509", "activate", &new)?;
    sign().await?;
    top.authority(node, "x509", "taint", old)?;
    // Downstream clusters renew their CA certificates level by level, and keep signing.
    eventually("all levels sign under the new root", LIMIT, || async {
        let mut left = false;
        for (cluster, chain) in [(&middle, 2), (&bottom, 3)] {
            let node = &cluster.nodes()[0].admin_socket;
            let signed = signing(node, node, chain).await?;
            let [root, _] = signed.context("it signs")?;
            left |= before.roots.contains(&root);
        }
        Ok((!left).then_some(()))
    })
    .await?;
    // Revocation fails while SVIDs of the old authority are in use at any level.
    let revoke = || async { Ok(top.authority(node, "x509", "revoke", old).ok()) };
    eventually("the old authority can be revoked", LIMIT, revoke).await?;
    let after = agreed(&all, LIMIT, |trusted| trusted.roots.len() == 1).await?;
    ensure!(after.roots != before.roots, "the old root is still there");
    sign().await
}
