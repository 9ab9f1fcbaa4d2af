//! Handles servers without a certificate of a trusted CA: all CA keys were lost, the cluster was
//! set up again, or an attacker answers.
//!
//! Workloads keep their valid SVIDs. A new configured trust bundle is used as soon as it is
//! available.

use std::sync::atomic::Ordering;

use chancery_base::environment::{Clock as _, SystemClock};
use chancery_client::missed_roots;
use chancery_client::state::State;

use super::{Agent, has_valid_svid};
use crate::attest::{self, AttestError, UnknownServersAction};
use crate::earlier_roots::{self, has_root_of};
use crate::manager::AgentError;

impl Agent {
    /// Returns when the caller may try again.
    ///
    /// # Errors
    /// The agent must end.
    pub(super) async fn handle_unknown_servers(&self) -> Result<(), AgentError> {
        let generation = self.cluster_generation();
        let _guard = self.replacement.lock().await;
        if generation != self.cluster_generation()
            || self.use_new_bundle().await?
            || self.fetch_missed_roots().await?
        {
            return Ok(());
        }
        let now = SystemClock.boottime();
        let rebootstrap = &self.config.rebootstrap;
        // A starting agent without a usable SVID may still have a join token or an attestor.
        let can_attest = self.is_reattestable()
            || self.snapshots.borrow().is_none() && self.doubts.is_unusable();
        let action = self
            .unknown_servers()
            .next_action(now, rebootstrap, can_attest);
        let result = match action {
            UnknownServersAction::End => Err(AttestError::UnknownServers.into()),
            UnknownServersAction::Wait => {
                tracing::warn!(
                    "no server is trusted: none has a certificate of a trusted CA; waiting"
                );
                Ok(())
            }
            UnknownServersAction::Rebootstrap => self.rebootstrap().await,
        };
        match result {
            Err(error) if self.can_serve() => {
                tracing::error!(%error, "cannot connect to the cluster; workloads keep their SVIDs until they expire");
                Ok(())
            }
            result => result,
        }
    }

    /// Trusts the current roots, if servers have replaced the known ones and can prove that. Returns
    /// whether the trusted roots changed.
    pub(super) async fn fetch_missed_roots(&self) -> Result<bool, AgentError> {
        let (known, _) = self.tls_identity(&self.state());
        let Some(roots) = missed_roots::fetch(&self.servers, known, &self.svid()).await else {
            return Ok(false);
        };
        self.check_svid(&roots);
        let State {
            svid,
            roots: earlier,
            ..
        } = self.state().clone();
        if has_root_of(&svid, earlier.iter()) && !has_root_of(&svid, roots.iter()) {
            earlier_roots::save(&self.config.data_dir, &earlier);
        }
        self.trust(roots)?;
        self.unknown_servers().reset();
        self.cluster_generation.fetch_add(1, Ordering::AcqRel);
        Ok(true)
    }

    /// Whether the agent serves workloads, and its own SVID or one of theirs is valid.
    fn can_serve(&self) -> bool {
        let is_serving = self.snapshots.borrow().is_some();
        is_serving && (!self.has_expired() || has_valid_svid(&self.snapshots))
    }

    /// Trusts the configured bundle if it is new, and stops doing so if it was changed back.
    /// Returns whether the trusted roots changed.
    async fn use_new_bundle(&self) -> Result<bool, AgentError> {
        let state = self.state().clone();
        let new = attest::new_trust_bundle(&self.config, &self.used, &state.roots).await;
        if *self.configured() == new {
            return Ok(false);
        }
        match &new {
            Some(_) => tracing::info!(
                "no server is trusted; using the new trust bundle of the configuration"
            ),
            None => {
                tracing::info!("the configured trust bundle was changed back; using the stored one")
            }
        }
        *self.configured() = new;
        // The registry may belong to another cluster now.
        self.cluster_generation.fetch_add(1, Ordering::AcqRel);
        if state.reattestable {
            match self.attest_again(&state, None).await {
                Ok(next) => {
                    self.replace(next).await?;
                    return Ok(true);
                }
                Err(error) => {
                    tracing::warn!(%error, "attestation failed; using the current SVID")
                }
            }
        }
        let (trust, identity) = self.tls_identity(&state);
        self.servers.trust(trust, &identity)?;
        Ok(true)
    }

    async fn rebootstrap(&self) -> Result<(), AgentError> {
        let new_token = self.new_token();
        let token = new_token.as_ref().or(self.token.as_ref());
        let token = token.map(|token| token.as_str());
        // The known members belong to the old cluster; the configuration names the new one.
        self.servers.set_members(Vec::new());
        let attested = attest::rebootstrap(self.attest_context(token)).await?;
        self.note_known_server();
        self.state().members.clear();
        self.cluster_generation.fetch_add(1, Ordering::AcqRel);
        self.replace(attested).await
    }
}
