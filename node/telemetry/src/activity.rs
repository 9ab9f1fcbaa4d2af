//! Totals of this process since its start, from which the console's charts are made.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use chancery_base::lock;

use super::signature_counts;

/// Bucket `n` counts the calls that took less than 2ⁿ µs, and at least half of that.
pub const BUCKETS: usize = 26;

static ATTESTATIONS: AtomicU64 = AtomicU64::new(0);
pub(super) static RATE_LIMITED: AtomicU64 = AtomicU64::new(0);
pub(super) static SIGNING_WAITS: AtomicU64 = AtomicU64::new(0);
static LATENCIES: [AtomicU64; BUCKETS] = [const { AtomicU64::new(0) }; BUCKETS];
static AUDIT_ROOM: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());

/// What this process has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Signatures. It falls when the series of an old authority is dropped.
    pub signatures: u64,
    /// Successful attestations.
    pub attestations: u64,
    /// Calls that a rate limit delayed or refused.
    pub rate_limited: u64,
    /// How often a call waited for a signing key.
    pub signing_waits: u64,
    /// Successful calls for SVIDs, by their duration; see [`BUCKETS`].
    pub latencies: [u64; BUCKETS],
}

/// The totals now.
pub fn totals() -> Totals {
    Totals {
        signatures: signature_counts::total(),
        attestations: ATTESTATIONS.load(Ordering::Relaxed),
        rate_limited: RATE_LIMITED.load(Ordering::Relaxed),
        signing_waits: SIGNING_WAITS.load(Ordering::Relaxed),
        latencies: LATENCIES
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed)),
    }
}

/// Records how many bytes an audit log can still grow before it deletes events early.
pub fn set_audit_room(log: &'static str, bytes: u64) {
    lock(&AUDIT_ROOM).insert(log, bytes);
}

/// The last values of [`set_audit_room`].
pub fn audit_room() -> impl Iterator<Item = (String, u64)> {
    let room = lock(&AUDIT_ROOM).clone();
    room.into_iter().map(|(log, bytes)| (log.to_owned(), bytes))
}

/// A method whose successful calls are counted.
#[derive(Clone, Copy)]
pub(super) enum Counted {
    Attestation,
    Svids,
}

impl Counted {
    pub(super) fn of(method: &str) -> Option<Self> {
        match method.rsplit('/').next()? {
            "AttestAgent" => Some(Self::Attestation),
            "BatchNewX509SVID" | "BatchSignX509SVID" | "BatchNewWITSVID" | "NewJWTSVID"
            | "RenewAgent" | "MintX509SVID" | "MintJWTSVID" | "MintWITSVID" | "Mint" | "Renew"
            | "Extend" => Some(Self::Svids),
            _ => None,
        }
    }

    pub(super) fn record(self, elapsed: Duration) {
        let bits = u128::BITS - elapsed.as_micros().leading_zeros();
        let count = match self {
            Self::Attestation => &ATTESTATIONS,
            Self::Svids => &LATENCIES[(bits as usize).min(BUCKETS - 1)],
        };
        count.fetch_add(1, Ordering::Relaxed);
    }
}
