//! Ports and Unix sockets of the endpoints: TLS, HTTP/1.1 and HTTP/2, and limits.
//!
//! Anybody may connect, so everything has a limit: connections, also for each source, the time for
//! the handshake and for a request's head, the age of a connection, and its requests.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use chancery_base::environment::Clock;
use chancery_tls::TlsClock;
use chancery_transport::{Descriptors, Rank, Source};
use http::header::CONNECTION;
use http::{HeaderValue, Version};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::{ServerConfig, version};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::acme::ACME_TLS;
use crate::site::{Site, respond};

/// Limits of one endpoint.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// Most open connections.
    connections: usize,
    /// Most of them from one source.
    per_source: u32,
    /// Most requests of one connection.
    requests: u32,
    /// Time for the TLS handshake.
    handshake: Duration,
    /// Time for the head of a request, and again for a form.
    head: Duration,
    /// Age at which a connection is closed.
    age: Duration,
    /// Time for its requests to finish then.
    drain: Duration,
}

const LIMITS: Limits = Limits {
    connections: 512,
    per_source: 128,
    requests: 100,
    handshake: Duration::from_secs(10),
    head: Duration::from_secs(10),
    age: Duration::from_secs(60),
    drain: Duration::from_secs(5),
};
/// Most bytes of a request's head in HTTP/1.1, and of its headers in HTTP/2.
const HEAD_BYTES_MAX: u32 = 16 << 10;
/// Most concurrent requests of an HTTP/2 connection.
const STREAMS_MAX: u32 = 16;
/// Pause after a failed accept, so that the loop does not spin while file descriptors are short.
const ACCEPT_ERROR_WAIT: Duration = Duration::from_millis(100);
/// A proxy runs as another user, and the documents are public.
const SOCKET_MODE: u32 = 0o666;

/// A bound port or socket, not served yet.
#[derive(Debug)]
pub enum Port {
    /// A TCP port, with TLS.
    Tcp(TcpListener),
    /// A Unix socket behind a proxy, without TLS.
    Unix(UnixListener),
}

/// Why a socket could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum PortError {
    /// Another file has its path.
    #[error("{} exists and is not a socket; choose another path", .0.display())]
    NotASocket(PathBuf),
    /// Another server answers on it.
    #[error("another server answers on {}; stop it, or choose another path", .0.display())]
    InUse(PathBuf),
    /// A file operation failed.
    #[error("cannot bind {}", path.display())]
    Io {
        /// The socket.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

impl Port {
    /// Binds a TCP port.
    ///
    /// # Errors
    /// Those of the kernel.
    pub async fn tcp(address: SocketAddr) -> io::Result<Self> {
        TcpListener::bind(address).await.map(Self::Tcp)
    }

    /// Binds a Unix socket, and replaces one on which no server answers.
    ///
    /// # Errors
    /// [`PortError`].
    pub fn unix(path: &Path) -> Result<Self, PortError> {
        let failed = |source| PortError::Io {
            path: path.to_owned(),
            source,
        };
        match fs::symlink_metadata(path) {
            Ok(found) if !found.file_type().is_socket() => {
                return Err(PortError::NotASocket(path.to_owned()));
            }
            Ok(_) => match std::os::unix::net::UnixStream::connect(path) {
                Ok(_) => return Err(PortError::InUse(path.to_owned())),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    fs::remove_file(path).map_err(failed)?;
                }
                Err(error) => return Err(failed(error)),
            },
            Err(_) => {}
        }
        let listener = UnixListener::bind(path).map_err(failed)?;
        fs::set_permissions(path, Permissions::from_mode(SOCKET_MODE)).map_err(failed)?;
        Ok(Self::Unix(listener))
    }
}

/// The TLS of a TCP port: what `provider` allows, with the certificate that `certificate` returns at
/// each handshake.
///
/// # Errors
/// The cryptography lacks these versions.
pub fn tls(
    certificate: Arc<dyn ResolvesServerCert>,
    clock: Arc<dyn Clock>,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let mut config = ServerConfig::builder_with_details(provider, Arc::new(TlsClock::new(clock)))
        .with_protocol_versions(&[&version::TLS13, &version::TLS12])?
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    config.alpn_protocols = [b"h2", &b"http/1.1"[..], ACME_TLS]
        .map(<[u8]>::to_vec)
        .into();
    // Clients fetch one document now and then.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config.into())
}

/// What a port serves, and how.
pub struct Endpoint {
    /// Its name in the log.
    pub name: &'static str,
    /// The TLS of a TCP port; see [`tls`].
    pub tls: Option<Arc<ServerConfig>>,
    /// The documents.
    pub site: Arc<dyn Site>,
}

/// Serves an endpoint until `stop`, then closes all connections.
pub async fn serve(
    port: Port,
    endpoint: Endpoint,
    descriptors: Descriptors,
    stop: CancellationToken,
) {
    run(port, endpoint, LIMITS, descriptors, stop).await;
}

async fn run(
    port: Port,
    endpoint: Endpoint,
    limits: Limits,
    descriptors: Descriptors,
    stop: CancellationToken,
) {
    let Endpoint { name, tls, site } = endpoint;
    let acceptor = tls.map(TlsAcceptor::from);
    let sources = Sources::default();
    // Dropped when this function returns, which closes the connections.
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            Some(_) = connections.join_next() => continue,
            accepted = accept(&port, &descriptors) => accepted,
        };
        let (stream, from) = match accepted {
            Ok(Some(accepted)) => accepted,
            Ok(None) => {
                tracing::debug!(
                    endpoint = name,
                    "connection closed: too few file descriptors"
                );
                continue;
            }
            Err(error) => {
                descriptors.failed(&error);
                tracing::warn!(endpoint = name, %error, "cannot accept connections");
                chancery_transport::note_accept_error(name, &error);
                tokio::time::sleep(ACCEPT_ERROR_WAIT).await;
                continue;
            }
        };
        let slot = (connections.len() < limits.connections)
            .then(|| sources.enter(from.map(|from| from.ip()), &limits))
            .flatten();
        let Some(slot) = slot else {
            tracing::debug!(
                endpoint = name,
                ?from,
                "connection closed: too many are open"
            );
            continue;
        };
        let (acceptor, site) = (acceptor.clone(), Arc::clone(&site));
        connections.spawn(async move {
            let _slot = slot;
            match (stream, acceptor) {
                (Stream::Tcp(stream), Some(acceptor)) => {
                    let handshake = chancery_tls::accept(name, &acceptor, stream);
                    let Ok(Ok(mut stream)) =
                        tokio::time::timeout(limits.handshake, handshake).await
                    else {
                        return;
                    };
                    // The handshake was the whole answer (RFC 8737 §3).
                    if stream.get_ref().1.alpn_protocol() == Some(ACME_TLS) {
                        let _ = stream.shutdown().await;
                        return;
                    }
                    serve_connection(stream, site, from, limits).await;
                }
                (Stream::Unix(stream), _) => serve_connection(stream, site, from, limits).await,
                // A TCP port always has TLS.
                (Stream::Tcp(_), None) => {}
            }
        });
    }
}

enum Stream {
    Tcp(TcpStream),
    Unix(tokio::net::UnixStream),
}

/// The next connection and its source; `None` if it was closed because file descriptors are short.
async fn accept(
    port: &Port,
    descriptors: &Descriptors,
) -> io::Result<Option<(Stream, Option<SocketAddr>)>> {
    Ok(match port {
        Port::Tcp(listener) => {
            let (stream, mut from) = listener.accept().await?;
            from.set_ip(from.ip().to_canonical());
            // Without it an answer is only slower.
            let _ = stream.set_nodelay(true);
            descriptors
                .admit(&stream, Rank::Anybody)
                .then_some((Stream::Tcp(stream), Some(from)))
        }
        Port::Unix(listener) => {
            let (stream, _) = listener.accept().await?;
            descriptors
                .admit(&stream, Rank::Anybody)
                .then_some((Stream::Unix(stream), None))
        }
    })
}

/// Serves one connection until its client closes it, or it has reached a limit.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    site: Arc<dyn Site>,
    from: Option<SocketAddr>,
    limits: Limits,
) {
    let (requests, used_up) = (AtomicU32::new(0), Notify::new());
    let ends_at = tokio::time::Instant::now() + limits.age;
    let service = service_fn(|request: http::Request<_>| {
        let is_last = requests.fetch_add(1, Ordering::Relaxed) + 1 >= limits.requests
            || tokio::time::Instant::now() + limits.drain >= ends_at;
        if is_last {
            used_up.notify_one();
        }
        // Without the header a client may send another request, and it does not repeat a POST.
        let closes = is_last && request.version() < Version::HTTP_2;
        let site = Arc::clone(&site);
        async move {
            let mut response = respond(&*site, request, from, limits.head).await;
            if closes {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(CONNECTION, close);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head)
        .max_buf_size(HEAD_BYTES_MAX as usize);
    server
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX);
    let mut connection = pin!(server.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        _ = connection.as_mut() => return,
        () = used_up.notified() => {}
        () = tokio::time::sleep_until(ends_at) => {}
    }
    connection.as_mut().graceful_shutdown();
    let _ = tokio::time::timeout(limits.drain, connection).await;
}

/// Open connections by source.
#[derive(Clone, Default)]
struct Sources(Arc<Mutex<BTreeMap<Source, u32>>>);

/// A connection that counts for its source until it is dropped.
struct Slot {
    sources: Sources,
    from: Option<IpAddr>,
}

impl Sources {
    /// Counts a connection; `None` if its source has too many. A Unix socket has one client,
    /// the proxy, which has no limit of its own.
    fn enter(&self, from: Option<IpAddr>, limits: &Limits) -> Option<Slot> {
        if let Some(from) = from {
            let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let total = u32::try_from(limits.connections).unwrap_or(u32::MAX);
            let is_full = |source: Source| {
                *open.get(&source).unwrap_or(&0) >= source.slots(limits.per_source, total)
            };
            if Source::of(from).any(is_full) {
                return None;
            }
            Source::of(from).for_each(|source| *open.entry(source).or_default() += 1);
        }
        Some(Slot {
            sources: self.clone(),
            from,
        })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let Some(from) = self.from else { return };
        let mut open = self
            .sources
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for source in Source::of(from) {
            let Some(count) = open.get_mut(&source) else {
                continue;
            };
            *count -= 1;
            if *count == 0 {
                open.remove(&source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use http_body_util::{BodyExt as _, Empty};
    use hyper::body::Bytes;
    use hyper::client::conn::{http1, http2};
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ClientConfig, RootCertStore};
    use rustls_pki_types::{PrivatePkcs8KeyDer, ServerName};
    use tokio::io::AsyncReadExt as _;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::client::TlsStream;

    use super::*;
    use crate::site::{Document, Found};

    struct Hello;

    #[tonic::async_trait]
    impl Site for Hello {
        fn find(&self, _: &str) -> Found {
            Found::Document(Document::new("\"hello\"".to_owned(), 0))
        }

        fn takes_form(&self, path: &str) -> bool {
            path == "/form"
        }

        async fn submit(&self, form: &crate::Form<'_>) -> Option<crate::Answer> {
            Some(crate::Answer::ok(form.body.len().into()))
        }
    }

    struct Server {
        address: SocketAddr,
        roots: RootCertStore,
        stop: CancellationToken,
        task: tokio::task::JoinHandle<()>,
    }

    async fn start(limits: Limits) -> Server {
        let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key.into()).unwrap();
        let certified = CertifiedKey::new(vec![made.cert.der().clone()], key);
        let clock = Arc::new(chancery_base::environment::SystemClock);
        let tls = tls(
            Arc::new(SingleCertAndKey::from(certified)),
            clock,
            chancery_tls::provider(),
        )
        .unwrap();
        let port = Port::tcp("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let Port::Tcp(listener) = &port else {
            unreachable!("a TCP port was bound");
        };
        let address = listener.local_addr().unwrap();
        let endpoint = Endpoint {
            name: "test",
            tls: Some(tls),
            site: Arc::new(Hello),
        };
        let stop = CancellationToken::new();
        let task = tokio::spawn(run(
            port,
            endpoint,
            limits,
            Descriptors::default(),
            stop.clone(),
        ));
        Server {
            address,
            roots,
            stop,
            task,
        }
    }

    async fn connect(server: &Server, protocol: &[u8]) -> io::Result<TlsStream<TcpStream>> {
        let provider = chancery_tls::default_provider();
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(server.roots.clone())
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.to_vec()];
        let stream = TcpStream::connect(server.address).await?;
        let name = ServerName::try_from("a.example").unwrap();
        TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
    }

    fn request() -> Request<Empty<Bytes>> {
        let request = Request::get("https://a.example/").header("host", "a.example");
        request.body(Empty::new()).unwrap()
    }

    #[tokio::test]
    async fn serve_answers_the_same_over_http_1_and_http_2() {
        let server = start(LIMITS).await;
        for (method, path, known, status, body) in [
            ("GET", "/", "", 200, "\"hello\""),
            ("HEAD", "/", "", 200, ""),
            ("GET", "/", "*", 304, ""),
            ("HEAD", "/", "*", 304, ""),
            ("POST", "/", "", 405, "only GET and HEAD"),
            ("POST", "/form", "", 200, "0"),
            ("HEAD", "/form", "", 405, ""),
        ] {
            let request = || {
                let request = Request::builder()
                    .method(method)
                    .uri(format!("https://a.example{path}"));
                request
                    .header("if-none-match", known)
                    .body(Empty::<Bytes>::new())
                    .unwrap()
            };
            let stream = TokioIo::new(connect(&server, b"http/1.1").await.unwrap());
            let (mut client, connection) = http1::handshake(stream).await.unwrap();
            tokio::spawn(connection);
            let first = client.send_request(request()).await.unwrap();

            let stream = TokioIo::new(connect(&server, b"h2").await.unwrap());
            let connected = http2::handshake(TokioExecutor::new(), stream).await;
            let (mut client, connection) = connected.unwrap();
            tokio::spawn(connection);
            let second = client.send_request(request()).await.unwrap();

            let mut headers = Vec::new();
            for mut answer in [first, second] {
                assert_eq!(answer.status(), status, "{method} {path}");
                answer.headers_mut().remove("date");
                headers.push(answer.headers().clone());
                assert_eq!(
                    answer.collect().await.unwrap().to_bytes(),
                    body,
                    "{method} {path}"
                );
            }
            assert_eq!(headers[0], headers[1], "{method} {path}");
        }
    }

    /// A server sends `100 Continue` only if it reads the body.
    #[tokio::test]
    async fn serve_refused_request_reads_its_body_first() {
        let server = start(LIMITS).await;
        let mut stream = connect(&server, b"http/1.1").await.unwrap();
        let head = "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\n";
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut first = [0; 25];
        stream.read_exact(&mut first).await.unwrap();
        assert_eq!(&first, b"HTTP/1.1 100 Continue\r\n\r\n");
        stream.write_all(b"a").await.unwrap();
        stream.read_exact(&mut first).await.unwrap();
        assert!(first.starts_with(b"HTTP/1.1 405"));
    }

    #[tokio::test]
    async fn serve_connection_at_its_limit_of_requests_closes() {
        let server = start(Limits {
            requests: 2,
            ..LIMITS
        })
        .await;
        let stream = TokioIo::new(connect(&server, b"http/1.1").await.unwrap());
        let (mut client, connection) = http1::handshake(stream).await.unwrap();
        let connection = tokio::spawn(connection);
        for is_last in [false, true] {
            client.ready().await.unwrap();
            let answer = client.send_request(request()).await.unwrap();
            assert_eq!(answer.headers().contains_key(CONNECTION), is_last);
            answer.collect().await.unwrap();
        }
        connection.await.unwrap().unwrap();
        assert!(client.is_closed());
    }

    #[tokio::test]
    async fn run_client_over_its_limit_is_closed() {
        let server = start(Limits {
            per_source: 1,
            ..LIMITS
        })
        .await;
        let first = TcpStream::connect(server.address).await.unwrap();
        assert!(connect(&server, b"h2").await.is_err());
        // Its slot becomes free.
        drop(first);
        while connect(&server, b"h2").await.is_err() {
            tokio::task::yield_now().await;
        }
        server.stop.cancel();
        server.task.await.unwrap();
        assert!(TcpStream::connect(server.address).await.is_err());
    }

    #[tokio::test]
    async fn run_silent_client_is_closed() {
        let server = start(Limits {
            handshake: Duration::from_millis(50),
            ..LIMITS
        })
        .await;
        let mut silent = TcpStream::connect(server.address).await.unwrap();
        // Long before the limit of a connection.
        let closed = tokio::time::timeout(LIMITS.handshake, silent.read_u8());
        assert!(closed.await.expect("is closed").is_err());
    }

    #[tokio::test]
    async fn unix_replaces_only_unused_sockets() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("oidc.sock");
        let bound = Port::unix(&path).unwrap();
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, SOCKET_MODE);
        assert!(matches!(Port::unix(&path), Err(PortError::InUse(_))));
        drop(bound);
        assert!(Port::unix(&path).is_ok());
        let file = folder.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(matches!(Port::unix(&file), Err(PortError::NotASocket(_))));
    }
}
