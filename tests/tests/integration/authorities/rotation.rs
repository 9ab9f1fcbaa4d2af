//! Automatic rotation of authorities, and removal of expired ones from the bundle.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, Options, eventually, pace};
use chancery_tests::documents::signing;

use super::{bundle, show};

pub(crate) const KILL: i32 = 9;
pub(crate) const LIMIT: Duration = Duration::from_secs(600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authorities_automatic_rotation_survives_loss_of_leader() -> anyhow::Result<()> {
    rotate("\n[issuance]\nca_ttl = \"30s\"\n", 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authorities_automatic_rotation_with_intermediates_survives_loss_of_leader()
-> anyhow::Result<()> {
    rotate(
        "\n[issuance]\nmode = \"intermediate\"\nca_ttl = \"60s\"\n",
        2,
    )
    .await
}

async fn rotate(extra: &str, certificates: usize) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        extra,
        ..Options::default()
    })?;
    let mut seen = [BTreeSet::new(), BTreeSet::new()];
    let mut minted = 0;
    let mut dead: Option<String> = None;
    let deadline = std::time::Instant::now() + LIMIT;
    // Two rotations of each kind: the first with all nodes, the second without the former leader.
    while seen.iter().any(|ids| ids.len() < 3) {
        ensure!(
            std::time::Instant::now() < deadline,
            "no rotation: {seen:?}"
        );
        let here: Vec<_> = cluster
            .nodes()
            .iter()
            .filter(|n| Some(&n.id) != dead.as_ref())
            .cloned()
            .collect();
        for (at, node) in here.iter().enumerate() {
            let verifier = &here[(at + 1) % here.len()];
            let Some(ids) =
                signing(&node.admin_socket, &verifier.admin_socket, certificates).await?
            else {
                continue;
            };
            minted += 1;
            pace().await;
            for (seen, id) in seen.iter_mut().zip(ids) {
                seen.insert(id);
            }
        }
        if dead.is_none() && seen.iter().all(|ids| ids.len() == 2) {
            let leader = cluster.leader(&here[0]).await?;
            cluster.signal(&leader, KILL)?;
            dead = Some(leader);
        }
    }
    // The killed node restarts and signs with the authorities that were created in the meantime.
    let dead = dead.context("no node was killed")?;
    cluster.restart(&dead, &[])?;
    let node = cluster.node(&dead)?.clone();
    eventually("an SVID from the restarted node", LIMIT, || async {
        signing(&node.admin_socket, &node.admin_socket, certificates).await
    })
    .await?;
    // Nothing is pruned for a day; each rotation has created one authority of each kind.
    let published = bundle(&node).await?;
    for (seen, published) in seen.iter().zip([
        published.x509_authorities.len(),
        published.jwt_authorities.len(),
    ]) {
        ensure!(
            published <= seen.len() + 3,
            "{published} after {} signed",
            seen.len()
        );
    }
    println!("SVIDs minted and verified over two rotations: {minted}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authority_one_day_after_expiry_is_removed_from_bundle() -> anyhow::Result<()> {
    let clocks = tempfile::tempdir()?;
    let path = clocks.path().display().to_string();
    let cluster = Cluster::start(&Options {
        env: &[("CHANCERY_FAULT_CLOCK_DIR", &path)],
        extra: "\n[issuance]\nca_ttl = \"24h\"\n",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let first = show(node).await?[0].clone().context("an authority")?;
    // Rename the file into place, so that no process reads a partial number.
    let ahead = |hours: i64| -> anyhow::Result<()> {
        let new = clocks.path().join("new");
        std::fs::write(&new, (hours * 3_600_000).to_string())?;
        Ok(std::fs::rename(new, clocks.path().join("skipped"))?)
    };
    let state = || async {
        let bundle = bundle(node).await?;
        let [active, ..] = show(node).await?;
        let sizes = [bundle.x509_authorities.len(), bundle.jwt_authorities.len()];
        anyhow::Ok((active, sizes))
    };
    ahead(30)?;
    eventually("a new authority beside the expired one", LIMIT, || async {
        let (active, sizes) = state().await?;
        Ok((active.as_ref() != Some(&first) && sizes == [2, 2]).then_some(()))
    })
    .await?;
    // An authority that expired without a successor stays until a day after that was noticed.
    ahead(55)?;
    eventually("the removal of the expired authority", LIMIT, || async {
        let names = bundle(node).await?.x509_authorities;
        let [active, prepared, old] = show(node).await?;
        let gone = [active, prepared, old]
            .iter()
            .flatten()
            .all(|id| *id != first);
        Ok((gone && !names.is_empty() && names.len() <= 2).then_some(()))
    })
    .await?;
    Ok(())
}
