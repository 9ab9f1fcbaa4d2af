//! Metrics of signatures.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use metrics::{Counter, Histogram, histogram};

use super::{names, signature_counts, spire};

/// Records signatures of this node's issuer. The meters of successful ones are looked up only once
/// for each authority, because the lookup took a noticeable part of the time of a signature.
#[derive(Default)]
pub struct Signatures {
    /// One for each kind, that of the latest authority.
    succeeded: Mutex<Vec<Meters>>,
}

/// Meters of one kind, authority, backend and result.
struct Meters {
    kind: &'static str,
    authority: String,
    backend: &'static str,
    count: Counter,
    seconds: Histogram,
    spire: Option<Counter>,
}

impl Meters {
    fn of(kind: &'static str, authority: &str, backend: &'static str, ok: bool) -> Self {
        let result = if ok { "ok" } else { "error" };
        Self {
            count: signature_counts::counter(kind, authority, backend, result),
            seconds: histogram!(names::SIGNATURE_SECONDS, "kind" => kind, "backend" => backend),
            spire: ok.then(|| spire::signed(kind)).flatten(),
            kind,
            authority: authority.to_owned(),
            backend,
        }
    }

    fn record(&self, elapsed: Duration) {
        self.count.increment(1);
        self.seconds.record(elapsed);
        if let Some(same) = &self.spire {
            same.increment(1);
        }
    }
}

impl Signatures {
    /// Records a signature of `kind` (`x509`, `x509_ca`, `jwt`, `wit`, `wag` or `access`) by `backend`, or a failed one.
    pub fn made(
        &self,
        kind: &'static str,
        authority: &str,
        backend: &'static str,
        ok: bool,
        elapsed: Duration,
    ) {
        if !ok {
            return signature(kind, authority, backend, ok, elapsed);
        }
        let mut succeeded = self
            .succeeded
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let same = |m: &&Meters| (m.kind, &*m.authority, m.backend) == (kind, authority, backend);
        if let Some(meters) = succeeded.iter().find(same) {
            return meters.record(elapsed);
        }
        let meters = Meters::of(kind, authority, backend, ok);
        meters.record(elapsed);
        succeeded.retain(|m| m.kind != kind);
        succeeded.push(meters);
    }
}

/// Records a rare signature, without cached meters.
pub fn signature(
    kind: &'static str,
    authority: &str,
    backend: &'static str,
    ok: bool,
    elapsed: Duration,
) {
    Meters::of(kind, authority, backend, ok).record(elapsed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn made_counts_signatures_by_authority() {
        let recorder = super::super::recorder::builder().unwrap().build_recorder();
        let signatures = Signatures::default();
        metrics::with_local_recorder(&recorder, || {
            for (kind, authority, ok) in [
                ("x509", "a", true),
                ("x509", "a", true),
                ("jwt", "a", true),
                ("x509", "b", true),
                ("x509", "b", false),
                ("x509", "a", true),
            ] {
                signatures.made(kind, authority, "memory", ok, Duration::from_millis(1));
            }
        });
        let text = crate::page(&recorder.handle());
        let count = |kind: &str, authority: &str, result: &str| {
            let labels = [
                format!("kind=\"{kind}\""),
                format!("authority=\"{authority}\""),
                format!("result=\"{result}\""),
            ];
            let line = text.lines().find(|line| {
                line.starts_with(names::SIGNATURES) && labels.iter().all(|l| line.contains(l))
            });
            line.and_then(|line| line.rsplit(' ').next().map(str::to_owned))
        };
        assert_eq!(count("x509", "a", "ok").as_deref(), Some("3"), "{text}");
        assert_eq!(count("x509", "b", "ok").as_deref(), Some("1"), "{text}");
        assert_eq!(count("x509", "b", "error").as_deref(), Some("1"), "{text}");
        assert_eq!(count("jwt", "a", "ok").as_deref(), Some("1"), "{text}");
        assert!(
            text.contains("spire_server_server_ca_sign_x509_svid"),
            "{text}"
        );
    }
}
