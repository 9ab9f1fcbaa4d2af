//! New hosts: with certificates, and many at once while the leader is killed.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, ensure};
use chancery_load::report::Report;
use chancery_tests::cluster::{Cluster, Options, text};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use super::{agents, check_output, run};

#[tokio::test(flavor = "multi_thread")]
async fn load_rollout_while_the_leader_is_killed_attests_every_host() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let folder = tempfile::tempdir()?;
    let flags = [
        "--set=hosts=300",
        "--set=in_flight=20",
        // Calls that a busy machine cannot serve pile up until they time out. With equal distances,
        // a few still fall outside the election.
        "--set=rate=10",
        "--set=arrivals=constant",
        "--set=duration=5m",
        // On a busy machine, hosts must not leave a node that is only slow.
        "--set=patience=20s",
        "--exec=kill -9 $LEADER_PID",
        "--slo=errors=0%",
        "--report",
    ];
    let output = run(&cluster, "rollout", &flags)?
        .arg(folder.path())
        .output()?;
    check_output(&output, 0, "rollout: 300 hosts attested").with_context(|| cluster.logs())?;
    let rollout = Report::read(folder.path())?.rollout;
    let rollout = rollout.context("the report has no rollout")?;
    let killed = format!("node {leader}");
    ensure!(
        rollout.attested_across_elections > 0
            && rollout.outside_elections.p99.is_some()
            && rollout.shares_apart().is_some()
            && rollout.shares.len() == 2
            && rollout.shares.iter().all(|(node, _)| *node != killed),
        "{}",
        text(&output)
    );
    let survivor = cluster.nodes().iter().find(|node| node.id != leader);
    let left = agents(survivor.context("no node")?).await?;
    ensure!(left.is_empty(), "{} agents are left", left.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_attest_by_x509pop_succeeds_only_with_the_trusted_ca() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |file: &str| folder.path().join(file).display().to_string();
    for name in ["trusted", "other"] {
        let (key, mut params) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            CertificateParams::default(),
        );
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        std::fs::write(
            path(&format!("{name}.pem")),
            params.self_signed(&key)?.pem(),
        )?;
        let file = path(&format!("{name}.key"));
        std::fs::write(&file, key.serialize_pem())?;
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600))?;
    }
    let trusted = path("trusted.pem");
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: &format!("[node_attestors.x509pop]\nca_bundle_path = \"{trusted}\"\n"),
        ..Options::default()
    })?;
    for (name, code, words) in [
        ("trusted", 0, "no errors"),
        ("other", 5, "were refused"),
        ("missing", 1, "`ca_key_path`"),
    ] {
        let certificate = format!("--set=ca_cert_path={}.pem", path(name));
        let key = format!("--set=ca_key_path={}.key", path(name));
        let flags = ["--set=attestor=x509pop", &certificate, &key];
        check_output(&run(&cluster, "attest", &flags)?.output()?, code, words)?;
    }
    ensure!(agents(&cluster.nodes()[0]).await?.is_empty());
    Ok(())
}
