//! Runs one measurement.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::Stopwatch;
use futures::future::{join_all, try_join_all};
use tokio::runtime::Handle;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::event::{Event, ExecutedEvent, environment};
use crate::fleet::{Fleet, connection};
use crate::measure::{Live, Measured, Recorder, Sample, Shape};
use crate::operation::{Context, Operation};
use crate::pace::{Arrival, Schedule, Work, drive, saturate};
use crate::process::Meter;
use crate::scenario::{self, Scenario, Stream};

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
    /// From the first operation to the end of the last one.
    pub took: Duration,
    /// Usage of the servers on this machine.
    pub servers: Vec<Meter>,
    /// Usage of this program.
    pub own: Meter,
    /// The period over which usage was measured.
    pub metered: Duration,
    /// Total processor time of the servers at times since the start.
    pub cpu: Vec<(Duration, Duration)>,
    /// Commands that ran during the measurement.
    pub events: Vec<ExecutedEvent>,
    /// Credentials of a swarm that passed verification.
    pub verified: u64,
}

/// Measures a scenario.
///
/// # Errors
/// The preparation of an operation failed.
pub async fn measure(
    fleet: &Arc<Fleet>,
    scenario: &Scenario,
    events: &[Event],
    on_progress: OnProgress<'_>,
) -> Result<Outcome, Status> {
    let context = Arc::new(Context {
        fleet: Arc::clone(fleet),
        scenario: scenario.clone(),
    });
    let timing = Timing::of(scenario);
    let (mut plans, mut operations) = (Vec::new(), Vec::new());
    for stream in scenario.streams() {
        let (operation, schedule) = match stream {
            Stream::Rate(operation, rate) => {
                let (arrivals, warmup) = (scenario.arrivals, scenario.warmup);
                let schedule = Schedule::steady(arrivals, rate, warmup, scenario.duration);
                (operation, Some(schedule))
            }
            Stream::Wave(operation, over) => {
                (operation, Some(Schedule::wave(fleet.agents.len(), over)))
            }
            Stream::ClosedLoop(operation) => (operation, None),
        };
        let count = schedule.as_ref().map_or(0, Schedule::len);
        let task = Operation::prepare(operation, &context, count).await?;
        plans.push((schedule, Arc::new(task)));
        operations.push(operation);
    }
    let shape = Shape {
        streams: plans.len(),
        nodes: fleet.target.nodes.len(),
        agents: fleet.agents.len(),
        window: timing.window.clone(),
        end_max: timing.end_max,
        bin_min: timing.bin_min,
    };
    let threads = Handle::current().metrics().num_workers() + plans.len();
    let recorder = Arc::new(Recorder::new(shape, threads));
    let environment = match events {
        [] => Vec::new(),
        _ => environment(&fleet.target).await,
    };
    let mut meters = Meters::new(fleet, timing.window.clone()).await;
    // A minter is not an agent, and does not renew its SVID.
    let _renewals = fleet.swarm.is_none().then(|| {
        let renewals = connection::renew_forever(fleet.connections.clone());
        AbortOnDropHandle::new(tokio::spawn(renewals))
    });

    let clock = Arc::new(Stopwatch::start());
    let streams = plans.iter().enumerate();
    let streams = streams.map(async |(stream, (schedule, operation))| {
        let work = Arc::new(Worker {
            context: Arc::clone(&context),
            operation: Arc::clone(operation),
            stream,
            clock: Arc::clone(&clock),
            recorder: Arc::clone(&recorder),
        });
        let clock = Arc::clone(&clock);
        match schedule {
            Some(schedule) => drive(schedule.clone(), clock, timing.in_flight, work).await,
            None => {
                saturate(fleet.agents.len(), timing.window.end, clock, work).await;
                Ok(())
            }
        }
    });
    let executed = events.iter().map(async |event| {
        let at = timing.window.start + event.at.unwrap_or(timing.event_at);
        sleep(at.saturating_sub(clock.elapsed())).await;
        ExecutedEvent {
            at_s: clock.elapsed().as_secs_f64(),
            command: event.command.clone(),
            failure: event.run(&environment).await,
        }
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
        let driven = tokio::select! {
            done = try_join_all(streams) => done,
            never = watch => match never {},
        };
        let took = clock.elapsed();
        meters.read(took).await;
        (driven, took)
    };
    let ((driven, took), events) = tokio::join!(driven, join_all(executed));
    driven.map_err(|e| Status::internal(format!("cannot start the pacing thread: {e}")))?;
    Ok(Outcome {
        measured: recorder.measured(),
        operations,
        took,
        servers: meters.servers,
        own: meters.own,
        metered: meters
            .span
            .map_or(Duration::ZERO, |span| span.end - span.start),
        cpu: meters.cpu,
        events,
        verified: plans.iter().map(|(_, task)| task.verified()).sum(),
    })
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

/// Performs and records the operations of a stream.
struct Worker {
    context: Arc<Context>,
    operation: Arc<Operation>,
    stream: usize,
    clock: Arc<Stopwatch>,
    recorder: Arc<Recorder>,
}

impl Work for Worker {
    async fn begin(self: Arc<Self>, arrival: Arrival) {
        let began = self.clock.elapsed();
        let (context, scenario) = (&self.context, &self.context.scenario);
        let performed = self.operation.perform(context, arrival.number);
        let performed = timeout(scenario.patience_max(), performed).await;
        let answer = performed.unwrap_or_else(|_| {
            let node = context.agent(arrival.number).connection.node();
            (node, Err(timed_out(scenario.timeout))).into()
        });
        let sample = Sample {
            stream: self.stream,
            node: answer.node,
            agent: arrival.number % self.context.fleet.agents.len(),
            due: arrival.due,
            began,
            ended: self.clock.elapsed().saturating_sub(answer.idle),
        };
        self.recorder
            .record(sample, answer.outcome.as_ref().copied());
    }

    fn missed(&self, arrival: Arrival) {
        self.recorder.miss(self.stream, arrival.due);
    }
}

/// The error for a server that does not answer. It has a source, unlike the errors that servers
/// send, so it counts as unreachable.
fn timed_out(waited: Duration) -> Status {
    let why = format!("not done within {waited:?}");
    let mut status = Status::deadline_exceeded(why.clone());
    status.set_source(Arc::new(io::Error::new(io::ErrorKind::TimedOut, why)));
    status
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
    async fn new(fleet: &Fleet, window: Range<Duration>) -> Self {
        Self {
            window,
            span: None,
            servers: Meter::servers(&fleet.target).await,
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
