//! Runs `chancery-load` against a cluster of real processes: every scenario, and its error
//! messages.

mod distributed;
mod estate;
mod fleet;
mod hosts;
mod in_use;

use std::process::{Command, Output, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use chancery_api::chancery::swarm::v1::ListSwarmsRequest;
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::agent::v1::{BanAgentRequest, ListAgentsRequest};
use chancery_api::spire::api::types::Agent;
use chancery_tests::cluster::{
    Cluster, LIMIT, Node, Options, bin_dir, entry_ids, eventually, text,
};
use chancery_tests::faults::clock;
use chancery_tests::tls::connect_admin;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Small enough for a busy machine; agents sync often, so that the test does not wait for them.
const SMALL: [&str; 6] = [
    "duration=1s",
    "agents=4",
    "workloads=2",
    "warmup=200ms",
    "poll=200ms",
    "life=200ms",
];

fn load(args: &[&str]) -> anyhow::Result<Command> {
    let mut command = Command::new(bin_dir()?.join("chancery-load"));
    command.args(args).stdin(Stdio::null());
    Ok(command)
}

/// Runs a scenario with small counts and further flags.
fn run(cluster: &Cluster, scenario: &str, flags: &[&str]) -> anyhow::Result<Command> {
    let file = cluster.dir().join("cluster.json");
    let mut command = load(&["run", "--scenario", scenario, "--cluster"])?;
    command.arg(file);
    // A dead node refuses at once, so the client can wait for a slow one. Retries would only make it slower.
    command.args(["--set", "patience=9s"]);
    SMALL.iter().for_each(|change| {
        command.args(["--set", change]);
    });
    command.args(flags);
    Ok(command)
}

async fn agents(node: &Node) -> anyhow::Result<Vec<Agent>> {
    let mut client = AgentClient::new(connect_admin(&node.admin_socket).await?);
    let listed = client.list_agents(ListAgentsRequest::default()).await?;
    Ok(listed.into_inner().agents)
}

/// Checks the exit code, and that the first line contains `words`.
fn check_output(output: &Output, code: i32, words: &str) -> anyhow::Result<()> {
    let all = text(output);
    let first = all.lines().next().unwrap_or_default();
    ensure!(
        output.status.code() == Some(code) && first.contains(words),
        "{:?}\n{all}",
        output.status
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_every_scenario_reports_and_cleans_up() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let reports = tempfile::tempdir()?;
    let folder = reports
        .path()
        .to_str()
        .context("a path that is not UTF-8")?;
    let failover = ["--exec", "100ms: kill -9 $FOLLOWER_PID"];
    let scenarios: [(&str, &[&str]); 15] = [
        ("sign", &["--set", "batch=2"]),
        ("sign", &["--set", "batch=2", "--set", "api=chancery"]),
        ("jwt", &["--set", "connections=1", "--set", "api=chancery"]),
        ("attest", &[]),
        ("renew", &[]),
        ("sync", &[]),
        ("sync", &["--set", "watch=true"]),
        ("register", &[]),
        ("propagate", &[]),
        ("propagate", &["--set", "watch=true"]),
        ("churn", &["--set", "watch=true"]),
        ("steady", &["--set", "ttl=10s"]),
        ("herd", &[]),
        ("rotate", &[]),
        // Last, since it stops a node.
        ("failover", &failover),
    ];
    for (scenario, flags) in scenarios {
        let output = run(&cluster, scenario, &[flags, &["--report", folder]].concat())?.output()?;
        check_output(&output, 0, &format!("{scenario}: "))
            .with_context(|| format!("{flags:?}\n{}", cluster.logs()))?;
        let report: Value =
            serde_json::from_slice(&std::fs::read(reports.path().join("report.json"))?)?;
        let done = report["all"]["done"].as_u64().context("a number")?;
        ensure!(
            done > 0 && report["all"]["latency"]["p50"].as_f64() > Some(0.0),
            "{scenario}: {report}"
        );
        let page = std::fs::read_to_string(reports.path().join("report.html"))?;
        ensure!(
            page.contains(&format!("\"name\": \"{scenario}\"")),
            "{scenario}: {page}"
        );
        let node = &cluster.nodes()[0];
        if scenario != "failover" {
            let (entries, agents) = (entry_ids(node).await?, agents(node).await?);
            ensure!(
                entries.is_empty() && agents.is_empty(),
                "{scenario} left {entries:?} {agents:?}"
            );
        }
    }
    let output = load(&["compare", folder, folder])?.output()?;
    check_output(&output, 0, "second / first")?;
    ensure!(
        text(&output).contains("1.00x") && text(&output).contains("Chancery "),
        "{}",
        text(&output)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_after_stop_signal_cleans_up() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let running = run(&cluster, "sign", &["--rate=5", "--set=duration=2m"])?
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        eventually("an agent", LIMIT, || async {
            Ok(agents(node).await?.pop())
        })
        .await?;
        kill_process(Pid::from_child(&running), signal)?;
        let output = tokio::task::spawn_blocking(|| running.wait_with_output()).await??;
        let (entries, agents) = (entry_ids(node).await?, agents(node).await?);
        ensure!(
            entries.is_empty() && agents.is_empty(),
            "{signal:?} left {entries:?} {agents:?}"
        );
        check_output(&output, 1, "stopped")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_with_retry_after_node_death_completes_writes() -> anyhow::Result<()> {
    for scenario in ["attest", "register"] {
        let cluster = Cluster::start(&Options::default())?;
        let death = ["--exec", "100ms: kill -9 $FOLLOWER_PID"];
        let settings = ["--set", "retry=true", "--set", "rate=100"];
        // Without retries a third of the operations would fail; the test allows a twentieth.
        let output = run(&cluster, scenario, &[&death[..], &settings].concat())?.output()?;
        check_output(&output, 0, &format!("{scenario}: ")).with_context(|| cluster.logs())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_failure_sets_first_line_and_exit_code() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        ..Options::default()
    })?;
    let node = &cluster.nodes()[0];
    let socket = node
        .admin_socket
        .to_str()
        .context("a path that is not UTF-8")?;
    let at = |address, socket| {
        [
            "run",
            "--scenario",
            "sign",
            "--server",
            address,
            "--admin-socket",
            socket,
        ]
    };

    // Nothing listens on port 1.
    let output = load(&at("127.0.0.1:1", socket))?.output()?;
    check_output(&output, 3, "no server can be reached")?;
    let output = load(&at(&node.api, "/nonexistent"))?.output()?;
    check_output(&output, 3, "no admin socket answers")?;
    // Not the `faketime` program: it fails if a killed process had its process ID before.
    let in_30_years = SystemTime::now() + Duration::from_secs(30 * 365 * 86_400);
    let later = clock::environment_at(cluster.dir(), in_30_years)?;
    let output = load(&at(&node.api, socket))?.envs(later).output()?;
    check_output(&output, 4, "credentials have expired")?;
    let output = run(&cluster, "sgin", &[])?.output()?;
    check_output(&output, 2, "did you mean \"sign\"")?;
    let output = run(
        &cluster,
        "sign",
        &["--rate", "5000", "--set", "in_flight=1"],
    )?
    .output()?;
    check_output(&output, 7, "the rate was missed")?;
    let output = run(&cluster, "sign", &["--exec", "100ms: exit 9"])?.output()?;
    check_output(&output, 8, "`exit 9` failed")?;
    let hangs = [
        "--exec",
        "100ms: kill -STOP $LEADER_PID",
        "--exec",
        "2500ms: kill -CONT $LEADER_PID",
    ];
    let settings = ["--set", "timeout=1s", "--set", "duration=3s"];
    let output = run(&cluster, "sign", &[&hangs[..], &settings].concat())?.output()?;
    check_output(&output, 3, "servers did not answer")?;

    // The run fails if an agent is banned before all agents are ready.
    let calls = || {
        node.metric(|line| {
            line.starts_with("chancery_rpc_total") && line.contains("BatchNewX509SVID")
        })
    };
    let before = calls()?;
    let mut running = run(&cluster, "sign", &["--set", "duration=10s"])?;
    let running = running
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    eventually("a call", LIMIT, || async {
        Ok((calls()? > before).then_some(()))
    })
    .await?;
    let mut client = AgentClient::new(connect_admin(&node.admin_socket).await?);
    for agent in agents(node).await?.into_iter().take(2) {
        client.ban_agent(BanAgentRequest { id: agent.id }).await?;
    }
    let output = tokio::task::spawn_blocking(|| running.wait_with_output()).await??;
    check_output(&output, 5, "2 of 4 agents were refused")
}

#[tokio::test(flavor = "multi_thread")]
async fn load_search_finds_highest_rate_within_objective() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        ..Options::default()
    })?;
    let file = cluster.dir().join("cluster.json");
    let flags = [
        "--duration",
        "1s",
        "--rate",
        "50",
        "--set",
        "in_flight=1",
        "--set",
        "agents=2",
    ];
    let mut command = load(&[
        "capacity",
        "--scenario",
        "sign",
        "--slo",
        "p90=10s",
        "--cluster",
    ])?;
    let output = command.arg(file).args(flags).output()?;
    // One operation at a time, so the latency of one limits the rate.
    check_output(&output, 0, "operations a second keep the objective")?;
    let steps = text(&output);
    ensure!(
        steps.contains("\nkept")
            && steps.contains("\nbroken")
            && steps.contains("objective p90=10s: met\nlimited by: ")
            && steps.contains("\ncarries "),
        "{steps}"
    );
    Ok(())
}

/// Runs the scenario `swarm` with short phases, and checks that it deletes its swarm. Returns the
/// output and the report.
async fn run_swarm(cluster: &Cluster) -> anyhow::Result<(String, Value)> {
    let reports = tempfile::tempdir()?;
    let mut command = run(cluster, "swarm", &["--set", "rate=30"])?;
    for phase in ["x509", "wit", "wag", "revoke"] {
        command.args(["--set", &format!("{phase}_duration=1s")]);
    }
    for change in ["limit_duration=20ms", "bulk_batch=5", "revoke_rate=10"] {
        command.args(["--set", change]);
    }
    // At the highest rate that the check assumes, a small disk has too little room.
    command.arg("--displace-audit-events");
    let output = command.arg("--report").arg(reports.path()).output()?;
    check_output(&output, 0, "targets met, no errors").with_context(|| cluster.logs())?;
    let admin = connect_admin(&cluster.nodes()[0].admin_socket).await?;
    let mut client = SwarmsClient::new(admin);
    let left = client.list_swarms(ListSwarmsRequest {}).await?.into_inner();
    ensure!(left.swarms.is_empty(), "{left:?}");
    let report = std::fs::read(reports.path().join("report.json"))?;
    Ok((text(&output), serde_json::from_slice(&report)?))
}

fn phases(report: &Value) -> anyhow::Result<(&Vec<Value>, Vec<&str>)> {
    let phases = report["swarm"]["phases"].as_array().context("phases")?;
    let operations = phases.iter().filter_map(|p| p["operation"].as_str());
    Ok((phases, operations.collect()))
}

#[tokio::test(flavor = "multi_thread")]
async fn load_swarm_with_all_kinds_reports_every_phase() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        extra: "[issuance]\nenable_wit_svids = true\nenable_wags = true\n\
                jwt_issuer = \"https://oidc.example.org\"\n",
        ..Options::default()
    })?;
    let (output, report) = run_swarm(&cluster).await?;
    let (phases, operations) = phases(&report)?;
    ensure!(
        operations == ["mint-x509", "mint-wit", "mint-wag", "swarm", "revoke"],
        "{output}"
    );
    let positive = |value: &Value| value.as_f64() > Some(0.0);
    ensure!(phases.iter().all(|p| positive(&p["done"])), "{output}");
    ensure!(phases[..4].iter().all(|p| positive(&p["verified"])));
    let has_target = |p: &Value| positive(&p["of_limit"]) && positive(&p["target"]["rate"]);
    ensure!(phases[..3].iter().all(has_target), "{output}");
    let nodes = report["nodes"].as_array().context("nodes")?;
    ensure!(nodes.iter().all(|n| positive(&n["done"])), "{output}");
    ensure!(output.contains("for PKCS#11 keys"), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_swarm_with_disabled_kinds_skips_their_phases() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let (output, report) = run_swarm(&cluster).await?;
    ensure!(
        phases(&report)?.1 == ["mint-x509", "swarm", "revoke"],
        "{output}"
    );
    for words in [
        "WIT-SVIDs: skipped",
        "issuance.enable_wags",
        "for software keys",
    ] {
        ensure!(output.contains(words), "{output}");
    }
    Ok(())
}
