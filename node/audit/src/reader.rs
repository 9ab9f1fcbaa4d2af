//! Serves pages of this node's logs, and fetches those of other members.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_api::chancery::audit::v1 as api;
use chancery_api::chancery::audit::v1::audit_peer_client::AuditPeerClient;
use chancery_api::chancery::audit::v1::audit_peer_server::AuditPeer;
use chancery_api::chancery::audit::v1::read_events_request::Start as WireStart;
use chancery_audit_log::archive::{self, Wanted};
use chancery_audit_log::read::{self, Filter, Match, Page, Position, Start};
use chancery_audit_log::{LogName, SegmentName, Timestamp, Writer, copies};
use chancery_cluster::peer_channels::PeerChannels;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_grpc_service::grpc_service;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::checkpoints::{message, of_members};
use crate::copies::Progress;
use crate::{Changes, lock};

/// Time limit of a page. A search ends its page after a second.
const PAGE_LIMIT: Duration = Duration::from_secs(8);
/// Pages that this node reads at a time.
const SCANS_MAX: usize = 4;
const FORMER_NODES_MAX: usize = 1_000;
/// Limits of a request.
const MATCHES_MAX: usize = 16;
const FIELDS_MAX: usize = 8;
/// The condition for a member has two values for each of its departments.
const VALUES_MAX: usize = 4_096;
const TEXT_BYTES_MAX: usize = 4 << 10;

/// Reads the logs of all members. Cheap to clone.
#[derive(Clone)]
pub struct Reader {
    changes: Changes,
    pub(crate) state: StateHandle,
    pub(crate) channels: PeerChannels,
    pub(crate) progress: Progress,
    /// This node has failed to write a copy of another one's log.
    pub(crate) cannot_keep_copies: Arc<AtomicBool>,
    scans: Arc<Semaphore>,
}

impl Reader {
    /// Calls the other members through `channels`.
    pub fn new(changes: Changes, state: StateHandle, channels: PeerChannels) -> Self {
        Self {
            changes,
            state,
            channels,
            progress: Progress::default(),
            cannot_keep_copies: Arc::default(),
            scans: Arc::new(Semaphore::new(SCANS_MAX)),
        }
    }

    /// The audit log of this node.
    pub fn audit(&self) -> &crate::Audit {
        self.changes.audit()
    }

    /// The members and their checkpoints, from local state: a search must work without a quorum.
    pub fn checkpoints(&self) -> api::GetCheckpointsResponse {
        let directory = self.state.local();
        let downstream = directory
            .children()
            .flat_map(|child| &child.audit_checkpoints);
        let cluster = directory.cluster();
        let ended_at = |node: u64| {
            cluster
                .past_epochs
                .iter()
                .find(|past| past.successor > node)
                .map_or(0, |past| past.ended_at_ms / 1_000)
        };
        api::GetCheckpointsResponse {
            cluster_id: cluster.id.clone(),
            former_nodes: (1..=cluster.last_node_id)
                .rev()
                .filter(|node| directory.member(*node).is_none())
                .take(FORMER_NODES_MAX)
                .map(|node| (node, ended_at(node)))
                .collect(),
            node_ids: directory.members().map(|member| member.node_id).collect(),
            checkpoints: of_members(&directory),
            downstream: downstream.map(message).collect(),
            copies: Vec::new(),
            lost: Vec::new(),
        }
    }

    /// A page of any member's log.
    ///
    /// # Errors
    /// INVALID_ARGUMENT; NOT_FOUND for an unknown member; UNAVAILABLE if it does not answer.
    pub async fn read(
        &self,
        request: api::ReadEventsRequest,
    ) -> Result<api::ReadEventsResponse, Status> {
        let (node, consensus) = (request.node_id, self.state.consensus());
        let page = async {
            if node == consensus.me() {
                return self.read_own(request).await;
            }
            let (channel, target) = self.channels.to(node)?;
            let request = api::ReadOwnEventsRequest {
                target: Some(target),
                page: Some(request),
            };
            let mut client = AuditPeerClient::new(channel);
            let answer = client.read_own_events(request).await;
            answer.map(Response::into_inner).map_err(of_peer)
        };
        in_time(page).await
    }

    /// A piece of any member's log, for an archive.
    ///
    /// # Errors
    /// As [`Reader::read`].
    pub async fn piece(&self, request: api::ReadPieceRequest) -> Result<api::Piece, Status> {
        if request.node_id == self.state.consensus().me() {
            return in_time(self.own_piece(request)).await;
        }
        let (channel, target) = self.channels.to(request.node_id)?;
        let request = api::ReadOwnPieceRequest {
            target: Some(target),
            piece: Some(request),
        };
        in_time(AuditPeerClient::new(channel).read_own_piece(request))
            .await
            .map(Response::into_inner)
            .map_err(of_peer)
    }

    async fn own_piece(&self, request: api::ReadPieceRequest) -> Result<api::Piece, Status> {
        let log = log_named(&request.log).map_err(Status::invalid_argument)?;
        let wanted = Wanted {
            from: request
                .from
                .map(position)
                .transpose()
                .map_err(Status::invalid_argument)?,
            is_extract: request.is_extract,
        };
        let copy_of = copy_of(&request.copy_of)?;
        let audit = self.audit().clone();
        let read = move |directory: &Path| match copy_of {
            Some(writer) => copies::piece(directory, &writer, log, wanted),
            None => archive::piece(directory, log, wanted).inspect(|piece| {
                if let (None, Some(copied), false) = (piece, wanted.from, wanted.is_extract) {
                    audit.inner.reveal_loss(log, copied);
                }
            }),
        };
        // Before the files are read, so that the piece has all that the digest stands for.
        let notes = self.audit().checkpoints().into_iter().map(|one| one.note);
        let checkpoints_digest = crate::fingerprint(String::from_iter(notes).as_bytes());
        let piece = self.scan(&format!("the {log} log"), read).await?;
        let end = api::Piece {
            checkpoints_digest: checkpoints_digest.into_bytes(),
            cannot_keep_copies: self.cannot_keep_copies.load(Ordering::Relaxed),
            ..api::Piece::default()
        };
        Ok(piece
            .map(|piece| api::Piece {
                at: Some(api::Position {
                    segment: piece.at.segment.to_string(),
                    index: piece.at.index,
                }),
                data: piece.data,
                checkpoint: Some(api::Checkpoint {
                    note: piece.checkpoint,
                    key: piece.key,
                }),
                size: piece.size,
                is_newest: piece.is_newest,
                ..end.clone()
            })
            .unwrap_or(end))
    }

    /// Reads the audit directory on a thread.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        what: &str,
        read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let directory = self.audit().inner.settings.directory.clone();
        let slot = Arc::clone(&self.scans).acquire_owned().await;
        tokio::task::spawn_blocking(move || (read(&directory), slot).0)
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| Status::unavailable(format!("cannot read {what}: {error}")))
    }

    async fn read_own(
        &self,
        request: api::ReadEventsRequest,
    ) -> Result<api::ReadEventsResponse, Status> {
        let copy_of = copy_of(&request.copy_of)?;
        let (log, start, filter) = parse(request).map_err(Status::invalid_argument)?;
        if let Some(writer) = copy_of {
            let read =
                move |directory: &Path| copies::page(directory, &writer, log, start, &filter);
            return self.scan("its copy", read).await.map(response);
        }
        // A change that was just acknowledged must be found.
        self.changes.written().await;
        let obstacle = self.audit().outage(log);
        let index = (log == LogName::Admin).then(|| Arc::clone(&self.audit().inner.admin_index));
        let mut page = self
            .scan(&format!("the {log} log"), move |directory| {
                read::indexed_page(directory, log, start, &filter, index.as_deref())
            })
            .await?;
        page.warnings.extend(obstacle);
        Ok(response(page))
    }
}

impl crate::Audit {
    /// A warning for readers while a log cannot be written.
    fn outage(&self, log: LogName) -> Option<String> {
        let is_failing = lock(&self.inner.outages).of(log).is_some();
        is_failing.then(|| "it cannot be written now, so recent events are missing".to_owned())
    }
}

/// The error for the client when a member fails.
fn of_peer(status: Status) -> Status {
    match std::error::Error::source(&status) {
        Some(_) => Status::unavailable("it cannot be reached"),
        None => Status::new(status.code(), status.message()),
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Status::unavailable(format!("no answer within {} s", PAGE_LIMIT.as_secs()));
    tokio::time::timeout(PAGE_LIMIT, call).await.map_err(late)?
}

/// `None` for a node's own log.
fn copy_of(text: &str) -> Result<Option<Writer>, Status> {
    let invalid = || Status::invalid_argument("copy_of must be chancery/CLUSTER/node-ID");
    match text {
        "" => Ok(None),
        text => Writer::parse(text).map(Some).ok_or_else(invalid),
    }
}

fn log_named(name: &str) -> Result<LogName, &'static str> {
    LogName::parse(name).ok_or("log must be admin, issuance, refusals or checkpoints")
}

pub(crate) fn position(
    api::Position { segment, index }: api::Position,
) -> Result<Position, &'static str> {
    let segment = SegmentName::parse(&segment)
        .filter(|_| index < 1 << 48)
        .ok_or("position is not that of an earlier page")?;
    Ok(Position { segment, index })
}

fn parse(request: api::ReadEventsRequest) -> Result<(LogName, Start, Filter), String> {
    let log = log_named(&request.log)?;
    let start = match request.start {
        None => Start::Oldest,
        Some(WireStart::Last(count)) => Start::Last(count),
        Some(WireStart::Position(at)) => Start::At(position(at)?),
    };
    let fits = |texts: &[String], most| {
        (1..=most).contains(&texts.len()) && texts.iter().all(|text| text.len() <= TEXT_BYTES_MAX)
    };
    let matches = request.matches;
    if matches.len() > MATCHES_MAX
        || !matches
            .iter()
            .all(|m| fits(&m.fields, FIELDS_MAX) && fits(&m.values, VALUES_MAX))
    {
        return Err(format!(
            "there may be {MATCHES_MAX} matches, each with 1 to {FIELDS_MAX} fields and 1 to {VALUES_MAX} values \
             of at most {TEXT_BYTES_MAX} bytes"
        ));
    }
    let matches = matches.into_iter().map(|wanted| Match {
        fields: wanted.fields,
        values: wanted.values,
        is_prefix: wanted.is_prefix,
    });
    let filter = Filter {
        since: request.since.map(Timestamp::from_micros),
        until: request.until.map(Timestamp::from_micros),
        includes_valid: request.includes_valid,
        matches: matches.collect(),
    };
    Ok((log, start, filter))
}

fn response(page: Page) -> api::ReadEventsResponse {
    let events = page.records.iter().map(|record| api::Event {
        origin: record.origin.to_string(),
        json: record.json().to_owned(),
    });
    api::ReadEventsResponse {
        events: events.collect(),
        next: page.next.map(|next| api::Position {
            segment: next.segment.to_string(),
            index: next.index,
        }),
        has_more: page.has_more,
        warnings: page.warnings,
    }
}

/// Answers the other members.
pub struct PeerService {
    peers: PeerServer,
    reader: Reader,
}

impl PeerService {
    /// Serves the members that `peers` admits.
    pub fn new(peers: PeerServer, reader: Reader) -> Self {
        Self { peers, reader }
    }
}

#[grpc_service]
impl AuditPeer for PeerService {
    async fn read_own_piece(
        &self,
        request: Request<api::ReadOwnPieceRequest>,
    ) -> Result<Response<api::Piece>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        let request = request.into_inner().piece.unwrap_or_default();
        let piece = self.reader.own_piece(request.clone()).await?;
        self.reader.progress.served(&request, &piece);
        Ok(Response::new(piece))
    }

    async fn read_own_events(
        &self,
        request: Request<api::ReadOwnEventsRequest>,
    ) -> Result<Response<api::ReadEventsResponse>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        let page = request.into_inner().page.unwrap_or_default();
        self.reader.read_own(page).await.map(Response::new)
    }
}
