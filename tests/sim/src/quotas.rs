//! A simulation of one swarm's quotas: the real rules of both sides, between simulated nodes and a
//! log that delays, reorders and loses claims and answers.
//!
//! Time is the cluster clock, in milliseconds. The nodes' clocks run up to 20 % slower or faster,
//! and their dates are up to 10 s off.

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_raft_store::command::{ClaimQuota, Exceeded, Grant};
use chancery_raft_store::model::{Swarm, SwarmQuota};
use chancery_raft_store::quota::{self, Demand, LEASE_ELSEWHERE, LocalQuota, Now};

use crate::random::Random;

const START_MS: i64 = 1_800_000_000_000;
const STEP_MS: i64 = 50;

/// Faults happen until then. The rest of a run shows that the nodes recover.
const FAULTS_MS: i64 = 25_000;

/// A node gives up a claim after this time.
const PATIENCE_MS: i64 = 2_000;

/// What happened in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Partitions that cut off at least one node.
    pub partitions: u64,
    /// Restarts of nodes.
    pub restarts: u64,
    /// Identities that nodes minted while they were cut off.
    pub minted_in_partitions: u64,
    /// Identities in all.
    pub minted: u64,
    /// Whether nine tenths of the limit were live at some time.
    pub came_close: bool,
}

struct Node {
    id: u64,
    quota: LocalQuota,
    /// Speed of its clocks, in percent.
    speed: i64,
    offset_ms: i64,
    /// Since when, and until when, it is cut off.
    partition: Option<(i64, i64)>,
    /// When the leader last answered.
    confirmed_ms: i64,
    waiting: Option<Waiting>,
}

/// A claim under way.
struct Waiting {
    claim: ClaimQuota,
    call: Option<Demand>,
    gives_up_at: i64,
    answer: Option<(i64, Grant)>,
}

struct World {
    random: Random,
    now_ms: i64,
    swarm: Swarm,
    stored: SwarmQuota,
    nodes: Vec<Node>,
    /// Claims with the time at which they reach the log.
    in_flight: Vec<(i64, ClaimQuota)>,
    /// All identities, by their end.
    live: BTreeMap<i64, u32>,
    /// Thousandths of identities that the rate still allows.
    allowance: i64,
    totals: Totals,
}

/// Runs one seed.
///
/// # Errors
/// The promise that was broken.
pub fn run(seed: u64) -> Result<Totals, String> {
    let mut world = World::new(seed);
    let failed = |world: &World, why| {
        format!(
            "seed {seed} failed at {} ms: {why}",
            world.now_ms - START_MS
        )
    };
    while world.now_ms < START_MS + FAULTS_MS {
        world.inject_faults();
        world.step().map_err(|why| failed(&world, why))?;
    }
    // Everything that was claimed has ended by then.
    world.now_ms += 60_000;
    let before = world.totals.minted;
    // A late claim may hold all permits for one lease.
    for _ in 0..10_000 / STEP_MS {
        world.step().map_err(|why| failed(&world, why))?;
        if world.totals.minted > before {
            return Ok(world.totals);
        }
    }
    Err(failed(
        &world,
        "the nodes do not mint after the faults".into(),
    ))
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let swarm = Swarm {
            max_live: random.between(20, 600) as u32,
            rate: random.between(20, 400) as u32,
            lifetime: random.between(3, 25) as u32,
            ..Swarm::default()
        };
        let nodes = (1..=random.between(1, 2) * 2 + 1).map(|id| Node {
            id,
            quota: LocalQuota::new(id, random.draw()),
            speed: random.between(80, 120) as i64,
            offset_ms: random.between(0, 20_000) as i64 - 10_000,
            partition: None,
            confirmed_ms: START_MS,
            waiting: None,
        });
        Self {
            nodes: nodes.collect(),
            random,
            now_ms: START_MS,
            allowance: i64::from(swarm.rate) * 1_500,
            swarm,
            stored: SwarmQuota::default(),
            in_flight: Vec::new(),
            live: BTreeMap::new(),
            totals: Totals::default(),
        }
    }

    fn inject_faults(&mut self) {
        let random = &mut self.random;
        // Each run has at least one partition.
        if self.now_ms == START_MS + 2_000 || random.chance(4) {
            let until = self.now_ms + random.between(500, 15_000) as i64;
            let first = random.below(self.nodes.len() as u64) + 1;
            for node in &mut self.nodes {
                if node.id == first || random.chance(300) {
                    node.partition.get_or_insert((self.now_ms, until));
                }
            }
            self.totals.partitions += 1;
        }
        for node in &mut self.nodes {
            if random.chance(1) {
                node.quota = LocalQuota::new(node.id, random.draw());
                node.waiting = None;
                self.totals.restarts += 1;
            }
        }
    }

    fn step(&mut self) -> Result<(), String> {
        self.now_ms += STEP_MS;
        let rate = i64::from(self.swarm.rate);
        self.allowance = (self.allowance + rate * STEP_MS).min(rate * 1_500);
        self.live = self.live.split_off(&(self.now_ms / 1_000));
        self.apply_claims();
        (0..self.nodes.len()).try_for_each(|at| self.act(at))
    }

    fn apply_claims(&mut self) {
        let now_ms = self.now_ms;
        let arrived = self.in_flight.extract_if(.., |(at, _)| *at <= now_ms);
        for (_, claim) in arrived.collect::<Vec<_>>() {
            let mut stored = self.stored.clone();
            let Some(grant) = quota::grant(&mut stored, &self.swarm, &claim, now_ms) else {
                continue;
            };
            self.stored = stored;
            let waiting = self.nodes.iter_mut().flat_map(|node| &mut node.waiting);
            for waiting in waiting.filter(|waiting| waiting.claim == claim) {
                waiting.answer = Some((now_ms + delay(&mut self.random), grant));
            }
        }
    }

    /// One node receives its answer, a call, and a tick.
    fn act(&mut self, at: usize) -> Result<(), String> {
        let (node, now_ms) = (&mut self.nodes[at], self.now_ms);
        node.partition = node.partition.filter(|(_, until)| *until > now_ms);
        if node.partition.is_none() {
            node.confirmed_ms = now_ms;
        }
        let now = node.now(now_ms);
        if let Some(call) = node.receive(now_ms) {
            self.mint(at, call, now)?;
        }
        let count = self
            .random
            .between(1, u64::from(self.swarm.rate.min(self.swarm.max_live)) / 4);
        let call = Demand {
            permits: count as u32,
            identities: if self.random.chance(900) {
                count as u32
            } else {
                0
            },
            end: now.own + self.random.between(1, self.swarm.lifetime.into()) as i64,
        };
        // Nodes are idle now and then.
        let is_busy = (now_ms / 3_000 + at as i64) % 4 != 0 && self.random.chance(300);
        let refused = is_busy && !self.mint(at, call, now)?;

        let node = &mut self.nodes[at];
        if node.waiting.is_none() && (refused || node.quota.is_claim_due(now)) {
            let call = refused.then_some(call);
            let claim = node.quota.claim(&self.swarm, call, now);
            let claim = node.quota.sending(claim, now);
            if node.partition.is_none() {
                let arrives_at = now_ms + delay(&mut self.random);
                self.in_flight.push((arrives_at, claim.clone()));
            }
            node.waiting = Some(Waiting {
                claim,
                call,
                gives_up_at: now_ms + PATIENCE_MS,
                answer: None,
            });
        }
        Ok(())
    }

    /// Mints if the node's quota allows it, and checks the promises.
    fn mint(&mut self, at: usize, call: Demand, now: Now) -> Result<bool, String> {
        let node = &mut self.nodes[at];
        if node.quota.take(&self.swarm, call, now).is_none() {
            return Ok(false);
        }
        if let Some((since, _)) = node.partition {
            self.totals.minted_in_partitions += u64::from(call.permits);
            if self.now_ms - since > LEASE_ELSEWHERE.as_millis() as i64 {
                return Err(format!(
                    "node {} mints long after it lost the quorum",
                    node.id
                ));
            }
        }
        self.totals.minted += u64::from(call.permits);
        self.allowance -= i64::from(call.permits) * 1_000;
        if self.allowance < 0 {
            return Err("the swarm exceeds its rate".into());
        }
        if self.random.chance(30) {
            // The signer has failed.
            node.quota.give_back(call);
        } else if call.end >= self.now_ms / 1_000 {
            *self.live.entry(call.end).or_default() += call.identities;
        }
        let (live, limit) = (self.live.values().sum::<u32>(), self.swarm.max_live);
        self.totals.came_close |= live * 10 >= limit * 9;
        match live <= limit {
            true => Ok(true),
            false => Err(format!(
                "the swarm exceeds its live identities: {live} of {limit}"
            )),
        }
    }
}

impl Node {
    fn now(&self, now_ms: i64) -> Now {
        let boot_ms = (now_ms - START_MS) * self.speed / 100;
        // A node whose date is further off does not sign.
        let error_ms = (self.offset_ms + boot_ms - (now_ms - START_MS)).clamp(-10_000, 10_000);
        let own = (now_ms + error_ms) / 1_000;
        Now {
            boot: Duration::from_millis(boot_ms.unsigned_abs()),
            own,
            reached: own.min(self.confirmed_ms / 1_000),
        }
    }

    /// Takes over an answer that has arrived. Returns the call that waited for it.
    fn receive(&mut self, now_ms: i64) -> Option<Demand> {
        let waiting = self.waiting.as_ref()?;
        let answer = waiting.answer;
        let answer = answer.filter(|(at, _)| *at <= now_ms && self.partition.is_none());
        let Some((_, grant)) = answer else {
            self.waiting
                .take_if(|waiting| waiting.gives_up_at <= now_ms);
            return None;
        };
        let waiting = self.waiting.take()?;
        self.quota.granted(&waiting.claim, grant);
        waiting.call.filter(|_| grant.exceeded() == Exceeded::None)
    }
}

/// Mostly none; sometimes longer than a node waits.
fn delay(random: &mut Random) -> i64 {
    match random.below(40) {
        0 => random.between(0, 8_000) as i64,
        1..=5 => random.between(0, 300) as i64,
        _ => 0,
    }
}
