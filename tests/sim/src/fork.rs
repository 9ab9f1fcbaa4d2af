//! A run in which the cluster loses confirmed writes: a node with a restored disk and a node that
//! lagged form a majority while the only complete node is away.
//!
//! No protocol can prevent that. But when the complete node returns, it must keep the writes, and
//! one side must stop taking part.

use std::sync::Arc;
use std::time::Duration;

use chancery_raft_store::view::Table;
use tokio::time::sleep;

use crate::observer::state_column;
use crate::random::Random;
use crate::run::End;
use crate::standstill::Ballot;
use crate::workload::create_entry;
use crate::world::{Stuck, World};

/// Time limit of each step.
const LIMIT: Duration = Duration::from_secs(20);
/// Most writes on each side: enough that the log is purged and a snapshot is sent.
const WRITES_MAX: u64 = 60;

/// Runs it on a new cluster of three nodes.
///
/// # Errors
/// The complete node lost a write or took one of the others, or no node stopped.
pub async fn run(world: &Arc<World>, mut random: Random) -> Result<End, Stuck> {
    world.form(3).await?;
    // Until the change of voters has ended, every majority includes the first node.
    let what = "every disk has the final set of voters";
    world.until(LIMIT, what, || has_final_voters(world)).await?;
    // Node 1 leads.
    let (complete, restored) = if random.chance(600) { (1, 2) } else { (2, 1) };
    let lagging = 3;
    write(world, lagging, "common", 1).await?;
    let copy = world.copy_of(restored);
    let copy = copy.ok_or_else(|| Stuck("the disk cannot be copied".into()))?;
    world.kill(lagging);
    // The restored node and the lagging one then use this term a second time.
    if let Some((_, leader)) = world.leader().filter(|_| random.chance(400)) {
        let hand_over = async move { leader.consensus.hand_over_to_any(&[1, 2].into()).await };
        world.within(leader.group, hand_over).await;
    }
    let confirmed = random.between(2, WRITES_MAX);
    write(world, complete, "confirmed", confirmed).await?;

    world.observer().suspend();
    if random.chance(500) {
        world.kill(complete);
    }
    for other in [restored, lagging] {
        world.network().cut(complete, other);
        world.network().cut(other, complete);
    }
    world.kill(restored);
    // Messages that are under way would tell the restored node that its disk is an older copy.
    sleep(Duration::from_millis(50)).await;
    world.replace_disk(restored, &copy);
    for id in [restored, lagging] {
        world.start(id, false).await;
    }
    let later = random.between(1, WRITES_MAX);
    write(world, lagging, "later", later).await?;

    world.network().mend();
    world.start(complete, false).await;
    let has_stopped = || world.machines().values().any(|m| m.diverged);
    let what = "a node stops because the logs have diverged";
    world.until(LIMIT, what, has_stopped).await?;
    // The other side may still overwrite the complete node.
    sleep(Duration::from_secs(3)).await;
    let kept = stored(world, complete, "confirmed", confirmed);
    let taken = stored(world, complete, "later", later);
    if (kept, taken) != (confirmed, 0) {
        return Err(Stuck(format!(
            "the complete node has {kept} of {confirmed} confirmed writes, and {taken} of the other side"
        )));
    }
    Ok(End::Diverged)
}

fn has_final_voters(world: &World) -> bool {
    world.machines().values().all(|machine| {
        let ballot = Ballot::read(&machine.disk.content().durable);
        ballot.is_ok_and(|ballot| ballot.voters.len() == 1)
    })
}

async fn write(world: &World, node: u64, name: &str, count: u64) -> Result<(), Stuck> {
    for number in 0..count {
        let command = create_entry(&format!("{name}-{number}"));
        world.write(node, command, LIMIT).await?;
    }
    Ok(())
}

/// How many of these writes the state on a node's disk has.
fn stored(world: &World, node: u64, name: &str, count: u64) -> u64 {
    let machines = world.machines();
    let Some(machine) = machines.get(&node) else {
        return 0;
    };
    let disk = &machine.disk.content().visible;
    let keys = (0..count).map(|number| Table::Entries.key(format!("{name}-{number}").as_bytes()));
    keys.map(|key| u64::from(disk.value(state_column(disk), &key).is_some()))
        .sum()
}
