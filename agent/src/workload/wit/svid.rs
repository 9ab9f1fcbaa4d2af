//! A WIT-SVID with its key, and the request that signs it.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_base::environment::{self, Clock as _, Stopwatch, SystemClock};
use chancery_client::wit::{WitKey, WitKeyError, WitKeyType};
use chancery_client::{seen, servers};
use chancery_identity::bundle::{Bundle, JwtAuthority};
use chancery_identity::jws::Unverified;
use prost::Message;
use tonic::{Code, Status};
use zeroize::{Zeroize as _, Zeroizing};

use crate::acceptance::{Requester, host_ahead};
use crate::clock::is_before_arrival;
use crate::entry::Entry;
use crate::refusals;
use crate::telemetry::{self, ServerCall};

/// A signed WIT-SVID.
pub(in crate::workload) struct WitSvid {
    pub(in crate::workload) token: String,
    pub(in crate::workload) key: WitKey,
    /// Unix seconds; later than the token says if the host's clock is ahead.
    pub(in crate::workload) expires_at: i64,
    /// `key` as a JSON Web Key.
    pub(super) jwk: Zeroizing<String>,
    /// The entry at the time of the request.
    entry: Arc<Entry>,
    /// `kid` of the signing key.
    authority_id: String,
    renew_at: i64,
    /// When it arrived: in Unix seconds, and by the boot clock.
    received: (i64, Duration),
    /// What the host's clock showed then. `received` is later if that clock was behind.
    host_time: i64,
}

/// A [`WitSvid`] in the form that the agent's next process reads.
#[derive(Message)]
#[prost(skip_debug)]
pub(in crate::workload) struct SavedWit {
    #[prost(string, tag = "1")]
    pub(super) entry_id: String,
    #[prost(int64, tag = "2")]
    created_at: i64,
    #[prost(string, tag = "3")]
    spiffe_id: String,
    #[prost(string, tag = "4")]
    token: String,
    /// PKCS#8.
    #[prost(bytes = "vec", tag = "5")]
    key: Vec<u8>,
    #[prost(int64, tag = "6")]
    expires_at: i64,
    #[prost(int64, tag = "7")]
    received_at: i64,
    /// By the boot clock.
    #[prost(uint64, tag = "8")]
    received_seconds: u64,
}

impl SavedWit {
    pub(in crate::workload) fn expires_at(&self) -> i64 {
        self.expires_at
    }

    /// `None` unless it was signed for `entry`. It is due at once.
    pub(super) fn restore(&self, entry: &Arc<Entry>) -> Option<WitSvid> {
        if (&self.spiffe_id, self.created_at) != (&entry.spiffe_id, entry.created_at) {
            return None;
        }
        let (token, key) = (self.token.clone(), WitKey::from_pkcs8(&self.key).ok()?);
        let entry = Arc::clone(entry);
        Some(WitSvid {
            renew_at: i64::MIN,
            received: (self.received_at, Duration::from_secs(self.received_seconds)),
            ..WitSvid::new(token, self.expires_at, entry, key, self.received_at).ok()?
        })
    }
}

impl std::fmt::Debug for SavedWit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WIT-SVID of entry {}", self.entry_id)
    }
}

impl Drop for SavedWit {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

/// The result for one entry of a request.
pub(super) type Signed = Result<WitSvid, Status>;

impl WitSvid {
    /// A token for `entry` and `key` that has passed the agent's checks at `now`.
    pub(super) fn new(
        token: String,
        expires_at: i64,
        entry: Arc<Entry>,
        key: WitKey,
        now: i64,
    ) -> Signed {
        let parsed = Unverified::parse(&token)
            .map_err(|_| Status::internal("the server returned an invalid token"))?;
        let share = 0.4 + 0.1 * environment::fraction();
        #[allow(clippy::cast_possible_truncation, reason = "a part of a lifetime")]
        let renew_after = (expires_at.saturating_sub(now) as f64 * share) as i64;
        Ok(Self {
            authority_id: parsed.kid().to_owned(),
            received: (now, SystemClock.boottime()),
            host_time: environment::now(),
            renew_at: now.saturating_add(renew_after),
            expires_at,
            jwk: key.to_jwk().map_err(key_failed)?,
            token,
            key,
            entry,
        })
    }

    pub(super) fn to_saved(&self) -> Option<SavedWit> {
        Some(SavedWit {
            entry_id: self.entry.id.clone(),
            created_at: self.entry.created_at,
            spiffe_id: self.entry.spiffe_id.clone(),
            token: self.token.clone(),
            key: self.key.to_pkcs8().ok()?.to_vec(),
            expires_at: self.expires_at,
            received_at: self.received.0,
            received_seconds: self.received.1.as_secs(),
        })
    }

    /// Whether it was signed for an entry with this ID and SPIFFE ID.
    pub(super) fn is_of(&self, entry: &Entry) -> bool {
        (&self.entry.id, &self.entry.spiffe_id) == (&entry.id, &entry.spiffe_id)
    }

    /// Whether workloads of `entry` may receive it.
    pub(super) fn is_valid(&self, entry: &Entry, bundle: &Bundle, now: i64) -> bool {
        // A deleted entry can be created again with the same id.
        (&self.entry.spiffe_id, self.entry.created_at) == (&entry.spiffe_id, entry.created_at)
            && self.by_age(now) < self.expires_at
            && self.authority(bundle).is_some()
    }

    /// Whether it must be replaced.
    pub(super) fn is_due(&self, entry: &Entry, bundle: &Bundle, now: i64) -> bool {
        self.by_age(now) >= self.renew_at
            || is_before_arrival(environment::now(), self.host_time)
            || !entry.has_same_svids(&self.entry)
            || !self.is_valid(entry, bundle, now)
            || self.authority(bundle).is_some_and(JwtAuthority::is_tainted)
    }

    /// `now`, or the time by its age if the host's clock is behind.
    fn by_age(&self, now: i64) -> i64 {
        let age = SystemClock.boottime().saturating_sub(self.received.1);
        now.max(self.received.0.saturating_add_unsigned(age.as_secs()))
    }

    pub(super) fn authority<'a>(&self, bundle: &'a Bundle) -> Option<&'a JwtAuthority> {
        let mut authorities = bundle.wit_authorities.iter();
        authorities.find(|authority| authority.kid() == self.authority_id)
    }
}

/// Requests a WIT-SVID with a new key for each entry. The results are in the same order.
pub(super) async fn request(
    requester: &Requester,
    entries: Vec<Arc<Entry>>,
) -> Result<Vec<Signed>, Status> {
    let keys = entries.iter().map(|_| WitKey::generate(WitKeyType::EcP256));
    let keys: Vec<_> = keys.collect::<Result<_, _>>().map_err(key_failed)?;
    let params = entries.iter().zip(&keys);
    let params = params.map(|(entry, key)| api::NewWitsvidParams {
        entry_id: entry.id.clone(),
        public_key: key.public_key().spki_der().to_vec(),
        signing_algorithm: key.algorithm().name().to_owned(),
    });
    let request = api::BatchNewWitsvidRequest {
        params: params.collect(),
    };
    let began = Stopwatch::start();
    let ask = |channel, seen| {
        let request = seen::with_index(servers::request(request.clone()), seen);
        async move {
            let response = SvidClient::new(channel).batch_new_witsvid(request).await?;
            let results = response.into_inner().results.into_iter().enumerate();
            Ok(results
                .map(|(at, result)| match result.svid {
                    Some(svid) => Ok((at, svid.token)),
                    None => Err(refusals::of_item(result.status)),
                })
                .collect())
        }
    };
    let response = requester
        .request(&entries, ask, |rules, (at, token): &(usize, String)| {
            Ok((token.clone(), rules.wit(token, keys[*at].public_key())?))
        })
        .await;
    let code = response.as_ref().err().map_or(Code::Ok, Status::code);
    telemetry::server_call(ServerCall::SignWit, code, began.elapsed());
    let now = environment::now();
    let results = response?.into_iter().zip(entries).zip(keys);
    let signed = results.map(|((result, entry), key)| {
        let (token, lifetime) = result?;
        let expires_at = lifetime.end.saturating_add(host_ahead(&lifetime, now));
        WitSvid::new(token, expires_at, entry, key, now.max(lifetime.start))
    });
    Ok(signed.collect())
}

fn key_failed(error: WitKeyError) -> Status {
    Status::internal(error.to_string())
}
