//! How Chancery's agent discovers nodes, attests to them and selects among them, with real
//! processes.

mod connections;
pub(crate) mod fleet;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::types;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, count, eventually, pace, text};
use chancery_tests::host::{Host, Setup};
use chancery_tests::names::AllNodes;
use fleet::Workload;

/// Longest time that a workload may wait when a node hangs: ten times the target.
const HANG_MAX: Duration = Duration::from_secs(10);
/// Signals.
const KILL: i32 = 9;
const CONTINUE: i32 = 18;
const STOP: i32 = 19;

/// Creates an entry for the processes of this user, with `agent` as parent.
pub(crate) async fn serve_me(cluster: &Cluster, agent: &str) -> anyhow::Result<()> {
    let mut entry = cluster.entry(agent, "/me");
    entry.selectors = vec![types::Selector {
        r#type: "unix".into(),
        value: format!("uid:{}", rustix::process::geteuid().as_raw()),
    }];
    let made = cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    ensure!(made.iter().all(|(status, _)| status.code == 0), "{made:?}");
    Ok(())
}

fn section(key: &Path, certificate: &Path) -> String {
    format!(
        "[node_attestor.x509pop]\nprivate_key_path = '{}'\ncertificate_path = '{}'\n",
        key.display(),
        certificate.display()
    )
}

/// One node that accepts X.509 certificates for attestation, as `mode` says.
fn one_node(mode: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        extra: &format!("[node_attestors.x509pop]\n{mode}\n"),
        ..Options::default()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_x509pop_with_enterprise_certificate_attests() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?;
    let mut params = rcgen::CertificateParams::new(Vec::new())?;
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    std::fs::write(path("root.pem"), params.self_signed(&key)?.pem())?;
    let root = rcgen::Issuer::new(params, key);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)?;
    let mut params = rcgen::CertificateParams::new(Vec::new())?;
    params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
    let certificate = params.signed_by(&key, &root)?;
    std::fs::write(path("host.pem"), certificate.pem())?;
    std::fs::write(path("host.key"), key.serialize_pem())?;

    let cluster = one_node(&format!("ca_bundle_path = {:?}", path("root.pem")))?;
    let more = format!(
        "keys = 'memory'\n{}",
        section(&path("host.key"), &path("host.pem"))
    );
    let mut agent = Host::with(Setup {
        more: &more,
        ..Setup::of(&cluster)
    })?;
    agent.serves().await?;
    let log = agent.log();
    ensure!(log.contains("/spire/agent/x509pop/"), "{log}");

    // The agent's key was only in memory, so the agent attests again. It still has the trust
    // bundle.
    agent.kill()?;
    let kept = std::fs::read_to_string(agent.state())?;
    ensure!(
        kept.contains("\"key\": \"\""),
        "the key was written to disk"
    );
    std::fs::remove_file(cluster.dir().join("bundle.pem"))?;
    agent.run_agent(&[])?;
    agent.serves().await?;
    ensure!(
        agent.log().matches("attested").count() == 2,
        "{}",
        agent.log()
    );

    // The agent refuses a new cluster until it receives that cluster's bundle. It does not return to the old
    // cluster either, although it knows a member that still runs.
    eventually("the agent to store the members", LIMIT, || async {
        let state = std::fs::read_to_string(agent.state())?;
        Ok(state.contains(&cluster.nodes()[0].api).then_some(()))
    })
    .await?;
    agent.kill()?;
    let other = one_node(&format!("ca_bundle_path = {:?}", path("root.pem")))?;
    let config = agent.config();
    let config_text = std::fs::read_to_string(&config)?;
    let config_text = config_text.replace(&cluster.nodes()[0].api, &other.nodes()[0].api);
    std::fs::write(&config, &config_text)?;
    agent.run_agent(&[])?;
    ensure!(
        !agent.ends().await?.success(),
        "the agent accepted an unknown server"
    );
    ensure!(
        agent.log().contains("no server is trusted"),
        "{}",
        agent.log()
    );
    let with_rebootstrap = format!("{config_text}[rebootstrap]\nmode = 'auto'\ndelay = '1s'\n");
    std::fs::write(&config, with_rebootstrap)?;
    let bundle = other.dir().join("bundle.pem").display().to_string();
    agent.run_agent(&["-trustBundle", &bundle])?;
    agent.serves().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_x509pop_with_minted_svid_reattests_repeatedly() -> anyhow::Result<()> {
    let cluster = one_node("mode = \"spiffe\"\n[issuance]\nagent_ttl = \"10s\"")?;
    let node = &cluster.nodes()[0];
    let dir = tempfile::tempdir()?;
    let id = "spiffe://example.org/spire-exchange/host-7";
    let folder = dir.path().display().to_string();
    let minted = cluster.cli(node, &["x509", "mint", "-spiffeID", id, "-write", &folder])?;
    ensure!(minted.status.success(), "{}", text(&minted));
    let more = section(&dir.path().join("key.pem"), &dir.path().join("svid.pem"));
    let agent = Host::with(Setup {
        more: &more,
        ..Setup::of(&cluster)
    })?;
    serve_me(&cluster, "/spire/agent/x509pop/host-7").await?;
    let mut workload = Workload::on(&agent).await?;
    workload.first().await.with_context(|| agent.log())?;
    let times = || async { Ok((agent.log().matches("attested").count() > 2).then_some(())) };
    let again = eventually("attestations in place of renewals", LIMIT, times).await;
    again.with_context(|| agent.log())?;
    let log = std::fs::read_to_string(&node.log)?;
    ensure!(!log.contains("ERROR"), "{log}");
    workload.sign().await?;

    let _clone = Host::with(Setup {
        more: &more,
        ..Setup::of(&cluster)
    })?;
    eventually("the report of the clone", LIMIT, || async {
        let health = text(&agent.command(&["healthcheck"])?.output()?);
        Ok(health
            .contains("another host has attested as this agent")
            .then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwt_svid_fetch_while_one_node_hangs_or_is_dead_succeeds() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let agent = Host::start(&cluster).await?;
    serve_me(&cluster, agent.parent()).await?;
    let mut workload = Workload::on(&agent).await?;
    workload.first().await?;
    // Long enough for the agent to retry the lost node several times.
    let span = Duration::from_secs(count(5, 60).try_into()?);
    let lost = &cluster.nodes()[1].id;
    for (what, signal) in [("hangs", STOP), ("is dead", KILL)] {
        cluster.signal(lost, signal)?;
        let (mut times, began) = (Vec::new(), Instant::now());
        while began.elapsed() < span {
            times.push(workload.sign().await.with_context(|| agent.log())?);
            pace().await;
        }
        times.sort();
        let slowest = *times.last().context("no call")?;
        let p99 = times[times.len() * 99 / 100];
        let answers = times.len();
        println!("one of three nodes {what}: {answers} answers, slowest {slowest:?}, p99 {p99:?}");
        ensure!(slowest < HANG_MAX, "{what}: {slowest:?}");
        if signal == STOP {
            cluster.signal(lost, CONTINUE)?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_join_by_dns_name_with_mostly_dead_addresses_succeeds() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let all = AllNodes::new(&cluster, &[2]).await?;
    let agent = Host::join(&cluster, all.setup(&cluster)).await?;
    serve_me(&cluster, agent.parent()).await?;
    let mut workload = Workload::on(&agent).await?;
    workload.first().await.with_context(|| agent.log())?;
    // The agent has received the member list and no longer needs the DNS name.
    drop(all);
    for _ in 0..20 {
        workload.sign().await.with_context(|| agent.log())?;
    }
    Ok(())
}

/// JWT-SVID requests that a node has received.
pub(crate) fn jwt_svid_calls(node: &Node) -> anyhow::Result<usize> {
    let calls =
        |series: &str| series.starts_with("chancery_rpc_total") && series.contains("/NewJWTSVID");
    Ok(node.metric(calls)? as usize)
}

/// Each workload requests `times` JWT-SVIDs; returns the number of calls that reached each node.
async fn drive(
    cluster: &Cluster,
    fleet: &mut [(Host, Workload)],
    times: usize,
) -> anyhow::Result<Vec<usize>> {
    let nodes = cluster.nodes().iter();
    let count = || {
        nodes
            .clone()
            .map(jwt_svid_calls)
            .collect::<anyhow::Result<Vec<_>>>()
    };
    let before = count()?;
    let signing = fleet.iter_mut().map(|(agent, workload)| async {
        for _ in 0..times {
            workload.sign().await.with_context(|| agent.log())?;
        }
        anyhow::Ok(())
    });
    futures::future::try_join_all(signing).await?;
    Ok(count()?
        .iter()
        .zip(before)
        .map(|(now, then)| now - then)
        .collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_after_node_restart_use_it_again() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "disk",
        ..Options::default()
    })?;
    let mut fleet = Vec::new();
    for _ in 0..count(30, 90) {
        let agent = Host::start(&cluster).await?;
        serve_me(&cluster, agent.parent()).await?;
        let workload = Workload::on(&agent).await?;
        fleet.push((agent, workload));
    }
    for (_, workload) in &mut fleet {
        workload.first().await?;
    }
    let lost = cluster.nodes()[2].id.clone();
    cluster.signal(&lost, KILL)?;
    for (agent, workload) in &mut fleet {
        for _ in 0..3 {
            workload.sign().await.with_context(|| agent.log())?;
        }
    }
    cluster.restart(&lost, &[])?;
    let returned = Instant::now();
    loop {
        let calls = drive(&cluster, &mut fleet, 1).await?;
        // Each agent calls the node that it watches, and chooses that at random. So the shares of
        // 30 agents vary widely.
        if calls[2] >= 2 {
            return Ok(());
        }
        ensure!(
            returned.elapsed() < LIMIT,
            "the agents did not rebalance: {calls:?}"
        );
        pace().await;
    }
}
