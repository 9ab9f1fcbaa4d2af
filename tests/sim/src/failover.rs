//! Runs in which disks are slow, or the leader is sick or fails.
//!
//! An election waits for several synced writes, one after the other. No node may interrupt it with
//! another election meanwhile.

use std::sync::Arc;
use std::time::Duration;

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
    /// It is killed.
    Killed,
    /// Nobody can call it, but its own calls work.
    Firewalled,
    /// It receives ten writes.
    Busy,
    /// It is behind a firewall, and hands over while so many followers are down that none can be elected.
    HandsOverInVain,
}

/// Runs it on a new cluster.
///
/// # Errors
/// The cluster accepts no write after the failure.
pub async fn run(world: &Arc<World>, founders: u64, scenario: Scenario) -> Result<End, Stuck> {
    world.form(founders).await?;
    world.write(2, create_entry("before"), LIMIT).await?;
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
    match scenario.leader {
        Leader::Killed => world.kill(leader),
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
            let terms = term(world, leader)? - before;
            return Ok(End::FailedOver { terms });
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
    let terms = term(world, follower)? - before;
    Ok(End::FailedOver { terms })
}

fn term(world: &World, node: u64) -> Result<u64, Stuck> {
    let running = world.running(node);
    let running = running.ok_or_else(|| Stuck(format!("node {node} does not run")))?;
    Ok(running.consensus.leadership().term)
}
