//! Full disks, on small file systems in memory. Mounting them needs root.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::server::svid::v1::{BatchNewX509svidRequest, NewX509svidParams};
use chancery_client::{credentials, seen};
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, entry_ids, eventually};
use tonic::{Code, Request};

use super::node::{TERMINATE, copy, gone, leader_and_others, stop, write};
use crate::audit;

const SETTINGS: &str = "[storage]\nmin_free_mib = 32\nreserve_mib = 24\n";
const SIZE_MIB: u64 = 224;
const MIB: u64 = 1 << 20;
const KILL: i32 = 9;
/// Well below the ten seconds that a write waits for its node.
const AT_ONCE: Duration = Duration::from_secs(5);

/// A small file system that holds the data directory of a node.
struct Small(PathBuf);

impl Drop for Small {
    fn drop(&mut self) {
        // Lazy unmount: after a failed test the node may still be running.
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

impl Small {
    /// Stops a node, moves its data directory to a small file system, and restarts it.
    async fn under(cluster: &mut Cluster, id: &str) -> anyhow::Result<Self> {
        stop(cluster, id).await?;
        let place = cluster.node(id)?.data_dir.clone();
        let aside = place.with_extension("aside");
        fs::rename(&place, &aside)?;
        fs::create_dir(&place)?;
        let output = Command::new("mount")
            .args([
                "-t",
                "tmpfs",
                "-o",
                &format!("size={SIZE_MIB}m,mode=700"),
                "tmpfs",
            ])
            .arg(&place)
            .output()?;
        ensure!(output.status.success(), "mount (as root?): {output:?}");
        let small = Self(place.clone());
        for file in fs::read_dir(&aside)? {
            let file = file?;
            if file.file_name() != "reserve" {
                copy(&file.path(), &place.join(file.file_name()))?;
            }
        }
        cluster.restart(id, &[])?;
        eventually("the reserve file", LIMIT, || async {
            Ok(place.join("reserve").exists().then_some(()))
        })
        .await?;
        Ok(small)
    }

    fn filler(&self) -> PathBuf {
        self.0.join("filler")
    }

    /// Fills the file system up to `bytes` of free space.
    fn leave(&self, bytes: u64) -> anyhow::Result<()> {
        const TRIES: usize = 20;
        for left in (0..TRIES).rev() {
            let has = fs::metadata(self.filler()).map_or(0, |m| m.len());
            let wanted = (free(&self.0)? + has).saturating_sub(bytes);
            let output = Command::new("fallocate")
                .args(["-l", &wanted.to_string()])
                .arg(self.filler())
                .output()?;
            if output.status.success() && (bytes > 0 || free(&self.0)? == 0) {
                break;
            }
            // The node may have written in the meantime.
            ensure!(left > 0, "fallocate: {output:?}");
        }
        Ok(())
    }

    fn empty(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.filler())?)
    }
}

fn free(path: &Path) -> anyhow::Result<u64> {
    let output = Command::new("stat")
        .args(["-f", "-c", "%a %S"])
        .arg(path)
        .output()?;
    let text = String::from_utf8(output.stdout)?;
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let mut next = || numbers.next().context("stat -f printed no number");
    Ok(next()?? * next()??)
}

/// Waits until a write through `node` is refused for lack of disk space; returns the error.
async fn refused(cluster: &Cluster, node: &Node, name: &str) -> anyhow::Result<String> {
    let mut attempt = 0;
    eventually("a refused write", LIMIT, || {
        attempt += 1;
        let name = format!("{name}/{attempt}");
        async move {
            let error = write(cluster, node, &name).await.err();
            let status = error
                .as_ref()
                .and_then(|e| e.downcast_ref::<tonic::Status>());
            if let Some(status) = status {
                ensure!(status.code() == Code::ResourceExhausted, "{status:?}");
            }
            Ok(status.map(|s| s.message().to_owned()))
        }
    })
    .await
}

async fn accepted(cluster: &Cluster, node: &Node, name: &str) -> anyhow::Result<String> {
    let mut attempt = 0;
    eventually("a write", LIMIT, || {
        attempt += 1;
        let name = format!("{name}/{attempt}");
        async move { write(cluster, node, &name).await.map(Some) }
    })
    .await
}

/// Status code and response of `path` on the port at `address`.
fn http(address: &str, path: &str) -> anyhow::Result<(String, String)> {
    use std::io::{Read as _, Write as _};
    let mut stream = std::net::TcpStream::connect(address)?;
    write!(
        stream,
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    )?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let code = text.split(' ').nth(1).context("no status")?.to_owned();
    Ok((code, text))
}

/// An agent with one entry, so that a node has an SVID to sign.
async fn agent(cluster: &Cluster, node: &Node) -> anyhow::Result<Agent> {
    let token = cluster.token(node).await?;
    let agent = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    cluster
        .create(node, vec![cluster.entry(agent.path(), "/signed")])
        .await?;
    Ok(agent)
}

async fn signs(agent: &Agent, node: &Node) -> anyhow::Result<()> {
    let svids = agent.round(&node.api).await?;
    ensure!(!svids.is_empty(), "nothing was signed");
    Ok(())
}

fn alone() -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        extra: SETTINGS,
        ..Options::default()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_low_on_disk_space_refuses_writes_and_keeps_signing() -> anyhow::Result<()> {
    let mut cluster = alone()?;
    let small = Small::under(&mut cluster, "1").await?;
    let node = cluster.node("1")?.clone();
    let agent = agent(&cluster, &node).await?;
    small.leave(20 * MIB)?;
    let said = refused(&cluster, &node, "/refused").await?;
    for part in [
        "because disk space is low",
        "MiB are free on the disk of",
        "need 32 MiB",
    ] {
        ensure!(said.contains(part), "{part:?} is not in {said}");
    }
    signs(&agent, &node).await?;
    ensure!(
        http(&node.health, "/ready")?.0 == "200",
        "{:?}",
        http(&node.health, "/ready")?
    );
    let (code, text) = http(&node.health, "/ready?for=write")?;
    ensure!(
        code == "500" && text.contains("writes are refused"),
        "{text}"
    );
    let status = cluster.status(&node)?.to_string();
    ensure!(status.contains("node 1 takes no writes"), "{status}");
    let metrics = http(&node.metrics, "/metrics")?.1;
    ensure!(metrics.contains("chancery_disk_short 1"), "{metrics}");
    // The disk is still far from full: the refused writes were not stored.
    ensure!(
        free(&node.data_dir)? > 10 * MIB,
        "{}",
        free(&node.data_dir)?
    );

    small.empty()?;
    accepted(&cluster, &node, "/again").await?;
    ensure!(http(&node.health, "/ready?for=write")?.0 == "200");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_start_on_full_disk_uses_reserve_file() -> anyhow::Result<()> {
    let mut cluster = alone()?;
    let small = Small::under(&mut cluster, "1").await?;
    let node = cluster.node("1")?.clone();
    let agent = agent(&cluster, &node).await?;
    let acknowledged = 51;
    for n in 1..acknowledged {
        write(&cluster, &node, &format!("/before/{n}")).await?;
    }
    small.leave(0)?;
    ensure!(free(&node.data_dir)? == 0, "there is room left");
    // The node detects the full disk at once.
    refused(&cluster, &node, "/full").await?;
    cluster.signal("1", KILL)?;
    gone(node.pid).await?;
    // The node may have deleted old audit events to make room.
    small.leave(0)?;
    let reserve = node.data_dir.join("reserve");
    ensure!(
        reserve.exists() && free(&node.data_dir)? == 0,
        "there is room left"
    );

    cluster.restart("1", &[])?;
    let node = cluster.node("1")?.clone();
    ensure!(!reserve.exists(), "the reserve was not used");
    refused(&cluster, &node, "/refused").await?;
    signs(&agent, &node).await?;
    node.logged("the reserve file was removed").await?;

    small.empty()?;
    accepted(&cluster, &node, "/again").await?;
    eventually("the reserve file", LIMIT, || async {
        Ok(reserve.exists().then_some(()))
    })
    .await?;
    let output = cluster.cli(&node, &["entry", "count"])?;
    let text = chancery_tests::cluster::text(&output);
    ensure!(
        text.contains(&format!("{} registration", acknowledged + 1)),
        "{text}, not {acknowledged} + 1"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_low_on_disk_space_transfers_leadership() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "memory",
        extra: SETTINGS,
        ..Options::default()
    })?;
    let (leader, _) = leader_and_others(&cluster).await?;
    let small = Small::under(&mut cluster, &leader.id).await?;
    let node = cluster.node(&leader.id)?.clone();
    // The restart moved leadership to another node: move it back.
    eventually("its leadership", LIMIT, || async {
        let (now, _) = leader_and_others(&cluster).await?;
        if now.id == node.id {
            return Ok(Some(()));
        }
        cluster.signal(&now.id, 19)?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.signal(&now.id, 18)?;
        Ok(None)
    })
    .await?;
    small.leave(20 * MIB)?;
    eventually("another leader", LIMIT, || async {
        let (now, _) = leader_and_others(&cluster).await?;
        Ok((now.id != node.id).then_some(()))
    })
    .await?;
    // Writes through the node with little space still succeed.
    for (n, node) in cluster.nodes().iter().enumerate() {
        accepted(&cluster, node, &format!("/through/{n}")).await?;
    }
    Ok(())
}

/// Waits until the log of `node` contains `what` this many times.
async fn said(node: &Node, what: &str, times: usize) -> anyhow::Result<()> {
    eventually(what, LIMIT, || async {
        let log = fs::read_to_string(&node.log)?;
        Ok((log.matches(what).count() >= times).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_with_full_disk_pauses_writes_keeps_signing_and_stops_on_sigterm()
-> anyhow::Result<()> {
    const WAITS: &str = "writes wait until space is freed";
    let mut cluster = Cluster::start(&Options {
        extra: SETTINGS,
        ..Options::default()
    })?;
    let (_, others) = leader_and_others(&cluster).await?;
    let (id, other) = (&others[0].id, &others[1]);
    let small = Small::under(&mut cluster, id).await?;
    let node = cluster.node(id)?.clone();
    accepted(&cluster, &node, "/before").await?;
    eventually("its authority", LIMIT, || async {
        Ok((http(&node.health, "/ready")?.0 == "200").then_some(()))
    })
    .await?;
    let agent = agent(&cluster, &node).await?;
    let channel = agent.connect(&node.api).await?;
    let entry = agent.sync(channel.clone()).await?.pop();
    let params = vec![NewX509svidParams {
        entry_id: entry.context("the agent's entry")?.id,
        csr: credentials::generate()?.csr,
    }];
    let sign = async |seen_index| {
        let params = params.clone();
        let request = Request::new(BatchNewX509svidRequest { params });
        SvidClient::new(channel.clone())
            .batch_new_x509svid(seen::with_index(request, seen_index))
            .await
    };

    small.leave(0)?;
    accepted(&cluster, other, "/while-full").await?;
    said(&node, WAITS, 1).await?;
    // It signs for an agent that has seen no more than it has applied. Others must use another node.
    ensure!(sign(1).await?.into_inner().results[0].svid.is_some());
    ensure!(sign(0).await.is_err_and(|e| e.code() == Code::Unavailable));
    let before = entry_ids(other).await?;
    let asked = Instant::now();
    refused(&cluster, &node, "/refused").await?;
    ensure!(
        asked.elapsed() < AT_ONCE,
        "refused after {:?}",
        asked.elapsed()
    );
    ensure!(
        entry_ids(other).await? == before,
        "a refused write was applied"
    );
    small.empty()?;
    accepted(&cluster, &node, "/again").await?;
    said(&node, "the disk has free space again", 1).await?;

    small.leave(0)?;
    accepted(&cluster, other, "/while-full-again").await?;
    said(&node, WAITS, 2).await?;
    cluster.signal(id, TERMINATE)?;
    gone(node.pid).await?;
    let log = fs::read_to_string(&node.log)?;
    ensure!(!log.contains("were still open when the shutdown"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_log_on_a_filling_disk_keeps_its_events_and_leaves_room_to_the_store()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra: &format!("{SETTINGS}[audit]\nreserve_mib = 1\nissuance.max_size_mib = 4\n"),
        ..Options::default()
    })?;
    let small = Small::under(&mut cluster, "1").await?;
    let node = cluster.node("1")?;
    let mint = format!(
        "jwt mint -spiffeID spiffe://example.org/a -audience {}",
        "x".repeat(15_000)
    );
    let mut minted = 0;
    while !node.data_dir.join("audit/issuance").exists()
        || fs::read_dir(node.data_dir.join("audit/issuance"))?.count() < 2
    {
        audit::run(&cluster, node, &mint)?;
        minted += 1;
        ensure!(minted < 150, "the log has no second segment");
    }

    small.leave(35 * MIB)?;
    cluster.condition(node, "audit_disk_low").await?;
    let before = minted;
    while audit::run(&cluster, node, &mint).is_ok() {
        minted += 1;
        ensure!(minted < before + 100, "the reserve is not used up");
    }
    ensure!(minted > before + 40, "the reserve took {}", minted - before);
    cluster.condition(node, "audit_failing").await?;
    let id = write(&cluster, node, "/still").await?;
    ensure!(audit::search(&cluster, node, &format!("-entry {id}"))?.len() == 1);

    small.empty()?;
    cluster.until_well(node).await?;
    ensure!(audit::search(&cluster, node, "-event minted_jwt_svid")?.len() == minted);
    let (is_intact, page) = audit::verify(&node.data_dir, &[])?;
    ensure!(is_intact, "{page}");
    Ok(())
}
