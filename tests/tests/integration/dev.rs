//! `chancery dev`, as its users run it.

mod applications;
mod commands;
mod explain;
mod run;
mod tutorial;

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use chancery_tests::cluster::{LIMIT, bin_dir, eventually};
use rustix::process::Signal;
use serde_json::Value;

use self::run::{Home, Run, has_ended, pid_of, pids, signal, text};

#[tokio::test]
async fn dir_used_again_after_sigkill_has_the_same_cluster() -> anyhow::Result<()> {
    let home = Home::new()?;
    // Too long for sockets, hard to quote, and below a folder that the group can write to.
    let parent = home
        .path()
        .join(format!("it's \"#1\" \\ = é {}", "x".repeat(80)));
    fs::create_dir(&parent)?;
    fs::set_permissions(&parent, Permissions::from_mode(0o775))?;
    let dir = parent.join("dev");
    // A proxy that never answers, and a service manager that must hear nothing from children.
    let proxy = TcpListener::bind("127.0.0.1:0")?;
    let manager = std::os::unix::net::UnixDatagram::bind(home.path().join("notify"))?;
    manager.set_nonblocking(true)?;
    let start = |flags: &str| {
        let script = format!("umask 0777; exec chancery dev -output json -dir \"$0\" {flags}");
        let mut command = home.command("sh", &["-c", &script]);
        command
            .arg(&dir)
            .env("HTTPS_PROXY", format!("http://{}", proxy.local_addr()?))
            .env("NOTIFY_SOCKET", home.path().join("notify"))
            .env("SOFTHSM2_CONF", "/nonexistent")
            .env("SPIRE_SERVER_PRIVATE_SOCKET", "/nonexistent");
        Run::spawn(command)
    };

    let mut run = start("-trustDomain dev.test")?;
    let first = run.json().await?;
    ensure!(first["keys"] == "softhsm" && first["dir"] == dir.to_str().context("UTF-8")?);
    ensure!(manager.recv(&mut [0; 64]).is_err());
    let status = "chancery cluster status -output json";
    let before: Value = serde_json::from_str(&home.shell(&first, status).await?)?;
    for at in 0..3 {
        let (member, node) = (&before["members"][at], &first["nodes"][at]);
        ensure!(member["id"] == node["id"] && member["api"] == node["api"]);
    }
    let change = "chancery entry create -parentID spiffe://dev.test/spire/agent/x509pop/dev \
        -spiffeID spiffe://dev.test/kept -selector unix:uid:$(id -u)";
    home.shell(&first, change).await?;
    let bundle = fs::read(text(&first["bundle"])?)?;

    let children = pids(&first)?;
    let ban = "chancery agent ban -spiffeID spiffe://dev.test/spire/agent/x509pop/dev";
    home.shell(&first, ban).await?;
    ensure!(!run.stop(Signal::KILL).await?.success());
    eventually("all children to end", LIMIT, async || {
        Ok(children.iter().all(|pid| has_ended(*pid)).then_some(()))
    })
    .await?;

    let mut run = start("-nodes 5")?;
    ensure!(run.exit().await?.code() == Some(1));
    run.error_line("the cluster in this folder has -nodes 3")
        .await?;

    // Another program now has the peer ports of a majority.
    let take = |at: usize| TcpListener::bind(first["nodes"][at]["peer"].as_str()?).ok();
    let _taken = (take(0), take(1));
    let mut run = start("-swarms")?;
    let second = run.json().await?;
    let after: Value = serde_json::from_str(&home.shell(&second, status).await?)?;
    ensure!(after["cluster_id"] == before["cluster_id"]);
    ensure!(fs::read(text(&second["bundle"])?)? == bundle);
    let fetch = "chancery-agent api fetch wit -timeout 30s";
    let svids = home.shell(&second, fetch).await?;
    ensure!(
        svids.contains("dev.test/kept") && svids.contains("dev.test/me"),
        "{svids}"
    );

    let children = pids(&second)?;
    ensure!(run.stop(Signal::TERM).await?.success());
    ensure!(children.into_iter().all(has_ended));
    ensure!(dir.join("node-1/data").is_dir());
    // Also the folder with the sockets of the run that was killed.
    home.check_no_temporary_folder()
}

#[tokio::test]
async fn departments_issue_svids_below_the_root() -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = home.dev("-nodes 1 -departments 2 -keys disk -output json")?;
    let root = run.json().await?;
    let listed = home
        .shell(&root, "chancery department list -output json")
        .await?;
    for (at, name) in ["a", "b"].into_iter().enumerate() {
        ensure!(listed.contains(&format!("/department/{name}")), "{listed}");
        let script = format!(
            "chancery-agent api fetch x509 -timeout 30s -write . && \
             openssl verify -CAfile {} -untrusted svid.0.pem svid.0.pem",
            text(&root["bundle"])?
        );
        let output = home.shell(&root["departments"][at], &script).await?;
        let id = format!("spiffe://example.org/department/{name}/me");
        ensure!(
            output.contains(&id) && output.contains("svid.0.pem: OK"),
            "{output}"
        );
    }
    ensure!(run.stop(Signal::HUP).await?.success());
    home.check_no_temporary_folder()
}

#[tokio::test]
async fn killed_node_is_reported_and_starts_again_on_request() -> anyhow::Result<()> {
    let home = Home::new()?;
    let script = "trap '' HUP; exec chancery dev -restartAfter 0s -output json";
    let mut run = Run::spawn(home.command("sh", &["-c", script]))?;
    let cluster = run.json().await?;
    // As under `nohup`, this signal has no effect.
    run.signal(Signal::HUP)?;

    // The exported socket must move to another node.
    let linked = fs::read_link(text(&cluster["env"]["SPIRE_SERVER_PRIVATE_SOCKET"])?)?;
    let mut nodes = cluster["nodes"].as_array().context("nodes")?.iter();
    let node = nodes.find(|node| node["socket"].as_str() == linked.to_str());
    let node = node.context("the link points to no node")?;
    let id = text(&node["id"])?;
    signal(pid_of(node)?, Signal::KILL)?;
    run.error_line(&format!(
        "node {id} was killed by signal 9. It starts again after"
    ))
    .await?;
    home.shell(&cluster, "chancery token generate").await?;
    ensure!(
        pid_of(node).is_err(),
        "the file with the process ID is left"
    );

    run.signal(Signal::USR1)?;
    run.error_line(&format!("node {id} is running again"))
        .await?;
    let check = format!("chancery healthcheck -socketPath {}", linked.display());
    eventually("the node to be healthy", LIMIT, async || {
        home.shell(&cluster, &check).await.map(Some)
    })
    .await?;
    ensure!(run.stop(Signal::INT).await?.success());
    Ok(())
}

#[tokio::test]
async fn killed_agent_starts_again_after_the_delay() -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = home.dev("-nodes 1 -keys disk -restartAfter 100ms -output json")?;
    let cluster = run.json().await?;
    signal(pid_of(&cluster["agent"])?, Signal::KILL)?;
    run.error_line("the agent is running again").await?;
    eventually("an SVID", LIMIT, async || {
        let fetched = home.shell(&cluster, "chancery-agent api fetch x509").await;
        fetched.map(Some)
    })
    .await?;
    ensure!(run.stop(Signal::INT).await?.success());
    Ok(())
}

#[tokio::test]
async fn missing_agent_and_unusable_softhsm_give_warnings() -> anyhow::Result<()> {
    let home = Home::new()?;
    let bin = server_alone()?;
    let module = home.path().join("libsofthsm2.so");
    fs::write(&module, "not a library")?;
    let start = |flags: &[&str]| {
        let mut command = home.command(bin.path().join("chancery"), &["dev", "-nodes", "1"]);
        command.args(flags).arg("-softhsmModule").arg(&module);
        command.env("PATH", home.path());
        Run::spawn(command)
    };

    let mut run = start(&["-keys", "softhsm"])?;
    ensure!(run.exit().await?.code() == Some(1));
    run.error_line("Error: SoftHSM cannot be used; try -keys disk")
        .await?;

    let mut run = start(&[])?;
    let summary = run.summary().await?;
    run.error_line("Install the package chancery-agent").await?;
    run.error_line("warning: SoftHSM cannot be used").await?;
    run.error_line("libsofthsm2.so").await?;
    ensure!(summary.contains("CA keys       : in files\n"), "{summary}");
    // The printed lines work, although the program is not in PATH.
    let lines = summary.lines().filter(|line| line.starts_with("  "));
    let script = lines.collect::<Vec<_>>().join("\n");
    let output = home
        .shell(&Value::Null, &format!("PATH=/nonexistent\n{script}"))
        .await?;
    ensure!(
        output.contains("BEGIN CERTIFICATE") && output.contains("Found 1 entry"),
        "{output}"
    );
    ensure!(run.stop(Signal::INT).await?.success());
    Ok(())
}

#[tokio::test]
async fn agent_that_fails_at_the_start_ends_the_run_with_its_log() -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = with_agent(&home, server_alone()?.path(), "echo no good >&2; exit 3").await?;
    ensure!(run.exit().await?.code() == Some(1));
    run.error_line("Error: the agent exited with code 3. Its log ends with:")
        .await?;
    run.error_line("  no good").await?;
    home.check_no_temporary_folder()
}

#[tokio::test]
async fn sigint_during_the_start_leaves_nothing() -> anyhow::Result<()> {
    let home = Home::new()?;
    let mut run = with_agent(&home, server_alone()?.path(), "exec /bin/sleep 600").await?;
    ensure!(run.stop(Signal::INT).await?.success());
    ensure!(has_ended(
        fs::read_to_string(home.path().join("agent.pid"))?
            .trim()
            .parse()?
    ));
    home.check_no_temporary_folder()
}

#[tokio::test]
async fn closed_standard_output_ends_the_run() -> anyhow::Result<()> {
    let home = Home::new()?;
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let mut command = home.command("chancery", &["dev", "-nodes", "1", "-keys", "disk"]);
    let child = command.stdout(writer).stderr(Stdio::piped()).spawn()?;
    let output = tokio::time::timeout(LIMIT, child.wait_with_output()).await??;
    ensure!(output.status.code() == Some(1));
    ensure!(
        output.stderr == b"Starting 1 node and an agent...\n",
        "{output:?}"
    );
    home.check_no_temporary_folder()
}

/// A folder with `chancery` and no agent.
fn server_alone() -> anyhow::Result<tempfile::TempDir> {
    let server = bin_dir()?.join("chancery");
    // A hard link needs the same file system, and permissions that another user may lack.
    if let Ok(folder) = tempfile::tempdir_in(bin_dir()?)
        && fs::hard_link(&server, folder.path().join("chancery")).is_ok()
    {
        return Ok(folder);
    }
    let folder = tempfile::tempdir()?;
    fs::copy(&server, folder.path().join("chancery"))?;
    Ok(folder)
}

/// Runs the server in `bin` with a shell script as the agent in `PATH`, and waits until the script
/// has written its process ID to `agent.pid`.
async fn with_agent(home: &Home, bin: &Path, script: &str) -> anyhow::Result<Run> {
    let (agent, pid) = (
        home.path().join("chancery-agent"),
        home.path().join("agent.pid"),
    );
    fs::write(
        &agent,
        format!("#!/bin/sh\necho $$ > {}\n{script}\n", pid.display()),
    )?;
    fs::set_permissions(&agent, Permissions::from_mode(0o755))?;
    let mut command = home.command(
        bin.join("chancery"),
        &["dev", "-nodes", "1", "-keys", "disk"],
    );
    command.env("PATH", home.path());
    let run = Run::spawn(command)?;
    eventually("the agent to start", LIMIT, async || {
        Ok(fs::read_to_string(&pid)?.ends_with('\n').then_some(()))
    })
    .await?;
    Ok(run)
}
