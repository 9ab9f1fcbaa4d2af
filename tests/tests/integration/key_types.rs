//! Authorities with every configurable key type, in every backend, and the change from one type to
//! another. The key types of workloads and intermediates; those steps are in `key_types.sh`.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use chancery_identity::key::{KeyKind, PublicKey};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually, long, text};
use chancery_tests::documents::{bundle, signing};

/// Key types of a node's root and JWT authority, taken from SVIDs that verify with the bundle. The
/// X.509-SVID must have a chain of `certificates`.
async fn kinds(node: &Node, certificates: usize) -> anyhow::Result<[KeyKind; 2]> {
    let socket = &node.admin_socket;
    let [root, kid] = eventually("SVIDs that verify", LIMIT, || {
        signing(socket, socket, certificates)
    })
    .await?;
    let trusted = bundle(socket).await?;
    let keys: BTreeMap<_, _> = trusted
        .jwt_authorities
        .into_iter()
        .map(|key| (key.key_id, key.public_key))
        .collect();
    let jwt = PublicKey::from_spki_der(&keys[&kid])?.kind();
    let der = hex::decode(root)?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der)?;
    let root = PublicKey::from_spki_der(certificate.public_key().raw)?.kind();
    Ok([root, jwt])
}

fn kind(name: &str) -> KeyKind {
    match name {
        "ec-p384" => KeyKind::EcP384,
        "rsa-2048" => KeyKind::Rsa { bits: 2048 },
        "rsa-4096" => KeyKind::Rsa { bits: 4096 },
        _ => KeyKind::EcP256,
    }
}

#[test]
fn workload_key_type_changed_applies_to_all_svids_after_restart() -> anyhow::Result<()> {
    crate::scenario::run("key_types.sh", "workloads")
}

#[test]
fn intermediate_key_type_p384_gives_department_a_p384_chain() -> anyhow::Result<()> {
    crate::scenario::run("key_types.sh", "intermediates")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_key_type_each_backend_creates_matching_keys() -> anyhow::Result<()> {
    let mut cases = vec![
        ("softhsm", "ec-p384"),
        ("softhsm", "rsa-2048"),
        ("disk", "ec-p384"),
        ("memory", "rsa-2048"),
    ];
    if long() {
        cases.extend([
            ("softhsm", "rsa-4096"),
            ("disk", "rsa-2048"),
            ("disk", "rsa-4096"),
            ("memory", "ec-p384"),
            ("memory", "rsa-4096"),
        ]);
    }
    for (keys, name) in cases {
        let cluster = Cluster::start(&Options {
            nodes: 1,
            keys,
            extra: &format!("\n[issuance]\nca_key_type = \"{name}\"\n"),
            ..Options::default()
        })
        .with_context(|| format!("{keys}, {name}"))?;
        let node = &cluster.nodes()[0];
        let signed = kinds(node, 1).await?;
        ensure!(signed == [kind(name); 2], "{keys}, {name}: {signed:?}");
        // A node's intermediate CA works below every type of root.
        let mode = cluster.cli(node, &["issuance", "mode", "intermediate"])?;
        ensure!(mode.status.success(), "{}", text(&mode));
        let signed = kinds(node, 2).await?;
        ensure!(signed == [kind(name); 2], "{keys}, {name}: {signed:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_key_type_changed_applies_to_next_authority() -> anyhow::Result<()> {
    let old = "ca_key_type = \"ec-p256\"";
    let mut cluster = Cluster::start(&Options {
        extra: &format!("\n[issuance]\n{old}\n"),
        ..Options::default()
    })?;
    let nodes = cluster.nodes().to_vec();
    ensure!(kinds(&nodes[0], 1).await? == [KeyKind::EcP256; 2]);
    for node in &nodes {
        let config = std::fs::read_to_string(&node.config)?;
        ensure!(config.contains(old), "{config}");
        std::fs::write(
            &node.config,
            config.replace(old, "ca_key_type = \"rsa-2048\""),
        )?;
        cluster.restart(&node.id, &[])?;
    }
    for of in ["x509", "jwt"] {
        let next = cluster.authority(&nodes[0], of, "prepare", "")?;
        cluster.authority(&nodes[0], of, "activate", &next)?;
    }
    for node in &nodes {
        let wanted = [kind("rsa-2048"); 2];
        eventually("SVIDs of the new authorities", LIMIT, || async {
            Ok((kinds(node, 1).await? == wanted).then_some(()))
        })
        .await?;
    }
    Ok(())
}
