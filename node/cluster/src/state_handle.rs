//! Access to replicated state: propose changes, and read with a stated freshness.

mod reads;

use std::sync::RwLockReadGuard;
use std::time::Duration;

use chancery_api::chancery::cluster::v1::WriteFailure;
use chancery_raft_store::command::{Actor, Command, Outcome};
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::{Directory, Registry};
use tonic::Status;

pub use self::reads::Freshness;
use crate::majority::Evidence;
use crate::status::Members;
use crate::{Barriers, Consensus, ProposeError, Proposer};

/// Time limit of a write.
pub const WRITE_LIMIT: Duration = Duration::from_secs(10);

/// Reads and changes replicated state on this node. Cheap to clone.
#[derive(Clone)]
pub struct StateHandle {
    consensus: Consensus,
    proposer: Proposer,
    barriers: Barriers,
    stale_limit: Duration,
    members: Members,
    /// `None` if polls are answered without evidence.
    evidence: Option<Evidence>,
    change_quotas: crate::change_quota::ChangeQuotas,
    external_address: Option<std::sync::Arc<str>>,
}

impl StateHandle {
    /// `stale_limit` zero means strict mode: every issuance passes a barrier.
    pub fn new(
        consensus: Consensus,
        proposer: Proposer,
        barriers: Barriers,
        stale_limit: Duration,
        always_answers_polls: bool,
        members: Members,
        external_address: Option<String>,
    ) -> Self {
        Self {
            evidence: (!always_answers_polls)
                .then(|| Evidence::start(members.clone(), barriers.clone())),
            change_quotas: Default::default(),
            external_address: external_address.map(Into::into),
            consensus,
            proposer,
            barriers,
            stale_limit,
            members,
        }
    }

    /// `api.external_address`.
    pub fn external_address(&self) -> Option<String> {
        self.external_address.as_deref().map(str::to_owned)
    }

    /// Consensus of this node.
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// What this node knows of the other members.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The local state, however old. For readers that tolerate this; see
    /// [`StateHandle::ensure_fresh`].
    pub fn local(&self) -> RwLockReadGuard<'_, Directory> {
        self.consensus.registry().read()
    }

    /// The replicated state with its change feed.
    pub fn registry(&self) -> &Registry {
        self.consensus.registry()
    }

    /// Age of the local state.
    pub fn age(&self) -> Option<Duration> {
        self.barriers.age()
    }

    /// This node's clock, in Unix seconds.
    pub fn own_clock(&self) -> i64 {
        self.consensus.clock().now_unix_ms().div_euclid(1000)
    }

    /// The time that a command would have now. Do not call it while holding [`StateHandle::local`].
    pub fn cluster_time(&self) -> chancery_raft_store::model::ClusterTime {
        self.consensus.cluster_time(self.local().cluster())
    }

    /// The earlier of this node's clock and the settled time, in Unix seconds. What has expired by then
    /// may be forgotten. Do not call it while holding [`StateHandle::local`].
    pub fn settled_clock(&self) -> i64 {
        self.own_clock()
            .min(self.cluster_time().settled().unix_seconds())
    }

    /// This node's clock, unless it is far behind the voters' clocks. For checks of expiry.
    pub fn expiry_clock(&self) -> i64 {
        self.own_clock().max(self.consensus.time_passed())
    }

    /// The earlier of this node's clock and the leader's, in Unix seconds. So one clock that is
    /// ahead does not expire anybody's identity. One that is far from the voters' does not count.
    pub fn earlier_clock(&self) -> i64 {
        let own = self.consensus.clock().now_unix_ms();
        let leader = self.barriers.leader_clock_ms();
        leader
            .map_or(own, |leader| leader.min(own))
            .div_euclid(1000)
            .min(self.consensus.time_to_come())
            .max(self.consensus.time_passed())
    }

    /// Age at which this node stops issuing.
    pub fn stale_limit(&self) -> Duration {
        self.stale_limit
    }

    /// Passes a barrier.
    pub async fn barrier(&self, limit: Duration) -> Result<(), crate::BarrierError> {
        self.barriers.pass(limit).await
    }

    /// Proposes a change of background work, and waits until it is applied here. The outcome may be
    /// a refusal.
    pub async fn propose(&self, command: Command) -> Result<Outcome, ProposeError> {
        self.proposer.propose(command, WRITE_LIMIT).await
    }

    /// Proposes a change and waits until it is committed. This node may not have applied it yet.
    pub async fn propose_until_committed(&self, command: Command) -> Result<Outcome, ProposeError> {
        self.proposer
            .propose_until_committed(command, WRITE_LIMIT)
            .await
    }

    /// [`StateHandle::propose`] with the actor that the audit log names.
    pub async fn propose_for(
        &self,
        actor: &Actor,
        command: Command,
    ) -> Result<Outcome, ProposeError> {
        let actor = (actor.id != Actor::AUTOMATIC).then(|| actor.clone());
        self.proposer.propose_for(actor, command, WRITE_LIMIT).await
    }

    /// The same with gRPC errors, for an API caller.
    pub async fn write(&self, actor: &Actor, command: Command) -> Result<Outcome, Status> {
        if let Some(principal) = actor.principal.as_ref().filter(|_| actor.is_restricted) {
            let (changes, now) = (
                self.local().changes_of(principal, &command),
                self.consensus.clock().boottime(),
            );
            for (department, (count, quota)) in changes {
                self.change_quotas
                    .take(&department, count, quota, now)
                    .map_err(|breach| breach_status(&breach))?;
            }
        }
        let proposed = self.propose_for(actor, command).await;
        let outcome = proposed.map_err(|e| write_failed(&e))?;
        match &outcome.breach {
            Some(breach) => Err(breach_status(breach)),
            None => Ok(outcome),
        }
    }
}

/// The gRPC error for something that a role or a department does not allow.
pub fn breach_status(breach: &Breach) -> Status {
    let text = breach.to_string();
    match breach.rule() {
        _ if breach.is_quota() => Status::resource_exhausted(text),
        Rule::Suspended => of_department(Status::failed_precondition(text)),
        Rule::OtherCluster | Rule::DifferentClaims | Rule::HeldBack | Rule::UnconfirmedServers => {
            Status::failed_precondition(text)
        }
        Rule::Locked => of_department(Status::permission_denied(text)),
        _ => Status::permission_denied(text),
    }
}

/// Marks an error that says nothing about the node, or about the identities of other departments.
pub fn of_department(mut status: Status) -> Status {
    status
        .metadata_mut()
        .insert("chancery-department-limit", 1.into());
    status
}

/// The gRPC error for a failed write.
pub fn write_failed(error: &ProposeError) -> Status {
    match error {
        ProposeError::NoRoom(_) => Status::resource_exhausted(error.to_string()),
        ProposeError::Level { .. } => Status::failed_precondition(error.to_string()),
        _ => WriteFailure {
            is_not_written: matches!(error, ProposeError::NoLeader | ProposeError::Busy),
        }
        .into_status(&error.to_string()),
    }
}
