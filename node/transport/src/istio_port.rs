//! The port of Istio's proxies: TLS without client certificates, HTTP/2 only.

use std::net::SocketAddr;
use std::sync::Arc;

use chancery_base::environment::Clock;
use chancery_tls::TlsClock;
use rustls::{ServerConfig, version};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::accept::{self, ListenError, PortHandler, Refusal, TcpPort};
use super::descriptors::Rank;
use super::http2::GrpcService;
use super::limits::Limits;
use super::tls::{ALPN_HTTP2, TlsState, forbid_resumption};

/// Serves proxies on `port` until `shutdown`, and returns when their calls have ended. The port is open only while
/// `tls` has an identity. Requests have the client's [`SocketAddr`] in their extensions, and the service must
/// authenticate each one.
///
/// # Errors
/// [`ListenError`].
pub async fn serve_istio<S: GrpcService>(
    port: TcpPort,
    tls: Arc<TlsState>,
    clock: Arc<dyn Clock>,
    limits: Limits,
    service: S,
    shutdown: CancellationToken,
) -> Result<(), ListenError> {
    let clock = Arc::new(TlsClock::new(clock));
    let mut config = ServerConfig::builder_with_details(chancery_tls::provider(), clock)
        .with_protocol_versions(&[&version::TLS13, &version::TLS12])
        .map_err(ListenError::Tls)?
        .with_no_client_auth()
        .with_cert_resolver(tls.certificate());
    config.alpn_protocols = vec![ALPN_HTTP2.to_vec()];
    forbid_resumption(&mut config);
    let acceptor = TlsAcceptor::from(Arc::new(config));
    accept::run(port, IstioPort { acceptor, tls }, limits, service, shutdown).await
}

struct IstioPort {
    acceptor: TlsAcceptor,
    tls: Arc<TlsState>,
}

impl PortHandler for IstioPort {
    type Io = TlsStream<TcpStream>;
    type Extension = SocketAddr;
    const NAME: &'static str = "istio";
    const RANK: Rank = Rank::Anybody;

    async fn until_open(&self) {
        self.tls.until_identity(true).await;
    }

    async fn until_closed(&self) {
        self.tls.until_identity(false).await;
    }

    fn is_anonymous(&self, _: &SocketAddr) -> bool {
        true
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> Result<(Self::Io, SocketAddr), Refusal> {
        let accepted = chancery_tls::accept(Self::NAME, &self.acceptor, stream).await;
        Ok((accepted.map_err(Refusal::Handshake)?, from))
    }
}
