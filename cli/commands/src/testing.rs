//! A scripted server, and functions that run a command line in process.
//!
//! The server speaks gRPC directly (one frame for each message, the status in the trailers), so it
//! can answer any method of any service and return the bytes of each request.

#![allow(
    clippy::unwrap_used,
    reason = "only tests use it, also when it is built for another crate"
)]

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::os::unix::net::UnixListener as StdUnixListener;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use bytes::{BufMut as _, Bytes, BytesMut};
use chancery_admin_client::host::Host;
use chancery_api::chancery::cluster::v1::{Authority, Member, OutagePart, StatusResponse};
use chancery_base::release::VERSION_METADATA;
use futures::stream;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use prost::Message;
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::sync::oneshot;

use crate::local_verb::{LocalVerb, RunLocal};

/// The method by which a command asks for the server's version. A script need not have its answer.
pub const DISCOVERY: &str = "/chancery.access.v1.SignIns/GetDiscovery";

/// The response to one call.
pub struct Answer {
    path: &'static str,
    message: Option<Vec<u8>>,
    trailers: HeaderMap,
    /// For the header `chancery-version`.
    version: Option<&'static str>,
}

impl Answer {
    /// `message`, with status OK.
    pub fn ok(path: &'static str, message: &impl Message) -> Self {
        Self::new(path, Some(message.encode_to_vec()), 0, "")
    }

    /// An error, without a message.
    pub fn refusal(path: &'static str, code: i32, text: &'static str) -> Self {
        Self::new(path, None, code, text)
    }

    /// An error with its details.
    pub fn of_status(path: &'static str, status: &tonic::Status) -> Self {
        let mut answer = Self::new(path, None, 0, "");
        status.add_header(&mut answer.trailers).unwrap();
        answer
    }

    /// From a server that sends another version, or none.
    pub fn of_version(self, version: Option<&'static str>) -> Self {
        Self { version, ..self }
    }

    /// Adds a trailer.
    pub fn with(mut self, name: &'static str, value: &'static str) -> Self {
        self.trailers.insert(name, HeaderValue::from_static(value));
        self
    }

    fn new(path: &'static str, message: Option<Vec<u8>>, code: i32, text: &'static str) -> Self {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from(code));
        trailers.insert("grpc-message", HeaderValue::from_static(text));
        Answer {
            path,
            message,
            trailers,
            version: Some(env!("CARGO_PKG_VERSION")),
        }
    }
}

/// The state that the server's thread shares with the test.
#[derive(Default)]
pub(crate) struct Script {
    pub(crate) answers: VecDeque<Answer>,
    pub(crate) requests: Vec<Bytes>,
}

/// A server on its own socket. It stops when it is dropped.
pub struct FakeServer {
    folder: TempDir,
    script: Arc<Mutex<Script>>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl FakeServer {
    /// Starts a server that answers calls with `answers`, in this order. It returns `Unimplemented`
    /// for a call to another method than the next one.
    pub fn start(answers: impl IntoIterator<Item = Answer>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let listener = StdUnixListener::bind(folder.path().join("api.sock")).unwrap();
        listener.set_nonblocking(true).unwrap();
        let script = Arc::new(Mutex::new(Script {
            answers: answers.into_iter().collect(),
            requests: Vec::new(),
        }));
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::spawn({
            let script = script.clone();
            move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .unwrap();
                runtime.block_on(async {
                    let listener = UnixListener::from_std(listener).unwrap();
                    tokio::select! {
                        () = serve(listener, script) => {}
                        _ = stopped => {}
                    }
                });
            }
        });
        FakeServer {
            folder,
            script,
            running: Some((stop, thread)),
        }
    }

    /// The path of its socket.
    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("api.sock")
    }

    /// Runs `chancery` against this server. Words in `line` are separated by spaces.
    pub fn run(&self, line: &str) -> Outcome {
        let socket = self.socket().display().to_string();
        let words = line.split(' ').chain(["-socketPath", &socket]);
        run(&words.collect::<Vec<_>>(), "")
    }

    /// [`FakeServer::run`], called as `spire-server`.
    pub fn run_as_spire(&self, line: &str) -> Outcome {
        let socket = self.socket().display().to_string();
        let words: Vec<_> = line.split(' ').chain(["-socketPath", &socket]).collect();
        run_as_spire(&words, &no_local_verbs)
    }

    /// [`FakeServer::run`] in a terminal, with additional environment variables.
    pub fn run_at_terminal(&self, line: &str, variables: &[(&str, &str)]) -> Outcome {
        let socket = self.socket().display().to_string();
        let words: Vec<_> = line.split(' ').chain(["-socketPath", &socket]).collect();
        run_in("chancery", &words, "", true, variables, &no_local_verbs)
    }

    /// [`FakeServer::run`] with `input` on standard input.
    pub fn run_with_input(&self, line: &str, input: &str) -> Outcome {
        let socket = self.socket().display().to_string();
        let words = line.split(' ').chain(["-socketPath", &socket]);
        run(&words.collect::<Vec<_>>(), input)
    }

    /// All requests so far, encoded.
    pub fn raw_requests(&self) -> Vec<Bytes> {
        self.script.lock().unwrap().requests.clone()
    }

    /// Panics if a response was not used.
    pub fn all_answered(&self) {
        let script = self.script.lock().unwrap();
        let waiting: Vec<_> = script.answers.iter().map(|answer| answer.path).collect();
        assert!(waiting.is_empty(), "calls that were not made: {waiting:?}");
    }

    /// All requests so far, as messages of type `M`.
    pub fn requests<M: Message + Default>(&self) -> Vec<M> {
        let requests = self.all_requests();
        let decode = |bytes: &Bytes| M::decode(bytes.clone()).unwrap();
        requests.iter().map(decode).collect()
    }

    /// The request number `at`, from 0, as a message of type `M`.
    pub fn request<M: Message + Default>(&self, at: usize) -> M {
        M::decode(self.all_requests()[at].clone()).unwrap()
    }

    fn all_requests(&self) -> Vec<Bytes> {
        let script = self.script.lock().unwrap();
        assert!(
            script.answers.is_empty(),
            "not every expected call was made"
        );
        script.requests.clone()
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            let _ = stop.send(());
            let _ = thread.join();
        }
    }
}

async fn serve(listener: UnixListener, script: Arc<Mutex<Script>>) {
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let script = script.clone();
        connections.spawn(async move {
            let service = hyper::service::service_fn(move |request| {
                let script = script.clone();
                async move { answer(request, &script).await }
            });
            // The client reports errors of the connection.
            let _ = auto::Builder::new(TokioExecutor::new())
                .http2_only()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

type Body = StreamBody<stream::Iter<std::vec::IntoIter<Result<Frame<Bytes>, Infallible>>>>;

pub(crate) async fn answer(
    request: Request<Incoming>,
    script: &Mutex<Script>,
) -> Result<Response<Body>, io::Error> {
    const FRAME_HEADER_BYTES: usize = 5;
    let path = request.uri().path().to_owned();
    let body = request
        .into_body()
        .collect()
        .await
        .map_err(io::Error::other)?;
    let message = body.to_bytes().slice(FRAME_HEADER_BYTES..);

    let mut script = script.lock().unwrap();
    let is_scripted = script.answers.front().is_some_and(|next| next.path == path);
    let next = if path == DISCOVERY && !is_scripted {
        Some(Answer::refusal(DISCOVERY, 12, "not what the test expects"))
    } else {
        script.requests.push(message);
        script.answers.pop_front()
    };
    let answer = match next {
        Some(answer) if answer.path == path => answer,
        Some(answer) if answer.path == "hang up" => return Err(io::Error::other("hung up")),
        _ => Answer::refusal("", 12, "not what the test expects"),
    };
    let mut frames = Vec::new();
    if let Some(message) = answer.message {
        let mut frame = BytesMut::new();
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.len()).unwrap());
        frame.put_slice(&message);
        frames.push(Ok(Frame::data(frame.freeze())));
    }
    frames.push(Ok(Frame::trailers(answer.trailers)));
    let mut response = Response::builder().header("content-type", "application/grpc");
    if let Some(version) = answer.version {
        response = response.header(VERSION_METADATA, version);
    }
    Ok(response
        .body(StreamBody::new(stream::iter(frames)))
        .unwrap())
}

/// The result of a command line.
#[derive(Debug)]
pub struct Outcome {
    /// Whether the exit code is 0.
    pub success: bool,
    /// The exit code.
    pub code: u8,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

/// Runs `chancery` with `words`, and `input` on standard input. The environment has one variable: the
/// time zone UTC. A local verb fails.
pub fn run(words: &[&str], input: &str) -> Outcome {
    run_in("chancery", words, input, false, &[], &no_local_verbs)
}

/// [`run`], with `run_local` for local verbs.
pub fn run_with(words: &[&str], input: &str, run_local: RunLocal<'_>) -> Outcome {
    run_in("chancery", words, input, false, &[], run_local)
}

/// [`run_with`], called as `spire-server`.
pub fn run_as_spire(words: &[&str], run_local: RunLocal<'_>) -> Outcome {
    run_in(
        "/opt/spire/bin/spire-server",
        words,
        "",
        false,
        &[],
        run_local,
    )
}

pub(crate) fn no_local_verbs(verb: LocalVerb, _: &mut Host<'_>) -> anyhow::Result<()> {
    anyhow::bail!("this test does not carry out {verb:?}")
}

pub(crate) fn run_in(
    program: &str,
    words: &[&str],
    input: &str,
    stdout_is_terminal: bool,
    variables: &[(&str, &str)],
    run_local: RunLocal<'_>,
) -> Outcome {
    let variable = |name: &str| {
        let mut known = [("TZ", "")].iter().chain(variables);
        let found = known.find(|(known, _)| *known == name)?;
        Some(found.1.to_owned())
    };
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let mut host = Host {
        stdin: &mut input.as_bytes(),
        stdout: &mut out,
        stdout_is_terminal,
        stderr: &mut err,
        variable: &variable,
        now_unix_s: 1_552_410_266,
        commit: None,
        stderr_is_terminal: false,
        stdout_is_file: false,
        bar_width: 0,
        has_plain_errors: false,
        is_spire_server: false,
    };
    let args = std::iter::once(&program).chain(words).map(Into::into);
    let code = crate::run(args, &mut host, run_local) as u8;
    Outcome {
        success: code == 0,
        code,
        out: String::from_utf8(out).unwrap(),
        err: String::from_utf8(err).unwrap(),
    }
}

/// A status with four members, two of them with problems, and two authorities.
pub fn cluster_status() -> StatusResponse {
    let member = |id: &str, role: &str, name: &str| Member {
        id: id.into(),
        role: role.into(),
        api: format!("{name}:8081"),
        peer: format!("{name}:8082"),
        reachable: true,
        applied_index: 1_042,
        state_digest: "abcdef0123456789".into(),
        version: "0.1.0".into(),
        clock_skew_ms: Some(0),
        not_ready: String::new(),
        wanted: if role == "leader" { "voter" } else { role }.into(),
        auto_promote: false,
        replaces: String::new(),
        boot: 2,
        shortfall: String::new(),
        key_backend: "pkcs11".into(),
        backup: None,
        region: String::new(),
    };
    let authority = |kind: &str, id: &str, status: &str, backend: &str, node: &str| Authority {
        kind: kind.into(),
        authority_id: id.into(),
        status: status.into(),
        expires_at: 1_552_410_266,
        backend: backend.into(),
        node_id: node.into(),
    };
    StatusResponse {
        wrappable_keys: false,
        cluster_id: "c-1".into(),
        trust_domain: "example.org".into(),
        node_id: "2".into(),
        leader: Some("1".into()),
        term: 7,
        freshness_ms: Some(12),
        stale_issuance_limit_ms: 600_000,
        members: vec![
            member("1", "leader", "one"),
            member("2", "voter", "two"),
            Member {
                applied_index: 900,
                clock_skew_ms: None,
                not_ready: "its token is locked".into(),
                ..member("3", "learner", "three")
            },
            Member {
                applied_index: 12,
                reachable: false,
                clock_skew_ms: Some(-40),
                ..member("4", "voter", "four")
            },
        ],
        authorities: vec![
            authority("x509", "0a1b", "active", "pkcs11", ""),
            authority("jwt", "kid-1", "prepared", "memory", "2"),
        ],
        advice: Vec::new(),
        conditions: Vec::new(),
        ready: true,
        outage_budget_seconds: 599,
        issuance_mode: "direct".into(),
        authority_scope: "shared".into(),
        scope_left: Vec::new(),
        rotation_waits: Vec::new(),
        weak_defaults: Vec::new(),
        upgrade_actions: Vec::new(),
        failure_tolerance: None,
        hsm_keys_without_backup: 0,
        leader_region: String::new(),
        upstream: None,
        outage_parts: [("freshness", 599), ("authority", 3_600)]
            .map(|(part, seconds)| OutagePart {
                part: part.into(),
                seconds,
            })
            .to_vec(),
        feature_level: 1,
        cluster_clock_ms: 1_552_406_666_000,
        clock_offset_ms: Some(-3),
    }
}
