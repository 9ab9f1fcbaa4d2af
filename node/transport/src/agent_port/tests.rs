//! The agent port over real sockets.

#[path = "age_tests.rs"]
mod ages;
#[path = "limit_tests.rs"]
mod limits;
#[path = "overflow_tests.rs"]
mod overflow;
#[path = "proxy_tests.rs"]
mod proxies;

use std::time::Duration;

use chancery_base::environment::SystemClock;
use chancery_identity::id::TrustDomain;
use chancery_tls::provider;
use hyper_util::rt::TokioIo;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use super::*;
use crate::testing::{Echo, Held, TestCa, TestLeaf, called, echoed};
use crate::tls::ServerIdentity;

const SERVER: &str = "spiffe://example.org/spire/server";
const AGENT: &str = "spiffe://example.org/spire/agent/x";
const TIME_LIMIT: Duration = Duration::from_secs(20);

fn trust_domain() -> TrustDomain {
    TrustDomain::parse("example.org").unwrap()
}

fn limits() -> Limits {
    Limits {
        age_max: None,
        ..Limits::of_peers()
    }
}

struct Server {
    address: SocketAddr,
    tls: Arc<TlsState>,
    shutdown: CancellationToken,
    task: JoinHandle<Result<(), ListenError>>,
}

impl Server {
    /// A server with an SVID. Its port is open.
    async fn start<S: GrpcService>(ca: &TestCa, limits: Limits, service: S) -> Self {
        let foreign = "spiffe://other.test/admin".parse().unwrap();
        let tls = TlsState::new(trust_domain(), [foreign]);
        tls.set_roots(&trust_domain(), vec![ca.root()]);
        tls.set_identity(Some(identity(&ca.leaf(SERVER, 1))));
        let server = Self::start_with(tls, limits, service);
        server.until(true).await;
        server
    }

    fn start_with<S: GrpcService>(tls: Arc<TlsState>, limits: Limits, service: S) -> Self {
        Self::start_behind(Vec::new(), tls, limits, service)
    }

    /// Behind proxies of these ranges.
    fn start_behind<S: GrpcService>(
        proxies: Vec<Cidr>,
        tls: Arc<TlsState>,
        limits: Limits,
        service: S,
    ) -> Self {
        let port = TcpPort::bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = port.local_addr();
        let shutdown = CancellationToken::new();
        let task = tokio::spawn(serve_agents(
            port,
            proxies,
            tls.clone(),
            Arc::new(SystemClock),
            limits,
            service,
            shutdown.clone(),
        ));
        Self {
            address,
            tls,
            shutdown,
            task,
        }
    }

    /// Waits until the port is open, or closed.
    async fn until(&self, open: bool) {
        let wait = async {
            while TcpStream::connect(self.address).await.is_ok() != open {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIME_LIMIT, wait)
            .await
            .expect("the port opens or closes in time");
    }
}

fn identity(leaf: &TestLeaf) -> ServerIdentity {
    ServerIdentity::new(vec![leaf.certificate.clone()], &leaf.key).unwrap()
}

/// Accepts any server certificate.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

fn client(
    leaf: Option<&TestLeaf>,
    versions: &[&'static rustls::SupportedProtocolVersion],
) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer));
    let mut config = match leaf {
        Some(leaf) => builder
            .with_client_auth_cert(vec![leaf.certificate.clone()], leaf.key.clone_key())
            .unwrap(),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    config
}

type ClientStream = tokio_rustls::client::TlsStream<TcpStream>;

async fn handshake(
    address: SocketAddr,
    config: Arc<ClientConfig>,
) -> std::io::Result<ClientStream> {
    let stream = TcpStream::connect(address).await?;
    let name = ServerName::try_from("ignored.example").unwrap();
    TlsConnector::from(config).connect(name, stream).await
}

fn channel(address: SocketAddr, leaf: Option<&TestLeaf>) -> Channel {
    let config = Arc::new(client(leaf, rustls::DEFAULT_VERSIONS));
    Endpoint::from_static("http://server").connect_with_connector_lazy(tower::service_fn(
        move |_| {
            let config = config.clone();
            async move { handshake(address, config).await.map(TokioIo::new) }
        },
    ))
}

#[tokio::test]
async fn serve_agents_caller_has_the_clients_identity() {
    let ca = TestCa::new("example.org");
    let server = Server::start(&ca, limits(), Echo).await;
    assert_eq!(
        echoed(channel(server.address, None)).await.unwrap(),
        "anonymous"
    );
    let agent = ca.leaf(AGENT, 18_446_744_073_709_551_615);
    let said = echoed(channel(server.address, Some(&agent))).await.unwrap();
    // 2080-01-01T00:00:00Z.
    assert_eq!(
        said,
        format!("certificate {AGENT} 18446744073709551615 3471292800")
    );
    server.shutdown.cancel();
    server.task.await.unwrap().unwrap();
}

#[tokio::test]
async fn serve_agents_invalid_client_certificate_is_refused() {
    let ca = TestCa::new("example.org");
    let server = Server::start(&ca, limits(), Echo).await;
    let stranger = TestCa::new("example.org");
    let other = TestCa::new("other.test");
    server.tls.set_roots(
        &TrustDomain::parse("other.test").unwrap(),
        vec![other.root()],
    );
    for (what, leaf) in [
        ("another authority", stranger.leaf(AGENT, 7)),
        ("expired", ca.leaf_until(AGENT, 7, 2022)),
        ("no SPIFFE ID", ca.leaf("https://example.org/x", 7)),
        (
            "another trust domain by our authority",
            ca.leaf("spiffe://other.test/admin", 7),
        ),
        (
            "our trust domain by another's authority",
            other.leaf(AGENT, 7),
        ),
        (
            "another trust domain, no administrator",
            other.leaf("spiffe://other.test/x", 7),
        ),
    ] {
        let refused = echoed(channel(server.address, Some(&leaf))).await;
        assert!(refused.is_err(), "{what}: {refused:?}");
    }
    let admin = other.leaf("spiffe://other.test/admin", 7);
    assert!(echoed(channel(server.address, Some(&admin))).await.is_ok());
    server
        .tls
        .remove_roots(&TrustDomain::parse("other.test").unwrap());
    assert!(echoed(channel(server.address, Some(&admin))).await.is_err());
}

#[tokio::test]
async fn serve_agents_client_resumes_does_full_handshake() {
    let ca = TestCa::new("example.org");
    let server = Server::start(&ca, limits(), Echo).await;
    let agent = ca.leaf(AGENT, 7);
    for version in [&rustls::version::TLS13, &rustls::version::TLS12] {
        // One configuration has one session cache.
        let config = Arc::new(client(Some(&agent), &[version]));
        for attempt in 0..3 {
            let mut stream = handshake(server.address, config.clone()).await.unwrap();
            // A session ticket would arrive before the response to the preface.
            stream
                .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
                .await
                .unwrap();
            let mut some = [0; 9];
            stream.read_exact(&mut some).await.unwrap();
            let (_, session) = stream.get_ref();
            assert_eq!(
                session.handshake_kind(),
                Some(rustls::HandshakeKind::Full),
                "attempt {attempt}"
            );
            assert_eq!(session.protocol_version(), Some(version.version));
        }
    }
}

#[tokio::test]
async fn serve_agents_client_without_http2_is_refused() {
    let ca = TestCa::new("example.org");
    let server = Server::start(&ca, limits(), Echo).await;
    for alpn in [vec![], vec![b"http/1.1".to_vec()]] {
        let mut config = client(None, rustls::DEFAULT_VERSIONS);
        config.alpn_protocols = alpn;
        let Ok(mut stream) = handshake(server.address, Arc::new(config)).await else {
            continue;
        };
        let mut rest = Vec::new();
        let closed = tokio::time::timeout(TIME_LIMIT, stream.read_to_end(&mut rest)).await;
        assert!(closed.is_ok(), "the connection stays open");
        assert!(rest.is_empty(), "{rest:?}");
    }
}

#[tokio::test]
async fn serve_agents_port_is_open_only_with_an_svid() {
    let ca = TestCa::new("example.org");
    let server = Server::start_with(TlsState::new(trust_domain(), []), limits(), Echo);
    assert!(TcpStream::connect(server.address).await.is_err());
    let config = Arc::new(client(None, rustls::DEFAULT_VERSIONS));
    for serial in [1, 2] {
        let leaf = ca.leaf(SERVER, serial);
        server.tls.set_identity(Some(identity(&leaf)));
        server.until(true).await;
        let stream = handshake(server.address, config.clone()).await.unwrap();
        let shown = stream.get_ref().1.peer_certificates().unwrap()[0].clone();
        assert_eq!(shown, leaf.certificate);
    }
    server.tls.set_identity(None);
    server.until(false).await;
    server.tls.set_identity(Some(identity(&ca.leaf(SERVER, 3))));
    server.until(true).await;
    server.shutdown.cancel();
    server.task.await.unwrap().unwrap();
}

#[tokio::test]
async fn serve_agents_silent_client_is_disconnected() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        handshake_timeout: Duration::from_millis(100),
        ..limits()
    };
    let server = Server::start(&ca, limits, Echo).await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    let end = tokio::time::timeout(TIME_LIMIT, stream.read(&mut [0; 1])).await;
    assert!(matches!(end, Ok(Ok(0) | Err(_))), "{end:?}");
}

#[tokio::test]
async fn serve_agents_above_connection_limit_closes() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        connections_max: 1,
        ..limits()
    };
    let server = Server::start(&ca, limits, Echo).await;
    let first = channel(server.address, None);
    let wait = async {
        // `Server::start` connected to the port: that connection must end first.
        while echoed(first.clone()).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIME_LIMIT, wait).await.unwrap();
    assert!(echoed(channel(server.address, None)).await.is_err());
    assert!(echoed(first).await.is_ok());
}

fn never_sent(error: &tonic::transport::Error) -> bool {
    std::error::Error::source(error)
        .and_then(|source| source.downcast_ref::<hyper::Error>())
        .is_some_and(hyper::Error::is_canceled)
}

#[tokio::test]
async fn serve_agents_connection_reaches_age_loses_no_call() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        age_max: Some(Duration::from_millis(50)),
        drain: TIME_LIMIT,
        ..limits()
    };
    let held = Held::new();
    let server = Server::start(&ca, limits, held.clone()).await;
    let channel = channel(server.address, None);
    let call = tokio::spawn({
        let channel = channel.clone();
        async move { called(&channel, "/held").await }
    });
    let _ = held.started.acquire().await.unwrap();
    let first = called(&channel, "/free").await.unwrap();
    // The client moves to a new connection while the call is still held.
    let moved = async {
        loop {
            match called(&channel, "/free").await {
                Ok(from) if from != first => break,
                Ok(_) => tokio::task::yield_now().await,
                // The connection was just closed, and the request not sent: gRPC clients
                // retry then.
                Err(error) if never_sent(&error) => {}
                Err(error) => panic!("a call failed: {error:?}"),
            }
        }
    };
    tokio::time::timeout(TIME_LIMIT, moved)
        .await
        .expect("the server sends GOAWAY");
    held.release.add_permits(1);
    call.await.unwrap().expect("the call in progress succeeds");
}

#[tokio::test]
async fn serve_agents_shutdown_finishes_calls() {
    let ca = TestCa::new("example.org");
    let held = Held::new();
    let server = Server::start(&ca, limits(), held.clone()).await;
    let channel = channel(server.address, None);
    let call = tokio::spawn(async move { called(&channel, "/held").await });
    let _ = held.started.acquire().await.unwrap();
    server.shutdown.cancel();
    server.until(false).await;
    assert!(!server.task.is_finished());
    held.release.add_permits(1);
    call.await.unwrap().expect("the call in progress succeeds");
    server.task.await.unwrap().unwrap();
}

#[tokio::test]
async fn bind_address_in_use_is_an_error() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let bound = TcpPort::bind(taken.local_addr().unwrap());
    assert!(matches!(bound, Err(ListenError::Bind { .. })), "{bound:?}");
}
