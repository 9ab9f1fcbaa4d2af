//! A department that misses a whole rotation of the root.

use chancery_tests::cluster::text;

use super::*;
use crate::authorities::conditions::until_conditions;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn department_down_during_root_rotation_is_named_and_can_return() -> anyhow::Result<()> {
    let one = Options {
        nodes: 1,
        keys: "disk",
        ..Options::default()
    };
    let parent = Cluster::start(&one)?;
    let root = &parent.nodes()[0];
    let running = department(&parent, "billing", one).await?;
    let mut down = department(&parent, "payments", one).await?;
    eventually("both are attached", LIMIT, || async {
        let children = parent.json(root, &["cluster", "children"])?;
        let names = [0, 1].map(|at| children[at]["name"].is_string());
        Ok((names == [true; 2]).then_some(()))
    })
    .await?;
    down.signal(&down.nodes()[0].id, KILL)?;

    let shown = parent.json(root, &["localauthority", "x509", "show"])?;
    let old = shown["active"]["authority_id"].as_str().context("an ID")?;
    let new = parent.authority(root, "x509", "prepare", "")?;
    parent.authority(root, "x509", "activate", &new)?;
    let tainted = parent.cli(
        root,
        &["localauthority", "x509", "taint", "-authorityID", old],
    )?;
    let warning = String::from_utf8_lossy(&tainted.stderr);
    ensure!(
        tainted.status.success() && warning.contains("payments") && !warning.contains("billing"),
        "{}",
        text(&tainted)
    );
    until_conditions(root, &["downstream_detached", "payments", "locked out"]).await?;
    let revoke = [
        "localauthority",
        "x509",
        "revoke",
        "-authorityID",
        old,
        "-force",
    ];
    eventually("the root is revoked", LIMIT, || async {
        parent.json(root, &revoke).map(Some)
    })
    .await?;

    down.restart("all", &[])?;
    let node = &down.nodes()[0];
    until_conditions(node, &["parent_locked_out", "does not trust"]).await?;
    let bundle = parent.cli(root, &["bundle", "show"])?;
    std::fs::write(parent.dir().join("bundle.pem"), bundle.stdout)?;
    let token = parent.token_for(root, Some("/department/payments")).await?;
    std::fs::write(parent.dir().join("departments/payments/token-1"), token)?;
    agreed(&[&parent, &running, &down], LIMIT, |_| true).await?;
    until_conditions(node, &[]).await?;
    until_conditions(root, &[]).await
}
