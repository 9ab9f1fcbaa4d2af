//! A full agent port: who is served, and what the others receive.

use http::header::USER_AGENT;
use tonic::{Code, Status};

use super::*;
use crate::{Standing, Standings, pushback};

const ADMIN: &str = "spiffe://example.org/admin";

/// Limits with an overflow and a reserve. [`ADMIN`] may use the reserve, and all agents are attested.
fn with_overflow(connections_max: u32) -> Limits {
    Limits {
        connections_max,
        overflow_max: 8,
        reserve_max: 2,
        handshake_timeout: 10 * TIME_LIMIT,
        standings: Standings::new(|caller| match caller.id() {
            Some(id) if id.as_str() == ADMIN => Standing::Reserved("administrators".into()),
            Some(id) if id.is_agent() => Standing::Host(id.clone()),
            _ => Standing::Other,
        }),
        ..limits()
    }
}

/// A server that has no connection.
async fn start(ca: &TestCa, limits: Limits) -> Server {
    let usage = limits.usage.clone();
    let server = Server::start(ca, limits, Echo).await;
    // The server accepts this connection after those of `Server::start`.
    let mut last = TcpStream::connect(server.address).await.unwrap();
    last.shutdown().await.unwrap();
    let all_closed = async {
        let _ = last.read(&mut [0]).await;
        while usage.open() > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIME_LIMIT, all_closed).await.unwrap();
    server
}

/// A connection with this ID that has been served.
async fn served(server: &Server, ca: &TestCa, id: &str) -> Channel {
    let channel = channel(server.address, Some(&ca.leaf(id, 7)));
    assert!(echoed(channel.clone()).await.unwrap().contains(id));
    channel
}

/// The status of a call on a new connection; `None` if the server closes the connection.
async fn refusal(server: &Server, leaf: &TestLeaf, user_agent: &str) -> Option<Status> {
    let config = Arc::new(client(Some(leaf), rustls::DEFAULT_VERSIONS));
    let stream = handshake(server.address, config).await.ok()?;
    let (client, connection) = h2::client::handshake(stream).await.ok()?;
    tokio::spawn(connection);
    let request = http::Request::post("https://server/echo")
        .header(USER_AGENT, user_agent)
        .body(())
        .unwrap();
    let (response, _) = client
        .ready()
        .await
        .ok()?
        .send_request(request, true)
        .ok()?;
    Some(Status::from_header_map(response.await.ok()?.headers()).expect("a gRPC status"))
}

#[tokio::test]
async fn full_port_names_the_cause_and_serves_administrators() {
    let ca = TestCa::new("example.org");
    let limits = with_overflow(1);
    let usage = limits.usage.clone();
    let server = start(&ca, limits).await;
    let host = served(&server, &ca, AGENT).await;

    let status = refusal(&server, &ca.leaf(AGENT, 8), "tonic").await.unwrap();
    assert_eq!(status.code(), Code::ResourceExhausted);
    let cause = "its limit of 1 connections, set by api.max_connections";
    assert!(status.message().contains(cause), "{status:?}");
    assert!(pushback::told(&status).unwrap() >= Duration::from_secs(5));

    let _admin = served(&server, &ca, ADMIN).await;
    let anonymous = echoed(channel(server.address, None)).await;
    assert_eq!(anonymous.unwrap(), "anonymous");
    assert!(echoed(host.clone()).await.is_ok());
    assert_eq!(usage.open(), 1);
    assert_eq!(
        Vec::from_iter(usage.refused()),
        [("api.max_connections", 1)]
    );
}

#[tokio::test]
async fn full_port_with_silent_clients_in_the_overflow_serves_administrators() {
    let ca = TestCa::new("example.org");
    let server = start(&ca, with_overflow(1)).await;
    let _host = served(&server, &ca, AGENT).await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(TcpStream::connect(server.address).await.unwrap());
    }
    let _admin = served(&server, &ca, ADMIN).await;
    for evicted in &mut silent[..12] {
        let end = tokio::time::timeout(TIME_LIMIT, evicted.read(&mut [0])).await;
        assert!(matches!(end, Ok(Ok(0) | Err(_))), "{end:?}");
    }
}

#[tokio::test]
async fn full_port_closes_an_anonymous_connection_soon() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        anonymous_age_max: None,
        ..with_overflow(1)
    };
    let server = start(&ca, limits).await;
    let _host = served(&server, &ca, AGENT).await;
    let config = Arc::new(client(None, rustls::DEFAULT_VERSIONS));
    let stream = handshake(server.address, config).await.unwrap();
    let (_client, connection) = h2::client::handshake(stream).await.unwrap();
    assert!(tokio::time::timeout(TIME_LIMIT, connection).await.is_ok());
}

#[tokio::test]
async fn full_port_names_the_cause_to_spires_agent_once_and_admits_it_when_there_is_room() {
    let ca = TestCa::new("example.org");
    let limits = with_overflow(1);
    let usage = limits.usage.clone();
    let server = start(&ca, limits).await;
    let host = served(&server, &ca, "spiffe://example.org/spire/agent/first").await;
    let leaf = ca.leaf(AGENT, 8);
    assert!(refusal(&server, &leaf, "grpc-go/1.80.0").await.is_some());
    assert!(refusal(&server, &leaf, "grpc-go/1.80.0").await.is_none());
    drop(host);
    let has_room = async {
        while usage.open() > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIME_LIMIT, has_room).await.unwrap();
    served(&server, &ca, AGENT).await;
}

#[tokio::test]
async fn hosts_behind_one_address_exceed_its_limit_but_one_host_does_not() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        connections_per_source_max: 4,
        connections_per_host_max: 2,
        ..with_overflow(100)
    };
    let server = start(&ca, limits).await;
    let mut open = Vec::new();
    for number in 0..10 {
        open.push(served(&server, &ca, &format!("{AGENT}{number}")).await);
    }
    // The first two hosts count for the address. This host may have two of its own, and the other two of the address.
    for _ in 0..4 {
        open.push(served(&server, &ca, AGENT).await);
    }
    let status = refusal(&server, &ca.leaf(AGENT, 8), "tonic").await.unwrap();
    let key = "api.max_connections_per_source";
    assert!(status.message().contains(key), "{status:?}");
    served(&server, &ca, &format!("{AGENT}10")).await;
    served(&server, &ca, ADMIN).await;
}
