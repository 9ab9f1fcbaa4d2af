//! Faults on real processes: a cluster whose nodes each live in a network namespace of their own,
//! faults that are injected from outside, clients that run meanwhile, and a check of the answers
//! that they received.
//!
//! Promises: the harness leaves nothing behind; a round whose fault took no effect does not count;
//! if a client received no answer, the outcome is treated as unknown. `docs/contributing/testing.md` describes
//! the faults and what is checked.

pub mod accidents;
mod audit;
pub mod catalogue;
pub mod clients;
pub mod clock;
pub mod cluster;
mod conditions;
pub mod descriptors;
pub mod disks;
pub mod history;
pub mod hosts;
pub mod injection;
pub mod lab;
pub mod measures;
pub mod node;
pub mod old_disk;
pub mod pair;
pub mod partitions;
pub mod power;
pub mod processes;
pub mod random;
pub mod record;
pub mod regions;
pub mod report;
pub mod round;
mod services;
pub mod shaper;
pub mod tracer;
pub mod workloads;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::ensure;

use accidents::Accident;
use catalogue::{FAULTS, Fault, Situation};
use clients::issuers::Workload;
use cluster::{Cluster, Shape};
use measures::{MEASURES, bans, signing};
use random::Random;
use record::{Finding, Origin, Record};
use report::Table;
use round::{Bench, Report};
use workloads::Workloads;

/// Length of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Rounds start until this time has passed; every fault gets at least one.
    Time(Duration),
    /// Number of rounds that count, by name of fault or measure.
    Counts(BTreeMap<String, usize>),
}

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Its length.
    pub extent: Extent,
    /// Seed for victims, times and calls.
    pub seed: u64,
    /// Names of the faults; empty for the default set.
    pub only: Vec<String>,
    /// Cluster size for faults that do not need a certain one.
    pub nodes: usize,
    /// Number of accidents that run at once.
    pub jobs: NonZeroUsize,
    /// Whether logs and histories stay.
    pub keep: bool,
    /// File with the findings, from which an interrupted run resumes.
    pub record: Option<PathBuf>,
}

/// Result of a run.
#[derive(Debug)]
pub struct Summary {
    /// The table.
    pub table: String,
    /// Violations in all.
    pub violations: usize,
    /// Faults that took effect in no round.
    pub never_met: Vec<String>,
}

/// Rounds without effect that are allowed for each round that counts, and an extra number.
const TRIES_EACH: usize = 3;

/// Runs rounds inside the namespaces and reports progress through `say`.
pub async fn run(plan: &Plan, dir: &Path, say: &dyn Fn(&str)) -> anyhow::Result<Summary> {
    let began = Instant::now();
    ensure!(
        matches!(plan.nodes, 3 | 5),
        "--nodes must be 3 or 5, not {}",
        plan.nodes
    );
    let accidents = accidents::list()?;
    let faults = chosen(plan, &accidents)?;
    let mut record = match &plan.record {
        Some(path) => Record::open(path, &Origin::now(plan.seed)?)?,
        None => Record::unkept(),
    };
    if !record.found().is_empty() {
        say(&format!("goes on behind {} findings", record.found().len()));
    }
    let mut rounds = accidents::run(plan, &accidents, dir, &mut record, say).await?;
    let has_measures = match &plan.extent {
        Extent::Counts(counts) => MEASURES.iter().any(|m| counts.contains_key(m.name)),
        Extent::Time(_) => false,
    };
    if has_measures || !faults.is_empty() {
        let checker = history::build_checker(dir)?;
        let observer = workloads::build_observer(dir)?;
        lab::Network::prepare()?;
        let mut run = Run {
            plan,
            dir,
            say,
            checker: &checker,
            observer: &observer,
            record: &mut record,
            rounds: 0,
            clusters: 0,
        };
        match &plan.extent {
            Extent::Time(duration) => run.timed(&faults, *duration, began).await?,
            Extent::Counts(counts) => {
                run.counted(&faults, counts).await?;
                run.banned(counts).await?;
                run.signed(counts).await?;
            }
        }
        rounds += run.rounds;
    }
    let table = Table::of(record.found());
    say(&format!(
        "{rounds} rounds in {:.0} s; {}",
        began.elapsed().as_secs_f64(),
        table.totals()
    ));
    Ok(Summary {
        table: table.text(),
        violations: table.violations(),
        never_met: table.never_met().into_iter().map(str::to_owned).collect(),
    })
}

/// The faults of a run.
fn chosen(plan: &Plan, accidents: &[Accident]) -> anyhow::Result<Vec<&'static Fault>> {
    let is_fault =
        |name: &str| catalogue::find(name).is_some() || accidents.iter().any(|a| a.name == name);
    for name in &plan.only {
        ensure!(is_fault(name), "no fault is called {name:?}: see --list");
    }
    if let Extent::Counts(counts) = &plan.extent {
        for name in counts.keys() {
            let known = is_fault(name) || MEASURES.iter().any(|m| m.name == name);
            ensure!(known, "no fault or measure is called {name:?}: see --list");
        }
    }
    let wanted = |fault: &&Fault| match &plan.extent {
        Extent::Counts(counts) => counts.contains_key(fault.name),
        Extent::Time(_) if plan.only.is_empty() => true,
        Extent::Time(_) => plan.only.iter().any(|name| name == fault.name),
    };
    Ok(FAULTS.iter().filter(wanted).collect())
}

/// A run in progress.
struct Run<'a> {
    plan: &'a Plan,
    dir: &'a Path,
    say: &'a dyn Fn(&str),
    checker: &'a Path,
    observer: &'a Path,
    record: &'a mut Record,
    rounds: usize,
    clusters: usize,
}

/// A cluster with its agents, department and workloads.
type Up = Option<(Cluster, Workloads)>;

impl Run<'_> {
    fn shape(&self, fault: &Fault) -> Shape {
        let mut shape = fault.shape;
        if fault.any_size {
            shape.nodes = self.plan.nodes;
        }
        shape
    }

    /// The kinds of clusters that the faults need, each with its faults. Faults of the same kind
    /// run one after the other, because a cluster takes seconds to start.
    fn by_shape(&self, faults: &[&'static Fault]) -> BTreeMap<Shape, Vec<&'static Fault>> {
        let mut shapes: BTreeMap<Shape, Vec<&'static Fault>> = BTreeMap::new();
        for fault in faults {
            shapes.entry(self.shape(fault)).or_default().push(fault);
        }
        shapes
    }

    async fn timed(
        &mut self,
        faults: &[&'static Fault],
        duration: Duration,
        began: Instant,
    ) -> anyhow::Result<()> {
        // Use each cluster for several cycles.
        const CYCLES: usize = 3;
        let mut cycle = 0;
        while cycle == 0 || began.elapsed() < duration {
            for (shape, mine) in self.by_shape(faults) {
                let mut up = None;
                for turn in cycle * CYCLES..(cycle + 1) * CYCLES {
                    for fault in &mine {
                        // The faults of later clusters get their first round even after the end.
                        if turn == 0 || began.elapsed() < duration {
                            self.round(&mut up, shape, fault, turn).await?;
                        }
                    }
                }
            }
            cycle += 1;
        }
        Ok(())
    }

    async fn counted(
        &mut self,
        faults: &[&'static Fault],
        counts: &BTreeMap<String, usize>,
    ) -> anyhow::Result<()> {
        // Test both old and new clusters.
        const ROUNDS_OF_A_CLUSTER: usize = 40;
        for (shape, mine) in self.by_shape(faults) {
            let (mut up, mut rounds) = (None, 0);
            loop {
                let mut went_on = false;
                for fault in &mine {
                    let wanted = counts.get(fault.name).copied().unwrap_or_default();
                    let (turn, met) = self.record.taken(fault.name);
                    if met >= wanted {
                        continue;
                    }
                    ensure!(
                        turn < TRIES_EACH * (wanted + 1),
                        "{} was met in {met} of {turn} rounds only",
                        fault.name
                    );
                    if rounds >= ROUNDS_OF_A_CLUSTER {
                        (up, rounds) = (None, 0);
                    }
                    (went_on, rounds) = (true, rounds + 1);
                    self.round(&mut up, shape, fault, turn).await?;
                }
                if !went_on {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn banned(&mut self, counts: &BTreeMap<String, usize>) -> anyhow::Result<()> {
        let wanted = counts.get(bans::NAME).copied().unwrap_or_default();
        let mut up: Option<Cluster> = None;
        loop {
            let (turn, met) = self.record.taken(bans::NAME);
            if met >= wanted {
                return Ok(());
            }
            ensure!(
                turn < TRIES_EACH * (wanted.div_ceil(bans::BLOCK) + 1),
                "{} were met in {met} of {turn} blocks only",
                bans::NAME
            );
            let cluster = match up.take() {
                Some(cluster) => cluster,
                None => Cluster::start(self.next_dir(), bans::SHAPE).await?,
            };
            let random = self.random(bans::NAME, turn);
            let rounds = bans::BLOCK.min(wanted - met);
            let finding = bans::block(&cluster, turn, rounds, random).await?;
            up = Some(cluster);
            self.add(finding)?;
        }
    }

    async fn signed(&mut self, counts: &BTreeMap<String, usize>) -> anyhow::Result<()> {
        let wanted = counts.get(signing::NAME).copied().unwrap_or_default();
        let (turn, met) = self.record.taken(signing::NAME);
        if met >= wanted {
            return Ok(());
        }
        let cluster = Cluster::start(self.next_dir(), Shape::usual(self.plan.nodes)).await?;
        let workload = Workload::new(&cluster).await?;
        let finding = signing::run(&cluster, &workload, turn, wanted - met).await?;
        self.add(finding)
    }

    fn next_dir(&mut self) -> PathBuf {
        self.clusters += 1;
        self.dir.join(format!("cluster-{}", self.clusters))
    }

    /// The same fault, turn and seed give the same round.
    fn random(&self, name: &str, turn: usize) -> Random {
        let name = u64::from(crc32fast::hash(name.as_bytes())) << 32;
        Random::new(self.plan.seed, name + turn as u64)
    }

    async fn round(
        &mut self,
        up: &mut Up,
        shape: Shape,
        fault: &Fault,
        turn: usize,
    ) -> anyhow::Result<()> {
        let (cluster, workloads) = match up {
            Some(up) => up,
            None => {
                let cluster = Cluster::start(self.next_dir(), shape).await?;
                (self.say)(&format!("{} nodes serve", shape.nodes));
                let workloads = Workloads::start(&cluster, self.observer).await?;
                up.insert((cluster, workloads))
            }
        };
        workloads.prepare_round().await?;
        cluster.read_roots().await?;
        self.rounds += 1;
        let number = self.rounds;
        let random = self.random(fault.name, turn);
        let mut situation = Situation {
            nodes: cluster.nodes.len(),
            leader: cluster.leader().await?,
            turn,
            random: random.clone(),
        };
        let (mut injection, hold) = fault.aim(&mut situation);
        workloads.set_majority(false);
        if injection.before_clients(cluster).await? {
            // If the hosts stay away, the round finds the violation.
            let _ = workloads.recovered().await;
        }
        workloads.set_majority(true);
        let bench = Bench {
            checker: self.checker,
            observer: self.observer,
            workload: &Workload::new(cluster).await?,
            workloads,
        };
        let report = round::run(cluster, &bench, number, injection.as_mut(), hold, random).await?;
        self.tell(number, fault, &report);
        if !report.violations.is_empty() || injection.breaks_assumptions() {
            // A violation must not be attributed to the next fault.
            *up = None;
        }
        self.record.add(report.finding(fault.name, turn))
    }

    /// Records and reports the result of a measure.
    fn add(&mut self, finding: Finding) -> anyhow::Result<()> {
        self.rounds += 1;
        let (name, turn) = (&finding.of, finding.turn);
        (self.say)(&format!(
            "{name} {turn}: {} SVIDs; {}",
            finding.svids,
            finding.notes.join("; ")
        ));
        if let Some(why) = &finding.not_met {
            (self.say)(&format!("{name} {turn}: NOT MET: {why}"));
        }
        for violation in &finding.violations {
            (self.say)(&format!("{name} {turn}: VIOLATION: {violation}"));
        }
        self.record.add(finding)
    }

    fn tell(&self, number: usize, fault: &Fault, report: &Report) {
        let time = |t: Option<Duration>| {
            t.map_or("never".to_owned(), |t| format!("{:.2} s", t.as_secs_f64()))
        };
        (self.say)(&format!(
            "round {number} {}: {}; next write after {}, healed after {}; {} calls, checker {:.2} s",
            fault.name,
            report.events.join("; "),
            time(report.write_after),
            time(report.healed_after),
            report.answered,
            report.checker.as_secs_f64()
        ));
        if let Some(why) = &report.no_coverage {
            (self.say)(&format!("round {number} {}: NOT MET: {why}", fault.name));
        }
        for violation in &report.violations {
            (self.say)(&format!(
                "round {number} {}: VIOLATION: {violation}",
                fault.name
            ));
        }
        if !report.violations.is_empty() {
            (self.say)(&format!(
                "again: chancery-faults --only {} --seed {} --nodes {} --keep",
                fault.name, self.plan.seed, self.plan.nodes
            ));
        }
    }
}
