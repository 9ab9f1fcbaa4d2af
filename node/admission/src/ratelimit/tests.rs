//! Tests of the limits by method, caller and deadline.

use std::net::SocketAddr;

use chancery_transport::caller_testing as callers;
use tonic::Code;

use super::*;

const ATTEST: &str = "/spire.api.server.agent.v1.Agent/AttestAgent";
const RENEW: &str = "/spire.api.server.agent.v1.Agent/RenewAgent";
const BATCH: &str = "/spire.api.server.svid.v1.SVID/BatchNewX509SVID";
const JWT: &str = "/spire.api.server.svid.v1.SVID/NewJWTSVID";

fn limits(attestation: bool, signing: bool) -> RateLimits {
    let config = RateLimit {
        attestation,
        signing,
        rules: Vec::new(),
    };
    RateLimits::new(config, TrustDomain::parse("a").unwrap())
}

/// The limits of a file with this section.
fn configured(section: &str) -> RateLimits {
    let mut file = chancery_config::ConfigFile::new(chancery_config::parse_toml(section).unwrap());
    let config = settings::read(&mut file);
    assert_eq!(file.finish(), []);
    RateLimits::new(config, TrustDomain::parse("a").unwrap())
}

fn from(last: u8) -> Caller {
    callers::anonymous_from(SocketAddr::from(([192, 0, 2, last], 1)))
}

fn soon() -> CallDeadline {
    CallDeadline::in_time(Duration::from_millis(20))
}

fn patient() -> CallDeadline {
    CallDeadline::in_time(Duration::from_secs(30))
}

async fn refused(limits: &RateLimits, method: &'static str, count: usize) -> String {
    let status = limits
        .take(method, &from(1), count, soon())
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    status.message().to_owned()
}

#[tokio::test]
async fn take_second_attestation_waits_or_is_refused_by_its_deadline() {
    let limits = limits(true, true);
    limits.take(ATTEST, &from(1), 1, patient()).await.unwrap();
    assert_eq!(
        refused(&limits, ATTEST, 1).await,
        "rejecting request due to attest agent rate limiting: \
         rate: Wait(n=1) would exceed context deadline"
    );
    // Another host has its own limit.
    limits.take(ATTEST, &from(2), 1, soon()).await.unwrap();
    let watch = chancery_base::environment::Stopwatch::start();
    limits.take(ATTEST, &from(1), 1, patient()).await.unwrap();
    let waited = watch.elapsed();
    assert!(waited > Duration::from_millis(800), "{waited:?}");
}

#[tokio::test]
async fn take_refused_has_a_retry_time_unless_a_retry_is_useless() {
    let limits = limits(true, true);
    limits.take(ATTEST, &from(1), 1, patient()).await.unwrap();
    let late = limits.take(ATTEST, &from(1), 1, soon()).await.unwrap_err();
    let pause = pushback::told(&late).unwrap();
    let second = Duration::from_millis(500)..=Duration::from_secs(1);
    assert!(second.contains(&pause), "{pause:?}");
    let never = limits.take(ATTEST, &from(2), 2, soon()).await.unwrap_err();
    assert_eq!(pushback::told(&never), None);
}

#[tokio::test]
async fn take_batch_counts_its_items_and_shares_a_bucket_with_renewals() {
    let limits = limits(true, true);
    let text = "rejecting request due to certificate signing rate limiting: rate (501) exceeds burst size (500)";
    assert_eq!(refused(&limits, BATCH, 501).await, text);
    limits.take(BATCH, &from(1), 500, soon()).await.unwrap();
    assert_eq!(
        refused(&limits, RENEW, 100).await,
        "rejecting request due to renew agent rate limiting: \
         rate: Wait(n=100) would exceed context deadline"
    );
    // JWT-SVIDs have their own buckets.
    limits.take(JWT, &from(1), 500, soon()).await.unwrap();
    assert!(
        refused(&limits, JWT, 100)
            .await
            .starts_with("rejecting request due to JWT signing request rate limiting: ")
    );
}

#[tokio::test]
async fn take_from_the_admin_socket_is_not_limited() {
    let limits = limits(true, true);
    for count in [1, 1, 501] {
        limits
            .take(ATTEST, &callers::local(), count, soon())
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn switches_disable_only_their_own_limits() {
    let attestation_off = limits(false, true);
    for _ in 0..3 {
        attestation_off
            .take(ATTEST, &from(1), 1, soon())
            .await
            .unwrap();
    }
    refused(&attestation_off, BATCH, 501).await;
    let signing_off = limits(true, false);
    for method in [RENEW, BATCH, JWT] {
        signing_off
            .take(method, &from(1), 501, soon())
            .await
            .unwrap();
    }
    refused(&signing_off, ATTEST, 2).await;
    // These limits cannot be disabled.
    let status = "/spire.api.server.agent.v1.Agent/PostStatus";
    let off = limits(false, false);
    assert_eq!(
        refused(&off, status, 11).await,
        "rejecting request due to post status rate limiting: rate (11) exceeds burst size (10)"
    );
    let publish = "/spire.api.server.bundle.v1.Bundle/PublishJWTAuthority";
    assert!(
        refused(&off, publish, 501)
            .await
            .starts_with("rejecting request due to key publishing rate limiting: ")
    );
}

#[tokio::test]
async fn take_applies_the_first_matching_rule_or_the_default_limit() {
    let limits = configured(
        "[[ratelimit.rules]]
         methods = ['AttestAgent']
         callers = ['192.0.2.0/31']
         per_second = 50
         [[ratelimit.rules]]
         methods = ['attestation', 'NewJWTSVID']
         callers = ['192.0.2.0/30']
         unlimited = true",
    );
    let attest = |last, count| {
        let limits = limits.clone();
        async move { limits.take(ATTEST, &from(last), count, soon()).await }
    };
    attest(1, 50).await.unwrap();
    assert!(attest(1, 50).await.is_err());
    attest(0, 50).await.expect("another source");
    attest(2, 5_000).await.expect("no limit");
    assert!(attest(4, 2).await.is_err(), "no rule matches");
    limits.take(JWT, &from(1), 5_000, soon()).await.unwrap();
    assert!(refused(&limits, RENEW, 501).await.ends_with("(500)"));
}

#[tokio::test]
async fn take_for_public_keys_shares_limits_and_rules_with_csrs() {
    const KEYS: &str = "/chancery.signing.v1.Signing/BatchSignX509SVID";
    let shared = limits(true, true);
    shared.take(BATCH, &from(1), 500, soon()).await.unwrap();
    assert!(shared.take(KEYS, &from(1), 500, soon()).await.is_err());
    for name in ["BatchNewX509SVID", "signing"] {
        let rule = format!("[[ratelimit.rules]]\nmethods = ['{name}']\nper_second = 2000");
        let limits = configured(&rule);
        limits.take(KEYS, &from(1), 2_000, soon()).await.unwrap();
        assert!(limits.take(BATCH, &from(1), 2_000, soon()).await.is_err());
    }
}

#[tokio::test]
async fn take_applies_rules_with_ids_only_to_matching_callers() {
    let limits = configured(
        "[[ratelimit.rules]]\nmethods = ['NewJWTSVID']\nids = ['/spire/agent/k8s_psat/ci']\nunlimited = true",
    );
    let take = |id| {
        let limits = limits.clone();
        async move {
            limits
                .take(JWT, &callers::certificate(id, "1", 0), 501, soon())
                .await
        }
    };
    take("spiffe://a/spire/agent/k8s_psat/ci/7").await.unwrap();
    for other in [
        "spiffe://a/spire/agent/k8s_psat/cicada",
        "spiffe://b/spire/agent/k8s_psat/ci/7",
    ] {
        assert!(take(other).await.is_err(), "{other}");
    }
    assert!(refused(&limits, JWT, 501).await.ends_with("(500)"));
}

#[tokio::test]
async fn take_by_rule_applies_rules_to_methods_without_a_default_limit() {
    const SYNC: &str = "/spire.api.server.entry.v1.Entry/SyncAuthorizedEntries";
    let limits = configured(
        "[[ratelimit.rules]]
         methods = ['SyncAuthorizedEntries', 'AttestAgent']
         callers = ['192.0.2.1/32']
         per_second = 2",
    );
    for _ in 0..2 {
        assert!(limits.take_by_rule(SYNC, &from(1), soon()).await.unwrap());
    }
    let later = limits
        .take_by_rule(SYNC, &from(1), soon())
        .await
        .unwrap_err();
    assert_eq!(later.code(), Code::ResourceExhausted);
    assert!(pushback::told(&later).is_some());
    // Attestations take their tokens in `take`.
    limits.take_by_rule(ATTEST, &from(1), soon()).await.unwrap();
    for _ in 0..5 {
        limits.take_by_rule(SYNC, &from(2), soon()).await.unwrap();
        limits
            .take_by_rule(SYNC, &callers::local(), soon())
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn take_with_a_slow_rule_accepts_full_batches() {
    let limits = configured("[[ratelimit.rules]]\nmethods = ['signing']\nper_second = 10");
    limits.take(BATCH, &from(1), 500, soon()).await.unwrap();
    let later = limits.take(JWT, &from(1), 5, soon()).await.unwrap_err();
    assert_eq!(later.code(), Code::ResourceExhausted, "they share the rule");
    assert!(pushback::told(&later) > Some(Duration::from_millis(400)));
    assert!(refused(&limits, BATCH, 501).await.ends_with("(500)"));
}

#[tokio::test]
async fn take_cancelled_returns_its_tokens() {
    let limits = limits(true, true);
    limits.take(ATTEST, &from(1), 1, patient()).await.unwrap();
    for _ in 0..5 {
        let source = from(1);
        let waiting = limits.take(ATTEST, &source, 1, patient());
        let left = tokio::time::timeout(Duration::from_millis(1), waiting).await;
        assert!(left.is_err(), "it waits");
    }
    // All tokens were returned, so the next call waits less than 1.1 s.
    let next = CallDeadline::in_time(Duration::from_millis(1_100));
    limits.take(ATTEST, &from(1), 1, next).await.unwrap();
}

#[tokio::test]
async fn take_for_a_method_without_limit_is_an_internal_error() {
    let limits = limits(true, true);
    for method in ["/spire.api.server.entry.v1.Entry/ListEntries", "/x.Y/Z"] {
        let status = limits.take(method, &from(1), 1, soon()).await.unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (
                Code::Internal,
                format!("rate limiting misconfigured for {method:?}").as_str()
            )
        );
    }
}

#[tokio::test(start_paused = true)]
async fn take_ipv6_limits_each_address_and_the_subnet() {
    let limits = limits(true, true);
    let take = async |subnet: u16, host: u16| {
        let from = callers::anonymous_from(([0x2001, 0xdb8, 0, subnet, 0, 0, 0, host], 1).into());
        limits.take(ATTEST, &from, 1, soon()).await
    };
    let began = Instant::now();
    for host in 0..256 {
        take(0, host).await.unwrap();
        assert!(take(0, host).await.is_err(), "the same address");
    }
    take(1, 1).await.unwrap();
    assert!(began.elapsed().is_zero());
    assert!(take(0, 256).await.is_err() || !began.elapsed().is_zero());
}
