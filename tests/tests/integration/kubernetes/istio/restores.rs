//! A restore from a backup whose root was revoked later, without the audit log that says so.

use std::fs::{self, File};
use std::process::{Command, Output};

use anyhow::{Context as _, ensure};
use chancery_identity::bundle::pem_certificate;
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, eventually, text};

use super::super::{config_map, until_output};
use super::{Mesh, bundle, run};

/// A cluster of one server that has lost its disk. What is left are a backup, and the keys of that time.
struct Lost {
    cluster: Cluster,
    revoked: Vec<u8>,
    current: Vec<u8>,
}

impl Lost {
    async fn new(mesh: &Mesh, more: &str) -> anyhow::Result<Self> {
        let cluster = Cluster::start(&Options {
            nodes: 1,
            keys: "disk",
            extra: &(mesh.config("", "") + "\n" + more),
            ..Options::default()
        })?;
        let node = &cluster.nodes()[0];
        let revoked = bundle(&cluster, node)?.remove(0);
        let saved = cluster.dir().join("saved");
        run(&cluster, &format!("backup save -file {}", saved.display()))?;
        let mut keys = Vec::new();
        for file in node.config.with_file_name("keys").read_dir()? {
            let path = file?.path();
            let copy = cluster.dir().join(format!("key-{}", keys.len()));
            fs::copy(&path, &copy)?;
            keys.push((copy, path));
        }

        let shown = cluster.json(node, &["localauthority", "x509", "show"])?;
        let old = shown["active"]["authority_id"].as_str().context("no ID")?;
        let new = cluster.authority(node, "x509", "prepare", "")?;
        for step in [
            format!("activate -authorityID {new}"),
            format!("taint -authorityID {old}"),
            format!("revoke -authorityID {old} -force"),
        ] {
            eventually(&step, LIMIT, || async {
                run(&cluster, &format!("localauthority x509 {step}")).map(Some)
            })
            .await?;
        }
        let current = bundle(&cluster, node)?;
        mesh.until_roots("istio-system", &current).await?;
        if !more.is_empty() {
            until_published(mesh, |pem| pem == pem_certificate(&current[0])).await?;
        }

        cluster.signal(&node.id, 9)?;
        eventually("a free data directory", LIMIT, || async {
            let is_free = File::open(node.data_dir.join("lock"))?.try_lock().is_ok();
            Ok(is_free.then_some(()))
        })
        .await?;
        fs::remove_dir_all(&node.data_dir)?;
        for (copy, path) in keys {
            fs::rename(copy, path)?;
        }
        Ok(Self {
            revoked,
            current: current.concat(),
            cluster,
        })
    }

    fn restore(&self, flags: &[&str]) -> anyhow::Result<Output> {
        let mut command = Command::new(bin_dir()?.join("chancery"));
        command.args(["backup", "restore", "-acceptIncompleteLog"]);
        command.arg("-file").arg(self.cluster.dir().join("saved"));
        command.arg("-config").arg(&self.cluster.nodes()[0].config);
        Ok(command.args(flags).output()?)
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let id = self.cluster.nodes()[0].id.clone();
        self.cluster.restart(&id, &[])
    }
}

/// Returns the bundle in the ConfigMap.
async fn until_published(mesh: &Mesh, is_wanted: impl Fn(&str) -> bool) -> anyhow::Result<String> {
    eventually("the bundle in the ConfigMap", LIMIT, || async {
        let state = mesh.api.state.borrow();
        let patch = state
            .patches
            .get("/api/v1/namespaces/chancery/configmaps/bundle");
        let pem = patch.and_then(|patch| patch["data"]["bundle.crt"].as_str());
        Ok(pem.filter(|pem| is_wanted(pem)).map(str::to_owned))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_keeps_a_root_revoked_that_has_left_the_published_bundle() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let mut lost = Lost::new(&mesh, &config_map(&mesh.api)).await?;
    let refused = lost.restore(&[])?;
    let reason = "configmaps/bundle shows that";
    ensure!(
        !refused.status.success() && text(&refused).contains(reason),
        "{}",
        text(&refused)
    );

    let report = text(&lost.restore(&["-acceptNewRoots"])?);
    for expected in ["revoked authority", "leave the trust bundle"] {
        ensure!(report.contains(expected), "{report}");
    }
    lost.start()?;
    let pem = until_published(&mesh, |pem| pem != pem_certificate(&lost.current)).await?;
    ensure!(!pem.contains(&pem_certificate(&lost.revoked)), "{pem}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_cluster_gives_a_mesh_no_revoked_root() -> anyhow::Result<()> {
    let mesh = Mesh::new().await?;
    let mut lost = Lost::new(&mesh, "").await?;
    let restored = lost.restore(&[])?;
    ensure!(restored.status.success(), "{}", text(&restored));
    lost.start()?;
    let server = (&lost.cluster, &lost.cluster.nodes()[0]);
    let refusal = "has no root of this cluster";
    until_output(server, "cluster status -output json", refusal, true).await?;
    mesh.until_roots("istio-system", &[lost.current]).await
}
