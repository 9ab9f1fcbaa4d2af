//! What the status reports about authorities and their keys.

use std::collections::BTreeSet;

use chancery_api::chancery::cluster::v1::StatusRequest;
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_pkcs11_shim::{Call, Control, Rule};
use chancery_tests::cluster::{LIMIT, Ports, eventually, text};
use chancery_tests::steered::Steered;

use super::*;

/// The conditions of a node, each as `name subject: cause`.
pub(crate) async fn conditions(node: &Node) -> anyhow::Result<BTreeSet<String>> {
    let mut client = ClusterClient::new(connect_admin(&node.admin_socket).await?);
    let status = client.status(StatusRequest::default()).await?.into_inner();
    let all = status.conditions.iter();
    Ok(all
        .map(|c| format!("{} {}: {}", c.name, c.subject, c.cause))
        .collect())
}

/// Waits until each of the texts is part of a condition; without texts, until there is none.
pub(crate) async fn until_conditions(node: &Node, texts: &[&str]) -> anyhow::Result<()> {
    eventually(&format!("the conditions {texts:?}"), LIMIT, || async {
        let found = conditions(node).await?;
        let is_found = |text: &&str| found.iter().any(|c| c.contains(text));
        let matches = texts.iter().all(is_found) && found.is_empty() == texts.is_empty();
        ensure!(matches, "{found:#?}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_idle_token_fails_or_hangs_is_reported() -> anyhow::Result<()> {
    let scene = Steered::start(&Options {
        nodes: 1,
        ..Options::default()
    })?;
    let node = &scene.cluster.nodes()[0];
    let absent = Control {
        token_absent: true,
        ..Control::default()
    };
    let hangs = Control {
        rules: vec![Rule::hangs(Call::FindObjectsInit)],
        ..Control::default()
    };
    for (fault, cause) in [(absent, "cannot be reached"), (hangs, "does not answer")] {
        let began = Instant::now();
        scene.steering.set(&fault)?;
        until_conditions(node, &["keys_unusable", "signing_stopped JWT", cause]).await?;
        println!("{cause}: reported after {:?}", began.elapsed());
        scene.steering.set(&Control::default())?;
        until_conditions(node, &[]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_partners_would_learn_a_root_late_is_reported() -> anyhow::Result<()> {
    let ports = Ports::reserve()?;
    let extra = format!(
        "\n[federation.bundle_endpoint]\naddress = \"127.0.0.@NODE@:{}\"\nrefresh_hint = \"9h\"\n[issuance]\nauthority_scope = 'per-node'\n",
        ports.first()
    );
    let mut cluster = Cluster::start(&Options {
        nodes: 3,
        keys: "memory",
        extra: &extra,
        ..Options::default()
    })?;
    let node = cluster.nodes()[0].clone();
    let late = "partners_learn_late";
    cluster.add(&[])?;
    let prepared = cluster.json(&node, &["localauthority", "x509", "prepare"])?;
    let id = prepared["prepared_authority"]["authority_id"]
        .as_str()
        .context("no authority")?;
    cluster.authority(&node, "x509", "activate", id)?;
    let rotated = format!("{late} node {}:", node.id);
    until_conditions(
        &node,
        &[
            &format!("{late} refresh_hint"),
            &rotated,
            "root_waits_for_partners",
        ],
    )
    .await?;
    let found = conditions(&node).await?;
    let count = found.iter().filter(|c| c.starts_with(late)).count();
    ensure!(count == 2, "another member is reported: {found:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn taint_and_revoke_authorities_of_a_removed_node_succeed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: "\n[issuance]\nauthority_scope = 'per-node'\n",
        ..Options::default()
    })?;
    let removed = cluster.add(&[])?;
    let node = &cluster.nodes()[0];
    let of_removed = |kind: &str, status: &str| -> anyhow::Result<Option<String>> {
        let all = cluster.status(node)?;
        let mut all = all["authorities"].as_array().context("authorities")?.iter();
        let found =
            all.find(|a| a["node_id"] == *removed && a["kind"] == kind && a["status"] == status);
        Ok(found.and_then(|a| a["authority_id"].as_str().map(str::to_owned)))
    };
    for kind in KINDS {
        eventually("it signs", LIMIT, || async { of_removed(kind, "active") }).await?;
    }
    // Without holders, they would leave the bundle by themselves.
    for mint in ["x509 mint -ttl 1h", "jwt mint -audience db -ttl 1h"] {
        let line = format!("{mint} -spiffeID spiffe://example.org/web");
        cluster.json(cluster.node(&removed)?, &Vec::from_iter(line.split(' ')))?;
    }
    let output = cluster.cli(node, &["cluster", "remove", &removed])?;
    ensure!(output.status.success(), "{}", text(&output));
    for kind in KINDS {
        let id = eventually("it is old", LIMIT, || async { of_removed(kind, "old") }).await?;
        let shown = cluster.json(node, &["localauthority", kind, "show"])?;
        ensure!(shown["old"]["authority_id"] == *id, "{shown}");
        cluster.authority(node, kind, "taint", &id)?;
        let revoke = [
            "localauthority",
            kind,
            "revoke",
            "-authorityID",
            &id,
            "-force",
        ];
        cluster.json(node, &revoke)?;
    }
    let left = bundle(node).await?;
    ensure!((left.x509_authorities.len(), left.jwt_authorities.len()) == (1, 1));
    Ok(())
}
