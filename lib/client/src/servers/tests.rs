use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::net::TcpListener;
use tonic::Code;
use tonic_types::{ErrorDetails, StatusExt as _};

use super::call::{CALL, HEDGE_DELAY, ROUNDS, SLOW_HEDGE_DELAY, outcome_of};
use super::*;
use crate::tls::is_stranger;

const NODES: [&str; 3] = ["127.0.0.1:1", "127.0.0.2:1", "127.0.0.3:1"];

fn servers(addresses: &[&str]) -> Servers {
    let addresses = addresses.iter().map(|address| (*address).to_owned());
    Servers::new(addresses.collect(), None, Proxy::default()).expect("is configured")
}

/// Makes a call whose attempts return these results in order; `None` hangs. Returns the node, the
/// number of attempts and the duration.
async fn tries(
    servers: &Servers,
    policy: RefusalPolicy,
    results: &[Option<Result<(), Status>>],
) -> (Result<Address, Status>, usize, Duration) {
    let (tries, began) = (AtomicUsize::new(0), Instant::now());
    let answer = servers.ask(policy, |_| {
        let nth = tries.fetch_add(1, Relaxed);
        let result = results[nth.min(results.len() - 1)].clone();
        async move {
            match result {
                Some(result) => result,
                None => std::future::pending().await,
            }
        }
    });
    let answer = answer.await.map(|((), address)| address);
    (answer, tries.load(Relaxed), began.elapsed())
}

#[tokio::test]
async fn call_with_unavailable_nodes_tries_the_next() {
    let servers = servers(&NODES);
    let unavailable = || Some(Err(Status::unavailable("gone")));
    let (answer, tries_made, _) = tries(
        &servers,
        RefusalPolicy::Final,
        &[unavailable(), unavailable(), Some(Ok(()))],
    )
    .await;
    answer.expect("the third answers");
    assert_eq!(tries_made, 3);
    let (answer, tries_made, took) = tries(&servers, RefusalPolicy::Final, &[unavailable()]).await;
    assert_eq!(answer.expect_err("nobody does").message(), "gone");
    assert_eq!(tries_made, NODES.len() * ROUNDS);
    assert!(took < CALL / 4, "{took:?}");
}

#[tokio::test]
async fn look_up_name_of_a_replaced_server_is_reported_only_without_a_working_member() {
    // The empty label makes the lookup fail without a query.
    const OLD: &str = "replaced..invalid:1";
    let servers = servers(&[OLD]);
    let is_reported = async || {
        servers.shared.look_up().await;
        chancery_conditions::current()
            .iter()
            .any(|condition| condition.subject == OLD)
    };
    assert!(is_reported().await);
    servers.set_members(vec![NODES[0].into(), OLD.into()]);
    assert!(is_reported().await);
    servers.set_members(vec![NODES[0].into()]);
    assert!(!is_reported().await);
    let member: std::net::SocketAddr = NODES[0].parse().expect("an address");
    servers.avoid(&member.into());
    assert!(is_reported().await);
}

#[tokio::test]
async fn call_that_is_refused_is_not_repeated() {
    let refused = || Some(Err(Status::permission_denied("no")));
    let (answer, tries_made, _) = tries(&servers(&NODES), RefusalPolicy::Final, &[refused()]).await;
    assert_eq!(answer.expect_err("is a no").message(), "no");
    assert_eq!(tries_made, 1);
}

#[tokio::test]
async fn call_with_a_hanging_node_succeeds_and_excludes_it() {
    let servers = servers(&NODES);
    let (answer, _, took) = tries(&servers, RefusalPolicy::Final, &[None, Some(Ok(()))]).await;
    answer.expect("the second answers");
    assert!(took >= HEDGE_DELAY && took < CALL / 4, "{took:?}");
    let nodes = lock(&servers.shared.nodes);
    assert_eq!(nodes.out(Instant::now()).len(), 1, "{nodes:?}");
}

#[tokio::test]
async fn call_once_fails_only_after_every_node_refused() {
    let servers = servers(&NODES);
    let calls = AtomicUsize::new(0);
    let refused = Arc::new(Notify::new());
    let answer = servers.call_once(|_| {
        let is_first = calls.fetch_add(1, Relaxed) == 0;
        let refused = Arc::clone(&refused);
        async move {
            if is_first {
                refused.notified().await;
                return Ok(());
            }
            refused.notify_one();
            Err(Status::permission_denied("it was used"))
        }
    });
    answer.await.expect("the first one did it");
    assert_eq!(calls.load(Relaxed), 2);
}

#[tokio::test]
async fn call_with_an_exhausted_quota_asks_and_excludes_no_other_node() {
    let servers = servers(&NODES);
    let mut details = ErrorDetails::with_retry_info(Some(Duration::from_secs(5)));
    details.add_quota_failure_violation("azure_imds", "throttles");
    let throttled = Status::with_error_details(Code::Unavailable, "wait", details);
    let results = [Some(Err(throttled))];
    let (answer, tries_made, _) = tries(&servers, RefusalPolicy::AskOthers, &results).await;
    assert_eq!(answer.expect_err("is throttled").message(), "wait");
    assert_eq!(tries_made, 1);
    assert!(lock(&servers.shared.nodes).out(Instant::now()).is_empty());
}

#[tokio::test(start_paused = true)]
async fn call_once_slowly_with_a_hanging_node_asks_the_next_only_after_the_long_delay() {
    let (calls, began) = (AtomicUsize::new(0), Instant::now());
    let servers = servers(&NODES);
    let answer = servers.call_once_slowly(|_| {
        let hangs = calls.fetch_add(1, Relaxed) == 0;
        async move {
            if hangs {
                std::future::pending::<()>().await;
            }
            Ok(())
        }
    });
    answer.await.expect("the second answers");
    assert_eq!(
        (calls.load(Relaxed), began.elapsed()),
        (2, SLOW_HEDGE_DELAY)
    );
}

#[tokio::test]
async fn call_while_all_nodes_pause_repeats_their_reason() {
    let servers = servers(&NODES);
    let details = ErrorDetails::with_retry_info(Some(Duration::from_secs(60)));
    let full = Status::with_error_details(Code::ResourceExhausted, "the port is full", details);
    let results = [Some(Err(full))];
    for expected_tries in [NODES.len(), 0] {
        let (answer, tries_made, _) = tries(&servers, RefusalPolicy::Final, &results).await;
        let status = answer.expect_err("all are full");
        assert!(status.message().ends_with("the port is full"), "{status}");
        assert_eq!(tries_made, expected_tries);
    }
}

#[test]
fn outcome_with_a_retry_delay_is_busy() {
    let pause = Duration::from_millis(1_500);
    let details = ErrorDetails::with_retry_info(Some(pause));
    let status = Status::with_error_details(Code::Unavailable, "busy", details);
    assert_eq!(outcome_of(&status), Outcome::Busy(pause));
    let mut status = Status::resource_exhausted("busy");
    assert_eq!(outcome_of(&status), Outcome::Failed);
    let trailer = "1500".parse().expect("is text");
    status
        .metadata_mut()
        .insert("grpc-retry-pushback-ms", trailer);
    assert_eq!(outcome_of(&status), Outcome::Busy(pause));
    assert_eq!(outcome_of(&Status::not_found("no")), Outcome::Answered);
}

/// A server with an untrusted certificate, and its address.
async fn untrusted_server() -> (String, JoinSet<()>) {
    let made = rcgen::generate_simple_self_signed(["a".to_owned()]).expect("a certificate");
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let provider = chancery_tls::default_provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key.into())
        .expect("a key");
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = acceptor.accept(stream).await;
        }
    });
    (address, serving)
}

#[tokio::test]
async fn connect_timeout_grows_while_connections_fail_and_is_reset_by_a_heartbeat() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let mut serving = JoinSet::new();
    serving.spawn(async move { while listener.accept().await.is_ok() {} });
    let servers = servers(&[&address.to_string()]);
    let mut limits = Vec::new();
    for _ in 0..10 {
        limits.push(servers.shared.connect_timeout().as_secs());
        let channel = lock(&servers.connections).open_or_temporary(&address.into());
        let closed = crate::attest::get_bundle(channel).await;
        closed.expect_err("the server closes each connection");
    }
    assert_eq!(limits, [5, 5, 5, 10, 10, 10, 20, 20, 20, 20]);
    servers.note_heartbeat(&address.into(), false);
    assert_eq!(servers.shared.connect_timeout(), dial::CONNECT_TIMEOUT);
}

#[tokio::test]
async fn is_stranger_is_true_only_if_every_server_has_an_unknown_ca() {
    let (address, _serving) = untrusted_server().await;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let params = rcgen::CertificateParams::new(Vec::new()).expect("parameters");
    let root = params.self_signed(&key).expect("a certificate");
    let trust = Trust::from_pem("example.org", root.pem()).expect("a root");
    let ask = async |addresses: Vec<String>| {
        let servers =
            Servers::new(addresses, Some(trust.clone()), Proxy::default()).expect("is configured");
        servers
            .call(crate::attest::get_bundle)
            .await
            .expect_err("fails")
    };
    let status = ask(vec![address.clone()]).await;
    assert!(is_stranger(&status), "{status:?}");
    // The other server may be a trusted one that is unavailable.
    let status = ask(vec![address, "127.0.0.1:1".into()]).await;
    assert!(!is_stranger(&status), "{status:?}");
}

#[tokio::test]
async fn open_after_set_members_uses_the_members() {
    let servers = servers(&NODES[..1]);
    let at = async || servers.open(|_| async { Ok(()) }).await.expect("opens").1;
    assert_eq!(at().await.to_string(), NODES[0]);
    servers.set_members(NODES.map(String::from).into());
    assert_eq!(servers.choices(), 3);
    servers.set_members(vec![NODES[1].into()]);
    assert_eq!(servers.choices(), 1);
    for _ in 0..10 {
        assert_eq!(at().await.to_string(), NODES[1]);
    }
    servers.avoid(&at().await);
    assert_eq!(at().await.to_string(), NODES[0]);
}

#[tokio::test(start_paused = true)]
async fn call_when_all_nodes_are_slow_sends_few_second_requests() {
    let (servers, sent) = (servers(&NODES), AtomicUsize::new(0));
    for _ in 0..100 {
        let answer = servers.call(|_| async {
            sent.fetch_add(1, Relaxed);
            tokio::time::sleep(HEDGE_DELAY * 5 / 2).await;
            Ok(())
        });
        answer.await.expect("the first node answers");
    }
    assert!(sent.load(Relaxed) <= 113, "{sent:?}");
}

#[tokio::test(start_paused = true)]
async fn call_one_node_hangs_and_others_fail_once_asks_them_again() {
    let electing = || Some(Err(Status::unavailable("no leader")));
    let results = [electing(), electing(), None, Some(Ok(()))];
    let (answer, tries_made, took) = tries(&servers(&NODES), RefusalPolicy::Final, &results).await;
    answer.expect("the second round succeeds");
    assert_eq!((tries_made, took), (4, HEDGE_DELAY));
}
