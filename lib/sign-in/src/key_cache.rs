//! Keeps the keys of one issuer, and limits how often they are fetched.

mod service_account;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_base::environment::Clock;
use chancery_http_client::Client;
use chancery_identity::jws::Unverified;
use chancery_identity::key::PublicKey;

use crate::discovery::{self, Discovery};
use crate::key_set::KeySet;

/// Older keys are fetched again before they are used.
pub(crate) const REFRESH_AFTER: Duration = Duration::from_secs(300);

/// Older keys are not used, even if the provider is down: it may have withdrawn them.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(3_600);

/// Shortest time between two fetches. Anybody can send a token with an unknown key ID.
pub(crate) const FETCH_INTERVAL: Duration = Duration::from_secs(5);

/// The keys of one issuer.
#[derive(Debug)]
pub(crate) struct KeyCache {
    issuer: String,
    discovery_url: Option<String>,
    /// Has the keys, in place of the issuer.
    keys_file: Option<PathBuf>,
    /// Has the token of this pod, if the issuer is its API server.
    token_file: Option<PathBuf>,
    pub(crate) client: Client,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    /// When the last fetch ended. Locked during a fetch.
    last_fetch: Arc<tokio::sync::Mutex<Option<Duration>>>,
}

#[derive(Debug, Default)]
struct State {
    /// The keys, and when they were received.
    keys: Option<(KeySet, Duration)>,
    failure: Option<String>,
    discovery: Option<Arc<Discovery>>,
}

impl KeyCache {
    pub(crate) fn new(
        issuer: String,
        discovery_url: Option<String>,
        client: Client,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            issuer,
            discovery_url,
            keys_file: None,
            token_file: None,
            client,
            clock,
            state: Mutex::default(),
            last_fetch: Arc::default(),
        }
    }

    /// A cache for an issuer with these settings.
    ///
    /// # Errors
    /// A file cannot be used.
    pub(crate) fn with_files(
        issuer: &str,
        discovery_url: Option<String>,
        ca_file: Option<&Path>,
        keys_file: Option<&Path>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, String> {
        keys_file.map(KeySet::read).transpose()?;
        let client = discovery::http_client(ca_file)?;
        Ok(Self {
            keys_file: keys_file.map(Path::to_owned),
            token_file: ca_file.and_then(service_account::token_file),
            ..Self::new(issuer.to_owned(), discovery_url, client, clock)
        })
    }

    /// The keys that may have signed `token`; none if the provider has no such key. Keys that are
    /// older than `refresh_after` are fetched first.
    ///
    /// # Errors
    /// No such key is known, and the last fetch failed.
    pub(crate) async fn keys_for(
        self: &Arc<Self>,
        token: &Unverified<'_>,
        refresh_after: Duration,
    ) -> Result<Vec<PublicKey>, String> {
        let keys = self.cached(token, refresh_after);
        if !keys.is_empty() {
            return Ok(keys);
        }
        self.refresh().await;
        let keys = self.cached(token, AGE_MAX);
        match self.failure() {
            Some(why) if keys.is_empty() => Err(why),
            _ => Ok(keys),
        }
    }

    /// Fetches the keys, unless a fetch has just ended.
    pub(crate) async fn refresh(self: &Arc<Self>) {
        let mut last_fetch = Arc::clone(&self.last_fetch).lock_owned().await;
        if last_fetch.is_some_and(|at| self.age(at) < FETCH_INTERVAL) {
            return;
        }
        // In a task, so that a caller that hangs up neither cancels the fetch nor evades the limit.
        let cache = Arc::clone(self);
        let fetch = tokio::spawn(async move {
            let fetched = cache.fetch().await;
            let now = cache.clock.boottime();
            let mut state = cache.state();
            state.failure = fetched.map(|keys| state.keys = Some((keys, now))).err();
            *last_fetch = Some(now);
        });
        // The task fails only while the runtime shuts down.
        let _ = fetch.await;
    }

    /// Whether the keys are missing or old, or the last fetch failed.
    pub(crate) fn is_due(&self) -> bool {
        let state = self.state();
        let is_old = |(_, at): &(KeySet, Duration)| self.age(*at) >= REFRESH_AFTER;
        state.failure.is_some() || state.keys.as_ref().is_none_or(is_old)
    }

    /// Why the last fetch failed, if it did.
    pub(crate) fn failure(&self) -> Option<String> {
        self.state().failure.clone()
    }

    /// The last discovery document.
    pub(crate) fn discovery(&self) -> Option<Arc<Discovery>> {
        self.state().discovery.clone()
    }

    async fn fetch(&self) -> Result<KeySet, String> {
        if let Some(path) = self.keys_file.clone() {
            let read = tokio::task::spawn_blocking(move || KeySet::read(&path));
            return read.await.map_err(|error| error.to_string())?;
        }
        match (self.discover().await, &self.token_file) {
            (Err(first), Some(file)) => {
                service_account::fetch_keys(&self.client, &self.issuer, file)
                    .await
                    .map_err(|why| format!("{first}; with the token of this pod: {why}"))
            }
            (keys, _) => keys,
        }
    }

    async fn discover(&self) -> Result<KeySet, String> {
        let discovery = Discovery::fetch(&self.client, &self.issuer, self.discovery_url.as_deref())
            .await
            .map_err(|error| error.to_string())?;
        let keys = discovery::get(&self.client, discovery.jwks.clone(), true)
            .await
            .map_err(|error| error.to_string())?;
        let keys = KeySet::parse(&keys)?;
        self.state().discovery = Some(discovery.into());
        Ok(keys)
    }

    fn cached(&self, token: &Unverified<'_>, age_max: Duration) -> Vec<PublicKey> {
        match &self.state().keys {
            Some((keys, at)) if self.age(*at) < age_max => {
                keys.candidates(token.kid(), token.algorithm())
            }
            _ => Vec::new(),
        }
    }

    fn age(&self, at: Duration) -> Duration {
        self.clock.boottime().saturating_sub(at)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
