//! Pages that are the same over HTTP/1.1 and HTTP/2.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::header::CONTENT_LENGTH;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

/// Limit of a request's head in bytes: the smallest that hyper accepts.
const HEAD_BYTES_MAX: u32 = 8 << 10;
/// Most concurrent requests of an HTTP/2 connection.
const STREAMS_MAX: u32 = 4;
/// Limits for the part of a request's body that is read only to be discarded.
const DISCARD_BYTES_MAX: usize = 1 << 20;
const DISCARD_LIMIT: Duration = Duration::from_secs(1);

/// Reads the rest of a request's body before the response is sent. Otherwise the stream is reset, and
/// clients such as curl report that instead of the response.
pub async fn discard(body: Incoming) {
    let mut body = Limited::new(body, DISCARD_BYTES_MAX);
    let read = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = tokio::time::timeout(DISCARD_LIMIT, read).await;
}

/// Removes the body from the response to a HEAD request, and keeps its length (RFC 9110 §9.3.2).
/// hyper does that only in HTTP/1.1.
pub fn for_method(method: &Method, mut response: Response<Full<Bytes>>) -> Response<Full<Bytes>> {
    if method == Method::HEAD && response.status() != StatusCode::NOT_MODIFIED {
        let length = std::mem::take(response.body_mut()).size_hint().lower();
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    response
}

/// Serves a connection, and closes it after its first request, so that idle clients keep
/// no connections. The head of that request must arrive within `head_limit`. The caller limits the
/// whole time.
///
/// # Errors
/// The client broke the protocol or the connection, or was too slow.
pub async fn serve_once<F: Future<Output = Response<Full<Bytes>>> + Send + 'static>(
    stream: impl AsyncRead + AsyncWrite + Unpin + 'static,
    head_limit: Duration,
    answer: impl Fn(&Request<Incoming>) -> F + Send + Sync,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let requested = Notify::new();
    let service = service_fn(|request: Request<Incoming>| {
        requested.notify_one();
        let response = answer(&request);
        async move {
            let response = response.await;
            let response = for_method(request.method(), response);
            discard(request.into_body()).await;
            Ok::<_, Infallible>(response)
        }
    });
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .max_buf_size(HEAD_BYTES_MAX as usize)
        .keep_alive(false);
    server
        .http2()
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX);
    let mut connection = pin!(server.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        ended = connection.as_mut() => return ended,
        requested = tokio::time::timeout(head_limit, requested.notified()) => requested?,
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}
