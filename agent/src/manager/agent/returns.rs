//! The return of a running agent whose SVID has expired.

use std::sync::atomic::Ordering;
use std::time::Duration;

use chancery_api::chancery::returns::v1::GetWindowRequest;
use chancery_api::chancery::returns::v1::returns_client::ReturnsClient;
use chancery_base::environment;
use chancery_client::attest::{self as protocol, last_svid};
use chancery_client::credentials::Svid;
use chancery_client::locks::is_host_locked;
use chancery_client::servers::is_temporary;
use chancery_client::state::State;
use chancery_conditions::catalogue::agent::CLUSTER_CALL_FAILING;

use super::{Agent, ClusterError};
use crate::attest::{self, AttestContext, AttestError};
use crate::telemetry::ServerCall;

/// Time limit for reading the window, which delays the agent's renewal.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(2);

impl Agent {
    /// Returns whether the window is known now.
    pub(super) async fn read_return_window(&self) -> bool {
        if self.state().reattestable {
            return true;
        }
        let call = self.call(|channel| async {
            ReturnsClient::new(channel)
                .get_window(GetWindowRequest {})
                .await
        });
        let seconds = match tokio::time::timeout(WINDOW_TIMEOUT, call).await {
            Ok(Ok(window)) => window.get_ref().seconds,
            Ok(Err(status)) if !is_temporary(&status) && !is_host_locked(&status) => 0,
            _ => return false,
        };
        self.return_window.store(seconds, Ordering::Relaxed);
        true
    }

    /// Whether it is worth waiting for the cluster although `svid` has expired.
    pub(super) fn may_return(&self, svid: &Svid) -> bool {
        let window = self.return_window.load(Ordering::Relaxed);
        !svid.has_expired(environment::now().saturating_sub(window.into()))
    }

    /// `None` if the cluster refuses. The SVID may then still be valid, if the host's clock is wrong.
    pub(super) async fn try_return(&self, state: &State) -> Result<Option<State>, ClusterError> {
        let context = AttestContext {
            last: Some(&state.svid),
            ..self.attest_context(None)
        };
        match attest::attest(context, Some(&self.tls_identity(state).0.roots)).await {
            Ok(next) => {
                tracing::info!(spiffe_id = %next.svid.id, "returned with the key of the last SVID");
                Ok(Some(next))
            }
            Err(AttestError::Failed(protocol::AttestError::Call(status)))
                if is_host_locked(&status) =>
            {
                Err(ClusterError::Call("returning with the last SVID", status))
            }
            Err(AttestError::Failed(error)) if last_svid::is_refusal(&error) => {
                tracing::warn!(%error, "cannot return with the last SVID");
                CLUSTER_CALL_FAILING.note(ServerCall::Renew.name(), &error);
                if error.is_final() {
                    self.return_window.store(0, Ordering::Relaxed);
                }
                Ok(None)
            }
            Err(AttestError::Failed(protocol::AttestError::Call(status))) => {
                Err(ClusterError::Call("returning with the last SVID", status))
            }
            Err(error) => Err(ClusterError::Response(error.to_string())),
        }
    }
}
