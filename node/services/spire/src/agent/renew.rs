//! RenewAgent: signs an agent's next SVID.
//!
//! The SVID is recorded as pending before it is returned, and becomes current when it is first
//! used. Until then the old one stays valid.

use chancery_admission::authz::CallDeadline;
use chancery_admission::pacing::Class;
use chancery_api::spire::api::server::agent::v1::AgentX509svidParams;
use chancery_api::spire::api::types;
use chancery_client::attest::last_svid;
use chancery_common_services::{status, wire};
use chancery_identity::csr::Csr;
use chancery_identity::id::SpiffeId;
use chancery_issuance::signing::Holder;
use chancery_raft_store::command::{Actor, Command, RenewAgent, ReturnAgent, ReturnProof};
use chancery_raft_store::model::{Agent, AuthorityKind};
use tonic::Status;

use super::{AgentService, returns};

/// How an agent has proved who it is.
pub(super) enum Credential {
    /// By the valid SVID with this serial number.
    Svid(String),
    /// By the key of an expired SVID: it returns.
    Expired(ReturnProof),
}

/// Signs an SVID for the caller. Only the public key of the CSR is used.
pub(super) async fn renew(
    service: &AgentService,
    caller: &SpiffeId,
    serial: String,
    actor: &Actor,
    params: Option<AgentX509svidParams>,
    deadline: CallDeadline,
) -> Result<types::X509svid, Status> {
    let check = || {
        let directory = service.state.local();
        may_renew(directory.agent(caller.path()).map(AsRef::as_ref))
    };
    // Either error makes the agent drop its identity, so it is returned only after a read barrier.
    if check().is_err() {
        service.state.ensure_latest().await?;
        check()?;
    }
    chancery_telemetry::deferred(|| tracing::info!("Renewing agent SVID"));
    let params = params.ok_or_else(|| Status::invalid_argument("params cannot be nil"))?;
    if params.csr.is_empty() {
        return Err(Status::invalid_argument("missing CSR"));
    }
    sign(
        service,
        caller,
        actor,
        &params.csr,
        deadline,
        Credential::Svid(serial),
    )
    .await
}

/// Signs the next SVID of an agent, and records it as pending.
pub(super) async fn sign(
    service: &AgentService,
    caller: &SpiffeId,
    actor: &Actor,
    csr: &[u8],
    deadline: CallDeadline,
    credential: Credential,
) -> Result<types::X509svid, Status> {
    let csr = Csr::parse(csr).map_err(|e| {
        Status::invalid_argument(format!("failed to parse CSR: {}", wire::csr_detail(e)))
    })?;
    let signing = service.signer.begin_own(actor).await?;
    let queue = service.queues.of(AuthorityKind::X509);
    let svid = signing.agent(
        caller,
        csr.public_key(),
        matches!(credential, Credential::Expired(_)).then_some(last_svid::NAME),
    );
    let svid = queue.run(Class::Renewal, deadline, svid).await??;
    let mut renewal = RenewAgent {
        path: caller.path().to_owned(),
        serial: signing.describe(&svid).serial,
        expires_at: svid.expires_at(),
        holder: None,
        return_key: returns::key_of(&csr),
        caller_serial: String::new(),
    };
    let (by, command) = match credential {
        Credential::Expired(proof) => (
            actor.clone(),
            Command::ReturnAgent(ReturnAgent { renewal, proof }),
        ),
        Credential::Svid(serial) => {
            renewal.caller_serial = serial;
            // The SVID's own event names the agent, so the command need not.
            (Actor::automatic(), Command::RenewAgent(renewal))
        }
    };
    let write = Box::pin(async {
        let outcome = service.state.write(&by, command).await?.accepted();
        outcome
            .map(drop)
            .map_err(|refusal| status::refused(refusal, "agent"))
    });
    let svid = signing
        .finish(Holder::Agent(write))
        .await?
        .certificate(svid)?;
    Ok(types::X509svid {
        cert_chain: svid.chain,
        id: Some(wire::id_message(&service.trust_domain, caller.path())),
        expires_at: svid.expires_at,
        hint: String::new(),
    })
}

/// Whether an agent with this record may renew. Bans are checked when the command is applied.
fn may_renew(agent: Option<&Agent>) -> Result<(), Status> {
    let agent = agent.ok_or_else(|| Status::not_found("agent not found"))?;
    if agent.can_reattest {
        Err(status::must_reattest())
    } else {
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn may_renew_reattestable_agent_must_reattest() {
        let agent = Agent {
            serial: "1".into(),
            ..Agent::default()
        };
        assert!(may_renew(Some(&agent)).is_ok());
        let status = may_renew(Some(&Agent {
            can_reattest: true,
            ..agent
        }))
        .unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
        assert_eq!(status.message(), "agent must reattest instead of renew");
        assert!(!status.details().is_empty());
        let status = may_renew(None).unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (Code::NotFound, "agent not found")
        );
    }
}
