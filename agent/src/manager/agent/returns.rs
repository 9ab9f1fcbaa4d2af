//! The return of an agent whose SVID has expired or is refused.

use std::time::Duration;

use chancery_base::backoff::Backoff;
use chancery_base::{environment, lock};
use chancery_client::attest::{self as protocol, last_svid};
use chancery_client::credentials::{KeyAndCsr, Svid};
use chancery_client::lasting_key::{self, LastingKey};
use chancery_client::locks::is_host_locked;
use chancery_client::state::Keys;
use chancery_client::tls::is_stranger;
use tokio::time::Instant;
use tonic::Code;

use super::renewal::{Method, Need};
use super::schedule::RETRY_PAUSE;
use super::{AGENT_REFUSED, Agent, ClusterError, Reason};
use crate::attest::{self, START_TIMEOUT};
use crate::manager::AgentError;

/// Longest pause between the attempts of a starting agent.
const START_PAUSE_MAX: Duration = Duration::from_secs(15);
/// How long a starting agent that has SVIDs to serve waits for its return.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for reading the window, which delays the agent's renewal.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(2);

impl Agent {
    /// Replaces a stored SVID that has expired or was set aside. That needs a quorum, so a node that has
    /// missed a ban cannot make the agent serve again. Tries for a minute, or while the host is locked.
    pub(super) async fn return_at_start(&self) -> Result<(), AgentError> {
        tracing::info!(spiffe_id = %self.svid().id, "the stored SVID has expired or was refused; returning with its key");
        let mut backoff = Backoff::new(RETRY_PAUSE, START_PAUSE_MAX);
        let mut deadline = Instant::now() + START_TIMEOUT;
        let mut may_attest = true;
        self.doubts.note_unusable();
        while self.doubts.is_unusable()
            && let Err(error) = self.renew(Need::Return).await
        {
            match &error {
                ClusterError::Call(_, status) if is_host_locked(status) => {
                    deadline = Instant::now() + START_TIMEOUT
                }
                // With `rebootstrap`, its delay decides how long the agent waits.
                ClusterError::Call(_, status) if is_stranger(status) => {}
                ClusterError::ReturnRefused(_) if std::mem::take(&mut may_attest) => {
                    let context =
                        self.attest_context(self.token.as_ref().map(|token| token.as_str()));
                    let (trust, _) = self.tls_identity(&self.state());
                    self.is_written().await;
                    match attest::attest_instead(context, trust.roots).await {
                        Ok(next) => return self.replace(next).await,
                        Err(error) => tracing::info!(%error, "cannot attest as a new host"),
                    }
                }
                _ if Instant::now() >= deadline => {
                    return Err(AgentError::NotReturned(error.to_string()));
                }
                _ => {}
            }
            self.handle(error).await?;
            self.pause(&mut backoff).await;
        }
        Ok(())
    }

    /// Tries once to replace the expired SVID. Only in this way can the agent learn that its host was locked
    /// or evicted, because servers refuse that SVID in the handshake.
    pub(super) async fn is_return_refused(&self) -> bool {
        let attempt = Box::pin(self.renew(Need::Return));
        match tokio::time::timeout(FIRST_ANSWER_TIMEOUT, attempt).await {
            Ok(Err(ClusterError::ReturnRefused(_))) => true,
            Ok(Err(ClusterError::Call(_, status))) => {
                is_host_locked(&status) || status.code() == Code::PermissionDenied
            }
            _ => false,
        }
    }

    /// Tries a return for an SVID that the cluster refuses before its expiry. That SVID is outdated after a restart
    /// with a full disk, and its CA may have been revoked after a restore. Returns whether the agent continues.
    pub(super) async fn returns_after(&self, reason: Reason) -> Result<bool, AgentError> {
        let has_window = lock(&self.return_window).is_some_and(|seconds| seconds > 0);
        if !(reason == Reason::AgentNotActive || reason == Reason::AgentNotAttested && has_window) {
            return Ok(false);
        }
        match self.request_and_use(Method::Return).await {
            Ok(()) => Ok(true),
            Err(error) => {
                let is_paused = matches!(&error, ClusterError::ReturnRefused(status) if status.code() == Code::FailedPrecondition);
                let may_succeed =
                    has_window && (is_paused || matches!(error, ClusterError::Call(..)));
                if may_succeed {
                    tracing::info!(%error, "cannot return yet; retrying");
                    AGENT_REFUSED.raise("", &error);
                }
                // The refusal came over an old connection, and a new one may need a root that the agent has missed.
                if may_succeed && !is_paused {
                    self.fetch_missed_roots().await?;
                }
                Ok(may_succeed)
            }
        }
    }

    /// Returns whether the window is known now.
    pub(super) async fn read_return_window(&self) -> bool {
        if self.state().reattestable {
            return true;
        }
        let svid = self.svid();
        // A key manager is meant to keep all keys off the disk.
        let store = (self.config.keys == Keys::Disk && !svid.key.is_empty()).then_some(&self.store);
        let call = lasting_key::read_window(&self.servers, store, &svid.id);
        let seconds = match tokio::time::timeout(WINDOW_TIMEOUT, call).await {
            Ok(Ok(seconds)) => {
                self.note_known_server();
                seconds
            }
            // A SPIRE server.
            Ok(Err(status)) if status.code() == Code::Unimplemented => 0,
            _ => return false,
        };
        *lock(&self.return_window) = Some(seconds);
        true
    }

    /// Whether it is worth waiting for the cluster although `svid` has expired.
    pub(super) fn may_return(&self, svid: &Svid) -> bool {
        let window = *lock(&self.return_window);
        let is_open =
            |seconds: u32| !svid.has_expired(environment::now().saturating_sub(seconds.into()));
        self.is_locked() || window.map_or_else(|| !self.is_reattestable(), is_open)
    }

    /// Requests an SVID for `key`, with the key of the current SVID as the proof.
    pub(super) async fn request_return(&self, key: KeyAndCsr) -> Result<Svid, ClusterError> {
        let (trust, _) = self.tls_identity(&self.state());
        let servers = self
            .servers
            .as_nobody(Some(trust))
            .map_err(AgentError::from)?;
        let last = self.certified_key().map_err(AgentError::from)?;
        let store = self.store.clone();
        let lasting = tokio::time::timeout(
            WINDOW_TIMEOUT,
            tokio::task::spawn_blocking(move || LastingKey::load(&store)),
        );
        let lasting = lasting.await.ok().and_then(Result::ok).flatten();
        let returned =
            last_svid::attest(&servers, last, lasting, key, &self.config.trust_domain).await;
        let is_refused = returned.as_ref().is_err_and(last_svid::is_refusal);
        match returned {
            Ok(returned) => {
                tracing::info!(spiffe_id = %returned.svid.id, "returned with the key of the last SVID");
                self.trust(returned.bundle.roots())?;
                Ok(returned.svid)
            }
            Err(protocol::AttestError::Call(status)) if is_refused && !is_host_locked(&status) => {
                let is_known = lock(&self.return_window).is_some();
                if status.code() == Code::PermissionDenied || !is_known {
                    *lock(&self.return_window) = Some(0);
                }
                self.set_locked(false);
                Err(ClusterError::ReturnRefused(status))
            }
            Err(protocol::AttestError::Call(status)) => {
                Err(ClusterError::Call("returning with the last SVID", status))
            }
            Err(error) => Err(ClusterError::Response(error.to_string())),
        }
    }
}
