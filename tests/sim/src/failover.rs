//! A run in which the leader fails while all disks are slow.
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
/// A write takes up to twice as long, which is just within the time limit of a vote request.
const DISK_MS: u64 = 300;

/// Runs it on a new cluster.
///
/// # Errors
/// The cluster accepts no write after the failure.
pub async fn run(world: &Arc<World>, founders: u64) -> Result<End, Stuck> {
    world.form(founders).await?;
    world.write(2, create_entry("before"), LIMIT).await?;
    let leader = world.leader().map(|(id, _)| id);
    let failed = leader.ok_or_else(|| Stuck("no node leads".into()))?;
    let before = term(world, failed)?;
    world.observer().faults(true);
    for machine in world.machines().values() {
        machine.speed.set(DISK_MS);
    }
    world.kill(failed);
    let survivor = failed % founders + 1;
    world.write(survivor, create_entry("after"), LIMIT).await?;
    let terms = term(world, survivor)? - before;
    Ok(End::FailedOver { terms })
}

fn term(world: &World, node: u64) -> Result<u64, Stuck> {
    let running = world.running(node);
    let running = running.ok_or_else(|| Stuck(format!("node {node} does not run")))?;
    Ok(running.consensus.leadership().term)
}
