//! The server SVID for agents. It is renewed at half of its lifetime, and at once if another authority
//! is to sign it ([`earlier`]) or the issuance mode changes. Its key is only in memory, unless agents may
//! return after an outage ([`retained`]).

mod earlier;
mod listener;
mod retained;
mod stored;
mod wait;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_conditions::catalogue::authorities::SERVER_SVID_RENEWAL_FAILING;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus, IssuanceMode};
use chancery_raft_store::{ChangeKind, Directory};
use chancery_transport::{ServerIdentity, TlsState};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use zeroize::Zeroizing;

use self::earlier::Earlier;
pub use self::listener::generate_key;
pub use self::retained::retain_server_svids;
pub use self::stored::{SERVER_SVIDS_FOLDER, copy_server_svids};
use super::commands::record_server_svid;
use super::feed::change;
use super::issuer::{IssueFailed, Issuer};
use super::lasting::Lasting;
use crate::issue::BACKDATE_SECONDS;

/// How often its age and issuer are checked.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same while no renewal is due within [`DUE_SOON`] seconds.
const INTERVAL_SETTLED: Duration = Duration::from_secs(1);
const DUE_SOON: i64 = 60;

/// The server SVID that is served now; `None` while the agent port is closed.
#[derive(Clone, Default)]
pub struct ServerSvid {
    current: Arc<RwLock<Option<Current>>>,
    has_earlier_root: Arc<AtomicBool>,
    /// Wakes the task that retains it.
    replaced: Arc<tokio::sync::Notify>,
}

#[derive(Clone)]
struct Current {
    /// Leaf first, without the root.
    chain: Arc<Vec<Vec<u8>>>,
    /// PKCS#8 DER.
    key: Arc<Zeroizing<Vec<u8>>>,
    /// Its issuer.
    source: SvidIssuer,
    made_at: i64,
    not_after: i64,
}

/// The issuer of a server SVID.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SvidIssuer {
    /// Id of the cluster's authority.
    authority_id: String,
    /// Issuance mode of this node.
    mode: IssuanceMode,
}

impl Current {
    fn is_valid(&self, now: i64) -> bool {
        (self.made_at - BACKDATE_SECONDS..self.not_after).contains(&now)
    }

    /// Half of its lifetime has passed, or it was issued while the clock was ahead.
    fn is_due(&self, now: i64) -> bool {
        now < self.made_at || now >= self.made_at + (self.not_after - self.made_at) / 2
    }

    /// Less than a quarter of its lifetime is left.
    fn ends_soon(&self, now: i64) -> bool {
        self.not_after - now <= (self.not_after - self.made_at) / 4
    }
}

impl ServerSvid {
    /// Its expiry as a Unix second.
    pub fn not_after(&self) -> Option<i64> {
        self.get().map(|c| c.not_after)
    }

    /// Its certificates, leaf first and without the root; `None` if there is no SVID.
    pub fn chain(&self) -> Option<Arc<Vec<Vec<u8>>>> {
        self.get().map(|c| c.chain)
    }

    /// Whether an authority signs it that no longer signs other SVIDs.
    pub(super) fn has_earlier_root(&self) -> bool {
        self.has_earlier_root.load(Ordering::Relaxed)
    }

    fn get(&self) -> Option<Current> {
        self.current
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn set(&self, current: Option<Current>) {
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = current;
        self.replaced.notify_one();
    }
}

/// Keeps a server SVID in `tls`. Never returns.
pub async fn keep_server_svid(
    issuer: Issuer,
    state: StateHandle,
    tls: Arc<TlsState>,
    served: ServerSvid,
) {
    let mut feed = state.registry().subscribe_to_cluster();
    let clock = state.consensus().clock();
    let mut renewal = Renewal {
        issuer: &issuer,
        tls: &tls,
        served: &served,
        earlier: Earlier::default(),
        logged: String::new(),
    };
    let mut failing = Lasting::new(&SERVER_SVID_RENEWAL_FAILING, clock.boottime());
    let mut recorded = String::new();
    let mut tainted = String::new();
    loop {
        let interval = match served.get() {
            Some(current) if !current.is_due(issuer.now() + DUE_SOON) => INTERVAL_SETTLED,
            _ => INTERVAL,
        };
        let pause = environment::until_next(&**clock, interval);
        tokio::select! {
            // A timeout is a reason to check, too.
            _ = tokio::time::timeout(pause, change(&mut feed, matters)) => {}
            // The first usable authority opens the agent port.
            () = issuer.another_usable() => {}
        }
        let current = served.get();
        let is_useless = |c: &Current| {
            !c.is_valid(issuer.now())
                || is_revoked(&state, &c.source.authority_id) && issuer.svid_authority().is_none()
        };
        if current.as_ref().is_some_and(is_useless) {
            // With an SVID that has expired or is not valid yet, agents would fail with a less
            // clear error. SPIRE's agent exits if the root is revoked.
            tls.set_identity(None);
            served.set(None);
        }
        let error = renewal.renew_if_due(current.as_ref()).await.err();
        // After the renewal, which may have seen a taint that arrived a moment ago.
        if let Some(current) = &current
            && current.source.authority_id != tainted
            && is_tainted(&state, &current.source.authority_id)
        {
            tainted.clone_from(&current.source.authority_id);
            // SPIRE's message for the same event.
            tracing::info!(
                "Server SVID signed using a tainted authority, forcing rotation of the Server SVID"
            );
        }
        let cause = error.map(|why| format!("the server SVID cannot be renewed: {why}"));
        failing.update(clock.boottime(), cause.map(|cause| (String::new(), cause)));
        let served_by = served.get().map(|c| c.source.authority_id);
        let Some(served_by) = served_by.filter(|id| *id != recorded) else {
            continue;
        };
        if record_server_svid(&state, &served_by).await {
            recorded = served_by;
        }
    }
}

/// Replaces the server SVID.
struct Renewal<'a> {
    issuer: &'a Issuer,
    tls: &'a TlsState,
    served: &'a ServerSvid,
    earlier: Earlier,
    /// The last reason for not renewing that was logged.
    logged: String,
}

impl Renewal<'_> {
    /// Returns the error if a renewal is due and has failed.
    async fn renew_if_due(&mut self, current: Option<&Current>) -> Result<(), String> {
        let (issuer, state) = (self.issuer, self.issuer.state());
        let Some(signing) = issuer.svid_authority() else {
            return Ok(());
        };
        let shown = current.map(|c| c.source.authority_id.as_str());
        // Each pass skips one earlier authority, so the last one uses `signing`.
        loop {
            let (now, me) = (issuer.now(), state.consensus().me());
            let earlier = self.earlier.select(&state.local(), &signing, me, now);
            self.served
                .has_earlier_root
                .store(earlier.is_some(), Ordering::Relaxed);
            let authority = earlier.as_ref().unwrap_or(&signing);
            let wanted = SvidIssuer {
                authority_id: authority.id.clone(),
                mode: issuer.mode(),
            };
            if current.is_some_and(|c| c.source == wanted && !c.is_due(now)) {
                return Ok(());
            }
            let unknown_for = wait::seconds(&state.local(), me, current, authority, now);
            if unknown_for > 0 {
                if self.logged.is_empty() {
                    self.logged = "waiting for agents to learn the new authority".into();
                    tracing::info!(seconds = unknown_for, authority = %authority.id, "{}", self.logged);
                }
                return Ok(());
            }
            let error = match renew(issuer, self.tls, earlier.as_deref(), wanted.mode, now).await {
                Ok(next) => {
                    self.serve(next);
                    return Ok(());
                }
                Err(error) => chancery_base::errors::chain(&error),
            };
            // A short failure must not move the SVID to a root that some agents lack.
            let can_wait =
                shown == Some(&*authority.id) && current.is_some_and(|c| !c.ends_soon(now));
            if earlier.is_some() && !can_wait {
                tracing::debug!(error, authority = %authority.id, "an earlier authority cannot sign the server SVID");
                self.earlier.skip(&authority.id);
                continue;
            }
            if error != self.logged {
                tracing::warn!(error = %error, "cannot issue the server SVID; retrying");
                self.logged.clone_from(&error);
            }
            return Err(error);
        }
    }

    fn serve(&mut self, next: Current) {
        tracing::info!(authority = %next.source.authority_id, mode = next.source.mode.as_str(), expires_at = next.not_after, "server SVID issued");
        // SPIRE's message for the same event.
        let id = chancery_identity::id::SpiffeId::server(self.issuer.trust_domain());
        let expiration = chancery_telemetry::rfc3339(next.not_after);
        tracing::debug!(spiffe_id = %id, expiration, "Signed X509 SVID");
        self.logged.clear();
        self.served.set(Some(next));
    }
}

/// The X.509 authority with this ID.
fn find<'a>(directory: &'a Directory, id: &str) -> Option<&'a Authority> {
    let mut all = directory.authorities_of(AuthorityKind::X509);
    all.find(|a| a.id == id).map(|a| &**a)
}

fn is_revoked(state: &StateHandle, id: &str) -> bool {
    find(&state.local(), id).is_some_and(|a| a.status() == AuthorityStatus::Revoked)
}

/// Whether an authority, or the upstream root that it leads to, is tainted.
fn is_tainted(state: &StateHandle, id: &str) -> bool {
    let directory = state.local();
    // An authority is marked a moment after its root.
    let has_tainted_root = |a: &Authority| {
        let mut roots = directory.federation().authorities();
        roots.any(|root| root.id == a.upstream_root && root.tainted)
    };
    find(&directory, id).is_some_and(|a| a.tainted || a.upstream_tainted || has_tainted_root(a))
}

/// Whether a change may require another SVID.
fn matters(kind: &ChangeKind) -> bool {
    matches!(
        kind,
        ChangeKind::IssuanceModeSet | ChangeKind::AuthorityScopeSet | ChangeKind::AuthoritySet(_)
    )
}

/// Signs a new SVID, by default with the CA that signs other SVIDs, and serves it.
async fn renew(
    issuer: &Issuer,
    tls: &TlsState,
    earlier: Option<&Authority>,
    mode: IssuanceMode,
    now: i64,
) -> Result<Current, IssueFailed> {
    let (svid, key) = match earlier {
        Some(record) => {
            let ca = issuer.earlier_ca(record, earlier::margin(record)).await?;
            issuer.sign_server_svid_by(&ca).await?
        }
        None => issuer.sign_server_svid().await?,
    };
    let identity = tls_identity(&svid.chain, &key).map_err(IssueFailed::Invalid)?;
    // Clients that connect from now on need the current roots.
    tls.set_roots(issuer.trust_domain(), issuer.bundle().roots());
    tls.set_identity(Some(identity));
    Ok(Current {
        chain: Arc::new(svid.chain),
        key: Arc::new(key),
        source: SvidIssuer {
            authority_id: svid.authority_id,
            mode,
        },
        made_at: now,
        not_after: svid.expires_at,
    })
}

/// `key` is PKCS#8 DER.
fn tls_identity(chain: &[Vec<u8>], key: &[u8]) -> Result<ServerIdentity, String> {
    let chain = chain.iter().cloned().map(CertificateDer::from).collect();
    ServerIdentity::new(chain, &PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key)))
        .map_err(|error| chancery_base::errors::chain(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_due_clock_was_ahead_is_replaced_at_once() {
        let svid = Current {
            chain: Arc::default(),
            key: Arc::default(),
            source: SvidIssuer {
                authority_id: String::new(),
                mode: IssuanceMode::default(),
            },
            made_at: 10_000,
            not_after: 13_600,
        };
        for (now, due, valid) in [
            (6_400, true, false),
            (9_989, true, false),
            (9_999, true, true),
            (10_000, false, true),
            (11_799, false, true),
            (11_800, true, true),
            (13_600, true, false),
        ] {
            assert_eq!(
                (svid.is_due(now), svid.is_valid(now)),
                (due, valid),
                "{now}"
            );
        }
    }
}
