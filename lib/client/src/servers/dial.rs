//! Connections to nodes, opened on first use.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Uri};

use super::{Address, Shared};
use crate::proxy::Proxy;

/// Time limit for a connection, TLS handshake included.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of HTTP/2 pings while a node is silent and calls are open. SPIRE's servers close a
/// connection at the fourth ping, and no call lasts longer. With the timeout, an agent leaves a node that
/// hangs within 8 s, so that changes still reach its workloads within 10 s.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The TLS configuration, and the connections that were opened with it.
pub(super) struct Connections {
    /// Also used when a connection is opened again.
    config: Arc<ArcSwap<rustls::ClientConfig>>,
    shared: Arc<Shared>,
    /// Each with the cluster that its handshakes name, as ALPN protocols.
    channels: BTreeMap<Address, (Vec<Vec<u8>>, Channel)>,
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
        let channel = self.open_or_temporary(address);
        self.channels
            .insert(address.clone(), (protocols, channel.clone()));
        channel
    }

    /// The connection to a node if there is one. Otherwise a new one, which closes when it is
    /// dropped.
    pub(super) fn open_or_temporary(&self, address: &Address) -> Channel {
        match self.channels.get(address) {
            Some((named, open)) if *named == self.shared.cluster_protocols(address) => open.clone(),
            _ => dial(address, &self.config, &self.shared),
        }
    }

    /// The next call opens a new connection.
    pub(super) fn remove(&mut self, address: &Address) {
        self.channels.remove(address);
    }

    /// Closes connections to removed nodes.
    pub(super) fn keep(&mut self, is_node: impl Fn(&Address) -> bool) {
        self.channels.retain(|address, _| is_node(address));
    }
}

fn dial(
    address: &Address,
    config: &Arc<ArcSwap<rustls::ClientConfig>>,
    shared: &Arc<Shared>,
) -> Channel {
    let (address, shared) = (address.clone(), Arc::clone(shared));
    let config = Arc::clone(config);
    let connector = tower::service_fn(move |_: Uri| {
        let (address, shared) = (address.clone(), Arc::clone(&shared));
        let mut config = config.load_full();
        let protocols = shared.cluster_protocols(&address);
        Arc::make_mut(&mut config).alpn_protocols.extend(protocols);
        async move {
            let stream = connect(&address, &shared.proxy).await?;
            stream.set_nodelay(true)?;
            let connector = tokio_rustls::TlsConnector::from(config);
            let stream = connector
                .connect(server_name(&address), stream)
                .await
                .map_err(|error| chancery_tls::report_refusal(&address.to_string(), error))
                .map_err(|error| shared.handshake_error(&address, error))?;
            Ok::<_, std::io::Error>(TokioIo::new(stream))
        }
    });
    Endpoint::from_static("http://server")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .connect_with_connector_lazy(connector)
}

async fn connect(address: &Address, proxy: &Proxy) -> std::io::Result<TcpStream> {
    match address.socket {
        Some(socket) if !proxy.is_for(&address.host, address.port) => {
            TcpStream::connect(socket).await
        }
        _ => proxy.connect(&address.host, address.port).await,
    }
}

/// The name for TLS routers (SNI); IP addresses are not sent. The certificate's SPIFFE ID identifies
/// the server, so the name is not compared with it.
fn server_name(address: &Address) -> ServerName<'static> {
    ServerName::try_from(address.host.to_string()).unwrap_or_else(|_| {
        let ip = address.socket.map(|socket| socket.ip());
        ServerName::from(ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()))
    })
}
