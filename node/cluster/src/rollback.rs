//! Detects a node whose data directory was replaced by an older copy. Such a node must not vote: it
//! could vote twice in one term, or deny log entries that it had acknowledged.
//!
//! Every call between peers says how far the sender's log and vote are on its disk, and the most
//! that the sender has seen of the called node. So peers refuse a node that was rolled back, and it
//! learns the reason before it votes or appends log entries.

use std::sync::Arc;

use chancery_api::chancery::peer::v1 as wire;
use chancery_raft_store::log::{Claim, LeaderStart, PeerHistory, Sighting};
use chancery_raft_store::types::Vote;
use chancery_raft_store::{History, Registry, runtime};
use prost::Message as _;
use tokio::sync::watch;
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::peers::PeerError;
use super::wire as convert;
use super::{ConsensusError, divergence};

/// Metadata key of the refusal: what the peer has seen of the caller.
const ROLLED_BACK: &str = "chancery-rolled-back-bin";

/// What this node reports to peers and has seen of them, and the reason to end the process, if
/// there is one. Cheap to clone.
#[derive(Clone)]
pub(super) struct RollbackGuard {
    inner: Arc<Inner>,
}

struct Inner {
    witness: PeerHistory,
    registry: Registry,
    me: u64,
    boot: u64,
    start_id: u64,
    ended: watch::Sender<Option<Ended>>,
}

/// Why this process must end.
#[derive(Clone)]
enum Ended {
    Failed(String),
    RolledBack(String),
    Diverged(String),
}

impl Ended {
    /// A reason replaces one of a lower rank. The higher ranks also keep the node out of consensus
    /// until the process has ended, and the highest keeps its data.
    fn rank(&self) -> u8 {
        match self {
            Self::Failed(_) => 0,
            Self::RolledBack(_) => 1,
            Self::Diverged(_) => 2,
        }
    }
}

impl RollbackGuard {
    pub(super) fn new(witness: PeerHistory, registry: Registry, me: u64, boot: u64) -> Self {
        Self {
            inner: Arc::new(Inner {
                witness,
                registry,
                me,
                boot,
                start_id: runtime::random().max(1),
                ended: watch::Sender::new(None),
            }),
        }
    }

    fn own(&self) -> Claim {
        let inner = &*self.inner;
        inner
            .witness
            .claim(inner.boot, inner.start_id, inner.registry.applied_index())
    }

    /// What every call to `to` carries: this node's own position, and the last one seen of `to`.
    pub(super) fn claims_for(&self, to: u64) -> (wire::Standing, Option<wire::Standing>) {
        let seen = self.inner.witness.seen_of(to).as_ref().map(seen_message);
        let own = self.own();
        let own = wire::Standing {
            boot: own.boot,
            start_id: own.start_id,
            vote: own.vote.as_ref().map(convert::vote),
            last: own.last,
            firm: own.firm,
            committed: own.committed,
        };
        (own, seen)
    }

    /// What this node has seen of the other members. It goes to `to` with log entries, so that its
    /// disk has it too: after all nodes have stopped, any of them can recognise one that was rolled
    /// back.
    pub(super) fn seen_of_others(&self, to: u64) -> Vec<wire::Sighting> {
        let others = self.inner.witness.seen_of_others(to).into_iter();
        others
            .map(|(node_id, seen)| wire::Sighting {
                node_id,
                seen: Some(seen_message(&seen)),
            })
            .collect()
    }

    /// Records what the leader has seen of other members.
    pub(super) fn learn_from_leader(&self, others: &[wire::Sighting]) -> Result<(), Status> {
        for other in others {
            let Some(seen) = &other.seen else { continue };
            if other.node_id != self.inner.me {
                self.inner.witness.absorb(other.node_id, &claim(seen)?);
            }
        }
        Ok(())
    }

    /// Checks the caller and this node, by what the call says of both.
    pub(super) fn check(&self, target: &wire::Target) -> Result<(), Status> {
        self.check_own(target)?;
        match &target.standing {
            Some(said) => self
                .inner
                .witness
                .meet(target.from, &claim(said)?)
                .map_err(|found| refusal(target.from, found)),
            None => Ok(()),
        }
    }

    /// Checks this node, by what the caller has seen of it.
    pub(super) fn check_own(&self, target: &wire::Target) -> Result<(), Status> {
        if let Some(seen) = &target.seen
            && let Some(missing) = sighting(seen)?.missing_in(&self.own())
        {
            self.rolled_back(target.from, &missing);
        }
        // Fails also if it was detected just now.
        self.may_take_part()
    }

    /// Fails from the moment at which this node learned that it was rolled back or has diverged.
    /// Call it before and after each step of Raft: the answer must not leave either.
    pub(super) fn may_take_part(&self) -> Result<(), Status> {
        match &*self.inner.ended.borrow() {
            Some(Ended::RolledBack(_)) => Err(Status::failed_precondition(format!(
                "node {} was rolled back and has to catch up",
                self.inner.me
            ))),
            Some(Ended::Diverged(_)) => Err(Status::failed_precondition(format!(
                "node {} has committed log entries that the leader lacks, and stops taking part",
                self.inner.me
            ))),
            _ => Ok(()),
        }
    }

    /// The leaders of this node's applied log.
    pub(super) fn history(&self) -> History {
        self.inner.registry.history()
    }

    /// Records that this node leads with `vote` in this start.
    pub(super) fn leads(&self, vote: &Vote) {
        self.adopt_leader_starts(&[LeaderStart {
            term: vote.leader_id.term,
            node_id: self.inner.me,
            start_id: self.inner.start_id,
        }]);
    }

    /// See [`PeerHistory::leader_starts`].
    pub(super) fn leader_starts(&self) -> Vec<LeaderStart> {
        self.inner.witness.leader_starts()
    }

    /// See [`PeerHistory::adopt_leader_starts`].
    pub(super) fn adopt_leader_starts(&self, starts: &[LeaderStart]) {
        self.inner.witness.adopt_leader_starts(starts);
    }

    /// See [`PeerHistory::has_other_start`].
    pub(super) fn has_other_start(&self, starts: &[LeaderStart]) -> bool {
        self.inner.witness.has_other_start(starts, &self.history())
    }

    /// Stops this node, because the log of node `other` contradicts what it has committed.
    pub(super) fn diverged(&self, other: u64) {
        let applied_index = self.inner.registry.applied_index();
        self.set_ended(Ended::Diverged(divergence::reason(other, applied_index)));
    }

    /// Checks a candidate before this node votes for it.
    pub(super) fn check_candidate(&self, target: Option<&wire::Target>) -> Result<(), Status> {
        match target.and_then(|t| t.standing.as_ref().map(|said| (t.from, said))) {
            Some((from, said)) => self
                .inner
                .witness
                .vouch(from, &claim(said)?)
                .map_err(|found| refusal(from, found)),
            None => Ok(()),
        }
    }

    /// Records that a follower has the leader's log up to `index` on its disk.
    pub(super) fn acknowledged(&self, by: u64, vote: Vote, index: u64) {
        let claim = Claim {
            vote: Some(vote),
            firm: Some(index),
            ..Claim::default()
        };
        self.inner.witness.absorb(by, &claim);
    }

    /// Checks a peer's claim that this node was rolled back. The call may have carried an outdated
    /// position.
    pub(super) fn inspect(&self, error: PeerError) -> PeerError {
        if let PeerError::RolledBack { node, seen } = &error
            && let Ok(seen) = sighting(seen)
            && let Some(missing) = seen.missing_in(&self.own())
        {
            self.rolled_back(*node, &missing);
        }
        error
    }

    fn rolled_back(&self, by: u64, missing: &str) {
        self.must_copy_state(format!(
            "node {by} has seen a newer state of this node ({missing}): this node's data directory is an older copy, so \
             it must copy the state of the other nodes before it votes again"
        ));
    }

    /// Ends consensus on this node, which copies the state of another member before it starts again.
    pub(super) fn must_copy_state(&self, why: String) {
        self.set_ended(Ended::RolledBack(why));
    }

    /// Requests the end of this process. The first reason counts.
    pub(super) fn end(&self, why: String) {
        self.set_ended(Ended::Failed(why));
    }

    fn set_ended(&self, why: Ended) {
        self.inner.ended.send_if_modified(|ended| {
            let counts = ended.as_ref().is_none_or(|first| first.rank() < why.rank());
            if counts {
                *ended = Some(why);
            }
            counts
        });
    }

    /// Returns the reason when this process must end.
    pub(super) async fn ended(&self) -> ConsensusError {
        let mut ended = self.inner.ended.subscribe();
        let ended = ended.wait_for(Option::is_some).await;
        let why = ended.ok().and_then(|why| why.clone());
        match why {
            Some(Ended::RolledBack(why)) => ConsensusError::RolledBack(why),
            Some(Ended::Diverged(why)) => ConsensusError::Diverged(why),
            Some(Ended::Failed(why)) => ConsensusError::Ended(why),
            None => std::future::pending().await,
        }
    }
}

/// What the peer has seen of this node, if it refused the call as rolled back.
pub(super) fn refuses_as_rolled_back(status: &Status) -> Option<wire::Standing> {
    let seen = status.metadata().get_bin(ROLLED_BACK)?;
    wire::Standing::decode(seen.to_bytes().ok()?).ok()
}

fn refusal(node: u64, (missing, seen): (String, Sighting)) -> Status {
    tracing::warn!(
        node,
        missing,
        "refused a call in which a node reports less than it had acknowledged: the call was delayed, or the node's disk was rolled back"
    );
    let mut status = Status::failed_precondition(missing);
    let seen = seen_message(&seen).encode_to_vec();
    status
        .metadata_mut()
        .insert_bin(ROLLED_BACK, MetadataValue::from_bytes(&seen));
    status
}

fn seen_message(seen: &Sighting) -> wire::Standing {
    wire::Standing {
        boot: seen.boot,
        start_id: seen.start_id,
        vote: seen.vote.as_ref().map(convert::vote),
        last: None,
        firm: seen.firm,
        committed: seen.committed,
    }
}

fn sighting(seen: &wire::Standing) -> Result<Sighting, Status> {
    Ok(Sighting {
        boot: seen.boot,
        start_id: seen.start_id,
        vote: vote_of(seen)?,
        firm: seen.firm,
        committed: seen.committed,
    })
}

fn claim(said: &wire::Standing) -> Result<Claim, Status> {
    Ok(Claim {
        boot: said.boot,
        start_id: said.start_id,
        vote: vote_of(said)?,
        last: said.last,
        firm: said.firm,
        committed: said.committed,
    })
}

fn vote_of(standing: &wire::Standing) -> Result<Option<Vote>, Status> {
    let vote = standing.vote.as_ref();
    vote.map(|v| convert::vote_from(Some(v)))
        .transpose()
        .map_err(|e| Status::invalid_argument(e.to_string()))
}
