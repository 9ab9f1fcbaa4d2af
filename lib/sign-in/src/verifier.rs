//! Verifies a token with the keys of its provider.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use arc_swap::ArcSwap;
use chancery_base::environment::{Clock, SystemClock};
use chancery_base::printable;
use chancery_identity::jws::{TokenError, Unverified};
use tokio::task::JoinSet;

use crate::key_cache::{KeyCache, REFRESH_AFTER};
use crate::settings::Settings;
use crate::{UnknownGroups, claims, userinfo};

/// Verifies the tokens of the configured providers. Its clones share the cached keys.
#[derive(Debug, Clone)]
pub struct Verifier(Arc<ArcSwap<Shared>>);

#[derive(Debug)]
struct Shared {
    settings: Arc<Settings>,
    /// By the name of the provider. Providers with the same issuer and files share a cache.
    caches: BTreeMap<String, Arc<KeyCache>>,
}

/// Who a valid token is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verified {
    /// `user:PROVIDER:NAME` or `job:PROVIDER`: at most 256 bytes, without control characters.
    pub subject: String,
    /// `group:PROVIDER:NAME`, sorted: at most 256, each with the same limits as `subject`.
    pub groups: Vec<String>,
    /// The `sub` claim: at most 1,024 bytes, without control characters.
    pub token_subject: String,
    /// SHA-256 of `header.payload`.
    pub token_sha256: [u8; 32],
    /// After this Unix second, [`Verifier::verify`] never accepts the token for this provider. At
    /// most 24 hours after its `iat` claim.
    pub accepted_until: i64,
    /// The `iat` claim.
    pub issued_at: i64,
    /// Why `groups` may be incomplete.
    pub unknown_groups: Option<UnknownGroups>,
}

/// Why a token is not accepted. No message contains the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// The server has no provider with this name.
    #[error("the server has no identity provider \"{0}\"")]
    UnknownProvider(String),
    /// The token is invalid.
    #[error("the token is refused: {0}")]
    Refused(String),
    /// The provider's keys cannot be fetched. A later attempt may succeed.
    #[error("cannot fetch the keys of the identity provider: {0}")]
    Unavailable(String),
}

impl From<TokenError> for VerifyError {
    fn from(error: TokenError) -> Self {
        Self::Refused(error.to_string())
    }
}

impl Verifier {
    /// Reads the CA files. It calls no provider, so the server starts while one is down.
    ///
    /// # Errors
    /// The settings are invalid, or a file cannot be used.
    pub fn new(settings: Settings) -> Result<Self, String> {
        Self::with_clock(settings, &(Arc::new(SystemClock) as Arc<dyn Clock>))
    }

    /// `clock` measures the age of cached keys.
    pub(crate) fn with_clock(settings: Settings, clock: &Arc<dyn Clock>) -> Result<Self, String> {
        if let Some(problem) = settings.problems().first() {
            return Err(problem.to_string());
        }
        let (mut by_issuer, mut caches) = (BTreeMap::new(), BTreeMap::new());
        for provider in &settings.providers {
            let url = &provider.options.discovery_url;
            let ca_file = provider.ca_file.as_deref();
            let keys_file = provider.options.keys_file.as_deref();
            let cache = match by_issuer.entry((&provider.issuer, url, ca_file, keys_file)) {
                Entry::Occupied(shared) => shared.into_mut(),
                Entry::Vacant(new) => {
                    let clock = Arc::clone(clock);
                    let cache = KeyCache::with_files(
                        &provider.issuer,
                        url.clone(),
                        ca_file,
                        keys_file,
                        clock,
                    )
                    .map_err(|why| format!("identity provider {}: {why}", provider.name))?;
                    new.insert(Arc::new(cache))
                }
            };
            caches.insert(provider.name.clone(), Arc::clone(cache));
        }
        Ok(Self(Arc::new(ArcSwap::from_pointee(Shared {
            settings: Arc::new(settings),
            caches,
        }))))
    }

    /// The settings.
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.0.load().settings)
    }

    /// All clones continue with the settings of `new`.
    pub fn replace(&self, new: &Self) {
        self.0.store(new.0.load_full());
    }

    /// Verifies a token that the holder of the key with the hash `key_sha256` presents. With an access token,
    /// claims that it lacks come from the userinfo endpoint.
    ///
    /// # Errors
    /// [`VerifyError`].
    pub async fn verify(
        &self,
        provider: &str,
        token: &str,
        access_token: Option<&str>,
        key_sha256: &[u8; 32],
        now_unix: i64,
    ) -> Result<Verified, VerifyError> {
        let shared = self.0.load_full();
        let found = shared.settings.provider(provider);
        let Some((provider, cache)) = found.zip(shared.caches.get(provider)) else {
            let name = format!("{:.64}", printable(provider));
            return Err(VerifyError::UnknownProvider(name));
        };
        let with_issuer = |why: String| claims::with_issuer(&why, token, &provider.issuer);
        let token = Unverified::parse(token)?;
        // Access tokens and logout tokens have types of their own (RFC 8725 §3.11).
        let typ = token.typ();
        if !provider.is_for_jobs() && !typ.is_empty() && !typ.eq_ignore_ascii_case("JWT") {
            return Err(TokenError::Type("that of an ID token").into());
        }
        let keys = cache
            .keys_for(&token, REFRESH_AFTER)
            .await
            .map_err(|why| VerifyError::Unavailable(with_issuer(why)))?;
        let mut claims = token
            .verify_by_any(&keys)
            .map_err(|error| VerifyError::Refused(with_issuer(error.to_string())))?;
        if let Some((access_token, endpoint)) =
            access_token.zip(cache.discovery().and_then(|d| d.userinfo.clone()))
        {
            // Only the holder of a fresh token makes this node call the provider.
            claims::check_use(provider, &claims, key_sha256, now_unix)
                .map_err(VerifyError::Refused)?;
            userinfo::complete(
                &cache.client,
                &endpoint,
                access_token,
                &provider.wanted_claims(),
                provider.options.is_at_hash_optional,
                &mut claims,
            )
            .await
            .map_err(|why| {
                VerifyError::Refused(format!("its missing claims cannot be read: {why}"))
            })?;
        }
        let accepted =
            claims::check(provider, &claims, key_sha256, now_unix).map_err(VerifyError::Refused)?;
        Ok(Verified {
            subject: accepted.subject,
            groups: accepted.groups,
            token_subject: accepted.token_subject,
            token_sha256: token.sha256(),
            accepted_until: accepted.accepted_until,
            issued_at: claims::time(&claims, "iat").map_err(VerifyError::Refused)?,
            unknown_groups: claims::unknown_groups(provider, &claims),
        })
    }

    /// Fetches the keys of all providers, so that [`Self::failures`] is current without sign-ins.
    pub async fn refresh(&self) {
        let mut fetches = JoinSet::new();
        for cache in self.0.load().caches.values() {
            let cache = Arc::clone(cache);
            fetches.spawn(async move { cache.refresh().await });
        }
        while fetches.join_next().await.is_some() {}
    }

    /// The name of each provider whose last fetch of keys failed, and the cause.
    pub fn failures(&self) -> Vec<(String, String)> {
        self.0
            .load()
            .caches
            .iter()
            .filter_map(|(name, cache)| Some((name.clone(), cache.failure()?)))
            .collect()
    }
}
