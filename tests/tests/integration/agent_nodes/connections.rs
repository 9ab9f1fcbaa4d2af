//! An agent's one connection: what it carries, how long it lives, and what ends it.

use std::sync::{Arc, Mutex};

use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::chancery::watch::v1::{SubscribeRequest, Update};
use chancery_base::lock;
use chancery_client::proxy::Proxy;
use chancery_client::servers::Servers;
use chancery_client::watch::WatchStream;
use chancery_tests::agent::Agent;
use chancery_tests::tls::ClientIdentity;
use futures::{StreamExt as _, stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::*;

fn start(nodes: usize, extra: &str) -> anyhow::Result<Cluster> {
    Cluster::start(&Options {
        nodes,
        keys: "disk",
        extra,
        ..Options::default()
    })
}

/// A new agent, and its client of `address`.
async fn client(cluster: &Cluster, address: &str) -> anyhow::Result<(Agent, Servers)> {
    let node = &cluster.nodes()[0];
    let token = cluster.token(node).await?;
    let agent = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    let identity = ClientIdentity {
        chain: agent.svid.chain.clone(),
        key: agent.svid.key.clone(),
    };
    let servers = Servers::new(vec![address.to_owned()], None, Proxy::default())?;
    servers.become_known(agent.trust.clone(), &identity)?;
    Ok((agent, servers))
}

async fn open(servers: &Servers) -> anyhow::Result<WatchStream<'_>> {
    let open = || async {
        Ok(Some(
            WatchStream::open(servers, SubscribeRequest::default()).await?,
        ))
    };
    eventually("a stream", LIMIT, open).await
}

/// The next update; `None` if the stream has ended, with or without an error.
async fn next(stream: &mut WatchStream<'_>) -> anyhow::Result<Option<Update>> {
    let next = timeout(LIMIT, stream.next()).await;
    Ok(next.context("the stream is silent")?.ok().flatten())
}

/// Whether the node sent this because the connection has reached its age.
fn is_confirmation(update: &Update) -> bool {
    let empty = Update {
        feed_index: update.feed_index,
        holds: update.holds.clone(),
        server_time: update.server_time,
        ..Update::default()
    };
    *update == empty && update.server_time.is_some()
}

fn calls(node: &Node, method: &str) -> anyhow::Result<f64> {
    node.metric(|series| series.starts_with("chancery_rpc_total") && series.contains(method))
}

fn connections(nodes: &[Node]) -> anyhow::Result<f64> {
    let open =
        |node: &Node| node.metric(|series| series == r#"chancery_connections{port="agent"}"#);
    nodes.iter().map(open).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_outlives_its_age_only_with_heartbeats_and_until_an_eviction()
-> anyhow::Result<()> {
    let cluster = start(1, "max_connection_age = '3s'\nconnection_drain = '1s'\n")?;
    let node = &cluster.nodes()[0];
    let (agent, servers) = client(&cluster, &node.api).await?;

    // An agent of an earlier release.
    let requests = stream::iter([SubscribeRequest::default()]).chain(stream::pending());
    let mut older = WatchClient::new(agent.connect(&node.api).await?);
    let mut updates = older.subscribe(requests).await?.into_inner();
    while let Ok(Some(update)) = timeout(LIMIT, updates.message()).await? {
        ensure!(
            update.heartbeat.is_none() && !is_confirmation(&update),
            "{update:?}"
        );
    }

    let (mut stream, began) = (open(&servers).await?, Instant::now());
    let mut confirmations = 0;
    while confirmations < 2 {
        match next(&mut stream).await? {
            Some(update) => confirmations += usize::from(is_confirmation(&update)),
            // A node that is too busy to confirm its own state closes all streams.
            None => {
                ensure!(began.elapsed() < LIMIT, "each stream has ended early");
                drop(stream);
                (stream, confirmations) = (open(&servers).await?, 0);
            }
        }
    }

    let evicted = cluster.cli(node, &["agent", "evict", "-spiffeID", &agent.svid.id])?;
    ensure!(evicted.status.success(), "{}", text(&evicted));
    while next(&mut stream).await?.is_some() {}
    // The client still has its connection.
    let is_closed = || async { Ok((connections(cluster.nodes())? < 1.0).then_some(())) };
    eventually("the end of the connection", LIMIT, is_closed).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_of_an_agent_that_does_not_renew_ends_after_the_expiry() -> anyhow::Result<()> {
    // Its connection could live for longer than `LIMIT`.
    let cluster = start(
        1,
        "max_connection_age = '8s'\n[issuance]\nagent_ttl = '15s'\n",
    )?;
    let (_, servers) = client(&cluster, &cluster.nodes()[0].api).await?;
    let (mut stream, began) = (open(&servers).await?, Instant::now());
    while next(&mut stream).await?.is_some() {
        ensure!(began.elapsed() < LIMIT, "the stream continues");
    }
    Ok(())
}

/// A load balancer that sends each new connection to the current `backend`. Returns its address.
async fn balance(backend: Arc<Mutex<String>>, tasks: &mut JoinSet<()>) -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let backend = lock(&backend).clone();
            connections.spawn(async move {
                let mut server = TcpStream::connect(backend).await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    Ok(address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_behind_a_load_balancer_moves_to_a_node_that_has_returned() -> anyhow::Result<()> {
    let mut cluster = start(3, "")?;
    let [staying, returning] = [0, 2].map(|at| cluster.nodes()[at].clone());
    let (backend, mut tasks) = (Arc::new(Mutex::new(staying.api.clone())), JoinSet::new());
    let address = balance(Arc::clone(&backend), &mut tasks).await?;
    let (_, servers) = client(&cluster, &address).await?;
    let mut stream = open(&servers).await?;

    cluster.signal(&returning.id, KILL)?;
    crate::disks::node::reports(&staying, "member_down").await?;
    cluster.restart(&returning.id, &[])?;
    lock(&backend).clone_from(&returning.api);
    let began = Instant::now();
    while connections(std::slice::from_ref(&returning))? < 1.0 {
        ensure!(began.elapsed() < LIMIT, "the agent has kept its connection");
        while next(&mut stream).await?.is_some() {}
        drop(stream);
        stream = open(&servers).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_renews_its_svids_in_one_call() -> anyhow::Result<()> {
    const SVIDS: u32 = 15;
    let cluster = start(1, "")?;
    let (node, host) = (&cluster.nodes()[0], Host::start(&cluster).await?);
    host.serves().await?;
    let entry = |n: u32| types::Entry {
        x509_svid_ttl: 30,
        ..host.entry(&cluster, &format!("/w{n}"), n)
    };
    cluster
        .create(node, (0..SVIDS).map(entry).collect())
        .await?;
    let renewed = || async {
        let events = cluster.cli(node, &["audit", "search", "-event", "workload_x509_svid"])?;
        let signed = text(&events).matches("workload_x509_svid").count();
        Ok((signed >= 2 * SVIDS as usize).then_some(()))
    };
    eventually("the renewal", LIMIT, renewed).await?;
    // With a time for each SVID, renewals would take a call in each of three or four seconds.
    let batches = calls(node, "/BatchSignX509SVID")?;
    let events = cluster.cli(node, &["audit", "search", "-event", "workload_x509_svid"])?;
    let signed = u32::try_from(text(&events).matches("workload_x509_svid").count())?;
    ensure!(
        batches <= f64::from(signed / SVIDS + 1),
        "{batches} calls, {signed} SVIDs"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_uses_one_connection_and_leaves_its_node_if_it_hangs() -> anyhow::Result<()> {
    let cluster = start(3, "")?;
    let (nodes, host) = (cluster.nodes(), Host::start(&cluster).await?);
    serve_me(&cluster, host.parent()).await?;
    let mut workload = Workload::on(&host).await?;
    workload.first().await?;
    let mut fleet = [(host, workload)];

    // A busy machine can make the agent try another node for a moment.
    let began = Instant::now();
    let watched = loop {
        let checks = || {
            nodes
                .iter()
                .map(|node| calls(node, "/GetRegion"))
                .sum::<anyhow::Result<f64>>()
        };
        let before = checks()?;
        let signed = drive(&cluster, &mut fleet, 10).await?;
        if let Some(at) = signed.iter().position(|calls| *calls == 10)
            && checks()? <= before
            && connections(nodes)? <= 1.0
        {
            break at;
        }
        ensure!(began.elapsed() < LIMIT, "calls {signed:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    };

    let [(host, _)] = &fleet;
    cluster.signal(&nodes[watched].id, STOP)?;
    let uid = rustix::process::geteuid().as_raw();
    let entry = host.entry(&cluster, "/new", uid);
    cluster
        .create(&nodes[(watched + 1) % nodes.len()], vec![entry])
        .await?;
    let created = Instant::now();
    let has_entry = || async {
        let svids = host.run(&["api", "fetch", "x509"])?;
        Ok(svids.contains("spiffe://example.org/new").then_some(()))
    };
    // Twice the guarantee, because other tests share the machine.
    eventually("the new entry", 2 * HANG_MAX, has_entry).await?;
    println!("the entry took {:?}", created.elapsed());
    let log = host.log();
    let mut outages = log.lines().filter(|line| line.contains("cannot reach"));
    ensure!(!outages.any(|line| line.contains("is silent")), "{log}");
    cluster.signal(&nodes[watched].id, CONTINUE)
}
