//! The runbook for a stolen CA key, with two departments and many agents. go-spiffe judges the certificates.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::chancery::watch::v1::{HeldAuthorities, SubscribeRequest};
use chancery_client::credentials;
use chancery_identity::bundle::X509Authority;
use chancery_load::fleet::{AgentConnection, Fleet};
use chancery_load::scenario::{Api, Operation, Scenario};
use chancery_load::target::{Target, TargetConfig};
use chancery_tests::cluster::{Cluster, Options, bin_dir, count, eventually, text};
use chancery_tests::go;
use chancery_tests::host::Host;
use chancery_tests::library::Workload;
use chancery_tests::nested::department;
use chancery_tests::pages::Pages;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

use super::{LIMIT, STOLEN_CA_KEY};

const WEB: &str = "spiffe://example.org/web";
const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotate_compromised_refuses_the_old_certificate_and_fails_no_handshake()
-> anyhow::Result<()> {
    let top = Cluster::start(&Options::default())?;
    let one = Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    };
    let (shop, bank) = (
        department(&top, "shop", one).await?,
        department(&top, "bank", one).await?,
    );
    let program = top.dir().join("workload");
    go::build("tests/interop/workloads/go", &program)?;
    let (_web_host, mut web) = workload(&shop, "web", &program).await?;
    let (_db_host, mut db) = workload(&bank, "db", &program).await?;
    let (stolen_host, mut thief) = workload(&top, "thief", &program).await?;
    let (honest, stolen) = (dial(&mut db).await?, dial(&mut thief).await?);
    // The thief keeps a certificate of the old key.
    let agent = format!("spiffe://example.org{}", stolen_host.parent());
    drop(stolen_host);
    let banned = top.cli(&top.nodes()[0], &["agent", "ban", "-spiffeID", &agent])?;
    ensure!(banned.status.success(), "{}", text(&banned));
    let _agents = watching_agents(&top, count(20, 1_000)).await?;
    web.get(&stolen).await?;

    let mut pages = Pages::read(&[format!("docs/runbooks/{STOLEN_CA_KEY}")])?;
    let mut shell = Command::new("bash");
    shell
        .args(["-ec", &pages.block(STOLEN_CA_KEY, "chancery rotate")?])
        .current_dir(top.dir())
        .env(
            "PATH",
            format!("{}:{}", bin_dir()?.display(), std::env::var("PATH")?),
        )
        .env("SPIRE_SERVER_PRIVATE_SOCKET", &top.nodes()[1].admin_socket);
    let (began, mut handshakes) = (Instant::now(), 0);
    let runbook = tokio::task::spawn_blocking(move || shell.output());
    while !runbook.is_finished() {
        web.get(&honest).await?;
        handshakes += 1;
        sleep(PAUSE).await;
    }
    let output = runbook.await??;
    ensure!(output.status.success(), "{}", text(&output));
    let ended = Instant::now();
    while !web
        .ask(&stolen)
        .await?
        .is_err_and(|why| why.contains("x509svid: could not verify"))
    {
        ensure!(
            ended.elapsed() < LIMIT,
            "the stolen certificate is still accepted"
        );
        sleep(PAUSE).await;
    }
    println!(
        "{}refused after {:.0?}; {handshakes} honest handshakes",
        text(&output),
        began.elapsed()
    );
    web.get(&honest).await?;
    pages.finish()
}

async fn workload(
    cluster: &Cluster,
    name: &'static str,
    program: &Path,
) -> anyhow::Result<(Host, Workload)> {
    let host = Host::start(cluster).await?;
    let mut entry = host.entry(
        cluster,
        &format!("/{name}"),
        rustix::process::geteuid().as_raw(),
    );
    entry.hint = name.to_owned();
    cluster.create(&cluster.nodes()[0], vec![entry]).await?;
    host.serves().await?;
    let socket = host.socket().display().to_string();
    let is_served = || async {
        Ok(host
            .run(&["api", "fetch", "x509", "-socketPath", &socket])?
            .contains(name)
            .then_some(()))
    };
    eventually("the workload's identity", LIMIT, is_served).await?;
    let workload = Workload::start(&host, name, Command::new(program))?;
    Ok((host, workload))
}

/// Lets a workload serve. Returns the request that connects to it.
async fn dial(server: &mut Workload) -> anyhow::Result<String> {
    let address = server.get(&format!("serve {WEB}")).await?;
    Ok(format!(
        "dial {address} spiffe://example.org/{}",
        server.language
    ))
}

async fn watching_agents(cluster: &Cluster, agents: usize) -> anyhow::Result<JoinSet<()>> {
    let target = Target::find(&TargetConfig::from_file(
        &cluster.dir().join("cluster.json"),
    )?)
    .await?;
    let scenario = Scenario {
        operation: Operation::Rekey,
        api: Api::Chancery,
        agents,
        workloads: 0,
        timeout: LIMIT,
        ..Scenario::default()
    };
    let fleet = Fleet::set_up(&target, &scenario, &Arc::default(), &|_, _, _| {}).await?;
    let run = |agent: Arc<AgentConnection>| async move {
        loop {
            if watch(&agent).await.is_err() {
                sleep(10 * PAUSE).await;
            }
        }
    };
    Ok(fleet.connections.iter().map(Arc::clone).map(run).collect())
}

/// Reports the authority of the agent's SVID until that is tainted, and then renews the SVID.
async fn watch(agent: &AgentConnection) -> anyhow::Result<()> {
    let (requests, outgoing) = mpsc::channel(2);
    requests.send(SubscribeRequest::default()).await?;
    let channel = agent.call(None, |channel| async { Ok(channel) }).await.1?;
    let mut updates = WatchClient::new(channel)
        .subscribe(ReceiverStream::new(outgoing))
        .await?
        .into_inner();
    let issuers = BTreeSet::from_iter(agent.svid().issuers());
    loop {
        let update = updates.message().await?.context("the stream has ended")?;
        for bundle in update.bundles {
            agent.trust(
                bundle
                    .x509_authorities
                    .iter()
                    .map(|root| root.asn1.clone())
                    .collect(),
            )?;
            for root in bundle
                .x509_authorities
                .into_iter()
                .filter(|root| root.tainted)
            {
                if issuers.contains(&X509Authority::new(root.asn1, true)?.authority_id()) {
                    return Ok(agent.renew(credentials::generate()?, None, LIMIT).await?);
                }
            }
        }
        let held = Some(HeldAuthorities {
            key_ids: issuers.iter().cloned().collect(),
        });
        requests
            .send(SubscribeRequest {
                feed_index: update.feed_index,
                held,
                ..SubscribeRequest::default()
            })
            .await?;
    }
}
