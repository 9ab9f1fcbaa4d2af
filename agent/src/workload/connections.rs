//! Accepts connections to a socket and closes them when they end, are evicted, or their process is
//! gone.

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
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::attest::Caller;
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

/// Accepts and serves connections of processes until the future is dropped.
pub(super) async fn serve(listener: UnixListener, routes: Routes, limits: &Limits) {
    let server = Http2Server::new(routes, limits);
    loop {
        let (stream, _) = accept(|| listener.accept()).await;
        let uid = stream.peer_cred().map(|peer| peer.uid());
        if let Some(slot) = server.acquire(uid) {
            tokio::spawn(serve_process(server.clone(), stream, slot));
        }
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

async fn serve_process(server: Http2Server, stream: UnixStream, slot: Arc<ConnectionSlot>) {
    let caller = match Caller::of(&stream) {
        Ok(caller) => Some(Arc::new(caller)),
        // Its calls fail with this error's status.
        Err(error) => {
            tracing::warn!(%error, "cannot identify the process of a connection");
            None
        }
    };
    let connection = Connection {
        caller: caller.clone(),
        slot: Arc::clone(&slot),
    };
    // Another process may have the connection now. It has to connect again and be attested.
    let invalidated = async {
        match &caller {
            Some(caller) => caller.invalidated().await,
            None => std::future::pending().await,
        }
    };
    server.serve(stream, &slot, connection, invalidated).await;
}

/// Serves the connections of one listener. Cheap to clone.
#[derive(Clone)]
pub(super) struct Http2Server {
    slots: ConnectionSlots,
    http2: Arc<http2::Builder<TokioExecutor>>,
    limiter: RequestLimiter,
    routes: Routes,
}

impl Http2Server {
    pub(super) fn new(routes: Routes, limits: &Limits) -> Self {
        let mut http2 = chancery_http2::connection::builder(TokioExecutor::new());
        http2
            .max_concurrent_streams(limits.streams_per_connection)
            .initial_connection_window_size(WINDOW_BYTES);
        Self {
            slots: ConnectionSlots::new(limits, raise_open_files()),
            http2: Arc::new(http2),
            limiter: RequestLimiter::new(),
            routes: routes.prepare(),
        }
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
            limiter, routes, ..
        } = self;
        let closing = CancellationToken::new();
        let request_closing = closing.clone();
        let handler = service_fn(move |request: Request<Incoming>| {
            let routes = routes.clone();
            let (head, body) = request.into_parts();
            let mut call = Call::begin(head.uri.path());
            let body = Body::new(DrainedBody::new(body, request_closing.clone()));
            let (body, permit) = limiter.limit(head.uri.path(), body);
            let mut request = Request::from_parts(head, body);
            request.extensions_mut().insert(peer.clone());
            async move {
                let response = routes.oneshot(request).await;
                drop(permit);
                response.map(|response| {
                    call.responded(response.headers());
                    response.map(|body| {
                        Body::new(body.map_frame(move |frame| {
                            if let Some(trailers) = frame.trailers_ref() {
                                call.read_status(trailers);
                            }
                            frame
                        }))
                    })
                })
            }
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

#[cfg(test)]
mod tests {
    use chancery_http2::testing::LateClient;

    use super::*;

    #[tokio::test]
    async fn serve_requests_that_end_after_their_responses_keeps_the_connection() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("api.sock");
        let listener = UnixListener::bind(&path).expect("binds");
        // Without services, every call is refused before its request is read.
        let server = tokio::spawn(async move {
            serve(listener, Routes::default(), &Limits::default()).await;
        });
        let stream = UnixStream::connect(&path).await.expect("connects");
        let mut client = LateClient::connect(stream).await.expect("speaks HTTP/2");
        for call in 0..200 {
            let ended = client.call("/SpiffeWorkloadAPI/FetchX509SVID").await;
            ended.unwrap_or_else(|error| panic!("call {call}: {error}"));
        }
        server.abort();
    }
}
