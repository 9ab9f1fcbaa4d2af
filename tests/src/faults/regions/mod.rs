//! Clusters whose regions are far apart: the figures of `docs/contributing/regions.md`.
//!
//! A scenario fails if calls fail or go to the wrong nodes. It only reports times.

mod barrier;
mod wan;
mod world;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use self::wan::Link;
use self::world::{Agent, LIMIT, REGIONS, VOTERS, World};
use crate::cluster::eventually;

/// The round trip between regions, unless a scenario varies it.
const APART_MS: u64 = 150;
/// How long a link is observed.
const OBSERVED: Duration = Duration::from_secs(15);

/// What is measured.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Scenario {
    /// Which of four nodes an agent without a `region` calls.
    Near,
    /// Which nodes an agent calls, while the learners of its region run, fail and are cut off.
    Agents,
    /// What signing costs with and without a read barrier.
    Barrier,
    /// The time from the loss of the leader to the next write.
    Failover,
    /// Writes and elections on long, lossy and narrow links.
    Links,
    /// The loss and the return of the leader's preferred region.
    Leader,
}

type Say<'a> = &'a dyn Fn(&str);

/// Runs a scenario in a folder of its own below `dir`.
pub async fn run(scenario: Scenario, dir: &Path, say: Say<'_>) -> anyhow::Result<()> {
    let dir = dir.join(format!("{scenario:?}"));
    match scenario {
        Scenario::Near => near(World::start(&dir, "").await?, say).await,
        Scenario::Agents => agents(World::start(&dir, "").await?, say).await,
        Scenario::Barrier => barrier::run(World::start(&dir, "").await?, say).await,
        Scenario::Failover => failover(World::start(&dir, "").await?, say).await,
        Scenario::Links => links(World::start(&dir, "").await?, say).await,
        Scenario::Leader => leader(World::start(&dir, "leader_region = 'c'").await?, say).await,
    }
}

async fn near(mut world: World, say: Say<'_>) -> anyhow::Result<()> {
    world.add_learner().await?;
    world.wan.set(Link::of(APART_MS));
    let agent = world.agent("").await?;
    let (calls, took) = sign(&world, &agent, 100).await?;
    say(&format!(
        "no setting, one near node of four: calls {calls:?}, median {took}"
    ));
    ensure!(calls[3] >= 95, "too few calls reached the near node");
    Ok(())
}

async fn agents(mut world: World, say: Say<'_>) -> anyhow::Result<()> {
    world.add_learner().await?;
    world.add_learner().await?;
    world.wan.set(Link::of(APART_MS));
    let agent = world.agent("region = 'd'").await?;
    // The agent's first calls wait for other regions, so it avoids their node for some seconds.
    let began = Instant::now();
    loop {
        let (calls, _) = sign(&world, &agent, 20).await?;
        if calls[3] + calls[4] >= 20 {
            break;
        }
        ensure!(
            began.elapsed().as_secs() < 30,
            "the learners receive too few calls: {calls:?}"
        );
    }
    let (calls, took) = sign(&world, &agent, 200).await?;
    say(&format!(
        "region of two learners: calls {calls:?}, median {took}"
    ));
    ensure!(
        calls[3] + calls[4] >= 190,
        "too few calls stayed in the region"
    );
    let mut writes = Vec::new();
    for _ in 0..5 {
        writes.push(world.write(3, 1).await?);
    }
    say(&format!(
        "a write through a learner: median {}",
        median(writes)
    ));

    world.wan.cut_off('d');
    let (calls, took) = sign(&world, &agent, 100).await?;
    say(&format!("region cut off: calls {calls:?}, median {took}"));
    ensure!(world.write(3, 1).await.is_err(), "a write needs a quorum");
    world
        .write(0, 1)
        .await
        .context("the voters need no learner")?;
    world.wan.heal();
    world.settled().await?;

    world.kill(3).await?;
    world.kill(4).await?;
    let mut times = Vec::new();
    for _ in 0..20 {
        times.push(agent.sign().await.context("both learners are dead")?);
    }
    let slowest = times.iter().max().map_or(0, Duration::as_millis);
    say(&format!(
        "learners killed: 20 calls, median {}, slowest {slowest} ms",
        median(times)
    ));
    world.nodes[3].start()?;
    world.ready(3).await?;
    let began = Instant::now();
    // An earlier call would make the agent leave again until its next check of the node's health.
    world.unimpaired(3).await?;
    eventually("the agent's return", LIMIT, || async {
        agent.sign().await?;
        Ok((world.signed(3)? > 0).then_some(()))
    })
    .await?;
    say(&format!(
        "a learner is ready again: the agent returns after {}",
        since(began)
    ));
    let before = world.signed(3)?;
    for _ in 0..100 {
        agent.sign().await?;
    }
    ensure!(world.signed(3)? >= before + 95, "the agent did not stay");
    Ok(())
}

/// Makes `count` calls. Returns how many each node has answered, and their median duration.
async fn sign(world: &World, agent: &Agent, count: usize) -> anyhow::Result<(Vec<usize>, String)> {
    let signed = || -> anyhow::Result<Vec<usize>> {
        (0..world.nodes.len())
            .map(|host| world.signed(host))
            .collect()
    };
    let (before, mut times) = (signed()?, Vec::new());
    for _ in 0..count {
        times.push(agent.sign().await?);
    }
    let calls = signed()?
        .into_iter()
        .zip(before)
        .map(|(now, before)| now - before);
    Ok((calls.collect(), median(times)))
}

async fn failover(mut world: World, say: Say<'_>) -> anyhow::Result<()> {
    for round_trip_ms in [APART_MS, 2 * APART_MS] {
        world.wan.set(Link::of(round_trip_ms));
        // Without a region, no host is left to refuse connections.
        for (what, loses_region) in [("leader killed", false), ("its region lost", true)] {
            let mut times = Vec::new();
            for round in 0..5 {
                let (leader, took) = lose_leader(&mut world, round, loses_region).await?;
                times.push(took.as_millis());
                world.wan.heal();
                world.nodes[leader].start()?;
            }
            times.sort_unstable();
            say(&format!(
                "{round_trip_ms} ms, {what}: next write after {times:?} ms"
            ));
        }
    }
    Ok(())
}

/// Kills the leader, and writes through a follower that `round` selects. Returns the leader's host
/// and the time until a write succeeded.
async fn lose_leader(
    world: &mut World,
    round: usize,
    loses_region: bool,
) -> anyhow::Result<(usize, Duration)> {
    let leader = world.settled().await?;
    // Also after a restart, the nodes have connected to each other by the end of these writes.
    for host in (0..VOTERS).cycle().take(4 * VOTERS) {
        world.write(host, 1).await?;
    }
    let began = Instant::now();
    if loses_region {
        world.wan.cut_off(REGIONS[leader]);
    }
    world.kill(leader).await?;
    let follower = (leader + 1 + round % 2) % VOTERS;
    let write = || async { Ok(Some(world.write(follower, 1).await?)) };
    eventually("a write after the failover", LIMIT, write).await?;
    Ok((leader, began.elapsed()))
}

async fn links(world: World, say: Say<'_>) -> anyhow::Result<()> {
    for (round_trip_ms, loss_percent, kbit) in [
        (30, 0, None),
        (150, 0, None),
        (300, 0, None),
        (150, 1, None),
        (150, 5, None),
        (150, 0, Some(2_000)),
        (150, 0, Some(256)),
        (450, 0, None),
        (600, 0, None),
    ] {
        world.wan.set(Link::of(0));
        let leader = world.settled().await?;
        let link = Link {
            round_trip_ms,
            loss_percent,
            kbit,
        };
        world.wan.set(link);
        let term = world.nodes[leader].status().await?.term;
        let follower = (leader + 1) % VOTERS;
        let (at_leader, at_follower) =
            tokio::join!(keep_writing(&world, leader), keep_writing(&world, follower));
        world.wan.set(Link::of(0));
        let terms = world.nodes[world.settled().await?].status().await?.term - term;
        say(&format!(
            "{link:?}: at the leader {at_leader}; at a follower {at_follower}; {terms} elections"
        ));
    }
    // Last, because many similar entries make later writes slower.
    traffic(&world, say).await
}

async fn traffic(world: &World, say: Say<'_>) -> anyhow::Result<()> {
    let leader = world.settled().await?;
    let bytes = || {
        world
            .wan
            .bytes(REGIONS[leader], REGIONS[(leader + 1) % VOTERS])
    };
    world.wan.set(Link::of(APART_MS));
    let before = bytes();
    tokio::time::sleep(OBSERVED).await;
    let idle = (bytes() - before) as f64 / OBSERVED.as_secs_f64();
    say(&format!(
        "idle: {idle:.0} bytes a second between the leader and a follower"
    ));
    let before = bytes();
    for _ in 0..10 {
        world.write(leader, 500).await?;
    }
    // A node answers a write when it has applied everything before it.
    for host in 0..VOTERS {
        let write = || async { Ok(Some(world.write(host, 1).await?)) };
        eventually("the entries on every node", LIMIT, write).await?;
    }
    say(&format!(
        "new entries: {} bytes each",
        (bytes() - before) / 5_000
    ));
    Ok(())
}

/// Writes one entry after the other through a node, and describes the results.
async fn keep_writing(world: &World, host: usize) -> String {
    let (began, mut times, mut failed) = (Instant::now(), Vec::new(), 0);
    while began.elapsed() < OBSERVED {
        match world.write(host, 1).await {
            Ok(took) => times.push(took),
            Err(_) => {
                failed += 1;
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        }
    }
    format!(
        "{} writes, median {}, {failed} failed",
        times.len(),
        median(times)
    )
}

async fn leader(mut world: World, say: Say<'_>) -> anyhow::Result<()> {
    world.wan.set(Link::of(APART_MS));
    leader_in_c(&world).await?;
    let (_, took) = lose_leader(&mut world, 0, true).await?;
    say(&format!(
        "preferred region lost: next write after {} ms",
        took.as_millis()
    ));
    let condition = eventually("the condition", LIMIT, || async {
        let mut conditions = world.nodes[0].status().await?.conditions.into_iter();
        Ok(conditions.find(|condition| condition.name == "leader_outside_region"))
    });
    say(&condition.await?.cause);
    world.wan.heal();
    world.nodes[2].start()?;
    world.ready(2).await?;
    let began = Instant::now();
    let (returned, writes) = tokio::join!(
        async { leader_in_c(&world).await.map(|()| since(began)) },
        keep_writing(&world, 0)
    );
    say(&format!(
        "its voter is ready again: it leads after {}; meanwhile {writes}",
        returned?
    ));

    world.wan.cut_off('a');
    world.wan.cut_off('b');
    ensure!(world.write(2, 1).await.is_err(), "a write needs a quorum");
    ensure!(
        world.nodes[2].status().await?.ready,
        "the last region must still sign"
    );
    say("two of three regions lost: writes fail, the third still signs");
    Ok(())
}

async fn leader_in_c(world: &World) -> anyhow::Result<()> {
    let leads = || async { Ok((world.settled().await? == 2).then_some(())) };
    eventually("the leader in its region", LIMIT, leads).await
}

fn median(mut times: Vec<Duration>) -> String {
    times.sort();
    let median = times.get(times.len() / 2);
    median.map_or("none".to_owned(), |time| format!("{} ms", time.as_millis()))
}

fn since(began: Instant) -> String {
    format!("{:.1} s", began.elapsed().as_secs_f64())
}
