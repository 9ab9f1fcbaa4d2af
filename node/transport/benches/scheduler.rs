//! Compares the transport's scheduler with the defaults of hyper and tokio.
//!
//! Both run in this process, in turn. Each has a TLS server on loopback and 16 connected clients
//! with one call in progress each, as agents have. At the end it prints the ratio of their
//! throughput, the median of 5 rounds (lowest to highest); above 1 the scheduler is faster:
//!
//! ```text
//! cargo bench -p chancery-transport --features testing --bench scheduler
//! ```
//!
//! | group | what is measured |
//! | --- | --- |
//! | `transport` | CPU time of the server, calls that do nothing |
//! | `x509_svid` | CPU time of the server, calls with the cryptography of an X.509-SVID |
//! | `reconnect` | time of the same calls while 200 other clients repeat TLS handshakes |

// Clippy's rules are for the server, and a benchmark that cannot be set up has no result.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    clippy::print_stdout,
    missing_docs
)]

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _,
    UnparsedPublicKey,
};
use bytes::Bytes;
use chancery_transport::comparison::{Scheduling, Server};
use chancery_transport::{AgentPortLimits, Limits, Resources};
use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use futures::future::{BoxFuture, join_all};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use rustls::client::Resumption;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::{Service, ServiceExt as _};

const ROUNDS: usize = 5;
const CLIENTS: usize = 16;
const RECONNECTING: usize = 200;
/// About the size of a request and a response with one X.509-SVID.
const MESSAGE: &[u8] = &[7; 700];
const SERVER_NAME: &str = "server.example";

/// Reads a request and responds with a message.
#[derive(Clone)]
struct TestService(Option<Arc<EcdsaKeyPair>>);

impl TestService {
    /// One verification and one signature, as for a CSR and its certificate.
    fn sign(&self) {
        if let Some(key) = &self.0 {
            let signature = key.sign(&SystemRandom::new(), MESSAGE).unwrap();
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key.public_key())
                .verify(MESSAGE, signature.as_ref())
                .unwrap();
        }
    }
}

impl Service<Request<Body>> for TestService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            request.into_body().collect().await.unwrap();
            service.sign();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", "0".parse().unwrap());
            let message = Full::new(Bytes::from_static(MESSAGE));
            let body = message.with_trailers(async { Some(Ok(trailers)) });
            Ok(Response::new(Body::new(body)))
        })
    }
}

/// A server with its clients.
struct Setup {
    scheduling: Scheduling,
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    /// The `schedstat` files of the server's threads.
    server_threads: Arc<Mutex<Vec<String>>>,
    /// Dropping it stops the server.
    _server: Runtime,
    clients: Runtime,
    /// Separate, so that its handshakes do not delay the clients above.
    reconnecting: Runtime,
    channels: Vec<Channel>,
}

impl Setup {
    fn new(scheduling: Scheduling, service: TestService) -> Self {
        let (acceptor, tls) = tls();
        let server_threads = Arc::<Mutex<Vec<String>>>::default();
        let threads = server_threads.clone();
        let server = Builder::new_multi_thread()
            .enable_all()
            .on_thread_start(move || {
                let thread = std::fs::read_link("/proc/thread-self").unwrap();
                let file = format!("/proc/{}/schedstat", thread.display());
                threads.lock().unwrap().push(file);
            })
            .build()
            .unwrap();
        let runtime = || Builder::new_multi_thread().enable_all().build().unwrap();
        let (clients, reconnecting) = (runtime(), runtime());
        let listener = server.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        server.spawn(accept(listener, scheduling, acceptor, service));
        let connector = tls.clone();
        let connector = tower::service_fn(move |_| {
            let tls = connector.clone();
            async move { connect(address, tls).await.map(TokioIo::new) }
        });
        let channels = clients.block_on(join_all((0..CLIENTS).map(async |_| {
            let endpoint = Endpoint::from_static("http://server");
            let channel = endpoint.connect_with_connector(connector.clone()).await;
            channel.unwrap()
        })));
        Self {
            scheduling,
            address,
            tls,
            server_threads,
            _server: server,
            clients,
            reconnecting,
            channels,
        }
    }

    /// Each client makes `count` calls, one after the other. Returns the time, and the CPU time of
    /// the server.
    fn make_calls(&self, count: u64) -> (Duration, Duration) {
        let cpu_before = self.server_cpu_time();
        let started = Instant::now();
        let clients = self.channels.iter().map(|channel| {
            let channel = channel.clone();
            self.clients.spawn(async move {
                for _ in 0..count {
                    call(&channel).await;
                }
            })
        });
        let clients = join_all(clients.collect::<Vec<_>>());
        for client in self.clients.block_on(clients) {
            client.unwrap();
        }
        let cpu_time = self.server_cpu_time().saturating_sub(cpu_before);
        (started.elapsed(), cpu_time)
    }

    fn server_cpu_time(&self) -> Duration {
        let threads = self.server_threads.lock().unwrap();
        let nanoseconds = threads.iter().map(|file| {
            // A thread that has ended has no file.
            let text = std::fs::read_to_string(file).unwrap_or_default();
            text.split(' ')
                .next()
                .map_or(0, |ns| ns.parse().unwrap_or(0))
        });
        Duration::from_nanos(nanoseconds.sum())
    }

    /// Repeats handshakes of [`RECONNECTING`] clients while `work` runs. Returns their rate.
    fn while_reconnecting(&self, work: impl FnOnce()) -> f64 {
        let stop = Arc::new(AtomicBool::new(false));
        let handshakes = Arc::new(AtomicU64::new(0));
        let clients: Vec<_> = (0..RECONNECTING)
            .map(|_| {
                let (stop, handshakes) = (stop.clone(), handshakes.clone());
                let (address, tls) = (self.address, self.tls.clone());
                self.reconnecting.spawn(async move {
                    while !stop.load(Ordering::Relaxed) {
                        if connect(address, tls.clone()).await.is_ok() {
                            handshakes.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                })
            })
            .collect();
        let started = Instant::now();
        work();
        let rate = handshakes.load(Ordering::Relaxed) as f64 / started.elapsed().as_secs_f64();
        stop.store(true, Ordering::Relaxed);
        self.reconnecting.block_on(join_all(clients));
        rate
    }
}

async fn accept(
    listener: TcpListener,
    scheduling: Scheduling,
    acceptor: TlsAcceptor,
    service: TestService,
) {
    let settings = AgentPortLimits {
        max_connections: Some(10_000),
        derived_connections_min: 0,
        max_connections_per_source: Some(10_000),
        max_anonymous_connections_per_source: 10_000,
        max_handshakes: 10_000,
        handshake_timeout: Duration::from_secs(60),
        max_streams_per_connection: 100,
        max_connection_age: Duration::from_secs(3_600),
        connection_drain: Duration::ZERO,
        max_memory: None,
    };
    let resources = Resources {
        memory_bytes: None,
        open_files: u64::MAX,
    };
    let limits = Limits::of_agents(&settings, resources);
    let server = Arc::new(Server::new(scheduling, acceptor, limits));
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        let (server, service) = (server.clone(), service.clone());
        tokio::spawn(async move { server.serve(stream, service).await });
    }
}

/// The TLS configurations of a server and its clients.
fn tls() -> (TlsAcceptor, Arc<ClientConfig>) {
    let pair = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()]).unwrap();
    let certificate = pair.cert.der().clone();
    let key = PrivateKeyDer::Pkcs8(pair.signing_key.serialize_der().into());
    let mut server = ServerConfig::builder_with_provider(chancery_tls::default_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)
        .unwrap();
    server.alpn_protocols = vec![b"h2".to_vec()];
    server.send_tls13_tickets = 0;
    let mut roots = RootCertStore::empty();
    roots.add(certificate).unwrap();
    let mut client = ClientConfig::builder_with_provider(chancery_tls::default_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = Resumption::disabled();
    (TlsAcceptor::from(Arc::new(server)), Arc::new(client))
}

async fn connect(address: SocketAddr, tls: Arc<ClientConfig>) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    // Without TIME_WAIT: the benchmark would run out of ports.
    stream.set_zero_linger()?;
    let name = ServerName::try_from(SERVER_NAME).unwrap();
    TlsConnector::from(tls).connect(name, stream).await
}

async fn call(channel: &Channel) {
    let request = Request::post("/test.Test/Call");
    let request = request.body(Body::new(Full::new(Bytes::from_static(MESSAGE))));
    let response = channel.clone().oneshot(request.unwrap()).await.unwrap();
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(body.to_bytes(), MESSAGE);
}

/// Measures both ways alternately. `measure` makes so many calls per client and returns the time to
/// compare.
fn compare(
    criterion: &mut Criterion,
    name: &str,
    service: &TestService,
    is_reconnecting: bool,
    measure: impl Fn(&Setup, u64) -> Duration,
) {
    let setups = [Scheduling::Own, Scheduling::Default];
    let setups = setups.map(|scheduling| Setup::new(scheduling, service.clone()));
    let mut group = criterion.benchmark_group(name);
    group
        .sample_size(10)
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1))
        .nresamples(1_000);
    let mut ratios = Vec::new();
    let mut handshake_ratios = Vec::new();
    for round in 1..=ROUNDS {
        let rates = setups.each_ref().map(|setup| {
            let (mut calls, mut time) = (0, Duration::ZERO);
            let id = BenchmarkId::new(format!("{:?}", setup.scheduling), round);
            let mut run = || {
                group.bench_function(id.clone(), |bencher| {
                    bencher.iter_custom(|count| {
                        let measured = measure(setup, count);
                        calls += count;
                        time += measured;
                        measured
                    });
                });
            };
            let handshakes = if is_reconnecting {
                setup.while_reconnecting(run)
            } else {
                run();
                0.0
            };
            (calls as f64 / time.as_secs_f64(), handshakes)
        });
        let [(own, own_handshakes), (default, default_handshakes)] = rates;
        ratios.push(own / default);
        handshake_ratios.push(own_handshakes / default_handshakes);
    }
    group.finish();
    print_ratio(name, "calls", ratios);
    print_ratio(name, "handshakes", handshake_ratios);
}

/// Prints nothing for what was not measured.
fn print_ratio(name: &str, what: &str, mut ratios: Vec<f64>) {
    ratios.retain(|ratio| ratio.is_finite());
    ratios.sort_by(f64::total_cmp);
    if let [lowest, .., highest] = ratios[..] {
        let median = ratios[ratios.len() / 2];
        println!(
            "{name}: {what}, scheduler / default: {median:.2} ({lowest:.2} to {highest:.2})\n"
        );
    }
}

fn schedulers(criterion: &mut Criterion) {
    let idle = TestService(None);
    let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).unwrap();
    let signing = TestService(Some(Arc::new(key)));
    let cpu_time = |setup: &Setup, count| setup.make_calls(count).1;
    let time = |setup: &Setup, count| setup.make_calls(count).0;
    compare(criterion, "transport", &idle, false, cpu_time);
    compare(criterion, "x509_svid", &signing, false, cpu_time);
    compare(criterion, "reconnect", &signing, true, time);
}

criterion_group!(benches, schedulers);
criterion_main!(benches);
