//! Opens connections to agent ports and admin sockets.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use chancery_client::tls::{Trust, client_config};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::{TcpSocket, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

/// Time limit for a connection, TLS handshake included. It is long, because a server accepts a
/// large fleet one by one, and callers have their own timeouts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval and timeout of HTTP/2 pings. Without them a connection to a server that hangs would never
/// close. They are longer than an agent's, because these connections measure overloaded servers.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to a server. Dropping it cancels a connection attempt, which a channel alone would
/// continue.
pub struct Dialed {
    /// The channel for calls.
    pub channel: Channel,
    _connect_guard: DropGuard,
}

/// Connects to an agent port on first use, from the address `source` if given. Each new connection
/// uses the latest configuration.
pub fn server(
    address: SocketAddr,
    source: Option<IpAddr>,
    config: Arc<ArcSwap<ClientConfig>>,
) -> Dialed {
    let cancelled = CancellationToken::new();
    let connect_guard = cancelled.clone().drop_guard();
    let connector = tower::service_fn(move |_: Uri| {
        let config = config.load_full();
        let connect = async move {
            let socket = match address {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            if let Some(source) = source {
                socket.bind(SocketAddr::new(source, 0))?;
            }
            let stream = socket.connect(address).await?;
            stream.set_nodelay(true)?;
            // The certificate's SPIFFE ID identifies the server, not its name.
            let name = ServerName::from(address.ip());
            let stream = TlsConnector::from(config).connect(name, stream).await?;
            Ok::<_, io::Error>(TokioIo::new(stream))
        };
        let cancelled = cancelled.clone();
        async move {
            let connected = cancelled.run_until_cancelled(connect).await;
            connected.unwrap_or_else(|| Err(io::ErrorKind::ConnectionAborted.into()))
        }
    });
    let channel = Endpoint::from_static("http://server")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .connect_with_connector_lazy(connector);
    Dialed {
        channel,
        _connect_guard: connect_guard,
    }
}

/// Connects to an agent port without a client certificate.
///
/// # Errors
/// The TLS configuration is invalid.
pub fn unauthenticated(
    address: SocketAddr,
    source: Option<IpAddr>,
    trust: &Trust,
) -> Result<Dialed, Status> {
    let config = client_config(Some(trust.clone()), None);
    let config = config.map_err(|e| Status::internal(e.to_string()))?;
    Ok(server(
        address,
        source,
        Arc::new(ArcSwap::from_pointee(config)),
    ))
}

/// Connects to an admin socket on first use.
pub fn admin(socket: PathBuf) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { Ok::<_, io::Error>(TokioIo::new(UnixStream::connect(socket).await?)) }
    });
    // The authority that gRPC uses for Unix sockets.
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector)
}
