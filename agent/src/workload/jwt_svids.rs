//! JWT-SVIDs: signed on request, cached, and renewed after half of their lifetime. Concurrent
//! callers for the same token share one request to the servers.
//!
//! Promises: a valid cached token is returned within [`RENEWAL_WAIT`], even if no server answers;
//! one from before a restart first waits for a prompt answer.
//! An expired token is never returned. A token with a `jti` is returned once. If a server refuses
//! to sign a token, the call fails with that error and the token leaves the cache. A suspended
//! department only loses its own tokens. Otherwise a response never lacks the first identity.

mod saved;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::spire::api::server::svid::v1::NewJwtsvidRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_base::environment::{self, Clock as _, SystemClock};
use chancery_client::{seen, servers};
use chancery_conditions::catalogue::agent::CLUSTER_CALL_FAILING;
use chancery_identity::bundle::Bundle;
use futures::future::{BoxFuture, Shared, WeakShared};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Status};

pub(super) use self::saved::SavedJwt;
use super::unverified_jwt::UnverifiedJwt;
use crate::acceptance::{Requester, host_ahead};
use crate::clock::is_before_arrival;
use crate::entry::Entry;
use crate::manager::PROMPT_ANSWER;
use crate::refusals::is_definite;

/// How long a caller waits for the renewal of a token that is still valid.
const RENEWAL_WAIT: Duration = Duration::from_millis(200);
/// How long a call that has a token for its first identity waits for the others; shorter while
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
    /// Seconds by which the host's clock was ahead when it arrived, if it had expired by that clock.
    host_ahead: i64,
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
                host_ahead: 0,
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

    /// `now` is by the host's clock.
    pub(super) fn has_expired(&self, now: i64) -> bool {
        now - self.host_ahead >= self.expires_at
    }

    fn is_renewal_due(&self, now: i64) -> bool {
        now - self.host_ahead >= self.issued_at + (self.expires_at - self.issued_at) / 2
    }

    /// Whether the signing key is in the bundle.
    pub(super) fn verifies_with(&self, bundle: &Bundle) -> bool {
        let mut keys = bundle.jwt_authorities.iter();
        keys.any(|key| key.kid() == &*self.key_id)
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
    /// Only if the server has sent no digest.
    revision: Option<i64>,
    svid_digest: Vec<u8>,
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
            revision: entry.svid_digest.is_empty().then_some(entry.revision),
            svid_digest: entry.svid_digest.clone(),
            spiffe_id: entry.spiffe_id.clone(),
            audience,
        }
    }
}

type Signing = BoxFuture<'static, Result<JwtSvid, Status>>;
/// Requests a token for an entry and an audience.
type Sign = Box<dyn Fn(Arc<Entry>, Vec<String>) -> Signing + Send + Sync>;

struct Cached {
    token: JwtSvid,
    /// By the boot clock.
    received: Duration,
    /// The same in Unix seconds, by the host's clock.
    received_at: i64,
    /// Value of [`Cache::calls`] at the last use.
    last_used: u64,
    renewal: Renewal,
    /// The agent's previous process has received it.
    is_restored: bool,
}

impl Cached {
    fn is_renewal_due(&self) -> bool {
        self.is_restored
            || self.token.is_renewal_due(self.now())
            || is_before_arrival(environment::now(), self.received_at)
    }

    /// Unix seconds by the host's clock, or by the token's age if that clock is behind.
    fn now(&self) -> i64 {
        let age = SystemClock.boottime().saturating_sub(self.received);
        let issued_at = self.token.issued_at + self.token.host_ahead;
        environment::now().max(issued_at.saturating_add_unsigned(age.as_secs()))
    }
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
    /// Notified when a token is added, or removed after a refusal.
    changed: watch::Sender<()>,
}

impl Cache {
    /// The cached token, if it is valid and trusted.
    fn valid(&mut self, key: &CacheKey, bundle: &Bundle) -> Option<&mut Cached> {
        self.calls += 1;
        let cached = self.tokens.get_mut(key)?;
        cached.last_used = self.calls;
        let token = &cached.token;
        let is_valid = !token.has_expired(cached.now()) && token.is_trusted(bundle);
        is_valid.then_some(cached)
    }

    fn insert(&mut self, key: CacheKey, token: JwtSvid) {
        if self.tokens.len() >= self.max && !self.tokens.contains_key(&key) {
            self.evict();
        }
        if self.max > 0 {
            let cached = Cached {
                token,
                received: SystemClock.boottime(),
                received_at: environment::now(),
                last_used: self.calls,
                renewal: Renewal::None,
                is_restored: false,
            };
            self.tokens.insert(key, cached);
            self.changed.send_replace(());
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
    fn signing(&mut self, key: &CacheKey, sign: impl FnOnce() -> Signing) -> Shared<Signing> {
        if let Some(signing) = self.signing.get(key).and_then(WeakShared::upgrade) {
            return signing;
        }
        if self.signing.len() >= self.signing_max {
            self.signing
                .retain(|_, signing| signing.upgrade().is_some());
            self.signing_max = 2 * self.signing.len() + 16;
        }
        let signing = sign().shared();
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
    pub(super) fn new(requester: Arc<Requester>, max: usize) -> Self {
        let sign = Box::new(move |entry, audience| {
            request_jwt_svid(Arc::clone(&requester), entry, audience).boxed()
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

    /// Removes the tokens of tainted authorities from the cache.
    pub(super) fn remove_tainted(&self, bundle: &Bundle) {
        for key in bundle.jwt_authorities.iter().filter(|key| key.is_tainted()) {
            let tokens = &mut lock(&self.cache).tokens;
            let before = tokens.len();
            tokens.retain(|_, cached| &*cached.token.key_id != key.kid());
            let count_jwt_svids = before - tokens.len();
            if count_jwt_svids > 0 {
                tracing::info!(
                    count_jwt_svids,
                    jwt_authority_key_ids = %key.kid(),
                    "JWT-SVIDs were removed from the JWT cache because they were issued by a tainted authority"
                );
            }
        }
    }

    /// Tokens of these entries for an audience, in the same order. Tokens that cannot be signed
    /// soon are left out, except the first: the workload would take another identity for its own.
    ///
    /// # Errors
    /// The first token is not valid, or a server refuses to sign one.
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
        let deadline = (are_valid.first() == Some(&true)).then(|| Instant::now() + wait);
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
                // It was valid when the call began.
                Ok((entry, token)) if token.has_expired(now) && valid.is_empty() => {
                    let token = self.get(&entry, audience.clone(), bundle).await?;
                    valid.push((entry, token));
                }
                Ok((_, token)) if token.has_expired(now) => {}
                Ok(token) => valid.push(token),
                // The entry is deleted or locked, and the agent's stream has not said so yet.
                Err(status) if status.code() == Code::NotFound && !valid.is_empty() => {}
                Err(status) if is_definite(&status) && !servers::is_of_department(&status) => {
                    return Err(status);
                }
                Err(status) if !is_definite(&status) && valid.is_empty() => return Err(status),
                Err(status) => failure = failure.or(Some(status)),
            }
        }
        if valid.is_empty() {
            return Err(failure.unwrap_or_else(expired));
        }
        // After a change of an entry, the caller starts again.
        if let Some(status) = failure
            .filter(|status| status.code() != Code::Aborted && !servers::is_of_department(status))
        {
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
        let sign = || (self.sign)(Arc::new(entry.clone()), key.audience.clone());
        if entry.has_jti {
            return valid(sign().await?);
        }
        let (cached, signing) = {
            let mut cache = lock(&self.cache);
            let cached = match cache.valid(&key, bundle) {
                Some(cached) if cached.renewal == Renewal::Running || !cached.is_renewal_due() => {
                    return Ok(cached.token.clone());
                }
                Some(cached) => {
                    let before = std::mem::replace(&mut cached.renewal, Renewal::Running);
                    Some((cached.token.clone(), before, cached.is_restored))
                }
                None => None,
            };
            (cached, cache.signing(&key, sign))
        };
        if let Some((token, before, is_restored)) = cached {
            // Runs in its own task, so that it continues after the caller has its response.
            let renewal =
                tokio::spawn(renew(Arc::clone(&self.cache), key.clone(), signing.clone()));
            if before == Renewal::Failed {
                return Ok(token);
            }
            let wait = match is_restored && !self.is_failing.load(Ordering::Relaxed) {
                true => PROMPT_ANSWER,
                false => RENEWAL_WAIT,
            };
            match tokio::time::timeout(wait, renewal).await {
                Ok(Ok(Ok(renewed))) => return Ok(renewed),
                Ok(Ok(Err(status))) if is_definite(&status) => return Err(status),
                _ => {}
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
) -> Result<JwtSvid, Status> {
    let signed = signing.await.and_then(valid);
    let mut cache = lock(&cache);
    match &signed {
        Ok(signed) => cache.insert(key, signed.clone()),
        Err(status) if is_definite(status) => {
            cache.tokens.remove(&key);
            cache.changed.send_replace(());
        }
        Err(status) => {
            tracing::debug!(%status, "cannot renew a JWT-SVID");
            if let Some(cached) = cache.tokens.get_mut(&key) {
                cached.renewal = Renewal::Failed;
            }
        }
    }
    signed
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
        outcome.1 = signed
            .as_ref()
            .is_err_and(|status| !servers::is_of_department(status));
        if signed.is_ok() {
            CLUSTER_CALL_FAILING.clear("sign_jwt");
        }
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
    requester: Arc<Requester>,
    entry: Arc<Entry>,
    audience: Vec<String>,
) -> Result<JwtSvid, Status> {
    let entry_id = entry.id.clone();
    let message = NewJwtsvidRequest { entry_id, audience };
    let ask = |channel, seen| {
        let request = seen::with_index(servers::request(message.clone()), seen);
        async move {
            match SvidClient::new(channel).new_jwtsvid(request).await {
                // This is about the entry, which may just have been deleted.
                Err(status) if status.code() == Code::NotFound => Ok(vec![Err(status)]),
                response => Ok(vec![Ok(response?.into_inner().svid.unwrap_or_default())]),
            }
        }
    };
    let mut results = requester
        .request(&[entry], ask, |rules, svid| {
            let lifetime = svid.issued_at..rules.jwt(&svid.token)?;
            let token = JwtSvid::new(&svid.token, lifetime.start, lifetime.end);
            Ok(token.map(|token| JwtSvid {
                host_ahead: host_ahead(&lifetime, environment::now()),
                ..token
            }))
        })
        .await?;
    // There is one result for each entry.
    results.remove(0)?
}

#[cfg(test)]
mod tests;
