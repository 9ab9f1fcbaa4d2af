//! Crashes, and files that cannot be written.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, Node, entry_ids, eventually, text};
use chancery_tests::faults::tracer::Tracer;

use super::{LIMIT, call, directory, run, search, segments, start, verify};
use crate::disks::node::{gone, order, stop, write};

const MINT: &str = "jwt mint -spiffeID spiffe://example.org/minted -audience db";

/// Keeps a log without segments from being created. Removing the returned file ends that.
fn block(node: &Node, log: &str) -> anyhow::Result<PathBuf> {
    let path = directory(node).join(log);
    fs::write(&path, "")?;
    Ok(path)
}

/// Waits for the admin log's segment, and returns the file with its first events.
async fn first_admin_file(node: &Node) -> anyhow::Result<PathBuf> {
    let segment = eventually("a segment", LIMIT, || async {
        Ok(segments(node, "admin")?
            .pop()
            .filter(|path| !path.ends_with("new")))
    });
    Ok(segment.await?.join("tile/entries/000"))
}

/// The only node.
fn only(cluster: &Cluster) -> Node {
    cluster.nodes()[0].clone()
}

#[tokio::test]
async fn crash_around_apply_records_the_change_once() -> anyhow::Result<()> {
    let mut cluster = start(1, "", "")?;
    for point in ["apply.before", "apply.after"] {
        let node = only(&cluster);
        let crash = order(&node, point, "")?;
        write(&cluster, &node, &format!("/{point}/acknowledged")).await?;
        let hits: u64 =
            fs::read_to_string(crash.with_file_name(format!("hit.{point}")))?.parse()?;
        // Background work may pass the point too, so any of the next writes can be the last.
        fs::write(&crash, format!("crash {}", hits + 10))?;
        for number in 0..10 {
            if write(&cluster, &node, &format!("/{point}/{number}"))
                .await
                .is_err()
            {
                break;
            }
        }
        gone(node.pid).await?;
        fs::remove_file(crash)?;
        cluster.restart("all", &[("CHANCERY_FAULT_POINTS", "1")])?;
    }
    let node = only(&cluster);
    let stored = entry_ids(&node).await?;
    let events = search(&cluster, &node, "-spiffeIDPrefix spiffe://example.org")?;
    let mut recorded: Vec<_> = events
        .iter()
        .filter_map(|event| event["entry"].as_str())
        .collect();
    recorded.sort_unstable();
    ensure!(
        stored.len() > 2 && stored.iter().eq(&recorded),
        "{stored:?} {recorded:?}"
    );
    // The merge would hide a change that the files have twice.
    let mut stored_events = 0;
    for segment in segments(&node, "admin")? {
        let last = segment.join("tile/entries/000");
        let partial = || fs::read_dir(last.with_extension("p")).ok()?.next()?.ok();
        let bytes = fs::read(
            partial()
                .filter(|_| !last.exists())
                .map_or(last.clone(), |file| file.path()),
        )?;
        stored_events += String::from_utf8_lossy(&bytes)
            .matches("\"object\":\"entry\"")
            .count();
    }
    ensure!(stored_events == stored.len());
    let (is_intact, page) = verify(&directory(&node), &[])?;
    ensure!(is_intact, "{page}");
    Ok(())
}

#[tokio::test]
async fn on_failure_continue_counts_lost_events_and_records_the_gap_after_a_restart()
-> anyhow::Result<()> {
    let mut cluster = start(1, "", "\n[audit]\non_failure = \"continue\"\n")?;
    let node = only(&cluster);
    let blocker = block(&node, "issuance")?;
    for _ in 0..3 {
        run(&cluster, &node, MINT)?;
    }
    let condition = cluster.condition(&node, "audit_failing").await?;
    ensure!(
        condition.to_string().contains("3 events are lost"),
        "{condition}"
    );
    let is_lost =
        |name: &str| name.starts_with("chancery_audit_events_total") && name.contains("lost");
    ensure!(node.metric(is_lost)? == 3.0 && cluster.status(&node)?["ready"] == true);

    stop(&cluster, &node.id).await?;
    fs::remove_file(blocker)?;
    cluster.restart("all", &[])?;
    run(&cluster, &node, MINT)?;
    let events = search(&cluster, &node, "-log issuance")?;
    ensure!(
        events.len() == 2 && events[0]["event"] == "events_lost" && events[0]["count"] == 3,
        "{events:?}"
    );
    cluster.until_well(&node).await?;
    let (is_intact, page) = verify(&directory(&node), &[])?;
    ensure!(
        is_intact && page.contains("could not write 3 events"),
        "{page}"
    );
    Ok(())
}

#[tokio::test]
async fn issuance_log_that_cannot_be_written_stops_only_svids_of_workloads() -> anyhow::Result<()> {
    let cluster = start(1, "", "")?;
    let node = only(&cluster);
    let blocker = block(&node, "issuance")?;
    for _ in 0..2 {
        let output = call(&cluster, &node, MINT)?;
        let is_refused = output.stdout.is_empty() && text(&output).contains("Unavailable");
        ensure!(is_refused && !output.status.success(), "{}", text(&output));
    }
    write(&cluster, &node, "/meanwhile").await?;
    let token = cluster.token(&node).await?;
    Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    let condition = cluster.condition(&node, "audit_failing").await?.to_string();
    ensure!(
        condition.contains("issues no SVIDs to workloads; 1 events are lost"),
        "{condition}"
    );
    ensure!(cluster.status(&node)?["ready"] == true);

    fs::remove_file(blocker)?;
    cluster.until_well(&node).await?;
    run(&cluster, &node, MINT)?;
    Ok(())
}

#[tokio::test]
async fn changes_while_the_admin_log_is_unusable_are_recorded_later() -> anyhow::Result<()> {
    let mut cluster = start(1, "", "")?;
    let node = only(&cluster);
    stop(&cluster, &node.id).await?;
    let (admin, aside) = (directory(&node).join("admin"), cluster.dir().join("aside"));
    fs::rename(&admin, &aside)?;
    let blocker = block(&node, "admin")?;
    cluster.restart("all", &[])?;
    let id = write(&cluster, &node, "/meanwhile").await?;
    cluster.condition(&node, "audit_failing").await?;
    // The journal outlasts the process.
    stop(&cluster, &node.id).await?;
    fs::remove_file(blocker)?;
    fs::rename(&aside, &admin)?;
    cluster.restart("all", &[])?;
    ensure!(search(&cluster, &node, &format!("-entry {id}"))?.len() == 1);
    cluster.until_well(&node).await?;

    fs::remove_dir_all(&admin)?;
    write(&cluster, &node, "/unnoticed").await?;
    cluster.condition(&node, "audit_damaged").await?;
    let id = write(&cluster, &node, "/afterwards").await?;
    eventually("a new segment", LIMIT, || async {
        Ok(search(&cluster, &node, &format!("-entry {id}"))?.pop())
    })
    .await?;
    let (is_intact, page) = verify(&directory(&node), &[])?;
    ensure!(
        !is_intact && page.contains("retention did not delete it"),
        "{page}"
    );
    Ok(())
}

#[tokio::test]
async fn issuance_past_its_retention_evicts_no_change() -> anyhow::Result<()> {
    let cluster = start(1, "", "\n[audit.issuance]\nmax_size_mib = 1\n")?;
    let node = only(&cluster);
    let id = write(&cluster, &node, "/allowed").await?;
    let large = format!("{MINT}{}", "x".repeat(15_000));
    let deleted = eventually("retention", LIMIT, || async {
        for _ in 0..10 {
            run(&cluster, &node, &large)?;
        }
        Ok(search(&cluster, &node, "-event segments_deleted")?.pop())
    });
    ensure!(deleted.await?["source"]["log"] == "issuance");
    ensure!(search(&cluster, &node, &format!("-entry {id}"))?.len() == 1);
    let early = call(&cluster, &node, "audit search -event none -since 1h")?;
    ensure!(
        text(&early).contains("issuance log: events before "),
        "{}",
        text(&early)
    );
    stop(&cluster, &node.id).await?;
    let (is_intact, page) = verify(&directory(&node), &[])?;
    ensure!(is_intact, "{page}");
    Ok(())
}

#[tokio::test]
async fn status_write_hangs_without_a_caller_reports_audit_failing() -> anyhow::Result<()> {
    let cluster = start(3, "", "")?;
    let [asked, _, hanging] = cluster.nodes() else {
        anyhow::bail!("three nodes")
    };
    let files = [first_admin_file(hanging).await?];
    let tracer = Tracer::hang_writes(&hanging.pid.to_string(), cluster.dir(), &files).await?;
    write(&cluster, asked, "/elsewhere").await?;
    let condition = cluster.condition(asked, "audit_failing").await?;
    ensure!(condition["node_ids"][0] == *hanging.id, "{condition}");
    tracer.detach()?;
    cluster.until_well(asked).await
}

/// A change that waited behind the sync would reach no write, so a hanging disk would not be noticed.
#[tokio::test]
async fn change_while_a_sync_hangs_is_written() -> anyhow::Result<()> {
    let cluster = start(1, "", "")?;
    let node = only(&cluster);
    let file = first_admin_file(&node).await?;
    let hang = [
        "-e",
        "trace=fsync,fdatasync",
        "-e",
        "inject=fsync,fdatasync:delay_enter=600s",
        "-P",
        file.to_str().context("a path that is not UTF-8")?,
    ];
    let tracer = Tracer::attach_to(&node.pid.to_string(), cluster.dir(), &hang).await?;
    write(&cluster, &node, "/first").await?;
    cluster
        .condition(&node, "audit_checkpoints_failing")
        .await?;
    let id = write(&cluster, &node, "/second").await?;
    eventually("the event of the second change", LIMIT, || async {
        let events = fs::read(&file)?;
        Ok(String::from_utf8_lossy(&events).contains(&id).then_some(()))
    })
    .await?;
    tracer.detach()?;
    cluster.until_well(&node).await
}
