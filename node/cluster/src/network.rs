//! Implements openraft's network on [`PeerTransport`].

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::peer::v1 as wire;
use chancery_raft_store::snapshot::SnapshotFile;
use chancery_raft_store::types::{PeerNode, Types, Vote};
use chancery_raft_store::{History, codec};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::time::Instant;

use super::peer_health::{PeerHealth, WRITE_MAX};
use super::peers::{PeerError, PeerTransport};
use super::pieces::{PieceSize, transfer_time};
use super::rollback::RollbackGuard;
use super::wire as convert;

/// Size of a snapshot chunk.
const CHUNK_BYTES: usize = 1 << 20;
/// Shortest time limit for appending log entries: a peer with a busy disk is not unreachable.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a snapshot, besides the time that it takes on a slow link.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A snapshot of openraft, in a file.
pub(super) type Snapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotFile>;

type AppendResults<'s> = BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;

/// Creates the connections of one node.
#[derive(Clone)]
pub struct Network {
    /// Cluster id of this node.
    pub cluster_id: Arc<str>,
    /// Id of this node.
    pub me: u64,
    /// Connections to the peers.
    pub peers: Arc<dyn PeerTransport>,
    /// Rollback detection, which adds data to every call.
    pub(super) rollback: RollbackGuard,
    pub(super) health: PeerHealth,
}

impl Network {
    pub(super) fn target(&self, to: u64) -> wire::Target {
        let (standing, seen) = self.rollback.claims_for(to);
        wire::Target {
            cluster_id: self.cluster_id.to_string(),
            to,
            from: self.me,
            standing: Some(standing),
            seen,
            leader_starts: Vec::new(),
        }
    }

    /// The target of a call that sends log entries or the state.
    pub(super) fn target_of_log(&self, to: u64) -> wire::Target {
        let starts = self.rollback.leader_starts();
        wire::Target {
            leader_starts: starts.iter().map(convert::leader_start).collect(),
            ..self.target(to)
        }
    }

    /// Sends a request that has only a new commit index. If it is lost, the next heartbeat has that too.
    async fn announce_commit(&self, to: u64, rpc: AppendEntriesRequest<Types>, limit: Duration) {
        if self.rollback.may_take_part().is_ok() {
            let message = convert::append_request(self.target_of_log(to), Vec::new(), &rpc);
            self.peers.announce_commit(to, message, limit).await;
        }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _node: &PeerNode) -> Link {
        Link {
            network: self.clone(),
            to: target,
            pieces: PieceSize::default(),
        }
    }
}

/// openraft's connection to one peer.
pub struct Link {
    network: Network,
    to: u64,
    pieces: PieceSize,
}

impl Link {
    /// A node that was rolled back neither leads nor becomes a candidate.
    fn may_take_part(&self) -> Result<(), RPCError<Types>> {
        let checked = self.network.rollback.may_take_part();
        checked.map_err(|status| RPCError::Unreachable(Unreachable::new(&status)))
    }
}

fn rpc_error(error: PeerError) -> RPCError<Types> {
    match error {
        PeerError::Unreachable { .. } | PeerError::NotConnected { .. } | PeerError::Unknown(_) => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
        PeerError::Refused { .. } | PeerError::RolledBack { .. } | PeerError::Removed { .. } => {
            RPCError::Network(NetworkError::new(&error))
        }
    }
}

fn bad_answer(error: super::wire::WireError) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(&error))
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.may_take_part()?;
        let sizes = rpc.entries.iter().map(codec::log_entry_bytes);
        let limit = match rpc.entries.is_empty() {
            true => option.hard_ttl(),
            false => {
                option.hard_ttl().max(APPEND_TIMEOUT) + self.network.health.disk_allowance(self.to)
            }
        };
        let piece = self.pieces.cut(sizes, limit);
        rpc.entries.truncate(piece.entries);
        let others = if rpc.entries.is_empty() {
            Vec::new()
        } else {
            self.network.rollback.seen_of_others(self.to)
        };
        self.network.rollback.leads(&rpc.vote);
        let message = convert::append_request(self.network.target_of_log(self.to), others, &rpc);
        let sent = Instant::now();
        let answer = self.network.peers.append(self.to, message, piece.limit);
        let answer = answer.await;
        if matches!(answer, Err(PeerError::Unreachable { .. })) {
            self.pieces.timed_out(piece);
        }
        let answer = answer.map_err(|e| rpc_error(self.network.rollback.inspect(e)))?;
        self.pieces.answered(piece, sent.elapsed());
        let answer = convert::append_response_from(&answer, &rpc).map_err(bad_answer)?;
        // The follower answers when the log entries are on its disk, and its vote before them.
        if let Ok(Some(last)) = answer
            && !rpc.entries.is_empty()
        {
            self.network
                .rollback
                .acknowledged(self.to, rpc.vote, last.index);
        }
        Ok(answer)
    }

    /// A request without log entries that follows an acknowledged one has only a new commit index. The
    /// follower does not answer it, and openraft gets no answer, so it confirms no read barrier. A
    /// heartbeat is the only request of its stream.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let (network, to, limit) = (self.network.clone(), self.to, option.hard_ttl());
        let answered = input.enumerate().filter_map(move |(number, rpc)| {
            let network = network.clone();
            async move {
                if number == 0 || !rpc.entries.is_empty() {
                    return Some(rpc);
                }
                network.announce_commit(to, rpc, limit).await;
                None
            }
        });
        stream_append_sequential(self, answered.boxed(), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.may_take_part()?;
        let message = convert::vote_request(self.network.target(self.to), &rpc);
        let answer = self
            .network
            .peers
            // A late vote counts, and waiting for it delays no other election.
            .vote(self.to, message, option.hard_ttl() + 2 * WRITE_MAX)
            .await
            .map_err(|e| rpc_error(self.network.rollback.inspect(e)))?;
        convert::vote_response_from(&answer).map_err(bad_answer)
    }

    /// openraft's default grants the vote without a request. An unreachable peer must count as a
    /// refusal.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.may_take_part()?;
        let message = convert::vote_request(self.network.target(self.to), &rpc);
        let answer = self
            .network
            .peers
            .pre_vote(self.to, message, option.hard_ttl())
            .await
            .map_err(|e| rpc_error(self.network.rollback.inspect(e)))?;
        convert::vote_response_from(&answer).map_err(bad_answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let unreadable = |e: std::io::Error| StreamingError::Unreachable(Unreachable::new(&e));
        self.network.rollback.leads(&vote);
        let (target, history) = (
            self.network.target_of_log(self.to),
            self.network.rollback.history(),
        );
        let chunks = chunks(target, &vote, &history, &snapshot.snapshot).map_err(unreadable)?;
        let file = std::fs::metadata(snapshot.snapshot.path()).map_err(unreadable)?;
        let limit = SNAPSHOT_TIMEOUT + transfer_time(file.len());
        let send = self.network.peers.install_snapshot(self.to, chunks, limit);
        let answer = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            answer = send => answer.map_err(|e| StreamingError::Unreachable(Unreachable::new(&e)))?,
        };
        let vote = convert::vote_from(answer.vote.as_ref())
            .map_err(|e| StreamingError::Network(NetworkError::new(&e)))?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        // openraft calls every voter, but the message does not name the successor: each receiver
        // would start an election. The others need no notice, because a lease does not hold against
        // the successor's request for votes.
        if *req.to_node_id() != self.to {
            return Ok(Ok(()));
        }
        let message = convert::transfer_request(self.network.target(self.to), &req);
        let answer = self
            .network
            .peers
            .transfer_leader(self.to, message, option.hard_ttl())
            .await
            .map_err(|e| rpc_error(self.network.rollback.inspect(e)))?;
        if answer.refusal.is_empty() {
            return Ok(Ok(()));
        }
        let why = PeerError::Refused {
            node: self.to,
            why: answer.refusal,
        };
        Err(RPCError::Network(NetworkError::new(&why)))
    }
}

/// The snapshot file as messages; the first has the target, the vote, the history and the size. If
/// the file cannot be read to its end, the stream ends early and the receiver refuses it because of
/// the size.
pub(super) fn chunks(
    target: wire::Target,
    vote: &Vote,
    history: &History,
    snapshot: &SnapshotFile,
) -> std::io::Result<BoxStream<'static, wire::SnapshotChunk>> {
    let mut file = std::fs::File::open(snapshot.path())?;
    let first = wire::SnapshotChunk {
        target: Some(target),
        vote: Some(convert::vote(vote)),
        total_bytes: file.metadata()?.len(),
        chunk: Vec::new(),
        leaders: history.leaders().iter().map(convert::log_id).collect(),
    };
    let keep = snapshot.clone();
    let rest = std::iter::from_fn(move || {
        let _held_until_sent = &keep;
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut filled = 0;
        while filled < chunk.len() {
            match file.read(&mut chunk[filled..]) {
                Ok(0) | Err(_) => break,
                Ok(n) => filled += n,
            }
        }
        chunk.truncate(filled);
        (filled > 0).then(|| wire::SnapshotChunk {
            chunk,
            ..wire::SnapshotChunk::default()
        })
    });
    Ok(futures::stream::iter(std::iter::once(first).chain(rest)).boxed())
}
