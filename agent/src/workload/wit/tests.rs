//! Tests the cache, and WIT-SVIDs and proof tokens over the socket with a fake server.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use chancery_api::chancery::workload::v1::CreateProofTokenRequest;
use chancery_api::chancery::workload::v1::proof_tokens_client::ProofTokensClient;
use chancery_api::workload as api;
use chancery_base::environment;
use chancery_client::wit::{WitKey, WitKeyType};
use chancery_identity::jws;
use chancery_identity::jwt_svid::{JwtAlgorithm, assemble};
use futures::FutureExt as _;
use tokio::sync::watch;
use tonic::{Code, Status, Streaming};

use super::svid::Signed;
use super::*;
use crate::entry::Entry;
use crate::snapshot::{Demand, Identity};
use crate::workload::Settings;
use crate::workload::attest::Attestation;
use crate::workload::index::LatestIndex;
use crate::workload::lineup::line_up;
use crate::workload::messages::{Refusal, StreamKind};
use crate::workload::testing::{Host, Server, channel, client, own_selector, request, selectors};

const TTL: i64 = 100;

fn signed(entry: &Arc<Entry>, authority: &str, now: i64) -> Signed {
    let header = jws::header("wit+jwt", JwtAlgorithm::Es256, authority);
    let token = assemble(&format!("{header}.e30"), &environment::random::<64>());
    let key = WitKey::generate(WitKeyType::EcP256).expect("a key");
    WitSvid::new(token, now + TTL, Arc::clone(entry), key, now)
}

fn host(ids: &[&str]) -> Host {
    let host = Host::default().wit_authorities(&[("old", false), ("new", false)]);
    let own = own_selector();
    ids.iter()
        .fold(host, |host, id| host.entry(id, &[&own], id))
}

fn entry(host: &Host, id: &str) -> Arc<Entry> {
    Arc::clone(&host.snapshot().identities[id].entry)
}

/// A cache with a WIT-SVID for each entry, signed by "old" at time 0.
fn cache_of(host: &Host, ids: &[&str]) -> WitSvids {
    let cache = WitSvids::default();
    for id in ids {
        let entry = entry(host, id);
        let svid = signed(&entry, "old", 0).expect("is signed");
        cache.store([(entry, Ok(svid))], 0, 0);
    }
    cache
}

fn lookup(cache: &WitSvids, host: &Host, id: &str, now: i64) -> &'static str {
    match cache.get(&entry(host, id), &host.snapshot().bundle, now) {
        Lookup::Valid(_) => "valid",
        Lookup::Pending => "pending",
        Lookup::Failed(_) => "failed",
    }
}

#[test]
fn plan_renews_at_half_life_and_after_changes_of_entry_or_authority() {
    let same = host(&["a"]);
    let with = |authorities| same.clone().wit_authorities(authorities);
    let recreated = same.clone().created_at(2).entry("a", &["unix:uid:1"], "");
    for (host, now, due, served) in [
        (&same, 39, 0, "valid"),
        (&same, 50, 1, "valid"),
        (&same.clone().revised("a"), 1, 1, "valid"),
        (&with(&[("old", true)]), 0, 0, "valid"),
        (&with(&[("old", true)]), 1, 1, "valid"),
        (&with(&[("new", false)]), 1, 1, "pending"),
        (&recreated, 1, 1, "pending"),
    ] {
        let cache = cache_of(&same, &["a"]);
        assert_eq!(cache.plan(&host.snapshot(), 10, now).len(), due);
        assert_eq!(lookup(&cache, host, "a", now), served);
    }
}

#[test]
fn get_after_a_failed_renewal_returns_the_svid_until_it_expires() {
    let host = host(&["a"]);
    let cache = cache_of(&host, &["a"]);
    let fail = |now| {
        cache.store(
            [(entry(&host, "a"), Err(Refusal::no_identity()))],
            now,
            now + 5,
        )
    };
    let plan = |now| cache.plan(&host.snapshot(), 10, now).len();
    fail(60);
    assert_eq!((plan(64), plan(65)), (0, 1));
    fail(TTL - 1);
    assert_eq!(lookup(&cache, &host, "a", TTL - 1), "valid");
    assert_eq!(plan(TTL), 0);
    assert_eq!(lookup(&cache, &host, "a", TTL), "failed");
    // After the pause, the next caller causes a new request.
    assert_eq!(plan(TTL + 4), 0);
    assert_eq!(lookup(&cache, &host, "a", TTL + 4), "pending");
}

#[test]
fn plan_of_a_full_cache_keeps_svids_in_use_and_recently_used_ones() {
    let ids = ["used", "recent", "idle", "deleted"];
    let cache = cache_of(&host(&ids), &ids);
    let host = host(&ids[..3]);
    let _guard = cache.demand.hold(BTreeSet::from(["used".to_owned()]));
    lookup(&cache, &host, "idle", 1);
    lookup(&cache, &host, "recent", 1);
    cache.plan(&host.snapshot(), 2, 1);
    let found = ["used", "recent", "idle"].map(|id| lookup(&cache, &host, id, 1));
    assert_eq!(found, ["valid", "valid", "pending"]);
    cache.plan(&host.snapshot(), 0, 1);
    assert_eq!(cache.count(), 1);
}

#[test]
fn restore_serves_only_the_svids_of_the_same_entries_and_renews_them() {
    let before = host(&["a", "b", "deleted"]);
    let (first, now) = (WitSvids::default(), environment::now());
    for id in ["a", "b", "deleted"] {
        let entry = entry(&before, id);
        let svid = signed(&entry, "old", now).expect("is signed");
        first.store([(entry, Ok(svid))], now, now);
    }
    let after = host(&["a"]).created_at(2).entry("b", &["unix:uid:1"], "");
    let second = WitSvids::default();
    second.restore(&first.to_saved(&before.snapshot()), &after.snapshot());
    assert_eq!(second.count(), 1);
    assert_eq!(second.plan(&after.snapshot(), 10, now).len(), 1);
    assert_eq!(lookup(&second, &after, "a", now), "pending");
    second.serve_restored();
    let served = [first, second].map(|cache| {
        match cache.get(&entry(&after, "a"), &after.snapshot().bundle, now) {
            Lookup::Valid(svid) => (svid.token.clone(), svid.jwk.clone(), svid.expires_at),
            _ => panic!("is not served"),
        }
    });
    assert!(served[0] == served[1]);
}

/// The next message of a stream of user 1, whose container engine has not answered. Also returns its identities.
fn next_message(
    cache: &WitSvids,
    host: &Host,
    (identities, sent): (&[Identity], &[Arc<WitSvid>]),
) -> (Vec<Identity>, message::WitMessage) {
    let published = watch::Sender::new(Some(host.snapshot()));
    let index = LatestIndex::of(published.subscribe()).get();
    let index = index.expect("is published");
    let mut attestation = Attestation::from(selectors(&["unix:uid:1"]));
    attestation.missing.push("docker");
    let kind = StreamKind::WitSvids(String::new());
    let lineup = line_up(&kind, &index, &attestation, identities, environment::now());
    let next = message(cache, &lineup, sent, &index.snapshot.bundle);
    (lineup.identities, next)
}

#[test]
fn message_keeps_the_svids_of_a_stream_until_they_are_replaced_or_refused() {
    let host = host(&[]).entry("a", &["unix:uid:1"], "");
    let host = host.entry("b", &["unix:uid:1"], "");
    let (cache, now) = (WitSvids::default(), environment::now());
    let sign = |id| {
        let entry = entry(&host, id);
        let svid = signed(&entry, "old", now).expect("is signed");
        cache.store([(entry, Ok(svid))], now, now);
    };
    let fail = |code| {
        let refusal = Refusal(code, String::new());
        cache.store([(entry(&host, "b"), Err(refusal))], now, now);
    };
    let tokens = |svids: &[Arc<WitSvid>]| Vec::from_iter(svids.iter().map(|s| s.token.clone()));
    sign("a");
    sign("b");
    let (identities, first) = next_message(&cache, &host, (&[], &[]));
    let sent = tokens(&first.svids);
    assert_eq!(sent.len(), 2);
    // What the stream has next, and whether a new stream may begin with that.
    let next = |host: &Host| {
        let (_, next) = next_message(&cache, host, (&identities, &first.svids));
        (tokens(&next.svids), next.complete_until.is_some())
    };
    cache.discard(&entry(&host, "b"));
    assert_eq!(next(&host), (sent.clone(), false));
    fail(Code::Unavailable);
    assert_eq!(next(&host), (sent.clone(), false));
    fail(Code::PermissionDenied);
    assert_eq!(next(&host), (sent[..1].to_vec(), true));
    // The workload may no longer match the entry, so it must not get this one.
    sign("b");
    let undecided = host.clone().entry("b", &["docker:label:pay"], "");
    assert_eq!(next(&undecided), (sent.clone(), false));
    let withdrawn = host.clone().entry("b", &["unix:uid:2"], "");
    assert_eq!(next(&withdrawn), (sent[..1].to_vec(), true));
}

/// The authority that the fake server signs with, or its error.
type Authority = Arc<Mutex<Result<&'static str, Status>>>;

fn start(host: &Host) -> (Server, Authority) {
    let authority = Arc::new(Mutex::new(Ok("old")));
    let current = Arc::clone(&authority);
    let sign = Box::new(move |entries: Vec<Arc<Entry>>| {
        let authority: Result<_, Status> = current.lock().expect("a lock").clone();
        let sign = |entry| signed(entry, authority.clone()?, environment::now());
        let results = entries.iter().map(sign).collect();
        async { Ok(results) }.boxed()
    });
    let settings = Settings {
        enable_proof_tokens: true,
        ..Settings::default()
    };
    let renewer = WitRenewer { sign, max: 10 };
    let server = Server::start_with(
        settings,
        Demand::default(),
        Some(renewer),
        Default::default(),
    );
    server.publish(host);
    (server, authority)
}

async fn open(server: &Server, id: &str) -> Result<Streaming<api::WitsvidResponse>, Status> {
    let message = request(api::WitsvidRequest {
        spiffe_id: id.into(),
    });
    let response = client(&server.socket()).await.fetch_witsvid(message).await;
    Ok(response?.into_inner())
}

async fn next(stream: &mut Streaming<api::WitsvidResponse>) -> Result<Vec<api::Witsvid>, Status> {
    Ok(stream.message().await?.expect("a message").svids)
}

async fn fetch(server: &Server, id: &str) -> Result<Vec<api::Witsvid>, Status> {
    next(&mut open(server, id).await?).await
}

#[tokio::test]
async fn fetch_wit_svid_returns_the_requested_identities_of_the_caller() {
    let others = host(&["a", "b"])
        .stored("stored", &[&own_selector()])
        .entry("other", &["unix:uid:4000000000"], "");
    let (server, _) = start(&others);
    let all = fetch(&server, "").await.expect("is served");
    let hints: Vec<_> = all.iter().map(|svid| svid.hint.as_str()).collect();
    assert_eq!(hints, ["a", "b"]);
    assert_ne!(all[0].wit_svid_key, all[1].wit_svid_key);
    let one = fetch(&server, "spiffe://example.org/b").await;
    assert_eq!(one.expect("is served"), all[1..]);
    for (id, code) in [
        ("spiffe://example.org/other", Code::PermissionDenied),
        ("spiffe://example.org/stored", Code::PermissionDenied),
        ("b", Code::InvalidArgument),
    ] {
        assert_eq!(fetch(&server, id).await.expect_err(id).code(), code);
    }
}

#[tokio::test]
async fn fetch_wit_svid_streams_a_replacement_and_ends_without_an_entry() {
    let host = host(&["a"]);
    let (server, authority) = start(&host);
    let mut stream = open(&server, "").await.expect("is served");
    let first = next(&mut stream).await.expect("is signed");
    *authority.lock().expect("a lock") = Ok("new");
    server.publish(&host.wit_authorities(&[("new", false)]));
    let second = next(&mut stream).await.expect("is signed");
    assert_ne!(first[0].wit_svid_key, second[0].wit_svid_key);
    server.publish(&Host::default());
    let status = next(&mut stream).await.expect_err("has no entry");
    assert_eq!(status.code(), Code::PermissionDenied);
}

#[tokio::test]
async fn fetch_wit_svid_that_cannot_be_signed_names_the_cause() {
    for (result, cause) in [
        (Err(Status::unimplemented("")), "issuance.enable_wit_svids"),
        (Ok("unknown"), "not in the agent's trust bundle"),
    ] {
        let (server, authority) = start(&host(&["a"]));
        *authority.lock().expect("a lock") = result;
        let status = fetch(&server, "").await.expect_err(cause);
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.message().contains(cause), "{status}");
    }
}

#[tokio::test]
async fn fetch_wit_svid_after_internal_error_names_the_setting_only_without_wit_authorities() {
    for (host, cause) in [
        (
            Host::default().entry("a", &[&own_selector()], ""),
            "issuance.enable_wit_svids",
        ),
        (host(&["a"]), "the signer failed"),
    ] {
        let (server, authority) = start(&host);
        *authority.lock().expect("a lock") = Err(Status::internal("the signer failed"));
        let status = fetch(&server, "").await.expect_err(cause);
        assert!(status.message().contains(cause), "{status}");
    }
}

#[tokio::test]
async fn fetch_wit_svid_that_the_server_refuses_has_its_code() {
    let (server, authority) = start(&host(&["a"]));
    *authority.lock().expect("a lock") = Err(Status::permission_denied("suspended"));
    let status = fetch(&server, "").await.expect_err("is refused");
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(status.message().contains("suspended"), "{status}");
}

#[tokio::test]
async fn fetch_wit_bundles_returns_wit_keys_of_own_and_federated_trust_domains() {
    let (server, _) = start(&host(&["a"]).federated("a", "other.org"));
    let mut client = client(&server.socket()).await;
    let stream = client.fetch_wit_bundles(request(api::WitBundlesRequest {}));
    let mut stream = stream.await.expect("is served").into_inner();
    let message = stream.message().await.expect("is open");
    let bundles = message.expect("a message").bundles;
    let own = &bundles["spiffe://example.org"];
    assert!(own.contains("\"old\"") && !own.contains("\"key\""), "{own}");
    assert!(bundles.contains_key("spiffe://other.org"));
    server.publish(&Host::default());
    let status = stream.message().await.expect_err("has no entry");
    assert_eq!(status.code(), Code::PermissionDenied);
}

#[tokio::test]
async fn create_proof_token_checks_the_request_and_ends_with_the_svid() {
    let (server, _) = start(&host(&["a", "b"]));
    let create = async |server: &Server, audience: &str, spiffe_id: &str, ttl| {
        let mut client = ProofTokensClient::new(channel(&server.socket()).await);
        let created = client.create_proof_token(request(CreateProofTokenRequest {
            audience: audience.into(),
            spiffe_id: spiffe_id.into(),
            ttl,
        }));
        created.await.map(tonic::Response::into_inner)
    };
    let url = "https://example.org/";
    let proof = create(&server, url, "", 300).await.expect("is created");
    assert_eq!(proof.spiffe_id, "spiffe://example.org/a");
    assert!(proof.expires_at <= environment::now() + TTL);
    let svids = fetch(&server, "").await.expect("is served");
    assert_eq!(proof.wit_svid, svids[0].wit_svid);
    let disabled = Server::with_default_settings();
    for (server, audience, id, ttl, code) in [
        (&server, "db", "", 0, Code::InvalidArgument),
        (&server, url, "a", 0, Code::InvalidArgument),
        (&server, url, "", 301, Code::InvalidArgument),
        (
            &server,
            url,
            "spiffe://example.org/c",
            0,
            Code::PermissionDenied,
        ),
        (&disabled, url, "", 0, Code::Unimplemented),
    ] {
        let status = create(server, audience, id, ttl).await.expect_err("fails");
        assert_eq!(status.code(), code, "{status}");
    }
}
