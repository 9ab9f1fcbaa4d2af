//! Runs one measurement.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_base::environment::{self, Stopwatch};
use chancery_base::lock;
use futures::future::{join, join_all, try_join_all};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::event::{Event, ExecutedEvent};
use crate::measure::{Live, Measured, Recorder, Sample, Shape};
use crate::members::{self, Member};
use crate::operation::timed_out;
use crate::pace::{Arrival, Work, drive, exhaust, saturate};
use crate::process::Meter;
use crate::report::Used;
use crate::scenario::{self, Scenario};
use crate::subject::{Subject, Task};

/// Interval for reading processes and reporting progress.
const TICK: Duration = Duration::from_millis(250);
/// Shortest interval of the curves; waves end sooner and have shorter ones.
const BIN_MIN: Duration = Duration::from_secs(1);
const WAVE_BIN_MIN: Duration = Duration::from_millis(250);

/// Called with the time since the start and the current results.
pub type OnProgress<'a> = &'a mut (dyn FnMut(Duration, Live) + Send);

/// The results of a measurement.
pub struct Outcome {
    /// Results of the operations.
    pub measured: Measured,
    /// The operation of each stream.
    pub operations: Vec<scenario::Operation>,
    /// Name of each node.
    pub nodes: Vec<String>,
    /// Unix second of the start.
    pub began_at: i64,
    /// From the first operation to the end of the last one.
    pub took: Duration,
    /// Usage of the servers.
    pub servers: Vec<Used>,
    /// Usage of this program.
    pub own: Used,
    /// The period over which usage was measured.
    pub metered: Duration,
    /// Total processor time of the servers at times since the start.
    pub cpu: Vec<(Duration, Duration)>,
    /// Commands that ran during the measurement.
    pub events: Vec<ExecutedEvent>,
    /// Credentials of a swarm that passed verification.
    pub verified: u64,
    /// Only in a rollout: every operation, and whether it succeeded.
    pub samples: Vec<(Sample, bool)>,
}

/// Measures a scenario. With `start_at` (Unix seconds), the warm-up begins at that time.
/// `stop` ends it early.
///
/// # Errors
/// The preparation of an operation failed, or ended after `start_at`.
pub async fn measure(
    subject: &Subject,
    scenario: &Scenario,
    events: &[Event],
    start_at: Option<i64>,
    stop: &CancellationToken,
    on_progress: OnProgress<'_>,
) -> Result<(Outcome, Vec<Member>), Status> {
    let timing = Timing::of(scenario);
    let tasks = unless_stopped(stop, subject.prepare(scenario)).await?;
    let tasks: Vec<_> = tasks.into_iter().map(Arc::new).collect();
    let nodes = subject.nodes();
    let shape = shape(scenario, nodes.len(), subject.agents());
    let threads = Handle::current().metrics().num_workers() + shape.streams;
    let recorder = Arc::new(Recorder::new(shape, threads));
    let environment = match events {
        [] => Vec::new(),
        _ => subject.environment().await,
    };
    let mut meters = Meters::new(subject.meters().await, timing.window.clone());
    let _renewals = subject.keep_renewing();
    if let Some(start_at) = start_at {
        unless_stopped(stop, wait_for_start(start_at)).await?;
    }

    let (began_at, clock) = (environment::now(), Arc::new(Stopwatch::start()));
    let rollout = scenario.is_rollout().then(Arc::<RolloutState>::default);
    let streams = tasks.iter().map(async |task| {
        let work = Arc::new(Worker {
            task: Arc::clone(task),
            timeout: scenario.timeout,
            patience_max: scenario.patience_max(),
            clock: Arc::clone(&clock),
            recorder: Arc::clone(&recorder),
            rollout: rollout.clone(),
            event_number: task.schedule.is_none().then_some(scenario.hosts / 3),
        });
        let clock = Arc::clone(&clock);
        match (task.schedule.clone(), rollout.clone()) {
            (Some(schedule), None) => drive(schedule, clock, timing.in_flight, work).await,
            (Some(schedule), Some(rollout)) => {
                let schedule = schedule.take_while(move |_| !rollout.ended.is_cancelled());
                drive(schedule, clock, timing.in_flight, work).await
            }
            (None, Some(rollout)) => {
                let (hosts, loops) = (scenario.hosts, scenario.in_flight);
                exhaust(hosts, loops, scenario.duration, clock, work).await;
                rollout.ended.cancel();
                rollout.third_began.cancel();
                Ok(())
            }
            (None, None) => {
                saturate(task.agents, timing.window.end, clock, work).await;
                Ok(())
            }
        }
    });
    let executed = events.iter().map(async |event| {
        let at = timing.window.start + event.at.unwrap_or(timing.event_at);
        match rollout.as_ref().filter(|_| event.at.is_none()) {
            Some(rollout) => {
                stop.run_until_cancelled(rollout.third_began.cancelled())
                    .await?
            }
            None => {
                stop.run_until_cancelled(sleep(at.saturating_sub(clock.elapsed())))
                    .await?
            }
        }
        Some(ExecutedEvent {
            at_s: clock.elapsed().as_secs_f64(),
            command: event.command.clone(),
            failure: stop
                .run_until_cancelled(event.run(&environment))
                .await
                .flatten(),
        })
    });
    let ended = CancellationToken::new();
    let members = subject
        .fleets()
        .iter()
        .enumerate()
        .map(async |(at, fleet)| {
            ended.run_until_cancelled(sleep(timing.window.start)).await;
            let end = timeout(timing.window.end - timing.window.start, ended.cancelled());
            members::measure(at, &fleet.target, end).await.1
        });
    // Commands may take longer than the operations, which alone are measured.
    let driven = async {
        let watch = async {
            let mut ticks = interval(TICK);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let now = clock.elapsed();
                meters.read(now).await;
                on_progress(now, recorder.live(now));
            }
        };
        let hosts = subject.record_hosts(&recorder, &clock, timing.window.end);
        let driven = tokio::select! {
            (done, ()) = join(try_join_all(streams), hosts) => done,
            () = stop.cancelled() => Ok(Vec::new()),
            never = watch => match never {},
        };
        let took = clock.elapsed();
        ended.cancel();
        meters.read(took).await;
        (driven, took)
    };
    let ((driven, took), events, members) =
        tokio::join!(driven, join_all(executed), join_all(members));
    driven.map_err(|e| Status::internal(format!("cannot start the pacing thread: {e}")))?;
    let mut outcome = Outcome {
        measured: match stop.is_cancelled() {
            true => recorder.measured_until(took),
            false => recorder.measured(),
        },
        operations: scenario.operations(),
        nodes,
        began_at,
        took,
        servers: meters.servers.iter().map(Meter::used).collect(),
        own: meters.own.used(),
        metered: meters
            .span
            .map_or(Duration::ZERO, |span| span.end - span.start),
        cpu: meters.cpu,
        events: events.into_iter().flatten().collect(),
        verified: tasks.iter().map(|task| task.verified()).sum(),
        samples: rollout.map_or_else(Vec::new, |of| std::mem::take(&mut *lock(&of.samples))),
    };
    let members = members.concat();
    // The sum of only some nodes would understate the cost.
    if outcome.servers.len() < outcome.nodes.len() && members.len() >= outcome.nodes.len() {
        let used = |node: &Member| Used {
            name: node.name.clone(),
            program: "chancery".into(),
            cpu_s: node.busy_cores * outcome.metered.as_secs_f64(),
            memory_max_bytes: node.memory_bytes,
            is_remote: true,
        };
        outcome.servers = members.iter().map(used).collect();
        outcome.cpu.clear();
    }
    Ok((outcome, members))
}

async fn unless_stopped<T>(
    stop: &CancellationToken,
    step: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let result = stop.run_until_cancelled(step).await;
    result.unwrap_or_else(|| Err(Status::cancelled("stopped")))
}

/// The dimensions of the records of a scenario with so many nodes and agents.
pub(crate) fn shape(scenario: &Scenario, nodes: usize, agents: usize) -> Shape {
    let timing = Timing::of(scenario);
    Shape {
        streams: scenario.streams().len(),
        nodes,
        agents,
        window: timing.window,
        end_max: timing.end_max,
        bin_min: timing.bin_min,
    }
}

/// Waits until the Unix second `start_at`. A late start is an error, because the load of the
/// instances would not add up.
async fn wait_for_start(start_at: i64) -> Result<(), Status> {
    let left = start_at.saturating_mul(1_000_000) - environment::now_unix_us();
    let span = Duration::from_micros(left.unsigned_abs());
    if left < 0 {
        return Err(Status::failed_precondition(format!(
            "the agents were ready {span:.1?} after --start-at; choose a later time"
        )));
    }
    sleep(span).await;
    Ok(())
}

/// The times and limits of a scenario.
struct Timing {
    /// The measured period; the rest is warm-up.
    window: Range<Duration>,
    /// Default time of commands, from the start of that period.
    event_at: Duration,
    /// Latest end of an operation.
    end_max: Duration,
    /// Shortest interval of the curves.
    bin_min: Duration,
    /// Largest number of operations in progress.
    in_flight: usize,
}

impl Timing {
    fn of(scenario: &Scenario) -> Self {
        if scenario.is_wave() {
            // All operations of a wave are measured.
            return Self {
                window: Duration::ZERO..Duration::MAX,
                event_at: Duration::ZERO,
                end_max: scenario.within + scenario.patience_max(),
                bin_min: WAVE_BIN_MIN,
                in_flight: scenario.agents,
            };
        }
        if scenario.is_rollout() {
            return Self {
                window: Duration::ZERO..Duration::MAX,
                event_at: Duration::ZERO,
                end_max: scenario.duration,
                bin_min: BIN_MIN,
                // No call of the agents is skipped; the scenario limits their number.
                in_flight: Semaphore::MAX_PERMITS,
            };
        }
        let end = scenario.warmup + scenario.duration;
        Self {
            window: scenario.warmup..end,
            event_at: scenario.duration / 3,
            end_max: end + scenario.patience_max(),
            bin_min: BIN_MIN,
            in_flight: scenario.in_flight,
        }
    }
}

/// What the streams and commands of a rollout share.
#[derive(Default)]
struct RolloutState {
    /// Cancelled when a third of the hosts have begun, which is the default time of commands.
    third_began: CancellationToken,
    /// Cancelled when the last host has ended.
    ended: CancellationToken,
    samples: Mutex<Vec<(Sample, bool)>>,
}

/// Performs and records the operations of a stream.
struct Worker {
    task: Arc<Task>,
    timeout: Duration,
    patience_max: Duration,
    clock: Arc<Stopwatch>,
    recorder: Arc<Recorder>,
    rollout: Option<Arc<RolloutState>>,
    /// In a rollout, the number of the operation at which commands without a time start.
    event_number: Option<usize>,
}

impl Work for Worker {
    async fn begin(self: Arc<Self>, arrival: Arrival) {
        let began = self.clock.elapsed();
        let (task, number) = (&self.task, arrival.number);
        if let Some(rollout) = &self.rollout
            && self.event_number == Some(number)
        {
            rollout.third_began.cancel();
        }
        let performed = timeout(self.patience_max, task.perform(number)).await;
        let answer =
            performed.unwrap_or_else(|_| (task.node(number), Err(timed_out(self.timeout))).into());
        let sample = Sample {
            stream: task.stream,
            node: answer.node,
            agent: task.agent(number),
            due: arrival.due,
            began,
            ended: self.clock.elapsed().saturating_sub(answer.idle),
        };
        if let Some(rollout) = &self.rollout {
            lock(&rollout.samples).push((sample, answer.outcome.is_ok()));
        }
        self.recorder
            .record(sample, answer.outcome.as_ref().copied());
    }

    fn missed(&self, arrival: Arrival) {
        self.recorder.miss(self.task.stream, arrival.due);
    }
}

/// Resource usage during the measured period.
struct Meters {
    window: Range<Duration>,
    /// First and last reading in the period.
    span: Option<Range<Duration>>,
    servers: Vec<Meter>,
    own: Meter,
    total: Duration,
    cpu: Vec<(Duration, Duration)>,
}

impl Meters {
    fn new(servers: Vec<Meter>, window: Range<Duration>) -> Self {
        Self {
            window,
            span: None,
            servers,
            own: Meter::own(),
            total: Duration::ZERO,
            cpu: Vec::new(),
        }
    }

    async fn read(&mut self, now: Duration) {
        // Later usage does not belong to the measurement.
        if now > self.window.end.saturating_add(TICK) {
            return;
        }
        let used = |servers: &[Meter]| servers.iter().map(|meter| meter.cpu).sum::<Duration>();
        let before = used(&self.servers);
        for meter in self.servers.iter_mut().chain([&mut self.own]) {
            meter.read().await;
        }
        self.total += used(&self.servers) - before;
        self.cpu.push((now, self.total));
        match &mut self.span {
            Some(span) => span.end = now,
            None if now >= self.window.start => {
                self.span = Some(now..now);
                self.servers
                    .iter_mut()
                    .chain([&mut self.own])
                    .for_each(Meter::set_to_zero);
            }
            None => {}
        }
    }
}
