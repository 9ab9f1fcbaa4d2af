//! Runs in which disks are slow, or the leader is sick or fails.
//!
//! An election waits for several synced writes, one after the other. No node may interrupt it with
//! another election meanwhile.

use std::sync::Arc;
use std::time::Duration;

use crate::network::LinkQuality;
use crate::run::End;
use crate::workload::create_entry;
use crate::world::{Stuck, World};

/// Time limit of each step.
const LIMIT: Duration = Duration::from_secs(60);

/// What happens to the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Whose disk is slow.
    pub slow: Slow,
    /// Shortest and longest duration of a slow write, in milliseconds.
    pub write_ms: (u64, u64),
    /// What happens to the leader.
    pub leader: Leader,
    /// Whether that waits until every node has compared its clock with the others. In the first second of a
    /// node it has not, and its writes as the leader wait for that.
    pub waits_for_clocks: bool,
}

/// Whose disk is slow.
#[derive(Clone, Copy, Debug)]
pub enum Slow {
    /// Every node's.
    All,
    /// The leader's.
    Leader,
    /// That of every second follower, so that each quorum without the leader has one.
    Followers,
}

/// What happens to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leader {
    /// Its process is killed, which closes its connections.
    Killed,
    /// Its machine loses power, so the others notice only that it is silent.
    PoweredOff,
    /// A firewall resets and refuses its connections with one follower after the other, while messages are
    /// delayed: first without writes, then with them.
    RejectedByEachFollower,
    /// Nobody can call it, but its own calls work.
    Firewalled,
    /// It receives ten writes.
    Busy,
    /// It is behind a firewall, and hands over while so many followers are down that none can be elected.
    HandsOverInVain,
    /// It is suspended for ten seconds together with all others, and so is not replaced meanwhile.
    FrozenWithAll,
}

/// Runs it on a new cluster.
///
/// # Errors
/// The cluster accepts no write after the failure.
pub async fn run(world: &Arc<World>, founders: u64, scenario: Scenario) -> Result<End, Stuck> {
    world.form(founders).await?;
    world.write(2, create_entry("before"), LIMIT).await?;
    if scenario.waits_for_clocks {
        let offset = |id| world.running(id)?.consensus.clock_offset_ms();
        let are_compared = || (1..=founders).all(|id| offset(id).is_some());
        world.until(LIMIT, "compared clocks", are_compared).await?;
    }
    let leader = world.leader().map(|(id, _)| id);
    let leader = leader.ok_or_else(|| Stuck("no node leads".into()))?;
    let before = term(world, leader)?;
    world.observer().faults(true);
    for machine in world.machines().values() {
        let is_slow = match scenario.slow {
            Slow::All => true,
            Slow::Leader => machine.id == leader,
            Slow::Followers => (machine.id + founders - leader) % founders % 2 == 1,
        };
        if is_slow {
            let (min, max) = scenario.write_ms;
            machine.speed.set_between(min / 2, max / 2);
        }
    }
    // The follower before the leader.
    let follower = (leader + founders - 2) % founders + 1;
    let failed_at = world.executor().now();
    let end = |node| -> Result<End, Stuck> {
        Ok(End::FailedOver {
            terms: term(world, node)? - before,
            pause: world.executor().now() - failed_at,
        })
    };
    match scenario.leader {
        Leader::Killed => world.kill(leader),
        Leader::PoweredOff => _ = world.cut_power(leader),
        Leader::RejectedByEachFollower => {
            reject_each_follower(world, leader, founders).await?;
            return end(leader);
        }
        Leader::Firewalled => world.network().firewall(leader),
        Leader::HandsOverInVain => {
            let others = (1..=founders).filter(|id| ![leader, follower].contains(id));
            for (id, _) in others.zip(0..founders / 2) {
                world.kill(id);
            }
            world.network().firewall(leader);
            let node = world
                .running(leader)
                .ok_or_else(|| Stuck("the leader does not run".into()))?;
            world
                .within(node.group, async move { node.consensus.step_down().await })
                .await;
            world.write(leader, create_entry("after"), LIMIT).await?;
            return end(leader);
        }
        Leader::FrozenWithAll => {
            write_after_freeze(world, leader).await?;
            write_after_freeze(world, follower).await?;
            return end(follower);
        }
        Leader::Busy => {
            for number in 0..10 {
                // Each needs a write of its own to the slow disks.
                tokio::time::sleep(Duration::from_millis(scenario.write_ms.1)).await;
                world
                    .write(follower, create_entry(&format!("e{number}")), LIMIT)
                    .await?;
            }
        }
    }
    if scenario.leader != Leader::Busy {
        let is_replaced = || {
            let now = world
                .running(follower)
                .and_then(|node| node.consensus.confirmed_leader());
            now.is_some_and(|id| id != leader)
        };
        world.until(LIMIT, "another leader", is_replaced).await?;
    }
    // A caller does not wait for the slowest disks.
    if scenario.write_ms.1 <= 2_000 {
        world.write(follower, create_entry("after"), LIMIT).await?;
    }
    end(follower)
}

/// The first attempt must succeed.
async fn write_after_freeze(world: &World, id: u64) -> Result<(), Stuck> {
    let node = world.running(id);
    let node = node.ok_or_else(|| Stuck(format!("node {id} does not run")))?;
    let pause_all = |is_paused| {
        for one in world.up().into_iter().filter_map(|id| world.running(id)) {
            world.executor().pause(one.group, is_paused);
        }
    };
    pause_all(true);
    tokio::time::sleep(Duration::from_secs(10)).await;
    pause_all(false);
    let (group, entry) = (node.group, create_entry(&format!("after-{id}")));
    let write = async move { node.proposer.propose(entry, LIMIT).await };
    match world.within(group, write).await {
        Some(Ok(_)) => Ok(()),
        other => Err(Stuck(format!("the write on node {id}: {other:?}"))),
    }
}

/// A follower that was rejected earlier must refuse its vote to the next one, although it gave up its lease.
async fn reject_each_follower(world: &World, leader: u64, founders: u64) -> Result<(), Stuck> {
    world.network().set_quality(LinkQuality {
        delay_ms: 60,
        ..LinkQuality::FAIR
    });
    // Without writes, the rejected follower's log is long enough for it to be elected.
    for writes in [0, 3] {
        for follower in (1..=founders).filter(|id| *id != leader) {
            world.network().reject(leader, follower);
            for number in 0..writes {
                let entry = create_entry(&format!("e{follower}-{number}"));
                world.write(leader, entry, LIMIT).await?;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            world.network().mend();
            // Time for a heartbeat.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
    Ok(())
}

fn term(world: &World, node: u64) -> Result<u64, Stuck> {
    let running = world.running(node);
    let running = running.ok_or_else(|| Stuck(format!("node {node} does not run")))?;
    Ok(running.consensus.leadership().term)
}
