//! The peer port over real sockets.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::SystemClock;
use rustls::pki_types::ServerName;
use tokio::io::AsyncReadExt;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

use super::*;
use crate::peer_tls::{ConnectError, PeerKey, PinPolicy};
use crate::testing::{Echo, echoed};
use crate::{Role, proof, verify_proof};

const SECRET: &[u8] = b"0123456789abcdef";

fn tls() -> PeerTls {
    PeerTls::new(&PeerKey::generate().unwrap(), Arc::new(SystemClock)).unwrap()
}

struct Server {
    address: String,
    pin: [u8; 32],
    shutdown: CancellationToken,
    task: JoinHandle<Result<(), ListenError>>,
}

fn start() -> Server {
    let tls = tls();
    let pin = *tls.spki_sha256();
    let port = TcpPort::bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let address = port.local_addr().to_string();
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(serve_peers(
        port,
        tls,
        Limits::of_peers(),
        Echo,
        |_| false,
        shutdown.clone(),
    ));
    Server {
        address,
        pin,
        shutdown,
        task,
    }
}

/// Connects as soon as the port is open.
async fn connect(
    tls: &PeerTls,
    server: &Server,
    policy: PinPolicy,
) -> Result<(tonic::transport::Channel, PeerConnection), ConnectError> {
    let attempt = async {
        loop {
            match tls.connect(&server.address, policy).await {
                Err(ConnectError::Unreachable { .. }) => tokio::task::yield_now().await,
                other => return other,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), attempt)
        .await
        .expect("the port opens")
}

#[test]
fn from_pkcs8_restores_the_key() {
    let key = PeerKey::generate().unwrap();
    let again = PeerKey::from_pkcs8(&key.to_pkcs8()).unwrap();
    assert_eq!(key.spki_sha256(), again.spki_sha256());
    assert_ne!(
        key.spki_sha256(),
        PeerKey::generate().unwrap().spki_sha256()
    );
    assert!(PeerKey::from_pkcs8(b"no key").is_err());
}

#[tokio::test]
async fn connect_both_sides_have_the_same_exporter() {
    let server = start();
    let client = tls();
    let (channel, connection) = connect(&client, &server, PinPolicy::Exactly(server.pin))
        .await
        .unwrap();
    assert_eq!(connection.remote_spki_sha256(), &server.pin);
    assert_eq!(connection.local_spki_sha256(), client.spki_sha256());
    assert_eq!(
        echoed(channel).await.unwrap(),
        format!(
            "peer {} {}",
            hex::encode(client.spki_sha256()),
            hex::encode(connection.exporter())
        )
    );
    let lazy = client.channel(&server.address, server.pin);
    assert!(echoed(lazy).await.is_ok());
    server.shutdown.cancel();
    server.task.await.unwrap().unwrap();
}

#[tokio::test]
async fn connect_wrong_key_is_refused() {
    let server = start();
    let client = tls();
    let mut wrong = server.pin;
    wrong[31] ^= 1;
    let refused = connect(&client, &server, PinPolicy::Exactly(wrong)).await;
    assert!(
        matches!(refused, Err(ConnectError::Handshake { .. })),
        "{refused:?}"
    );
    let lazy = client.channel(&server.address, wrong);
    assert!(echoed(lazy).await.is_err());
}

#[tokio::test]
async fn verify_proof_of_another_connection_is_false() {
    let server = start();
    let client = tls();
    let policy = PinPolicy::AnyForBootstrap;
    let (channel, first) = connect(&client, &server, policy).await.unwrap();
    let (_, second) = connect(&client, &server, policy).await.unwrap();
    assert_ne!(first.exporter(), second.exporter());
    // The first connection as the server sees it.
    let said = echoed(channel).await.unwrap();
    let exporter = hex::decode(said.rsplit(' ').next().unwrap()).unwrap();
    let seen = PeerConnection::for_tests(
        *client.spki_sha256(),
        server.pin,
        exporter.try_into().unwrap(),
    );
    assert!(verify_proof(
        SECRET,
        Role::Client,
        &seen,
        &proof(SECRET, Role::Client, &first)
    ));
    assert!(!verify_proof(
        SECRET,
        Role::Client,
        &seen,
        &proof(SECRET, Role::Client, &second)
    ));
    assert!(verify_proof(
        SECRET,
        Role::Server,
        &first,
        &proof(SECRET, Role::Server, &seen)
    ));
    assert!(!verify_proof(
        SECRET,
        Role::Server,
        &second,
        &proof(SECRET, Role::Server, &seen)
    ));
}

#[tokio::test]
async fn connect_channel_never_reconnects() {
    let server = start();
    let client = tls();
    let (channel, _) = connect(&client, &server, PinPolicy::AnyForBootstrap)
        .await
        .unwrap();
    server.shutdown.cancel();
    server.task.await.unwrap().unwrap();
    assert!(echoed(channel.clone()).await.is_err());
    // The channel does not connect to another server at the same address.
    let port = TcpPort::bind(server.address.parse().unwrap()).unwrap();
    let _other = tokio::spawn(serve_peers(
        port,
        tls(),
        Limits::of_peers(),
        Echo,
        |_| false,
        CancellationToken::new(),
    ));
    for _ in 0..10 {
        assert!(echoed(channel.clone()).await.is_err());
        tokio::task::yield_now().await;
    }
}

/// Whether the server accepts a client with this TLS version, with or without a key.
async fn accepts(
    server: &Server,
    version: &'static rustls::SupportedProtocolVersion,
    with_key: bool,
) -> bool {
    // Waits until the port is open.
    connect(&tls(), server, PinPolicy::AnyForBootstrap)
        .await
        .unwrap();
    let builder = rustls::ClientConfig::builder_with_provider(chancery_tls::provider())
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(crate::peer_tls::any_key_for_tests());
    let mut config = if with_key {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = rcgen::CertificateParams::default()
            .self_signed(&pair)
            .unwrap();
        let key = rustls::pki_types::PrivateKeyDer::Pkcs8(pair.serialize_der().into());
        builder
            .with_client_auth_cert(vec![certificate.der().clone()], key)
            .unwrap()
    } else {
        builder.with_no_client_auth()
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = TcpStream::connect(&server.address).await.unwrap();
    let name = ServerName::try_from("x").unwrap();
    match TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
    {
        Err(_) => false,
        // With TLS 1.3, a client sees the refusal only when it reads.
        Ok(mut stream) => matches!(stream.read(&mut [0; 9]).await, Ok(1..)),
    }
}

#[tokio::test]
async fn serve_peers_tls_1_2_or_missing_key_is_refused() {
    let server = start();
    assert!(accepts(&server, &rustls::version::TLS13, true).await);
    assert!(!accepts(&server, &rustls::version::TLS12, true).await);
    assert!(!accepts(&server, &rustls::version::TLS13, false).await);
}
