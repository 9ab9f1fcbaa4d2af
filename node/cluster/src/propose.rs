//! The only way to change replicated state.
//!
//! Any node accepts a proposal and forwards it to the leader. The caller gets its answer when
//! *this* node has applied the command, so it can read its own write here. A retry carries the same
//! request id, so the command is applied once.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_base::environment::Stopwatch;
use chancery_raft_store::codec;
use chancery_raft_store::command::{Actor, Command, Outcome, Proposal};
use chancery_raft_store::runtime;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::group_commit::{self, Grouping, is_of_host};
use super::peer_health::WRITE_MAX;
use super::peers::PeerError;
use super::pieces::transfer_time;
use super::upgrade::UnfinishedUpgrade;
use super::{Consensus, Leadership};

/// How long a write waits for an election if a leader was known shortly before.
const ELECTION_WAIT: Duration = Duration::from_secs(2);
/// Batches that may be under way at the same time. Later proposals collect in the next one.
const BATCHES_MAX: usize = 2;
/// Pause before a retry at the same leader.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Why a proposal has no outcome.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// There is no leader, and none was elected in time. The proposal is not in the log.
    #[error("no leader is known; nothing was written")]
    NoLeader,
    /// The deadline passed before the proposal was sent, or the queue is full.
    #[error("the write could not be started in time; nothing was written")]
    Busy,
    /// The deadline passed after the proposal was sent.
    #[error("the write was not confirmed in time; it may or may not take effect")]
    Unknown,
    /// The disks of the nodes do not have enough free space.
    #[error("nothing was written, because disk space is low: {0}")]
    NoRoom(String),
    /// The cluster's feature level is too low for the command.
    #[error("nothing was written, because this needs a completed upgrade: {0}")]
    Level(UnfinishedUpgrade),
    /// The Raft core of this node has stopped.
    #[error("this node's consensus has stopped: {0}")]
    Stopped(String),
}

/// Result of one attempt.
pub(super) enum Attempt {
    Done(Box<Outcome>, u64),
    /// Not in the log.
    Refused,
    /// Not in the log, because a disk has too little free space.
    NoRoom(String),
    /// It may be in the log.
    Unknown,
}

struct Forward {
    bytes: Vec<u8>,
    is_of_host: bool,
    answer: oneshot::Sender<Attempt>,
}

/// Proposes commands from this node. Cheap to clone.
#[derive(Clone)]
pub struct Proposer {
    consensus: Consensus,
    forwards: Arc<group_commit::Sender<Forward>>,
}

impl Proposer {
    /// Starts the forwarding task on the current runtime.
    pub fn start(consensus: Consensus) -> Self {
        let (forwards, queue) = group_commit::queue();
        let grouping = Grouping {
            groups_max: BATCHES_MAX,
            is_leader: false,
            bytes: |forward: &Forward| forward.bytes.len(),
            is_of_host: |forward| forward.is_of_host,
        };
        let sender = consensus.clone();
        runtime::spawn(grouping.run(queue, move |batch| {
            let consensus = sender.clone();
            Box::pin(async move { forward_batch(&consensus, batch).await })
        }));
        Self {
            consensus,
            forwards: Arc::new(forwards),
        }
    }

    /// Proposes `command` and waits, at most `limit`, until this node has applied it.
    pub async fn propose(
        &self,
        command: Command,
        limit: Duration,
    ) -> Result<Outcome, ProposeError> {
        self.propose_for(None, command, limit).await
    }

    /// The same with the actor that the audit log names.
    pub async fn propose_for(
        &self,
        actor: Option<Actor>,
        command: Command,
        limit: Duration,
    ) -> Result<Outcome, ProposeError> {
        // The other nodes would apply the command, and this one could not.
        if let Some(why) = self.consensus.inner.disk.full() {
            let node = self.consensus.me();
            return Err(ProposeError::NoRoom(format!("node {node}: {why}")));
        }
        let deadline = Instant::now() + limit;
        self.measured(actor, command, deadline, |index| async move {
            let applied = self.consensus.registry().wait_applied(index);
            let applied = tokio::time::timeout_at(deadline, applied).await;
            applied.map_err(|_| ProposeError::Unknown)
        })
        .await
    }

    /// Proposes `command` and waits, at most `limit`, until it is committed. This node may not have
    /// applied it yet.
    pub async fn propose_until_committed(
        &self,
        command: Command,
        limit: Duration,
    ) -> Result<Outcome, ProposeError> {
        let deadline = Instant::now() + limit;
        self.measured(None, command, deadline, |_| std::future::ready(Ok(())))
            .await
    }

    /// Keeps openraft's types out of the futures of callers, which then compile faster.
    fn run_boxed(
        &self,
        actor: Option<Actor>,
        command: Command,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(Outcome, u64), ProposeError>> {
        Box::pin(self.run(actor, command, deadline))
    }

    async fn measured<F: Future<Output = Result<(), ProposeError>>>(
        &self,
        actor: Option<Actor>,
        command: Command,
        deadline: Instant,
        then: impl FnOnce(u64) -> F,
    ) -> Result<Outcome, ProposeError> {
        let name = command.name();
        let watch = Stopwatch::start();
        let result = match self.run_boxed(actor, command, deadline).await {
            Ok((outcome, index)) => then(index).await.map(|()| outcome),
            Err(error) => Err(error),
        };
        let label = match &result {
            Ok(_) => "applied",
            Err(ProposeError::NoLeader) => "no_leader",
            Err(ProposeError::Busy) => "busy",
            Err(ProposeError::Unknown) => "unknown",
            Err(ProposeError::NoRoom(_)) => "no_room",
            Err(ProposeError::Level { .. }) => "level",
            Err(ProposeError::Stopped(_)) => "stopped",
        };
        chancery_telemetry::proposal(name, label, watch.elapsed());
        result
    }

    /// The outcome, and the index of the log entry.
    async fn run(
        &self,
        actor: Option<Actor>,
        command: Command,
        deadline: Instant,
    ) -> Result<(Outcome, u64), ProposeError> {
        if let Some(needs) = command.feature_level() {
            self.consensus
                .check_feature_level(needs)
                .map_err(ProposeError::Level)?;
        }
        let proposal = Proposal {
            actor,
            ..Proposal::new(Some(self.consensus.next_request()), command)
        };
        let mut sent = false;
        let mut trouble: Option<(Leadership, Instant)> = None;
        let mut no_room = None;
        loop {
            let seen = self.consensus.leadership();
            // A new leader starts a new waiting time.
            let since = match trouble {
                Some((leadership, since)) if leadership == seen => since,
                _ => Instant::now(),
            };
            let give_up = if self.consensus.expects_leader() {
                deadline.min(since + ELECTION_WAIT)
            } else {
                // There has been no leader for a while: do not make callers wait.
                Instant::now()
            };
            let attempt = match seen.leader {
                None => Attempt::Refused,
                Some(_) if trouble.is_none() && give_up <= Instant::now() => Attempt::Refused,
                Some(leader) => {
                    let attempt = async {
                        if leader == self.consensus.me() {
                            self.consensus.write_here(proposal.clone()).await
                        } else {
                            self.forward(&proposal).await
                        }
                    };
                    // A leader without a quorum would wait forever. For a call to another leader,
                    // the change of leadership below ends the wait.
                    let alone = async {
                        if leader == self.consensus.me() {
                            self.consensus.quorum_lost_for(ELECTION_WAIT).await;
                        } else {
                            std::future::pending().await
                        }
                    };
                    let limit = deadline - Instant::now();
                    tokio::select! {
                        biased;
                        attempt = attempt => match attempt {
                            Ok(attempt) => attempt,
                            Err(ProposeError::Busy) if sent => Attempt::Refused,
                            Err(error) => return Err(error),
                        },
                        () = alone => Attempt::Unknown,
                        () = self.consensus.leadership_changed(seen, limit) => Attempt::Unknown,
                    }
                }
            };
            match attempt {
                Attempt::Done(outcome, index) => {
                    self.consensus.note_quorum();
                    return Ok((*outcome, index));
                }
                Attempt::Refused => no_room = None,
                // Another leader may have free space.
                Attempt::NoRoom(why) => no_room = Some(why),
                Attempt::Unknown => sent = true,
            }
            trouble = Some((seen, since));
            let now = Instant::now();
            let moved = self.consensus.leadership() != seen;
            if now >= deadline || (now >= give_up && !moved) {
                return Err(match (sent, no_room, now >= deadline) {
                    (true, ..) => ProposeError::Unknown,
                    (false, Some(why), _) => ProposeError::NoRoom(why),
                    (false, None, true) => ProposeError::Busy,
                    (false, None, false) => ProposeError::NoLeader,
                });
            }
            // Wait for a new leader, or retry shortly.
            self.consensus
                .leadership_changed(seen, RETRY_PAUSE.min(deadline - now))
                .await;
        }
    }

    async fn forward(&self, proposal: &Proposal) -> Result<Attempt, ProposeError> {
        let (answer, wait) = oneshot::channel();
        let forward = Forward {
            bytes: codec::encode_proposal(proposal),
            is_of_host: is_of_host(proposal),
            answer,
        };
        if !self.forwards.try_send(forward) {
            return Err(ProposeError::Busy);
        }
        Ok(wait.await.unwrap_or(Attempt::Unknown))
    }
}

async fn forward_batch(consensus: &Consensus, batch: Vec<Forward>) {
    use wire::forward_result::Result as Answer;
    let network = &consensus.inner.network;
    let seen = consensus.leadership();
    let Some(leader) = seen.leader.filter(|l| *l != network.me) else {
        for forward in batch {
            let _ = forward.answer.send(Attempt::Refused);
        }
        return;
    };
    let (proposals, answers): (Vec<_>, Vec<_>) =
        batch.into_iter().map(|f| (f.bytes, f.answer)).unzip();
    let bytes: usize = proposals.iter().map(Vec::len).sum();
    let (voters, _) = consensus.voters_and_learners();
    let own_disk = 2 * consensus.inner.writes.expected().min(WRITE_MAX);
    let disks = voters
        .into_iter()
        .map(|id| network.health.disk_allowance(id));
    let limit = ELECTION_WAIT + transfer_time(bytes as u64) + disks.fold(own_disk, Duration::max);
    let request = wire::ForwardRequest {
        target: Some(network.target(leader)),
        proposals,
    };
    let response = tokio::select! {
        biased;
        response = network.peers.forward(leader, request, limit) => response,
        // The outcomes are unknown, and batches for the next leader need the slot.
        () = consensus.leadership_changed(seen, Duration::MAX) => return,
    };
    let mut results = match response {
        Ok(response) => response.results.into_iter(),
        Err(error) => {
            tracing::debug!(%error, "proposals could not be forwarded");
            if matches!(error, PeerError::NotConnected { .. }) {
                for answer in answers {
                    let _ = answer.send(Attempt::Refused);
                }
                return;
            }
            Vec::new().into_iter()
        }
    };
    for answer in answers {
        // The caller may have stopped waiting. A missing result is unknown: the leader may have
        // failed with the proposal in its log.
        let attempt = match results.next().map(|r| (r.result, r.log_index)) {
            Some((Some(Answer::Outcome(bytes)), index)) => match codec::decode_outcome(&bytes) {
                Ok(outcome) => Attempt::Done(Box::new(outcome), index),
                Err(_) => Attempt::Unknown,
            },
            Some((Some(Answer::Refused(_)), _)) => Attempt::Refused,
            Some((Some(Answer::NoRoom(why)), _)) => Attempt::NoRoom(why),
            Some((Some(Answer::Unknown(_)) | None, _)) | None => Attempt::Unknown,
        };
        let _ = answer.send(attempt);
    }
}
