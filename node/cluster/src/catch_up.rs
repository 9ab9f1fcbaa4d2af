//! A node whose disk is an older copy copies the state of the other members before it takes part in
//! consensus again.
//!
//! Such a node may have voted, and may have acknowledged log entries, without knowing it. So it must
//! neither vote nor count towards a majority until it has at least what it once confirmed. Raft
//! cannot do this: a leader counts what any voter acknowledges. Therefore the node does not run Raft
//! at all. To the others it is down.
//!
//! The member that helps it first writes a new log entry, and sends its state once it has applied
//! that entry. This makes the node safe, whatever it confirmed before:
//!
//! - A majority without this node has the entry, because this node is down. So no candidate that
//!   lacks the entry can win any more, not even with a vote that this node once granted.
//! - The leader that wrote the entry had every log entry that was committed before. So the state
//!   contains all of them.
//!
//! If there is no majority without this node, for example because the former leader is down too,
//! nothing can be written and the node waits.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::forward_result::Result as Answer;
use chancery_raft_store::codec;
use chancery_raft_store::command::{ActivateAgents, Command, Proposal};
use chancery_raft_store::log::LeaderStart;
use chancery_raft_store::types::Vote;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, future};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::absence::{AbsentNode, Reason};
use super::disk::Disk;
use super::divergence::{diverges, reason};
use super::network::{Snapshot, chunks};
use super::peer_health::PeerHealth;
use super::peer_keys::PeerKeys;
use super::peers::PeerError;
use super::propose::Attempt;
use super::rollback::RollbackGuard;
use super::server::{beside, receive};
use super::{Consensus, Network, Storage, wire as convert};

/// A snapshot on its way to another node.
pub type StateChunks = BoxStream<'static, Result<wire::SnapshotChunk, Status>>;

/// Time limit for the new log entry, and for applying it.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit until a member begins to send its state, which it first writes to a file.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);
/// Time limit for each part of the state.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before all members are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The node warns that it still waits after this time, and then at this interval.
const WARN_AFTER: Duration = Duration::from_secs(2);
const WARN_EVERY: Duration = Duration::from_secs(15);

/// The node that catches up.
pub struct OutdatedNode {
    /// Its identity and its peers.
    pub node: AbsentNode,
    /// Start number of this node, counted in the identity record.
    pub boot: u64,
    /// The disk that holds the store.
    pub disk: Disk,
}

/// The node cannot catch up.
#[derive(Debug, thiserror::Error)]
pub enum CatchUpError {
    /// It was removed from the cluster in the meantime.
    #[error("{0}")]
    Removed(String),
    /// It has committed log entries that the other members have lost.
    #[error("{0}")]
    Diverged(String),
    /// Its own disk failed, or it cannot read the state.
    #[error("the state of another node cannot be stored")]
    Storage(#[from] io::Error),
}

/// Newest facts that the other members know about this node.
struct Remembered {
    boot: u64,
    vote: Option<Vote>,
}

impl Remembered {
    fn absorb(&mut self, seen: &wire::Standing) {
        self.boot = self.boot.max(seen.boot);
        let vote = seen
            .vote
            .as_ref()
            .map(|vote| convert::vote_from(Some(vote)));
        if let Some(Ok(vote)) = vote {
            self.vote = Some(later(self.vote, vote));
        }
    }
}

/// `vote`, unless a later one is known.
fn later(known: Option<Vote>, vote: Vote) -> Vote {
    known.filter(|known| *known > vote).unwrap_or(vote)
}

/// Replaces the contents of `storage` by the state of another member, and tries until it succeeds.
/// Returns the highest start number that this node had before: its next start must count on from
/// there.
///
/// If this is interrupted, it must be repeated before the node starts consensus.
///
/// # Errors
/// [`CatchUpError`].
pub async fn catch_up(outdated: OutdatedNode, storage: Storage) -> Result<u64, CatchUpError> {
    let node = &outdated.node;
    node.raise(Reason::Outdated, "");
    let result = tokio::select! {
        biased;
        result = copy_state(&outdated, storage) => result,
        never = node.report(Reason::Outdated) => match never {},
    };
    node.caught_up();
    result
}

async fn copy_state(outdated: &OutdatedNode, mut storage: Storage) -> Result<u64, CatchUpError> {
    let OutdatedNode { node, boot, disk } = outdated;
    let own = RollbackGuard::new(
        storage.log.witness(),
        storage.registry.clone(),
        node.node_id,
        *boot,
    );
    let network = Network {
        health: PeerHealth::default(),
        cluster_id: node.cluster_id.as_str().into(),
        me: node.node_id,
        peers: Arc::clone(&node.peers),
        rollback: own,
    };
    let mut remembered = Remembered {
        boot: *boot,
        vote: storage.log.durable().vote,
    };
    let mut warn_at = Instant::now() + WARN_AFTER;
    loop {
        let members = node.others();
        learn(&network, &node.peer_keys, &members, &mut remembered).await?;
        let mut errors = Vec::new();
        for member in members {
            let received = request_state(&network, member, &storage, disk, &mut remembered);
            match received.await {
                Ok((snapshot, starts))
                    if diverges(&storage.registry.history(), &snapshot)
                        || network.rollback.has_other_start(&starts) =>
                {
                    let why = reason(member, storage.registry.applied_index());
                    return Err(CatchUpError::Diverged(why));
                }
                Ok((snapshot, starts)) => {
                    network.rollback.adopt_leader_starts(&starts);
                    let log_index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
                    install(&mut storage, snapshot, remembered.vote).await?;
                    tracing::info!(from = member, log_index, "caught up: this node votes again");
                    return Ok(remembered.boot);
                }
                Err(Failed::OwnDisk(error)) => return Err(error.into()),
                Err(Failed::Member(error)) => errors.push(error),
            }
        }
        let errors = errors.join("; ");
        node.raise(Reason::Outdated, &format!(" ({errors})"));
        if Instant::now() >= warn_at {
            tracing::warn!(
                errors,
                "this node cannot catch up yet: a majority of the voters must run without it"
            );
            warn_at = Instant::now() + WARN_EVERY;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Asks every member what it remembers of this node, and which members it knows.
async fn learn(
    network: &Network,
    peer_keys: &PeerKeys,
    members: &[u64],
    remembered: &mut Remembered,
) -> Result<(), CatchUpError> {
    let answers = members.iter().map(|member| async move {
        let request = wire::NodeStatusRequest {
            target: Some(network.target(*member)),
            peer_address: peer_keys.own_address(),
            with_conditions: false,
        };
        let status = network.peers.node_status(*member, request, STATUS_TIMEOUT);
        (*member, status.await)
    });
    for (member, answer) in future::join_all(answers).await {
        match answer {
            Ok(status) => {
                peer_keys.learn(member, &status.members);
                peer_keys.learn_addresses(&status.addresses);
            }
            // A member refuses the call because it remembers more, and returns what.
            Err(PeerError::RolledBack { seen, .. }) => remembered.absorb(&seen),
            Err(error @ PeerError::Removed { .. }) => {
                return Err(CatchUpError::Removed(error.to_string()));
            }
            Err(_) => {}
        }
    }
    Ok(())
}

/// Why a request for the state failed.
enum Failed {
    /// This node's disk failed.
    OwnDisk(io::Error),
    /// The member did not send its whole state.
    Member(String),
}

/// The state of a member, and the starts of the leaders of its log.
async fn request_state(
    network: &Network,
    member: u64,
    storage: &Storage,
    disk: &Disk,
    remembered: &mut Remembered,
) -> Result<(Snapshot, Vec<LeaderStart>), Failed> {
    let member_error =
        |error: &dyn std::fmt::Display| Failed::Member(format!("node {member}: {error}"));
    let request = wire::CatchUpRequest {
        target: Some(network.target(member)),
    };
    let chunks = network.peers.catch_up(member, request, COPY_TIMEOUT).await;
    let mut chunks = Box::pin(timely(chunks.map_err(|e| Failed::Member(e.to_string()))?));
    let first = match chunks.next().await {
        Some(first) => first.map_err(|e| member_error(&e))?,
        None => return Err(member_error(&"it sent nothing")),
    };
    if let Some(seen) = first
        .target
        .as_ref()
        .and_then(|target| target.seen.as_ref())
    {
        remembered.absorb(seen);
    }
    let vote = convert::vote_from(first.vote.as_ref()).map_err(|e| member_error(&e))?;
    remembered.vote = Some(later(remembered.vote, vote));
    // Set if a write to this node's disk failed.
    let (failed, mut failure) = tokio::sync::watch::channel(None::<String>);
    let failed = Arc::new(failed);
    let received = receive(
        (&storage.snapshots, "catch-up"),
        disk,
        &first,
        chunks,
        move |error: io::Error| {
            failed.send_replace(Some(error.to_string()));
            Status::internal(error.to_string())
        },
    );
    let received = received.await;
    if let Some(error) = failure.borrow_and_update().clone() {
        return Err(Failed::OwnDisk(io::Error::other(error)));
    }
    let snapshot = received.map_err(|e| member_error(&e))?;
    Ok((snapshot, convert::leader_starts_from(first.target.as_ref())))
}

/// Ends the stream with an error if the next part takes too long.
fn timely(chunks: StateChunks) -> impl Stream<Item = Result<wire::SnapshotChunk, Status>> + Send {
    stream::unfold(Some(chunks), |chunks| async move {
        let mut chunks = chunks?;
        match timeout(CHUNK_TIMEOUT, chunks.next()).await {
            Ok(next) => next.map(|next| (next, Some(chunks))),
            Err(_) => Some((Err(Status::unavailable("it stopped sending")), None)),
        }
    })
}

/// Replaces state, log and vote. The log begins after the state.
async fn install(storage: &mut Storage, snapshot: Snapshot, vote: Option<Vote>) -> io::Result<()> {
    let Some(last) = snapshot.meta.last_log_id else {
        return Err(io::Error::other("the state contains no log entry"));
    };
    // The leader that wrote the last log entry was elected.
    let leader = Vote {
        leader_id: last.leader_id,
        committed: true,
    };
    let vote = later(vote, leader);
    let Snapshot { meta, snapshot } = snapshot;
    storage.machine.install_snapshot(&meta, snapshot).await?;
    storage.log.truncate_after(None).await?;
    storage.log.save_vote(&vote).await?;
    storage.log.purge(last).await
}

impl Consensus {
    /// The state of this node for member `to`, which does not run Raft. It contains a log entry that
    /// was written during this call.
    pub(super) async fn state_for(&self, to: u64) -> Result<StateChunks, Status> {
        let inner = &self.inner;
        if !inner.disk.gate().has_room() {
            return Err(Status::unavailable(
                "the disk has too little free space for a copy of the state",
            ));
        }
        let late = |_| Status::unavailable("no majority of the voters answered in time");
        let index = timeout(ENTRY_TIMEOUT, self.write_entry()).await;
        let index = index.map_err(late)??;
        let applied = self.registry().wait_applied(index);
        timeout(ENTRY_TIMEOUT, applied).await.map_err(late)?;
        let (registry, snapshots) = (self.registry().clone(), inner.snapshots.clone());
        let name = format!("copy-{}", self.next_number());
        let file = beside("snapshot-copy", move || {
            registry.write_copy(&snapshots, &name)
        });
        let unreadable = |e: io::Error| Status::unavailable(format!("cannot copy the state: {e}"));
        let file = file.await?.map_err(unreadable)?;
        let target = inner.network.target_of_log(to);
        let vote = target.standing.as_ref().and_then(|own| own.vote.as_ref());
        let vote = convert::vote_from(vote).map_err(|e| Status::unavailable(e.to_string()))?;
        let chunks =
            chunks(target, &vote, &self.registry().history(), &file).map_err(unreadable)?;
        Ok(chunks.map(Ok).boxed())
    }

    /// Writes a log entry that changes nothing, and returns its index.
    async fn write_entry(&self) -> Result<u64, Status> {
        let command = Command::ActivateAgents(ActivateAgents::default());
        let proposal = Proposal::new(Some(self.next_request()), command);
        let leader = self.leadership().leader;
        let leader = leader.ok_or_else(|| Status::unavailable("no leader is known"))?;
        if leader == self.me() {
            return match self.write_here(proposal).await {
                Ok(Attempt::Done(_, index)) => Ok(index),
                _ => Err(Status::unavailable("the leader changed")),
            };
        }
        let network = &self.inner.network;
        let request = wire::ForwardRequest {
            target: Some(network.target(leader)),
            proposals: vec![codec::encode_proposal(&proposal)],
        };
        let answer = network.peers.forward(leader, request, ENTRY_TIMEOUT).await;
        let answer = answer.map_err(|e| Status::unavailable(e.to_string()))?;
        match answer.results.into_iter().next() {
            Some(wire::ForwardResult {
                result: Some(Answer::Outcome(_)),
                log_index,
            }) => Ok(log_index),
            _ => Err(Status::unavailable("the leader changed")),
        }
    }
}
