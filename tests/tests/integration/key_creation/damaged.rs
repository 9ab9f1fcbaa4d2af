//! An interrupted call leaves a key pair in the token that never becomes usable.

use std::fs;
use std::path::PathBuf;

use chancery_pkcs11_shim::{Call, When};

use super::*;

/// SoftHSM's files. Each object has its own.
fn objects(bench: &Bench) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for token in fs::read_dir(bench.dir.path().join("tokens"))? {
        for file in fs::read_dir(token?.path())? {
            found.insert(file?.path());
        }
    }
    Ok(found)
}

fn new_public_object(bench: &Bench, before: &BTreeSet<PathBuf>) -> anyhow::Result<PathBuf> {
    // Only the public object has its label in clear text.
    let is_public = |path: &&PathBuf| {
        fs::read(path).is_ok_and(|bytes| bytes.windows(9).any(|text| text == b"chancery/"))
    };
    let found = objects(bench)?.difference(before).find(is_public).cloned();
    found.context("no new public object")
}

/// A running node whose token has failed since it stored the first key, and that key's public object.
async fn with_interrupted_key() -> anyhow::Result<(Bench, PathBuf)> {
    let mut bench = Bench::new(1, RIGHT)?;
    let before = objects(&bench)?;
    let generates = Rule {
        when: When::After,
        ..Rule::fails(Call::GenerateKeyPair, "CKR_FUNCTION_FAILED")
    };
    // The key must be clearly younger than the process.
    let slow_login = Rule {
        wait_ms: 3_000,
        hang: false,
        ..Rule::hangs(Call::Login).times(1)
    };
    let finds = Rule::fails(Call::FindObjectsInit, "CKR_FUNCTION_FAILED");
    set_rules(
        &bench,
        0,
        vec![slow_login, generates, finds.since(Call::GenerateKeyPair)],
    )?;
    bench.start(0)?;
    let failed = eventually("a failed search", LIMIT, || async {
        let log = bench.nodes[0].log()?;
        Ok(log.contains("C_FindObjectsInit failed").then_some(()))
    });
    failed.await.with_context(|| bench.logs())?;
    let public = new_public_object(&bench, &before)?;
    Ok((bench, public))
}

/// Ends the token's failure, and waits until the node signs.
async fn recover(bench: &Bench) -> anyhow::Result<Keys> {
    set_rules(bench, 0, Vec::new())?;
    sign(bench, &[0]).await.with_context(|| bench.logs())?;
    let log = bench.nodes[0].log()?;
    ensure!(log.contains("abandoned an unusable key"), "{log}");
    Keys::of(bench, 0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_creation_half_of_a_key_is_replaced_without_restart() -> anyhow::Result<()> {
    let (bench, public) = with_interrupted_key().await?;
    fs::remove_file(public)?;
    let keys = recover(&bench).await?;
    ensure!(keys.all() == KINDS.len(), "{keys:?}");
    let events = text(&bench.cli(0, &["audit", "search", "-event", "key_destroyed"])?);
    ensure!(events.contains("chancery/"), "{events}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_creation_key_that_is_stored_twice_is_replaced() -> anyhow::Result<()> {
    let (mut bench, public) = with_interrupted_key().await?;
    // SoftHSM looks for new files at its start.
    bench.nodes[0].kill();
    let objects = objects(&bench)?.into_iter();
    let of_key =
        |path: &PathBuf| path.extension() == public.extension() && !path.ends_with("token.object");
    for object in objects.filter(of_key) {
        fs::copy(&object, object.with_extension("copy.object"))?;
    }
    set_rules(&bench, 0, Vec::new())?;
    bench.start(0)?;
    let keys = recover(&bench).await?;
    ensure!(
        keys.of.len() == KINDS.len() && keys.orphans == 1,
        "{keys:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_creation_half_of_a_key_is_abandoned_after_restart() -> anyhow::Result<()> {
    let mut bench = cluster("").await?;
    sign(&bench, &[0, 1, 2]).await?;
    let before = objects(&bench)?;
    let dies = Rule::kills(Call::GenerateKeyPair, When::After);
    set_rules(&bench, 0, vec![dies])?;
    let order = bench.spawn(0, &["localauthority", "x509", "prepare"])?;
    until_killed(&mut bench, 0).await?;
    order.wait_with_output()?;
    set_rules(&bench, 0, Vec::new())?;
    fs::remove_file(new_public_object(&bench, &before)?)?;

    bench.start(0)?;
    bench.until_open(0, LIMIT).await?;
    let cancelled = eventually("a cancelled key", LIMIT, || async {
        let keys = Keys::of(&bench, 0).await?;
        Ok((keys.in_progress + keys.orphans == 0).then_some(()))
    });
    cancelled.await.with_context(|| bench.logs())?;
    prepare(&bench, 0, "x509").await.map(drop)
}
