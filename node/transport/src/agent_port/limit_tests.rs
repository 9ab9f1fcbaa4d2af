//! The limits of the agent port: below each of them clients are served, above they are not.

use tokio::sync::Semaphore;

use super::*;
use crate::{AgentPortLimits, Descriptors, Resources};

/// The HTTP/2 preface: magic and empty SETTINGS.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// Time in which something must not happen.
const QUIET_TIME: Duration = Duration::from_millis(300);

async fn stream(address: SocketAddr) -> ClientStream {
    let config = Arc::new(client(None, rustls::DEFAULT_VERSIONS));
    handshake(address, config).await.unwrap()
}

/// Whether the server closes the connection within `limit`.
async fn closes(stream: &mut (impl tokio::io::AsyncRead + Unpin), limit: Duration) -> bool {
    let ended = async {
        let mut some = [0; 64];
        while matches!(stream.read(&mut some).await, Ok(1..)) {}
    };
    tokio::time::timeout(limit, ended).await.is_ok()
}

/// Connects, and retries until a call succeeds: closed connections count until the server has
/// noticed their end.
async fn connect_when_admitted(address: SocketAddr) -> Channel {
    let attempt = async {
        loop {
            let channel = channel(address, None);
            if echoed(channel.clone()).await.is_ok() {
                return channel;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIME_LIMIT, attempt)
        .await
        .expect("a connection is admitted")
}

#[tokio::test]
async fn connections_per_source_above_limit_are_refused() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        connections_per_source_max: 2,
        ..limits()
    };
    let server = Server::start(&ca, limits, Echo).await;
    let first = connect_when_admitted(server.address).await;
    let _second = connect_when_admitted(server.address).await;
    assert!(
        echoed(channel(server.address, None)).await.is_err(),
        "third"
    );
    drop(first);
    connect_when_admitted(server.address).await;
}

#[tokio::test]
async fn anonymous_per_source_above_limit_are_refused() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        connections_per_source_max: 3,
        anonymous_per_source_max: 1,
        ..limits()
    };
    let server = Server::start(&ca, limits, Echo).await;
    let first = connect_when_admitted(server.address).await;
    assert!(
        echoed(channel(server.address, None)).await.is_err(),
        "second without a certificate"
    );
    let agent = channel(server.address, Some(&ca.leaf(AGENT, 7)));
    assert!(echoed(agent).await.unwrap().starts_with("certificate "));
    drop(first);
    connect_when_admitted(server.address).await;
}

#[tokio::test]
async fn connections_near_open_file_limit_are_refused() {
    let ca = TestCa::new("example.org");
    let descriptors = Descriptors::limited(1 << 20);
    let limits = Limits {
        // So that no timeout closes the connection.
        handshake_timeout: 10 * TIME_LIMIT,
        ..limits().beside(&descriptors)
    };
    let server = Server::start(&ca, limits, Echo).await;
    let _before = connect_when_admitted(server.address).await;
    // Every descriptor is close to this limit.
    descriptors.limit_to(1);
    let mut refused = TcpStream::connect(server.address).await.unwrap();
    assert!(closes(&mut refused, TIME_LIMIT).await);
    descriptors.limit_to(1 << 20);
    descriptors.check();
    connect_when_admitted(server.address).await;
}

/// The server's initial windows for a stream and for the connection (RFC 9113 §6.5.2, §6.9).
async fn windows(stream: &mut ClientStream) -> (u32, u32) {
    let (mut of_stream, mut of_connection) = (None, None);
    stream.write_all(PREFACE).await.unwrap();
    while of_stream.is_none() || of_connection.is_none() {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; length as usize];
        stream.read_exact(&mut payload).await.unwrap();
        let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap());
        match head[3] {
            4 if head[4] == 0 => {
                let mut settings = payload.chunks(6);
                let window = settings.find(|setting| setting[..2] == [0, 4]);
                of_stream = Some(window.map_or(65_535, |setting| number(&setting[2..])));
            }
            8 => of_connection = Some(65_535 + number(&payload)),
            _ => {}
        }
    }
    (of_stream.unwrap(), of_connection.unwrap())
}

#[tokio::test]
async fn flow_control_windows_are_small() {
    let ca = TestCa::new("example.org");
    let settings = AgentPortLimits {
        max_connections: Some(100),
        derived_connections_min: 0,
        max_connections_per_source: Some(100),
        max_anonymous_connections_per_source: 100,
        max_handshakes: 100,
        handshake_timeout: TIME_LIMIT,
        max_streams_per_connection: 100,
        max_connection_age: TIME_LIMIT,
        connection_drain: TIME_LIMIT,
        max_memory: None,
    };
    let resources = Resources {
        memory_bytes: None,
        open_files: 1_024,
    };
    let server = Server::start(&ca, Limits::of_agents(&settings, resources), Echo).await;
    let mut stream = stream(server.address).await;
    let read = tokio::time::timeout(TIME_LIMIT, windows(&mut stream)).await;
    assert_eq!(read.unwrap(), (64 << 10, 256 << 10));
}

#[tokio::test]
async fn calls_above_stream_limit_wait() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        streams_max: 2,
        ..limits()
    };
    let held = Held::new();
    let server = Server::start(&ca, limits, held.clone()).await;
    let channel = channel(server.address, None);
    // After this call, the client has the server's settings.
    called(&channel, "/free").await.unwrap();
    let calls: Vec<_> = (0..3)
        .map(|_| {
            let channel = channel.clone();
            tokio::spawn(async move { called(&channel, "/held").await })
        })
        .collect();
    let started = |count| held.started.acquire_many(count);
    started(2).await.unwrap().forget();
    assert!(
        tokio::time::timeout(QUIET_TIME, started(1)).await.is_err(),
        "a third call started"
    );
    held.release.add_permits(1);
    let third = tokio::time::timeout(TIME_LIMIT, started(1)).await;
    third
        .expect("the third call starts when another ends")
        .unwrap()
        .forget();
    held.release.add_permits(Semaphore::MAX_PERMITS >> 4);
    for call in calls {
        call.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn handshakes_above_limit_wait_and_silent_clients_do_not_count() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        handshakes_max: 1,
        handshake_timeout: TIME_LIMIT,
        ..limits()
    };
    let server = Server::start(&ca, limits, Echo).await;
    // Silent clients take no handshake slot.
    let silent: Vec<_> = [(); 5].map(|()| TcpStream::connect(server.address)).into();
    let _silent = futures::future::join_all(silent).await;
    connect_when_admitted(server.address).await;
    // This client starts a handshake: the header announces a record of 512 bytes.
    let mut started = TcpStream::connect(server.address).await.unwrap();
    started
        .write_all(b"\x16\x03\x01\x02\x00\x01")
        .await
        .unwrap();
    let config = Arc::new(client(None, rustls::DEFAULT_VERSIONS));
    let address = server.address;
    let next = tokio::spawn(async move {
        // The server may read the bytes of the first client later than this connection.
        loop {
            let attempt = handshake(address, config.clone());
            if tokio::time::timeout(QUIET_TIME, attempt).await.is_err() {
                break handshake(address, config).await;
            }
        }
    });
    tokio::time::sleep(QUIET_TIME * 2).await;
    assert!(!next.is_finished(), "a second handshake succeeded");
    drop(started);
    let next = tokio::time::timeout(TIME_LIMIT, next).await;
    next.expect("the slot is free again").unwrap().unwrap();
}

#[tokio::test]
async fn clients_without_preface_are_disconnected() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        handshake_timeout: QUIET_TIME * 2,
        ..limits()
    };
    let server = Server::start(&ca, limits, Echo).await;
    let mut silent = stream(server.address).await;
    let mut half = stream(server.address).await;
    half.write_all(&PREFACE[..PREFACE.len() - 1]).await.unwrap();
    let mut speaks = stream(server.address).await;
    speaks.write_all(PREFACE).await.unwrap();
    assert!(closes(&mut silent, TIME_LIMIT).await, "silent");
    assert!(closes(&mut half, TIME_LIMIT).await, "half a preface");
    assert!(
        !closes(&mut speaks, QUIET_TIME * 3).await,
        "a client of HTTP/2"
    );
}

#[tokio::test]
async fn clients_without_ping_response_are_disconnected() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        keep_alive_interval: Duration::from_millis(100),
        keep_alive_timeout: Duration::from_millis(400),
        ..limits()
    };
    let server = Server::start(&ca, limits, Held::new()).await;
    let mut gone = stream(server.address).await;
    gone.write_all(PREFACE).await.unwrap();
    let responds = channel(server.address, None);
    let from = called(&responds, "/free").await.unwrap();
    // Its kernel acknowledges the pings, but no client responds.
    assert!(closes(&mut gone, TIME_LIMIT).await);
    tokio::time::sleep(Duration::from_millis(600)).await;
    assert_eq!(
        called(&responds, "/free").await.unwrap(),
        from,
        "the same connection"
    );
}

#[tokio::test]
async fn metadata_above_limit_is_refused() {
    let ca = TestCa::new("example.org");
    let server = Server::start(&ca, limits(), Echo).await;
    let channel = channel(server.address, None);
    let with = |bytes: usize| {
        let request = http::Request::builder()
            .method("POST")
            .uri("/echo")
            .header("x-long", "v".repeat(bytes))
            .body(tonic::body::Body::empty())
            .unwrap();
        tower::ServiceExt::oneshot(channel.clone(), request)
    };
    assert!(with(15 << 10).await.unwrap().status().is_success());
    let refused = with(17 << 10).await;
    assert!(
        refused.as_ref().map_or(true, |r| !r.status().is_success()),
        "{refused:?}"
    );
    assert!(with(1).await.is_ok(), "the connection stays open");
}

#[tokio::test]
async fn connections_end_at_their_maximum_age() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        age_max: Some(Duration::from_secs(2)),
        drain: Duration::ZERO,
        ..limits()
    };
    let held = Held::new();
    let server = Server::start(&ca, limits, held.clone()).await;
    let channel = channel(server.address, None);
    let from = called(&channel, "/free").await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(
        called(&channel, "/free").await.unwrap(),
        from,
        "the same connection"
    );
    // With `drain` 0, a call in progress does not delay the end.
    let call = tokio::spawn(async move { called(&channel, "/held").await });
    let ended = tokio::time::timeout(Duration::from_secs(10), call).await;
    assert!(ended.expect("the connection ends").unwrap().is_err());
}

#[tokio::test]
async fn server_name_of_the_client_is_ignored() {
    let ca = TestCa::new("example.org");
    let server = Server::start(&ca, limits(), Echo).await;
    let config = Arc::new(client(None, rustls::DEFAULT_VERSIONS));
    let mut without = client(None, rustls::DEFAULT_VERSIONS);
    without.enable_sni = false;
    let names = ["spire-server.example", "127.0.0.1", "xn--nothing.test"];
    for (config, name) in names
        .iter()
        .map(|name| (config.clone(), *name))
        .chain([(Arc::new(without), "no.name.sent")])
    {
        let stream = TcpStream::connect(server.address).await.unwrap();
        let name = ServerName::try_from(name).unwrap();
        let stream = TlsConnector::from(config)
            .connect(name, stream)
            .await
            .unwrap();
        let (_, session) = stream.get_ref();
        assert_eq!(session.alpn_protocol(), Some(&b"h2"[..]));
        assert_eq!(session.peer_certificates().map(<[_]>::len), Some(1));
    }
}

/// A ClientHello with `version` as the highest TLS version (0x0301 is TLS 1.0).
fn hello(version: u16) -> Vec<u8> {
    let [high, low] = version.to_be_bytes();
    let mut body = vec![high, low];
    body.extend([7; 32]);
    // No session; ECDHE-ECDSA with AES-GCM and with AES-CBC; no compression.
    body.extend([0, 0, 4, 0xc0, 0x2b, 0xc0, 0x09, 1, 0]);
    // Groups: P-256. Point format: uncompressed. Signatures: ECDSA with SHA-256.
    // ALPN: h2.
    let extensions: &[u8] = &[
        0, 10, 0, 4, 0, 2, 0, 23, 0, 11, 0, 2, 1, 0, 0, 13, 0, 4, 0, 2, 4, 3, 0, 16, 0, 5, 0, 3, 2,
        b'h', b'2',
    ];
    body.extend([0, extensions.len() as u8]);
    body.extend(extensions);
    let length = body.len() as u8;
    let message = [&[1, 0, 0, length][..], &body].concat();
    [&[0x16, 3, 1, 0, length + 4][..], &message].concat()
}

#[tokio::test]
async fn tls_below_1_2_is_refused() {
    let ca = TestCa::new("example.org");
    let server = Server::start(&ca, limits(), Echo).await;
    for (version, record) in [(0x0303, 0x16), (0x0302, 0x15), (0x0301, 0x15)] {
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        stream.write_all(&hello(version)).await.unwrap();
        let mut answer = [0; 7];
        let read = tokio::time::timeout(TIME_LIMIT, stream.read_exact(&mut answer)).await;
        read.unwrap().unwrap();
        assert_eq!(answer[0], record, "{version:#x}: {answer:x?}");
        // Alert: fatal, protocol_version.
        assert!(
            record == 0x16 || answer[5..] == [2, 70],
            "{version:#x}: {answer:x?}"
        );
    }
}
