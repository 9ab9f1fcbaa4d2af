//! Health and metrics over HTTP, for orchestrators, load balancers and Prometheus.
//!
//! A request starts no work: it is answered from what the [`StatusSource`] knows. At most
//! [`CONNECTIONS_MAX`] connections are open, each for one request and a bounded time. The answers
//! contain names and reasons, but no identities and no secrets.
//!
//! The health pages have the form of SPIRE's: status 200 or 500, and a JSON object with one object
//! for each subsystem, which is empty while the subsystem is healthy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chancery_http2::pages::serve_once;
use chancery_server_config::HealthPaths;
use chancery_telemetry::PrometheusHandle;
use chancery_tls::metrics_port::{self, MetricsTls, NEEDS_TLS};
use chancery_transport::{Descriptors, Rank};
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Open connections. A further one is closed immediately.
pub const CONNECTIONS_MAX: usize = 64;

/// Pause after a failed accept, so that the loop does not spin while file descriptors or memory are
/// short.
const ACCEPT_ERROR_WAIT: Duration = Duration::from_millis(100);

const METRICS: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Problems by subsystem and detail, as text for people. A subsystem without details is healthy.
pub type Findings = BTreeMap<&'static str, BTreeMap<&'static str, String>>;

/// Health of the server. Each result has every subsystem.
pub trait StatusSource: Send + Sync + 'static {
    /// Problems that a restart of the process would repair.
    fn live(&self) -> Findings;

    /// Problems that keep the server from issuing SVIDs, and with `for_write` also from accepting
    /// writes.
    fn ready(&self, for_write: bool) -> Findings;
}

/// Pages of a listener. Other paths are 404.
#[derive(Clone, Default)]
pub struct Endpoints {
    /// `/metrics`.
    pub metrics: bool,
    /// With it, `/metrics` needs TLS.
    pub tls: Option<MetricsTls>,
    /// The health pages, if this listener has them.
    pub health: Option<HealthPaths>,
    /// Their address, if the listener may have further ones for the metrics.
    pub health_only_at: Option<std::net::SocketAddr>,
}

/// Time that a client has.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// To send the head of its request.
    head: Duration,
    /// For the whole connection.
    connection: Duration,
}

const LIMITS: Limits = Limits {
    head: Duration::from_secs(5),
    connection: Duration::from_secs(15),
};

/// Serves until `shutdown`, then closes all connections.
pub async fn serve(
    listener: TcpListener,
    endpoints: Endpoints,
    source: Arc<dyn StatusSource>,
    metrics: PrometheusHandle,
    descriptors: Descriptors,
    shutdown: CancellationToken,
) {
    run(
        listener,
        Arc::new(Pages {
            endpoints,
            source,
            metrics,
        }),
        LIMITS,
        descriptors,
        shutdown,
    )
    .await;
}

async fn run(
    listener: TcpListener,
    pages: Arc<Pages>,
    limits: Limits,
    descriptors: Descriptors,
    shutdown: CancellationToken,
) {
    // Dropped when this function returns, which closes the connections.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, from)) if !descriptors.admit(&stream, Rank::Own) => {
                    tracing::debug!(%from, "connection for health or metrics closed: too few file descriptors");
                }
                Ok((stream, _)) if connections.len() < CONNECTIONS_MAX => {
                    connections.spawn(serve_connection(stream, pages.clone(), limits));
                }
                Ok((_, from)) => tracing::debug!(%from, "connection for health or metrics closed: too many are open"),
                Err(error) => {
                    descriptors.failed(&error);
                    tracing::warn!(%error, "cannot accept connections for health and metrics");
                    chancery_transport::note_accept_error("metrics", &error);
                    tokio::time::sleep(ACCEPT_ERROR_WAIT).await;
                }
            },
        }
    }
}

async fn serve_connection(stream: TcpStream, pages: Arc<Pages>, limits: Limits) {
    let has_health = pages.endpoints.health_only_at.is_none_or(|address| {
        let local = stream.local_addr();
        local.is_ok_and(|local| chancery_config::receives(address, local))
    });
    let accepted = metrics_port::accept(pages.endpoints.tls.clone(), stream);
    let Ok(Some((stream, may_scrape))) = tokio::time::timeout(limits.head, accepted).await else {
        return;
    };
    let connection = serve_once(stream, limits.head, |request| {
        std::future::ready(pages.answer(request, may_scrape, has_health))
    });
    match tokio::time::timeout(limits.connection, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "connection for health or metrics ended"),
        Err(_) => tracing::debug!("connection for health or metrics took too long"),
    }
}

struct Pages {
    endpoints: Endpoints,
    source: Arc<dyn StatusSource>,
    metrics: PrometheusHandle,
}

#[derive(Clone, Copy)]
enum Page {
    Metrics,
    Live,
    Ready,
}

impl Pages {
    fn answer<B>(
        &self,
        request: &Request<B>,
        may_scrape: bool,
        has_health: bool,
    ) -> Response<Full<Bytes>> {
        let path = request.uri().path();
        let health = self.endpoints.health.as_ref().filter(|_| has_health);
        let page = if path == "/metrics" && self.endpoints.metrics {
            Page::Metrics
        } else if health.is_some_and(|paths| paths.live == path) {
            Page::Live
        } else if health.is_some_and(|paths| paths.ready == path) {
            Page::Ready
        } else {
            return refuse(StatusCode::NOT_FOUND, "no such page");
        };
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            let mut refused = refuse(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD");
            refused
                .headers_mut()
                .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refused;
        }
        match page {
            Page::Metrics if !may_scrape => refuse(StatusCode::BAD_REQUEST, NEEDS_TLS),
            Page::Metrics => {
                let page = chancery_telemetry::page(&self.metrics);
                respond(StatusCode::OK, METRICS, page.into())
            }
            Page::Live => report(&self.source.live()),
            Page::Ready => self.ready(request.uri().query()),
        }
    }

    fn ready(&self, query: Option<&str>) -> Response<Full<Bytes>> {
        let for_write = match query {
            None | Some("") => false,
            Some("for=write") => true,
            // A misspelled query must not receive the result of another one.
            Some(_) => {
                return refuse(
                    StatusCode::BAD_REQUEST,
                    "unknown query: use none, or for=write",
                );
            }
        };
        report(&self.source.ready(for_write))
    }
}

fn report(findings: &Findings) -> Response<Full<Bytes>> {
    let status = if findings.values().all(BTreeMap::is_empty) {
        StatusCode::OK
    } else {
        StatusCode::INTERNAL_SERVER_ERROR
    };
    let body = serde_json::to_vec(findings).expect("maps of strings are always JSON");
    respond(status, JSON, body.into())
}

fn refuse(status: StatusCode, why: &str) -> Response<Full<Bytes>> {
    let body = serde_json::json!({ "error": why }).to_string();
    respond(status, JSON, body.into())
}

fn respond(status: StatusCode, content_type: HeaderValue, body: Bytes) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use metrics_exporter_prometheus::PrometheusBuilder;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::task::JoinHandle;

    use super::*;

    /// Can issue, but not write.
    struct Follower;

    impl StatusSource for Follower {
        fn live(&self) -> Findings {
            let disk = BTreeMap::from([("disk_err", "the disk failed".to_owned())]);
            Findings::from([("server", disk), ("server.ca", BTreeMap::new())])
        }
        fn ready(&self, for_write: bool) -> Findings {
            let mut found = Findings::from([("server", BTreeMap::new())]);
            if for_write {
                let server = found.entry("server").or_default();
                server.insert("write_err", "no \"quorum\"".into());
                server.insert("leader_err", "no leader".into());
            }
            found
        }
    }

    fn both() -> Endpoints {
        Endpoints {
            metrics: true,
            tls: None,
            health_only_at: None,
            health: health_at("/live", "/ready"),
        }
    }

    fn health_at(live: &str, ready: &str) -> Option<HealthPaths> {
        Some(HealthPaths {
            live: live.into(),
            ready: ready.into(),
        })
    }

    struct Server {
        address: SocketAddr,
        stop: CancellationToken,
        task: JoinHandle<()>,
    }

    async fn start(endpoints: Endpoints, limits: Limits) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || chancery_telemetry::ready(true));
        let pages = Pages {
            endpoints,
            source: Arc::new(Follower),
            metrics: recorder.handle(),
        };
        let stop = CancellationToken::new();
        let task = tokio::spawn(run(
            listener,
            Arc::new(pages),
            limits,
            Descriptors::default(),
            stop.clone(),
        ));
        Server {
            address,
            stop,
            task,
        }
    }

    /// Status code, head and body.
    async fn ask(server: &Server, method: &str, target: &str) -> (u16, String, String) {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream
            .write_all(format!("{method} {target} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        let code = head.split(' ').nth(1).unwrap().parse().unwrap();
        (code, head.to_lowercase(), body.to_owned())
    }

    #[tokio::test]
    async fn ready_for_write_without_leader_is_500_while_ready_is_200() {
        let server = start(both(), LIMITS).await;
        let (code, head, body) = ask(&server, "GET", "/ready").await;
        assert_eq!((code, body.as_str()), (200, r#"{"server":{}}"#));
        assert!(
            head.contains("content-type: application/json")
                && head.contains("cache-control: no-store"),
            "{head}"
        );
        let (code, _, body) = ask(&server, "GET", "/ready?for=write").await;
        assert_eq!(
            (code, body.as_str()),
            (
                500,
                r#"{"server":{"leader_err":"no leader","write_err":"no \"quorum\""}}"#
            )
        );
        assert_eq!(ask(&server, "GET", "/ready?for=wirte").await.0, 400);
        let (code, _, body) = ask(&server, "GET", "/live").await;
        assert_eq!(
            (code, body.as_str()),
            (
                500,
                r#"{"server":{"disk_err":"the disk failed"},"server.ca":{}}"#
            )
        );
    }

    #[tokio::test]
    async fn get_metrics_returns_prometheus_text() {
        let server = start(both(), LIMITS).await;
        let (code, head, body) = ask(&server, "GET", "/metrics").await;
        assert_eq!(code, 200);
        assert!(
            head.contains("content-type: text/plain; version=0.0.4"),
            "{head}"
        );
        assert!(body.lines().any(|l| l == "chancery_ready 1"), "{body}");
        assert!(body.contains("\nprocess_cpu_seconds_total "), "{body}");
    }

    #[tokio::test]
    async fn head_request_returns_status_without_body() {
        let server = start(both(), LIMITS).await;
        let (code, head, body) = ask(&server, "HEAD", "/ready?for=write").await;
        assert_eq!((code, body.as_str()), (500, ""));
        assert!(head.contains("content-length: "), "{head}");
    }

    #[tokio::test]
    async fn get_unknown_path_is_404_and_post_is_405() {
        let server = start(both(), LIMITS).await;
        assert_eq!(ask(&server, "GET", "/").await.0, 404);
        assert_eq!(ask(&server, "GET", "/metrics/").await.0, 404);
        let (code, head, _) = ask(&server, "POST", "/live").await;
        assert_eq!(code, 405);
        assert!(head.contains("allow: get, head"), "{head}");
        let health = start(
            Endpoints {
                metrics: false,
                tls: None,
                health_only_at: None,
                health: health_at("/healthz", "/readyz"),
            },
            LIMITS,
        )
        .await;
        assert_eq!(ask(&health, "GET", "/metrics").await.0, 404);
        // Configured paths replace the default ones.
        assert_eq!(ask(&health, "GET", "/ready").await.0, 404);
        assert_eq!(ask(&health, "GET", "/readyz").await.0, 200);
        assert_eq!(ask(&health, "GET", "/healthz").await.0, 500);
        let metrics = start(
            Endpoints {
                metrics: true,
                tls: None,
                health_only_at: None,
                health: None,
            },
            LIMITS,
        )
        .await;
        assert_eq!(ask(&metrics, "GET", "/ready").await.0, 404);
        assert_eq!(ask(&metrics, "GET", "/metrics").await.0, 200);
    }

    #[tokio::test]
    async fn serve_over_http_2_answers_as_over_http_1() {
        use http_body_util::{BodyExt as _, Empty};
        use hyper_util::rt::{TokioExecutor, TokioIo};

        let server = start(both(), LIMITS).await;
        for method in ["GET", "HEAD", "POST"] {
            for path in ["/live", "/ready", "/other"] {
                let mut first = String::new();
                let mut stream = TcpStream::connect(server.address).await.unwrap();
                let request = format!("{method} {path} HTTP/1.1\r\nhost: x\r\n\r\n");
                stream.write_all(request.as_bytes()).await.unwrap();
                stream.read_to_string(&mut first).await.unwrap();

                let stream = TokioIo::new(TcpStream::connect(server.address).await.unwrap());
                let connected = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
                let (mut client, connection) = connected.await.unwrap();
                tokio::spawn(connection);
                let request = Request::builder()
                    .method(method)
                    .uri(format!("http://x{path}"));
                let request = request.body(Empty::<Bytes>::new()).unwrap();
                let (head, body) = client.send_request(request).await.unwrap().into_parts();

                let (first_head, first_body) = first.split_once("\r\n\r\n").unwrap();
                assert!(first_head.starts_with(&format!("HTTP/1.1 {}", head.status)));
                let length = head.headers["content-length"].to_str().unwrap();
                assert!(
                    first_head.contains(&format!("content-length: {length}\r")),
                    "{first}"
                );
                assert_eq!(body.collect().await.unwrap().to_bytes(), first_body);
            }
        }
    }

    #[tokio::test]
    async fn serve_silent_client_closes_its_connection() {
        let server = start(
            both(),
            Limits {
                head: Duration::from_millis(50),
                ..LIMITS
            },
        )
        .await;
        let mut silent = TcpStream::connect(server.address).await.unwrap();
        silent.write_all(b"GET /live HTTP/1.1\r\n").await.unwrap();
        let mut rest = Vec::new();
        // It closes, with or without an answer, long before the limit of the whole connection.
        let closed = tokio::time::timeout(LIMITS.head, silent.read_to_end(&mut rest));
        closed.await.expect("closed by the limit for the head").ok();
        assert!(!rest.starts_with(b"HTTP/1.1 2"));
    }

    #[tokio::test]
    async fn serve_connection_over_limit_closes_it_and_serves_others() {
        let server = start(both(), LIMITS).await;
        let mut held = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            held.push(TcpStream::connect(server.address).await.unwrap());
        }
        // Connections are accepted in order, so all earlier ones are open.
        let mut over = TcpStream::connect(server.address).await.unwrap();
        assert_eq!(over.read(&mut [0; 1]).await.unwrap_or(0), 0);
        let mut answer = String::new();
        held[0]
            .write_all(b"GET /ready HTTP/1.1\r\nhost: x\r\n\r\n")
            .await
            .unwrap();
        held[0].read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        // New connections are closed until the server has noticed that this one ended.
        let served = async {
            loop {
                let mut next = TcpStream::connect(server.address).await.unwrap();
                let mut answer = String::new();
                if next
                    .write_all(b"GET /ready HTTP/1.1\r\nhost: x\r\n\r\n")
                    .await
                    .is_ok()
                    && next.read_to_string(&mut answer).await.is_ok()
                    && answer.starts_with("HTTP/1.1 200")
                {
                    return;
                }
            }
        };
        tokio::time::timeout(LIMITS.head, served)
            .await
            .expect("the server accepts connections again");
    }

    #[tokio::test]
    async fn shutdown_closes_listener_and_connections() {
        let server = start(both(), LIMITS).await;
        let mut open = TcpStream::connect(server.address).await.unwrap();
        assert_eq!(ask(&server, "GET", "/ready").await.0, 200);
        server.stop.cancel();
        server.task.await.unwrap();
        assert_eq!(open.read(&mut [0; 1]).await.unwrap_or(0), 0);
        assert!(TcpStream::connect(server.address).await.is_err());
    }
}
