//! Connections that a call keeps open beyond their maximum age.

use chancery_base::environment::testing::ManualClock;

use super::*;
use crate::Leaving;

/// Within the validity of the test's certificates, and after it.
const VALID_AT_MS: i64 = 1_800_000_000_000;
const EXPIRED_AT_MS: i64 = 3_500_000_000_000;

#[tokio::test]
async fn kept_connection_outlives_its_age() {
    let ca = TestCa::new("example.org");
    let limits = Limits {
        age_max: Some(Duration::from_secs(2)),
        drain: TIME_LIMIT,
        ..limits()
    };
    let service = tower::service_fn(|request: http::Request<tonic::body::Body>| async move {
        let leaving = request.extensions().get::<Leaving>().cloned().unwrap();
        let kept = leaving.keep_open();
        while !kept.is_due() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Echo.oneshot(request).await
    });
    let server = Server::start(&ca, limits, service).await;
    let call = echoed(channel(server.address, Some(&ca.leaf(AGENT, 2))));
    let said = tokio::time::timeout(TIME_LIMIT, call).await;
    said.expect("the connection is extended").unwrap();
}

#[test]
fn is_still_valid_ends_with_the_certificate_its_root_or_the_port() {
    let (ca, next) = (TestCa::new("example.org"), TestCa::new("example.org"));
    let tls = TlsState::new(trust_domain(), []);
    tls.set_roots(&trust_domain(), vec![ca.root(), next.root()]);
    tls.set_identity(Some(identity(&ca.leaf(SERVER, 1))));
    let from = SocketAddr::from(([127, 0, 0, 1], 1));
    let agent_of = |ca: &TestCa| {
        let chain = [ca.leaf(AGENT, 2).certificate];
        Caller::verify(
            from,
            &chain,
            &trust_domain(),
            &[ca.root()],
            VALID_AT_MS / 1_000,
        )
        .unwrap()
    };
    let seen = tls.removals();
    let is_valid = |caller: &Caller, at_ms| {
        let clock: Arc<dyn Clock> = Arc::new(ManualClock::at_unix_ms(at_ms));
        let config = tls.server_config(Arc::clone(&clock)).unwrap();
        let port = AgentPort {
            away: SentAway::default(),
            acceptor: TlsAcceptor::from(Arc::new(config)),
            tls: Arc::clone(&tls),
            clock,
            proxies: TrustedProxies::new(Vec::new()),
            standings: limits().standings,
        };
        port.is_still_valid(caller, seen)
    };
    let (old, new) = (agent_of(&ca), agent_of(&next));
    assert!(is_valid(&old, VALID_AT_MS));
    assert!(!is_valid(&old, EXPIRED_AT_MS) && !is_valid(&old, 0));
    let anonymous = Caller::Anonymous(AnonymousCaller::new(from));
    assert!(!is_valid(&anonymous, VALID_AT_MS));
    tls.set_roots(&trust_domain(), vec![next.root()]);
    assert!(!is_valid(&old, VALID_AT_MS) && is_valid(&new, VALID_AT_MS));
    tls.set_identity(None);
    assert!(!is_valid(&new, VALID_AT_MS));
}
