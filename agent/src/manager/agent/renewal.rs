//! Replaces the agent's own SVID.
//!
//! The first use of a new SVID ends the previous one, and with it the return by its key. So the agent
//! uses an SVID only if its key is on the disk. While the disk is full or hangs, it keeps the saved key.

use std::sync::atomic::{AtomicU32, Ordering};

use chancery_api::spire::api::server::agent::v1 as api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_base::{environment, lock};
use chancery_client::credentials::{KeyAndCsr, Svid};
use chancery_client::locks::is_host_locked;
use chancery_client::state::{Keys, State};
use chancery_client::{servers, wire};
use tonic::Status;

use super::{Agent, ClusterError, call_failed};
use crate::acceptance::{Clock, Flaw, check_renewal};
use crate::attest;
use crate::refusals::denial_reason;

/// Why the SVID is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// It is due, but there is time to wait for the disk.
    Routine,
    /// It expires soon, or its authority is tainted.
    Urgent,
    /// Servers probably refuse it.
    Return,
}

/// How the agent proves who it is.
#[derive(Clone, Copy)]
pub(super) enum Method {
    /// By its SVID.
    Renew,
    /// By the key of its SVID.
    Return,
}

impl Agent {
    /// One attempt, for a starting and for a running agent.
    pub(super) async fn renew(&self, need: Need) -> Result<(), ClusterError> {
        let _guard = self.replacement.lock().await;
        let state = self.state().clone();
        if state.reattestable {
            return Ok(self.replace(self.attest_again(&state, None).await?).await?);
        }
        if need != Need::Return {
            // Without returns, only the saved SVID itself works after a restart.
            let may_wait = need == Need::Routine
                && self.config.keys == Keys::Disk
                && lock(&self.return_window).unwrap_or(0) == 0;
            if may_wait && !self.can_save().await {
                return Ok(());
            }
            return self.request_and_use(Method::Renew).await;
        }
        if let Some(token) = self.new_token() {
            self.replace(self.attest_again(&state, Some(&token)).await?)
                .await?;
            if self.is_written().await {
                attest::finish(self.attest_context(Some(&token)));
            }
            return Ok(());
        }
        let refusal = match self.request_and_use(Method::Return).await {
            Err(refusal @ ClusterError::ReturnRefused(_)) => refusal,
            returned => return returned,
        };
        // The SVID itself may work: the host's clock is wrong, or an earlier refusal has ended.
        self.request_and_use(Method::Renew)
            .await
            .map_err(|error| match &error {
                ClusterError::Call(_, status) if is_host_locked(status) => error,
                // An agent that serves workloads must stop if it is banned or evicted.
                ClusterError::Call(_, status)
                    if denial_reason(status).is_some() && self.snapshots.borrow().is_some() =>
                {
                    error
                }
                _ => refusal,
            })
    }

    /// Requests an SVID and uses it. The caller must hold `replacement`.
    pub(super) async fn request_and_use(&self, method: Method) -> Result<(), ClusterError> {
        let is_in_memory = self.config.keys == Keys::Memory;
        if is_in_memory || self.can_save().await {
            let key = self
                .plugins
                .generate_key()
                .await
                .map_err(ClusterError::Response)?;
            let next = self.request(method, key).await?;
            self.file.save_next(&self.state(), next.clone());
            if is_in_memory || self.is_written().await {
                return Ok(self.replace(self.state_with(next)).await?);
            }
            self.file.save_current(&self.state());
        }
        tracing::warn!("cannot save a new key; requesting an SVID for the saved one");
        let key = self
            .plugins
            .reuse_current_key(&self.svid())
            .await
            .map_err(ClusterError::Response)?;
        self.set_state(self.state_with(self.request(method, key).await?));
        Ok(self.become_known(&self.state())?)
    }

    /// Tests the disk with the current state. A write of a new key that hangs could end at any later
    /// time, and replace the key that is then in use.
    async fn can_save(&self) -> bool {
        self.file.save(&self.state());
        self.is_written().await
    }

    /// The agent's state with another SVID.
    fn state_with(&self, svid: Svid) -> State {
        let state = self.state().clone();
        State {
            svid,
            roots: self.tls_identity(&state).0.roots,
            ..state
        }
    }

    async fn request(&self, method: Method, key: KeyAndCsr) -> Result<Svid, ClusterError> {
        match method {
            Method::Renew => self.request_renewal(key).await,
            Method::Return => self.request_return(key).await,
        }
    }

    async fn request_renewal(&self, key: KeyAndCsr) -> Result<Svid, ClusterError> {
        let own = self.svid();
        let request = api::RenewAgentRequest {
            params: Some(api::AgentX509svidParams {
                csr: key.csr.clone(),
            }),
        };
        let too_early = AtomicU32::new(0);
        let answer = self.call(|channel| async {
            let request = servers::request(request.clone());
            let response = AgentClient::new(channel).renew_agent(request).await?;
            let svid = response.into_inner().svid.unwrap_or_default();
            let clock = Clock::new(
                environment::now(),
                &own,
                &self.server_clock,
                too_early.load(Ordering::Relaxed),
            );
            check_renewal(&own, &key.csr, &svid.cert_chain, &clock).map_err(|flaw| {
                too_early.fetch_add((flaw == Flaw::NotYetValid).into(), Ordering::Relaxed);
                Status::unavailable(flaw.to_string())
            })?;
            Ok(svid)
        });
        let svid = answer
            .await
            .map_err(call_failed("renewing the agent's SVID"))?;
        tracing::info!(spiffe_id = %own.id, "Successfully rotated agent SVID");
        Ok(wire::svid(svid, key.key, environment::now()))
    }
}
