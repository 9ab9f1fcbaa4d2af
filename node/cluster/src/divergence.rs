//! Keeps a node from discarding log entries that it knows are committed.
//!
//! Raft assumes that no disk loses synced data. If a node with a restored disk and a node that
//! lagged form a majority, they elect a leader that lacks committed log entries. openraft would
//! follow that leader. So every message that can change the log or the state is first compared with
//! what this node has committed. After a contradiction the node stops taking part, and its data
//! stays as it is for `chancery cluster recover`.

use chancery_api::chancery::peer::v1 as wire;
use chancery_raft_store::types::Vote;
use chancery_raft_store::{History, Types};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use tonic::Status;

use super::network::Snapshot;
use super::{Consensus, wire as convert};

impl Consensus {
    /// Checks the log entries or the heartbeat of a leader.
    ///
    /// # Errors
    /// The logs have diverged; this node stops.
    pub(super) async fn check_append(
        &self,
        rpc: &AppendEntriesRequest<Types>,
        target: Option<&wire::Target>,
    ) -> Result<(), Status> {
        let committed = self.committed();
        let entries = rpc.entries.iter().map(|entry| &entry.log_id);
        let mut ids = entries.chain(&rpc.prev_log_id).chain(&rpc.leader_commit);
        let contradicts = ids.any(|id| committed.iter().any(|own| own.contradicts(id)));
        self.check_leader(&rpc.vote, target, contradicts).await
    }

    /// Checks a snapshot of the leader with this `vote` before it is installed.
    ///
    /// # Errors
    /// The logs have diverged; this node stops.
    pub(super) async fn check_snapshot(
        &self,
        vote: &Vote,
        target: Option<&wire::Target>,
        snapshot: &Snapshot,
    ) -> Result<(), Status> {
        let guard = &self.inner.network.rollback;
        if self.committed().iter().any(|own| diverges(own, snapshot)) {
            guard.diverged(vote.leader_id.node_id);
        }
        // A snapshot can arrive before the leader's first heartbeat.
        self.check_leader(vote, target, false).await?;
        guard.may_take_part()
    }

    /// Stops this node if a current leader `contradicts` its log, or has the log of a node that led
    /// the same term twice.
    async fn check_leader(
        &self,
        vote: &Vote,
        target: Option<&wire::Target>,
        contradicts: bool,
    ) -> Result<(), Status> {
        let guard = &self.inner.network.rollback;
        let starts = convert::leader_starts_from(target);
        if !(contradicts || guard.has_other_start(&starts)) {
            guard.adopt_leader_starts(&starts);
            return Ok(());
        }
        // A deposed leader may have other log entries. Raft refuses its message.
        let own = self.inner.raft.with_raft_state(|state| *state.vote_ref());
        let own = own.await.map_err(super::server::fatal)?;
        if vote.leader_id >= own.leader_id {
            guard.diverged(vote.leader_id.node_id);
        }
        guard.may_take_part()
    }

    /// Whether another node's digest belongs to a log entry of this node's log, as far as that is
    /// known. If it does not, different digests do not mean that this node's state is damaged.
    pub(super) fn has_same_log(&self, checkpoint: &wire::Checkpoint) -> bool {
        let id = checkpoint.log_id.as_ref().map(convert::log_id_from);
        id.is_none_or(|id| !self.registry().history().contradicts(&id))
    }

    /// The applied log, and the last committed log entry, which may not be applied yet.
    fn committed(&self) -> [History; 2] {
        let last = self.inner.raft.metrics().borrow_watched().local_committed;
        [self.registry().history(), History::new(Vec::new(), last)]
    }
}

/// Whether a snapshot comes from another log than `own`.
pub(super) fn diverges(own: &History, snapshot: &Snapshot) -> bool {
    own.diverges_from(&snapshot.snapshot.history(snapshot.meta.last_log_id))
}

/// Why a node stops after it has compared its log with that of node `other`.
pub(super) fn reason(other: u64, applied_index: u64) -> String {
    format!(
        "node {other} lacks log entries that this node has committed (its own log is applied up to entry \
         {applied_index}): the cluster has lost confirmed writes. This node keeps its data and stops taking part; to \
         continue from its data, stop all nodes and run `chancery cluster recover` here"
    )
}
