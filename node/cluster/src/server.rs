//! The peer port: Raft and the other calls between members.
//!
//! A call is answered only if the connection uses the key that the replicated membership has for
//! the calling node, and if the call names this node and cluster as its target.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::control_server::Control;
use chancery_api::chancery::peer::v1::exchange_request::Call;
use chancery_api::chancery::peer::v1::exchange_response::Answer;
use chancery_api::chancery::peer::v1::raft_server::Raft as RaftService;
use chancery_api::chancery::peer::v1::streams_server::Streams;
use chancery_grpc_service::grpc_service;
use chancery_raft_store::snapshot::Snapshots;
use chancery_raft_store::{History, Types, runtime};
use chancery_transport::{GrpcService, Leaving, PeerConnection, Services};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::raft::{AppendError, VoteResponse};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Request, Response, Status, Streaming};
use tower::ServiceExt as _;

use super::absence::Absences;
use super::barrier::ReadIndexMode;
use super::catch_up::StateChunks;
use super::disk::Disk;
use super::exchange::{self, Callee};
use super::network::Snapshot;
use super::peer_keys::PeerKeys;
use super::peers::REMOVED;
use super::status::SelfStatus;
use super::{Consensus, wire as convert};

type VoteRequest = openraft::raft::VoteRequest<Types>;

/// Path prefix of the methods that nodes without a known key may call.
const FORMATION: &str = "/chancery.peer.v1.Bootstrap/";
/// Largest snapshot that is accepted: 64 GiB.
const SNAPSHOT_BYTES_MAX: u64 = 64 << 30;
/// Most proposals in one forwarded batch.
const FORWARD_MAX: usize = 1024;

/// Serves the peer port of one node.
#[derive(Clone)]
pub struct PeerServer {
    consensus: Consensus,
    pins: PeerKeys,
    status: Arc<dyn SelfStatus>,
    received: Arc<AtomicU64>,
    /// One copy of the state is written at a time.
    copies: Arc<Semaphore>,
    absences: Arc<Absences>,
}

impl PeerServer {
    /// A server for this node.
    pub fn new(consensus: Consensus, pins: PeerKeys, status: Arc<dyn SelfStatus>) -> Self {
        Self {
            consensus,
            pins,
            status,
            received: Arc::new(AtomicU64::new(0)),
            copies: Arc::new(Semaphore::new(1)),
            absences: Arc::default(),
        }
    }

    /// Returns the id of the calling node, if the connection has its key and the call is meant for
    /// this node.
    ///
    /// # Errors
    /// Unauthenticated, InvalidArgument, FailedPrecondition or PermissionDenied, with the reason.
    pub fn check<T>(
        &self,
        request: &Request<T>,
        target: Option<&wire::Target>,
    ) -> Result<u64, Status> {
        self.check_target(connection_of(request)?, target)
    }

    /// Records that a stream from `node` to this node has ended. Its process may have ended too.
    pub fn stream_closed(&self, node: u64) {
        self.consensus.stream_closed(node);
    }

    /// Checks a candidate and returns its request.
    fn candidate(&self, request: &Request<wire::VoteRequest>) -> Result<VoteRequest, Status> {
        let target = request.get_ref().target.as_ref();
        self.check(request, target)?;
        let rollback = &self.consensus.inner.network.rollback;
        rollback.check_candidate(target)?;
        convert::vote_request_from(request.get_ref(), self.consensus.stored_vote()).map_err(bad)
    }

    fn check_target(
        &self,
        connection: &PeerConnection,
        target: Option<&wire::Target>,
    ) -> Result<u64, Status> {
        let from = self.identify(connection, target)?;
        if let Some(target) = target {
            self.consensus.inner.network.rollback.check(target)?;
        }
        Ok(from)
    }

    /// Returns the id of the calling node, if the connection has its key and the call is meant for
    /// this node. Neither node is checked for a rollback.
    fn identify(
        &self,
        connection: &PeerConnection,
        target: Option<&wire::Target>,
    ) -> Result<u64, Status> {
        let target =
            target.ok_or_else(|| Status::invalid_argument("the peer message has no target"))?;
        if target.cluster_id != self.consensus.cluster_id() {
            return Err(Status::failed_precondition(format!(
                "this node belongs to cluster {}, the call is for cluster {}",
                self.consensus.cluster_id(),
                target.cluster_id
            )));
        }
        if target.to != self.consensus.me() {
            return Err(Status::failed_precondition(format!(
                "this is node {}, the call is for node {}; two peer addresses may be swapped",
                self.consensus.me(),
                target.to
            )));
        }
        match self.pins.find(target.from) {
            // Only a copy of this node's disk can call with this node's key.
            _ if target.from == target.to => Err(Status::permission_denied(
                "the caller claims to be this node",
            )),
            Some((_, pin)) if pin == *connection.remote_spki_sha256() => Ok(target.from),
            _ => Err(Status::permission_denied(format!(
                "the calling key is not pinned for node {}",
                target.from
            ))),
        }
    }
}

/// Admits members to every method and everybody else to formation only, before any message is read.
/// The TLS handshake accepts any key.
pub fn pinned_only(services: Services, pins: PeerKeys) -> impl GrpcService {
    tower::service_fn(move |request: http::Request<Body>| {
        let connection = request.extensions().get::<PeerConnection>();
        let refused = (!request.uri().path().starts_with(FORMATION))
            .then(|| refusal(&pins, connection.map(PeerConnection::remote_spki_sha256)))
            .flatten();
        let services = services.clone();
        async move {
            match refused {
                None => services.oneshot(request).await,
                Some(status) => Ok(status.into_http()),
            }
        }
    })
}

/// The error for a caller that is not a member, or no longer one.
pub fn refusal(pins: &PeerKeys, spki: Option<&[u8; 32]>) -> Option<Status> {
    if spki.is_some_and(|spki| pins.knows(spki)) {
        return None;
    }
    let Some(id) = spki.and_then(|spki| pins.removed(spki)) else {
        return Some(Status::permission_denied(
            "the calling key belongs to no member",
        ));
    };
    let mut status = Status::permission_denied(format!(
        "node {id} was removed from this cluster; it may join again under a new id"
    ));
    status.metadata_mut().insert(REMOVED, id.into());
    Some(status)
}

fn connection_of<T>(request: &Request<T>) -> Result<&PeerConnection, Status> {
    let connection = request.extensions().get::<PeerConnection>();
    connection.ok_or_else(|| Status::unauthenticated("not a peer connection"))
}

pub(super) fn fatal(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("consensus has stopped: {error}"))
}

/// Runs blocking work on its own thread.
pub(super) async fn beside<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    runtime::blocking(name, work)
        .map_err(|e| Status::unavailable(format!("no thread for the snapshot: {e}")))?
        .await
        .map_err(|_| Status::internal("a snapshot thread panicked"))
}

/// Receives the snapshot that the message `first` announces, and checks it. `failed` makes an error
/// of an error of this node's disk.
pub(super) async fn receive(
    (snapshots, name): (&Snapshots, &str),
    disk: &Disk,
    first: &wire::SnapshotChunk,
    mut chunks: impl Stream<Item = Result<wire::SnapshotChunk, Status>> + Unpin,
    failed: impl Fn(std::io::Error) -> Status + Clone + Send + 'static,
) -> Result<Snapshot, Status> {
    let total = first.total_bytes;
    if total > SNAPSHOT_BYTES_MAX {
        return Err(Status::resource_exhausted(
            "the announced snapshot is larger than 64 GiB",
        ));
    }
    let (file, mut out) = snapshots.begin(name).map_err(&failed)?;
    let mut received = 0u64;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?.chunk;
        received += chunk.len() as u64;
        if received > total {
            return Err(Status::invalid_argument(
                "more snapshot bytes than announced",
            ));
        }
        // The sender tries again. A failed write would end this process.
        if !disk.gate().has_room() {
            return Err(Status::unavailable(
                "the disk has too little free space for the snapshot",
            ));
        }
        out = beside("snapshot-receive", move || {
            out.write_all(&chunk).map(|()| out)
        })
        .await?
        .map_err(&failed)?;
    }
    if received != total {
        return Err(Status::data_loss("fewer snapshot bytes than announced"));
    }
    let checked = beside("snapshot-check", move || {
        out.sync_all().map_err(failed)?;
        super::status::snapshot_of(file).map_err(|e| Status::data_loss(e.to_string()))
    });
    let Snapshot { meta, snapshot } = checked.await??;
    let leaders = first.leaders.iter().map(convert::log_id_from).collect();
    let snapshot = snapshot.with_history(History::new(leaders, meta.last_log_id));
    Ok(Snapshot { meta, snapshot })
}

fn bad(error: convert::WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Answers the calls on one stream with the methods of the peer port.
struct StreamCallee {
    server: Arc<PeerServer>,
    connection: PeerConnection,
    /// The member with the key of the connection.
    caller: Option<u64>,
}

impl Drop for StreamCallee {
    fn drop(&mut self) {
        if let Some(caller) = self.caller {
            self.server.stream_closed(caller);
        }
    }
}

impl Callee for StreamCallee {
    fn refusal(&self) -> Option<Status> {
        let key = self.connection.remote_spki_sha256();
        refusal(&self.server.pins, Some(key))
    }

    fn answer(&self, call: Call) -> BoxFuture<'static, Result<Answer, Status>> {
        fn on<T>(connection: PeerConnection, message: T) -> Request<T> {
            let mut request = Request::new(message);
            request.extensions_mut().insert(connection);
            request
        }
        let (server, from) = (Arc::clone(&self.server), self.connection);
        Box::pin(async move {
            let answer = match call {
                Call::Append(m) => server.append(on(from, m)).await?.map(Answer::Append),
                Call::Forward(m) => server.forward(on(from, m)).await?.map(Answer::Forward),
                Call::ReadIndex(m) => server.read_index(on(from, m)).await?.map(Answer::ReadIndex),
                Call::NodeStatus(m) => {
                    let status = server.node_status(on(from, m)).await?;
                    status.map(Answer::NodeStatus)
                }
                Call::Cancel(_) => return Err(Status::internal("a cancellation is no call")),
            };
            Ok(answer.into_inner())
        })
    }
}

#[grpc_service]
impl Streams for PeerServer {
    type ExchangeStream = BoxStream<'static, Result<wire::ExchangeResponse, Status>>;

    async fn exchange(
        &self,
        request: Request<Streaming<wire::ExchangeRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let connection = *connection_of(&request)?;
        let callee = StreamCallee {
            server: Arc::new(self.clone()),
            connection,
            caller: self.pins.member_with(connection.remote_spki_sha256()),
        };
        let leaving = request.extensions().get::<Leaving>().cloned();
        let leaving = Box::pin(async move { leaving.unwrap_or_default().told().await });
        let requests = request.into_inner().boxed();
        Ok(Response::new(exchange::answers(callee, requests, leaving)))
    }
}

#[grpc_service]
impl RaftService for PeerServer {
    type CatchUpStream = StateChunks;

    async fn append(
        &self,
        request: Request<wire::AppendRequest>,
    ) -> Result<Response<wire::AppendResponse>, Status> {
        self.check(&request, request.get_ref().target.as_ref())?;
        let rollback = &self.consensus.inner.network.rollback;
        rollback.learn_from_leader(&request.get_ref().others)?;
        let rpc = convert::append_request_from(request.get_ref()).map_err(bad)?;
        let arrived = Instant::now();
        let target = request.get_ref().target.as_ref();
        self.consensus.check_append(&rpc, target).await?;
        self.consensus.check_level_of_log(&rpc.entries)?;
        let answer = self
            .consensus
            .inner
            .raft
            .append_entries(rpc)
            .await
            .map_err(fatal)?;
        rollback.may_take_part()?;
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.consensus.heard_leader(arrived);
        }
        Ok(Response::new(convert::append_response(&answer)))
    }

    async fn vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        let rpc = self.candidate(&request)?;
        let is_transfer = rpc.leadership_transfer_from.is_some();
        let answer = if !is_transfer && self.consensus.has_renewed_lease(rpc.vote.leader_id.node_id)
        {
            VoteResponse::<Types>::new(self.consensus.stored_vote(), None, false)
        } else {
            self.consensus.inner.raft.vote(rpc).await.map_err(fatal)?
        };
        self.consensus.inner.network.rollback.may_take_part()?;
        Ok(Response::new(convert::vote_response(&answer)))
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteResponse>, Status> {
        let rpc = self.candidate(&request)?;
        let (stored, candidate) = (self.consensus.stored_vote(), rpc.vote.leader_id.node_id);
        let mut answer = self
            .consensus
            .inner
            .raft
            .pre_vote(rpc)
            .await
            .map_err(fatal)?;
        // The request arrived while a vote was being stored. That election is not over, only slow.
        answer.vote_granted &= answer.vote.leader_id == stored.leader_id;
        answer.vote_granted &= !self.consensus.has_renewed_lease(candidate);
        Ok(Response::new(convert::vote_response(&answer)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotResponse>, Status> {
        let connection = *connection_of(&request)?;
        let mut chunks = request.into_inner();
        let first = chunks
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("empty snapshot stream"))?;
        self.check_target(&connection, first.target.as_ref())?;
        let vote = convert::vote_from(first.vote.as_ref()).map_err(bad)?;
        // The process ends after a failed write: the disk may have lost data.
        let rollback = self.consensus.inner.network.rollback.clone();
        let storage = move |e: std::io::Error| {
            rollback.end(format!("a snapshot from a peer cannot be stored: {e}"));
            Status::unavailable(format!("cannot store the snapshot: {e}"))
        };
        let number = self.received.fetch_add(1, Ordering::Relaxed);
        let inner = &self.consensus.inner;
        let name = format!("receive-{number}");
        let snapshot = receive(
            (&inner.snapshots, &name),
            &inner.disk,
            &first,
            chunks,
            storage,
        )
        .await?;
        self.consensus
            .check_snapshot(&vote, first.target.as_ref(), &snapshot)
            .await?;
        self.consensus
            .check_level_of_snapshot(&snapshot.snapshot)
            .await?;
        let received = first.total_bytes;
        let answer = self
            .consensus
            .inner
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(fatal)?;
        tracing::info!(
            bytes = received,
            log_index = self.consensus.registry().applied_index(),
            "snapshot installed"
        );
        Ok(Response::new(wire::SnapshotResponse {
            vote: Some(convert::vote(&answer.vote)),
        }))
    }

    async fn catch_up(
        &self,
        request: Request<wire::CatchUpRequest>,
    ) -> Result<Response<StateChunks>, Status> {
        let target = request.get_ref().target.as_ref();
        let from = self.identify(connection_of(&request)?, target)?;
        if let Some(target) = target {
            self.consensus.inner.network.rollback.check_own(target)?;
        }
        let (voters, _) = self.consensus.voters_and_learners();
        if let Some(why) = self.absences.too_many_outdated(&voters) {
            return Err(Status::failed_precondition(why));
        }
        let permit = Arc::clone(&self.copies).try_acquire_owned().map_err(|_| {
            Status::unavailable("another node is receiving the state of this one; try again")
        })?;
        let chunks = self.consensus.state_for(from).await?;
        // Held until the stream ends: the copy needs disk space until then.
        let chunks = chunks.map(move |chunk| {
            let _held = &permit;
            chunk
        });
        Ok(Response::new(chunks.boxed()))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderResponse>, Status> {
        self.check(&request, request.get_ref().target.as_ref())?;
        let rpc =
            convert::transfer_request_from(self.consensus.me(), request.get_ref()).map_err(bad)?;
        let answer = self
            .consensus
            .inner
            .raft
            .handle_transfer_leader(rpc)
            .await
            .map_err(fatal)?;
        self.consensus.expect_election();
        let refusal = answer.err().map(|e| e.to_string()).unwrap_or_default();
        Ok(Response::new(wire::TransferLeaderResponse { refusal }))
    }
}

#[grpc_service]
impl Control for PeerServer {
    async fn forward(
        &self,
        request: Request<wire::ForwardRequest>,
    ) -> Result<Response<wire::ForwardResponse>, Status> {
        let from = self.check(&request, request.get_ref().target.as_ref())?;
        let proposals = request.into_inner().proposals;
        if proposals.len() > FORWARD_MAX {
            return Err(Status::resource_exhausted(format!(
                "more than {FORWARD_MAX} proposals in one batch"
            )));
        }
        Ok(Response::new(
            self.consensus.write_forwarded(from, proposals).await,
        ))
    }

    async fn read_index(
        &self,
        request: Request<wire::ReadIndexRequest>,
    ) -> Result<Response<wire::ReadIndexResponse>, Status> {
        self.check(&request, request.get_ref().target.as_ref())?;
        let mode = if request.get_ref().with_heartbeat {
            ReadIndexMode::WithHeartbeat
        } else {
            ReadIndexMode::Prompt
        };
        let index = self
            .consensus
            .read_index_here(mode)
            .await
            .map_err(|e| Status::unavailable(e.to_string()))?;
        let read_log_id = wire::LogId {
            index,
            ..wire::LogId::default()
        };
        Ok(Response::new(wire::ReadIndexResponse {
            read_log_id: Some(read_log_id),
            time_ms: self.consensus.clock().now_unix_ms(),
        }))
    }

    async fn node_status(
        &self,
        request: Request<wire::NodeStatusRequest>,
    ) -> Result<Response<wire::NodeStatusResponse>, Status> {
        let target = request.get_ref().target.as_ref();
        let from = self.check(&request, target)?;
        let standing = target.and_then(|target| target.standing.as_ref());
        let boot = standing.map_or(0, |standing| standing.boot);
        self.consensus.note_contact(from);
        self.pins
            .note_address(from, boot, &request.get_ref().peer_address);
        let with_conditions = request.get_ref().with_conditions;
        let conditions = with_conditions.then(|| self.status.conditions()).flatten();
        let regions = &self.consensus.inner.regions;
        Ok(Response::new(wire::NodeStatusResponse {
            has_conditions: conditions.is_some(),
            conditions: conditions.unwrap_or_default(),
            addresses: self.pins.addresses(),
            contacts: self.consensus.contacts(),
            region: regions.own.clone().unwrap_or_default(),
            leader_region: regions.of_leader.clone().unwrap_or_default(),
            disk_stalled: self.consensus.disk().is_stalled(),
            write_ms: u64::try_from(self.consensus.inner.writes.expected().as_millis())
                .unwrap_or(u64::MAX),
            unreachable: self.consensus.inner.network.health.unreachable(),
            has_no_quorum: self.consensus.inner.quorum_loss.is_known(),
            agreed_unix_ms: self.consensus.agreed_now_ms(),
            ..self.status.node_status()
        }))
    }

    async fn hand_over(
        &self,
        request: Request<wire::HandOverRequest>,
    ) -> Result<Response<wire::HandOverResponse>, Status> {
        self.check(&request, request.get_ref().target.as_ref())?;
        let to = Some(request.get_ref().to).filter(|id| *id != 0);
        self.consensus.hand_over(to).await?;
        let leader = self.consensus.leadership().leader.unwrap_or(0);
        Ok(Response::new(wire::HandOverResponse { leader }))
    }

    async fn report_absence(
        &self,
        request: Request<wire::ReportAbsenceRequest>,
    ) -> Result<Response<wire::ReportAbsenceResponse>, Status> {
        let report = request.get_ref();
        let from = self.identify(connection_of(&request)?, report.target.as_ref())?;
        let (voters, _) = self.consensus.voters_and_learners();
        self.absences.note(from, report, &voters);
        Ok(Response::new(wire::ReportAbsenceResponse {}))
    }
}
