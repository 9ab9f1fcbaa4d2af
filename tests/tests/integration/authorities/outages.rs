//! Hours and weeks pass on one node: rotations that were missed, and keys that pile up.

use std::collections::BTreeSet;

use chancery_hsm::{DiskConfig, DiskSigner, KeyId, KeyRef, KeySpec, KeyType, Signer as _};
use chancery_tests::cluster::{LIMIT, eventually, text};

use super::conditions::until_conditions;
use super::*;

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
const KILL: i32 = 9;

/// One node whose authorities last a day, and its clock.
struct Scene {
    cluster: Cluster,
    clock: tempfile::TempDir,
}

impl Scene {
    /// Starts with a clock that is `ahead` seconds ahead.
    fn start(keys: &str, ahead: i64) -> anyhow::Result<Self> {
        let clock = tempfile::tempdir()?;
        std::fs::write(clock.path().join("all"), (ahead * 1000).to_string())?;
        let cluster = Cluster::start(&Options {
            nodes: 1,
            keys,
            env: &[("CHANCERY_FAULT_CLOCK_DIR", &clock.path().to_string_lossy())],
            extra: "\n[issuance]\nca_ttl = \"24h\"\n",
            ..Options::default()
        })?;
        Ok(Self { cluster, clock })
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes()[0]
    }

    fn set_clock(&self, ahead: i64) -> anyhow::Result<()> {
        self.write_clock("all", ahead)
    }

    /// So many seconds have passed since the start, while the node ran.
    fn set_elapsed(&self, seconds: i64) -> anyhow::Result<()> {
        self.write_clock("skipped", seconds)
    }

    fn write_clock(&self, file: &str, ahead: i64) -> anyhow::Result<()> {
        let new = self.clock.path().join("new");
        std::fs::write(&new, (ahead * 1000).to_string())?;
        Ok(std::fs::rename(new, self.clock.path().join(file))?)
    }

    fn kill(&self) -> anyhow::Result<()> {
        self.cluster.signal(&self.node().id, KILL)
    }

    fn restart(&mut self) -> anyhow::Result<()> {
        let clock = self.clock.path().to_string_lossy();
        self.cluster
            .restart("all", &[("CHANCERY_FAULT_CLOCK_DIR", &clock)])
    }

    /// Labels of the node's keys.
    fn keys(&self) -> anyhow::Result<BTreeSet<String>> {
        let listed = self.cluster.json(self.node(), &["hsm", "keys"])?;
        let keys = listed["keys"].as_array().context("keys")?.iter();
        Ok(keys
            .filter_map(|key| key["label"].as_str().map(str::to_owned))
            .collect())
    }

    /// Waits until the node has, or no longer has, a key whose label ends with `end`.
    async fn until_key(&self, end: &str, exists: bool) -> anyhow::Result<()> {
        eventually(&format!("key {end} exists: {exists}"), LIMIT, || async {
            let keys = self.keys()?;
            let is_found = keys.iter().any(|label| label.ends_with(end));
            Ok((is_found == exists).then_some(()))
        })
        .await
    }

    /// Adds keys with a cluster's ID in their labels, until the node has room for one more.
    async fn fill(&mut self, cluster_id: &str) -> anyhow::Result<()> {
        let config = std::fs::read_to_string(&self.node().config)?;
        let value = |key: &str| {
            let line = config.lines().find(|line| line.starts_with(key));
            line.and_then(|line| line.split('"').nth(1)).map(Into::into)
        };
        let config = DiskConfig {
            previous_passphrase_file: None,
            directory: value("directory").context("a directory")?,
            passphrase_file: value("passphrase_file"),
        };
        self.kill()?;
        let open = || async { Ok(Some(DiskSigner::open(config.clone()).await?)) };
        let signer = eventually("the keys are unlocked", LIMIT, open).await?;
        for number in signer.list("").await?.len()..1_023 {
            let key = KeyRef {
                id: KeyId::new((number as u128).to_be_bytes()),
                label: format!("chancery/{cluster_id}/jwt/{}", 1_000 + number),
            };
            let key_type = KeyType::EcP256;
            signer.generate(&KeySpec { key, key_type }).await?;
        }
        drop(signer);
        self.restart()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connect_with_old_root_after_missed_rotation_works_until_taint() -> anyhow::Result<()> {
    let mut scene = Scene::start("disk", -21 * HOUR)?;
    let old_trust = scene.cluster.trust()?;
    let [old, ..] = show(scene.node()).await?;
    scene.kill()?;
    scene.set_clock(-60)?;
    scene.restart()?;
    let is_shown = async |scene: &Scene, at: usize| Ok(show(scene.node()).await?[at].clone());
    eventually("a prepared authority", LIMIT, || is_shown(&scene, 1)).await?;
    scene.set_clock(0)?;
    eventually("an old authority", LIMIT, || is_shown(&scene, 2)).await?;
    // After a restart the server SVID is certainly newer than the rotation.
    scene.restart()?;
    let node = scene.node();
    connect(&node.api, &old_trust, None, None).await?;
    until_conditions(node, &[]).await?;

    taint(node, &old.context("an authority")?).await??;
    eventually("the server leaves the tainted root", LIMIT, || async {
        Ok(connect(&node.api, &old_trust, None, None).await.err())
    })
    .await?;
    connect(&node.api, &scene.cluster.trust_of(node)?, None, None).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_authorities_expired_is_reported_until_no_agent_is_missing() -> anyhow::Result<()> {
    let scene = Scene::start("disk", 0)?;
    let (cluster, node) = (&scene.cluster, scene.node());
    let token = cluster.token(node).await?;
    let agent = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    scene.set_elapsed(21 * DAY)?;
    scene.until_key("/jwt/1", false).await?;
    until_conditions(node, &["authorities_expired", "1 agent has"]).await?;
    let output = cluster.cli(node, &["agent", "evict", "-spiffeID", &agent.svid.id])?;
    ensure!(output.status.success(), "{}", text(&output));
    // Without any agent it is reported for an hour.
    scene.set_elapsed(21 * DAY + 2 * HOUR)?;
    until_conditions(node, &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_with_a_full_directory_of_own_orphans_deletes_them() -> anyhow::Result<()> {
    let mut scene = Scene::start("disk", 0)?;
    scene.until_key("/jwt/1", true).await?;
    let before = scene.keys()?;
    let status = scene.cluster.status(scene.node())?;
    let cluster_id = status["cluster_id"].as_str().context("an ID")?;
    scene.fill(cluster_id).await?;
    eventually("only keys in use are left", LIMIT, || async {
        Ok((scene.keys()? == before).then_some(()))
    })
    .await?;
    until_conditions(scene.node(), &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_key_limit_stops_jwt_rotation_names_cause_and_effects() -> anyhow::Result<()> {
    let mut scene = Scene::start("disk", 0)?;
    scene.fill("another-cluster").await?;
    until_conditions(scene.node(), &["key_limit_near", "1023 of at most 1024"]).await?;
    // The X.509 authority takes the last place.
    scene.set_elapsed(25 * HOUR)?;
    let expected = [
        "key_limit_reached",
        "rotation_failing JWT",
        "rotation_overdue JWT",
        "signing_stopped JWT",
    ];
    until_conditions(scene.node(), &expected).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_keys_in_a_token_are_deleted_only_if_configured() -> anyhow::Result<()> {
    let mut scene = Scene::start("softhsm", 0)?;
    scene.until_key("/jwt/1", true).await?;
    // Each step removes the JWT authority from before it.
    for (step, key) in [(1, "/jwt/2"), (2, "/jwt/3")] {
        scene.set_elapsed(step * 3 * DAY)?;
        scene.until_key(key, true).await?;
        eventually("one JWT key in the bundle", LIMIT, || async {
            let listed = scene.cluster.json(scene.node(), &["hsm", "keys"])?;
            let keys = listed["keys"].as_array().context("keys")?.iter();
            let orphans = keys.filter(|key| key["owner"] == "orphan");
            let jwt =
                orphans.filter(|key| key["label"].as_str().is_some_and(|l| l.contains("/jwt/")));
            ensure!(i64::try_from(jwt.count())? == step, "{listed}");
            Ok(Some(()))
        })
        .await?;
    }
    scene
        .cluster
        .add_pkcs11_setting("delete_expired_keys = true")?;
    scene.restart()?;
    scene.set_elapsed(9 * DAY)?;
    for key in ["/jwt/1", "/jwt/2", "/jwt/3", "/x509/1"] {
        scene.until_key(key, false).await?;
    }
    scene.until_key("/jwt/4", true).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_with_date_far_ahead_then_corrected_signs_with_the_same_root() -> anyhow::Result<()> {
    let mut scene = Scene::start("disk", 0)?;
    let trust = scene.cluster.trust()?;
    let token = scene.cluster.token(scene.node()).await?;
    let [root, ..] = show(scene.node()).await?;
    scene.kill()?;
    scene.set_clock(7_168 * DAY)?;
    scene.restart()?;
    let node = scene.node();
    ensure!(show(node).await?[0] != root, "an expired root signs");
    scene.cluster.condition(node, "clocks_jumped").await?;

    scene.set_clock(0)?;
    eventually("an attestation below the same root", LIMIT, || async {
        Agent::attest(&node.api, &trust, &token, None)
            .await
            .map(Some)
    })
    .await?;
    ensure!(show(node).await?[0] == root);
    scene.until_key("/jwt/1", true).await?;
    until_conditions(node, &[]).await?;

    scene.set_elapsed(DAY + HOUR)?;
    scene.until_key("/jwt/2", false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_backup_from_date_far_ahead_keeps_the_root() -> anyhow::Result<()> {
    let mut scene = Scene::start("disk", 0)?;
    let [root, ..] = show(scene.node()).await?;
    scene.kill()?;
    scene.set_clock(700 * DAY)?;
    scene.restart()?;
    let file = scene.clock.path().join("backup").display().to_string();
    scene
        .cluster
        .json(scene.node(), &["backup", "save", "-file", &file])?;
    scene.kill()?;
    scene.set_clock(0)?;
    for words in [
        &["cluster", "rejoin", "-yes"][..],
        &["backup", "restore", "-acceptIncompleteLog", "-file", &file],
    ] {
        eventually("the data directory is unlocked", LIMIT, || async {
            let mut command =
                std::process::Command::new(chancery_tests::cluster::bin_dir()?.join("chancery"));
            let output = command
                .args(words)
                .arg("-config")
                .arg(&scene.node().config)
                .output()?;
            ensure!(output.status.success(), "{}", text(&output));
            Ok(Some(()))
        })
        .await?;
    }
    scene.restart()?;
    ensure!(show(scene.node()).await?[0] == root);
    Ok(())
}
