//! JWT-SVIDs: signed on request, cached, and renewed after half of their lifetime. Concurrent
//! callers for the same token share one request to the servers.
//!
//! Promises: a valid cached token is returned within [`RENEWAL_WAIT`], even if no server answers.
//! An expired token is never returned. A token with a `jti` is returned once.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::spire::api::server::svid::v1::NewJwtsvidRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_base::environment;
use chancery_client::servers::{self, Servers};
use chancery_conditions::catalogue::agent::CLUSTER_CALL_FAILING;
use chancery_identity::bundle::Bundle;
use futures::future::{BoxFuture, Shared, WeakShared};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::Instant;
use tonic::Status;

use super::unverified_jwt::UnverifiedJwt;
use crate::entry::Entry;

/// How long a caller waits for the renewal of a token that is still valid.
const RENEWAL_WAIT: Duration = Duration::from_millis(200);
/// How long a call that has tokens for some of its identities waits for the others; shorter while
/// servers fail.
const INCOMPLETE_WAIT: Duration = Duration::from_secs(5);
const INCOMPLETE_WAIT_FAILING: Duration = Duration::from_millis(500);

/// Concurrent requests for one call.
const REQUESTS_MAX: usize = 16;

/// A signed JWT-SVID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JwtSvid {
    pub(super) text: Arc<str>,
    /// `kid` of the signing key.
    key_id: Arc<str>,
    pub(super) issued_at: i64,
    pub(super) expires_at: i64,
}

impl JwtSvid {
    /// # Errors
    /// The lifetime is invalid, or there is no key id.
    fn new(text: &str, issued_at: i64, expires_at: i64) -> Result<Self, Status> {
        let key_id = UnverifiedJwt::read(text).key_id;
        match key_id {
            Some(key_id) if 0 < issued_at && issued_at < expires_at => Ok(Self {
                text: text.into(),
                key_id: key_id.into(),
                issued_at,
                expires_at,
            }),
            _ => Err(Status::internal("the server returned an invalid JWT-SVID")),
        }
    }

    /// A token that is valid for five minutes from now.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn new_now(text: &str) -> Result<Self, Status> {
        let now = environment::now();
        Self::new(text, now, now + 300)
    }

    pub(super) fn has_expired(&self, now: i64) -> bool {
        now >= self.expires_at
    }

    fn is_renewal_due(&self, now: i64) -> bool {
        now >= self.issued_at + (self.expires_at - self.issued_at) / 2
    }

    /// Whether the signing key is in the bundle and not tainted.
    fn is_trusted(&self, bundle: &Bundle) -> bool {
        let mut keys = bundle.jwt_authorities.iter();
        keys.any(|key| key.kid() == &*self.key_id && !key.is_tainted())
    }
}

/// Identifies a cached token.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct CacheKey {
    entry_id: String,
    /// A deleted entry can be created again with the same id, starting at revision 0.
    created_at: i64,
    revision: i64,
    spiffe_id: String,
    /// Sorted, without duplicates.
    audience: Vec<String>,
}

impl CacheKey {
    fn new(entry: &Entry, mut audience: Vec<String>) -> Self {
        audience.sort_unstable();
        audience.dedup();
        Self {
            entry_id: entry.id.clone(),
            created_at: entry.created_at,
            revision: entry.revision,
            spiffe_id: entry.spiffe_id.clone(),
            audience,
        }
    }
}

type Signing = BoxFuture<'static, Result<JwtSvid, Status>>;
/// Requests a token for an entry id and an audience.
type Sign = Box<dyn Fn(String, Vec<String>) -> Signing + Send + Sync>;

struct Cached {
    token: JwtSvid,
    /// Value of [`Cache::calls`] at the last use.
    last_used: u64,
    renewal: Renewal,
}

/// State of a token's renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Renewal {
    /// Not attempted yet.
    None,
    Running,
    Failed,
}

#[derive(Default)]
struct Cache {
    tokens: HashMap<CacheKey, Cached>,
    /// Cached tokens at most.
    max: usize,
    calls: u64,
    /// Requests in progress. The weak reference is dead once no caller waits.
    signing: HashMap<CacheKey, WeakShared<Signing>>,
    /// Dead references are removed when `signing` reaches this size.
    signing_max: usize,
}

impl Cache {
    /// The cached token, if it is valid and trusted.
    fn valid(&mut self, key: &CacheKey, bundle: &Bundle) -> Option<&mut Cached> {
        self.calls += 1;
        let cached = self.tokens.get_mut(key)?;
        cached.last_used = self.calls;
        let token = &cached.token;
        let is_valid = !token.has_expired(environment::now()) && token.is_trusted(bundle);
        is_valid.then_some(cached)
    }

    fn insert(&mut self, key: CacheKey, token: JwtSvid) {
        if self.tokens.len() >= self.max && !self.tokens.contains_key(&key) {
            self.evict();
        }
        if self.max > 0 {
            let cached = Cached {
                token,
                last_used: self.calls,
                renewal: Renewal::None,
            };
            self.tokens.insert(key, cached);
        }
    }

    /// Finds the entry that has the most cached tokens and removes its least recently used one, so
    /// that one workload cannot evict the tokens of others.
    fn evict(&mut self) {
        let mut counts: HashMap<&str, usize> = HashMap::new();
        for key in self.tokens.keys() {
            *counts.entry(&key.entry_id).or_default() += 1;
        }
        let most = counts.values().copied().max();
        let of_most = self.tokens.iter();
        let of_most = of_most.filter(|(key, _)| counts.get(&*key.entry_id).copied() == most);
        let oldest = of_most.min_by_key(|(_, cached)| cached.last_used);
        if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
            self.tokens.remove(&oldest);
        }
    }

    /// The request in progress for this token, or a new one.
    fn signing(&mut self, key: &CacheKey, sign: &Sign) -> Shared<Signing> {
        if let Some(signing) = self.signing.get(key).and_then(WeakShared::upgrade) {
            return signing;
        }
        if self.signing.len() >= self.signing_max {
            self.signing
                .retain(|_, signing| signing.upgrade().is_some());
            self.signing_max = 2 * self.signing.len() + 16;
        }
        let signing = sign(key.entry_id.clone(), key.audience.clone()).shared();
        let weak = signing.downgrade();
        self.signing.extend(weak.map(|weak| (key.clone(), weak)));
        signing
    }
}

pub(super) struct JwtSvids {
    sign: Sign,
    cache: Arc<Mutex<Cache>>,
    /// The last request failed, or its caller gave up.
    is_failing: Arc<AtomicBool>,
}

impl JwtSvids {
    /// Requests tokens from the cluster and caches up to `max` of them.
    pub(super) fn new(servers: Arc<Servers>, max: usize) -> Self {
        let sign = Box::new(move |entry, audience| {
            request_jwt_svid(Arc::clone(&servers), entry, audience).boxed()
        });
        Self::with_signer(sign, max)
    }

    pub(super) fn with_signer(sign: Sign, max: usize) -> Self {
        let cache = Cache {
            max,
            ..Cache::default()
        };
        let is_failing = Arc::new(AtomicBool::new(false));
        let watched = Arc::clone(&is_failing);
        let sign =
            move |entry, audience| track_outcome(sign(entry, audience), Arc::clone(&watched));
        Self {
            sign: Box::new(sign),
            cache: Arc::new(Mutex::new(cache)),
            is_failing,
        }
    }

    /// Number of cached tokens.
    pub(super) fn count(&self) -> usize {
        lock(&self.cache).tokens.len()
    }

    /// Tokens of these entries for an audience, in the same order. Tokens that cannot be signed
    /// soon are left out if others are valid.
    ///
    /// # Errors
    /// No token is valid.
    pub(super) async fn get_all(
        &self,
        entries: Vec<Arc<Entry>>,
        audience: Vec<String>,
        bundle: &Bundle,
    ) -> Result<Vec<(Arc<Entry>, JwtSvid)>, Status> {
        let has_valid = |entry: &Arc<Entry>| {
            let key = CacheKey::new(entry, audience.clone());
            !entry.has_jti && lock(&self.cache).valid(&key, bundle).is_some()
        };
        let are_valid: Vec<_> = entries.iter().map(has_valid).collect();
        let wait = match self.is_failing.load(Ordering::Relaxed) {
            true => INCOMPLETE_WAIT_FAILING,
            false => INCOMPLETE_WAIT,
        };
        let deadline = are_valid.contains(&true).then(|| Instant::now() + wait);
        let tokens = entries.into_iter().zip(are_valid).map(|(entry, is_valid)| {
            let audience = audience.clone();
            async move {
                let token = self.get(&entry, audience, bundle);
                let token = match deadline {
                    Some(deadline) if !is_valid => {
                        let late = |_| Err(Status::deadline_exceeded("no server answered in time"));
                        let token = tokio::time::timeout_at(deadline, token).await;
                        token.unwrap_or_else(late)
                    }
                    _ => token.await,
                };
                token.map(|token| (entry, token))
            }
        });
        let tokens: Vec<_> = stream::iter(tokens).buffered(REQUESTS_MAX).collect().await;
        let now = environment::now();
        let mut valid = Vec::with_capacity(tokens.len());
        let mut failure = None;
        for token in tokens {
            match token {
                Ok((_, token)) if token.has_expired(now) => {}
                Ok(token) => valid.push(token),
                Err(status) => failure = failure.or(Some(status)),
            }
        }
        if valid.is_empty() {
            return Err(failure.unwrap_or_else(expired));
        }
        if let Some(status) = failure {
            tracing::warn!(%status, "a response lacks the JWT-SVIDs of some identities");
            let cause = format!("requesting JWT-SVIDs: {}", status.message());
            CLUSTER_CALL_FAILING.note("sign_jwt", cause);
        }
        Ok(valid)
    }

    /// The token of an entry for an audience, signed by a key in `bundle`.
    ///
    /// # Errors
    /// No valid token is cached, and no server signs one.
    async fn get(
        &self,
        entry: &Entry,
        audience: Vec<String>,
        bundle: &Bundle,
    ) -> Result<JwtSvid, Status> {
        let key = CacheKey::new(entry, audience);
        if entry.has_jti {
            return valid((self.sign)(key.entry_id, key.audience).await?);
        }
        let (cached, signing) = {
            let mut cache = lock(&self.cache);
            let cached = match cache.valid(&key, bundle) {
                Some(cached)
                    if cached.renewal == Renewal::Running
                        || !cached.token.is_renewal_due(environment::now()) =>
                {
                    return Ok(cached.token.clone());
                }
                Some(cached) => {
                    let before = std::mem::replace(&mut cached.renewal, Renewal::Running);
                    Some((cached.token.clone(), before))
                }
                None => None,
            };
            (cached, cache.signing(&key, &self.sign))
        };
        if let Some((token, before)) = cached {
            // Runs in its own task, so that it continues after the caller has its response.
            let renewal =
                tokio::spawn(renew(Arc::clone(&self.cache), key.clone(), signing.clone()));
            if before == Renewal::Failed {
                return Ok(token);
            }
            if let Ok(Ok(Some(renewed))) = tokio::time::timeout(RENEWAL_WAIT, renewal).await {
                return Ok(renewed);
            }
            if !token.has_expired(environment::now()) {
                return Ok(token);
            }
        }
        let signed = valid(signing.await?)?;
        lock(&self.cache).insert(key, signed.clone());
        Ok(signed)
    }
}

fn lock(cache: &Mutex<Cache>) -> MutexGuard<'_, Cache> {
    cache.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Replaces a cached token by a new one.
async fn renew(
    cache: Arc<Mutex<Cache>>,
    key: CacheKey,
    signing: Shared<Signing>,
) -> Option<JwtSvid> {
    let signed = signing.await.and_then(valid);
    let mut cache = lock(&cache);
    match signed {
        Ok(signed) => {
            cache.insert(key, signed.clone());
            Some(signed)
        }
        Err(status) => {
            tracing::debug!(%status, "cannot renew a JWT-SVID");
            if let Some(cached) = cache.tokens.get_mut(&key) {
                cached.renewal = Renewal::Failed;
            }
            None
        }
    }
}

/// Stores in `is_failing` whether a request failed.
fn track_outcome(signing: Signing, is_failing: Arc<AtomicBool>) -> Signing {
    /// Failed by default: a caller that gives up drops the request.
    struct Outcome(Arc<AtomicBool>, bool);
    impl Drop for Outcome {
        fn drop(&mut self) {
            self.0.store(self.1, Ordering::Relaxed);
        }
    }
    async move {
        let mut outcome = Outcome(is_failing, true);
        let signed = signing.await;
        outcome.1 = signed.is_err();
        signed
    }
    .boxed()
}

/// Fails if the token expired before it arrived.
fn valid(token: JwtSvid) -> Result<JwtSvid, Status> {
    match token.has_expired(environment::now()) {
        true => Err(expired()),
        false => Ok(token),
    }
}

fn expired() -> Status {
    Status::unavailable("the JWT-SVID expired before it arrived; check the clock of this host")
}

async fn request_jwt_svid(
    servers: Arc<Servers>,
    entry_id: String,
    audience: Vec<String>,
) -> Result<JwtSvid, Status> {
    let request = NewJwtsvidRequest { entry_id, audience };
    let answer = servers.call(|channel| {
        let request = servers::request(request.clone());
        async move { SvidClient::new(channel).new_jwtsvid(request).await }
    });
    let svid = answer.await?.into_inner().svid.unwrap_or_default();
    JwtSvid::new(&svid.token, svid.issued_at, svid.expires_at)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

    use tokio::sync::Semaphore;

    use super::*;

    const CACHE_MAX: usize = 1_000;
    use crate::workload::testing::{Host, jwt};

    /// Signs a token for each permit, and counts them.
    struct FakeServer {
        signatures: AtomicUsize,
        permits: Semaphore,
        issued_at: AtomicI64,
    }

    fn fake_server(permits: usize) -> (Arc<FakeServer>, JwtSvids) {
        let server = Arc::new(FakeServer {
            signatures: AtomicUsize::new(0),
            permits: Semaphore::new(permits),
            issued_at: AtomicI64::new(environment::now()),
        });
        let of = Arc::clone(&server);
        let tokens = JwtSvids::with_signer(
            Box::new(move |entry, audience| {
                let server = Arc::clone(&of);
                async move {
                    let permit = server.permits.acquire().await;
                    permit
                        .map_err(|_| Status::unavailable("no server"))?
                        .forget();
                    let n = server.signatures.fetch_add(1, Ordering::SeqCst);
                    let issued_at = server.issued_at.load(Ordering::SeqCst);
                    let text = jwt(&format!("{entry} {audience:?} {n}"));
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
    async fn get_all_while_servers_hang_returns_the_valid_tokens() {
        let host = Host::default()
            .entry("a", &["unix:uid:1"], "")
            .entry("b", &["unix:uid:1"], "");
        let snapshot = host.snapshot();
        let identities = snapshot.identities.values();
        let entries: Vec<_> = identities.map(|i| Arc::clone(&i.entry)).collect();
        let (_signer, tokens) = fake_server(1);
        let get = |entries: &[Arc<Entry>]| {
            tokens.get_all(entries.to_vec(), audience(&["x"]), &snapshot.bundle)
        };
        get(&entries[1..]).await.expect("is signed");
        // The state after a caller gave up.
        tokens.is_failing.store(true, Ordering::Relaxed);
        let began = Instant::now();
        let some = get(&entries).await.expect("one is valid");
        let ids: Vec<_> = some.iter().map(|(entry, _)| entry.id.as_str()).collect();
        assert_eq!(ids, ["b"]);
        assert!(began.elapsed() < INCOMPLETE_WAIT);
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
}
