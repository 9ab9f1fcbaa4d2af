//! A cluster of real processes with a killed leader, a slow follower, and without a quorum.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_tests::agent::{Agent, attest_call, key_and_csr};
use chancery_tests::cluster::{
    Cluster, LIMIT, Node, Options, count, entry_ids, eventually, long, pace,
};
use chancery_tests::tls::{connect, connect_admin};
use tokio::sync::Barrier;
use tonic::Code;

use crate::disks::node::{gone, leader_and_others};

const KILL: i32 = 9;
const STOP: i32 = 19;
const CONTINUE: i32 = 18;

/// Attests an agent at `node`.
async fn attest(cluster: &Cluster, node: &Node, source: Option<IpAddr>) -> anyhow::Result<Agent> {
    let token = cluster.token(node).await?;
    Agent::attest(&node.api, &cluster.trust()?, &token, source).await
}

/// Runs the agent protocol against one node until it is stopped; counts rounds and,
/// while the node should be up, failures.
struct Load {
    stop: Arc<AtomicBool>,
    rounds: Arc<AtomicUsize>,
    failures: Arc<std::sync::Mutex<Vec<String>>>,
    task: tokio::task::JoinHandle<()>,
}

fn load(agent: Agent, address: String) -> Load {
    let stop = Arc::new(AtomicBool::new(false));
    let rounds = Arc::new(AtomicUsize::new(0));
    let failures = Arc::new(std::sync::Mutex::new(Vec::new()));
    let (s, r, f) = (
        Arc::clone(&stop),
        Arc::clone(&rounds),
        Arc::clone(&failures),
    );
    let task = tokio::spawn(async move {
        while !s.load(Ordering::Relaxed) {
            match agent.round(&address).await {
                Ok(svids) if !svids.is_empty() => {
                    r.fetch_add(1, Ordering::Relaxed);
                }
                Ok(_) => f
                    .lock()
                    .expect("no holder panics")
                    .push("the answer has no SVID".into()),
                Err(error) => f
                    .lock()
                    .expect("no holder panics")
                    .push(format!("{error:#}")),
            }
            pace().await;
        }
    });
    Load {
        stop,
        rounds,
        failures,
        task,
    }
}

impl Load {
    /// Waits for `more` further rounds.
    async fn rounds(&self, more: usize) -> anyhow::Result<()> {
        let goal = self.rounds.load(Ordering::Relaxed) + more;
        eventually("issuance", LIMIT, || async {
            Ok((self.rounds.load(Ordering::Relaxed) >= goal).then_some(()))
        })
        .await
    }

    async fn end(self) -> anyhow::Result<(usize, Vec<String>)> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?;
        let failures = self.failures.lock().expect("no holder panics").clone();
        Ok((self.rounds.load(Ordering::Relaxed), failures))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_repeated_leader_kills_lose_no_acknowledged_write() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let agent = attest(&cluster, &cluster.nodes()[0], None).await?;
    let mut acknowledged = BTreeSet::new();
    for n in 0..3 {
        let entry = cluster.entry(agent.path(), &format!("/first/{n}"));
        let created = cluster.create(&cluster.nodes()[n], vec![entry]).await?;
        acknowledged.insert(created[0].1.clone().context("an entry")?.id);
    }
    let kills = count(3, 20);
    let mut times = Vec::new();
    let mut rounds = 0;
    for kill in 0..kills {
        let leader = cluster.leader(&cluster.nodes()[0]).await?;
        let survivors: Vec<Node> = cluster
            .nodes()
            .iter()
            .filter(|n| n.id != leader)
            .cloned()
            .collect();
        let loads: Vec<Load> = survivors
            .iter()
            .map(|n| load(agent.clone(), n.api.clone()))
            .collect();
        for load in &loads {
            load.rounds(2).await?;
        }
        cluster.signal(&leader, KILL)?;
        let killed = Instant::now();
        let mut attempt = 0;
        // A failed write is retried with another name, because an unacknowledged write may or may
        // not have been applied.
        let id = eventually("an acknowledged write", LIMIT, || {
            attempt += 1;
            let node = survivors[attempt % survivors.len()].clone();
            let entry = cluster.entry(agent.path(), &format!("/kill/{kill}/{attempt}"));
            let cluster = &cluster;
            async move {
                let created = cluster.create(&node, vec![entry]).await?;
                Ok(created
                    .into_iter()
                    .next()
                    .and_then(|(_, entry)| entry)
                    .map(|e| e.id))
            }
        })
        .await?;
        times.push(killed.elapsed());
        acknowledged.insert(id);
        for load in loads {
            load.rounds(2).await?;
            let (done, failures) = load.end().await?;
            ensure!(
                failures.is_empty(),
                "kill {kill}: issuance failed on a survivor: {failures:?}\n{}",
                cluster.logs()
            );
            rounds += done;
        }
        for node in &survivors {
            let missing: Vec<_> = acknowledged
                .difference(&entry_ids(node).await?)
                .cloned()
                .collect();
            ensure!(
                missing.is_empty(),
                "kill {kill}: acknowledged entries are lost on node {}: {missing:?}",
                node.id
            );
        }
        cluster.restart(&leader, &[])?;
        let back = cluster.node(&leader)?.clone();
        let missing: Vec<_> = acknowledged
            .difference(&entry_ids(&back).await?)
            .cloned()
            .collect();
        ensure!(
            missing.is_empty(),
            "kill {kill}: the restarted node lacks {missing:?}"
        );
        agent
            .round(&back.api)
            .await
            .context("the restarted node does not issue SVIDs")?;
    }
    times.sort();
    println!(
        "leader kills: {kills}; acknowledged writes lost: 0 of {}; issuance failures on survivors: 0 of {rounds} rounds; \
         time to the next acknowledged write: median {:?}, worst {:?}",
        acknowledged.len(),
        times[times.len() / 2],
        times[times.len() - 1]
    );
    // Ten times the target of one second, because test machines are shared.
    ensure!(
        !long() || times[times.len() / 2] < Duration::from_secs(10),
        "{times:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_token_used_on_all_nodes_at_once_attests_one_agent() -> anyhow::Result<()> {
    let cluster = Cluster::start(&Options::default())?;
    let trust = cluster.trust()?;
    let rounds = count(100, 1000);
    let mut wins_by_node = [0; 3];
    for round in 0..rounds {
        let token = cluster.token(&cluster.nodes()[round % 3]).await?;
        let barrier = Arc::new(Barrier::new(3));
        let mut tries = Vec::new();
        for (n, node) in cluster.nodes().iter().enumerate() {
            // Each client has its own address.
            let number = u32::try_from(round * 3 + n + 1)?;
            let source = IpAddr::V4(Ipv4Addr::from(
                u32::from(Ipv4Addr::new(127, 1, 0, 0)) + number,
            ));
            let (barrier, token) = (Arc::clone(&barrier), token.clone());
            let channel = connect(&node.api, &trust, None, Some(source)).await?;
            let (_, csr) = key_and_csr()?;
            tries.push(tokio::spawn(async move {
                barrier.wait().await;
                attest_call(channel, &token, csr).await
            }));
        }
        let mut wins = 0;
        for (n, attempt) in tries.into_iter().enumerate() {
            match attempt.await? {
                Ok(_) => {
                    wins += 1;
                    wins_by_node[n] += 1;
                }
                Err(status) => {
                    ensure!(status.code() == Code::InvalidArgument, "{status:?}");
                    ensure!(
                        status
                            .message()
                            .contains("does not exist or has already been used"),
                        "{status:?}"
                    );
                }
            }
        }
        ensure!(wins == 1, "round {round}: {wins} winners");
    }
    println!("join token races: {rounds}; double wins: 0; wins by node: {wins_by_node:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_calls_to_follower_two_seconds_behind_get_no_typed_denial() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let slow = cluster
        .nodes()
        .iter()
        .find(|n| n.id != leader)
        .context("a follower")?
        .id
        .clone();
    cluster.restart(&slow, &[("CHANCERY_FAULT_HOLD_APPLY_MS", "2000")])?;
    let a = cluster.node(&leader)?.clone();
    let b = cluster.node(&slow)?.clone();

    // Other errors are fine, but a typed denial makes an agent drop its SVID.
    let typed = |status: &tonic::Status| {
        !status.details().is_empty() || status.code() == Code::PermissionDenied
    };
    let agent = attest(&cluster, &a, None).await?;
    let mut unavailable = 0;
    let renewed = loop {
        let channel = agent.connect(&b.api).await?;
        let synced = agent.sync(channel.clone()).await;
        let renewed = match synced {
            Ok(_) => agent.renew(channel).await,
            Err(status) => Err(status),
        };
        match renewed {
            Ok(renewed) => break renewed,
            Err(status) => {
                ensure!(
                    !typed(&status),
                    "a typed denial from the slow follower: {status:?}"
                );
                ensure!(status.code() == Code::Unavailable, "{status:?}");
                unavailable += 1;
                ensure!(
                    unavailable < 20,
                    "the slow follower never answered: {status:?}"
                );
            }
        }
    };
    for (name, node) in [("A", &a), ("B", &b), ("A", &a)] {
        let mut left = 20;
        loop {
            let channel = renewed.connect(&node.api).await?;
            match renewed.sync(channel).await {
                Ok(_) => break,
                Err(status) => {
                    ensure!(
                        !typed(&status),
                        "a typed denial from {name} after the renewal: {status:?}"
                    );
                    left -= 1;
                    ensure!(left > 0, "{name} never answered: {status:?}");
                }
            }
        }
    }
    println!("slow follower: typed denials 0, answers UNAVAILABLE {unavailable}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_node_issues_svids_until_stale_issuance_limit() -> anyhow::Result<()> {
    const STALE_LIMIT: Duration = Duration::from_secs(5);
    let extra = "[issuance]\nstale_issuance_limit = \"5s\"\n";
    let cluster = Cluster::start(&Options {
        extra,
        ..Options::default()
    })?;
    // Once as a follower, once as the leader that it still believes to be.
    for as_leader in [false, true] {
        // The nodes that were stopped in the previous round may still hold an election: clients
        // then get an error that nothing was written, and retry.
        let (alone, agent, ids) = eventually(
            "a write through the node that will be isolated",
            LIMIT,
            || async {
                let leader = cluster.leader(&cluster.nodes()[0]).await?;
                let fits = |n: &&Node| (n.id == leader) == as_leader;
                let alone = cluster.nodes().iter().find(fits).context("a node")?;
                let agent = attest(&cluster, alone, None).await?;
                let path = format!("/alone/{as_leader}");
                let created = cluster
                    .create(alone, vec![cluster.entry(agent.path(), &path)])
                    .await?;
                let id = created[0].1.clone().context("an entry")?.id;
                Ok(Some((alone.clone(), agent, vec![id])))
            },
        )
        .await?;
        let channel = agent.connect(&alone.api).await?;
        let others: Vec<&Node> = cluster
            .nodes()
            .iter()
            .filter(|n| n.id != alone.id)
            .collect();
        for other in &others {
            cluster.signal(&other.id, STOP)?;
        }
        let stopped = Instant::now();
        let mut last_success = Duration::ZERO;
        let mut last_success_requested = Duration::ZERO;
        let mut refused = None;
        let mut requested = Duration::ZERO;
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        while requested < STALE_LIMIT + Duration::from_secs(2) {
            ticks.tick().await;
            requested = stopped.elapsed();
            match agent.sign(channel.clone(), &ids).await {
                Ok(svids) if svids.iter().all(Result::is_ok) => {
                    last_success = stopped.elapsed();
                    last_success_requested = requested;
                }
                Ok(svids) => {
                    let status = svids
                        .into_iter()
                        .find_map(Result::err)
                        .context("a status")?;
                    ensure!(status.code == Code::Unavailable as i32, "{status:?}");
                    refused.get_or_insert(stopped.elapsed());
                }
                Err(status) => {
                    ensure!(status.code() == Code::Unavailable, "{status:?}");
                    refused.get_or_insert(stopped.elapsed());
                }
            }
        }
        let metrics = ["leader", "voters", "voters_expected", "voters_reachable"].map(|name| {
            let name = format!("chancery_{name}");
            alone.metric(|series| series == name)
        });
        for other in &others {
            cluster.signal(&other.id, CONTINUE)?;
        }
        let metrics: Vec<f64> = metrics.into_iter().collect::<anyhow::Result<_>>()?;
        let metrics = format!("{metrics:?}");
        ensure!(
            metrics == "[0.0, 3.0, 3.0, 1.0]",
            "without a quorum: {metrics}"
        );
        println!(
            "alone: node {} issued for {last_success:?} of {STALE_LIMIT:?}, then refused",
            alone.id
        );
        ensure!(refused.is_some(), "the isolated node never stopped issuing");
        // Its last confirmation was sent up to one interval before the others stopped.
        ensure!(
            last_success > STALE_LIMIT - Duration::from_secs(2),
            "it stopped after {last_success:?}"
        );
        // An answer can be late on a busy machine, so the time of the request counts.
        ensure!(
            last_success_requested <= STALE_LIMIT,
            "it accepted a request after {last_success_requested:?}"
        );
        eventually("issuance after the other nodes continue", LIMIT, || async {
            let svids = agent.sign(agent.connect(&alone.api).await?, &ids).await?;
            Ok(svids.iter().all(Result::is_ok).then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_restart_of_all_nodes_keeps_entries_and_authorities() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options::default())?;
    let agent = attest(&cluster, &cluster.nodes()[1], None).await?;
    cluster
        .create(
            &cluster.nodes()[2],
            vec![cluster.entry(agent.path(), "/kept")],
        )
        .await?;
    let before = cluster.status(&cluster.nodes()[0])?;
    let ids: Vec<String> = cluster.nodes().iter().map(|n| n.id.clone()).collect();
    for id in &ids {
        cluster.signal(id, KILL)?;
    }
    cluster.restart("all", &[])?;
    for node in cluster.nodes() {
        let svids = agent.round(&node.api).await?;
        ensure!(
            svids.iter().any(|s| s.id.ends_with("/kept")),
            "node {} lost the entry",
            node.id
        );
    }
    let after = cluster.status(&cluster.nodes()[1])?;
    ensure!(
        before["authorities"] == after["authorities"],
        "the authorities changed: {before} {after}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_behind_purged_log_catches_up_by_snapshot() -> anyhow::Result<()> {
    let extra = "[raft]\nsnapshot_after_entries = 100\nentries_kept_after_snapshot = 0\n";
    let mut cluster = Cluster::start(&Options {
        extra,
        keys: "memory",
        ..Options::default()
    })?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let lagging = cluster
        .nodes()
        .iter()
        .find(|n| n.id != leader)
        .context("a follower")?
        .clone();
    let there = cluster.node(&leader)?.clone();
    cluster.signal(&lagging.id, KILL)?;
    // Each entry is a log entry of its own.
    for n in 0..800 {
        let entry = cluster.entry("/spire/agent/join_token/missed", &format!("/missed/{n}"));
        cluster.create(&there, vec![entry]).await?;
    }
    cluster.restart(&lagging.id, &[])?;
    let back = cluster.node(&lagging.id)?.clone();
    ensure!(
        entry_ids(&back).await? == entry_ids(&there).await?,
        "entries are missing on the restarted member"
    );
    back.logged("snapshot installed").await?;
    let digest = |status: &serde_json::Value, id: &str| {
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let member = members.into_iter().find(|m| m["id"] == id);
        member.map(|m| (m["applied_index"].clone(), m["state_digest"].clone()))
    };
    eventually("equal digests at an equal index", LIMIT, || async {
        let status = cluster.status(&there)?;
        let (a, b) = (digest(&status, &there.id), digest(&status, &back.id));
        match (a, b) {
            (Some(a), Some(b)) if a.0 == b.0 => {
                ensure!(a.1 == b.1, "the states differ: {status}");
                Ok(Some(()))
            }
            _ => Ok(None),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_member_after_large_writes_gets_a_snapshot_and_late_follower_the_log()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let late = cluster.nodes().iter().find(|n| n.id != leader);
    let late = late.context("a follower")?.id.clone();
    let there = cluster.node(&leader)?.clone();
    cluster.signal(&late, KILL)?;
    // 5 MB in a few log entries.
    let path = format!("/{}", "x".repeat(1900));
    for call in 0..26 {
        let entries = (0..50).map(|n| cluster.entry(&path, &format!("{path}/{call}/{n}")));
        cluster.create(&there, entries.collect()).await?;
    }
    let expected = entry_ids(&there).await?;

    let added = cluster.add(&[])?;
    cluster.restart(&late, &[])?;

    for (id, by_snapshot) in [(added, true), (late, false)] {
        let node = cluster.node(&id)?;
        ensure!(
            entry_ids(node).await? == expected,
            "node {id} lacks entries"
        );
        if by_snapshot {
            node.logged("snapshot installed").await?;
        } else {
            let log = std::fs::read_to_string(&node.log)?;
            ensure!(
                !log.contains("snapshot installed"),
                "node {id} got a snapshot"
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_status_during_writes_answers() -> anyhow::Result<()> {
    use chancery_api::chancery::cluster::v1::StatusRequest;
    use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
    let cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let node = cluster.nodes()[0].clone();
    let done = Arc::new(AtomicBool::new(false));
    let mut askers = Vec::new();
    for _ in 0..4 {
        let (done, channel) = (Arc::clone(&done), connect_admin(&node.admin_socket).await?);
        askers.push(tokio::spawn(async move {
            let mut client = ClusterClient::new(channel);
            let mut asked = 0;
            while !done.load(Ordering::Relaxed) {
                // A reader that blocks on itself never answers.
                let answer = client.status(StatusRequest {});
                tokio::time::timeout(LIMIT, answer)
                    .await
                    .context("status hangs")??;
                asked += 1;
            }
            anyhow::Ok(asked)
        }));
    }
    for n in 0..count(300, 3000) {
        let entry = cluster.entry("/spire/agent/join_token/status", &format!("/status/{n}"));
        let create = cluster.create(&node, vec![entry]);
        tokio::time::timeout(LIMIT, create)
            .await
            .context("a write hangs")??;
    }
    done.store(true, Ordering::Relaxed);
    for asker in askers {
        ensure!(asker.await?? > 0, "status was never answered");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_node_killed_during_bootstrap_completes_it_at_next_start() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "memory",
        ..Options::default()
    })?;
    let id = cluster.nodes()[0].id.clone();
    for round in 0..count(5, 40) {
        cluster.signal(&id, KILL)?;
        let node = cluster.nodes()[0].clone();
        gone(node.pid).await?;
        std::fs::remove_dir_all(&node.data_dir)?;
        let start = || -> anyhow::Result<std::process::Child> {
            let log = std::fs::OpenOptions::new().append(true).open(&node.log)?;
            Ok(
                std::process::Command::new(chancery_tests::cluster::bin_dir()?.join("chancery"))
                    .args(["server", "run", "--config"])
                    .arg(&node.config)
                    .stdout(std::process::Stdio::null())
                    .stderr(log)
                    .spawn()?,
            )
        };
        let mut founder = start()?;
        // Killed between the identity record and the first authority.
        let identity = node.data_dir.join("identity");
        let deadline = Instant::now() + LIMIT;
        while !identity.exists() {
            ensure!(
                Instant::now() < deadline,
                "no identity record\n{}",
                cluster.logs()
            );
            if founder.try_wait()?.is_some() {
                // The killed process still held a port or the lock.
                founder = start()?;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        tokio::time::sleep(Duration::from_millis(u64::try_from(round)? * 37 % 200)).await;
        founder.kill()?;
        founder.wait()?;
        cluster.restart(&id, &[])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_of_a_killed_leader_do_not_wait_for_the_election_timeout() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        keys: "memory",
        ..Options::default()
    })?;
    // The leader's streams may not be open yet, and on a busy machine the timeout may come first.
    for round in 0..5 {
        let (leader, others) = leader_and_others(&cluster).await?;
        cluster.signal(&leader.id, KILL)?;
        gone(leader.pid).await?;
        eventually("a write after the failover", LIMIT, || async {
            let entry = cluster.entry("/host", &format!("/after/{round}"));
            Ok(Some(cluster.create(&others[0], vec![entry]).await?))
        })
        .await?;
        for node in &others {
            if std::fs::read_to_string(&node.log)?.contains("not waiting for the election timeout")
            {
                return Ok(());
            }
        }
        cluster.restart(&leader.id, &[])?;
    }
    anyhow::bail!("no follower noticed it:\n{}", cluster.logs())
}
