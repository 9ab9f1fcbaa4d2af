//! Trust on first use: the evidence of a host attests an agent ID only once.
//!
//! An agent that crashes may never receive its SVID. It may repeat the attestation with the key that the
//! cluster has recorded. That proves as much as a renewal or a return does, so their rules apply.

use std::sync::Arc;

use chancery_api::spire::api::server::agent::v1::attest_agent_response::Result as AttestationResult;
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::csr::Csr;
use chancery_identity::id::SpiffeId;
use chancery_raft_store::Actor;
use chancery_raft_store::command::ReturnProof;
use chancery_raft_store::model::Agent;
use tonic::Status;

use super::attest::{CallInfo, proven_key};
use super::renew::{self, Credential};
use super::{AgentService, returns};

/// Rejects a known agent before an SVID is signed, unless `csr` is for its key. Then it returns the agent's record.
/// The command checks again. The agent may have been evicted on another node, so that needs a read barrier.
pub(super) async fn check(
    state: &StateHandle,
    path: &str,
    attestor: &str,
    csr: &[u8],
) -> Result<Option<Arc<Agent>>, Status> {
    let known = || state.local().agent(path).cloned();
    if known().is_some() {
        state.ensure_latest().await?;
    }
    let Some(agent) = known() else {
        return Ok(None);
    };
    let key = Csr::parse(csr).ok().as_ref().and_then(proven_key);
    match key.as_ref() == Some(&agent.return_key) && !agent.can_reattest {
        true => Ok(Some(agent)),
        false => Err(already_attested(attestor, path)),
    }
}

/// Signs another SVID for the agent that [`check`] has returned.
pub(super) async fn repeat(
    service: &AgentService,
    call: &CallInfo,
    id: &SpiffeId,
    agent: &Agent,
    csr: &[u8],
) -> Result<AttestationResult, Status> {
    if service.state.expiry_clock() < agent.expires_at {
        let actor = Actor {
            id: id.to_string(),
            ..call.actor.clone()
        };
        let credential = Credential::Svid(agent.serial.clone());
        return Ok(AttestationResult {
            svid: Some(renew::sign(service, id, &actor, csr, call.deadline, credential).await?),
            reattestable: false,
        });
    }
    if agent.return_window(service.return_within) == 0 {
        return Err(already_attested(&agent.attestation_type, id.path()));
    }
    let proof = ReturnProof {
        key_sha256: agent.return_key.clone(),
        signed_at: None,
        lasting_key: Vec::new(),
        former_key: Vec::new(),
        expires_at: agent.expires_at,
        default_return_within: service.return_within,
    };
    returns::sign(service, call, id, csr, proof).await
}

/// Logs the agent, which SPIRE's error does not name.
pub(super) fn already_attested(attestor: &str, agent_path: &str) -> Status {
    tracing::warn!(
        agent_path,
        "the agent has attested before; `chancery agent evict` lets it attest again"
    );
    Status::permission_denied(format!(
        "nodeattestor({attestor}): attestation data has already been used to attest an agent"
    ))
}
