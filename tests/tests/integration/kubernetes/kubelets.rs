//! A new root waits until kubelets can have updated the ConfigMap with the trust bundle.

use std::time::Duration;

use anyhow::ensure;
use chancery_base::environment::Stopwatch;
use chancery_tests::cluster::{Options, text};
use chancery_tests::nested::department;

use super::api_server::ApiServer;
use super::{config_map, start, until_output};

const WAITS: &str = "kubelets may need up to 300 s to fetch";

fn config(api: &ApiServer, sync_time: &str) -> String {
    format!(
        "[kubernetes]\nbundle_sync_time = '{sync_time}'\n{}",
        config_map(api)
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotate_with_config_map_waits_unless_compromised() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    let mut cluster = start(1, &config(&api, "5m"))?;
    // A member of a new installation is ready at once; `add` would time out.
    cluster.add(&[])?;
    let node = &cluster.nodes()[0];
    until_output((&cluster, node), "rotate -kind x509 -wait 1s", WAITS, true).await?;
    let output = text(&cluster.cli(node, &["rotate", "-compromised", "-wait", "2s"])?);
    ensure!(
        output.contains("x509: prepared") && !output.contains(WAITS),
        "{output}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotate_with_config_map_of_department_waits_only_at_the_parent() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    let parent = start(1, "")?;
    let options = Options {
        nodes: 1,
        keys: "memory",
        extra: &config(&api, "5m"),
        ..Options::default()
    };
    let shop = department(&parent, "shop", options).await?;
    // The department's new CA has the same root.
    let output = text(&shop.cli(&shop.nodes()[0], &["rotate", "-wait", "1s"])?);
    ensure!(
        output.contains("x509: prepared") && !output.contains(WAITS),
        "{output}"
    );
    until_output(
        (&parent, &parent.nodes()[0]),
        "rotate -kind x509 -wait 1s",
        WAITS,
        true,
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_with_own_root_is_ready_only_after_the_sync_time() -> anyhow::Result<()> {
    let api = ApiServer::start().await?;
    let mut cluster = start(
        1,
        &(config(&api, "5s") + "\n[issuance]\nauthority_scope = 'per-node'\n"),
    )?;
    // The rule depends on the age of the first root.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let began = Stopwatch::start();
    cluster.add(&[])?;
    // Certificates have whole seconds.
    ensure!(
        began.elapsed() >= Duration::from_secs(4),
        "{}",
        cluster.logs()
    );
    Ok(())
}
