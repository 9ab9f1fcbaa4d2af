//! One HTTP/2 connection: its limits, its maximum age, and an end that loses no calls.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chancery_http2::DrainedBody;
use futures::FutureExt as _;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tower::{Service, ServiceExt};

use super::leaving::Leaving;
use super::limits::Limits;
use super::other_node;
use super::preface::Preface;
use super::scheduler::{CallExecutor, ConnectionTask, WriteBuffer};

/// The smallest value that HTTP/2 allows, and the one that clients use.
const FRAME_BYTES_MAX: u32 = 16 << 10;
/// Most response bytes in the send buffer of a stream.
const SEND_BUFFER_BYTES: usize = 256 << 10;

/// What handles the requests of a connection: gRPC services, with or without layers.
pub trait GrpcService:
    Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>
    + Clone
    + Send
    + 'static
{
}

impl<T> GrpcService for T where
    T: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>
        + Clone
        + Send
        + 'static
{
}

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The client spoke HTTP/2.
    Served,
    /// The client did not send the HTTP/2 preface in time.
    Silent,
}

/// Serves `io` until the client closes it, it reaches `age_max`, or `closing` is cancelled. In
/// the last two cases calls in progress may finish. Each request carries `extension`.
/// A call can [keep the connection open](Leaving::keep_open) only while the client `is_valid`.
pub(super) async fn serve<I, S, E>(
    io: I,
    service: S,
    extension: E,
    limits: &Limits,
    age_max: Option<Duration>,
    is_valid: impl Fn() -> bool,
    closing: &CancellationToken,
) -> End
where
    I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: GrpcService,
    E: Clone + Send + Sync + 'static,
{
    let leaving = Leaving::default();
    let request_leaving = leaving.clone();
    let executor = CallExecutor::new(limits.calls_in_connection_task_max);
    let drains = executor.clone();
    let handler = service_fn(move |request: Request<Incoming>| {
        let leaving = request_leaving.token.clone();
        let mut request = request
            .map(|body| Body::new(DrainedBody::with_executor(body, leaving, drains.clone())));
        request.extensions_mut().insert(extension.clone());
        request.extensions_mut().insert(request_leaving.clone());
        let response = service.clone().oneshot(request);
        response.map(|Ok(response)| other_node::respond(response))
    });
    let (io, has_preface) = Preface::new(io);
    let io = WriteBuffer::new(io);
    let connection = http2_settings(executor.clone(), limits)
        .serve_connection(TokioIo::new(io.clone()), handler);
    let connection = pin!(connection);
    let mut connection = ConnectionTask::new(connection, executor, io);

    let silent = async {
        tokio::time::sleep(limits.handshake_timeout).await;
        if has_preface.load(Ordering::Relaxed) {
            std::future::pending().await
        }
    };
    let drain = tokio::select! {
        ended = &mut connection => {
            log_end(ended);
            return End::Served;
        }
        () = silent => return End::Silent,
        () = leaving.aged(age_max, is_valid) => limits.drain,
        () = leaving.told() => limits.drain,
        () = closing.cancelled() => limits.drain.min(Limits::SHUTDOWN_DRAIN),
    };
    // Sends GOAWAY: clients open their next call on another connection, and calls in progress
    // continue.
    connection.connection().as_mut().graceful_shutdown();
    leaving.begin();
    match tokio::time::timeout(drain, connection).await {
        Ok(ended) => log_end(ended),
        Err(_) => tracing::debug!(?drain, "connection closed with calls in progress"),
    }
    End::Served
}

/// hyper's settings for a server connection with these limits.
pub(super) fn http2_settings<E: Clone>(executor: E, limits: &Limits) -> http2::Builder<E> {
    let mut builder = chancery_http2::connection::builder(executor);
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_max)
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(limits.stream_window_bytes)
        .initial_connection_window_size(limits.connection_window_bytes)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        // gRPC does not need it, and grpc-go's servers do not send it.
        .auto_date_header(false)
        .keep_alive_interval(limits.keep_alive_interval)
        .keep_alive_timeout(limits.keep_alive_timeout);
    builder
}

fn log_end(ended: Result<(), hyper::Error>) {
    if let Err(error) = ended {
        // Clients often disconnect without notice: only for debugging.
        tracing::debug!(%error, "connection ended");
    }
}
