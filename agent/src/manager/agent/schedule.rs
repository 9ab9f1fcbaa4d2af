//! Decides when the agent replaces its own SVID.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::environment::{self, Stopwatch};
use chancery_base::lock;
use chancery_client::attest::{get_bundle, own_bundle};
use chancery_client::credentials::Svid;
use chancery_client::proxy::Proxy;
use chancery_client::servers::Servers;
use chancery_conditions::catalogue::agent::HOST_CLOCK_WRONG;
use chancery_identity::x509_svid::{Purpose, VerifyError, verify_chain};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::renewal::Need;
use super::{Agent, has_valid_svid, record_call};
use crate::manager::AgentError;
use crate::manager::arrival::Arrival;
use crate::manager::renew::RegistryReceiver;
use crate::telemetry::ServerCall;

/// Range of the pause after a failed renewal.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Longest pause of a locked host, which must continue soon after `unlock`.
const LOCKED_PAUSE_MAX: Duration = Duration::from_secs(4);
/// How often the expiry is checked, since the clock may jump.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long calls fail before the agent checks whether its SVID is the cause. A failover takes less.
const DOUBT_AFTER: Duration = Duration::from_secs(5);

/// Whether servers still accept the agent's SVID. If they refuse it in the TLS handshake, the agent
/// sees only a broken connection.
#[derive(Default)]
pub(super) struct Doubts {
    failing_since: Mutex<Option<Instant>>,
    is_unusable: AtomicBool,
    found_unusable: Notify,
}

impl Doubts {
    pub(super) fn note_failure(&self) {
        lock(&self.failing_since).get_or_insert_with(Instant::now);
    }

    pub(super) fn note_success(&self) {
        *lock(&self.failing_since) = None;
    }

    pub(super) fn note_unusable(&self) {
        self.is_unusable.store(true, Ordering::Relaxed);
        self.found_unusable.notify_one();
    }

    pub(super) fn is_unusable(&self) -> bool {
        self.is_unusable.load(Ordering::Relaxed)
    }

    /// The agent has a new SVID.
    pub(super) fn reset(&self) {
        self.is_unusable.store(false, Ordering::Relaxed);
        self.note_success();
    }

    fn take_lasting_failure(&self) -> bool {
        lock(&self.failing_since)
            .take_if(|since| since.elapsed() >= DOUBT_AFTER)
            .is_some()
    }
}

impl Agent {
    /// Renews the agent's SVID until the agent must end, and returns the reason.
    pub(in crate::manager) async fn run(&self, mut registries: RegistryReceiver) -> AgentError {
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        let spread = environment::fraction();
        let mut knows_window = false;
        loop {
            let svid = self.svid();
            let now = environment::now();
            let arrival = *lock(&self.arrival);
            HOST_CLOCK_WRONG.set("", arrival.and_then(|arrival| arrival.clock_error(now)));
            let mut renew_at = renew_at(&svid, arrival, now, spread);
            let mut is_tainted = false;
            if let Some(registry) = &*registries.borrow_and_update() {
                let authority = svid.authority_id();
                renew_at = registry.due_at(authority.as_deref(), renew_at, spread);
                is_tainted = authority.is_some_and(|id| registry.is_tainted(&id));
            }
            // By the date alone, an agent with a wrong clock would never return, or always.
            let may_have_expired = arrival
                .is_none_or(|a| a.has_expired() || a.has_jumped(now) && svid.has_expired(now));
            let was_set_back = arrival.is_some_and(|arrival| arrival.was_set_back(now));
            if !may_have_expired
                && !self.doubts.is_unusable()
                && (self.doubts.take_lasting_failure() || was_set_back)
                && let Some(roots) = self.public_roots().await
            {
                self.check_svid(&roots);
                // A new SVID shows whether the new date is right. It needs new connections, which work.
                if was_set_back {
                    renew_at = now;
                }
            }
            if self.must_renew.load(Ordering::Relaxed) {
                renew_at = now;
            }
            let need = match arrival {
                _ if may_have_expired || self.doubts.is_unusable() => Need::Return,
                Some(arrival) if !is_tainted && !arrival.is_overdue() => Need::Routine,
                _ => Need::Urgent,
            };
            let remaining = renew_at.saturating_sub(environment::now());
            if remaining > 0 && need != Need::Return {
                knows_window = knows_window || self.read_return_window().await;
                let remaining = Duration::from_secs(remaining.unsigned_abs()).min(CHECK_INTERVAL);
                tokio::select! {
                    // Wakes early if an authority is tainted.
                    _ = tokio::time::timeout(remaining, registries.changed()) => {}
                    () = self.doubts.found_unusable.notified() => {}
                }
                continue;
            }
            if is_tainted {
                tracing::info!("Agent SVID is tainted by a root authority, forcing rotation");
            }
            let began = Stopwatch::start();
            let renewed = self.renew(need).await;
            record_call(ServerCall::Renew, &renewed, began.elapsed());
            knows_window = false;
            let Err(error) = renewed else {
                backoff.reset();
                // Avoids a busy loop while the server still signs with a tainted authority.
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            };
            if let Err(fatal) = self.handle(error).await {
                return fatal;
            }
            if self.has_expired() && !has_valid_svid(&self.snapshots) && !self.may_return(&svid) {
                return AgentError::Expired;
            }
            self.pause(&mut backoff).await;
        }
    }

    /// When the agent's SVID arrived, if that is known.
    pub(in crate::manager) fn arrival(&self) -> Option<Arrival> {
        *lock(&self.arrival)
    }

    /// Whether the agent's SVID has expired both by the date, which may be wrong, and by its age.
    pub(super) fn has_expired(&self) -> bool {
        let arrival = *lock(&self.arrival);
        self.svid().has_expired(environment::now()) && arrival.is_none_or(|a| a.has_expired())
    }

    /// Waits after a failed renewal.
    pub(super) async fn pause(&self, backoff: &mut Backoff) {
        let pause = backoff.next(environment::fraction());
        let limit = if self.is_locked() {
            LOCKED_PAUSE_MAX
        } else {
            pause
        };
        tokio::time::sleep(pause.min(limit)).await;
    }

    /// Checks the agent's SVID as servers with these roots (DER) do. Its root may have been revoked, or
    /// it may have been signed while the date was wrong.
    pub(super) fn check_svid(&self, roots: &[Vec<u8>]) {
        let chain: Vec<_> = self.svid().chain.into_iter().map(Into::into).collect();
        let now = environment::now();
        if let Err(
            error @ (VerifyError::UnknownIssuer(_)
            | VerifyError::NotYetValid
            | VerifyError::Expired),
        ) = verify_chain(
            &chain,
            &self.config.trust_domain,
            roots,
            Purpose::Either,
            now,
        ) {
            tracing::info!(%error, "the agent's SVID is not valid; replacing it");
            self.doubts.note_unusable();
        }
    }

    /// The servers' roots, requested on a new connection without the agent's SVID.
    async fn public_roots(&self) -> Option<Vec<Vec<u8>>> {
        let (trust, _) = self.tls_identity(&self.state());
        // Not `as_nobody`: a failure of this check must not exclude nodes whose open connections work, and
        // the refused handshakes of other calls must not delay it.
        let servers = Servers::new(
            self.config.servers.clone(),
            Some(trust),
            Proxy::of_process().ok()?,
        )
        .ok()?;
        servers.set_cluster(self.servers.cluster());
        servers.set_members(self.state().members.clone());
        let bundle = tokio::time::timeout(CHECK_INTERVAL, servers.call(get_bundle))
            .await
            .ok()?
            .ok()?;
        Some(own_bundle(&bundle, &self.config.trust_domain).ok()?.roots())
    }
}

/// Unix second at which `svid` is due, by the host's clock.
fn renew_at(svid: &Svid, arrival: Option<Arrival>, now: i64, spread: f64) -> i64 {
    match arrival {
        None => now,
        Some(arrival) if arrival.is_due() || arrival.has_jumped(now) || arrival.needs_recheck() => {
            now
        }
        // By the date, every new SVID would be due at once.
        Some(_) if svid.has_expired(svid.issued_at) => i64::MAX,
        Some(_) => svid.renew_at(spread),
    }
}
