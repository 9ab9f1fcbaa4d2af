//! The simulated network with the [`PeerTransport`] of each node.
//!
//! Requests and answers travel separately. Each may be delayed, lost, or blocked in one direction.
//! A request may arrive twice, and requests may overtake each other. The called node's real peer
//! server answers as one of that node's tasks, so it stops when the node is killed and waits while
//! the node is paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{BufMut, Bytes, BytesMut};
use chancery_api::chancery::peer::v1 as wire;
use chancery_api::chancery::peer::v1::control_server::Control as _;
use chancery_api::chancery::peer::v1::raft_server::Raft as _;
use chancery_cluster::catch_up::StateChunks;
use chancery_cluster::peer_keys::PeerKeys;
use chancery_cluster::peers::{PeerError, PeerTransport, understood};
use chancery_cluster::server::{PeerServer, refusal};
use chancery_transport::PeerConnection;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tonic::codec::Codec as _;
use tonic::{Request, Response, Status, Streaming};

use crate::coverage::Met;
use crate::executor::{Executor, Group};
use crate::invariants::Event;
use crate::observer::Observer;
use crate::random::Random;

/// Quality of the connections that are not cut.
#[derive(Clone, Copy, Debug)]
pub struct LinkQuality {
    /// Longest normal delay of a message, milliseconds.
    pub delay_ms: u64,
    /// Messages per thousand that take up to fifty times as long.
    pub late_permille: u64,
    /// Messages per thousand that are lost.
    pub lost_permille: u64,
    /// Requests per thousand that arrive twice.
    pub twice_permille: u64,
    /// Snapshots per thousand that are truncated.
    pub torn_permille: u64,
}

impl LinkQuality {
    /// A fast network without faults.
    pub const FAIR: Self = Self {
        delay_ms: 2,
        late_permille: 0,
        lost_permille: 0,
        twice_permille: 0,
        torn_permille: 0,
    };

    /// A network with rare faults.
    pub const ORDINARY: Self = Self {
        delay_ms: 4,
        late_permille: 5,
        lost_permille: 2,
        twice_permille: 5,
        torn_permille: 100,
    };
}

/// The network of a run. Cheap to clone.
#[derive(Clone)]
pub struct Network {
    executor: Executor,
    /// Messages under way belong to no node: they arrive even if the sender is dead.
    wire: Group,
    observer: Observer,
    state: Arc<Mutex<State>>,
}

struct State {
    endpoints: BTreeMap<u64, Endpoint>,
    /// Cut connections: sender and receiver.
    cut: BTreeSet<(u64, u64)>,
    /// Pairs of nodes between which a firewall rejects connections, in both orders.
    rejected: BTreeSet<(u64, u64)>,
    /// A node that receives answers, but no requests.
    firewalled: Option<u64>,
    quality: LinkQuality,
    random: Random,
}

/// The peer port of a node.
#[derive(Clone)]
struct Endpoint {
    group: Group,
    server: PeerServer,
    /// Keys that it accepts.
    pins: PeerKeys,
}

/// Public key of a simulated node. There is no TLS, so it need not be real.
pub fn key_of(node: u64) -> [u8; 32] {
    let [.., low] = node.to_be_bytes();
    [low; 32]
}

type Answer<T> = Arc<Mutex<Option<oneshot::Sender<Result<T, PeerError>>>>>;
/// Calls the server of the called node.
type Serve<T> = Arc<dyn Fn(PeerServer) -> Served<T> + Send + Sync>;
type Served<T> = BoxFuture<'static, Result<Response<T>, Status>>;

impl Network {
    /// A network without nodes.
    pub fn new(executor: Executor, observer: Observer, random: Random) -> Self {
        let wire = executor.group();
        Self {
            executor,
            wire,
            observer,
            state: Arc::new(Mutex::new(State {
                endpoints: BTreeMap::new(),
                cut: BTreeSet::new(),
                rejected: BTreeSet::new(),
                firewalled: None,
                quality: LinkQuality::FAIR,
                random,
            })),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the peer port of a node.
    pub fn listen(&self, node: u64, group: Group, server: PeerServer, pins: PeerKeys) {
        let endpoint = Endpoint {
            group,
            server,
            pins,
        };
        self.state().endpoints.insert(node, endpoint);
    }

    /// Closes the peer port of a node.
    pub fn silence(&self, node: u64) {
        self.state().endpoints.remove(&node);
    }

    /// Closes the connections of a node, as the kernel does when its process ends.
    pub fn close_connections(&self, node: u64) {
        let others: Vec<u64> = self.state().endpoints.keys().copied().collect();
        for other in others {
            self.close(node, other);
        }
    }

    /// Resets the connections between two nodes and refuses new ones. To each of them, it looks as if the
    /// other's process had ended.
    pub fn reject(&self, one: u64, other: u64) {
        for (from, to) in [(one, other), (other, one)] {
            self.state().rejected.insert((from, to));
            self.close(from, to);
        }
    }

    /// Lets `to` notice that the stream from `from` has ended.
    fn close(&self, from: u64, to: u64) {
        let (delay, arrives) = self.way(from, to);
        // After the messages that are under way, unless they are late.
        let delay = delay + Duration::from_millis(self.state().quality.delay_ms + 1);
        let endpoint = self.state().endpoints.get(&to).cloned();
        if let Some(Endpoint { group, server, .. }) = endpoint.filter(|_| arrives) {
            self.executor.spawn(group, async move {
                sleep(delay).await;
                server.stream_closed(from);
            });
        }
    }

    /// Cuts the connection in one direction.
    pub fn cut(&self, from: u64, to: u64) {
        self.state().cut.insert((from, to));
    }

    /// Drops the requests to a node for the rest of the run. Its own calls still work.
    pub fn firewall(&self, node: u64) {
        self.state().firewalled = Some(node);
    }

    /// Restores all connections.
    pub fn mend(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.rejected.clear();
    }

    /// Sets the quality of the connections.
    pub fn set_quality(&self, quality: LinkQuality) {
        self.state().quality = quality;
    }

    /// Delay of one message, and whether it arrives.
    fn way(&self, from: u64, to: u64) -> (Duration, bool) {
        let mut state = self.state();
        let quality = state.quality;
        let mut delay = state.random.below(quality.delay_ms + 1);
        if state.random.chance(quality.late_permille) {
            delay += state.random.below(quality.delay_ms * 50 + 1);
        }
        let lost = state.random.chance(quality.lost_permille);
        let cut = state.cut.contains(&(from, to));
        drop(state);
        if lost {
            self.observer.met(Met::MessageLost);
        }
        (Duration::from_millis(delay), !lost && !cut)
    }

    async fn call<T: Send + 'static>(
        &self,
        (from, to): (u64, u64),
        timeout: Duration,
        serve: Serve<T>,
    ) -> Result<T, PeerError> {
        let (done, wait) = oneshot::channel();
        let answer: Answer<T> = Arc::new(Mutex::new(Some(done)));
        let twice = {
            let mut state = self.state();
            let permille = state.quality.twice_permille;
            state.random.chance(permille)
        };
        if twice {
            self.observer.met(Met::MessageTwice);
            self.send((from, to), timeout, Arc::clone(&serve), Arc::clone(&answer));
        }
        self.send((from, to), timeout, serve, answer);
        let unreachable = |why: &str| PeerError::Unreachable {
            node: to,
            why: why.to_owned(),
        };
        match tokio::time::timeout(timeout, wait).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(unreachable("the connection broke")),
            Err(_) => Err(unreachable("no answer in time")),
        }
    }

    fn send<T: Send + 'static>(
        &self,
        (from, to): (u64, u64),
        timeout: Duration,
        serve: Serve<T>,
        answer: Answer<T>,
    ) {
        let network = self.clone();
        let (delay, arrives) = self.way(from, to);
        self.executor.spawn(self.wire, async move {
            sleep(delay).await;
            if !arrives || network.state().firewalled == Some(to) {
                // The caller receives nothing and runs into its time limit.
                sleep(timeout).await;
                return;
            }
            let is_rejected = network.state().rejected.contains(&(from, to));
            let endpoint = network.state().endpoints.get(&to).cloned();
            let Some(Endpoint {
                group,
                server,
                pins,
            }) = endpoint.filter(|_| !is_rejected)
            else {
                let why = "connection refused".to_owned();
                network.reply(
                    (to, from),
                    timeout,
                    answer,
                    Err(PeerError::NotConnected { node: to, why }),
                );
                return;
            };
            let (on, executor) = (network.clone(), network.executor.clone());
            executor.spawn(group, async move {
                let answered = match refusal(&pins, Some(&key_of(from))) {
                    None => serve(server).await,
                    Some(status) => Err(status),
                };
                let result = understood(to, answered);
                on.reply((to, from), timeout, answer, result);
            });
        });
    }

    fn reply<T: Send + 'static>(
        &self,
        (from, to): (u64, u64),
        timeout: Duration,
        answer: Answer<T>,
        result: Result<T, PeerError>,
    ) {
        let (delay, arrives) = self.way(from, to);
        self.executor.spawn(self.wire, async move {
            sleep(delay).await;
            if !arrives {
                sleep(timeout).await;
                return;
            }
            let waiting = answer.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(waiting) = waiting {
                // The caller may have stopped waiting.
                let _ = waiting.send(result);
            }
        });
    }
}

/// The connections of one node to its peers.
pub struct SimPeers {
    network: Network,
    me: u64,
    pins: PeerKeys,
}

impl SimPeers {
    /// The transport of node `me`.
    pub fn new(network: Network, me: u64, pins: PeerKeys) -> Self {
        Self { network, me, pins }
    }

    /// Calls a known peer.
    async fn call<T: Send + 'static>(
        &self,
        to: u64,
        timeout: Duration,
        serve: Serve<T>,
    ) -> Result<T, PeerError> {
        if self.pins.find(to).is_none() {
            return Err(PeerError::Unknown(to));
        }
        self.network.call((self.me, to), timeout, serve).await
    }

    /// Sends a single message and returns the answer.
    async fn pass<M: Clone + Send + Sync + 'static, A: Send + 'static>(
        &self,
        to: u64,
        message: M,
        timeout: Duration,
        serve: fn(PeerServer, Request<M>) -> Served<A>,
    ) -> Result<A, PeerError> {
        let from = self.me;
        let serve: Serve<A> =
            Arc::new(move |server| serve(server, Self::request(from, to, message.clone())));
        self.call(to, timeout, serve).await
    }

    /// Shows the observer a leader's request now, and the follower's answer when it is given.
    fn serve_append(&self, to: u64, m: wire::AppendRequest) -> Serve<wire::AppendResponse> {
        let (from, observer) = (self.me, self.network.observer.clone());
        observer.see(&Event::Led {
            node: from,
            request: &m,
        });
        Arc::new(move |server| {
            let (request, observer) = (m.clone(), observer.clone());
            Box::pin(async move {
                let answer = server
                    .append(Self::request(from, to, request.clone()))
                    .await?;
                observer.see(&Event::Appended {
                    node: to,
                    request: &request,
                    answer: answer.get_ref(),
                });
                Ok(answer)
            })
        })
    }

    /// Whether the network loses the end of the next snapshot.
    fn tears_snapshot(&self) -> bool {
        let is_torn = {
            let mut state = self.network.state();
            let permille = state.quality.torn_permille;
            state.random.chance(permille)
        };
        if is_torn {
            self.network.observer.met(Met::SnapshotTorn);
        }
        is_torn
    }

    fn request<M>(from: u64, to: u64, message: M) -> Request<M> {
        let mut request = Request::new(message);
        let connection = PeerConnection::for_tests(key_of(from), key_of(to), [0; 32]);
        request.extensions_mut().insert(connection);
        request
    }
}

/// The messages of a stream as an HTTP/2 body. `torn` truncates it.
fn body_of(chunks: &[wire::SnapshotChunk], torn: bool) -> Bytes {
    let mut body = BytesMut::new();
    for chunk in chunks {
        let bytes = chunk.encode_to_vec();
        body.put_u8(0);
        body.put_u32(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        body.put_slice(&bytes);
    }
    if torn {
        body.truncate(body.len() * 2 / 3);
    }
    body.freeze()
}

#[async_trait]
impl PeerTransport for SimPeers {
    /// Each message travels by itself.
    fn keep_open(&self, _: u64) {}

    async fn announce_commit(&self, to: u64, m: wire::AppendRequest, timeout: Duration) {
        if self.pins.find(to).is_some() {
            let (serve, nobody) = (self.serve_append(to, m), Answer::default());
            self.network.send((self.me, to), timeout, serve, nobody);
        }
    }

    async fn append(
        &self,
        to: u64,
        m: wire::AppendRequest,
        timeout: Duration,
    ) -> Result<wire::AppendResponse, PeerError> {
        let serve = self.serve_append(to, m);
        self.call(to, timeout, serve).await
    }

    async fn refuses_connection(&self, to: u64, timeout: Duration) -> bool {
        let connected = self.pass(to, (), timeout, |_, _| {
            Box::pin(async { Ok(Response::new(())) })
        });
        matches!(connected.await, Err(PeerError::NotConnected { .. }))
    }

    async fn vote(
        &self,
        to: u64,
        m: wire::VoteRequest,
        timeout: Duration,
    ) -> Result<wire::VoteResponse, PeerError> {
        let (from, observer) = (self.me, self.network.observer.clone());
        let serve: Serve<wire::VoteResponse> = Arc::new(move |server| {
            let (request, observer) = (m.clone(), observer.clone());
            Box::pin(async move {
                let answer = server.vote(Self::request(from, to, request)).await?;
                observer.see(&Event::Voted {
                    node: to,
                    answer: answer.get_ref(),
                });
                Ok(answer)
            })
        });
        self.call(to, timeout, serve).await
    }

    async fn pre_vote(
        &self,
        to: u64,
        m: wire::VoteRequest,
        timeout: Duration,
    ) -> Result<wire::VoteResponse, PeerError> {
        self.pass(to, m, timeout, |server, request| {
            Box::pin(async move { server.pre_vote(request).await })
        })
        .await
    }

    async fn install_snapshot(
        &self,
        to: u64,
        chunks: BoxStream<'static, wire::SnapshotChunk>,
        timeout: Duration,
    ) -> Result<wire::SnapshotResponse, PeerError> {
        let from = self.me;
        let chunks: Vec<wire::SnapshotChunk> = chunks.collect().await;
        let body = body_of(&chunks, self.tears_snapshot());
        let serve: Serve<wire::SnapshotResponse> = Arc::new(move |server| {
            let body = tonic::body::Body::new(http_body_util::Full::new(body.clone()));
            let mut codec =
                tonic_prost::ProstCodec::<wire::SnapshotResponse, wire::SnapshotChunk>::default();
            let stream = Streaming::new_request(codec.decoder(), body, None, None);
            let request = Self::request(from, to, stream);
            Box::pin(async move { server.install_snapshot(request).await })
        });
        // openraft waits ten minutes, which is longer than a run.
        let timeout = timeout.min(Duration::from_secs(5));
        self.call(to, timeout, serve).await
    }

    async fn transfer_leader(
        &self,
        to: u64,
        m: wire::TransferLeaderRequest,
        timeout: Duration,
    ) -> Result<wire::TransferLeaderResponse, PeerError> {
        self.pass(to, m, timeout, |server, request| {
            Box::pin(async move { server.transfer_leader(request).await })
        })
        .await
    }

    async fn catch_up(
        &self,
        to: u64,
        m: wire::CatchUpRequest,
        timeout: Duration,
    ) -> Result<StateChunks, PeerError> {
        let timeout = timeout.min(Duration::from_secs(5));
        let chunks = self.pass(to, m, timeout, |server, request| {
            Box::pin(async move { server.catch_up(request).await })
        });
        let mut chunks: Vec<_> = chunks.await?.collect().await;
        if self.tears_snapshot() {
            chunks.pop();
        }
        Ok(futures::stream::iter(chunks).boxed())
    }

    async fn forward(
        &self,
        to: u64,
        m: wire::ForwardRequest,
        timeout: Duration,
    ) -> Result<wire::ForwardResponse, PeerError> {
        self.pass(to, m, timeout, |server, request| {
            Box::pin(async move { server.forward(request).await })
        })
        .await
    }

    async fn read_index(
        &self,
        to: u64,
        m: wire::ReadIndexRequest,
        timeout: Duration,
    ) -> Result<wire::ReadIndexResponse, PeerError> {
        self.pass(to, m, timeout, |server, request| {
            Box::pin(async move { server.read_index(request).await })
        })
        .await
    }

    async fn node_status(
        &self,
        to: u64,
        m: wire::NodeStatusRequest,
        timeout: Duration,
    ) -> Result<wire::NodeStatusResponse, PeerError> {
        self.pass(to, m, timeout, |server, request| {
            Box::pin(async move { server.node_status(request).await })
        })
        .await
    }

    async fn hand_over(
        &self,
        to: u64,
        m: wire::HandOverRequest,
        timeout: Duration,
    ) -> Result<wire::HandOverResponse, PeerError> {
        self.pass(to, m, timeout, |server, request| {
            Box::pin(async move { server.hand_over(request).await })
        })
        .await
    }

    async fn report_absence(
        &self,
        to: u64,
        m: wire::ReportAbsenceRequest,
        timeout: Duration,
    ) -> Result<wire::ReportAbsenceResponse, PeerError> {
        self.pass(to, m, timeout, |server, request| {
            Box::pin(async move { server.report_absence(request).await })
        })
        .await
    }

    /// The nodes have no token.
    async fn certify(
        &self,
        to: u64,
        _: wire::CertifyRequest,
        _: Duration,
    ) -> Result<wire::CertifyResponse, PeerError> {
        Err(PeerError::Refused {
            node: to,
            why: "it has no token".into(),
        })
    }

    /// There are no agents.
    async fn reach(
        &self,
        _: u64,
        _: wire::ReachRequest,
        _: Duration,
    ) -> Result<wire::ReachResponse, PeerError> {
        Ok(wire::ReachResponse::default())
    }

    /// There are no agents.
    async fn holders(
        &self,
        _: u64,
        _: wire::HoldersRequest,
        _: Duration,
    ) -> Result<wire::HoldersResponse, PeerError> {
        Ok(wire::HoldersResponse::default())
    }
}
