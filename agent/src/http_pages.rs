//! Serves a few pages over HTTP, for orchestrators and Prometheus.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chancery_http2::pages::serve_once;
use chancery_tls::metrics_port::{self, MetricsTls, NEEDS_TLS};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::workload::accept;

/// Open connections. A further one is closed at once.
const CONNECTIONS_MAX: usize = 16;
/// Time limit for a connection, which has one request.
const CONNECTION_LIMIT: Duration = Duration::from_secs(5);

/// A response.
pub(crate) struct Page(StatusCode, &'static str, String);

impl Page {
    /// In Prometheus's text format.
    pub(crate) fn metrics(text: String) -> Self {
        Self(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            text,
        )
    }

    /// In the form of SPIRE's health checks: status 200 or 500, and an object for the subsystem
    /// that is empty while it is healthy.
    pub(crate) fn health(subsystem: &str, problem: Option<&str>) -> Self {
        let (status, details) = match problem {
            None => (StatusCode::OK, json!({})),
            Some(error) => (StatusCode::INTERNAL_SERVER_ERROR, json!({ "error": error })),
        };
        Self(
            status,
            "application/json",
            json!({ subsystem: details }).to_string(),
        )
    }

    fn into_response(self) -> Response<Full<Bytes>> {
        let Self(status, content_type, body) = self;
        let mut response = Response::new(Full::new(Bytes::from(body)));
        *response.status_mut() = status;
        let content_type = HeaderValue::from_static(content_type);
        response.headers_mut().insert(CONTENT_TYPE, content_type);
        response
    }

    fn refusal(status: StatusCode) -> Self {
        Self(status, "text/plain", format!("{status}\n"))
    }
}

/// Checks the path of a page.
pub(crate) fn parse_path(path: &str) -> Result<String, &'static str> {
    let is_plain = path
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
    match path.starts_with('/') && is_plain {
        true => Ok(path.to_owned()),
        false => Err("must be the path of a URL, such as /ready"),
    }
}

/// Serves the page that `page` returns for a path, until the future is dropped. With `tls`,
/// `/metrics` needs TLS.
pub(crate) async fn serve<F: Future<Output = Page> + Send + 'static>(
    listener: TcpListener,
    tls: Option<MetricsTls>,
    page: impl Fn(&str, std::net::SocketAddr) -> Option<F> + Send + Sync + 'static,
) {
    let page = Arc::new(page);
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = accept(|| listener.accept()).await;
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            continue;
        }
        let Ok(local) = stream.local_addr() else {
            continue;
        };
        let page = Arc::clone(&page);
        let answer = move |request: &Request<Incoming>, may_scrape: bool| {
            let page = match *request.method() {
                _ if !may_scrape && request.uri().path() == "/metrics" => Err(Page(
                    StatusCode::BAD_REQUEST,
                    "text/plain",
                    NEEDS_TLS.into(),
                )),
                Method::GET | Method::HEAD => page(request.uri().path(), local)
                    .ok_or_else(|| Page::refusal(StatusCode::NOT_FOUND)),
                _ => Err(Page::refusal(StatusCode::METHOD_NOT_ALLOWED)),
            };
            async {
                match page {
                    Ok(page) => page.await.into_response(),
                    Err(refusal) => refusal.into_response(),
                }
            }
        };
        let accepted = metrics_port::accept(tls.clone(), stream);
        let connection = async move {
            let (stream, may_scrape) = accepted.await?;
            let answer = |request: &_| answer(request, may_scrape);
            serve_once(stream, CONNECTION_LIMIT, answer).await.ok()
        };
        connections.spawn(tokio::time::timeout(CONNECTION_LIMIT, connection));
    }
}
