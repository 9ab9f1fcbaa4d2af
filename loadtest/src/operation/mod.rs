//! The operations of agents and workloads.
//!
//! Promises: everything that an operation needs is prepared before the measurement.

mod attest;
mod connect;
mod entries;
mod rotate;
mod sign;
mod swarm;
mod verify;
mod workload;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::swarm::v1::Kind;
use chancery_api::spire::api::types::Entry;
use chancery_client::wire;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::{Request, Status};

use crate::fleet::entries::SETUP_POLLS;
use crate::fleet::follow::{Follower, SyncMode};
use crate::fleet::{Agent, Credential, Fleet};
use crate::scenario::{self, Scenario};
use connect::Renewals;
use rotate::Rotation;
use swarm::Mint;
pub use workload::Fetch;

/// What all operations share.
pub struct Context {
    /// The agents.
    pub fleet: Arc<Fleet>,
    /// The scenario.
    pub scenario: Scenario,
}

/// The result of an operation.
pub struct OperationResult {
    /// Index of the node that answered.
    pub node: usize,
    /// Success or the error.
    pub outcome: Result<(), Status>,
    /// Time without a call to a server.
    pub idle: Duration,
}

impl From<(usize, Result<(), Status>)> for OperationResult {
    fn from((node, outcome): (usize, Result<(), Status>)) -> Self {
        Self {
            node,
            outcome,
            idle: Duration::ZERO,
        }
    }
}

/// An operation of agents, with its prepared data.
pub enum Operation {
    /// [`scenario::Operation::Sign`]
    Sign,
    /// [`scenario::Operation::Jwt`]
    Jwt,
    /// [`scenario::Operation::Attest`], with a credential for each host.
    Attest(Vec<Arc<Credential>>),
    /// [`scenario::Operation::Renew`]
    Renew(Renewals),
    /// [`scenario::Operation::Sync`]
    Sync,
    /// [`scenario::Operation::Register`]
    Register,
    /// [`scenario::Operation::Propagate`]
    Propagate(Vec<Follower>),
    /// [`scenario::Operation::Churn`]
    Churn(Vec<Follower>),
    /// [`scenario::Operation::Return`]
    Return,
    /// [`scenario::Operation::Rekey`]
    Rekey(Vec<Follower>, Rotation),
    /// [`scenario::Operation::Swarm`] and the operations that mint as fast as possible.
    Mint(Mint),
    /// [`scenario::Operation::Revoke`], with a SPIFFE ID for each.
    Revoke(Vec<String>),
}

impl Operation {
    /// Prepares `count` operations.
    ///
    /// # Errors
    /// A call to a server failed.
    pub async fn prepare(
        of: scenario::Operation,
        context: &Context,
        count: usize,
    ) -> Result<Self, Status> {
        Ok(match of {
            scenario::Operation::Sign | scenario::Operation::Steady => Self::Sign,
            scenario::Operation::Jwt => Self::Jwt,
            scenario::Operation::Attest | scenario::Operation::Rollout => {
                Self::Attest(attest::credentials(context, count).await?)
            }
            scenario::Operation::Renew => Self::Renew(Renewals::prepare(context, count)?),
            scenario::Operation::Sync => Self::Sync,
            scenario::Operation::Register => Self::Register,
            scenario::Operation::Propagate => Self::Propagate(followers(context).await?),
            scenario::Operation::Churn => Self::Churn(followers(context).await?),
            scenario::Operation::Return => Self::Return,
            scenario::Operation::Rekey => {
                let followers = followers(context).await?;
                let rotation = Rotation::prepare(context, &followers).await?;
                Self::Rekey(followers, rotation)
            }
            scenario::Operation::Swarm | scenario::Operation::MintX509 => {
                Self::Mint(Mint::prepare(context, Kind::X509).await?)
            }
            scenario::Operation::MintWit => Self::Mint(Mint::prepare(context, Kind::Wit).await?),
            scenario::Operation::MintWag => Self::Mint(Mint::prepare(context, Kind::Wag).await?),
            scenario::Operation::Revoke => Self::Revoke(swarm::revocable(context, count).await?),
            scenario::Operation::Hosts => {
                return Err(Status::invalid_argument("hosts have their own schedules"));
            }
            scenario::Operation::Workload
            | scenario::Operation::FetchX509
            | scenario::Operation::FetchJwt => {
                return Err(Status::invalid_argument("servers have no Workload API"));
            }
        })
    }

    /// Performs the operation with this number, for the next agent.
    pub async fn perform(&self, context: &Context, number: usize) -> OperationResult {
        match self {
            Self::Sign => sign::x509(context, number).await.into(),
            Self::Jwt => sign::jwt(context, number).await.into(),
            Self::Attest(hosts) => attest::attest(context, hosts, number).await.into(),
            Self::Renew(renewals) => renewals.perform(context, number).await.into(),
            Self::Sync => connect::sync_entries(context, number).await.into(),
            Self::Register => entries::register(context, number).await.into(),
            Self::Propagate(followers) => entries::propagate(context, followers, number)
                .await
                .0
                .into(),
            Self::Churn(followers) => entries::churn(context, followers, number).await,
            Self::Return => connect::reconnect(context, number).await.into(),
            Self::Rekey(followers, rotation) => rotation
                .replace_svids(context, followers, number)
                .await
                .into(),
            Self::Mint(mint) => mint.perform(context, number).await.into(),
            Self::Revoke(ids) => swarm::revoke(context, ids, number).await.into(),
        }
    }

    /// Credentials of a swarm that passed verification so far.
    pub fn verified(&self) -> u64 {
        match self {
            Self::Mint(mint) => mint.verified(),
            _ => 0,
        }
    }
}

impl Context {
    /// The agent for the operation with this number.
    pub fn agent(&self, number: usize) -> &Agent {
        &self.fleet.agents[number % self.fleet.agents.len()]
    }

    /// How long a node may take to answer before the next one is tried, if the scenario has
    /// failover.
    fn patience(&self) -> Option<Duration> {
        self.scenario.retry.then_some(self.scenario.patience)
    }

    /// Creates entries by [`Fleet::create`].
    async fn create(
        &self,
        number: usize,
        entries: Vec<Entry>,
    ) -> (usize, Result<Vec<String>, Status>) {
        let (patience, waits) = (self.patience(), self.scenario.timeout);
        self.fleet.create(patience, waits, number, entries).await
    }

    /// A request with the deadline of the whole operation. Failover may abandon the request
    /// earlier, but nodes should not refuse it because of that.
    fn request<T>(&self, message: T) -> Request<T> {
        wire::request(message, self.scenario.timeout)
    }
}

/// The error for a server that does not answer. It has a source, unlike the errors that servers
/// send, so it counts as unreachable.
pub(crate) fn timed_out(waited: Duration) -> Status {
    let why = format!("not done within {waited:?}");
    let mut status = Status::deadline_exceeded(why.clone());
    status.set_source(Arc::new(io::Error::new(io::ErrorKind::TimedOut, why)));
    status
}

/// Starts a follower for each agent.
async fn followers(context: &Context) -> Result<Vec<Follower>, Status> {
    let mode = match context.scenario.watch {
        true => SyncMode::Watching,
        false => SyncMode::Polling(context.scenario.poll),
    };
    let agents = context.fleet.agents.iter();
    let followers = agents
        .map(|agent| Follower::start(Arc::clone(&agent.connection), mode, context.patience()));
    stream::iter(followers)
        .buffered(SETUP_POLLS)
        .try_collect()
        .await
}
