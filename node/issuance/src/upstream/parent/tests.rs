//! A node of a downstream cluster with an upstream server in the same process.

#![allow(clippy::unwrap_used)]

mod server;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use chancery_client::credentials;
use chancery_cluster::state_handle::of_department;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tonic::Code;

use super::*;
use crate::upstream::{ParentIdentity, Proof};
use server::Server;

/// Time limit of every wait.
const DEADLINE: Duration = Duration::from_secs(30);

/// A folder with the server's trust bundle and a join token.
fn files(server: &Server, token: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    server.write_bundle(&dir.path().join("bundle.pem"));
    write_token(dir.path(), token);
    dir
}

fn write_token(dir: &Path, token: &str) {
    let path = dir.join("token");
    std::fs::write(&path, token).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
}

/// A node of the downstream cluster with the files in `dir`.
fn parent(server: &Server, dir: &Path) -> Parent {
    parent_at(&server.address, dir, Proxy::default())
}

fn parent_at(address: &str, dir: &Path, proxy: Proxy) -> Parent {
    let settings = ParentSettings {
        servers: vec![address.to_owned()],
        name: "child".into(),
        identity: ParentIdentity::Direct {
            trust_bundle: dir.join("bundle.pem"),
            proof: Proof::JoinToken(dir.join("token")),
        },
    };
    let local_cluster: ReadLocalCluster = Arc::new(|| LocalCluster {
        member_of: String::new(),
        node_id: 1,
        has_caught_up: true,
        department: None,
        cluster_id: "c1".into(),
        bundle_sequence: 1,
        upstream_sequence: 0,
        ..LocalCluster::default()
    });
    let domain = TrustDomain::parse("example.org").unwrap();
    let version = "0.8.0".into();
    let dir = dir.join("kept");
    Parent::with_proxy(settings, domain, version, dir, local_cluster, proxy).unwrap()
}

async fn mint(parent: &Parent) -> Result<Minted, UpstreamError> {
    let requested = credentials::generate().unwrap();
    parent.mint_ca(&requested.csr, 60).await
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let looking = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let found = tokio::time::timeout(DEADLINE, looking).await;
    assert!(found.is_ok(), "{what}");
}

#[tokio::test]
async fn new_uses_join_token_once() {
    let server = Server::start().await;
    let dir = files(&server, "a\n");
    let first = parent(&server, dir.path());
    until("nobody attests", || server.world().tokens.is_empty()).await;
    let minted = mint(&first).await.unwrap();
    assert_eq!((minted.chain.len(), minted.bundle.roots().len()), (1, 1));
    assert!(server.world().clusters.contains("c1"));
    drop(first);

    std::fs::remove_file(dir.path().join("token")).unwrap();
    let second = parent(&server, dir.path());
    mint(&second).await.unwrap();
    assert_eq!(server.world().called("AttestAgent"), 1);
    let mode = |path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(dir.path().join("kept")), 0o700);
    assert_eq!(mode(dir.path().join("kept/agent.json")), 0o600);
}

/// An HTTP proxy that connects every client to `address`. Returns its URL.
async fn proxy_to(address: String) -> (String, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let mut tunnels = JoinSet::new();
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(client.read_u8().await.unwrap());
            }
            assert!(request.starts_with(b"CONNECT parent.invalid:8081 "));
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            let mut server = TcpStream::connect(&address).await.unwrap();
            tunnels.spawn(async move {
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            });
        }
    });
    (url, serving)
}

#[tokio::test]
async fn mint_ca_through_a_proxy_succeeds() {
    let server = Server::start().await;
    let dir = files(&server, "a");
    let (url, _serving) = proxy_to(server.address.clone()).await;
    let proxy = Proxy::new(&url, "").unwrap();
    let parent = parent_at("parent.invalid:8081", dir.path(), proxy);
    mint(&parent).await.unwrap();
}

#[tokio::test]
async fn servers_missing_entry_says_command() {
    let server = Server::start().await;
    server.world().has_entry = false;
    let dir = files(&server, "used");
    let parent = parent(&server, dir.path());
    let error = mint(&parent).await.unwrap_err().to_string();
    assert!(error.contains("has already been used"), "{error}");
    assert!(error.contains("chancery token generate"), "{error}");

    write_token(dir.path(), "a");
    until("nobody attests", || server.world().tokens.is_empty()).await;
    until("nobody looks for the entry", || {
        server.world().called("GetAuthorizedEntries") > 1
    })
    .await;
    let error = mint(&parent).await.unwrap_err().to_string();
    let command = format!(
        "entry create -parentID spiffe://example.org{}",
        server::AGENT
    );
    assert!(error.contains(&command), "{error}");

    server.world().has_entry = true;
    let found = async {
        while mint(&parent).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let found = tokio::time::timeout(DEADLINE, found).await;
    found.expect("the entry is not found");
}

#[tokio::test]
async fn keep_renews_both_svids_early() {
    let server = Server::start().await;
    server.world().life = 8;
    let dir = files(&server, "a");
    let parent = parent(&server, dir.path());
    until("an SVID is not renewed", || {
        let world = server.world();
        world.called("RenewAgent") > 1 && world.called("BatchNewX509SVID") > 2
    })
    .await;
    mint(&parent).await.unwrap();
    assert_eq!(server.world().called("AttestAgent"), 1);
}

/// Ids of the JWT keys in the next bundle.
async fn next(bundles: &mut mpsc::Receiver<Bundle>) -> Vec<String> {
    let bundle = tokio::time::timeout(DEADLINE, bundles.recv()).await;
    let bundle = bundle.expect("no bundle comes").unwrap();
    let keys = bundle.jwt_authorities.iter();
    keys.map(|key| key.kid().to_owned()).collect()
}

fn vouching(key_id: &str) -> KeysInUse {
    KeysInUse {
        jwt_key_ids: vec![key_id.to_owned()],
        x509_key_ids: vec!["ca".to_owned()],
        ..KeysInUse::default()
    }
}

#[tokio::test]
async fn follow_pushes_each_bundle_once() {
    let server = Server::start().await;
    let dir = files(&server, "a");
    let parent = parent(&server, dir.path());
    let (keys_in_use, ids) = watch::channel(vouching("k1"));
    let (sender, mut bundles) = mpsc::channel(1);
    let test = async {
        assert!(next(&mut bundles).await.is_empty());
        server.publish("k1");
        assert_eq!(next(&mut bundles).await, ["k1"]);
        keys_in_use.send_replace(vouching("k2"));
        until("it does not tell its keys", || {
            let world = server.world();
            let last = world.attached.last();
            last.is_some_and(|told| told.jwt_key_ids == ["k2"] && told.x509_key_ids == ["ca"])
        })
        .await;
        server.cut();
        until("it does not attach again", || {
            server.world().attached.len() > 2
        })
        .await;
        server.publish("k2");
        // The earlier bundle is not sent again.
        assert_eq!(next(&mut bundles).await, ["k1", "k2"]);
        let told = server.world().attached[0].clone();
        assert_eq!(
            (told.cluster_id, told.name, told.version),
            ("c1".into(), "child".into(), "0.8.0".into())
        );
    };
    tokio::select! {
        end = parent.follow(ids, sender) => panic!("{end}"),
        () = test => {}
    }
}

#[tokio::test]
async fn follow_old_parent_is_a_condition_until_it_is_upgraded() {
    let server = Server::start().await;
    server.world().version = "0.4.2".into();
    let dir = files(&server, "a");
    let parent = parent(&server, dir.path());
    let (_vouched, ids) = watch::channel(KeysInUse::default());
    let (sender, mut bundles) = mpsc::channel(1);
    let cause = || {
        let mut conditions = chancery_conditions::current().into_iter();
        conditions
            .find(|found| found.kind.name == "parent_too_old")
            .map(|found| found.cause)
    };
    let test = async {
        assert!(next(&mut bundles).await.is_empty());
        let said = cause().unwrap();
        assert!(said.contains("Chancery 0.4,"), "{said}");
        server.world().version = env!("CARGO_PKG_VERSION").into();
        server.cut();
        until("it does not attach again", || {
            server.world().attached.len() > 1
        })
        .await;
        server.publish("k1");
        assert_eq!(next(&mut bundles).await, ["k1"]);
        assert_eq!(cause(), None);
    };
    tokio::select! {
        end = parent.follow(ids, sender) => panic!("{end}"),
        () = test => {}
    }
}

#[tokio::test]
async fn publish_jwt_key_failed_precondition_means_revoked() {
    let server = Server::start().await;
    let dir = files(&server, "a");
    let parent = parent(&server, dir.path());
    mint(&parent).await.unwrap();
    let key = rcgen::PublicKeyData::subject_public_key_info(
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    let key = JwtAuthority::new(&key, "mine".into(), 0, false).unwrap();
    for (code, is_revoked) in [
        (Code::FailedPrecondition, true),
        (Code::AlreadyExists, false),
    ] {
        server.world().refuses_keys = Some(code);
        let error = parent.publish_jwt_key(&key).await.unwrap_err();
        assert_eq!(
            matches!(error, UpstreamError::KeyRevoked),
            is_revoked,
            "{error}"
        );
    }
    let suspended = of_department(tonic::Status::failed_precondition("suspended"));
    let error = call::not_published(&parent, &suspended);
    assert!(matches!(error, UpstreamError::Refused(_)), "{error}");
}

#[tokio::test]
async fn follow_without_push_polls() {
    let server = Server::start().await;
    server.world().tells = false;
    let dir = files(&server, "a");
    let parent = parent(&server, dir.path());
    let (_vouched, ids) = watch::channel(KeysInUse::default());
    let (sender, mut bundles) = mpsc::channel(1);
    let test = async {
        assert!(next(&mut bundles).await.is_empty());
        let key = rcgen::PublicKeyData::subject_public_key_info(
            &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let key = JwtAuthority::new(&key, "mine".into(), 0, false).unwrap();
        parent.publish_jwt_key(&key).await.unwrap();
        assert_eq!(next(&mut bundles).await, ["mine"]);
    };
    tokio::select! {
        end = parent.follow(ids, sender) => panic!("{end}"),
        () = test => {}
    }
}
