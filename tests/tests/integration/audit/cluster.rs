//! The logs of several nodes: merged, resumed, and verified against each other.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Options, bin_dir, eventually, text};
use chancery_tests::nested::department;
use serde_json::Value;

use super::{LIMIT, call, directory, lines, overwrite, run, search, segments, start, verify};
use crate::disks::node::{copy, gone, leader_and_others, stop, write};

const SNAPSHOTS: &str = "\n[raft]\nsnapshot_after_entries = 100\nentries_kept_after_snapshot = 0\n";

fn created(events: &[Value]) -> Vec<&str> {
    let entries = events.iter().filter(|event| event["object"] == "entry");
    entries.filter_map(|event| event["name"].as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_while_a_node_is_killed_and_gets_a_snapshot_has_each_change_once()
-> anyhow::Result<()> {
    let mut cluster = start(3, "", SNAPSHOTS)?;
    let (leader, others) = leader_and_others(&cluster).await?;
    let (away, other) = (&others[0], &others[1]);
    let export = format!(
        "audit export -cursor {}",
        cluster.dir().join("cursor").display()
    );
    let mut ids = vec![write(&cluster, away, "/first").await?];
    let mut events = lines(&run(&cluster, other, &export)?)?;

    cluster.signal(&away.id, 9)?;
    gone(away.pid).await?;
    for number in 0..250 {
        ids.push(write(&cluster, &leader, &format!("/w{number}")).await?);
    }
    let partial = call(&cluster, other, &export)?;
    let named = format!("node {} did not answer", away.id);
    ensure!(partial.status.code() == Some(1) && text(&partial).contains(&named));
    events.extend(lines(std::str::from_utf8(&partial.stdout)?)?);

    cluster.restart(&away.id, &[])?;
    ids.push(write(&cluster, away, "/last").await?);
    events.extend(lines(&run(&cluster, away, &export)?)?);
    ensure!(created(&events) == ids, "{:?}", created(&events));
    let gap = events
        .iter()
        .find(|event| event["event"] == "changes_missed");
    let gap = gap.context("no gap is recorded")?;
    ensure!(gap["source"]["node"] == away.id.parse::<u64>()?, "{gap}");
    ensure!(created(&search(&cluster, &leader, "-log admin")?) == ids);

    // Each node has the change itself.
    for node in cluster.nodes() {
        let dir = directory(node);
        let own = search(
            &cluster,
            node,
            &format!("-entry {} -dir {}", ids[0], dir.display()),
        )?;
        ensure!(own.len() == 1 && own[0]["method"].is_string(), "{own:?}");
    }
    // Until its first checkpoint, a node counts as missing.
    let signed = || async {
        Ok(Some(verify(cluster.dir(), &[])?)
            .filter(|(_, page)| !page.contains("its signed logs are missing")))
    };
    let (is_intact, page) = eventually("a checkpoint of each node", LIMIT, signed).await?;
    ensure!(
        is_intact && page.contains("did not record log entries"),
        "{page}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_copy_with_kept_checkpoints_names_what_was_changed() -> anyhow::Result<()> {
    let mut cluster = start(3, "", "")?;
    let node = cluster.nodes()[0].clone();
    // The node's whole directory as it was before the entry, to set the log back to.
    stop(&cluster, &node.id).await?;
    let earlier = cluster.dir().join("earlier");
    copy(&directory(&node), &earlier)?;
    cluster.restart(&node.id, &[])?;
    write(&cluster, &node, "/payments").await?;
    let newest = segments(&node, "admin")?.pop().context("a segment")?;
    let name = newest.file_name().context("a name")?.to_string_lossy();
    let kept = eventually("a checkpoint in the Raft log", LIMIT, || async {
        let notes = run(&cluster, &cluster.nodes()[1], "audit checkpoints")?;
        Ok(notes
            .contains(&format!("node-{}/admin/{name}", node.id))
            .then_some(notes))
    });
    let kept_file = cluster.dir().join("kept.txt");
    std::fs::write(&kept_file, kept.await?)?;
    let with_kept = ["-checkpoints", kept_file.to_str().context("a path")?];

    let copies = tempfile::tempdir()?;
    for node in cluster.nodes() {
        stop(&cluster, &node.id).await?;
        copy(&directory(node), &copies.path().join(&node.id))?;
    }
    let expect = |is_intact: bool, flags: &[&str], part: &str| {
        let (succeeded, page) = verify(copies.path(), flags)?;
        ensure!(
            succeeded == is_intact && page.contains(part),
            "{part}: {page}"
        );
        Ok(())
    };
    expect(true, &with_kept, "OK: ")?;

    let own = copies.path().join(&node.id);
    let bundles = own.join("admin").join(&*name).join("tile/entries/000.p");
    let bundle = std::fs::read_dir(bundles)?
        .next()
        .context("a bundle")??
        .path();
    overwrite(&bundle, "/payments", "/harmless")?;
    expect(false, &[], " was changed")?;

    std::fs::remove_dir_all(&own)?;
    expect(false, &[], &format!("node {} of cluster ", node.id))?;
    expect(true, &["-partial"], "its logs are missing")?;
    copy(&earlier, &own)?;
    expect(true, &[], "copied earlier, or shortened")?;
    expect(false, &with_kept, &format!("segment {name} is missing"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoints_of_a_department_reach_its_parent_and_then_both_are_idle() -> anyhow::Result<()>
{
    let parent = start(1, "", "")?;
    let options = Options {
        nodes: 1,
        keys: "disk",
        ..Options::default()
    };
    let child = department(&parent, "payments", options).await?;
    let (above, below) = (&parent.nodes()[0], &child.nodes()[0]);
    let kept = eventually("the department's checkpoint", LIMIT, || async {
        let events = run(&parent, above, "audit export -log checkpoints")?;
        Ok(events
            .contains("\"downstream\":\"spiffe://")
            .then_some(events))
    });
    let file = parent.dir().join("kept.jsonl");
    std::fs::write(&file, kept.await?)?;
    let flags = [
        "-output",
        "json",
        "-checkpoints",
        file.to_str().context("a path")?,
    ];
    let (is_intact, report) = verify(&directory(below), &flags)?;
    let admin = &serde_json::from_str::<Value>(&report)?["logs"][0];
    ensure!(
        is_intact && admin["unconfirmed"].as_u64() < admin["events"].as_u64(),
        "{report}"
    );
    ensure!(run(&parent, above, "audit checkpoints -downstream")?.contains("/node-1/admin/"));

    // When every event is signed and each checkpoint is in the Raft log, nothing is left to write.
    let is_settled = |log: &Value| {
        log["unsigned"] == 0 && (log["unconfirmed"] == 0 || log["log"] == "checkpoints")
    };
    eventually("an idle audit log", LIMIT, || async {
        let report: Value =
            serde_json::from_str(&verify(&directory(below), &["-output", "json"])?.1)?;
        Ok(report["logs"]
            .as_array()
            .context("logs")?
            .iter()
            .all(is_settled)
            .then_some(()))
    })
    .await?;
    let own = run(&child, below, "audit checkpoints")?;
    ensure!(
        !own.contains("/checkpoints/"),
        "they would cause each other: {own}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tail_follow_continues_after_a_restart_of_the_server() -> anyhow::Result<()> {
    let mut cluster = start(1, "", "")?;
    let node = cluster.nodes()[0].clone();
    let before = write(&cluster, &node, "/before").await?;
    let mut command = Command::new(bin_dir()?.join("chancery"));
    // The node's own events may follow that of the entry.
    command.args("audit tail -follow -limit 100 -log admin -socketPath".split(' '));
    let mut tail = command
        .arg(&node.admin_socket)
        .stdout(Stdio::piped())
        .spawn()?;
    let printed = BufReader::new(tail.stdout.take().context("a pipe")?);
    let (sender, mut entries) = tokio::sync::mpsc::channel(8);
    std::thread::spawn(move || {
        let mut lines = printed.lines().map_while(Result::ok);
        lines.try_for_each(|line| match line.contains("\"object\":\"entry\"") {
            true => sender.blocking_send(line),
            false => Ok(()),
        })
    });
    let follow = async {
        ensure!(entries.recv().await.context("an event")?.contains(&before));
        cluster.restart(&node.id, &[])?;
        let after = write(&cluster, &node, "/after").await?;
        ensure!(entries.recv().await.context("an event")?.contains(&after));
        Ok(())
    };
    let followed = tokio::time::timeout(LIMIT, follow).await;
    tail.kill()?;
    tail.wait()?;
    followed.with_context(|| format!("tail printed no entry\n{}", cluster.logs()))?
}
