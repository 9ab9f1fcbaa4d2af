//! A leader with a stalled disk loses leadership; one with a slow disk keeps it.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, count, eventually, long};

use super::node::{leader_and_others, order, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_stalled_disk_is_replaced_then_follows() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        env: &[("CHANCERY_FAULT_POINTS", "1")],
        ..Options::default()
    })?;
    let mut times = Vec::new();
    for round in 0..count(2, 30) {
        let (leader, others) = leader_and_others(&cluster).await?;
        let hold = order(&leader, "append.before", "hold")?;
        let stalled = Instant::now();
        // The node detects the stall at the next write. The other two may still acknowledge one.
        let _ = write(&cluster, &others[0], &format!("/stalled/{round}")).await;
        eventually("another leader", LIMIT, || async {
            let status = cluster.status(&others[0])?;
            let now = status["leader"].as_str().context("no leader")?.to_owned();
            Ok((now != leader.id).then_some(()))
        })
        .await?;
        let mut attempt = 0;
        eventually("an acknowledged write", LIMIT, || {
            attempt += 1;
            let (cluster, node) = (&cluster, &others[attempt % 2]);
            let name = format!("/moved/{round}/{attempt}");
            async move { write(cluster, node, &name).await.map(Some) }
        })
        .await?;
        times.push(stalled.elapsed());
        // The stalled node is no candidate: only the other two can lead.
        let until = Instant::now() + Duration::from_secs(1);
        while Instant::now() < until {
            let status = cluster.status(&others[0])?;
            ensure!(
                status["leader"] != leader.id.as_str(),
                "the stalled node leads"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        std::fs::remove_file(hold)?;
        eventually("the node follows", LIMIT, || async {
            let of = |node| -> anyhow::Result<_> {
                let status = cluster.status(node)?;
                let own = status["members"].as_array().into_iter().flatten();
                let own = own
                    .filter(|m| m["id"] == status["node_id"])
                    .map(|m| m["applied_index"].clone());
                Ok((status["leader"].clone(), own.collect::<Vec<_>>()))
            };
            Ok((of(&leader)? == of(&others[0])?).then_some(()))
        })
        .await?;
        write(&cluster, &leader, &format!("/back/{round}")).await?;
    }
    times.sort();
    println!(
        "stalled leaders: {}; from the stall to a write under another leader: median {:?}, worst {:?}",
        times.len(),
        times[times.len() / 2],
        times[times.len() - 1]
    );
    ensure!(
        !long() || times[times.len() - 1] < Duration::from_secs(15),
        "{times:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_slow_disk_keeps_leadership() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        env: &[("CHANCERY_FAULT_POINTS", "1")],
        ..Options::default()
    })?;
    let changes = |node: &Node| node.metric(|one| one == "chancery_leader_changes_total");
    // On a busy machine another election may happen for other reasons, but not in every round.
    for round in 0..5 {
        let (leader, others) = leader_and_others(&cluster).await?;
        let before = changes(&others[0])?;
        // Applying waits for the store, as it does behind a synced write.
        let hold = order(&leader, "apply.before", "hold")?;
        let name = format!("/slow/{round}");
        let (written, freed) = tokio::join!(write(&cluster, &leader, &name), async {
            // Twice the longest time after which the others elect another one.
            tokio::time::sleep(Duration::from_millis(800)).await;
            std::fs::remove_file(hold)
        });
        freed?;
        if written.is_ok() && changes(&others[0])? == before {
            return Ok(());
        }
    }
    anyhow::bail!("the leader lost leadership in every round")
}
