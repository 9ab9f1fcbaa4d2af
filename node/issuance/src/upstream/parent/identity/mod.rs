//! This node's identity towards the upstream servers.
//!
//! One task keeps the X.509-SVID of a downstream entry current, and the connections that use it.
//! Calls wait until there is one. So a call that is cancelled cannot waste a join token.

mod agent;
mod direct;
mod entry;
mod held;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_base::environment;
use chancery_client::servers::Servers;
use chancery_client::tls::{ClientIdentity, Trust};
use chancery_conditions::catalogue::authorities::{PARENT_LOCKED_OUT, PARENT_UNREACHABLE};
use chancery_identity::id::TrustDomain;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::ReadLocalCluster;
use crate::upstream::{ParentIdentity, UpstreamError};

/// Result of the authentication so far.
#[derive(Debug, Clone, Default)]
struct IdentityStatus {
    known: Option<Known>,
    /// The last error since then.
    trouble: Option<UpstreamError>,
    /// Errors in a row.
    failures: u32,
}

/// An identity that the upstream servers accept.
#[derive(Debug, Clone)]
struct Known {
    /// SPIFFE ID.
    id: String,
    /// Unix second.
    expires_at: i64,
}

impl IdentityStatus {
    /// Whether calls can be made at `now` (Unix seconds); `None` if this is not known yet.
    fn judge(&self, now: i64) -> Option<Result<(), UpstreamError>> {
        match (&self.known, &self.trouble) {
            (Some(known), _) if now < known.expires_at => Some(Ok(())),
            (_, Some(trouble)) => Some(Err(trouble.clone())),
            _ => None,
        }
    }
}

/// This node's identity, as the upstream servers know it.
pub(super) struct Identity {
    servers: Arc<Servers>,
    status: watch::Receiver<IdentityStatus>,
    doubts: Arc<Notify>,
    is_disconnected: Arc<AtomicBool>,
    members: watch::Receiver<Vec<String>>,
    /// Origin of the SVID, for error messages.
    source: &'static str,
    /// The task ends when this is dropped.
    _keeper: JoinSet<()>,
}

impl Identity {
    /// Starts the authentication at `servers`.
    ///
    /// # Errors
    /// As [`super::Parent::new`].
    pub(super) fn new(
        servers: Servers,
        identity: ParentIdentity,
        trust_domain: TrustDomain,
        dir: PathBuf,
        local_cluster: ReadLocalCluster,
    ) -> Result<Self, UpstreamError> {
        let (status, seen) = watch::channel(IdentityStatus::default());
        let keeper = Keeper {
            trust_domain,
            servers: Arc::new(servers),
            status,
            doubts: Arc::new(Notify::new()),
            is_disconnected: Arc::default(),
            members: watch::Sender::default(),
        };
        let servers = Arc::clone(&keeper.servers);
        let doubts = Arc::clone(&keeper.doubts);
        let is_disconnected = Arc::clone(&keeper.is_disconnected);
        let members = keeper.members.subscribe();
        let mut task = JoinSet::new();
        let source = match identity {
            ParentIdentity::Agent(socket) => {
                task.spawn(agent::keep(keeper, socket));
                "the local agent's first identity for this process"
            }
            ParentIdentity::Direct {
                trust_bundle,
                proof,
            } => {
                let direct = direct::Direct::new(keeper, trust_bundle, proof, &dir, local_cluster)?;
                task.spawn(direct.keep());
                "the first downstream entry below this node's agent"
            }
        };
        Ok(Self {
            servers,
            status: seen,
            doubts,
            is_disconnected,
            members,
            source,
            _keeper: task,
        })
    }

    /// The upstream servers, as soon as they accept this node.
    ///
    /// # Errors
    /// Why they do not.
    pub(super) async fn servers(&self) -> Result<&Servers, UpstreamError> {
        let mut status = self.status.clone();
        loop {
            let judged = status.borrow_and_update().judge(environment::now());
            if let Some(judged) = judged {
                return judged.map(|()| &*self.servers);
            }
            if status.changed().await.is_err() {
                let why = "this node no longer authenticates to the parent";
                return Err(UpstreamError::Unusable(why.into()));
            }
        }
    }

    /// See [`super::Parent::members`].
    pub(super) fn members(&self) -> Vec<String> {
        self.members.borrow().clone()
    }

    /// Reports a failed connection. The cause may be that one side no longer trusts the other's root.
    pub(super) fn disconnected(&self) {
        self.is_disconnected.store(true, Ordering::Relaxed);
    }

    /// The error for a call that requires a downstream entry. It also triggers a check of the
    /// identity.
    pub(super) fn refused(&self, why: &str) -> UpstreamError {
        self.doubts.notify_one();
        let status = self.status.borrow();
        let id = status
            .known
            .as_ref()
            .map_or("nobody", |known| known.id.as_str());
        UpstreamError::Refused(format!(
            "{why}; this node calls as {id}, {}: its entry at the parent must have -downstream (`chancery entry show \
             -spiffeID {id}`, then `chancery entry update -entryID ... -downstream`)",
            self.source
        ))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", *self.status.borrow())
    }
}

/// State of the background task.
struct Keeper {
    trust_domain: TrustDomain,
    servers: Arc<Servers>,
    status: watch::Sender<IdentityStatus>,
    /// A call was refused.
    doubts: Arc<Notify>,
    /// A connection or a check has failed.
    is_disconnected: Arc<AtomicBool>,
    /// Addresses of the parent's members; empty until it has sent them to an enrolled node.
    members: watch::Sender<Vec<String>>,
}

impl Keeper {
    /// Uses this identity from now on, and trusts servers under `roots` (DER).
    fn authenticate(
        &self,
        id: &str,
        expires_at: i64,
        identity: &ClientIdentity,
        roots: Vec<Vec<u8>>,
    ) -> Result<(), UpstreamError> {
        let trust = self.trust(roots);
        self.servers.become_known(trust, identity).map_err(tls)?;
        tracing::info!(id, expires_at, "authenticated to the parent");
        let id = id.to_owned();
        self.status
            .send_modify(|status| status.known = Some(Known { id, expires_at }));
        Ok(())
    }

    fn trust(&self, roots: Vec<Vec<u8>>) -> Trust {
        Trust {
            trust_domain: self.trust_domain.clone(),
            roots,
        }
    }

    /// Records an error. It becomes a condition when it repeats.
    fn failed(&self, trouble: UpstreamError) {
        let (is_unreachable, why) = (
            matches!(trouble, UpstreamError::Unreachable(_)),
            trouble.to_string(),
        );
        let before = self.status.borrow().clone();
        if before.trouble.is_none_or(|last| last.to_string() != why) {
            tracing::warn!(error = %why, "cannot renew this node's identity at the parent; retrying");
        }
        let failures = before.failures.saturating_add(1);
        // A busy parent, or one that elects a leader, fails for a moment.
        PARENT_UNREACHABLE.set("", (is_unreachable && failures > 2).then_some(&why));
        PARENT_LOCKED_OUT.set("", (!is_unreachable && failures > 1).then_some(&why));
        self.status
            .send_modify(|status| (status.trouble, status.failures) = (Some(trouble), failures));
    }

    /// Records that the identity is current.
    fn succeeded(&self) {
        if self.status.borrow().trouble.is_some() {
            PARENT_UNREACHABLE.clear("");
            PARENT_LOCKED_OUT.clear("");
            self.status
                .send_modify(|status| (status.trouble, status.failures) = (None, 0));
        }
    }
}

pub(super) fn tls(error: rustls::Error) -> UpstreamError {
    UpstreamError::Unusable(format!("TLS towards the parent: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn judge_failed_renewal_keeps_valid_identity() {
        let trouble = || Some(UpstreamError::Unreachable("gone".into()));
        let known = || {
            Some(Known {
                id: "spiffe://example.org/child".into(),
                expires_at: 100,
            })
        };
        let judge = |known, trouble, now| {
            IdentityStatus {
                known,
                trouble,
                failures: 0,
            }
            .judge(now)
        };
        assert!(judge(None, None, 1).is_none(), "the first try goes on");
        assert!(matches!(judge(None, trouble(), 1), Some(Err(_))));
        assert!(matches!(judge(known(), trouble(), 99), Some(Ok(()))));
        assert!(matches!(judge(known(), trouble(), 100), Some(Err(_))));
        assert!(judge(known(), None, 100).is_none(), "it is being renewed");
    }
}
