//! Runs one step on all agents, prints its progress, and measures the processes meanwhile.

use std::ops::Range;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_base::environment::{self, Stopwatch};
use chancery_load::event::ExecutedEvent;
use chancery_load::fault::innermost;
use chancery_load::measure::{Recorder, Shape};
use chancery_load::process::Meter;
use chancery_load::run::Outcome;
use chancery_load::scenario::Operation;
use tokio::task::JoinSet;
use tonic::Status;

use super::Size;
use super::agent::Agent;
use super::report::{gib, grouped};
use super::resources::check_remaining;

/// The streams of the recorder.
pub(super) const ISSUANCE: usize = 0;
pub(super) const REPLACEMENT: usize = 1;

/// Intervals of readings and of progress lines.
const TICK: Duration = Duration::from_secs(1);
const LINE: Duration = Duration::from_secs(10);
/// A phase fails after this long without progress. Renewal windows are shorter.
const STALL: Duration = Duration::from_secs(180);
/// A low guess of the SVIDs a second. It only chooses the interval of the curves.
const RATE: u64 = 2000;

/// What all agents count.
pub(super) struct Tally {
    pub(super) clock: Stopwatch,
    /// Has the calls that request SVIDs for workloads.
    pub(super) recorder: Recorder,
    /// Seconds that an SVID had left when it was replaced; the least so far.
    pub(super) lifetime_left: AtomicI64,
    /// SVIDs under the tainted root that were requested again.
    pub(super) signed_again: AtomicU64,
    /// Of the current phase.
    done: AtomicU64,
    last_error: Mutex<Option<String>>,
}

/// The figures of a phase.
#[derive(Debug, Clone, Default)]
pub(super) struct Phase {
    pub(super) name: &'static str,
    /// Entries, SVIDs or agents.
    pub(super) done: u64,
    /// Since the start of the first phase.
    pub(super) period: Range<Duration>,
    pub(super) departments: Usage,
    pub(super) root: Usage,
    /// Of this program, which is all agents.
    pub(super) agents: Usage,
}

/// Usage of a group of processes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    pub(super) cpu: Duration,
    /// The sum of the largest resident memory of each process so far, in bytes.
    pub(super) memory: u64,
}

/// Runs the phases of one estate.
pub(super) struct Phases {
    tally: Arc<Tally>,
    began_at: i64,
    departments: Vec<Meter>,
    root: Vec<Meter>,
    own: Vec<Meter>,
    events: Vec<ExecutedEvent>,
    /// Time of the last reading.
    took: Duration,
}

impl Tally {
    pub(super) fn advance(&self, by: usize) {
        self.done.fetch_add(by as u64, Relaxed);
    }

    /// Keeps an error that is retried, to explain a phase without progress.
    pub(super) fn note_error(&self, status: &Status) {
        *self
            .last_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(innermost(status));
    }

    fn last_error(&self) -> String {
        let last = self
            .last_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        last.clone().unwrap_or_else(|| "none".into())
    }
}

impl Phase {
    pub(super) fn length(&self) -> Duration {
        self.period.end - self.period.start
    }
}

impl Phases {
    pub(super) fn new(size: Size, departments: Vec<Meter>, root: Vec<Meter>) -> Self {
        let shape = Shape {
            streams: 2,
            nodes: size.departments,
            agents: size.agents(),
            window: Duration::ZERO..Duration::MAX,
            end_max: Duration::from_secs(size.workloads() / RATE),
            bin_min: TICK,
        };
        let tally = Tally {
            clock: Stopwatch::start(),
            recorder: Recorder::new(shape, 1),
            lifetime_left: AtomicI64::new(i64::MAX),
            signed_again: AtomicU64::new(0),
            done: AtomicU64::new(0),
            last_error: Mutex::default(),
        };
        Self {
            tally: Arc::new(tally),
            began_at: environment::now(),
            departments,
            root,
            own: vec![Meter::own()],
            events: Vec::new(),
            took: Duration::ZERO,
        }
    }

    pub(super) fn tally(&self) -> &Arc<Tally> {
        &self.tally
    }

    /// Marks an event in the charts, and returns its time.
    pub(super) fn note(&mut self, what: &str) -> Duration {
        say(what);
        let now = self.tally.clock.elapsed();
        self.events.push(ExecutedEvent {
            at_s: now.as_secs_f64(),
            command: what.to_owned(),
            failure: None,
        });
        now
    }

    /// Runs `step` on all agents at the same time. Together they must count `total`.
    pub(super) async fn run<F>(
        &mut self,
        name: &'static str,
        total: u64,
        agents: &[Arc<Agent>],
        step: impl Fn(Arc<Agent>) -> F,
    ) -> anyhow::Result<Phase>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        self.tally.done.store(0, Relaxed);
        let before = self.read().await;
        let began = self.took;
        let mut tasks: JoinSet<_> = agents.iter().cloned().map(step).collect();
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut last_line, mut last_progress) = ((began, 0), (began, 0));
        loop {
            tokio::select! {
                ended = tasks.join_next() => match ended {
                    Some(ended) => {
                        ended?.context(name)?;
                        continue;
                    }
                    None => break,
                },
                _ = ticks.tick() => {}
            }
            let memory: u64 = self.read().await.iter().map(|usage| usage.memory).sum();
            let (now, done) = (self.took, self.tally.done.load(Relaxed));
            check_remaining()?;
            if done > last_progress.1 {
                last_progress = (now, done);
            }
            ensure!(
                now - last_progress.0 < STALL,
                "{name}: no progress for {STALL:?} after {done} of {total}; the last error: {}",
                self.tally.last_error()
            );
            if now - last_line.0 >= LINE {
                let rate = (done - last_line.1) as f64 / (now - last_line.0).as_secs_f64();
                let [done_text, total, rate] = [done, total, rate as u64].map(grouped);
                say(&format!(
                    "{done_text} of {total} {name}, {rate} a second, {} of memory",
                    gib(memory)
                ));
                last_line = (now, done);
            }
        }
        let after = self.read().await;
        let done = self.tally.done.load(Relaxed);
        ensure!(done == total, "{done} of {total} {name}");
        say(&format!(
            "{} {name} in {:.1?}",
            grouped(done),
            self.took - began
        ));
        let used = |group: usize| Usage {
            cpu: after[group].cpu - before[group].cpu,
            memory: after[group].memory,
        };
        Ok(Phase {
            name,
            done,
            period: began..self.took,
            departments: used(0),
            root: used(1),
            agents: used(2),
        })
    }

    /// The results of all phases, for the load generator's report.
    pub(super) fn outcome(&self, nodes: Vec<String>) -> Outcome {
        Outcome {
            measured: self.tally.recorder.measured(),
            operations: vec![Operation::Sign, Operation::Rekey],
            nodes,
            began_at: self.began_at,
            took: self.took,
            servers: self
                .root
                .iter()
                .chain(&self.departments)
                .map(Meter::used)
                .collect(),
            own: self.own[0].used(),
            // The servers' time includes other phases, so it is not a cost per call.
            metered: Duration::ZERO,
            cpu: Vec::new(),
            events: self.events.clone(),
            verified: 0,
            samples: Vec::new(),
        }
    }

    /// Usage so far of the departments, the root and this program.
    async fn read(&mut self) -> [Usage; 3] {
        let mut usage = [Usage::default(); 3];
        let groups = [&mut self.departments, &mut self.root, &mut self.own];
        for (usage, meters) in usage.iter_mut().zip(groups) {
            for meter in meters {
                meter.read().await;
                usage.cpu += meter.cpu;
                usage.memory += meter.memory_max;
            }
        }
        self.took = self.tally.clock.elapsed();
        usage
    }
}

/// Prints a progress line.
#[allow(
    clippy::print_stderr,
    reason = "progress of a run that takes half an hour"
)]
pub(super) fn say(what: &str) {
    eprintln!("estate: {what}");
}
