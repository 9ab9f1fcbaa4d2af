//! Serves the HTTP/2 connections of a listener, and closes them when they end or are evicted.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use chancery_base::process::raise_open_files;
use chancery_conditions::catalogue::process::CONNECTIONS_REFUSED;
use chancery_http2::DrainedBody;
use http::Request;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::attest::Caller;
use super::call_slots::CallLimits;
use super::connection_slots::{ConnectionSlot, ConnectionSlots};
use super::http2_authority::AnyAuthority;
use super::limits::Limits;
use super::request_body::RequestLimiter;
use crate::telemetry::Call;

/// Pause after a failed `accept`, for example if the system is out of memory.
const ACCEPT_ERROR_WAIT: Duration = Duration::from_millis(50);
/// HTTP/2 window of a connection, in bytes; the largest token has 64 KiB.
const WINDOW_BYTES: u32 = 256 << 10;
/// Time for a client to read the last messages before its connection is closed.
const DRAIN: Duration = Duration::from_secs(1);

/// The connection of a request; an extension of each request.
#[derive(Clone)]
pub(super) struct Connection {
    /// `None` if the process could not be identified.
    pub(super) caller: Option<Arc<Caller>>,
    pub(super) slot: Arc<ConnectionSlot>,
}

/// The gRPC services of a listener. Cheap to clone.
#[derive(Clone)]
pub(super) struct Services {
    starting: Routes,
    waits: fn(&str) -> bool,
    ready: watch::Receiver<Option<Routes>>,
}

impl Services {
    /// Services that are ready.
    pub(super) fn new(routes: Routes) -> Self {
        Self::until_ready(routes, |_| false, watch::channel(None).1)
    }

    /// Until `ready` has routes, calls of the methods for which `waits` returns true wait, and `starting`
    /// serves the others.
    pub(super) fn until_ready(
        starting: Routes,
        waits: fn(&str) -> bool,
        ready: watch::Receiver<Option<Routes>>,
    ) -> Self {
        Self {
            starting: starting.prepare(),
            waits,
            ready,
        }
    }

    async fn routes_for(mut self, method: &str) -> Result<Routes, Status> {
        if (self.waits)(method) && self.ready.wait_for(Option::is_some).await.is_err() {
            return Err(Status::unavailable("the agent is stopping"));
        }
        let ready = self.ready.borrow().clone();
        Ok(ready.unwrap_or(self.starting))
    }
}

/// Waits for a connection, and logs errors.
pub(crate) async fn accept<T, F: Future<Output = io::Result<T>>>(accept: impl Fn() -> F) -> T {
    loop {
        match accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                CONNECTIONS_REFUSED.note("", format!("cannot accept a connection: {error}"));
                tokio::time::sleep(ACCEPT_ERROR_WAIT).await;
            }
        }
    }
}

/// Serves the connections of one listener. Cheap to clone.
#[derive(Clone)]
pub(super) struct Http2Server {
    slots: ConnectionSlots,
    http2: Arc<http2::Builder<TokioExecutor>>,
    limiter: RequestLimiter,
    calls: CallLimits,
    /// Calls whose response has not begun.
    unanswered: TaskTracker,
    services: Services,
}

impl Http2Server {
    pub(super) fn new(services: Services, limits: &Limits) -> Self {
        let calls = CallLimits::new(limits.streams_per_connection);
        let mut http2 = chancery_http2::connection::builder(TokioExecutor::new());
        http2
            .max_concurrent_streams(calls.http2_streams())
            .initial_connection_window_size(WINDOW_BYTES);
        Self {
            slots: ConnectionSlots::new(limits, raise_open_files()),
            http2: Arc::new(http2),
            limiter: RequestLimiter::new(),
            calls,
            unanswered: TaskTracker::new(),
            services,
        }
    }

    /// Waits until the response of every call has begun.
    pub(super) async fn all_answered(&self) {
        self.unanswered.close();
        self.unanswered.wait().await;
    }

    /// A slot for a connection of a user. Logs why there is none.
    pub(super) fn acquire(&self, uid: io::Result<u32>) -> Option<Arc<ConnectionSlot>> {
        let slot = uid.and_then(|uid| {
            let full = || format!("the limit is reached, in total or for user {uid}");
            self.slots
                .acquire(uid)
                .ok_or_else(|| io::Error::other(full()))
        });
        let slot = slot.inspect_err(|error| {
            tracing::warn!(%error, "refused a connection");
            CONNECTIONS_REFUSED.note("", format!("refused a connection: {error}"));
        });
        slot.ok().map(Arc::new)
    }

    /// Serves a connection until it ends, is evicted, or `end` is ready. `peer` becomes an
    /// extension of each request.
    pub(super) async fn serve(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        slot: &ConnectionSlot,
        peer: impl Clone + Send + Sync + 'static,
        end: impl Future<Output = ()>,
    ) {
        let Self {
            limiter,
            unanswered,
            services,
            ..
        } = self;
        let calls = self.calls.slots();
        let uid = slot.uid();
        let closing = CancellationToken::new();
        let request_closing = closing.clone();
        let handler = service_fn(move |request: Request<Incoming>| {
            let (mut head, body) = request.into_parts();
            head.extensions.insert(peer.clone());
            let mut call = Call::begin(head.uri.path());
            let body = Body::new(DrainedBody::new(body, request_closing.clone()));
            let slot = calls.acquire(uid);
            let services = services.clone();
            let limiter = limiter.clone();
            unanswered.track_future(async move {
                let response = async {
                    slot.as_ref().map_err(Status::clone)?;
                    let routes = services.routes_for(head.uri.path()).await?;
                    // After the wait, because the time limit of the request begins here.
                    let (body, _permit) = limiter.limit(head.uri.path(), body);
                    let Ok(response) = routes.oneshot(Request::from_parts(head, body)).await;
                    Ok(response)
                };
                let response = response.await.unwrap_or_else(Status::into_http);
                call.responded(response.headers());
                Ok::<_, Infallible>(response.map(|body| {
                    Body::new(body.map_frame(move |frame| {
                        // A stream keeps its slot until it ends.
                        let _held = &slot;
                        if let Some(trailers) = frame.trailers_ref() {
                            call.read_status(trailers);
                        }
                        frame
                    }))
                }))
            })
        });
        let stream = TokioIo::new(AnyAuthority::new(stream));
        let mut connection = pin!(self.http2.serve_connection(stream, handler));
        tokio::select! {
            served = connection.as_mut() => return report(served),
            // Closed at once: its file descriptors are needed.
            () = slot.evicted() => return tracing::debug!("evicted a connection"),
            () = end => {}
        }
        connection.as_mut().graceful_shutdown();
        closing.cancel();
        if let Ok(served) = tokio::time::timeout(DRAIN, connection).await {
            report(served);
        }
    }
}

fn report(served: Result<(), hyper::Error>) {
    if let Err(error) = served {
        // Clients disconnect all the time; operators need no warning.
        tracing::debug!(%error, "a connection ended");
    }
}
