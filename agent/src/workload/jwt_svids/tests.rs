use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use tokio::sync::Semaphore;

use super::*;
use crate::workload::testing::{Host, jwt};

const CACHE_MAX: usize = 1_000;

/// Signs a token for each permit, and counts them.
struct FakeServer {
    signatures: AtomicUsize,
    permits: Semaphore,
    issued_at: AtomicI64,
    is_refusing: AtomicBool,
}

fn fake_server(permits: usize) -> (Arc<FakeServer>, JwtSvids) {
    let server = Arc::new(FakeServer {
        signatures: AtomicUsize::new(0),
        permits: Semaphore::new(permits),
        issued_at: AtomicI64::new(environment::now()),
        is_refusing: AtomicBool::new(false),
    });
    let of = Arc::clone(&server);
    let tokens = JwtSvids::with_signer(
        Box::new(move |entry, audience| {
            let server = Arc::clone(&of);
            async move {
                if server.is_refusing.load(Ordering::SeqCst) {
                    return Err(Status::unimplemented("disabled"));
                }
                if entry.id == "withdrawn" {
                    return Err(Status::not_found("entry not found or not authorized"));
                }
                let permit = server.permits.acquire().await;
                permit
                    .map_err(|_| Status::unavailable("no server"))?
                    .forget();
                let n = server.signatures.fetch_add(1, Ordering::SeqCst);
                let issued_at = server.issued_at.load(Ordering::SeqCst);
                let text = jwt(&format!("{} {audience:?} {n}", entry.id));
                JwtSvid::new(&text, issued_at, issued_at + 300)
            }
            .boxed()
        }),
        CACHE_MAX,
    );
    (server, tokens)
}

fn entry(host: Host) -> (Entry, Arc<Bundle>) {
    let snapshot = host.snapshot();
    let first = snapshot.identities.values().next().expect("an identity");
    ((*first.entry).clone(), Arc::clone(&snapshot.bundle))
}

fn audience(of: &[&str]) -> Vec<String> {
    of.iter().map(|one| (*one).to_owned()).collect()
}

#[tokio::test]
async fn get_token_by_concurrent_callers_signs_once() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (server, tokens) = fake_server(0);
    let one = tokens.get(&entry, audience(&["x", "y"]), &bundle);
    let other = tokens.get(&entry, audience(&["y", "x", "y"]), &bundle);
    let opened = async { server.permits.add_permits(10) };
    let (one, other, ()) = tokio::join!(one, other, opened);
    let one = one.expect("is signed");
    assert_eq!(one, other.expect("is signed"));
    let again = tokens.get(&entry, audience(&["x", "y"]), &bundle).await;
    assert_eq!(one, again.expect("is kept"));
    assert_eq!(server.signatures.load(Ordering::SeqCst), 1);
    // Another audience or a changed entry needs another token.
    let else_for = tokens.get(&entry, audience(&["x"]), &bundle).await;
    assert_ne!(one, else_for.expect("is signed"));
    let changed = Entry {
        revision: entry.revision + 1,
        ..entry.clone()
    };
    let changed = tokens.get(&changed, audience(&["x", "y"]), &bundle).await;
    assert_ne!(one, changed.expect("is signed"));
}

#[tokio::test(start_paused = true)]
async fn get_token_after_a_restart_returns_the_saved_one_only_without_an_answer() {
    let host = Host::default().entry("a", &["unix:uid:1"], "");
    let (entry, bundle) = entry(host.clone());
    let (_server, first) = fake_server(1);
    let before = first.get(&entry, audience(&["x"]), &bundle).await;
    let before = before.expect("is signed");
    assert!(first.to_saved(&Host::default().snapshot()).is_empty());
    let restarted = |permits| {
        let (server, tokens) = fake_server(permits);
        server.signatures.store(1, Ordering::SeqCst);
        tokens.restore(first.to_saved(&host.snapshot()));
        (server, tokens)
    };
    let get = async |tokens: &JwtSvids| tokens.get(&entry, audience(&["x"]), &bundle).await;

    assert_eq!(get(&restarted(0).1).await.expect("is kept"), before);
    let (server, tokens) = restarted(0);
    let answer = async {
        tokio::time::sleep(2 * RENEWAL_WAIT).await;
        server.permits.add_permits(1);
    };
    let (renewed, ()) = tokio::join!(get(&tokens), answer);
    assert_ne!(renewed.expect("is signed"), before);
    let (server, tokens) = restarted(0);
    server.is_refusing.store(true, Ordering::SeqCst);
    get(&tokens).await.expect_err("is refused");
    assert!(tokens.to_saved(&host.snapshot()).is_empty());
}

#[tokio::test]
async fn get_token_of_an_updated_entry_requests_a_new_one_only_for_another_digest() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (_signer, tokens) = fake_server(3);
    let get = async |revision, digest| {
        let entry = Entry {
            revision,
            svid_digest: vec![digest],
            ..entry.clone()
        };
        let token = tokens.get(&entry, audience(&["x"]), &bundle).await;
        token.expect("is signed")
    };
    let before = get(0, 1).await;
    assert_eq!(before, get(1, 1).await);
    assert_ne!(before, get(2, 2).await);
}

#[tokio::test]
async fn get_token_of_a_recreated_entry_requests_a_new_one() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (_signer, tokens) = fake_server(3);
    let get = async |entry: &Entry| {
        let token = tokens.get(entry, audience(&["x"]), &bundle).await;
        token.expect("is signed")
    };
    let before = get(&entry).await;
    for anew in [
        Entry {
            created_at: entry.created_at + 1,
            ..entry.clone()
        },
        Entry {
            spiffe_id: "spiffe://example.org/other".into(),
            ..entry.clone()
        },
    ] {
        assert_ne!(before, get(&anew).await);
    }
}

#[tokio::test]
async fn cache_full_evicts_tokens_of_the_largest_entry() {
    let host = Host::default().entry("a", &["unix:uid:1"], "");
    let (one, bundle) = entry(host);
    let other = Entry {
        id: "b".into(),
        ..one.clone()
    };
    let (server, tokens) = fake_server(CACHE_MAX + 10);
    let get = async |entry: &Entry, n: usize| {
        let token = tokens.get(entry, vec![n.to_string()], &bundle).await;
        token.map_err(|status| status.code())
    };
    let mut first = Vec::new();
    for n in 0..5 {
        first.push(get(&one, n).await.expect("is signed"));
    }
    for n in 0..CACHE_MAX + 5 {
        get(&other, n).await.expect("is signed");
    }
    // Failed requests must not fill the cache.
    server.permits.close();
    for n in 0..CACHE_MAX {
        get(&other, 2 * CACHE_MAX + n).await.expect_err("no server");
    }
    for (n, first) in first.iter().enumerate() {
        assert_eq!(&get(&one, n).await.expect("is kept"), first);
    }
    let under_way = lock(&tokens.cache).signing.len();
    assert!(under_way <= 16, "{under_way}");
}

#[tokio::test]
async fn get_token_whose_renewal_fails_returns_the_valid_one() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (server, tokens) = fake_server(1);
    let past = environment::now() - 200;
    server.issued_at.store(past, Ordering::SeqCst);
    let get = || tokens.get(&entry, audience(&["x"]), &bundle);
    let first = get().await.expect("is signed");
    server.permits.close();
    assert_eq!(get().await.expect("is good still"), first);
    server.issued_at.store(0, Ordering::SeqCst);
    let other = tokens.get(&entry, audience(&["y"]), &bundle).await;
    assert_eq!(other.expect_err("no server").message(), "no server");
}

#[tokio::test(start_paused = true)]
async fn get_valid_token_while_servers_hang_returns_it_at_once() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (server, tokens) = fake_server(1);
    let past = environment::now() - 200;
    server.issued_at.store(past, Ordering::SeqCst);
    let get = || tokens.get(&entry, audience(&["x"]), &bundle);
    let first = get().await.expect("is signed");
    // From now on the server neither signs nor fails.
    for _ in 0..3 {
        let began = Instant::now();
        assert_eq!(get().await.expect("is valid"), first);
        assert!(began.elapsed() < 2 * RENEWAL_WAIT);
    }
    // The renewal continues in the background.
    server.issued_at.store(environment::now(), Ordering::SeqCst);
    server.permits.add_permits(1);
    while get().await.expect("is valid") == first {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn get_token_that_expires_while_servers_hang_returns_the_error() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (server, tokens) = fake_server(1);
    let expires_at = environment::now() + 2;
    server.issued_at.store(expires_at - 300, Ordering::SeqCst);
    let get = || tokens.get(&entry, audience(&["x"]), &bundle);
    get().await.expect("is signed");
    let asking = async {
        loop {
            match get().await {
                Ok(_) => assert!(environment::now() <= expires_at, "is expired"),
                Err(status) => break status,
            }
        }
    };
    let failing = async {
        while environment::now() <= expires_at {
            tokio::time::sleep(RENEWAL_WAIT).await;
        }
        server.permits.close();
    };
    let (status, ()) = tokio::join!(asking, failing);
    assert_eq!(status.message(), "no server");
}

#[tokio::test]
async fn get_token_that_arrives_expired_fails() {
    let (mut entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (server, tokens) = fake_server(2);
    server.issued_at.store(1, Ordering::SeqCst);
    for has_jti in [false, true] {
        entry.has_jti = has_jti;
        let token = tokens.get(&entry, audience(&["x"]), &bundle).await;
        let error = token.expect_err("has expired");
        assert!(error.message().contains("expired"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn get_all_while_servers_hang_leaves_out_any_token_but_the_first() {
    let host = Host::default()
        .entry("a", &["unix:uid:1"], "")
        .entry("b", &["unix:uid:1"], "");
    let snapshot = host.snapshot();
    let identities = snapshot.identities.values();
    let entries: Vec<_> = identities.map(|i| Arc::clone(&i.entry)).collect();
    let (server, tokens) = fake_server(1);
    let get = |entries: &[Arc<Entry>]| {
        tokens.get_all(entries.to_vec(), audience(&["x"]), &snapshot.bundle)
    };
    get(&entries[..1]).await.expect("is signed");
    // The state after a caller gave up.
    tokens.is_failing.store(true, Ordering::Relaxed);
    let began = Instant::now();
    let some = get(&entries).await.expect("one is valid");
    let ids: Vec<_> = some.iter().map(|(entry, _)| entry.id.as_str()).collect();
    assert_eq!(ids, ["a"]);
    assert!(began.elapsed() < INCOMPLETE_WAIT);
    server.permits.close();
    let reversed: Vec<_> = entries.iter().rev().cloned().collect();
    let status = get(&reversed).await.expect_err("the first is missing");
    assert_eq!(status.code(), Code::Unavailable);
}

#[tokio::test]
async fn get_token_whose_key_left_the_bundle_requests_a_new_one() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (_signer, tokens) = fake_server(2);
    let first = tokens.get(&entry, audience(&["x"]), &bundle).await;
    let without = Bundle {
        jwt_authorities: Vec::new(),
        ..(*bundle).clone()
    };
    let next = tokens.get(&entry, audience(&["x"]), &without).await;
    assert_ne!(first.expect("is signed"), next.expect("is signed"));
}

#[tokio::test]
async fn cache_excludes_tokens_with_a_jti_and_has_a_size_limit() {
    let (mut entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (server, tokens) = fake_server(3 * CACHE_MAX);
    let first = tokens.get(&entry, audience(&["0"]), &bundle).await;
    for n in 0..CACHE_MAX + 10 {
        // It is used in each round, so it must stay cached.
        for audience in ["0".to_owned(), n.to_string()] {
            let got = tokens.get(&entry, vec![audience], &bundle).await;
            got.expect("is signed");
        }
    }
    let again = tokens.get(&entry, audience(&["0"]), &bundle).await;
    assert_eq!(first.expect("is signed"), again.expect("is kept"));
    assert_eq!(lock(&tokens.cache).tokens.len(), CACHE_MAX);
    assert_eq!(server.signatures.load(Ordering::SeqCst), CACHE_MAX + 10);

    entry.has_jti = true;
    let one = tokens.get(&entry, audience(&["0"]), &bundle).await;
    let other = tokens.get(&entry, audience(&["0"]), &bundle).await;
    assert_ne!(one.expect("is signed"), other.expect("is signed"));
}

#[tokio::test(start_paused = true)]
async fn get_token_whose_renewal_is_refused_fails_and_forgets_it() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let (server, tokens) = fake_server(1);
    let past = environment::now() - 200;
    server.issued_at.store(past, Ordering::SeqCst);
    let get = || tokens.get(&entry, audience(&["x"]), &bundle);
    get().await.expect("is signed");
    server.is_refusing.store(true, Ordering::SeqCst);
    let status = get().await.expect_err("is refused");
    assert_eq!(status.code(), tonic::Code::Unimplemented);
    assert_eq!(tokens.count(), 0);
}

#[tokio::test]
async fn get_all_leaves_out_a_withdrawn_entry_unless_it_is_the_first() {
    let host = Host::default().entry("a", &["unix:uid:1"], "");
    let snapshot = host.entry("withdrawn", &["unix:uid:1"], "").snapshot();
    let (_server, tokens) = fake_server(1);
    let get = |ids: [&str; 2]| {
        let entries = ids.map(|id| Arc::clone(&snapshot.identities[id].entry));
        tokens.get_all(entries.to_vec(), audience(&["x"]), &snapshot.bundle)
    };
    let some = get(["a", "withdrawn"]).await.expect("the first is signed");
    let ids: Vec<_> = some.iter().map(|(entry, _)| entry.id.as_str()).collect();
    assert_eq!(ids, ["a"]);
    let status = get(["withdrawn", "a"]).await.expect_err("is refused");
    assert_eq!(status.code(), Code::NotFound);
}

#[tokio::test]
async fn get_all_with_one_refused_token_fails_although_another_is_cached() {
    let host = Host::default()
        .entry("a", &["unix:uid:1"], "")
        .entry("b", &["unix:uid:1"], "");
    let snapshot = host.snapshot();
    let identities = snapshot.identities.values();
    let entries: Vec<_> = identities.map(|i| Arc::clone(&i.entry)).collect();
    let (server, tokens) = fake_server(1);
    let get = |entries: &[Arc<Entry>]| {
        tokens.get_all(entries.to_vec(), audience(&["x"]), &snapshot.bundle)
    };
    get(&entries[..1]).await.expect("is signed");
    server.is_refusing.store(true, Ordering::SeqCst);
    let status = get(&entries).await.expect_err("is refused");
    assert_eq!(status.code(), tonic::Code::Unimplemented);
}

#[tokio::test]
async fn cache_valid_with_host_clock_behind_expires_by_age() {
    let (entry, bundle) = entry(Host::default().entry("a", &["unix:uid:1"], ""));
    let key = CacheKey::new(&entry, audience(&["x"]));
    let issued_at = environment::now() + 3_600;
    let token = JwtSvid::new(&jwt("a"), issued_at, issued_at + 10).expect("is valid");
    let mut cache = Cache {
        max: 1,
        ..Cache::default()
    };
    cache.insert(key.clone(), token);
    // As if it had arrived when the host booted.
    cache.valid(&key, &bundle).expect("is new").received = Duration::ZERO;
    assert!(cache.valid(&key, &bundle).is_none());
}
