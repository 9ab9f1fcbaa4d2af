//! Connections to nodes, opened on first use.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint, Uri};

use super::{Address, CALL, Shared};

/// Time limit for a connection, TLS handshake included. See [`Shared::connect_timeout`].
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit doubles after so many connections without a success.
const ATTEMPTS_PER_DOUBLING: u32 = 3;
/// A client leaves a node that has been silent for this long, so that changes still reach workloads within 10 s.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(8);
/// The interval and the timeout of HTTP/2 pings, which are sent while a node is silent and calls are open. Together
/// they are [`SILENCE_MAX`]. SPIRE's servers close a connection at the fourth ping, and no call lasts longer.
const PINGS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(3));
/// The same after [`Servers::with_late_pings`](super::Servers::with_late_pings). A call still has time for a new
/// connection within [`CALL`].
const LATE_PINGS: (Duration, Duration) = (SILENCE_MAX, Duration::from_secs(5));

/// The TLS configuration, and the connections that were opened with it.
pub(super) struct Connections {
    /// Also used when a connection is opened again.
    config: Arc<ArcSwap<rustls::ClientConfig>>,
    shared: Arc<Shared>,
    channels: BTreeMap<Address, Connection>,
}

struct Connection {
    channel: Channel,
    /// The cluster that its handshakes name, as ALPN protocols.
    protocols: Vec<Vec<u8>>,
    /// When the last call began.
    used_at: Instant,
}

impl Connections {
    pub(super) fn new(config: rustls::ClientConfig, shared: Arc<Shared>) -> Self {
        Self {
            config: Arc::new(ArcSwap::from_pointee(config)),
            shared,
            channels: BTreeMap::new(),
        }
    }

    /// Sets the configuration for new connections with the same identity. Open connections stay.
    pub(super) fn set_config(&self, config: rustls::ClientConfig) {
        self.config.store(Arc::new(config));
    }

    /// The connection to a node.
    pub(super) fn to(&mut self, address: &Address) -> Channel {
        let protocols = self.shared.cluster_protocols(address);
        let channel = self
            .open(address)
            .unwrap_or_else(|| dial(address, &self.config, &self.shared, Purpose::Calls));
        let connection = Connection {
            channel: channel.clone(),
            protocols,
            used_at: Instant::now(),
        };
        self.channels.insert(address.clone(), connection);
        channel
    }

    /// The connection to a node if there is one. Otherwise a new one, which closes when it is
    /// dropped. Use it only to measure the distance, because it may lead to a stolen server.
    pub(super) fn open_or_temporary(&self, address: &Address) -> Channel {
        self.open(address)
            .unwrap_or_else(|| dial(address, &self.config, &self.shared, Purpose::Distance))
    }

    fn open(&self, address: &Address) -> Option<Channel> {
        let open = self.channels.get(address)?;
        (open.protocols == self.shared.cluster_protocols(address)).then(|| open.channel.clone())
    }

    /// The next call opens a new connection.
    pub(super) fn remove(&mut self, address: &Address) {
        self.channels.remove(address);
    }

    /// Closes the connections without a new call within `time`, except the one to `watched`.
    pub(super) fn keep_used_within(&mut self, time: Duration, watched: &Address) {
        self.channels
            .retain(|address, open| address == watched || open.used_at.elapsed() < time);
    }

    /// Closes connections to removed nodes.
    pub(super) fn keep(&mut self, is_node: impl Fn(&Address) -> bool) {
        self.channels.retain(|address, _| is_node(address));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Calls,
    /// The wait for the other servers' answers about stolen ones would falsify it.
    Distance,
}

fn dial(
    address: &Address,
    config: &Arc<ArcSwap<rustls::ClientConfig>>,
    shared: &Arc<Shared>,
    purpose: Purpose,
) -> Channel {
    let endpoint = shared.endpoint().connect_timeout(shared.connect_timeout());
    let (address, shared) = (address.clone(), Arc::clone(shared));
    let config = Arc::clone(config);
    let connector = tower::service_fn(move |_: Uri| {
        let (address, shared) = (address.clone(), Arc::clone(&shared));
        let config = config.load_full();
        async move {
            shared.connect_attempts.fetch_add(1, Relaxed);
            let stream = connect(&address, &shared).await?;
            let stream = handshake(stream, &address, config, &shared)
                .await
                .map_err(|error| chancery_tls::report_refusal(&address.to_string(), error))
                .map_err(|error| shared.handshake_error(&address, error))?;
            if purpose == Purpose::Calls {
                shared.refuse_stolen(&address).await?;
            }
            shared.connect_attempts.store(0, Relaxed);
            Ok::<_, std::io::Error>(TokioIo::new(stream))
        }
    });
    endpoint.connect_with_connector_lazy(connector)
}

impl Shared {
    /// The time limit of the next connection. It grows while no connection succeeds. When a fleet reconnects, the
    /// servers' queues of handshakes are long. A client that gave up early would lose its place, and the servers
    /// would spend their time on connections that are already closed.
    pub(super) fn connect_timeout(&self) -> Duration {
        let doublings = self.connect_attempts.load(Relaxed) / ATTEMPTS_PER_DOUBLING;
        let factor = 2_u32.saturating_pow(doublings);
        CONNECT_TIMEOUT.saturating_mul(factor).min(CALL)
    }

    fn endpoint(&self) -> Endpoint {
        let (interval, timeout) = match self.has_late_pings.load(Relaxed) {
            true => LATE_PINGS,
            false => PINGS,
        };
        Endpoint::from_static("http://server")
            .http2_keep_alive_interval(interval)
            .keep_alive_timeout(timeout)
    }
}

/// A connection to a server that may be stolen. It reports no conditions, and closes when it is dropped.
pub(super) fn dial_unchecked(
    address: &Address,
    config: rustls::ClientConfig,
    shared: &Arc<Shared>,
) -> Channel {
    let endpoint = shared.endpoint().connect_timeout(CONNECT_TIMEOUT);
    let (address, config, shared) = (address.clone(), Arc::new(config), Arc::clone(shared));
    let connector = tower::service_fn(move |_: Uri| {
        let (address, config, shared) = (address.clone(), Arc::clone(&config), Arc::clone(&shared));
        async move {
            let stream = connect(&address, &shared).await?;
            let stream = handshake(stream, &address, config, &shared).await?;
            Ok::<_, std::io::Error>(TokioIo::new(stream))
        }
    });
    endpoint.connect_with_connector_lazy(connector)
}

async fn handshake(
    stream: TcpStream,
    address: &Address,
    mut config: Arc<rustls::ClientConfig>,
    shared: &Shared,
) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    stream.set_nodelay(true)?;
    let protocols = shared.cluster_protocols(address);
    Arc::make_mut(&mut config).alpn_protocols.extend(protocols);
    let connector = tokio_rustls::TlsConnector::from(config);
    connector.connect(server_name(address), stream).await
}

async fn connect(address: &Address, shared: &Shared) -> std::io::Result<TcpStream> {
    let proxy = &shared.proxy;
    match address.socket {
        Some(socket) if !proxy.is_for(&address.host, address.port) => match shared.source.get() {
            Some(source) => connect_from(*source, socket).await,
            None => TcpStream::connect(socket).await,
        },
        _ => proxy.connect(&address.host, address.port).await,
    }
}

async fn connect_from(source: IpAddr, to: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = match source {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.bind(SocketAddr::new(source, 0))?;
    socket.connect(to).await
}

/// The name for TLS routers (SNI); IP addresses are not sent. The certificate's SPIFFE ID identifies
/// the server, so the name is not compared with it.
fn server_name(address: &Address) -> ServerName<'static> {
    ServerName::try_from(address.host.to_string()).unwrap_or_else(|_| {
        let ip = address.socket.map(|socket| socket.ip());
        ServerName::from(ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()))
    })
}
