//! Tracks which agents may hold SVIDs of an authority, on clusters of real processes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::server::localauthority::v1 as api;
use chancery_api::spire::api::server::localauthority::v1::local_authority_client::LocalAuthorityClient;
use chancery_tests::agent::{Agent, attest_call, key_and_csr};
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually, text};
use chancery_tests::host::Host;
use chancery_tests::tls::{Trust, connect, connect_admin};
use serde_json::Value;

const STOP: i32 = 19;
const CONTINUE: i32 = 18;
const KILL: i32 = 9;

/// Runs a command that must succeed; returns its output.
fn run(cluster: &Cluster, node: &Node, args: &[&str]) -> anyhow::Result<String> {
    let output = cluster.cli(node, args)?;
    ensure!(output.status.success(), "{args:?}: {}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a command that must fail; returns its error.
fn refused(cluster: &Cluster, node: &Node, args: &[&str]) -> anyhow::Result<String> {
    let output = cluster.cli(node, args)?;
    ensure!(!output.status.success(), "{args:?}: {}", text(&output));
    Ok(String::from_utf8(output.stderr)?)
}

fn json(cluster: &Cluster, node: &Node, args: &[&str]) -> anyhow::Result<Value> {
    let args = [args, &["-output", "json"]].concat();
    Ok(serde_json::from_str(&run(cluster, node, &args)?)?)
}

/// The holders that `show` reports.
struct Shown {
    active: String,
    old: Option<String>,
    holders: BTreeMap<String, (u64, bool)>,
    unheard: Vec<String>,
}

impl Shown {
    /// Number of holders of an authority, and whether there may be unknown ones.
    fn of(&self, authority_id: &str) -> (u64, bool) {
        self.holders.get(authority_id).copied().unwrap_or_default()
    }
}

fn show(cluster: &Cluster, node: &Node, kind: &str) -> anyhow::Result<Shown> {
    let reported = json(cluster, node, &["localauthority", kind, "show"])?;
    let id = |which: &str| reported[which]["authority_id"].as_str().map(str::to_owned);
    let all = reported["holders"]["authorities"].as_array();
    let one = |of: &Value| {
        let count = of["holders"].as_str()?.parse().ok()?;
        let id = of["authority_id"].as_str()?.to_owned();
        Some((id, (count, of["unnamed"].as_bool()?)))
    };
    let unheard = reported["holders"]["unheard"].as_array();
    Ok(Shown {
        active: id("active").context("no active authority")?,
        old: id("old"),
        holders: all.into_iter().flatten().filter_map(one).collect(),
        unheard: unheard
            .into_iter()
            .flatten()
            .filter_map(|node| node.as_str().map(str::to_owned))
            .collect(),
    })
}

/// Prepares and activates the next authority; returns the bundle at that time.
async fn rotate(cluster: &Cluster, node: &Node, kind: &str) -> anyhow::Result<Trust> {
    let reported = json(cluster, node, &["localauthority", kind, "prepare"])?;
    let id = reported["prepared_authority"]["authority_id"].as_str();
    let id = id.context("no prepared authority")?;
    run(
        cluster,
        node,
        &["localauthority", kind, "activate", "-authorityID", id],
    )?;
    trust(cluster, node).await
}

async fn trust(cluster: &Cluster, node: &Node) -> anyhow::Result<Trust> {
    let mut client = BundleClient::new(connect_admin(&node.admin_socket).await?);
    let request = GetBundleRequest { output_mask: None };
    let bundle = client.get_bundle(request).await?.into_inner();
    Ok(Trust {
        roots: bundle
            .x509_authorities
            .into_iter()
            .map(|a| a.asn1)
            .collect(),
        ..cluster.trust()?
    })
}

async fn attest(cluster: &Cluster, node: &Node) -> anyhow::Result<Agent> {
    let token = cluster.token(node).await?;
    Agent::attest(&node.api, &trust(cluster, node).await?, &token, None).await
}

/// Creates entries for the agent's workloads; returns their IDs.
async fn workloads(
    cluster: &Cluster,
    node: &Node,
    agent: &Agent,
    paths: &[&str],
) -> anyhow::Result<Vec<String>> {
    let entries = paths.iter().map(|path| cluster.entry(agent.path(), path));
    cluster.create(node, entries.collect()).await?;
    let channel = agent.connect(&node.api).await?;
    let entries = agent.sync(channel).await?;
    Ok(entries.into_iter().map(|entry| entry.id).collect())
}

async fn sign(agent: &Agent, node: &Node, ids: &[String]) -> anyhow::Result<()> {
    let signed = agent.sign(agent.connect(&node.api).await?, ids).await?;
    for svid in signed {
        svid.map_err(|status| anyhow::anyhow!("not signed: {status:?}"))?;
    }
    Ok(())
}

fn step(kind: &str, step: &str, id: &str) -> [String; 5] {
    ["localauthority", kind, step, "-authorityID", id].map(str::to_owned)
}

/// Runs a step of a rotation that must succeed or fail as given; returns its output.
fn steps(
    cluster: &Cluster,
    node: &Node,
    args: &[String],
    accepted: bool,
) -> anyhow::Result<String> {
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    match accepted {
        true => run(cluster, node, &args),
        false => refused(cluster, node, &args),
    }
}

/// Waits until every node reports no holder of an authority; returns how long that took.
async fn until_no_holders(cluster: &Cluster, id: &str) -> anyhow::Result<Duration> {
    let began = Instant::now();
    for node in cluster.nodes() {
        let shown = || async {
            let shown = show(cluster, node, "x509")?;
            Ok((shown.of(id) == (0, false) && shown.unheard.is_empty()).then_some(()))
        };
        let left = eventually("no holders left", LIMIT, shown).await;
        left.with_context(|| format!("{:?}", show(cluster, node, "x509").map(|s| s.holders)))?;
    }
    Ok(began.elapsed())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_with_watching_agents_leaves_no_holders_within_seconds() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    let [one, two, three] = &nodes[..] else {
        anyhow::bail!("not three nodes");
    };
    let uid = rustix::process::geteuid().as_raw();
    let hosts = [Host::start(&cluster).await?, Host::start(&cluster).await?];
    for (at, host) in hosts.iter().enumerate() {
        host.serves().await?;
        let entry = host.entry(&cluster, &format!("/web-{at}"), uid);
        cluster.create(one, vec![entry]).await?;
        let fetch = || async { Ok(host.run(&["api", "fetch", "x509"]).ok()) };
        eventually("an SVID", LIMIT, fetch).await?;
    }
    let mut old = show(&cluster, three, "x509")?.active;
    let held =
        || async { Ok((show(&cluster, three, "x509")?.of(&old) == (2, false)).then_some(())) };
    eventually("both agents count", LIMIT, held).await?;

    // The second round follows a restart of each node, which clears its memory of signed SVIDs.
    for is_restarted in [false, true] {
        if is_restarted {
            for node in &nodes {
                cluster.signal(&node.id, KILL)?;
                cluster.restart(&node.id, &[])?;
                eventually("the node is ready again", LIMIT, || async {
                    Ok(show(&cluster, node, "x509")
                        .ok()
                        .filter(|s| s.unheard.is_empty()))
                })
                .await?;
            }
        }
        rotate(&cluster, one, "x509").await?;
        let why = steps(&cluster, two, &step("x509", "revoke", &old), false)?;
        ensure!(why.contains("still have SVIDs of authority"), "{why}");
        steps(&cluster, two, &step("x509", "taint", &old), true)?;
        let took = until_no_holders(&cluster, &old).await?;
        println!("no holders left {took:?} after the authority was tainted");
        // A minute after a signature, a node no longer waits for a later report.
        ensure!(took < Duration::from_secs(45), "{took:?}");
        steps(&cluster, three, &step("x509", "revoke", &old), true)?;
        for host in &hosts {
            host.run(&["api", "fetch", "x509"])?;
        }
        old = show(&cluster, three, "x509")?.active;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_agent_without_reports_counts_until_svids_expire() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options {
        extra: "\n[issuance]\nagent_ttl = \"20s\"\ndefault_x509_svid_ttl = \"10s\"\n",
        ..Options::default()
    })?;
    let (here, there) = (&cluster.nodes()[0], &cluster.nodes()[1]);
    let first = show(&cluster, there, "x509")?.active;
    ensure!(show(&cluster, there, "x509")?.of(&first) == (0, false));
    let agent = attest(&cluster, here).await?;
    let ids = workloads(&cluster, here, &agent, &["/one", "/two"]).await?;
    ensure!(ids.len() == 2);
    sign(&agent, there, &ids).await?;
    for node in cluster.nodes() {
        ensure!(show(&cluster, node, "x509")?.of(&first) == (1, false));
    }

    rotate(&cluster, there, "x509").await?;
    let shown = show(&cluster, there, "x509")?;
    ensure!(shown.old.as_deref() == Some(&*first) && shown.of(&first) == (1, false));
    let pretty = run(&cluster, there, &["localauthority", "x509", "show"])?;
    ensure!(pretty.contains("  1 holder left, until 20"), "{pretty}");
    steps(&cluster, here, &step("x509", "taint", &first), true)?;
    let revoke = step("x509", "revoke", &first);
    let why = steps(&cluster, there, &revoke, false)?;
    ensure!(
        why.contains("1 holder (spiffe://example.org/spire/agent/join_token/")
            && why.contains("still has SVIDs of authority")
            && why.contains("-force"),
        "{why}"
    );
    until_no_holders(&cluster, &first).await?;
    let pretty = run(&cluster, there, &["localauthority", "x509", "show"])?;
    ensure!(pretty.contains("  No holders left"), "{pretty}");
    steps(&cluster, there, &revoke, true)?;

    // With -force, and through the API, revocation does not wait for holders.
    for by_api in [false, true] {
        let old = show(&cluster, here, "x509")?.active;
        attest(&cluster, here).await?;
        rotate(&cluster, here, "x509").await?;
        steps(&cluster, here, &step("x509", "taint", &old), true)?;
        let mut revoke = step("x509", "revoke", &old).to_vec();
        steps(&cluster, here, &revoke, false)?;
        if by_api {
            let mut client = LocalAuthorityClient::new(connect_admin(&here.admin_socket).await?);
            let request = api::RevokeX509AuthorityRequest { authority_id: old };
            client.revoke_x509_authority(request).await?;
        } else {
            revoke.push("-force".to_owned());
            steps(&cluster, here, &revoke, true)?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_minted_jwt_and_deleted_agents_count_until_expiry() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let [here, there, third] = cluster.nodes() else {
        anyhow::bail!("not three nodes");
    };
    let jwt = show(&cluster, here, "jwt")?.active;
    let x509 = show(&cluster, here, "x509")?.active;
    let agent = attest(&cluster, here).await?;
    let ids = workloads(&cluster, here, &agent, &["/one"]).await?;
    ensure!(show(&cluster, third, "jwt")?.of(&jwt) == (0, false));
    let channel = agent.connect(&here.api).await?;
    agent.jwt(channel, &ids[0], "somebody").await?;
    ensure!(show(&cluster, third, "jwt")?.of(&jwt) == (1, false));
    rotate(&cluster, there, "jwt").await?;
    steps(&cluster, here, &step("jwt", "taint", &jwt), true)?;
    let why = steps(&cluster, third, &step("jwt", "revoke", &jwt), false)?;
    ensure!(why.contains("still has SVIDs of authority"), "{why}");

    let mint = ["x509", "mint", "-spiffeID", "spiffe://example.org/minted"];
    run(&cluster, there, &mint)?;
    ensure!(show(&cluster, third, "x509")?.of(&x509) == (2, false));
    run(
        &cluster,
        there,
        &["agent", "evict", "-spiffeID", &agent.svid.id],
    )?;
    ensure!(show(&cluster, third, "x509")?.of(&x509) == (2, false));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_svid_signed_without_quorum_is_recorded_later() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    let [here, there, alone] = &nodes[..] else {
        anyhow::bail!("not three nodes");
    };
    let first = show(&cluster, here, "x509")?.active;
    let agent = attest(&cluster, here).await?;
    let ids = workloads(&cluster, here, &agent, &["/one"]).await?;
    // The agent's connection authenticates now, while a quorum exists.
    sign(&agent, here, &ids).await?;
    ensure!(show(&cluster, alone, "x509")?.of(&first) == (1, false));
    for other in [here, there] {
        cluster.signal(&other.id, STOP)?;
    }
    let outcome = async {
        let begun = Instant::now();
        // The first SVID that this node signs for this agent.
        sign(&agent, alone, &ids).await?;
        println!("without a quorum: first SVID after {:?}", begun.elapsed());
        let begun = Instant::now();
        sign(&agent, alone, &ids).await?;
        println!("second SVID after {:?}", begun.elapsed());
        anyhow::Ok(())
    }
    .await;
    cluster.signal(&alone.id, KILL)?;
    for other in [here, there] {
        cluster.signal(&other.id, CONTINUE)?;
    }
    outcome?;
    let unheard = eventually("a quorum", LIMIT, || async {
        let shown = show(&cluster, here, "x509")?;
        Ok((shown.of(&first).0 == 1 && shown.unheard.len() == 1).then_some(shown.unheard))
    })
    .await?;
    ensure!(unheard == [alone.id.clone()], "{unheard:?}");
    cluster.restart(&alone.id, &[])?;
    let reported = eventually(
        "the holders that the node had not reported",
        LIMIT,
        || async {
            let shown = show(&cluster, here, "x509")?;
            Ok(shown.unheard.is_empty().then_some(shown.of(&first)))
        },
    )
    .await?;
    ensure!(reported == (1, true), "{reported:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_agent_svid_refused_without_quorum_is_not_recorded() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    let [here, there, alone] = &nodes[..] else {
        anyhow::bail!("not three nodes");
    };
    let agent = attest(&cluster, here).await?;
    let token = cluster.token(alone).await?;
    // Connections authenticate now, while a quorum exists.
    let renews_on = agent.connect(&alone.api).await?;
    agent.sync(renews_on.clone()).await?;
    let attests_on = connect(&alone.api, &agent.trust, None, None).await?;
    for other in [here, there] {
        cluster.signal(&other.id, STOP)?;
    }
    let (_, csr) = key_and_csr()?;
    let (attested, renewed) =
        tokio::join!(attest_call(attests_on, &token, csr), agent.renew(renews_on));
    let debts = cluster.dir().join("node-3/data/unnoted-holders");
    let owes = debts.exists();
    for other in [here, there] {
        cluster.signal(&other.id, CONTINUE)?;
    }
    ensure!(
        attested.is_err() && renewed.is_err(),
        "attested or renewed without a quorum"
    );
    ensure!(!owes, "{} was written", debts.display());
    Ok(())
}
