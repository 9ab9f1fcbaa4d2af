//! What a measurement calls: the servers of some clusters, or one agent.
//!
//! Promises: each cluster gets the whole load of the scenario. Nodes and agents are numbered across
//! all clusters, so that one recorder takes all results.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use chancery_base::environment::Stopwatch;
use chancery_client::workload::Socket;
use futures::future::{join_all, try_join_all};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use crate::event::environment;
use crate::fleet::{Fleet, connection};
use crate::hosts::Measurement;
use crate::measure::Recorder;
use crate::operation::{Context, Fetch, Operation, OperationResult};
use crate::pace::Schedule;
use crate::process::Meter;
use crate::report::Servers;
use crate::scenario::{Scenario, Stream};

/// Name of the agent in reports.
const AGENT: &str = "agent";

/// What a measurement calls.
pub enum Subject {
    /// Clusters, each through its own agents; at least one.
    Fleets(Vec<Arc<Fleet>>),
    /// The Workload API of an agent.
    Agent {
        /// Its socket.
        socket: Socket,
        /// Its version, for reports.
        version: Option<String>,
    },
}

/// One stream of operations to one cluster or agent.
pub struct Task {
    /// Index of the stream in the scenario.
    pub stream: usize,
    /// `None` for a closed loop.
    pub schedule: Option<Schedule>,
    /// Number of agents that perform the operations in turn.
    pub agents: usize,
    /// Nodes and agents of the clusters before this one.
    first_node: usize,
    first_agent: usize,
    calls: Calls,
}

enum Calls {
    Servers(Arc<Context>, Operation),
    Agent(Fetch),
}

impl Subject {
    /// Prepares all streams of a scenario, except those of hosts.
    ///
    /// # Errors
    /// A call failed.
    pub async fn prepare(&self, scenario: &Scenario) -> Result<Vec<Task>, Status> {
        let socket = match self {
            Self::Fleets(_) if scenario.has_hosts() => return Ok(Vec::new()),
            Self::Fleets(fleets) => return prepare_fleets(fleets, scenario).await,
            Self::Agent { socket, .. } => socket,
        };
        let mut tasks = Vec::new();
        for (at, stream) in scenario.streams().into_iter().enumerate() {
            let fetch = Fetch::prepare(stream.operation(), socket, scenario).await?;
            tasks.push(Task {
                stream: at,
                schedule: schedule(stream, scenario),
                agents: 1,
                first_node: 0,
                first_agent: 0,
                calls: Calls::Agent(fetch),
            });
        }
        Ok(tasks)
    }

    /// Records the operations of all hosts until `end` by `clock`.
    pub async fn record_hosts(
        &self,
        recorder: &Arc<Recorder>,
        clock: &Arc<Stopwatch>,
        end: Duration,
    ) {
        let fleets = self.fleets();
        let recorded = fleets.iter().enumerate().filter_map(|(at, fleet)| {
            let before = &fleets[..at];
            let measurement = Measurement {
                recorder: Arc::clone(recorder),
                clock: Arc::clone(clock),
                first_node: before.iter().map(|fleet| fleet.target.nodes.len()).sum(),
                first_agent: before.iter().map(|fleet| fleet.agents.len()).sum(),
            };
            Some(fleet.hosts.as_ref()?.record(measurement, end))
        });
        join_all(recorded).await;
    }

    /// Names of all nodes.
    pub fn nodes(&self) -> Vec<String> {
        let nodes = self.fleets().iter().flat_map(|fleet| &fleet.target.nodes);
        match self {
            Self::Fleets(_) => nodes.map(|node| node.name.clone()).collect(),
            Self::Agent { .. } => vec![AGENT.to_owned()],
        }
    }

    /// Number of all agents.
    pub fn agents(&self) -> usize {
        match self {
            Self::Fleets(fleets) => fleets.iter().map(|fleet| fleet.agents.len()).sum(),
            Self::Agent { .. } => 1,
        }
    }

    /// Its description in reports.
    pub fn servers(&self) -> Servers {
        match self {
            Self::Fleets(fleets) => Servers::together(fleets.iter().map(|fleet| Servers {
                version: fleet.target.version.clone(),
                absent: fleet.target.absent.clone(),
                members: Vec::new(),
                limits_met: Vec::new(),
                svid_lifetime_s: Some(fleet.svid_lifetime_s.load(Relaxed)).filter(|s| *s > 0),
            })),
            Self::Agent { version, .. } => Servers {
                version: version.clone(),
                absent: Vec::new(),
                members: Vec::new(),
                limits_met: Vec::new(),
                svid_lifetime_s: None,
            },
        }
    }

    /// Meters for its processes on this machine.
    pub async fn meters(&self) -> Vec<Meter> {
        let mut meters = Vec::new();
        for fleet in self.fleets() {
            meters.extend(Meter::servers(&fleet.target).await);
        }
        if let Self::Agent {
            socket: Socket::Unix(path),
            ..
        } = self
        {
            meters.extend(Meter::serving(AGENT, path).await);
        }
        meters
    }

    /// The variables for commands; they describe the first cluster.
    pub async fn environment(&self) -> Vec<(String, String)> {
        match self.fleets().first() {
            Some(fleet) => environment(&fleet.target).await,
            None => Vec::new(),
        }
    }

    /// Renews the agents' own SVIDs until the result is dropped.
    pub fn keep_renewing(&self) -> Vec<AbortOnDropHandle<()>> {
        // A minter is not an agent, and does not renew its SVID. Hosts renew theirs.
        let fleets = self.fleets().iter();
        let fleets = fleets.filter(|fleet| fleet.swarm.is_none() && fleet.hosts.is_none());
        let renewals = fleets.map(|fleet| connection::renew_forever(fleet.connections.clone()));
        renewals
            .map(tokio::spawn)
            .map(AbortOnDropHandle::new)
            .collect()
    }

    /// The fleets; none for an agent.
    pub fn fleets(&self) -> &[Arc<Fleet>] {
        match self {
            Self::Fleets(fleets) => fleets,
            Self::Agent { .. } => &[],
        }
    }
}

impl Task {
    /// Performs the operation with this number.
    pub async fn perform(&self, number: usize) -> OperationResult {
        let mut result = match &self.calls {
            Calls::Servers(context, operation) => operation.perform(context, number).await,
            Calls::Agent(fetch) => (0, fetch.perform(number).await).into(),
        };
        result.node += self.first_node;
        result
    }

    /// Index of the node that the operation with this number would call now.
    pub fn node(&self, number: usize) -> usize {
        match &self.calls {
            Calls::Servers(context, _) => self.first_node + context.agent(number).connection.node(),
            Calls::Agent(_) => 0,
        }
    }

    /// Index of the agent of the operation with this number.
    pub fn agent(&self, number: usize) -> usize {
        self.first_agent + number % self.agents
    }

    /// Credentials of a swarm that passed verification so far.
    pub fn verified(&self) -> u64 {
        match &self.calls {
            Calls::Servers(_, operation) => operation.verified(),
            Calls::Agent(_) => 0,
        }
    }
}

async fn prepare_fleets(fleets: &[Arc<Fleet>], scenario: &Scenario) -> Result<Vec<Task>, Status> {
    let prepared = (0..fleets.len()).map(async |at| {
        let (before, fleet) = (&fleets[..at], &fleets[at]);
        let context = Arc::new(Context {
            fleet: Arc::clone(fleet),
            scenario: scenario.clone(),
        });
        let mut tasks = Vec::new();
        for (at, stream) in scenario.streams().into_iter().enumerate() {
            let schedule = schedule(stream, scenario);
            // Of the closed loops, only that of a rollout prepares something for each operation.
            let count = schedule.as_ref().map_or(scenario.hosts, Schedule::len);
            let operation = Operation::prepare(stream.operation(), &context, count).await?;
            tasks.push(Task {
                stream: at,
                schedule,
                agents: fleet.agents.len(),
                first_node: before.iter().map(|fleet| fleet.target.nodes.len()).sum(),
                first_agent: before.iter().map(|fleet| fleet.agents.len()).sum(),
                calls: Calls::Servers(Arc::clone(&context), operation),
            });
        }
        Ok::<_, Status>(tasks)
    });
    Ok(try_join_all(prepared)
        .await?
        .into_iter()
        .flatten()
        .collect())
}

fn schedule(stream: Stream, scenario: &Scenario) -> Option<Schedule> {
    match stream {
        Stream::Rate(_, rate) => {
            let (arrivals, warmup) = (scenario.arrivals, scenario.warmup);
            Some(Schedule::steady(arrivals, rate, warmup, scenario.duration))
        }
        Stream::Wave(_, over) => Some(Schedule::wave(scenario.agents, over)),
        Stream::ClosedLoop(_) | Stream::OfHosts(_) => None,
    }
}
