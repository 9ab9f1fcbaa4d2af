//! A reader chooses how fresh the state must be:
//!
//! - [`StateHandle::ensure_fresh`]: within the staleness limit, also without a quorum.
//! - [`StateHandle::ensure_seen`]: no older than what an agent has seen, unless there is no quorum.
//! - [`StateHandle::ensure_current`]: no older than what any node that still runs has sent.
//! - [`StateHandle::linearizable`]: it includes everything that any node has acknowledged. Without
//!   a quorum, the method returns the age of the state.
//! - [`StateHandle::ensure_latest`]: the same, but it fails without a quorum. For denials that make
//!   an agent drop its identity.

use std::time::Duration;

use chancery_conditions::catalogue::consensus::{POLLS_REFUSED, STATE_BEHIND};
use chancery_transport::other_node::{self, Remains};
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::StateHandle;

/// A healthy node confirms its state every second, so that it is always younger than this.
const RECENT: Duration = Duration::from_secs(2);
/// How long a refusal is a condition: SPIRE's agent calls each of three nodes within this time.
const REPORTED_FOR: Duration = Duration::from_secs(10);
/// Time limit of a barrier. Without a quorum it fails much sooner; this is for a node that applies
/// the log slowly.
const BARRIER_LIMIT: Duration = Duration::from_secs(5);
/// How long a node waits for a log entry that an agent has seen, before it also asks the leader.
const SEEN_WAIT: Duration = Duration::from_millis(500);
/// Trailer of an answer that was given without a quorum: age of the state in ms.
const STALE: &str = "chancery-stale";

/// How fresh the answer to a read is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// It includes everything that was acknowledged before the read.
    Linearizable,
    /// There is no quorum: it comes from local state of at most this age (`None`: unknown).
    Stale(Option<Duration>),
}

impl Freshness {
    /// Adds the trailer if the state may be stale.
    pub fn mark<T>(self, mut response: tonic::Response<T>) -> tonic::Response<T> {
        self.mark_metadata(response.metadata_mut());
        response
    }

    /// The same for an error: "not found" may be stale too.
    pub fn mark_error(self, mut status: Status) -> Status {
        self.mark_metadata(status.metadata_mut());
        status
    }

    fn mark_metadata(self, metadata: &mut MetadataMap) {
        if let Self::Stale(age) = self {
            let ms = age.map_or(-1, |a| i64::try_from(a.as_millis()).unwrap_or(i64::MAX));
            metadata.insert(STALE, MetadataValue::from(ms));
        }
    }
}

impl StateHandle {
    /// Succeeds while the local state is fresh enough to issue, otherwise UNAVAILABLE, so that
    /// agents try another node. Call it before signing, and [`StateHandle::ensure_still_fresh`]
    /// after. In strict mode it passes a barrier each time.
    pub async fn ensure_fresh(&self) -> Result<(), Status> {
        self.sound()?;
        if self.age().is_some_and(|age| age < self.stale_limit) {
            return Ok(());
        }
        self.refuse_if_behind()?;
        // The first call after a start waits for a barrier too.
        self.barriers.pass(BARRIER_LIMIT).await.map_err(|e| {
            self.refusal(&match self.stale_limit {
                Duration::ZERO => format!("this node issues only with a quorum: {e}"),
                limit => format!("the state of this node was not confirmed within {limit:?}: {e}"),
            })
        })
    }

    /// For the polls of clients that take each answer as the truth, as SPIRE's agent does: waits until the
    /// local state is no older than what any node has sent.
    ///
    /// # Errors
    /// UNAVAILABLE if this node is behind, or has no quorum while a majority may run elsewhere.
    pub async fn ensure_current(&self) -> Result<(), Status> {
        self.ensure_fresh().await?;
        let has_caught_up = self.catch_up(0, true).await?;
        let Some(evidence) = self.evidence.as_ref().filter(|_| !has_caught_up) else {
            return Ok(());
        };
        if self.barriers.is_overdue() {
            return Err(self.behind());
        }
        let Some(doubt) = evidence.doubt(self.consensus.clock().boottime()).await else {
            POLLS_REFUSED.clear("");
            return Ok(());
        };
        let me = self.consensus.me();
        let cause = format!("node {me} answers no polls, because it has no quorum and {doubt}");
        POLLS_REFUSED.raise("", &cause);
        Err(self.refusal(&cause))
    }

    /// [`StateHandle::ensure_current`], unless a quorum has confirmed the state within the last 2 s.
    pub async fn ensure_recent(&self) -> Result<(), Status> {
        match self.age() {
            Some(age) if age < RECENT => self.ensure_fresh().await,
            _ => self.ensure_current().await,
        }
    }

    /// Waits until the local state is no older than what an agent has seen: the log up to the index
    /// `seen`, or, if that is 0, whatever any node has sent. A node that knows that it has no quorum does
    /// not wait. Call it after [`StateHandle::ensure_fresh`].
    ///
    /// # Errors
    /// UNAVAILABLE if this node has a quorum, but does not catch up in time.
    pub async fn ensure_seen(&self, seen: u64) -> Result<(), Status> {
        self.catch_up(seen, false).await.map(drop)
    }

    /// Returns `false` if this node has no quorum.
    async fn catch_up(&self, seen: u64, is_patient: bool) -> Result<bool, Status> {
        let is_applied = seen > 0 && seen <= self.registry().applied_index();
        // In strict mode, `ensure_fresh` has passed a barrier.
        if is_applied || self.stale_limit.is_zero() || self.is_only_member() {
            return Ok(true);
        }
        self.refuse_if_behind()?;
        let pass = || async {
            match is_patient {
                true => self.barriers.pass_patiently(BARRIER_LIMIT).await,
                false => self.barriers.pass(BARRIER_LIMIT).await,
            }
        };
        // After a restore the log may never reach `seen`; the barrier ends that wait.
        let barrier = async {
            if seen > 0 {
                tokio::time::sleep(SEEN_WAIT).await;
            }
            // A barrier can fail before the loss of the quorum is certain.
            while pass().await.is_err() {
                tokio::time::sleep(SEEN_WAIT).await;
            }
        };
        tokio::select! {
            biased;
            () = self.barriers.quorum_lost() => Ok(false),
            () = self.registry().wait_applied(seen), if seen > 0 => Ok(true),
            passed = tokio::time::timeout(BARRIER_LIMIT, barrier) => passed.map(|()| true).map_err(|_| self.behind()),
        }
    }

    /// Whether this node is a follower with a quorum that has lacked a committed change for 5 s.
    pub fn is_behind(&self) -> bool {
        self.barriers.is_overdue()
            && !self.consensus.inner.quorum_loss.is_known()
            && self.consensus.leadership().leader != Some(self.consensus.me())
    }

    /// Lists refusals for as long as their cause lasts, because refused agents call rarely.
    pub fn update_conditions(&self) {
        if !self.consensus.inner.quorum_loss.is_known() {
            POLLS_REFUSED.clear("");
        }
        if self.is_behind() {
            note_behind();
        }
    }

    fn refuse_if_behind(&self) -> Result<(), Status> {
        match self.is_behind() {
            true => Err(self.behind()),
            false => Ok(()),
        }
    }

    fn behind(&self) -> Status {
        self.refusal(&note_behind())
    }

    fn refusal(&self, cause: &str) -> Status {
        self.unavailable(format!("{cause}; try another node"))
    }

    /// UNAVAILABLE, from a node that issues no SVIDs to workloads but serves all other calls. SPIRE's agents may lose
    /// their access to it only while another member does issue.
    pub fn refusing_workloads(&self, message: String) -> Status {
        if self.is_only_member() {
            return Status::unavailable(message);
        }
        let remains = match self.members.others().into_iter().any(|id| self.signs(id)) {
            true => Remains::Dispensable,
            false => Remains::Signing,
        };
        other_node::unavailable(message, remains)
    }

    /// Whether another member answers, and issues SVIDs to workloads.
    fn signs(&self, id: u64) -> bool {
        let seen = self.members.seen_lately(id);
        seen.is_some_and(|seen| seen.status.not_ready.is_empty() && !seen.status.refuses_workloads)
    }

    fn unavailable(&self, message: String) -> Status {
        if self.is_only_member() {
            return Status::unavailable(message);
        }
        // Of several nodes without a quorum, the first one that signs is enough.
        let mut before = self
            .members
            .others()
            .into_iter()
            .filter(|id| *id < self.consensus.me());
        let has_stopped = self
            .age()
            .is_none_or(|age| age >= self.stale_limit.max(BARRIER_LIMIT));
        let remains = if self.is_behind() {
            Remains::Nothing
        } else if has_stopped || before.any(|id| self.signs(id)) {
            Remains::Dispensable
        } else {
            Remains::Signing
        };
        other_node::unavailable(message, remains)
    }

    fn is_only_member(&self) -> bool {
        let (voters, learners) = self.consensus.voters_and_learners();
        voters == [self.consensus.me()] && learners.is_empty()
    }

    /// Fails if this node's clock or state is known to be wrong.
    fn sound(&self) -> Result<(), Status> {
        match self.members.integrity_error() {
            None => Ok(()),
            Some(why) => Err(self.refusal(&format!("this node does not issue SVIDs now: {why}"))),
        }
    }

    /// The same check after the signature, without waiting: if the process was suspended in
    /// between, the SVID must not be returned.
    pub fn ensure_still_fresh(&self) -> Result<(), Status> {
        self.sound()?;
        // In strict mode the barrier of this request counts for one second.
        let limit = self.stale_limit.max(Duration::from_secs(1));
        match self.barriers.age() {
            Some(age) if age < limit => Ok(()),
            _ => Err(Status::unavailable(
                "the state of this node grew too old while it was signing; try another node",
            )),
        }
    }

    /// Waits until local state includes everything that any node has acknowledged. Without a
    /// quorum, returns the age of the state.
    pub async fn linearizable(&self) -> Freshness {
        match self.barriers.pass(BARRIER_LIMIT).await {
            Ok(()) => Freshness::Linearizable,
            Err(_) => Freshness::Stale(self.barriers.age()),
        }
    }

    /// Waits until local state includes everything that any node has acknowledged. Call it before a
    /// denial that an agent acts upon, and read the state again after it. Without a quorum it
    /// returns UNAVAILABLE without details, and the agent tries again.
    pub async fn ensure_latest(&self) -> Result<(), Status> {
        self.refuse_if_behind()?;
        self.barriers.pass(BARRIER_LIMIT).await.map_err(|e| {
            self.unavailable(format!(
                "this cannot be decided without a quorum: {e}; try again"
            ))
        })
    }
}

/// Lists the condition, and returns its cause.
fn note_behind() -> String {
    let cause = format!("this node has not caught up with the leader within {BARRIER_LIMIT:?}");
    STATE_BEHIND.note_for(REPORTED_FOR, "", &cause);
    cause
}
