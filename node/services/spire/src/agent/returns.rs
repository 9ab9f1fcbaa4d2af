//! The return of an agent whose SVID has expired; `chancery_client::attest::last_svid` has the messages.
//!
//! The agent's record decides, not the certificate: its authority may have left the bundle, or its key
//! may be stolen.

use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::spire::api::server::agent::v1::attest_agent_response::Result as AttestationResult;
use chancery_attest::Challenger;
use chancery_attest::signed_here::signed_here;
use chancery_base::environment::random;
use chancery_client::attest::last_svid;
use chancery_common_services::status;
use chancery_identity::csr::Csr;
use chancery_identity::id::SpiffeId;
use chancery_identity::key::{PublicKey, SignatureAlgorithm};
use chancery_identity::pem;
use chancery_identity::x509_svid::{Purpose, read_svid, verify_chain};
use chancery_issuance::issue::BACKDATE_SECONDS;
use chancery_raft_store::command::ReturnProof;
use chancery_raft_store::model::{Agent, AuthorityKind, AuthorityStatus};
use chancery_raft_store::{Actor, Refusal};
use tonic::Status;

use super::attest::CallInfo;
use super::{AgentService, renew};

/// Verifies that the caller has the key of the SVID in `payload`. Returns the agent that it names.
pub(super) async fn verify(
    service: &AgentService,
    payload: &[u8],
    csr: &[u8],
    caller: &mut dyn Challenger,
) -> Result<(SpiffeId, ReturnProof), Status> {
    let chain: Vec<_> = pem::certificates(payload)
        .unwrap_or_default()
        .into_iter()
        .map(|block| block.der)
        .collect();
    let svid = chain
        .first()
        .and_then(|leaf| read_svid(leaf).ok())
        .filter(|svid| svid.id.is_member_of(&service.trust_domain))
        .ok_or_else(|| {
            Status::invalid_argument("the payload is not an X.509-SVID of this trust domain")
        })?;
    let nonce = random();
    let signature = caller.challenge(nonce.to_vec()).await?;
    svid.public_key
        .verify(
            SignatureAlgorithm::EcdsaSha256,
            &last_svid::message(&nonce, csr),
            &signature,
        )
        .map_err(|_| {
            Status::permission_denied("the key of the last SVID did not sign the challenge")
        })?;
    let lasting_key = verify_lasting_key(payload, csr, caller).await?;
    let signed_at = svid.not_before.saturating_add(BACKDATE_SECONDS);
    service.state.ensure_latest().await?;
    let agent = service
        .state
        .local()
        .agent(svid.id.path())
        .filter(|agent| !lasting_key.is_empty() && agent.lasting_key == lasting_key)
        .cloned();
    let key_sha256 = sha256(&svid.public_key);
    let former_key = match agent.as_ref().filter(|agent| !agent.has_key(&key_sha256)) {
        Some(agent) => verify_former_key(agent, csr, caller).await?,
        None => Vec::new(),
    };
    let proof = ReturnProof {
        lasting_key: agent.map_or_else(Vec::new, |_| lasting_key),
        former_key,
        key_sha256,
        signed_at: is_of_trusted_authority(service, &chain, signed_at).then_some(signed_at),
        expires_at: svid.not_after,
        default_return_within: service.return_within,
    };
    Ok((svid.id, proof))
}

/// SHA-256 of the lasting key in the payload, once it has answered a second challenge; empty if there is none.
async fn verify_lasting_key(
    payload: &[u8],
    csr: &[u8],
    caller: &mut dyn Challenger,
) -> Result<Vec<u8>, Status> {
    let Some(key) = last_svid::lasting_key_in(payload) else {
        return Ok(Vec::new());
    };
    let nonce = random();
    let signature = caller.challenge(nonce.to_vec()).await?;
    key.verify(
        SignatureAlgorithm::EcdsaSha256,
        &last_svid::message(&nonce, csr),
        &signature,
    )
    .map_err(|_| Status::permission_denied("the lasting key did not sign the challenge"))?;
    Ok(sha256(&key))
}

/// SHA-256 of the key that has answered a third challenge, which names the keys on record. Empty if the caller has had
/// none of them, or if the state was not restored.
async fn verify_former_key(
    agent: &Agent,
    csr: &[u8],
    caller: &mut dyn Challenger,
) -> Result<Vec<u8>, Status> {
    let recorded = agent.former_keys_to_prove().concat();
    if recorded.is_empty() {
        return Ok(Vec::new());
    }
    let nonce: last_svid::Nonce = random();
    let answer = caller
        .challenge([nonce.to_vec(), recorded].concat())
        .await?;
    let Some((key, signature)) = last_svid::former_key_in(&answer) else {
        return Ok(Vec::new());
    };
    key.verify(
        SignatureAlgorithm::EcdsaSha256,
        &last_svid::message(&nonce, csr),
        signature,
    )
    .map_err(|_| {
        Status::permission_denied("the key of an earlier SVID did not sign the challenge")
    })?;
    Ok(sha256(&key))
}

/// Signs the next SVID of an agent that has proved its key, if it may return.
pub(super) async fn sign(
    service: &AgentService,
    call: &CallInfo,
    agent: &SpiffeId,
    csr: &[u8],
    proof: ReturnProof,
) -> Result<AttestationResult, Status> {
    check(service, agent, &proof, call.address)?;
    let actor = Actor {
        id: agent.to_string(),
        ..call.actor.clone()
    };
    let credential = renew::Credential::Expired(proof);
    let svid = renew::sign(service, agent, &actor, csr, call.deadline, credential).await?;
    Ok(AttestationResult {
        svid: Some(svid),
        reattestable: false,
    })
}

/// Refuses a return before an SVID is signed. The command checks again.
fn check(
    service: &AgentService,
    id: &SpiffeId,
    proof: &ReturnProof,
    address: Option<std::net::SocketAddr>,
) -> Result<(), Status> {
    let now = service.state.earlier_clock();
    let directory = service.state.local();
    directory
        .agent(id.path())
        .ok_or(Refusal::ReturnKeyUnknown)
        .and_then(|agent| {
            let entry = agent
                .member
                .as_ref()
                .and_then(|member| directory.entry(&member.entry_id));
            agent.check_return(proof, directory.cluster(), entry.map(AsRef::as_ref), now)
        })
        .inspect_err(|refusal| {
            if *refusal == Refusal::ReturnKeyUnknown
                && !proof.lasting_key.is_empty()
                && let Some(agent) = directory.agent(id.path())
            {
                let address = address.map(|address| address.ip().to_canonical());
                service.contacts.note_copy(agent, address);
            }
            service
                .contacts
                .refused()
                .note_return(&directory, id.path(), proof, *refusal)
        })
        .map_err(|refusal| status::refused(refusal, "agent"))
}

/// What the agent's record keeps of the key of a new SVID.
pub(super) fn key_of(csr: &Csr) -> Vec<u8> {
    sha256(csr.public_key())
}

fn sha256(key: &PublicKey) -> Vec<u8> {
    digest(&SHA256, key.spki_der()).as_ref().to_vec()
}

/// Whether an authority of this cluster that is neither tainted nor stolen signed the chain at the Unix second `at`.
///
/// A root that an administrator has added counts for the SVIDs that it signed itself, as it does for calls. That is
/// how a restored cluster accepts the SVIDs of an authority that is newer than its backup.
fn is_of_trusted_authority(service: &AgentService, chain: &[Vec<u8>], at: i64) -> bool {
    let cas: Vec<_> = {
        let directory = service.state.local();
        let own = directory
            .authorities_of(AuthorityKind::X509)
            .filter(|a| {
                !a.tainted && !directory.is_stolen(a) && a.status() != AuthorityStatus::Revoked
            })
            .map(|authority| authority.certificate.clone());
        let added = directory
            .federation()
            .authorities()
            .filter(|a| a.kind() == AuthorityKind::X509 && chain.len() == 1)
            .filter(|a| !a.tainted && !a.upstream && a.publisher.is_empty())
            .map(|root| root.der.clone());
        own.chain(added).collect()
    };
    let chain: Vec<_> = chain.iter().map(|der| der[..].into()).collect();
    verify_chain(&chain, &service.trust_domain, &cas, Purpose::Client, at).is_ok()
        && signed_here(&chain, &service.trust_domain, &cas, at)
}
