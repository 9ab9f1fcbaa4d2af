//! The scenario `hosts`, beside a real agent and through the loss of a node; the servers' limits.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use anyhow::{Context as _, ensure};
use chancery_load::report::Report;
use chancery_tests::cluster::{Cluster, LIMIT, Options, eventually, series, text};
use chancery_tests::host::Host;

use super::{agents, check_output, load, run};

const WORKLOADS: u32 = 15;
/// The call that ends the renewal of an agent's SVID.
const LAST_CALL: &str = "GetWindow";
const CONNECTIONS: &str = "open connections";

fn cluster(nodes: usize, extra: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "memory",
        extra,
        ..Options::default()
    })
}

/// Calls by method, signatures, handshakes and connections.
type Counts = BTreeMap<String, i64>;

/// What the only host of a cluster does from one renewal of its own SVID to the next.
#[derive(Debug, Default)]
struct Cycles {
    /// The totals at the end of the last cycle.
    last: Counts,
    all: Vec<Counts>,
}

impl Cycles {
    fn observe(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let now = totals(cluster)?;
        if now.get(LAST_CALL) != self.last.get(LAST_CALL) {
            let since = |(name, total): (&String, &i64)| {
                let before = self.last.get(name).filter(|_| name != CONNECTIONS);
                (name.clone(), total - before.unwrap_or(&0))
            };
            let cycle = now.iter().map(since).filter(|(_, count)| *count != 0);
            self.all.push(cycle.collect());
            self.last = now;
        }
        Ok(())
    }
}

fn totals(cluster: &Cluster) -> anyhow::Result<Counts> {
    let mut totals = Counts::new();
    for node in cluster.nodes() {
        for (series, value) in series(&node.metrics)? {
            let (metric, labels) = series.split_once('{').unwrap_or_default();
            let is_agent_port = labels.contains("port=\"agent\"");
            let name = match metric {
                "chancery_rpc_total" => labels.rsplit('/').next().and_then(|l| l.split('"').next()),
                "chancery_signatures_total" => Some("signatures"),
                "chancery_tls_handshakes_total" if is_agent_port => Some("handshakes"),
                "chancery_connections" if is_agent_port => Some(CONNECTIONS),
                _ => None,
            };
            if let Some(name) = name {
                *totals.entry(name.to_owned()).or_default() += value as i64;
            }
        }
    }
    Ok(totals)
}

/// On a busy machine, either host may send a call to a second node. So the test waits for a cycle of
/// each without that.
#[tokio::test(flavor = "multi_thread")]
async fn load_hosts_make_the_calls_and_connections_of_a_real_agent() -> anyhow::Result<()> {
    let lifetimes = "[issuance]\nagent_ttl = \"20s\"\ndefault_x509_svid_ttl = \"20s\"\n";
    let (real, simulated) = (cluster(3, lifetimes)?, cluster(3, lifetimes)?);
    let host = Host::start(&real).await?;
    let entries = (0..WORKLOADS).map(|at| host.entry(&real, &format!("/w{at}"), 7000 + at));
    real.create(&real.nodes()[0], entries.collect()).await?;
    let workloads = format!("--set=workloads={WORKLOADS}");
    let flags = [
        "--set=agents=1",
        &workloads,
        "--set=ttl=20s",
        "--duration=3m",
    ];
    let mut running = run(&simulated, "hosts", &flags)?
        .stdout(Stdio::null())
        .spawn()?;

    let cycles = Mutex::new([Cycles::default(), Cycles::default()]);
    let common = eventually("a cycle that both hosts have", LIMIT, || async {
        let [of_real, of_simulated] = &mut *chancery_base::lock(&cycles);
        of_real.observe(&real)?;
        of_simulated.observe(&simulated)?;
        let is_whole = |cycle: &&Counts| {
            cycle.get("RenewAgent") == Some(&1) && cycle.contains_key("BatchSignX509SVID")
        };
        let mut whole = of_real.all.iter().filter(is_whole);
        Ok(whole
            .find(|cycle| of_simulated.all.contains(cycle))
            .cloned())
    })
    .await;
    running.kill()?;
    running.wait()?;
    let common = common.with_context(|| format!("{cycles:#?}\n{}", host.log()))?;
    for name in ["Subscribe", "handshakes", "signatures", CONNECTIONS] {
        ensure!(common.contains_key(name), "{common:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_hosts_continue_without_a_node_and_size_the_cluster() -> anyhow::Result<()> {
    let cluster = cluster(3, "max_connections = 500\n")?;
    let folder = tempfile::tempdir()?;
    // So many that the follower has some. Each renews its SVIDs every 4 s.
    let flags = [
        "--set=agents=40",
        "--set=ttl=10s",
        "--duration=6s",
        "--exec=0s: kill -9 $FOLLOWER_PID",
        "--report",
    ];
    let output = run(&cluster, "hosts", &flags)?
        .arg(folder.path())
        .output()?;
    check_output(&output, 0, "hosts: ").with_context(|| cluster.logs())?;
    let report = Report::read(folder.path())?;
    let has_done = |name| {
        let mut operations = report.operations.iter();
        operations.any(|row| row.name == name && row.done > 0)
    };
    ensure!(
        has_done("sign") && has_done("sync") && report.cpu_ms_per_host_hour > Some(0.0),
        "{}",
        text(&output)
    );
    // The estimate subtracts no second server. On a busy machine, a survivor may not report either.
    let remaining = 400 * report.servers.members.len();
    let bound = format!(" {remaining} by connections, at 80 % of the limit of 500");
    ensure!(
        report.hosts.is_some_and(|hosts| hosts <= 800)
            && text(&output).contains(&bound)
            && text(&output).contains(" of 3 servers reported their usage"),
        "{}",
        text(&output)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_at_a_small_limit_of_connections_sizes_by_it_and_names_it() -> anyhow::Result<()> {
    let cluster = cluster(1, "max_connections = 20\n")?;
    let output = run(&cluster, "sign", &["--set=api=chancery", "--set=batch=5"])?.output()?;
    ensure!(
        text(&output).contains("\ncarries at most 16 hosts with 2 workloads each"),
        "{}",
        text(&output)
    );
    let output = run(&cluster, "sign", &["--set=agents=24"])?.output()?;
    let limit = "limited in the set-up: the servers' limit of connections (20, set by `api.max_connections`)";
    ensure!(
        !output.status.success() && text(&output).contains(limit),
        "{}",
        text(&output)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_that_may_fill_a_port_needs_the_flag() -> anyhow::Result<()> {
    let cluster = cluster(1, "max_connections = 20\n")?;
    let node = &cluster.nodes()[0];
    let sign = |verb: &[&str], flags: &[&str]| {
        let mut command = load(verb)?;
        command.args(["--scenario=sign", "--duration=1s", "--set=warmup=0s"]);
        command.args(["--set=rate=2", "--set=timeout=1m"]);
        command.args(["--server", &node.api, "--admin-socket"]);
        anyhow::Ok(command.arg(&node.admin_socket).args(flags).output()?)
    };
    let too_many = "may open 24 connections to node";
    for verb in [&["run"][..], &["capacity", "--slo=p50=1m"]] {
        let refused = sign(verb, &["--set=agents=24"])?;
        check_output(&refused, 1, too_many)?;
        check_output(&refused, 1, "its limit is 20 (api.max_connections)")?;
        check_output(&refused, 1, "add --displace-hosts")?;
    }
    let instances = [
        "--set=agents=12",
        "--instances=2",
        "--instance=0",
        "--start-at=2099-01-01T00:00:00Z",
        "--print-histograms",
    ];
    check_output(&sign(&["run"], &instances)?, 1, too_many)?;
    ensure!(node.metric(|of| of.contains("/CreateJoinToken"))? == 0.0);

    check_output(&sign(&["run"], &["--set=agents=2"])?, 0, "sign: ")?;
    let forced = text(&sign(&["run"], &["--set=agents=24", "--displace-hosts"])?);
    ensure!(forced.contains("limited in the set-up"), "{forced}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_with_too_few_open_files_refuses_before_the_set_up() -> anyhow::Result<()> {
    let cluster = cluster(1, "")?;
    let hosts = run(&cluster, "hosts", &["--set=agents=300"])?;
    let output = Command::new("sh")
        .args(["-c", "ulimit -n 256 && exec \"$@\"", "sh"])
        .arg(hosts.get_program())
        .args(hosts.get_args())
        .output()?;
    check_output(&output, 1, "may open only 256 files")?;
    ensure!(cluster.nodes()[0].metric(|of| of.contains("/CreateJoinToken"))? == 0.0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn load_that_may_displace_audit_events_needs_the_flag() -> anyhow::Result<()> {
    let cluster = cluster(1, "[audit.issuance]\nmax_size_mib = 1\n")?;
    let node = &cluster.nodes()[0];
    let sign = |verb: &[&str], flags: &[&str]| {
        let mut command = load(verb)?;
        command.args(["--scenario=sign", "--duration=1s", "--set=warmup=0s"]);
        command.args(["--set=rate=2", "--set=api=chancery", "--set=timeout=1m"]);
        command.args(["--server", &node.api, "--admin-socket"]);
        anyhow::Ok(command.arg(&node.admin_socket).args(flags).output()?)
    };
    for verb in [&["run"][..], &["capacity", "--slo=p50=1m"]] {
        let refused = sign(verb, &["--set=batch=500", "--set=rate=4"])?;
        check_output(&refused, 1, "to the issuance audit log of node")?;
        check_output(&refused, 1, "add --displace-audit-events")?;
    }
    ensure!(node.metric(|of| of.contains("/CreateJoinToken"))? == 0.0);

    check_output(&sign(&["run"], &[])?, 0, "sign: ")?;
    let flags = ["--set=batch=500", "--set=rate=3", "--set=agents=2"];
    check_output(&sign(&["run"], &flags)?, 1, "add --displace-audit-events")?;
    let flags = [&flags[..], &["--displace-audit-events"]].concat();
    check_output(&sign(&["run"], &flags)?, 0, "sign: ")?;
    ensure!(agents(node).await?.is_empty());
    Ok(())
}
