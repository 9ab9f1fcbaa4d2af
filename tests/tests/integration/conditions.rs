//! Conditions in `cluster status`, `healthcheck` and the metrics.

mod duties;
mod hosts;
mod log;
mod remedies;
mod settings;
mod stopped_agents;

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually, metric, text};
use chancery_tests::conditions::find;
use chancery_tests::host::Host;
use serde_json::Value;

fn start(nodes: usize) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "memory",
        ..Options::default()
    })
}

async fn until_gauge(node: &Node, name: &str, value: f64) -> anyhow::Result<()> {
    let series = format!("chancery_condition{{name=\"{name}\",");
    eventually(&series, LIMIT, || async {
        Ok((metric(&node.metrics, |found| found.starts_with(&series))? == value).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_member_killed_or_stopped_is_named_at_once() -> anyhow::Result<()> {
    let mut cluster = start(3)?;
    cluster.until_well(&cluster.nodes()[0]).await?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let others = cluster.nodes().iter().filter(|node| node.id != leader);
    let [asked, third] = &others.cloned().collect::<Vec<_>>()[..] else {
        anyhow::bail!("three nodes");
    };
    cluster.signal(&leader, 9)?;
    let status = cluster.status(asked)?;
    let mut members = status["members"].as_array().context("members")?.iter();
    ensure!(
        members.any(|m| m["id"] == *leader && m["reachable"] == false),
        "{status}"
    );
    let down = find(&status, "member_down").context(status.to_string())?;
    ensure!(down["subject"] == format!("node {leader}") && down["severity"] == "warning");
    ensure!(down["since"].is_i64() && down["remedy"].is_string() && down["runbook"].is_string());
    let output = cluster.cli(asked, &["cluster", "status"])?;
    let page = text(&output);
    ensure!(
        output.status.success() && page.contains("member_down (warning)"),
        "{page}"
    );
    ensure!(
        !cluster
            .cli(asked, &["cluster", "status", "-check"])?
            .status
            .success()
    );
    until_gauge(asked, "member_down", 1.0).await?;

    // A stopped process accepts connections, and never answers.
    cluster.signal(&third.id, 19)?;
    let status = cluster.status(asked);
    // The last confirmation by a quorum counts for a few seconds.
    let lost = eventually("quorum_lost", LIMIT, || async {
        Ok(find(&cluster.status(asked)?, "quorum_lost").map(drop))
    })
    .await;
    cluster.signal(&third.id, 18)?;
    let status = status?;
    let mut members = status["members"].as_array().context("members")?.iter();
    ensure!(
        members.any(|m| m["id"] == *third.id && m["reachable"] == false),
        "{status}"
    );
    lost?;

    cluster.restart(&leader, &[])?;
    cluster.until_well(asked).await?;
    until_gauge(asked, "member_down", 0.0).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_failing_federation_is_named_on_every_node_and_counted() -> anyhow::Result<()> {
    let cluster = start(3)?;
    let first = &cluster.nodes()[0];
    // The node's own port for health checks does not speak TLS.
    let url = format!("https://{}/bundle", first.health);
    let relationship = [
        "-trustDomain",
        "partner.test",
        "-bundleEndpointProfile",
        "https_web",
    ];
    let create = [
        &["federation", "create", "-bundleEndpointURL", &url][..],
        &relationship,
    ];
    cluster.json(first, &create.concat())?;
    let mut fetches = 0.0;
    for node in cluster.nodes() {
        let failing = cluster.condition(node, "federation_failing").await?;
        ensure!(failing["subject"] == "partner.test", "{failing}");
        fetches += node.metric(|series| {
            series.starts_with("spire_server_bundle_manager_fetch_federated_bundle{")
                && series.contains("status=\"Unknown\",trust_domain_id=\"partner.test\"")
        })?;
    }
    ensure!(fetches >= 1.0);
    cluster.json(first, &["federation", "delete", "-id", "partner.test"])?;
    cluster.until_well(first).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_admin_socket_in_open_directory_starts_with_condition() -> anyhow::Result<()> {
    let mut cluster = start(1)?;
    let node = cluster.nodes()[0].clone();
    // Only the socket moves: the data directory must stay private.
    let open = cluster.dir().join("empty-dir");
    std::fs::create_dir(&open)?;
    std::fs::set_permissions(&open, std::fs::Permissions::from_mode(0o777))?;
    let admin_socket = open.join("api.sock");
    let (old, new) = (
        node.admin_socket.display().to_string(),
        admin_socket.display().to_string(),
    );
    for file in [
        node.config.clone(),
        cluster.dir().join("nodes").join(&node.id),
    ] {
        std::fs::write(&file, std::fs::read_to_string(&file)?.replace(&old, &new))?;
    }
    cluster.signal(&node.id, 9)?;
    cluster.restart(&node.id, &[])?;
    let exposed = cluster
        .condition(&cluster.nodes()[0], "admin_socket_exposed")
        .await?;
    ensure!(
        exposed["cause"].to_string().contains("mode 0777"),
        "{exposed}"
    );
    ensure!(std::fs::metadata(&admin_socket)?.permissions().mode() & 0o777 == 0o770);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn healthcheck_without_servers_succeeds_and_lists_condition() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        ..Options::default()
    })?;
    let host = Host::start(&cluster).await?;
    host.serves().await?;
    let report = |uid: u32| -> anyhow::Result<Value> {
        let original = host.command(&["healthcheck", "-output", "json"])?;
        // Other users may be unable to reach the program by its path.
        let program = std::fs::File::open(original.get_program())?;
        let path = format!(
            "/proc/self/fd/{}",
            std::os::fd::AsRawFd::as_raw_fd(&program)
        );
        let mut command = std::process::Command::new(path);
        command
            .args(original.get_args())
            .arg("-socketPath")
            .arg(host.socket());
        let output = command.uid(uid).output()?;
        ensure!(output.status.success(), "{}", text(&output));
        Ok(serde_json::from_slice(&output.stdout)?)
    };
    let is_well = || {
        anyhow::Ok(
            host.command(&["healthcheck", "-check"])?
                .output()?
                .status
                .success(),
        )
    };
    eventually("no conditions", LIMIT, || async {
        Ok(is_well()?.then_some(()))
    })
    .await?;

    cluster.signal("1", 9)?;
    let failing = || async { Ok(find(&report(0)?, "cluster_call_failing")) };
    let failing = eventually("a condition", LIMIT, failing).await?;
    ensure!(failing["subject"] == "sync", "{failing}");
    let of_others = find(&report(4_321)?, "cluster_call_failing").context("listed")?;
    ensure!(of_others["subject"].is_null() && of_others["cause"] != failing["cause"]);
    let check = host.command(&["healthcheck", "-output", "json"])?;
    let in_container = std::process::Command::new("unshare")
        .args(["--pid", "--fork"])
        .arg(check.get_program())
        .args(check.get_args())
        .arg("-socketPath")
        .arg(host.socket())
        .output()?;
    let in_container = serde_json::from_slice(&in_container.stdout)?;
    ensure!(find(&in_container, "cluster_call_failing").context("listed")?["subject"].is_null());
    let output = host.command(&["healthcheck"])?.output()?;
    ensure!(output.stdout == b"Agent is healthy.\n" && output.status.success());
    ensure!(text(&output).contains("cluster_call_failing (warning)") && !is_well()?);

    cluster.restart("1", &[])?;
    eventually("no conditions", LIMIT, || async {
        Ok(is_well()?.then_some(()))
    })
    .await
}
