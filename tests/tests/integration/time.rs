//! Wrong clocks: on a follower, on the leader, on all nodes at once.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_tests::agent::Agent;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, eventually, text};
use serde_json::Value;
use tonic::Code;

const HOUR_MS: i64 = 3_600_000;

/// A cluster with adjustable node clocks.
struct Clocks {
    dir: tempfile::TempDir,
}

impl Clocks {
    fn start() -> anyhow::Result<(Self, Cluster)> {
        Self::of(3)
    }

    fn of(nodes: usize) -> anyhow::Result<(Self, Cluster)> {
        Self::with_keys(nodes, "disk")
    }

    fn with_keys(nodes: usize, keys: &str) -> anyhow::Result<(Self, Cluster)> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().display().to_string();
        let cluster = Cluster::start(&Options {
            nodes,
            keys,
            env: &[("CHANCERY_FAULT_CLOCK_DIR", &path)],
            ..Options::default()
        })?;
        Ok((Self { dir }, cluster))
    }

    fn set(&self, node: &Node, ahead_ms: i64) -> anyhow::Result<()> {
        self.write(&node.pid.to_string(), ahead_ms)
    }

    fn set_all(&self, ahead_ms: i64) -> anyhow::Result<()> {
        self.write("all", ahead_ms)
    }

    /// Renamed into place, so that no node reads half a number.
    fn write(&self, name: &str, ahead_ms: i64) -> anyhow::Result<()> {
        let new = self.dir.path().join("new");
        std::fs::write(&new, ahead_ms.to_string())?;
        Ok(std::fs::rename(new, self.dir.path().join(name))?)
    }
}

fn own<'a>(status: &'a Value, node: &Node) -> anyhow::Result<&'a Value> {
    let members = status["members"].as_array().context("members")?;
    let own = members.iter().find(|m| m["id"] == node.id.as_str());
    own.context("itself")
}

/// Waits until `node` reports that it can issue, or that it cannot and why.
async fn until_issuing(
    cluster: &Cluster,
    node: &Node,
    why_not: Option<&str>,
) -> anyhow::Result<()> {
    eventually("the node's own readiness", LIMIT, || async {
        let status = cluster.status(node)?;
        let said = own(&status, node)?["not_ready"]
            .as_str()
            .unwrap_or_default();
        Ok(match why_not {
            None => said.is_empty(),
            Some(why) => said.contains(why),
        }
        .then_some(()))
    })
    .await
}

/// Milliseconds by which the cluster's time is ahead of the real time.
fn cluster_ahead_ms(cluster: &Cluster, node: &Node) -> anyhow::Result<i64> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let clock = cluster.status(node)?["cluster_clock_ms"].as_i64();
    Ok(clock.context("a clock")? - i64::try_from(now.as_millis())?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_wrong_clock_stops_signing_and_others_continue() -> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::start()?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let wrong = cluster.nodes().iter().find(|n| n.id != leader);
    let wrong = wrong.context("a follower")?;
    let correct = cluster.node(&leader)?;
    let token = cluster.token(correct).await?;
    let agent = Agent::attest(&correct.api, &cluster.trust()?, &token, None).await?;
    let draft = cluster.entry(agent.path(), "/web");
    let created = cluster.create(correct, vec![draft]).await?;
    let ids = [created[0].1.clone().context("an entry")?.id];
    // Behind: its SVIDs would expire early, but its certificates still verify here. Ahead: more
    // than the allowed ten seconds, plus a margin for a busy machine.
    for (ahead_ms, why) in [
        (-HOUR_MS, "s behind those of the majority"),
        (15_000, "s ahead of those of the majority"),
    ] {
        clocks.set(wrong, ahead_ms)?;
        until_issuing(&cluster, wrong, Some(why)).await?;
        let answer = match agent.connect(&wrong.api).await {
            // To a clock that is an hour behind, the agent's certificate is not valid yet.
            Err(_) if ahead_ms < 0 => None,
            // To the agent, a server SVID that the node renewed with its clock ahead is not valid yet.
            Err(error) if format!("{error:#}").contains("is not valid yet") => None,
            Err(error) => return Err(error.context("connect to the node whose clock is ahead")),
            Ok(channel) => Some(agent.sign(channel, &ids).await),
        };
        match answer {
            None => {}
            Some(Err(_)) if ahead_ms < 0 => {}
            Some(Err(status)) => ensure!(status.code() == Code::Unavailable, "{status:?}"),
            Some(Ok(_)) => anyhow::bail!("it signed while {ahead_ms} ms ahead"),
        }
        let signed = agent.sign(agent.connect(&correct.api).await?, &ids).await;
        let signed = signed.context("at the leader")?;
        ensure!(signed.iter().all(Result::is_ok), "the leader signs");
        clocks.set(wrong, 0)?;
        until_issuing(&cluster, wrong, None).await?;
        // The node checks twice a second whether its SVID is valid. Without one, its port is closed.
        let channel = eventually("a valid server SVID", Duration::from_secs(3), || async {
            agent.connect(&wrong.api).await.map(Some)
        });
        let signed = agent.sign(channel.await?, &ids).await;
        let signed = signed.context("at the node with the corrected clock")?;
        ensure!(signed.iter().all(Result::is_ok), "it signs again");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_clock_year_ahead_keeps_its_authorities() -> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::start()?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let wrong = cluster.nodes().iter().find(|n| n.id != leader);
    let wrong = wrong.context("a follower")?;
    let show = |kind| -> anyhow::Result<[Value; 3]> {
        let shown = cluster.json(wrong, &["localauthority", kind, "show"])?;
        ensure!(shown["active"].is_object(), "{shown}");
        Ok(["active", "prepared", "old"].map(|status| shown[status].clone()))
    };
    let mut before = [show("x509")?, show("jwt")?];
    // To this clock the authorities have expired.
    clocks.set(wrong, 365 * 24 * HOUR_MS)?;
    wrong.logged("does not rotate authorities").await?;
    let refused = cluster.cli(wrong, &["localauthority", "jwt", "prepare"])?;
    let error = text(&refused);
    ensure!(!refused.status.success(), "{error}");
    ensure!(error.contains("code = Unavailable"), "{error}");
    ensure!(error.contains("ahead of those of the majority"), "{error}");
    // Each change of an authority makes every node plan again.
    for (kind, before) in ["x509", "jwt"].into_iter().zip(&mut before) {
        let prepared =
            cluster.json(cluster.node(&leader)?, &["localauthority", kind, "prepare"])?;
        before[1] = prepared["prepared_authority"].clone();
    }
    clocks.set(wrong, 0)?;
    until_issuing(&cluster, wrong, None).await?;
    let after = [show("x509")?, show("jwt")?];
    ensure!(after == before, "{before:?} became {after:?}");
    cluster.authority(wrong, "jwt", "prepare", "")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_after_the_signing_node_jumps_ahead_still_count() -> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::start()?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let wrong = cluster.nodes().iter().find(|n| n.id != leader);
    let wrong = wrong.context("a follower")?;
    let token = cluster.token(wrong).await?;
    Agent::attest(&wrong.api, &cluster.trust()?, &token, None).await?;
    let show = |node| cluster.json(node, &["localauthority", "x509", "show"]);
    let authority = show(wrong)?["active"]["authority_id"].clone();

    // Only this node knows the agent as a holder, and to its clock the SVID has expired.
    clocks.set(wrong, 3 * HOUR_MS)?;
    until_issuing(&cluster, wrong, Some("ahead of those of the majority")).await?;
    for node in cluster.nodes() {
        let shown = show(node)?;
        let all = shown["holders"]["authorities"].as_array();
        let mut all = all.context("no holders")?.iter();
        let held = all.find(|held| held["authority_id"] == authority);
        ensure!(held.is_some_and(|held| held["holders"] == "1"), "{shown}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn activate_while_a_node_with_shared_keys_is_behind_names_its_clock() -> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::with_keys(3, "softhsm")?;
    let leader = cluster.node(&cluster.leader(&cluster.nodes()[0]).await?)?;
    let wrong = cluster.nodes().iter().find(|n| n.id != leader.id);
    let wrong = wrong.context("a follower")?;
    clocks.set(wrong, -HOUR_MS)?;
    until_issuing(&cluster, wrong, Some("behind those of the majority")).await?;

    let next = cluster.authority(leader, "x509", "prepare", "")?;
    let refused = cluster.authority(leader, "x509", "activate", &next);
    let said = format!("{:#}", refused.err().context("it was activated")?);
    let cause = format!("node {} has a wrong clock; correct it", wrong.id);
    ensure!(said.contains(&cause), "{said}");

    clocks.set(wrong, 0)?;
    until_issuing(&cluster, wrong, None).await?;
    cluster
        .authority(leader, "x509", "activate", &next)
        .map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_clock_year_ahead_transfers_leadership() -> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::start()?;
    let leader = cluster.leader(&cluster.nodes()[0]).await?;
    let wrong = cluster.node(&leader)?.clone();
    let others: Vec<&Node> = cluster.nodes().iter().filter(|n| n.id != leader).collect();
    clocks.set(&wrong, 365 * 24 * HOUR_MS)?;
    for number in 0..20 {
        let draft = cluster.entry("/p", &format!("/during/{number}"));
        eventually("a write", LIMIT, || async {
            let created = cluster.create(others[0], vec![draft.clone()]).await?;
            Ok((created[0].0.code == Code::Ok as i32).then_some(()))
        })
        .await?;
    }
    eventually("another leader", LIMIT, || async {
        let now = cluster.leader(others[0]).await?;
        Ok((now != leader).then_some(()))
    })
    .await?;
    let ahead = cluster_ahead_ms(&cluster, others[0])?;
    ensure!(ahead < 5_000, "the cluster is {ahead} ms ahead");
    // The log continues with correct clocks.
    cluster.token(others[1]).await?;
    let ahead = cluster_ahead_ms(&cluster, others[1])?;
    ensure!(ahead.abs() < 10_000, "the cluster is {ahead} ms ahead");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_clock_set_after_all_clocks_ahead_for_a_day_restores_time() -> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::start()?;
    let first = &cluster.nodes()[0];
    let month_ms = 30 * 24 * HOUR_MS;
    clocks.set_all(month_ms)?;
    eventually("the new time", LIMIT, || async {
        cluster.token(first).await?;
        let ahead = cluster_ahead_ms(&cluster, first)?;
        Ok(((ahead - month_ms).abs() < 10_000).then_some(()))
    })
    .await?;
    cluster.condition(first, "clocks_jumped").await?;
    // After a day the cluster no longer goes back by itself.
    let day_ms = 25 * HOUR_MS;
    clocks.write("skipped", day_ms)?;
    eventually("the next day", LIMIT, || async {
        Ok((cluster_ahead_ms(&cluster, first)? > month_ms + HOUR_MS).then_some(()))
    })
    .await?;
    clocks.set_all(-day_ms)?;
    eventually("advice", LIMIT, || async {
        let advice = cluster.status(first)?["advice"].to_string();
        Ok(advice
            .contains("`chancery cluster clock set -yes` sets it")
            .then_some(()))
    })
    .await?;
    let set = |flags: &[&str]| {
        let line = [["cluster", "clock", "set"].as_slice(), flags].concat();
        cluster.cli(first, &line)
    };
    let asked = set(&[])?;
    ensure!(
        text(&asked).starts_with("Would set the cluster's time"),
        "{}",
        text(&asked)
    );
    ensure!(
        cluster_ahead_ms(&cluster, first)? > HOUR_MS,
        "the dry run changed the time"
    );
    eventually("the clock is set", LIMIT, || async {
        let done = set(&["-yes"])?;
        ensure!(done.status.success(), "{}", text(&done));
        Ok(Some(()))
    })
    .await?;
    cluster.token(first).await?;
    let ahead = cluster_ahead_ms(&cluster, first)?;
    ensure!(ahead.abs() < 10_000, "the cluster is {ahead} ms ahead");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_with_clock_ahead_serves_agents_after_correction() -> anyhow::Result<()> {
    let (clocks, mut cluster) = Clocks::of(1)?;
    let id = cluster.nodes()[0].id.clone();
    clocks.set_all(HOUR_MS)?;
    let dir = clocks.dir.path().display().to_string();
    cluster.restart(&id, &[("CHANCERY_FAULT_CLOCK_DIR", &dir)])?;
    clocks.set_all(0)?;
    let node = cluster.node(&id)?;
    let trust = cluster.trust()?;
    eventually("an agent attests", LIMIT, || async {
        let token = cluster.token(node).await?;
        let attested = Agent::attest(&node.api, &trust, &token, None).await;
        Ok(attested.ok().map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_voters_with_different_clocks_follow_the_steady_one_or_report_a_tie()
-> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::start()?;
    let [wrong, right, down] = cluster.nodes() else {
        anyhow::bail!("the cluster has three nodes");
    };
    let authorities = || Ok::<_, anyhow::Error>(cluster.status(right)?["authorities"].clone());
    let mint = [
        "jwt",
        "mint",
        "-spiffeID",
        "spiffe://example.org/a",
        "-audience",
        "b",
    ];
    cluster.until_well(right).await?;
    let before = authorities()?;
    cluster.signal(&down.id, 9)?;
    for node in [wrong, right] {
        eventually("two voters", LIMIT, || async {
            let reachable = node.metric(|name| name == "chancery_members_reachable")?;
            Ok((reachable == 2.0).then_some(()))
        })
        .await?;
    }

    clocks.set(wrong, -2 * HOUR_MS)?;
    eventually(
        "the comparison, and a leader with the right clock",
        LIMIT,
        || async {
            let offset = wrong.metric(|name| name == "chancery_clock_offset_seconds")?;
            Ok((offset > 7_000.0 && cluster.leader(right).await? == right.id).then_some(()))
        },
    )
    .await?;
    until_issuing(&cluster, wrong, Some("behind those of the majority")).await?;
    cluster.json(right, &mint)?;

    // Little enough that the node keeps its SVID, and so its agent port.
    clocks.set(right, 120_000)?;
    let tie = cluster.condition(right, "clocks_tied").await?;
    ensure!(tie["severity"] == "critical", "{tie}");
    let (token, trust) = (cluster.token(right).await?, cluster.trust()?);
    eventually("a refused join token", LIMIT, || async {
        let attested = Agent::attest(&right.api, &trust, &token, None).await;
        let error = attested.err().context("the token was accepted")?;
        let is_refused = error.downcast_ref::<tonic::Status>().is_some_and(|status| {
            status.code() == Code::Unavailable && status.message().contains("expiry of join tokens")
        });
        ensure!(is_refused, "{error:#}");
        Ok(Some(()))
    })
    .await?;

    clocks.set(right, 48 * HOUR_MS)?;
    cluster.token(right).await?;
    ensure!(cluster_ahead_ms(&cluster, right)? < 5_000);

    for node in [right, wrong] {
        clocks.set(node, 0)?;
        until_issuing(&cluster, node, None).await?;
    }
    ensure!(authorities()? == before, "authorities were rotated");
    Ok(())
}

/// SPIRE's agent deletes its SVID after `PermissionDenied`, and cannot use its join token again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sync_while_the_date_has_jumped_ahead_is_unavailable() -> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::of(1)?;
    let node = &cluster.nodes()[0];
    let token = cluster.token(node).await?;
    let agent = Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    let channel = agent.connect(&node.api).await?;
    agent.sync(channel.clone()).await?;

    clocks.set_all(2 * HOUR_MS)?;

    let refusal = agent.sync(channel).await.err().context("a refusal")?;
    ensure!(refusal.code() == Code::Unavailable, "{refusal:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotate_after_the_date_has_jumped_ahead_warns() -> anyhow::Result<()> {
    let (clocks, cluster) = Clocks::of(1)?;
    let dry_run = || cluster.cli(&cluster.nodes()[0], &["rotate", "-dryRun"]);
    ensure!(!text(&dry_run()?).contains("date jumped"));

    clocks.set_all(240_000)?;

    eventually("the warning", LIMIT, || async {
        Ok(text(&dry_run()?).contains("date jumped").then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotate_compromised_after_a_jump_removes_the_old_root_only_if_forced() -> anyhow::Result<()>
{
    let (clocks, cluster) = Clocks::of(1)?;
    let node = &cluster.nodes()[0];
    let token = cluster.token(node).await?;
    Agent::attest(&node.api, &cluster.trust()?, &token, None).await?;
    let run = |line: &str| cluster.cli(node, &Vec::from_iter(line.split(' ')));
    let bundle = text(&run("bundle show")?);
    clocks.set_all(2 * HOUR_MS)?;
    let plan = eventually("the warning", LIMIT, || async {
        let plan = text(&run("rotate -compromised -dryRun")?);
        Ok(plan.contains("date jumped").then_some(plan))
    })
    .await?;
    ensure!(plan.contains("Hosts with SPIRE's agent"), "{plan}");

    let stopped = run("rotate -compromised -kind x509")?;

    ensure!(
        !stopped.status.success() && text(&stopped).contains("removed only with -force"),
        "{}",
        text(&stopped)
    );
    ensure!(text(&run("bundle show")?).contains(&bundle));
    let printed = text(&stopped);
    let resume = printed
        .split_whitespace()
        .skip_while(|word| *word != "-resume");
    let resume = Vec::from_iter(resume.take(2)).join(" ");
    let forced = run(&format!("rotate -compromised {resume} -force -wait 15s"))?;
    ensure!(forced.status.success(), "{}", text(&forced));
    Ok(())
}
