//! Tests the Workload API over its socket, with hand-made snapshots.

use std::sync::Arc;

use chancery_api::grpc::health::v1::HealthCheckRequest;
use chancery_api::grpc::health::v1::health_check_response::ServingStatus;
use chancery_api::grpc::health::v1::health_client::HealthClient;
use chancery_api::workload as api;
use chancery_base::environment::Stopwatch;
use futures::FutureExt as _;
use tonic::{Code, Request};

use super::testing::{Host, Server, channel, client, own_selector, request};
use super::*;

fn start(settings: Settings) -> Server {
    Server::start(settings, Demand::default())
}

fn ids(answer: &api::X509svidResponse) -> Vec<&str> {
    let ids = answer.svids.iter().map(|svid| svid.spiffe_id.as_str());
    ids.collect()
}

#[tokio::test]
async fn fetch_x509_svid_waits_for_every_identity_then_streams_changes() {
    let demand = Demand::default();
    let server = Server::start(Settings::default(), demand.clone());
    let own = own_selector();
    let host = Host::default()
        .entry("a", &[&own], "")
        .unsigned("b", &[&own], "second")
        .unsigned("others", &["unix:uid:4000000000"], "");
    server.publish(&host);
    let mut client = client(&server.socket()).await;
    let updates = client
        .fetch_x509svid(request(api::X509svidRequest {}))
        .await;
    let mut updates = updates.expect("is served").into_inner();
    // The stream waits for the missing SVID and requests it.
    demand.more().await;
    assert!(demand.is_wanted("b") && !demand.is_wanted("others"));
    assert!(updates.message().now_or_never().is_none());
    let host = host.signed("b");
    server.publish(&host);
    let first = updates
        .message()
        .await
        .expect("goes on")
        .expect("a message");
    assert_eq!(
        ids(&first),
        ["spiffe://example.org/a", "spiffe://example.org/b"]
    );
    assert_eq!(first.svids[1].hint, "second");
    assert_eq!(first.svids[0].x509_svid_key, vec![2; 138]);

    server.publish(&host.signed("a"));
    let second = updates
        .message()
        .await
        .expect("goes on")
        .expect("a message");
    assert_eq!(ids(&second), ids(&first));

    // Without an entry the stream ends as SPIRE's does.
    server.publish(&Host::default());
    let status = updates.message().await.expect_err("has ended");
    assert_eq!(status.code(), Code::PermissionDenied);
    assert_eq!(status.message(), "no identity issued");
    let status = client
        .fetch_x509svid(request(api::X509svidRequest {}))
        .await;
    assert_eq!(status.expect_err("nobody").code(), Code::PermissionDenied);
    drop(updates);
    assert!(!demand.is_wanted("b"));
}

#[tokio::test]
async fn fetch_bundles_without_an_identity_needs_allow_unauthenticated_verifiers() {
    let own = own_selector();
    for allow_unauthenticated_verifiers in [false, true] {
        let server = start(Settings {
            allow_unauthenticated_verifiers,
            ..Settings::default()
        });
        server.publish(&Host::default());
        let mut client = client(&server.socket()).await;
        let x509 = client.fetch_x509_bundles(request(api::X509BundlesRequest {}));
        assert_eq!(x509.await.is_ok(), allow_unauthenticated_verifiers);
        // Bundles need no SVID.
        server.publish(&Host::default().unsigned("a", &[&own], ""));
        let updates = client.fetch_jwt_bundles(request(api::JwtBundlesRequest {}));
        let mut updates = updates.await.expect("is served").into_inner();
        let bundles = updates
            .message()
            .await
            .expect("goes on")
            .expect("a message");
        let keys = &bundles.bundles["spiffe://example.org"];
        assert!(String::from_utf8_lossy(keys).contains("\"kid\": \"key\""));
    }
}

#[tokio::test]
async fn invalid_requests_fail_with_the_codes_of_spire() {
    let mut settings = Settings::default();
    settings.limits.rates.fetch_x509_bundles = 1;
    let server = start(settings);
    server.publish(&Host::default().entry("a", &[&own_selector()], ""));
    let mut client = client(&server.socket()).await;
    let mut doubled = request(api::X509svidRequest {});
    let value = "true".parse().expect("a value");
    doubled.metadata_mut().append("workload.spiffe.io", value);
    for wrong in [Request::new(api::X509svidRequest {}), doubled] {
        let status = client.fetch_x509svid(wrong).await.expect_err("is refused");
        assert_eq!(status.code(), Code::InvalidArgument);
        assert_eq!(status.message(), "security header missing from request");
    }

    let jwt = |audience: &str, id: &str| api::JwtsvidRequest {
        audience: vec![audience.into()],
        spiffe_id: id.into(),
    };
    for (message, code, expected) in [
        (
            jwt("", ""),
            Code::InvalidArgument,
            "audience must be specified",
        ),
        (
            jwt(&"x".repeat((16 << 10) + 1), ""),
            Code::InvalidArgument,
            "the audience has more than",
        ),
        (
            jwt("x", "x"),
            Code::InvalidArgument,
            "invalid requested SPIFFE ID: ",
        ),
        (
            jwt("x", "spiffe://example.org/b"),
            Code::PermissionDenied,
            "no identity issued",
        ),
    ] {
        let status = client
            .fetch_jwtsvid(request(message))
            .await
            .expect_err(expected);
        assert_eq!(status.code(), code);
        assert!(status.message().starts_with(expected), "{status:?}");
    }
    let svids = client
        .fetch_jwtsvid(request(jwt("x", "spiffe://example.org/a")))
        .await;
    assert_eq!(svids.expect("is served").into_inner().svids.len(), 1);

    let status = client.fetch_witsvid(request(api::WitsvidRequest::default()));
    assert_eq!(
        status.await.expect_err("is not there").code(),
        Code::Unimplemented
    );

    let ask = || request(api::X509BundlesRequest {});
    client.fetch_x509_bundles(ask()).await.expect("the first");
    let status = client
        .fetch_x509_bundles(ask())
        .await
        .expect_err("too many");
    assert_eq!(status.code(), Code::Unavailable);
    let wanted = "rate limit exceeded for /SpiffeWorkloadAPI/FetchX509Bundles";
    assert_eq!(status.message(), wanted);

    let mut health = HealthClient::new(channel(&server.socket()).await);
    let healthy = health.check(HealthCheckRequest::default()).await;
    assert_eq!(healthy.expect("answers").into_inner().status, 1);
    let service = "x".repeat(4 << 10);
    let status = health.check(HealthCheckRequest { service }).await;
    assert_eq!(status.expect_err("too large").code(), Code::OutOfRange);
}

#[tokio::test]
async fn call_of_every_method_in_the_proto_finds_its_handler() {
    let server = start(Settings::default());
    let mut client = tonic::client::Grpc::new(channel(&server.socket()).await);
    let methods = chancery_api::METHODS.iter();
    let methods: Vec<_> = methods
        .filter(|path| path.starts_with("/SpiffeWorkloadAPI/"))
        .collect();
    assert_eq!(methods.len(), 7);
    for path in methods
        .into_iter()
        .copied()
        .chain(["/SpiffeWorkloadAPI/Other"])
    {
        client.ready().await.expect("is connected");
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let path_and_query = http::uri::PathAndQuery::from_static(path);
        let called = client.unary(Request::new(()), path_and_query, codec);
        let status = called.await.expect_err("has no security header");
        let is_unknown = status.message().starts_with("unknown method");
        assert_eq!(is_unknown, path.ends_with("/Other"), "{status:?}");
    }
}

#[tokio::test]
async fn health_check_without_new_svids_reports_what_is_missing() {
    let server = start(Settings::default());
    let mut health = HealthClient::new(channel(&server.socket()).await);
    let host = Host::default()
        .entry("a", &[&own_selector()], "")
        .entry("b", &[&own_selector()], "")
        .expired("a");
    let one = "1 of 2 identities have no valid SVID, and no server signs one";
    let both = "2 of 2 identities have no valid SVID, and no server signs one";
    for (host, status, problem) in [
        (
            None,
            ServingStatus::NotServing,
            Some(crate::conditions::STARTING),
        ),
        (Some(&host), ServingStatus::Serving, None),
        (
            Some(&host.clone().signing_fails(true)),
            ServingStatus::Serving,
            Some(one),
        ),
        (
            Some(&host.clone().signing_fails(true).expired("b")),
            ServingStatus::NotServing,
            Some(both),
        ),
        (
            Some(&host.clone().refused("a")),
            ServingStatus::Serving,
            Some(one),
        ),
        (
            Some(&host.clone().refused("a").refused("b")),
            ServingStatus::NotServing,
            Some(both),
        ),
    ] {
        if let Some(host) = host {
            server.publish(host);
        }
        let answer = health.check(HealthCheckRequest::default()).await;
        let answer = answer.expect("answers");
        let found = answer.metadata().get(health::HEALTH_PROBLEM);
        assert_eq!(found.map(|found| found.to_str().expect("a text")), problem);
        assert_eq!(answer.get_ref().status(), status);
    }
}

#[tokio::test]
async fn connect_beyond_the_limit_evicts_idle_connections_first() {
    let mut settings = Settings::default();
    settings.limits.connections = 8;
    let server = start(settings);
    let host = Host::default().entry("a", &[&own_selector()], "");
    server.publish(&host);
    let mut client = client(&server.socket()).await;
    let updates = client.fetch_x509svid(request(api::X509svidRequest {}));
    let mut updates = updates.await.expect("is served").into_inner();
    updates.message().await.expect("a message");
    let mut silent = Vec::new();
    for _ in 0..20 {
        let stream = tokio::net::UnixStream::connect(server.socket()).await;
        silent.push(stream.expect("connects"));
    }
    let mut other = testing::client(&server.socket()).await;
    let served = other.fetch_x509svid(request(api::X509svidRequest {}));
    served.await.expect("there is room");
    let mut read = Vec::new();
    let ended = tokio::io::AsyncReadExt::read_to_end(&mut silent[0], &mut read);
    ended.await.expect("the oldest is closed");
    server.publish(&host.signed("a"));
    updates
        .message()
        .await
        .expect("goes on")
        .expect("a message");
}

/// Measures how long an update takes to reach many workloads, each with its own connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_reaches_200_streams_within_two_seconds() {
    const STREAMS: usize = 200;
    let server = start(Settings::default());
    let own = own_selector();
    let host = Host::default().entry("a", &[&own], "");
    server.publish(&host);
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let mut client = client(&server.socket()).await;
        let updates = client
            .fetch_x509svid(request(api::X509svidRequest {}))
            .await;
        let mut updates = updates.expect("is served").into_inner();
        updates
            .message()
            .await
            .expect("goes on")
            .expect("a message");
        streams.push((client, updates));
    }
    let since = Arc::new(Stopwatch::start());
    let waiting = streams.into_iter().map(|(client, mut updates)| {
        let since = Arc::clone(&since);
        tokio::spawn(async move {
            updates
                .message()
                .await
                .expect("goes on")
                .expect("a message");
            drop(client);
            since.elapsed()
        })
    });
    let waiting: Vec<_> = waiting.collect();
    let published = since.elapsed();
    server.publish(&host.signed("a").entry("b", &[&own], ""));
    let mut times = Vec::new();
    for waiting in waiting {
        times.push(waiting.await.expect("is told") - published);
    }
    times.sort_unstable();
    let (middle, last) = (times[STREAMS / 2], times[STREAMS - 1]);
    println!("an update to {STREAMS} streams: p50 {middle:?}, last {last:?}");
    assert!(last < std::time::Duration::from_secs(2), "{last:?}");
}
