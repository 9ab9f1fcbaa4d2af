//! Runs away from the servers, against several clusters, in several instances, and against an agent.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types::Entry;
use chancery_client::workload::Client;
use chancery_load::report::Report;
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, entry_ids, eventually, text};
use chancery_tests::host::Host;

use super::{SMALL, agents, check_output, load, run};

/// Starts a cluster of one node.
fn cluster() -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })
}

/// Registers this process with the agent, and waits for its SVID.
async fn register(cluster: &Cluster, host: &Host, admin: bool) -> anyhow::Result<()> {
    let entry = Entry {
        admin,
        ..host.entry(cluster, "/measures", rustix::process::getuid().as_raw())
    };
    cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    eventually("an SVID", LIMIT, || async {
        let mut client = Client::from(host.serves().await?);
        Ok(Some(client.x509_svids().await.map(drop)?))
    })
    .await
}

/// Runs a small scenario whose servers are named by `flags`, and writes the report into `folder`.
fn run_at(scenario: &str, flags: &[&str], folder: &Path) -> anyhow::Result<Command> {
    let mut command = load(&["run", "--scenario", scenario])?;
    command.args(SMALL.iter().flat_map(|change| ["--set", change]));
    command.args(flags).arg("--report").arg(folder);
    command.env("XDG_CONFIG_HOME", folder);
    Ok(command)
}

fn utf_8(path: &Path) -> anyhow::Result<String> {
    Ok(path
        .to_str()
        .context("a path that is not UTF-8")?
        .to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_without_admin_sockets_measures_several_clusters_and_cleans_up() -> anyhow::Result<()>
{
    let dir = tempfile::tempdir()?;
    let folder = dir.path();
    let mut sites = Vec::new();
    for name in ["a", "b"] {
        let cluster = cluster()?;
        let host = Host::start(&cluster).await?;
        register(&cluster, &host, true).await?;
        let (api, socket) = (cluster.nodes()[0].api.clone(), utf_8(&host.socket())?);
        let added = Command::new(bin_dir()?.join("chancery"))
            .args([
                "context",
                "add",
                name,
                "-server",
                &api,
                "-workloadSocket",
                &socket,
            ])
            .env("XDG_CONFIG_HOME", folder)
            .output()?;
        ensure!(added.status.success(), "{}", text(&added));
        sites.push((host, cluster, api, socket));
    }

    let (.., api, socket) = &sites[0];
    let with_svid = ["--server", api, "--workload-socket", socket];
    check_output(
        &run_at("register", &with_svid, folder)?.output()?,
        0,
        "register: ",
    )?;
    ensure!(Report::read(folder)?.all.done == 20);

    let both = ["--context", "a", "--context", "b"];
    check_output(&run_at("sign", &both, folder)?.output()?, 0, "sign: ")?;
    let report = Report::read(folder)?;
    let nodes: Vec<_> = report
        .nodes
        .iter()
        .map(|node| (node.name.clone(), node.done))
        .collect();
    let expected = [
        (format!("a {}", sites[0].2), 100),
        (format!("b {}", sites[1].2), 100),
    ];
    ensure!(nodes == expected && report.agents.count == 8, "{report:?}");
    let members = &report.servers.members;
    let has_resources = members
        .iter()
        .all(|m| m.cores > 0 && m.memory_limit_bytes > m.memory_bytes);
    let remote = report
        .processes
        .iter()
        .filter(|used| used.is_remote && used.memory_max_bytes > 0);
    ensure!(
        has_resources && remote.count() == 2 && report.cpu_ms_per_operation > Some(0.0),
        "{report:?}"
    );
    for (_, cluster, ..) in &sites {
        // Only the real agent and its entry are left.
        let node = &cluster.nodes()[0];
        ensure!(entry_ids(node).await?.len() == 1 && agents(node).await?.len() == 1);
    }

    let output = run_at("rotate", &both, folder)?.output()?;
    check_output(&output, 2, "cannot use several clusters")?;
    let output = run_at("sign", &["--context", "c"], folder)?.output()?;
    check_output(&output, 2, "there is no context \"c\"")
}

#[tokio::test(flavor = "multi_thread")]
async fn load_workload_measures_both_methods_of_an_agent_against_objectives() -> anyhow::Result<()>
{
    let (cluster, dir) = (cluster()?, tempfile::tempdir()?);
    let host = Host::start(&cluster).await?;
    let socket = utf_8(&host.socket())?;
    let workload = |flags: &[&str]| {
        let flags = [&["--workload-socket", &socket, "--set", "rate=20"], flags].concat();
        anyhow::Ok(run_at("workload", &flags, dir.path())?.output()?)
    };
    host.serves().await?;
    check_output(&workload(&[])?, 5, "no identity issued")?;
    register(&cluster, &host, false).await?;

    let signed = || {
        cluster.nodes()[0]
            .metric(|of| of.starts_with("chancery_rpc_total") && of.contains("/NewJWTSVID"))
    };
    let flags = [
        "--set",
        "audiences=0",
        "--slo",
        "p99=1m",
        "--slo",
        "errors=0%",
    ];
    check_output(&workload(&flags)?, 1, "add --displace-audit-events")?;
    let flags = [&flags[..], &["--displace-audit-events"]].concat();
    check_output(&workload(&flags)?, 0, "workload: ")?;
    let report = Report::read(dir.path())?;
    let done: Vec<_> = report
        .operations
        .iter()
        .map(|of| (&*of.name, of.done))
        .collect();
    ensure!(done == [("fetch-x509", 10), ("fetch-jwt", 10)], "{done:?}");
    ensure!(
        report.processes[0].program == "chancery-agent",
        "{report:?}"
    );
    let uncached = signed()?;
    ensure!(uncached >= 10.0, "{uncached}");

    check_output(
        &workload(&["--slo", "p50=1us"])?,
        9,
        "the objective p50=1us was not met",
    )?;
    ensure!(
        signed()? == uncached + 1.0,
        "one audience needs one JWT-SVID"
    );

    // An SVID without rights does not administer the servers.
    let flags = [
        "--server",
        &cluster.nodes()[0].api,
        "--workload-socket",
        &socket,
    ];
    check_output(
        &run_at("sign", &flags, dir.path())?.output()?,
        5,
        "PermissionDenied",
    )?;
    let output = run(&cluster, "workload", &[])?.output()?;
    check_output(&output, 2, "give only --workload-socket")
}

#[tokio::test(flavor = "multi_thread")]
async fn load_instances_start_together_and_merge_into_one_report() -> anyhow::Result<()> {
    let (cluster, dir) = (cluster()?, tempfile::tempdir()?);
    let folder = utf_8(dir.path())?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let start = i64::try_from(now.as_secs())? + 8;
    let date = Command::new("date")
        .args(["-u", "-d", &format!("@{start}"), "+%FT%TZ"])
        .output()?;
    let start_at = text(&date).trim().to_owned();
    let flags = [
        "--instances",
        "2",
        "--start-at",
        &start_at,
        "--report",
        &folder,
        "--print-histograms",
    ];
    let mut first = run(
        &cluster,
        "sign",
        &[&flags[..], &["--instance", "0"]].concat(),
    )?;
    let mut second = run(&cluster, "sign", &flags)?;
    second.env("JOB_COMPLETION_INDEX", "1");
    let running = [&mut first, &mut second].map(|command| {
        command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
    });
    let mut log = String::new();
    for (index, instance) in running.into_iter().enumerate() {
        let output = instance?.wait_with_output()?;
        check_output(&output, 0, "sign: ")?;
        log.push_str(&text(&output));
        let report = Report::read(&dir.path().join(format!("instance-{index}")))?;
        ensure!(
            report.began_at >= start,
            "{} is before {start}",
            report.began_at
        );
    }
    std::fs::write(dir.path().join("log"), log)?;

    let [zero, one, log] =
        ["instance-0", "instance-1", "log"].map(|name| format!("{folder}/{name}"));
    let mut reports = Vec::new();
    for results in [&[&*zero, &*one][..], &[&*log]] {
        let output = load(&[&["merge", "--report", &folder], results].concat())?.output()?;
        check_output(&output, 0, "sign: ")?;
        reports.push(Report::read(dir.path())?);
    }
    let merged = &reports[0];
    ensure!(*merged == reports[1], "{reports:?}");
    ensure!(
        merged.all.done == 200 && merged.agents.count == 8,
        "{merged:?}"
    );

    let output = load(&["merge", &log, "--slo", "p50=1us"])?.output()?;
    check_output(&output, 9, "the objective p50=1us was not met")?;
    check_output(&load(&["merge", &zero])?.output()?, 1, "have no results: 1")?;
    check_output(&second.output()?, 2, "choose a later time")
}
