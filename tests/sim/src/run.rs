//! Runs one seed: forms a cluster, injects faults, heals it and compares the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use chancery_raft_store::view::{Table, meta};

use crate::coverage::Coverage;
use crate::executor::{Executor, Trace};
use crate::failover;
use crate::fork;
use crate::machine::{Machine, Running};
use crate::nemesis;
use crate::observer::state_column;
use crate::operator::Operator;
use crate::random::Random;
use crate::standstill;
use crate::workload::{self, Shared};
use crate::world::{Stuck, World};

/// Duration of the faults.
const FAULTS_FOR: Duration = Duration::from_secs(8);
/// Time within which a healed cluster must write on every node and agree.
const HEALED_WITHIN: Duration = Duration::from_secs(20);
/// Number of clients in a run.
const CALLERS: usize = 4;

/// The kind of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Number of nodes at the start.
    pub founders: u64,
    /// Whether members are added and removed.
    pub members_change: bool,
}

impl Plan {
    fn draw(random: &mut Random) -> Self {
        Self {
            founders: if random.chance(100) { 5 } else { 3 },
            members_change: random.chance(650),
        }
    }

    /// Three nodes from start to end, except for one with a damaged disk.
    pub fn is_three_nodes(&self) -> bool {
        self.founders == 3 && !self.members_change
    }
}

/// Result of a run.
#[derive(Debug)]
pub struct Report {
    /// The kind of the run.
    pub plan: Plan,
    /// The events that occurred.
    pub coverage: Coverage,
    /// Digest of everything that happened.
    pub trace: Trace,
    /// Duration in simulated milliseconds.
    pub simulated_ms: u64,
    /// State of the nodes at the end of a failed run.
    pub nodes: String,
    /// How it ended, or the property that was violated.
    pub outcome: Result<End, String>,
}

/// End of a run without a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The cluster healed, possibly after a lost node was replaced.
    Healed,
    /// No node can be elected any more; see [`standstill`]. The log of this node has everything
    /// that was acknowledged.
    Standstill {
        /// Node with the newest log.
        survivor: u64,
    },
    /// The logs had diverged, and the complete node has kept its writes; see [`fork`].
    Diverged,
    /// Another node leads; see [`failover`].
    FailedOver {
        /// Number of terms that this took.
        terms: u64,
        /// Time from the failure until a write had succeeded again.
        pause: Duration,
    },
}

/// Runs a seed.
///
/// # Errors
/// Those that do not depend on the seed: no runtime, no directory.
pub fn run(seed: u64) -> std::io::Result<Report> {
    run_script(seed, phases)
}

/// Runs a seed in which the cluster loses confirmed writes; see [`fork`].
///
/// # Errors
/// As [`run`].
pub fn run_fork(seed: u64) -> std::io::Result<Report> {
    run_script(seed, |world, _, random| async move {
        fork::run(&world, random).await
    })
}

/// Runs a seed in which disks are slow or the leader fails; see [`failover`].
///
/// # Errors
/// As [`run`].
pub fn run_failover(seed: u64, scenario: failover::Scenario) -> std::io::Result<Report> {
    run_script(seed, |world, plan, _| async move {
        failover::run(&world, plan.founders, scenario).await
    })
}

fn run_script<F: Future<Output = Result<End, Stuck>>>(
    seed: u64,
    script: impl FnOnce(Arc<World>, Plan, Random) -> F,
) -> std::io::Result<Report> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?;
    runtime.block_on(tokio::task::unconstrained(run_in(seed, script)))
}

async fn run_in<F: Future<Output = Result<End, Stuck>>>(
    seed: u64,
    script: impl FnOnce(Arc<World>, Plan, Random) -> F,
) -> std::io::Result<Report> {
    use futures::FutureExt as _;
    let mut random = Random::new(seed);
    let executor = Executor::new(random.fork());
    let world = World::new(executor.clone(), random.fork())?;
    let plan = Plan::draw(&mut random);
    let phases = AssertUnwindSafe(executor.run(script(Arc::clone(&world), plan, random)));
    let end = phases.catch_unwind().await;
    let why = match &end {
        Ok(Ok(_)) => None,
        Ok(Err(Stuck(what))) => Some(what.clone()),
        Err(panic) => {
            let now = executor.now_ms();
            Some(format!("at {now} ms: panic: {}", text_of(&**panic)))
        }
    };
    // A violated invariant may be the cause.
    let outcome = match (world.observer().violation().or(why), end) {
        (None, Ok(Ok(end))) => Ok(end),
        (why, _) => Err(why.unwrap_or_default()),
    };
    let nodes = match &outcome {
        Ok(_) => String::new(),
        Err(_) => world.describe(),
    };
    let report = Report {
        plan,
        nodes,
        coverage: world.observer().coverage(),
        trace: executor.trace(),
        simulated_ms: executor.now_ms(),
        outcome,
    };
    world.end();
    Ok(report)
}

fn text_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_else(|| "without a text".into())
}

async fn phases(world: Arc<World>, plan: Plan, mut random: Random) -> Result<End, Stuck> {
    world.form(plan.founders).await?;
    world.spawn(Arc::clone(&world).sample());
    world.spawn(Arc::clone(&world).ask_who_holds(random.fork()));
    let known = Shared::default();
    for _ in 0..CALLERS {
        let caller = workload::call_on(Arc::clone(&world), Arc::clone(&known), random.fork());
        world.caller(caller);
    }
    let may_damage = random.chance(250);
    let until = world.executor().now() + FAULTS_FOR;
    let operator = Operator::new(Arc::clone(&world), random.fork(), may_damage);
    if plan.members_change {
        world.caller(operator.work(until));
    }
    world.observer().faults(true);
    nemesis::faults(&world, random.fork(), until, may_damage).await;
    world.observer().faults(false);
    if let Some(violation) = world.observer().violation() {
        return Err(Stuck(violation));
    }
    nemesis::heal(&world).await;
    if let Some(survivor) = standstill::survivor(&world).await? {
        world.observer().recovered_from(survivor);
        world.observer().end();
        return Ok(End::Standstill { survivor });
    }
    healed(&world, random.fork()).await?;
    Ok(End::Healed)
}

/// Ids of the members in the committed log.
fn members(world: &World) -> BTreeSet<u64> {
    let members = world.observer().facts(|facts| facts.reference.members());
    members.iter().map(|member| member.node_id).collect()
}

/// Why the cluster has not settled yet, if it has not: Raft's membership must match the records,
/// every member must run, and no other node may.
fn unsettled(world: &World) -> Option<String> {
    let (declared, membership) = world.observer().facts(|facts| {
        let declared = facts.reference.declared();
        (declared, Arc::clone(facts.reference.membership()))
    });
    let Some(declared) = declared else {
        return Some(format!(
            "a member is still to leave; Raft has {membership:?}"
        ));
    };
    if declared != *membership {
        return Some(format!("Raft has {membership:?}, the records {declared:?}"));
    }
    let records = world.observer().facts(|facts| facts.reference.members());
    let members: BTreeSet<u64> = records.iter().map(|member| member.node_id).collect();
    let mut under_way = records.iter().filter(|m| m.auto_promote && m.replaces != 0);
    if let Some(member) = under_way.find(|m| members.contains(&m.replaces)) {
        let (new, old) = (member.node_id, member.replaces);
        let running = world.running(new);
        let applied = running.map(|running| running.consensus.registry().applied_index());
        return Some(format!(
            "node {new}, at {applied:?}, has not taken the place of {old}"
        ));
    }
    let machines = world.machines();
    if let Some(id) = members.iter().find(|id| !machines.contains_key(id)) {
        return Some(format!("member {id} has no machine"));
    }
    for machine in machines.values() {
        let id = machine.id;
        match (members.contains(&id), machine.running()) {
            (true, None) => return Some(format!("node {id} does not run")),
            (false, Some(running)) if may_hear(running, &members) => {
                return Some(format!("node {id} was not told that it was removed"));
            }
            // A node with a damaged disk may start, and end when it reads the damaged part.
            (false, None) if machine.disk.is_damaged() => {}
            // A node that must catch up may know only former members.
            (false, None) if !(machine.told_removed || machine.behind) => {
                return Some(format!("node {id} ended before it was told why"));
            }
            _ => {}
        }
    }
    None
}

/// Whether a removed node knows a member that can report the removal.
fn may_hear(running: &Running, members: &BTreeSet<u64>) -> bool {
    let known = running.consensus.registry().read();
    known
        .members()
        .any(|member| members.contains(&member.node_id))
}

/// A member that must catch up, but whose old disk names only removed members. It has no address or
/// key of the current ones, so the operator must replace it.
fn stranded(world: &World) -> Option<u64> {
    let members = members(world);
    let machines = world.machines();
    let knows = |machine: &Machine, id: u64| {
        let disk = &machine.disk.content().visible;
        let record = disk.value(state_column(disk), &Table::Members.key(&id.to_be_bytes()));
        record.is_some() || machine.pins.iter().any(|pin| pin.node_id == id)
    };
    let knows_none = |m: &&Machine| !members.iter().any(|id| *id != m.id && knows(m, *id));
    let behind = machines.values().filter(|m| m.behind);
    let mut behind = behind.filter(|m| members.contains(&m.id));
    behind.find(knows_none).map(|machine| machine.id)
}

/// Checks that the cluster heals in time: a lost node is replaced, the members are the intended
/// ones, every node writes, and all have the state that the log produces.
async fn healed(world: &Arc<World>, random: Random) -> Result<(), Stuck> {
    world.end_callers(HEALED_WITHIN).await?;
    let lost = {
        let members = members(world);
        let machines = world.machines();
        // The node that was damaged last may not have tried to start yet.
        let mut damaged = machines.values().filter(|m| m.disk.is_damaged());
        let lost = damaged.find(|m| members.contains(&m.id));
        lost.map(|machine| machine.id)
    };
    let mut operator = Operator::new(Arc::clone(world), random, true);
    if let Some(lost) = lost {
        operator.join(true, lost).await;
    }
    let is_waiting = || unsettled(world).filter(|_| stranded(world).is_none());
    world.until_none(HEALED_WITHIN, is_waiting).await?;
    if let Some(stranded) = stranded(world) {
        operator.join(true, stranded).await;
    }
    world.until_none(HEALED_WITHIN, || unsettled(world)).await?;
    for id in &members(world) {
        let outcome = world
            .write(
                *id,
                workload::create_entry(&format!("last-of-{id}")),
                HEALED_WITHIN,
            )
            .await;
        // Its removal was under way.
        if !members(world).contains(id) {
            continue;
        }
        if let Err(refusal) = outcome?.accepted() {
            return Err(Stuck(format!(
                "a write on node {id} is refused: {refusal:?}"
            )));
        }
    }
    let differ = || {
        if let Some(what) = unsettled(world) {
            return Some(what);
        }
        // A removal that is under way may end while the last writes run.
        let members = members(world);
        let digests: BTreeMap<u64, (u64, String)> = members
            .iter()
            .filter_map(|id| Some((*id, world.running(*id)?.consensus.registry().digest())))
            .collect();
        let reached = world.observer().facts(|facts| facts.reference.next());
        let mut values = digests.values();
        let first = values.next();
        let equal = digests.len() == members.len()
            && first.is_some_and(|(index, _)| index + 1 == reached)
            && values.all(|value| Some(value) == first);
        (!equal).then(|| format!("states of one log entry: {digests:?}, the log ends at {reached}"))
    };
    world.until_none(HEALED_WITHIN, differ).await?;
    for id in &members(world) {
        compare_rows(world, *id)?;
    }
    world.observer().end();
    match world.observer().violation() {
        Some(violation) => Err(Stuck(violation)),
        None => Ok(()),
    }
}

/// Compares the rows on a node's disk with those that the log produces. The digest alone would not
/// show a row that the disk lost.
fn compare_rows(world: &World, id: u64) -> Result<(), Stuck> {
    let rafts_own =
        [meta::APPLIED, meta::MEMBERSHIP, meta::DIGEST].map(|name| Table::Meta.key(name));
    let disk = world
        .machines()
        .get(&id)
        .map(|machine| machine.disk.clone());
    let Some(disk) = disk else { return Ok(()) };
    let stored: BTreeMap<Vec<u8>, Vec<u8>> = {
        let content = disk.content();
        let rows = content.visible.rows(state_column(&content.visible));
        rows.filter(|(key, _)| !rafts_own.contains(key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect()
    };
    let same = world
        .observer()
        .facts(|facts| stored == *facts.reference.rows());
    if same {
        return Ok(());
    }
    Err(Stuck(format!(
        "the rows on the disk of node {id} are not those that the log makes"
    )))
}
