//! Serves a Unix socket from the start of the agent to its stop.
//!
//! gRPC clients pause longer after each failed connection. So the agent accepts connections before it can
//! serve, and their calls wait.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::unix_socket::Listener;
use futures::future::OptionFuture;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use super::attest::Caller;
use super::connection_slots::ConnectionSlot;
use super::connections::{Connection, Http2Server, Services, accept};
use super::limits::Limits;
use super::visibility::Visibility;

/// Time for a client to send its call after it has connected, or to read the response.
const CLIENT_WAIT: Duration = Duration::from_millis(100);
/// Longest wait for unanswered calls when the agent stops.
const ANSWER_WAIT: Duration = Duration::from_secs(1);

/// Accepts connections until it is stopped or dropped.
pub(crate) struct SocketServer {
    ready: watch::Sender<Option<Routes>>,
    stopping: CancellationToken,
    shared: Arc<Shared>,
    _accepting: JoinSet<()>,
}

/// What the connections of a socket share.
struct Shared {
    http2: Http2Server,
    /// `None` if the callers are not workloads.
    visibility: Option<Arc<Visibility>>,
    connections: TaskTracker,
    closing: CancellationToken,
}

impl SocketServer {
    /// Until [`Self::set_ready`], calls of the methods for which `waits` returns true wait, and `starting`
    /// serves the others.
    pub(super) fn start(
        listener: Listener,
        limits: &Limits,
        visibility: Option<Arc<Visibility>>,
        starting: Routes,
        waits: fn(&str) -> bool,
    ) -> Self {
        let ready = watch::Sender::new(None);
        let services = Services::until_ready(starting, waits, ready.subscribe());
        let shared = Arc::new(Shared {
            http2: Http2Server::new(services, limits),
            visibility,
            connections: TaskTracker::new(),
            closing: CancellationToken::new(),
        });
        let stopping = CancellationToken::new();
        let accepting = stopping
            .clone()
            .run_until_cancelled_owned(Arc::clone(&shared).accept_all(listener));
        Self {
            ready,
            stopping,
            shared,
            _accepting: JoinSet::from_iter([async { accepting.await.unwrap_or_default() }]),
        }
    }

    pub(super) fn visibility(&self) -> Option<Arc<Visibility>> {
        self.shared.visibility.clone()
    }

    /// Serves all calls with `routes`, also those that wait.
    pub(super) fn set_ready(&self, routes: Routes) {
        self.ready.send_replace(Some(routes.prepare()));
    }

    /// Leaves new connections to the next agent, and answers the calls that have begun. It does not wait for
    /// streams, which never end.
    pub(crate) async fn stop(&self) {
        let Shared {
            http2,
            connections,
            closing,
            ..
        } = &*self.shared;
        self.stopping.cancel();
        connections.close();
        let _ = timeout(CLIENT_WAIT, connections.wait()).await;
        closing.cancel();
        let _ = timeout(ANSWER_WAIT, http2.all_answered()).await;
        let _ = timeout(CLIENT_WAIT, connections.wait()).await;
    }
}

impl Shared {
    async fn accept_all(self: Arc<Self>, listener: Listener) {
        loop {
            let stream = accept(|| listener.accept()).await;
            let uid = stream.peer_cred().map(|peer| peer.uid());
            if let Some(slot) = self.http2.acquire(uid) {
                self.connections
                    .spawn(Arc::clone(&self).serve(stream, slot));
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: UnixStream, slot: Arc<ConnectionSlot>) {
        let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
        let caller = Caller::of(&stream).map(Arc::new).inspect_err(|error| {
            tracing::warn!(%error, "cannot identify the process of a connection");
        });
        let watching = OptionFuture::from(
            self.visibility
                .as_ref()
                .map(|seen| seen.watch(pid, &caller)),
        );
        let connection = Connection {
            caller: caller.as_ref().ok().cloned(),
            slot: Arc::clone(&slot),
        };
        // Another process may have the connection now. It has to connect again and be attested.
        let invalidated = async {
            match &caller {
                Ok(caller) => caller.invalidated().await,
                Err(_) => std::future::pending().await,
            }
        };
        let end = async {
            tokio::select! {
                () = invalidated => {}
                () = self.closing.cancelled() => {}
                Some(()) = watching => {}
            }
        };
        self.http2
            .clone()
            .serve(stream, &slot, connection, end)
            .await;
    }
}

#[cfg(test)]
mod tests {
    use chancery_api::grpc::health::v1::HealthCheckRequest;
    use chancery_api::grpc::health::v1::health_client::HealthClient;
    use chancery_api::grpc::health::v1::health_server::HealthServer;
    use chancery_client::workload::{Socket, connect};
    use chancery_http2::testing::LateClient;
    use tonic::{Code, Status};

    use super::*;
    use crate::workload::health::HealthService;
    use crate::workload::{SocketFolders, listen};

    struct Served {
        dir: tempfile::TempDir,
        server: SocketServer,
    }

    impl Served {
        /// A server without services, on which every call waits.
        fn start(limits: &Limits) -> Self {
            let dir = tempfile::tempdir().expect("a directory");
            let listener = listen(&dir.path().join("s"), SocketFolders::Closed).expect("listens");
            let server = SocketServer::start(listener, limits, None, Routes::default(), |_| true);
            Self { dir, server }
        }

        /// Starts calls on one connection.
        async fn calls(&self, count: usize) -> JoinSet<Result<(), Status>> {
            let socket = Socket::Unix(self.dir.path().join("s"));
            let client = HealthClient::new(connect(&socket).await.expect("connects"));
            std::iter::repeat_n(client, count)
                .map(|mut client| async move {
                    client.check(HealthCheckRequest::default()).await.map(drop)
                })
                .collect()
        }

        fn set_ready(&self) {
            self.server
                .set_ready(Routes::new(HealthServer::new(HealthService {
                    snapshots: watch::channel(None).1,
                    visibility: None,
                })));
        }
    }

    fn with_streams(streams_per_connection: u32) -> Limits {
        Limits {
            streams_per_connection,
            ..Limits::default()
        }
    }

    #[tokio::test]
    async fn calls_before_ready_wait_and_those_above_the_limit_fail() {
        let served = Served::start(&with_streams(3));
        let mut calls = served.calls(300).await;
        for _ in 3..300 {
            let ended = calls.join_next().await.expect("a call").expect("no panic");
            let refusal = ended.expect_err("is refused");
            assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
        }
        served.set_ready();
        let answers = calls.join_all().await;
        assert!(
            answers.len() == 3 && answers.iter().all(Result::is_ok),
            "{answers:?}"
        );
    }

    #[tokio::test]
    async fn stop_answers_the_calls_that_have_begun() {
        let served = Served::start(&with_streams(1));
        let mut calls = served.calls(2).await;
        // The refusal shows that the other call has begun.
        let refused = calls.join_next().await.expect("a call").expect("no panic");
        refused.expect_err("is refused");
        tokio::join!(served.server.stop(), async {
            served.server.shared.closing.cancelled().await;
            served.set_ready();
        });
        assert!(calls.join_all().await[0].is_ok());
    }

    #[tokio::test]
    async fn serve_requests_that_end_after_their_responses_keeps_the_connection() {
        let served = Served::start(&Limits::default());
        // Without services, every call is refused before its request is read.
        served.server.set_ready(Routes::default());
        let stream = UnixStream::connect(served.dir.path().join("s")).await;
        let mut client = LateClient::connect(stream.expect("connects"))
            .await
            .expect("speaks HTTP/2");
        for call in 0..200 {
            let ended = client.call("/SpiffeWorkloadAPI/FetchX509SVID").await;
            ended.unwrap_or_else(|error| panic!("call {call}: {error}"));
        }
    }
}
