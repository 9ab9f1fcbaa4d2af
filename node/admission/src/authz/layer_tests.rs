//! Tests of the authorization layer.

use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use chancery_transport::{GrpcService, caller_testing};
use futures::future::BoxFuture;
use http::HeaderMap;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use metrics_exporter_prometheus::PrometheusBuilder;
use tonic::Code;

use super::*;
use crate::authz::Role;

const METHOD: &str = "/spire.api.server.entry.v1.Entry/ListEntries";

/// Admits or refuses all calls, and records them.
struct FixedGate(Result<(), Code>, Mutex<Vec<String>>);

impl FixedGate {
    fn new(answer: Result<(), Code>) -> Arc<Self> {
        Arc::new(Self(answer, Mutex::default()))
    }

    fn received(&self) -> Vec<String> {
        self.1.lock().unwrap().clone()
    }
}

#[async_trait]
impl Gate for FixedGate {
    async fn admit(
        &self,
        method: &'static str,
        caller: &Caller,
        _: CallDeadline,
    ) -> Result<Permit, Status> {
        self.1
            .lock()
            .unwrap()
            .push(format!("{} {method}", caller.kind()));
        self.0.map_err(|code| Status::new(code, "no"))?;
        Ok(Permit::for_tests(METHOD, Role::Local, None))
    }
}

/// Routes that need a permit.
#[derive(Clone)]
enum Routes {
    /// Send one message and, if any, trailers with this code.
    Answer(Option<&'static str>),
    /// Never respond.
    Silent,
}

impl Service<Request<Body>> for Routes {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if let Err(status) = Permit::of(request.extensions()) {
            return Box::pin(futures::future::ok(status.into_http()));
        }
        let Self::Answer(code) = *self else {
            return Box::pin(futures::future::pending());
        };
        let trailers = code.map(|code| {
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", code.parse().unwrap());
            Frame::trailers(trailers)
        });
        let message = Frame::data(Bytes::from_static(b"message"));
        let frames: Vec<_> = [message]
            .into_iter()
            .chain(trailers)
            .map(Ok::<_, Status>)
            .collect();
        let body = Body::new(StreamBody::new(futures::stream::iter(frames)));
        Box::pin(futures::future::ok(Response::new(body)))
    }
}

fn request(path: &str, caller: Option<Caller>) -> Request<Body> {
    let mut request = Request::post(path).body(Body::empty()).unwrap();
    if let Some(caller) = caller {
        request.extensions_mut().insert(caller);
    }
    request
}

fn local(path: &str) -> Request<Body> {
    request(path, Some(caller_testing::local()))
}

fn behind<S: GrpcService>(gate: &Arc<FixedGate>, routes: S) -> impl GrpcService {
    let mut file = chancery_config::ConfigFile::new(toml::Table::new());
    let store = chancery_cluster::disk::Margin {
        min_free: 0,
        reserve: 0,
    };
    let audit = Audit::new(chancery_audit::Settings::read(&mut file, None, store));
    GateLayer::new(gate.clone(), audit).layer(routes)
}

/// Runs `calls` and returns the counters.
fn counted(calls: impl Future<Output = ()>) -> Vec<String> {
    let recorder = PrometheusBuilder::new().build_recorder();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    metrics::with_local_recorder(&recorder, || runtime.block_on(calls));
    let text = recorder.handle().render();
    text.lines()
        .filter(|l| l.starts_with("chancery_rpc_total"))
        .map(str::to_owned)
        .collect()
}

fn line(method: &str, code: &str, count: u32) -> String {
    format!("chancery_rpc_total{{method=\"{method}\",code=\"{code}\"}} {count}")
}

#[test]
fn call_admitted_reaches_the_routes_with_a_permit() {
    let gate = FixedGate::new(Ok(()));
    let lines = counted(async {
        let mut service = behind(&gate, Routes::Answer(Some("0")));
        let body = service
            .call(local(METHOD))
            .await
            .unwrap()
            .into_body()
            .collect()
            .await
            .unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
        assert_eq!(body.to_bytes(), "message");
    });
    assert_eq!(gate.received(), [format!("local {METHOD}")]);
    assert_eq!(lines, [line(METHOD, "OK", 1)]);
}

#[test]
fn call_refused_does_not_reach_the_routes() {
    let gate = FixedGate::new(Err(Code::PermissionDenied));
    let lines = counted(async {
        let mut service = behind(&gate, Routes::Answer(Some("0")));
        let response = service
            .call(request(METHOD, Some(caller_testing::anonymous())))
            .await
            .unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["grpc-status"], "7");
        assert_eq!(response.headers()["content-type"], "application/grpc");
        assert!(
            response
                .into_body()
                .collect()
                .await
                .unwrap()
                .to_bytes()
                .is_empty()
        );
    });
    assert_eq!(lines, [line(METHOD, "PermissionDenied", 1)]);
}

#[test]
fn call_without_the_layer_has_no_permit() {
    let lines = counted(async {
        let response = Routes::Answer(Some("0")).call(local(METHOD)).await.unwrap();
        assert_eq!(response.headers()["grpc-status"], "13");
    });
    assert!(lines.is_empty());
}

#[test]
fn call_without_a_caller_is_an_internal_error() {
    let gate = FixedGate::new(Ok(()));
    let lines = counted(async {
        let response = behind(&gate, Routes::Answer(Some("0")))
            .call(request(METHOD, None))
            .await
            .unwrap();
        assert_eq!(response.headers()["grpc-status"], "13");
    });
    assert!(gate.received().is_empty());
    assert_eq!(lines, [line(METHOD, "Internal", 1)]);
}

#[test]
fn call_of_unknown_method_is_unimplemented_and_counted_as_unknown() {
    const CASES: [(&str, &str); 4] = [
        (
            "/spire.api.server.entry.v1.Entry/Nope",
            "unknown method Nope for service spire.api.server.entry.v1.Entry",
        ),
        (
            "/chancery.peer.v1.Raft/Vote",
            "unknown service chancery.peer.v1.Raft",
        ),
        ("/x.Y/Z", "unknown service x.Y"),
        ("/x", "malformed method name: \"/x\""),
    ];
    let gate = FixedGate::new(Ok(()));
    let lines = counted(async {
        let mut service = behind(&gate, Routes::Answer(Some("0")));
        for (path, message) in CASES {
            let response = service.call(local(path)).await.unwrap();
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(
                (status.code(), status.message()),
                (Code::Unimplemented, message)
            );
        }
    });
    assert!(gate.received().is_empty());
    assert_eq!(lines, [line("unknown", "Unimplemented", 4)]);
}

#[test]
fn call_of_local_service_from_the_network_is_unimplemented() {
    const GET_LOGGER: &str = "/spire.api.server.logger.v1.Logger/GetLogger";
    let gate = FixedGate::new(Ok(()));
    counted(async {
        let mut service = behind(&gate, Routes::Answer(Some("0")));
        let admin = caller_testing::certificate("spiffe://here.test/boss", "1", i64::MAX);
        for caller in [caller_testing::anonymous(), admin] {
            let response = service
                .call(request(GET_LOGGER, Some(caller)))
                .await
                .unwrap();
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(status.code(), Code::Unimplemented);
            assert_eq!(
                status.message(),
                "unknown service spire.api.server.logger.v1.Logger"
            );
        }
        assert!(gate.received().is_empty());
        service.call(local(GET_LOGGER)).await.unwrap();
    });
    assert_eq!(gate.received(), [format!("local {GET_LOGGER}")]);
}

#[test]
fn call_without_response_ends_at_its_deadline() {
    let gate = FixedGate::new(Ok(()));
    let lines = counted(async {
        let mut request = local(METHOD);
        request
            .headers_mut()
            .insert("grpc-timeout", "5m".parse().unwrap());
        let answer = behind(&gate, Routes::Silent).call(request);
        let response = tokio::time::timeout(Duration::from_secs(30), answer)
            .await
            .unwrap()
            .unwrap();
        assert_eq!(response.headers()["grpc-status"], "4");
    });
    assert_eq!(lines, [line(METHOD, "DeadlineExceeded", 1)]);
}

#[test]
fn call_of_a_stream_is_counted_with_the_code_in_its_trailers() {
    let gate = FixedGate::new(Ok(()));
    let lines = counted(async {
        let mut service = behind(&gate, Routes::Answer(Some("14")));
        service
            .call(local(METHOD))
            .await
            .unwrap()
            .into_body()
            .collect()
            .await
            .unwrap();
    });
    assert_eq!(lines, [line(METHOD, "Unavailable", 1)]);
}

#[test]
fn call_cancelled_by_the_client_is_counted_as_canceled() {
    let gate = FixedGate::new(Ok(()));
    let lines = counted(async {
        let mut service = behind(&gate, Routes::Answer(Some("0")));
        let response = service.call(local(METHOD)).await.unwrap();
        response.into_body().frame().await.unwrap().unwrap();
        // Also before the response.
        drop(behind(&gate, Routes::Silent).call(local(METHOD)));
    });
    assert_eq!(lines, [line(METHOD, "Canceled", 2)]);
}

#[test]
fn call_without_a_status_is_counted_as_unknown() {
    let gate = FixedGate::new(Ok(()));
    let lines = counted(async {
        let mut service = behind(&gate, Routes::Answer(None));
        service
            .call(local(METHOD))
            .await
            .unwrap()
            .into_body()
            .collect()
            .await
            .unwrap();
    });
    assert_eq!(lines, [line(METHOD, "Unknown", 1)]);
}
