//! Calls to peers.
//!
//! [`PeerTransport`] has two implementations: [`GrpcPeers`], and the network of the simulation.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::agents_client::AgentsClient;
use chancery_api::chancery::peer::v1::control_client::ControlClient;
use chancery_api::chancery::peer::v1::custody_client::CustodyClient;
use chancery_api::chancery::peer::v1::raft_client::RaftClient;
use chancery_api::chancery::peer::v1::streams_client::StreamsClient;
use chancery_base::errors::chain;
use chancery_transport::{ConnectError, PeerTls, PinPolicy};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use tonic::transport::Channel;

use super::catch_up::StateChunks;
use super::exchange::{Exchange, Slot};
use super::peer_keys::{AddressAndPin, PeerKeys};
use super::rollback::refuses_as_rolled_back;

/// Largest message between peers. Log entries are read in pieces of 1 MiB, but a single one may
/// hold a request of 4 MiB.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Log entries or proposals of more bytes than this use the connection for bulk data.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Metadata key of a refusal: the caller was removed from the cluster.
pub(super) const REMOVED: &str = "chancery-removed";

/// A call to a peer failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerError {
    /// There is no member with this id.
    #[error("node {0} is not a member")]
    Unknown(u64),
    /// The connection broke, or there was no answer in time. The peer may have received the call.
    #[error("node {node} is unreachable: {why}")]
    Unreachable {
        /// The called node.
        node: u64,
        /// The reason.
        why: String,
    },
    /// There is no connection: the peer has not received the call.
    #[error("node {node} cannot be reached: {why}")]
    NotConnected {
        /// The called node.
        node: u64,
        /// The reason.
        why: String,
    },
    /// The peer has seen more of this node than its disk has now.
    #[error("node {node} refuses this node: its data directory seems to be an older copy")]
    RolledBack {
        /// The called node.
        node: u64,
        /// What it has seen.
        seen: wire::Standing,
    },
    /// This node was removed from the cluster.
    #[error("node {node} says: {why}")]
    Removed {
        /// The called node.
        node: u64,
        /// Its message.
        why: String,
    },
    /// The peer refused the call.
    #[error("node {node} refused: {why}")]
    Refused {
        /// The called node.
        node: u64,
        /// Its message.
        why: String,
    },
}

/// Calls to peers. Every call ends within `timeout`.
#[async_trait]
pub trait PeerTransport: Send + Sync + 'static {
    /// Prepares for the frequent calls to a peer that has just answered. Call it regularly, on the
    /// runtime of consensus.
    fn keep_open(&self, to: u64);
    /// Raft: send the commit index, in a request without log entries. It gets no answer and may be
    /// lost.
    async fn announce_commit(&self, to: u64, m: wire::AppendRequest, timeout: Duration);
    /// Raft: append log entries, or a heartbeat.
    async fn append(
        &self,
        to: u64,
        m: wire::AppendRequest,
        timeout: Duration,
    ) -> Result<wire::AppendResponse, PeerError>;
    /// Whether the peer's host refuses a new connection: nothing listens on the port.
    async fn refuses_connection(&self, to: u64, timeout: Duration) -> bool;
    /// Raft: request a vote.
    async fn vote(
        &self,
        to: u64,
        m: wire::VoteRequest,
        timeout: Duration,
    ) -> Result<wire::VoteResponse, PeerError>;
    /// Raft: request a pre-vote.
    async fn pre_vote(
        &self,
        to: u64,
        m: wire::VoteRequest,
        timeout: Duration,
    ) -> Result<wire::VoteResponse, PeerError>;
    /// Raft: send a snapshot.
    async fn install_snapshot(
        &self,
        to: u64,
        chunks: BoxStream<'static, wire::SnapshotChunk>,
        timeout: Duration,
    ) -> Result<wire::SnapshotResponse, PeerError>;
    /// Raft: request that the peer becomes leader.
    async fn transfer_leader(
        &self,
        to: u64,
        m: wire::TransferLeaderRequest,
        timeout: Duration,
    ) -> Result<wire::TransferLeaderResponse, PeerError>;
    /// Request the whole state, for a node whose disk is an older copy. `timeout` ends when the
    /// first part arrives.
    async fn catch_up(
        &self,
        to: u64,
        m: wire::CatchUpRequest,
        timeout: Duration,
    ) -> Result<StateChunks, PeerError>;
    /// Forward proposals to the leader.
    async fn forward(
        &self,
        to: u64,
        m: wire::ForwardRequest,
        timeout: Duration,
    ) -> Result<wire::ForwardResponse, PeerError>;
    /// Request a read index from the leader.
    async fn read_index(
        &self,
        to: u64,
        m: wire::ReadIndexRequest,
        timeout: Duration,
    ) -> Result<wire::ReadIndexResponse, PeerError>;
    /// Request a member's status.
    async fn node_status(
        &self,
        to: u64,
        m: wire::NodeStatusRequest,
        timeout: Duration,
    ) -> Result<wire::NodeStatusResponse, PeerError>;
    /// Request that the leader hands leadership over.
    async fn hand_over(
        &self,
        to: u64,
        m: wire::HandOverRequest,
        timeout: Duration,
    ) -> Result<wire::HandOverResponse, PeerError>;
    /// Report why this node does not take part in Raft.
    async fn report_absence(
        &self,
        to: u64,
        m: wire::ReportAbsenceRequest,
        timeout: Duration,
    ) -> Result<wire::ReportAbsenceResponse, PeerError>;
    /// Request a certificate for an intermediate from a member with the token.
    async fn certify(
        &self,
        to: u64,
        m: wire::CertifyRequest,
        timeout: Duration,
    ) -> Result<wire::CertifyResponse, PeerError>;
    /// Ask whether the agents that watch the member have certain entries.
    async fn reach(
        &self,
        to: u64,
        m: wire::ReachRequest,
        timeout: Duration,
    ) -> Result<wire::ReachResponse, PeerError>;
    /// Ask which agents may hold SVIDs of some authorities.
    async fn holders(
        &self,
        to: u64,
        m: wire::HoldersRequest,
        timeout: Duration,
    ) -> Result<wire::HoldersResponse, PeerError>;
}

/// Each purpose has its own connection, so that bulk data does not delay heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Raft,
    Bulk,
    Control,
    Reports,
}

impl Purpose {
    /// This purpose, unless `payload` is bulk data.
    fn or_bulk(self, payload: &[Vec<u8>]) -> Self {
        let bytes: usize = payload.iter().map(Vec::len).sum();
        if bytes > SMALL_BYTES_MAX {
            Self::Bulk
        } else {
            self
        }
    }
}

/// gRPC connections to peers, over TLS 1.3 with known keys.
pub struct GrpcPeers {
    tls: PeerTls,
    pins: PeerKeys,
    channels: Mutex<BTreeMap<(u64, Purpose), Connection>>,
}

struct Connection {
    to: AddressAndPin,
    channel: Channel,
    exchange: Exchange,
}

impl GrpcPeers {
    /// Connections to the members in `pins`.
    pub fn new(tls: PeerTls, pins: PeerKeys) -> Self {
        Self {
            tls,
            pins,
            channels: Mutex::new(BTreeMap::new()),
        }
    }

    fn channels(&self) -> MutexGuard<'_, BTreeMap<(u64, Purpose), Connection>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a part of the connection to the present address and key of a member.
    fn connection<T>(
        &self,
        node: u64,
        purpose: Purpose,
        part: impl FnOnce(&Connection) -> T,
    ) -> Result<T, PeerError> {
        let to = self.pins.find(node).ok_or(PeerError::Unknown(node))?;
        let mut channels = self.channels();
        if let Some(known) = channels.get(&(node, purpose))
            && known.to == to
        {
            return Ok(part(known));
        }
        let (address, pin) = &to;
        let channel = match purpose {
            Purpose::Bulk | Purpose::Reports => self.tls.bulk_channel(address, *pin),
            Purpose::Raft | Purpose::Control => self.tls.channel(address, *pin),
        };
        let connection = Connection {
            to,
            channel,
            exchange: Exchange::default(),
        };
        let part = part(&connection);
        channels.insert((node, purpose), connection);
        Ok(part)
    }

    pub(super) fn channel(&self, node: u64, purpose: Purpose) -> Result<Channel, PeerError> {
        self.connection(node, purpose, |known| known.channel.clone())
    }

    /// Room for a call on the stream to a member. Without it, the caller makes a gRPC call.
    fn slot(&self, node: u64, purpose: Purpose) -> Option<Slot> {
        let slot = self.connection(node, purpose, |known| known.exchange.reserve());
        slot.ok().flatten()
    }

    /// Closes the connections to former members.
    pub(super) fn forget_removed(&self) {
        // A copy: the lookup may wait for the state, and heartbeats must not wait with it.
        let known: Vec<_> = self.channels().keys().copied().collect();
        for key @ (node, _) in known {
            if self.pins.find(node).is_none() {
                self.channels().remove(&key);
            }
        }
    }

    fn raft(&self, node: u64, purpose: Purpose) -> Result<RaftClient<Channel>, PeerError> {
        self.channel(node, purpose).map(raft_client)
    }

    async fn call<T>(
        &self,
        node: u64,
        timeout: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, PeerError> {
        let result = match tokio::time::timeout(timeout, call).await {
            Ok(answer) => understood(node, answer),
            Err(_) => Err(PeerError::Unreachable {
                node,
                why: format!("no answer within {timeout:?}"),
            }),
        };
        result.map_err(|error| match error {
            PeerError::Unreachable { node, why } => {
                let address = self.pins.find(node).map_or_else(String::new, |(at, _)| at);
                let why = format!("{why} ({address})");
                PeerError::Unreachable { node, why }
            }
            PeerError::NotConnected { .. } => {
                // These connections would take much longer to notice that they are broken.
                for purpose in [Purpose::Bulk, Purpose::Reports] {
                    self.channels().remove(&(node, purpose));
                }
                error
            }
            other => other,
        })
    }

    fn control(&self, node: u64) -> Result<ControlClient<Channel>, PeerError> {
        self.control_for(node, Purpose::Control)
    }

    fn control_for(
        &self,
        node: u64,
        purpose: Purpose,
    ) -> Result<ControlClient<Channel>, PeerError> {
        let client = ControlClient::new(self.channel(node, purpose)?);
        Ok(client
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }
}

fn streams_client(channel: Channel) -> StreamsClient<Channel> {
    StreamsClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

fn raft_client(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// A named stream type: the compiler cannot prove that a call with the boxed stream is `Send`.
struct Chunks(BoxStream<'static, wire::SnapshotChunk>);

impl Stream for Chunks {
    type Item = wire::SnapshotChunk;

    fn poll_next(mut self: pin::Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(cx)
    }
}

/// Why no connection could be made for the call, with the address; `None` if there was one.
fn not_connected(status: &tonic::Status) -> Option<String> {
    let causes = std::iter::successors(std::error::Error::source(status), |e| e.source());
    let mut errors = causes.filter_map(|error| error.downcast_ref::<ConnectError>());
    errors.next().map(|error| chain(error))
}

/// Sorts the answer of a peer.
///
/// # Errors
/// The peer refused the call, or did not answer.
pub fn understood<T>(
    node: u64,
    answer: Result<tonic::Response<T>, tonic::Status>,
) -> Result<T, PeerError> {
    let status = match answer {
        Ok(response) => return Ok(response.into_inner()),
        Err(status) => status,
    };
    if let Some(why) = not_connected(&status) {
        return Err(PeerError::NotConnected { node, why });
    }
    let why = status.message().to_owned();
    Err(if status.code() == tonic::Code::Unavailable {
        PeerError::Unreachable { node, why }
    } else if status.metadata().contains_key(REMOVED) {
        PeerError::Removed { node, why }
    } else {
        match refuses_as_rolled_back(&status) {
            Some(seen) => PeerError::RolledBack { node, seen },
            None => PeerError::Refused { node, why },
        }
    })
}

#[async_trait]
impl PeerTransport for GrpcPeers {
    /// Followers use their connection for Raft only after the leader has failed, but opening it then
    /// would delay the election by two round trips.
    fn keep_open(&self, to: u64) {
        for purpose in [Purpose::Raft, Purpose::Control] {
            let parts = |known: &Connection| (known.channel.clone(), known.exchange.clone());
            let Ok((channel, exchange)) = self.connection(to, purpose, parts) else {
                return;
            };
            exchange.keep_open(|requests| {
                Box::pin(async move {
                    let answers = streams_client(channel).exchange(requests).await?;
                    Ok(answers.into_inner().boxed())
                })
            });
        }
    }

    async fn announce_commit(&self, to: u64, m: wire::AppendRequest, timeout: Duration) {
        match self.slot(to, Purpose::Raft) {
            Some(slot) => slot.send(m),
            // The next heartbeat meets the same error.
            None => _ = self.append(to, m, timeout).await,
        }
    }

    async fn append(
        &self,
        to: u64,
        m: wire::AppendRequest,
        timeout: Duration,
    ) -> Result<wire::AppendResponse, PeerError> {
        let purpose = Purpose::Raft.or_bulk(&m.entries);
        if let Some(slot) = self.slot(to, purpose) {
            return self.call(to, timeout, slot.call(m)).await;
        }
        let mut client = self.raft(to, purpose)?;
        self.call(to, timeout, client.append(m)).await
    }

    async fn refuses_connection(&self, to: u64, timeout: Duration) -> bool {
        let Some((address, pin)) = self.pins.find(to) else {
            return false;
        };
        let connect = self.tls.connect(&address, PinPolicy::Exactly(pin));
        matches!(
            tokio::time::timeout(timeout, connect).await,
            Ok(Err(ConnectError::Unreachable { source, .. }))
                if source.kind() == ErrorKind::ConnectionRefused
        )
    }

    async fn vote(
        &self,
        to: u64,
        m: wire::VoteRequest,
        timeout: Duration,
    ) -> Result<wire::VoteResponse, PeerError> {
        self.call(to, timeout, self.raft(to, Purpose::Raft)?.vote(m))
            .await
    }

    async fn pre_vote(
        &self,
        to: u64,
        m: wire::VoteRequest,
        timeout: Duration,
    ) -> Result<wire::VoteResponse, PeerError> {
        self.call(to, timeout, self.raft(to, Purpose::Raft)?.pre_vote(m))
            .await
    }

    async fn install_snapshot(
        &self,
        to: u64,
        chunks: BoxStream<'static, wire::SnapshotChunk>,
        timeout: Duration,
    ) -> Result<wire::SnapshotResponse, PeerError> {
        let mut client = self.raft(to, Purpose::Bulk)?;
        self.call(to, timeout, client.install_snapshot(Chunks(chunks)))
            .await
    }

    async fn transfer_leader(
        &self,
        to: u64,
        m: wire::TransferLeaderRequest,
        timeout: Duration,
    ) -> Result<wire::TransferLeaderResponse, PeerError> {
        self.call(
            to,
            timeout,
            self.raft(to, Purpose::Raft)?.transfer_leader(m),
        )
        .await
    }

    async fn catch_up(
        &self,
        to: u64,
        m: wire::CatchUpRequest,
        timeout: Duration,
    ) -> Result<StateChunks, PeerError> {
        let mut client = self.raft(to, Purpose::Bulk)?;
        let chunks = self.call(to, timeout, client.catch_up(m)).await?;
        Ok(chunks.boxed())
    }

    async fn forward(
        &self,
        to: u64,
        m: wire::ForwardRequest,
        timeout: Duration,
    ) -> Result<wire::ForwardResponse, PeerError> {
        let purpose = Purpose::Control.or_bulk(&m.proposals);
        if let Some(slot) = self.slot(to, purpose) {
            return self.call(to, timeout, slot.call(m)).await;
        }
        let mut client = self.control_for(to, purpose)?;
        self.call(to, timeout, client.forward(m)).await
    }

    async fn read_index(
        &self,
        to: u64,
        m: wire::ReadIndexRequest,
        timeout: Duration,
    ) -> Result<wire::ReadIndexResponse, PeerError> {
        if let Some(slot) = self.slot(to, Purpose::Control) {
            return self.call(to, timeout, slot.call(m)).await;
        }
        self.call(to, timeout, self.control(to)?.read_index(m))
            .await
    }

    async fn node_status(
        &self,
        to: u64,
        m: wire::NodeStatusRequest,
        timeout: Duration,
    ) -> Result<wire::NodeStatusResponse, PeerError> {
        if let Some(slot) = self.slot(to, Purpose::Control) {
            return self.call(to, timeout, slot.call(m)).await;
        }
        self.call(to, timeout, self.control(to)?.node_status(m))
            .await
    }

    async fn hand_over(
        &self,
        to: u64,
        m: wire::HandOverRequest,
        timeout: Duration,
    ) -> Result<wire::HandOverResponse, PeerError> {
        self.call(to, timeout, self.control(to)?.hand_over(m)).await
    }

    async fn report_absence(
        &self,
        to: u64,
        m: wire::ReportAbsenceRequest,
        timeout: Duration,
    ) -> Result<wire::ReportAbsenceResponse, PeerError> {
        self.call(to, timeout, self.control(to)?.report_absence(m))
            .await
    }

    async fn certify(
        &self,
        to: u64,
        m: wire::CertifyRequest,
        timeout: Duration,
    ) -> Result<wire::CertifyResponse, PeerError> {
        let mut client = CustodyClient::new(self.channel(to, Purpose::Control)?);
        self.call(to, timeout, client.certify(m)).await
    }

    async fn reach(
        &self,
        to: u64,
        m: wire::ReachRequest,
        timeout: Duration,
    ) -> Result<wire::ReachResponse, PeerError> {
        let mut client = AgentsClient::new(self.channel(to, Purpose::Control)?);
        self.call(to, timeout, client.reach(m)).await
    }

    async fn holders(
        &self,
        to: u64,
        m: wire::HoldersRequest,
        timeout: Duration,
    ) -> Result<wire::HoldersResponse, PeerError> {
        let client = AgentsClient::new(self.channel(to, Purpose::Control)?);
        let mut client = client.max_decoding_message_size(MESSAGE_BYTES_MAX);
        self.call(to, timeout, client.holders(m)).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chancery_base::environment::SystemClock;
    use chancery_raft_store::StateMachine;
    use chancery_raft_store::identity_record::Pin;
    use chancery_raft_store::snapshot::Snapshots;
    use chancery_raft_store::store::rocks::RocksStore;
    use chancery_transport::PeerKey;

    use super::*;

    #[tokio::test]
    async fn call_peer_cannot_be_reached_drops_connections_with_slow_pings() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(RocksStore::create(&dir.path().join("store")).unwrap());
        let snapshots = Snapshots::open(&dir.path().join("snapshots")).unwrap();
        let (_machine, registry): (StateMachine, _) = StateMachine::open(store, snapshots).unwrap();
        // It does not listen.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let pins = [1, 2].map(|node_id| Pin {
            node_id,
            peer_address: closed.local_addr().unwrap().to_string(),
            spki_sha256: vec![0; 32],
        });
        let tls = PeerTls::new(&PeerKey::generate().unwrap(), Arc::new(SystemClock)).unwrap();
        let peers = GrpcPeers::new(tls, PeerKeys::new(registry, &pins));
        let slow = [
            (1, Purpose::Bulk),
            (1, Purpose::Reports),
            (2, Purpose::Reports),
        ];
        for (node, purpose) in slow {
            peers.channel(node, purpose).unwrap();
        }

        let request = wire::NodeStatusRequest::default();
        let answer = peers.node_status(1, request, Duration::from_secs(30)).await;
        assert!(matches!(answer, Err(PeerError::NotConnected { .. })));
        let kept = slow.map(|key| peers.channels().contains_key(&key));
        assert_eq!(kept, [false, false, true]);

        assert!(peers.refuses_connection(1, Duration::from_secs(30)).await);
        // Like the port of a process that is suspended.
        let _silent = closed.listen(1).unwrap();
        assert!(!peers.refuses_connection(1, Duration::from_millis(50)).await);
    }
}
