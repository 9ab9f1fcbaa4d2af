//! Tessera's `fsck`, a verifier of tlog-tiles that shares no code with Chancery.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::text;
use chancery_tests::go;

use super::{overwrite, run, segments, start};
use crate::disks::node::{gone, stop, write};

/// Folder of the Go module that names the version of Tessera.
const MODULE: &str = "tests/interop/tessera";
const FSCK: &str = "github.com/transparency-dev/tessera/cmd/fsck";

/// Why `fsck` refuses a segment, if it does. Its exit code does not say that, and a damaged log can
/// make it hang.
fn fsck(program: &Path, segment: &Path) -> anyhow::Result<Option<String>> {
    let checkpoint = std::fs::read_to_string(segment.join("checkpoint"))?;
    let mut command = Command::new("timeout");
    command
        .arg("30")
        .arg(program)
        .args(["-ui=false", "-N=8", "-v=1"]);
    command.arg(format!("-storage_url=file://{}", segment.display()));
    command
        .arg("-origin")
        .arg(checkpoint.lines().next().context("an origin")?);
    let output = command
        .arg("-public_key")
        .arg(segment.join("key"))
        .output()?;
    let printed = text(&output);
    ensure!(output.status.success(), "{printed}");
    let failure = printed.lines().find(|line| line.contains("fsck failed"));
    ensure!(
        failure.is_some() || printed.contains("Successfully fsck'd log"),
        "{printed}"
    );
    Ok(failure.map(str::to_owned))
}

#[tokio::test]
async fn fsck_accepts_every_segment_and_refuses_a_changed_one() -> anyhow::Result<()> {
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("tessera-fsck");
    go::build_package(MODULE, FSCK, &program)?;
    let mut cluster = start(1, "", "")?;
    let node = cluster.nodes()[0].clone();
    let entries = (0..700).map(|number| cluster.entry("/host", &format!("/w{number}")));
    cluster.create(&node, entries.collect()).await?;
    run(
        &cluster,
        &node,
        "x509 mint -spiffeID spiffe://example.org/minted",
    )?;
    run(&cluster, &node, "audit tail")?;
    // One segment is finished after a crash, and one at a stop.
    cluster.signal(&node.id, 9)?;
    gone(node.pid).await?;
    cluster.restart("all", &[])?;
    write(&cluster, &node, "/later").await?;
    stop(&cluster, &node.id).await?;

    let (admin, issuance) = (segments(&node, "admin")?, segments(&node, "issuance")?);
    ensure!(admin.len() == 2 && issuance.len() == 1);
    for segment in admin.iter().chain(&issuance) {
        let failure = fsck(&program, segment)?;
        ensure!(failure.is_none(), "{}: {failure:?}", segment.display());
    }
    overwrite(
        &admin[0].join("tile/entries/001"),
        "unix:uid:1000",
        "unix:uid:1001",
    )?;
    ensure!(fsck(&program, &admin[0])?.is_some());
    Ok(())
}
