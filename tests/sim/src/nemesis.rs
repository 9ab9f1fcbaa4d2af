//! Injects faults, and ends them.

use std::sync::Arc;
use std::time::Duration;

use chancery_raft_store::store::Column;
use tokio::time::sleep;

use crate::coverage::Met;
use crate::machine::{Running, Speed};
use crate::network::LinkQuality;
use crate::random::Random;
use crate::world::World;

/// Longest time between two faults, milliseconds.
const PAUSE_MS: u64 = 500;
/// The largest error of a clock: one year.
const YEAR_MS: i64 = 365 * 24 * 3_600 * 1_000;

/// Injects random faults until `until`. At most one disk is damaged permanently, so that a quorum
/// can recover.
pub async fn faults(world: &Arc<World>, mut random: Random, until: Duration, mut may_damage: bool) {
    world.network().set_quality(LinkQuality::ORDINARY);
    while world.executor().now() < until && world.observer().violation().is_none() {
        sleep(Duration::from_millis(random.between(50, PAUSE_MS))).await;
        let machines: Vec<u64> = {
            let machines = world.machines();
            let known = machines.values().filter(|machine| !machine.told_removed);
            known.map(|machine| machine.id).collect()
        };
        let Some(id) = random.pick(&machines).copied() else {
            return;
        };
        let leader = world.leader();
        // Faults of the leader have the largest effect.
        let id = match &leader {
            Some((leader, _)) if random.chance(400) => *leader,
            _ => id,
        };
        match random.below(100) {
            0..14 => stop(world, id, false, random.between(10, 2_000)),
            14..28 => stop(world, id, true, random.between(10, 2_000)),
            28..32 => all_down(world, &machines, &mut random),
            32..42 => isolate(world, id, &machines, &mut random),
            42..50 => cut_one_way(world, id, &machines, &mut random),
            50..58 => storm(world, &mut random),
            58..66 => slow_disk(world, id, &mut random),
            66..74 => pause(world, id, random.between(100, 2_500)),
            74..81 => step_clock(world, id, &mut random),
            81..88 => transfer(world, leader),
            88..92 => fail_write(world, id, &mut random),
            92..94 if may_damage && !other_disk_is_old(world, id) => {
                may_damage = false;
                damage(world, id, &mut random);
            }
            // The node catches up, so this may happen again.
            94..96 if may_damage => put_back(world, id, &mut random),
            _ => {
                world.network().mend();
                world.network().set_quality(LinkQuality::ORDINARY);
            }
        }
    }
}

/// Ends all faults and starts the stopped nodes, except lost ones.
pub async fn heal(world: &Arc<World>) {
    world.network().mend();
    world.network().set_quality(LinkQuality::FAIR);
    let ids: Vec<u64> = world.machines().keys().copied().collect();
    for id in ids {
        if let Some(machine) = world.machines().get_mut(&id) {
            machine.speed.set(Speed::SOUND_MS);
            machine.disk.break_writes(false);
            // The clock speeds stay. If no two clocks of a majority agreed, commands would get no
            // time and could not be decided.
            machine.clock.set_off_ms(0);
        }
        let group = world
            .machines()
            .get(&id)
            .and_then(|machine| machine.group());
        if let Some(group) = group {
            world.executor().pause(group, false);
        }
        world.start(id, false).await;
    }
}

/// Runs `then` after a delay.
fn later(world: &Arc<World>, ms: u64, then: impl FnOnce(&Arc<World>) + Send + 'static) {
    let on = Arc::clone(world);
    world.spawn(async move {
        sleep(Duration::from_millis(ms)).await;
        then(&on);
    });
}

fn start_later(world: &Arc<World>, id: u64, ms: u64) {
    let on = Arc::clone(world);
    world.spawn(async move {
        sleep(Duration::from_millis(ms)).await;
        on.start(id, false).await;
    });
}

fn stop(world: &Arc<World>, id: u64, power: bool, down_ms: u64) {
    if power {
        world.observer().met(Met::PowerCut);
        if world.cut_power(id) > 0 {
            world.observer().met(Met::UnsyncedLost);
        }
    } else {
        world.observer().met(Met::ProcessKilled);
        world.kill(id);
    }
    start_later(world, id, down_ms);
}

fn all_down(world: &Arc<World>, machines: &[u64], random: &mut Random) {
    world.observer().met(Met::AllDown);
    let power = random.chance(500);
    for id in machines {
        stop(world, *id, power, random.between(10, 600));
    }
}

fn isolate(world: &Arc<World>, id: u64, machines: &[u64], random: &mut Random) {
    // The others then take a running node for a stopped one, and give up its lease.
    let rejects = random.chance(400);
    world.observer().met(match rejects {
        true => Met::Rejected,
        false => Met::Partitioned,
    });
    for other in machines {
        // Sometimes one of the other nodes can still reach it.
        if *other == id || random.chance(150) {
            continue;
        }
        if rejects {
            world.network().reject(id, *other);
        } else {
            world.network().cut(id, *other);
            world.network().cut(*other, id);
        }
    }
    later(world, random.between(200, 3_000), |world| {
        world.network().mend()
    });
}

fn cut_one_way(world: &Arc<World>, id: u64, machines: &[u64], random: &mut Random) {
    world.observer().met(Met::CutOneWay);
    let outward = random.chance(500);
    for other in machines {
        if *other == id || random.chance(300) {
            continue;
        }
        if outward {
            world.network().cut(id, *other);
        } else {
            world.network().cut(*other, id);
        }
    }
    later(world, random.between(200, 3_000), |world| {
        world.network().mend()
    });
}

fn storm(world: &Arc<World>, random: &mut Random) {
    world.network().set_quality(LinkQuality {
        delay_ms: random.between(1, 60),
        late_permille: random.below(60),
        lost_permille: random.below(200),
        twice_permille: random.below(150),
        torn_permille: random.below(500),
    });
}

fn slow_disk(world: &Arc<World>, id: u64, random: &mut Random) {
    world.observer().met(Met::DiskSlow);
    let ms_max = *random.pick(&[10, 40, 150, 1_500]).unwrap_or(&10);
    if let Some(machine) = world.machines().get(&id) {
        machine.speed.set(ms_max);
    }
    later(world, random.between(200, 4_000), move |world| {
        if let Some(machine) = world.machines().get(&id) {
            machine.speed.set(Speed::SOUND_MS);
        }
    });
}

fn pause(world: &Arc<World>, id: u64, ms: u64) {
    let group = world
        .machines()
        .get(&id)
        .and_then(|machine| machine.group());
    let Some(group) = group else { return };
    world.observer().met(Met::NodePaused);
    world.executor().pause(group, true);
    later(world, ms, move |world| world.executor().pause(group, false));
}

fn step_clock(world: &Arc<World>, id: u64, random: &mut Random) {
    world.observer().met(Met::ClockStepped);
    let off = *random
        .pick(&[0, 3_000, -3_000, 7_200_000, -7_200_000, YEAR_MS, -YEAR_MS])
        .unwrap_or(&0);
    if let Some(machine) = world.machines().get(&id) {
        machine.clock.set_off_ms(off);
    }
}

fn transfer(world: &Arc<World>, leader: Option<(u64, Running)>) {
    let Some((_, running)) = leader else { return };
    world.observer().met(Met::LeaderTransfer);
    let group = running.group;
    world.executor().spawn(group, async move {
        running.consensus.step_down().await;
    });
}

/// Makes the next write fail. The process must end and may start again.
fn fail_write(world: &Arc<World>, id: u64, random: &mut Random) {
    if let Some(machine) = world.machines().get_mut(&id) {
        machine.disk.break_writes(true);
        machine.may_end = true;
    }
    world.observer().met(Met::WriteFailed);
    let (sound, down) = (random.between(100, 1_000), random.between(10, 1_000));
    let on = Arc::clone(world);
    world.spawn(async move {
        sleep(Duration::from_millis(sound)).await;
        // As if the disk's cable was replaced, whether the node noticed the fault or not.
        on.kill(id);
        if let Some(machine) = on.machines().get_mut(&id) {
            machine.disk.break_writes(false);
            machine.may_end = machine.disk.is_damaged();
        }
        sleep(Duration::from_millis(down)).await;
        on.start(id, false).await;
    });
}

/// Whether another node has an older copy of its disk and has not caught up. A second lost disk
/// could then destroy every copy of a committed log entry.
fn other_disk_is_old(world: &World, id: u64) -> bool {
    let machines = world.machines();
    machines.values().any(|m| m.id != id && m.put_back)
}

/// Damages the disk permanently. The node must not start from it.
fn damage(world: &Arc<World>, id: u64, random: &mut Random) {
    world.kill(id);
    let column = *random
        .pick(&[Column::Raft, Column::Log, Column::StateA])
        .unwrap_or(&Column::Log);
    if let Some(machine) = world.machines().get_mut(&id) {
        machine.disk.damage(column);
        machine.may_end = true;
    }
    let on = Arc::clone(world);
    world.spawn(async move {
        sleep(Duration::from_millis(100)).await;
        on.start(id, false).await;
        if on.running(id).is_none() {
            on.observer().met(Met::StoreDamaged);
            if let Some(machine) = on.machines().get_mut(&id) {
                machine.lost = true;
            }
        }
    });
}

/// Replaces the disk by an older copy, half of the time after a power cut of all machines, and
/// sometimes again while the node catches up.
fn put_back(world: &Arc<World>, id: u64, random: &mut Random) {
    let Some(copy) = world.copy_of(id) else {
        return;
    };
    let (later, down) = (random.between(300, 3_000), random.between(10, 600));
    let all = random.chance(500);
    let again = random.chance(300).then(|| random.between(100, 1_500));
    let on = Arc::clone(world);
    world.spawn(async move {
        sleep(Duration::from_millis(later)).await;
        let ids: Vec<u64> = {
            let machines = on.machines();
            let ids = machines.keys().copied();
            ids.filter(|other| all || *other == id).collect()
        };
        for id in &ids {
            on.cut_power(*id);
        }
        on.put_back(id, &copy);
        sleep(Duration::from_millis(down)).await;
        for id in ids {
            start_later(&on, id, 0);
        }
        if let Some(again) = again {
            sleep(Duration::from_millis(again)).await;
            on.cut_power(id);
            on.put_back(id, &copy);
            on.start(id, false).await;
        }
    });
}
