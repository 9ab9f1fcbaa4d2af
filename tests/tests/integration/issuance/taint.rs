//! An authority is tainted in mode `intermediate`: nodes drop their intermediates of it, all SVIDs
//! below it are replaced, and it is revoked, while agents work as stock agents do.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;

use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;

use super::*;

/// How often a stock agent fetches the bundle.
const SYNC: Duration = Duration::from_secs(5);

/// Time of the request for an SVID, and the root of its chain.
struct SignedSvid {
    requested_at: Instant,
    node: String,
    root: Vec<u8>,
}

/// What an agent recorded.
#[derive(Default)]
struct Record {
    handshakes: usize,
    issued: Vec<SignedSvid>,
}

/// An agent that requests SVIDs for its workload from all nodes in turn, and renews its own
/// SVID when the bundle shows its authority as tainted. The first failure ends it.
struct AgentLoop {
    stop: Arc<AtomicBool>,
    renewals: Arc<AtomicUsize>,
    rounds: Arc<AtomicUsize>,
    task: tokio::task::JoinHandle<anyhow::Result<Record>>,
}

/// The root of a chain.
fn root_of(svid: &Svid, trust: &Trust) -> anyhow::Result<Vec<u8>> {
    let hangs_from = |root: &&Vec<u8>| {
        let trust = Trust {
            roots: vec![(*root).clone()],
            ..trust.clone()
        };
        verify(svid, &trust).is_ok()
    };
    let root = trust.roots.iter().find(hangs_from);
    Ok(root.context("the SVID has no root in the bundle")?.clone())
}

impl AgentLoop {
    fn start(agent: Agent, nodes: Vec<Node>, entry: String) -> Self {
        let stop: Arc<AtomicBool> = Arc::default();
        let renewals: Arc<AtomicUsize> = Arc::default();
        let rounds: Arc<AtomicUsize> = Arc::default();
        let with_task = |task| Self {
            stop: Arc::clone(&stop),
            renewals: Arc::clone(&renewals),
            rounds: Arc::clone(&rounds),
            task,
        };
        let (stop, renewals) = (Arc::clone(&stop), Arc::clone(&renewals));
        let rounds = Arc::clone(&rounds);
        with_task(tokio::spawn(async move {
            let mut agent = agent;
            let mut record = Record::default();
            let mut synced = Instant::now();
            while !stop.load(Ordering::Relaxed) {
                let node = &nodes[record.handshakes % nodes.len()];
                let at = || format!("handshake {} at node {}", record.handshakes, node.id);
                let channel = agent.connect(&node.api).await.with_context(at)?;
                record.handshakes += 1;
                if synced.elapsed() >= SYNC {
                    synced = Instant::now();
                    let mut client = BundleClient::new(channel.clone());
                    let request = GetBundleRequest { output_mask: None };
                    let bundle = client.get_bundle(request).await?.into_inner();
                    let roots = bundle.x509_authorities;
                    agent.trust.roots = roots.iter().map(|a| a.asn1.clone()).collect();
                    let own = root_of(&agent.svid, &agent.trust)?;
                    if roots.iter().any(|root| root.tainted && root.asn1 == own) {
                        agent = agent.renew(channel.clone()).await.context("RenewAgent")?;
                        let next = root_of(&agent.svid, &agent.trust)?;
                        ensure!(next != own, "renewed by the tainted authority");
                        ensure!(agent.svid.chain.len() == 2, "not by an intermediate");
                        renewals.fetch_add(1, Ordering::Relaxed);
                    }
                }
                let requested_at = Instant::now();
                let signed = agent.sign(channel, std::slice::from_ref(&entry)).await?;
                let svid = signed.into_iter().next().context("an answer")?;
                let svid = svid.map_err(|s| anyhow::anyhow!("{} {}", s.code, s.message))?;
                ensure!(svid.chain.len() == 2, "not by an intermediate");
                // Signed by an authority that the agent does not know yet.
                let mut trust = agent.trust.clone();
                trust.roots = bundle_roots(node).await?;
                record.issued.push(SignedSvid {
                    requested_at,
                    node: node.id.clone(),
                    root: root_of(&svid, &trust)?,
                });
                rounds.fetch_add(1, Ordering::Relaxed);
                pace().await;
            }
            Ok(record)
        }))
    }

    async fn end(self) -> anyhow::Result<Record> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

/// Roots of the bundle, as a node returns them now.
async fn bundle_roots(node: &Node) -> anyhow::Result<Vec<Vec<u8>>> {
    let bundle = chancery_tests::documents::bundle(&node.admin_socket).await?;
    let roots = bundle.x509_authorities.into_iter();
    Ok(roots.map(|a| a.asn1).collect())
}

/// Waits until a node has logged that it dropped its intermediate of an authority.
async fn until_dropped(node: &Node, authority: &str) -> anyhow::Result<()> {
    let what = format!("node {} drops its intermediate of {authority}", node.id);
    eventually(&what, LIMIT, || async {
        let log = std::fs::read_to_string(&node.log)?;
        let reported = |line: &str| line.contains("dropped an intermediate CA");
        let mut lines = log.lines();
        Ok(lines
            .any(|line| reported(line) && line.contains(authority))
            .then_some(()))
    })
    .await
}

/// The agent must keep working until `done`.
async fn until(
    what: &str,
    agent_loops: &[AgentLoop],
    done: impl Fn(&AgentLoop) -> bool,
) -> anyhow::Result<()> {
    eventually(what, LIMIT, || async {
        Ok(agent_loops
            .iter()
            .all(|agent_loop| done(agent_loop) || agent_loop.task.is_finished())
            .then_some(()))
    })
    .await?;
    ensure!(
        agent_loops
            .iter()
            .all(|agent_loop| !agent_loop.task.is_finished()),
        "an agent failed: {what}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tainted_authority_loses_its_intermediates() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let nodes = cluster.nodes().to_vec();
    mode(&cluster, &nodes[0], &["intermediate"])?;
    for node in &nodes {
        eventually("each node follows", LIMIT, || async {
            Ok((server_chain_length(node).await? == 3).then_some(()))
        })
        .await?;
    }
    let mut agent_loops = Vec::new();
    for _ in 0..2 {
        let (agent, entry) = agent_with_entry(&cluster).await?;
        agent_loops.push(AgentLoop::start(agent, nodes.clone(), entry));
    }
    let mut tainted = Vec::new();
    for round in 0..count(1, 6) {
        let outcome = rotate(&cluster, &nodes, round, &agent_loops).await;
        match outcome {
            Ok(gone) => tainted.push(gone),
            Err(error) => {
                let failed = agent_loops
                    .into_iter()
                    .filter(|agent_loop| agent_loop.task.is_finished());
                for agent_loop in failed {
                    agent_loop.end().await?;
                }
                return Err(error.context(cluster.logs()));
            }
        }
    }
    let (mut handshakes, mut issued, mut between) = (0, 0, 0);
    let renewals: Vec<_> = agent_loops
        .iter()
        .map(|agent_loop| agent_loop.renewals.load(Ordering::Relaxed))
        .collect();
    for agent_loop in agent_loops {
        let record = agent_loop.end().await?;
        handshakes += record.handshakes;
        issued += record.issued.len();
        for issued_svid in &record.issued {
            for gone in tainted.iter().filter(|gone| gone.root == issued_svid.root) {
                ensure!(
                    issued_svid.requested_at < gone.dropped_at,
                    "node {} issued from an authority that it had dropped",
                    issued_svid.node
                );
                between += usize::from(issued_svid.requested_at > gone.tainted_at);
            }
        }
    }
    ensure!(renewals.iter().all(|n| *n == tainted.len()), "{renewals:?}");
    println!(
        "{handshakes} handshakes, 0 failed; {issued} SVIDs, 0 of a tainted authority after its intermediates were dropped, {between} before; renewals by agent {renewals:?}"
    );
    Ok(())
}

/// A tainted root, with the time of the taint and the time when every node had dropped its
/// intermediate.
struct TaintedRoot {
    root: Vec<u8>,
    tainted_at: Instant,
    dropped_at: Instant,
}

/// Rotates to another authority, through another node at each step and without a pause; taints and
/// revokes the previous one.
async fn rotate(
    cluster: &Cluster,
    nodes: &[Node],
    round: usize,
    agent_loops: &[AgentLoop],
) -> anyhow::Result<TaintedRoot> {
    let node = |step: usize| &nodes[(round + step) % nodes.len()];
    let before: BTreeSet<_> = bundle_roots(node(0)).await?.into_iter().collect();
    let root = before.iter().next().context("a root")?.clone();
    ensure!(before.len() == 1, "{} roots", before.len());
    let shown = cluster.json(node(0), &["localauthority", "x509", "show"])?;
    let old = shown["active"]["authority_id"].as_str().context("an id")?;
    let step = |at: usize, name: &str, id: &str| cluster.authority(node(at), "x509", name, id);
    let renewed: Vec<_> = agent_loops
        .iter()
        .map(|agent_loop| agent_loop.renewals.load(Ordering::Relaxed) + 1)
        .collect();

    let new = step(0, "prepare", "")?;
    step(1, "activate", &new)?;
    let began = Instant::now();
    step(2, "taint", old)?;
    let tainted_at = Instant::now();
    for node in nodes {
        until_dropped(node, old).await?;
    }
    let dropped_at = Instant::now();
    let roots = bundle_roots(node(0)).await?;
    let new_root = roots.into_iter().find(|der| *der != root);
    let trust = Trust {
        roots: vec![new_root.context("another root")?],
        ..cluster.trust()?
    };
    for node in nodes {
        eventually("a server SVID of the new authority", LIMIT, || async {
            connect(&node.api, &trust, None, None).await.map(Some)
        })
        .await?;
    }
    let shown_after = began.elapsed();
    until("agents renew", agent_loops, |agent_loop| {
        let of = agent_loops.iter().position(|l| std::ptr::eq(l, agent_loop));
        of.is_some_and(|of| agent_loop.renewals.load(Ordering::Relaxed) >= renewed[of])
    })
    .await?;
    let renewed_after = began.elapsed();
    // These agents do not report what they hold, so they would count until their SVIDs expire.
    ensure!(
        step(0, "revoke", old).is_err(),
        "revoked although SVIDs are in use"
    );
    let revoke = [
        "localauthority",
        "x509",
        "revoke",
        "-authorityID",
        old,
        "-force",
    ];
    cluster.json(node(0), &revoke)?;
    let revoked_after = began.elapsed();
    for node in nodes {
        ensure!(
            bundle_roots(node).await? == trust.roots,
            "the tainted root is still in the bundle"
        );
    }
    // All agents keep working with the remaining authorities after they fetch the bundle again.
    let seen: Vec<_> = agent_loops
        .iter()
        .map(|agent_loop| agent_loop.rounds.load(Ordering::Relaxed))
        .collect();
    until("agents keep working", agent_loops, |agent_loop| {
        let of = agent_loops.iter().position(|l| std::ptr::eq(l, agent_loop));
        of.is_some_and(|of| agent_loop.rounds.load(Ordering::Relaxed) >= seen[of] + 2 * nodes.len())
    })
    .await?;
    println!(
        "intermediates dropped after {} ms, server SVIDs of the new authority after {} ms, agents renewed after {} ms, revoked after {} ms",
        dropped_at.duration_since(began).as_millis(),
        shown_after.as_millis(),
        renewed_after.as_millis(),
        revoked_after.as_millis()
    );
    Ok(TaintedRoot {
        root,
        tainted_at,
        dropped_at,
    })
}
