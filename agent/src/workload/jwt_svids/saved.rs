//! The cached JWT-SVIDs in the form that the agent's next process reads.

use std::time::Duration;

use prost::Message;
use tokio::sync::watch;

use super::{CacheKey, Cached, JwtSvid, JwtSvids, Renewal, lock};
use crate::snapshot::Snapshot;

/// Longer tokens are not saved, because workloads choose their audience.
const TOKEN_BYTES_MAX: usize = 4 << 10;

#[derive(Message)]
#[prost(skip_debug)]
pub(in crate::workload) struct SavedJwt {
    #[prost(string, tag = "1")]
    entry_id: String,
    #[prost(int64, tag = "2")]
    created_at: i64,
    #[prost(int64, optional, tag = "3")]
    revision: Option<i64>,
    #[prost(bytes = "vec", tag = "4")]
    svid_digest: Vec<u8>,
    #[prost(string, tag = "5")]
    spiffe_id: String,
    #[prost(string, repeated, tag = "6")]
    audience: Vec<String>,
    #[prost(string, tag = "7")]
    token: String,
    #[prost(int64, tag = "8")]
    issued_at: i64,
    #[prost(int64, tag = "9")]
    expires_at: i64,
    #[prost(int64, tag = "10")]
    host_ahead: i64,
    /// By the boot clock.
    #[prost(uint64, tag = "11")]
    received_seconds: u64,
    #[prost(int64, tag = "12")]
    received_at: i64,
}

impl std::fmt::Debug for SavedJwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "JWT-SVID of entry {}", self.entry_id)
    }
}

impl SavedJwt {
    /// By the host's clock.
    pub(in crate::workload) fn expires_at(&self) -> i64 {
        self.expires_at.saturating_add(self.host_ahead)
    }

    fn of((key, cached): (&CacheKey, &Cached)) -> Self {
        Self {
            entry_id: key.entry_id.clone(),
            created_at: key.created_at,
            revision: key.revision,
            svid_digest: key.svid_digest.clone(),
            spiffe_id: key.spiffe_id.clone(),
            audience: key.audience.clone(),
            token: cached.token.text.to_string(),
            issued_at: cached.token.issued_at,
            expires_at: cached.token.expires_at,
            host_ahead: cached.token.host_ahead,
            received_seconds: cached.received.as_secs(),
            received_at: cached.received_at,
        }
    }

    fn restore(self) -> Option<(CacheKey, Cached)> {
        let cached = Cached {
            token: JwtSvid {
                host_ahead: self.host_ahead,
                ..JwtSvid::new(&self.token, self.issued_at, self.expires_at).ok()?
            },
            received: Duration::from_secs(self.received_seconds),
            received_at: self.received_at,
            last_used: 0,
            renewal: Renewal::None,
            is_restored: true,
        };
        let key = CacheKey {
            entry_id: self.entry_id,
            created_at: self.created_at,
            revision: self.revision,
            svid_digest: self.svid_digest,
            spiffe_id: self.spiffe_id,
            audience: self.audience,
        };
        Some((key, cached))
    }
}

impl JwtSvids {
    /// Changes when [`Self::to_saved`] has another result for the same snapshot, except by an expiry.
    pub(in crate::workload) fn changes(&self) -> watch::Receiver<()> {
        lock(&self.cache).changed.subscribe()
    }

    /// The valid tokens of the snapshot's entries.
    pub(in crate::workload) fn to_saved(&self, snapshot: &Snapshot) -> Vec<SavedJwt> {
        let is_kept = |(key, cached): &(&CacheKey, &Cached)| {
            snapshot.identities.contains_key(&key.entry_id)
                && cached.token.text.len() <= TOKEN_BYTES_MAX
                && cached.token.is_trusted(&snapshot.bundle)
                && !cached.token.has_expired(cached.now())
        };
        let tokens = &lock(&self.cache).tokens;
        tokens.iter().filter(is_kept).map(SavedJwt::of).collect()
    }

    /// Fills an empty cache. Each token is renewed at its next use.
    pub(in crate::workload) fn restore(&self, saved: Vec<SavedJwt>) {
        let mut cache = lock(&self.cache);
        let restored = saved.into_iter().filter_map(SavedJwt::restore);
        cache.tokens = restored.take(cache.max).collect();
    }
}
