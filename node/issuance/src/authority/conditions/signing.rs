//! Checks that this node can sign every kind of credential, also while it receives no requests.
//!
//! Each second it looks up one active key in the backend. That needs no signature, which an HSM may
//! log or charge for. Some modules answer from a cache, so it also signs twice a minute. After a
//! signature has failed, it signs with that key until this works again.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_base::errors::chain;
use chancery_conditions::catalogue::authorities::{
    HSM_CALL_HANGING, INTERMEDIATE_RENEWAL_FAILING, KEYS_UNUSABLE, SIGNING_STOPPED,
};
use chancery_hsm::SignerError;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, IssuanceMode};

use super::{INTERVAL, Lasting};
use crate::authority::issuer::Issuer;
use crate::authority::key_check::KeyError;

/// A backend hangs if a call has had a session for this long.
const HANGS_AFTER: Duration = Duration::from_secs(1);

/// One check in this many signs, if the keys are in a PKCS#11 token.
const SIGNS_EVERY: usize = 30;

/// Never returns.
pub(super) async fn watch(issuer: &Issuer) {
    let started = issuer.state().consensus().clock().boottime();
    let mut watch = Watch {
        issuer,
        failures: BTreeMap::new(),
        suspects: BTreeSet::new(),
        backend: Lasting::new(&KEYS_UNUSABLE, started),
        stopped: Lasting::new(&SIGNING_STOPPED, started),
        intermediates: Lasting::new(&INTERMEDIATE_RENEWAL_FAILING, started),
    };
    for turn in (0..SIGNS_EVERY).cycle() {
        next_tick(INTERVAL).await;
        watch.check_keys(turn).await;
        watch.report();
    }
}

struct Watch<'a> {
    issuer: &'a Issuer,
    /// Why the last check of a kind's key failed.
    failures: BTreeMap<AuthorityKind, String>,
    /// Kinds whose key has not signed since a signature failed.
    suspects: BTreeSet<AuthorityKind>,
    backend: Lasting,
    stopped: Lasting,
    intermediates: Lasting,
}

impl Watch<'_> {
    /// Checks the key whose turn it is, and those that have failed.
    async fn check_keys(&mut self, turn: usize) {
        let issuer = self.issuer;
        self.suspects.extend(issuer.ca_keys().take_failed_kinds());
        let kinds = self.kinds().into_iter();
        let signing: Vec<_> = kinds.filter_map(|k| issuer.signing_authority(k)).collect();
        self.failures
            .retain(|kind, _| signing.iter().any(|a| a.kind() == *kind));
        if turn + 1 == SIGNS_EVERY && issuer.key_backend() == chancery_hsm::BackendKind::Pkcs11 {
            self.suspects.extend(signing.first().map(|a| a.kind()));
        }
        for (index, authority) in signing.iter().enumerate() {
            // The backend tests itself while it is unusable. A lookup that succeeds would hide
            // that it cannot sign.
            if self.backend_error().is_some() {
                return self.failures.clear();
            }
            let kind = authority.kind();
            let has_failed = self.suspects.contains(&kind) || self.failures.contains_key(&kind);
            if has_failed || index == turn % signing.len() {
                self.check_key(authority).await;
            }
        }
    }

    async fn check_key(&mut self, authority: &Authority) {
        let (ca_keys, kind) = (self.issuer.ca_keys(), authority.kind());
        let signs = self.suspects.contains(&kind);
        let mut check = pin!(async {
            let (key, public) = ca_keys.find_key(authority).await?;
            match signs {
                true => ca_keys.try_key(&key, &public).await,
                false => Ok(()),
            }
        });
        let name = format!("the key of {} authority {}", kind.title(), authority.id);
        // The check runs to its end, so that a hanging backend does not get another one each second.
        let checked = loop {
            match tokio::time::timeout(HANGS_AFTER, &mut check).await {
                Ok(checked) => break checked,
                Err(_) if self.is_busy() => {}
                Err(_) => {
                    let why = format!("the key backend does not answer a call for {name}");
                    self.failures.insert(kind, why);
                }
            }
            self.report();
        };
        match checked {
            Ok(()) => {
                self.failures.remove(&kind);
                self.suspects.remove(&kind);
            }
            Err(KeyError::Signer(SignerError::Busy { .. })) => {}
            Err(KeyError::Signer(SignerError::Deadline { .. })) if self.is_busy() => {}
            Err(error) => {
                let why = format!("{name} cannot be used: {}", chain(&error));
                self.failures.insert(kind, why);
            }
        }
    }

    /// Whether a slow answer is normal: calls are queued, or a key is being generated.
    fn is_busy(&self) -> bool {
        let queued = self.issuer.ca_keys().signer().health().queued;
        let directory = self.issuer.state().local();
        queued > 0 || directory.intents().any(|intent| intent.node_id != 0)
    }

    fn backend_error(&self) -> Option<String> {
        self.issuer.signer_trouble()
    }

    /// The kinds that this node is meant to sign with keys of its backend.
    fn kinds(&self) -> Vec<AuthorityKind> {
        if self.issuer.lacks_token() {
            return Vec::new();
        }
        let kinds = AuthorityKind::ALL.into_iter();
        kinds.filter(|kind| self.issuer.issues(*kind)).collect()
    }

    fn report(&mut self) {
        let now = self.issuer.state().consensus().clock().boottime();
        let hanging = self.issuer.ca_keys().signer().health().hanging;
        HSM_CALL_HANGING.set(
            "",
            hanging.map(|age| {
                format!(
                    "a call has not returned from the PKCS#11 module for {} s",
                    age.as_secs()
                )
            }),
        );
        let backend = self.backend_error();
        let stopped = self.kinds().into_iter().filter_map(|kind| {
            let why = self.why_stopped(kind, backend.as_ref())?;
            let kind = kind.title();
            Some((
                kind.to_owned(),
                format!("{kind} signing has stopped: {why}"),
            ))
        });
        let stopped: Vec<_> = stopped.collect();
        self.stopped.update(now, stopped);
        let backend = backend.or_else(|| self.failures.values().next().cloned());
        self.backend
            .update(now, backend.map(|cause| (String::new(), cause)));
        let intermediates = self.failing_intermediates();
        self.intermediates.update(now, intermediates);
    }

    /// The node's readiness reports X.509 signing, except for a key that fails in a working backend.
    fn why_stopped(&self, kind: AuthorityKind, backend: Option<&String>) -> Option<String> {
        let failure = self.failures.get(&kind);
        if !kind.signs_tokens() {
            let uses_key = self.issuer.mode() == IssuanceMode::Direct;
            return failure.filter(|_| uses_key).cloned();
        }
        backend.or(failure).cloned().or_else(|| {
            // A node that has no authority at all is not ready.
            let is_ready = self.issuer.svid_authority().is_some();
            (is_ready && self.issuer.signing_authority(kind).is_none())
                .then(|| "this node has no valid authority whose key it can use".to_owned())
        })
    }

    fn failing_intermediates(&self) -> Vec<(String, String)> {
        if self.issuer.mode() != IssuanceMode::Intermediate {
            return Vec::new();
        }
        let authorities = self.issuer.state().local().authorities(AuthorityKind::X509);
        let wanted = authorities.iter().filter(|a| {
            matches!(
                a.status(),
                AuthorityStatus::Active | AuthorityStatus::Prepared
            )
        });
        let failed = wanted.filter_map(|a| {
            let why = self.issuer.ca_keys().intermediates().failure(&a.id)?;
            let cause = format!(
                "authority {} does not certify an intermediate CA: {why}",
                a.id
            );
            Some((a.id.clone(), cause))
        });
        failed.collect()
    }
}
