//! AttestAgent: attests an agent and signs its first SVID.
//!
//! The SVID is signed, then recorded by the command that also consumes the join token, and returned
//! only after that. Everything that can fail without a signature is checked before signing.

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use chancery_admission::authz::CallDeadline;
use chancery_admission::pacing::Class;
use chancery_api::spire::api::server::agent::v1 as api;
use chancery_api::spire::api::server::agent::v1::attest_agent_request::{Params, Step};
use chancery_api::spire::api::server::agent::v1::attest_agent_response::{
    Result as AttestationResult, Step as ResponseStep,
};
use chancery_api::spire::api::types;
use chancery_attest::join_token::{self, JoinToken};
use chancery_attest::origin::report_refusal;
use chancery_attest::{Attestation, Challenger, Node, PAYLOAD_BYTES_MAX, RESPONSE_BYTES_MAX};
use chancery_client::attest::{Member, last_svid};
use chancery_client::locks::of_locked_host;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::time::ClockError;
use chancery_common_services::{status, wire};
use chancery_identity::csr::Csr;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_issuance::signing::Holder;
use chancery_raft_store::apply::{hidden_token, is_hidden_token};
use chancery_raft_store::command::{AttestAgent, Command, Outcome, ReturnProof};
use chancery_raft_store::model::{AuthorityKind, Child, DownstreamMember, LockKind, OriginKind};
use chancery_raft_store::{Actor, Directory, Refusal};
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, Streaming};
use tracing::Instrument as _;

use super::first_use::{self, already_attested};
use super::{AgentService, returns};

/// Time for the agent to send its first message.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the agent to answer a challenge; its key may be in slow hardware.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Longest name of an attestor, in bytes: it is logged and repeated in an error.
const ATTESTOR_BYTES_MAX: usize = 255;

/// The parameters of the first message, validated.
struct AttestationParams {
    csr: Vec<u8>,
    attestor: String,
    payload: Vec<u8>,
}

/// The call, without its messages.
pub(super) struct CallInfo {
    /// The caller before it is attested.
    pub(super) actor: Actor,
    /// Address of the agent.
    pub(super) address: Option<SocketAddr>,
    /// Set if the caller says that it is a node of a downstream cluster.
    pub(super) member: Option<Member>,
    /// When the agent stops waiting.
    pub(super) deadline: CallDeadline,
}

/// Challenges, then the result.
type Responses = BoxStream<'static, Result<api::AttestAgentResponse, Status>>;

/// Starts one attestation, and returns its responses. It is cancelled if the agent disconnects. An
/// error before the first response fails the call itself, as in SPIRE.
pub(super) async fn start(
    service: AgentService,
    call: CallInfo,
    messages: Streaming<api::AttestAgentRequest>,
) -> Result<Responses, Status> {
    let (sender, mut responses) = mpsc::channel(1);
    let mut agent = AgentStream {
        messages,
        sender: sender.clone(),
        state: service.state.clone(),
        csr: Vec::new(),
    };
    let mut run = Box::pin(async move {
        let result = attest(&service, &call, &mut agent).await;
        result.map(|result| response(ResponseStep::Result(result)))
    });
    let challenge = tokio::select! {
        biased;
        result = &mut run => return Ok(stream::iter([Ok(result?)]).boxed()),
        challenge = responses.recv() => challenge,
    };
    // Without a task, an agent that stops reading would also stop the attestation, which may hold a
    // slot of the signing queue.
    let finish = async move {
        // The agent may have disconnected.
        let _ = sender.send(run.await).await;
    };
    let task = AbortOnDropHandle::new(tokio::spawn(finish.in_current_span()));
    let rest = stream::unfold((responses, task), |(mut responses, task)| async move {
        let next = responses.recv().await?;
        Some((next, (responses, task)))
    });
    Ok(stream::iter(challenge).chain(rest).boxed())
}

fn response(step: ResponseStep) -> api::AttestAgentResponse {
    api::AttestAgentResponse { step: Some(step) }
}

/// The requests and responses of one call.
struct AgentStream {
    messages: Streaming<api::AttestAgentRequest>,
    sender: mpsc::Sender<Result<api::AttestAgentResponse, Status>>,
    state: StateHandle,
    /// Of the first message.
    csr: Vec<u8>,
}

impl AgentStream {
    /// The first message.
    async fn first(&mut self) -> Result<api::AttestAgentRequest, Status> {
        let failed = |why: &str| {
            Status::invalid_argument(format!("failed to receive request from stream: {why}"))
        };
        match tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, self.messages.message()).await {
            Ok(Ok(Some(message))) => Ok(message),
            Ok(Ok(None)) => Err(failed("EOF")),
            Ok(Err(error)) => Err(failed(error.message())),
            Err(_) => Err(Status::deadline_exceeded(format!(
                "failed to receive request from stream: no message within {FIRST_MESSAGE_TIMEOUT:?}"
            ))),
        }
    }
}

#[async_trait]
impl Challenger for AgentStream {
    async fn challenge(&mut self, challenge: Vec<u8>) -> Result<Vec<u8>, Status> {
        if self
            .sender
            .send(Ok(response(ResponseStep::Challenge(challenge))))
            .await
            .is_err()
        {
            return Err(Status::internal(
                "failed to send challenge to agent: it disconnected",
            ));
        }
        let failed = |code, why: &str| {
            Status::new(
                code,
                format!("failed to receive challenge from agent: {why}"),
            )
        };
        let answer = match tokio::time::timeout(CHALLENGE_TIMEOUT, self.messages.message()).await {
            Ok(Ok(Some(message))) => match message.step {
                Some(Step::ChallengeResponse(answer)) => answer,
                // As with Go's getter, a missing field is empty.
                Some(Step::Params(_)) | None => Vec::new(),
            },
            Ok(Ok(None)) => return Err(failed(Code::Internal, "EOF")),
            Ok(Err(error)) => return Err(failed(Code::Internal, error.message())),
            Err(_) => {
                let why = format!("no message within {CHALLENGE_TIMEOUT:?}");
                return Err(failed(Code::DeadlineExceeded, &why));
            }
        };
        if answer.len() > RESPONSE_BYTES_MAX {
            return Err(Status::invalid_argument("challenge response is too large"));
        }
        Ok(answer)
    }

    async fn check_first_use(&mut self, attestor: &str, id: &SpiffeId) -> Result<(), Status> {
        // A banned agent has a record too.
        first_use::check(&self.state, id.path(), attestor, &self.csr).await?;
        self.state.ensure_fresh().await?;
        Ok(())
    }
}

/// Runs one attestation and logs the result as SPIRE does.
async fn attest(
    service: &AgentService,
    call: &CallInfo,
    stream: &mut AgentStream,
) -> Result<AttestationResult, Status> {
    let address_text = call.address.map(|address| address.to_string());
    let address_text = address_text.as_deref().unwrap_or_default();
    let failed = |attestor: &str, id: Option<&SpiffeId>, status: &Status| {
        log_failure(status, attestor, address_text);
        if let Some(refusal) = service.audit.refused(&call.actor) {
            refusal.attestation(attestor, id.map(SpiffeId::as_str), status);
        }
    };
    let params = async { AttestationParams::read(stream.first().await?) }.await;
    let mut params = params.inspect_err(|status| failed("", None, status))?;
    stream.csr.clone_from(&params.csr);
    if params.attestor == last_svid::NAME {
        let (agent, proof) = returns::verify(service, &params.payload, &params.csr, stream)
            .await
            .inspect_err(|status| failed(last_svid::NAME, None, status))?;
        return returns::sign(service, call, &agent, &params.csr, proof)
            .await
            .inspect_err(|status| failed(last_svid::NAME, Some(&agent), status));
    }
    let attestation = match &*params.attestor {
        join_token::NAME => match verify_join_token(service, &params).await {
            Ok(VerifiedToken::Attests(attestation)) => Ok(attestation),
            Ok(VerifiedToken::Returns(agent, proof)) => {
                return returns::sign(service, call, &agent, &params.csr, proof)
                    .await
                    .inspect_err(|status| failed(join_token::NAME, Some(&agent), status));
            }
            Err(status) => Err(status),
        },
        attestor => {
            verify(
                service,
                call,
                stream,
                attestor,
                std::mem::take(&mut params.payload),
            )
            .await
        }
    };
    let attestor = &*params.attestor;
    let attestation = attestation.inspect_err(|status| failed(attestor, None, status))?;
    let agent = attestation.id.clone();
    let result = sign(service, call, attestation, &params).await;
    let result = result.inspect_err(|status| failed(attestor, Some(&agent), status))?;
    chancery_telemetry::deferred(|| {
        tracing::info!(
            node_attestor_type = attestor,
            agent_id = %agent,
            address = address_text,
            "Agent attestation request completed"
        );
    });
    Ok(result)
}

/// Logs the error that the agent receives.
fn log_failure(status: &Status, node_attestor_type: &str, address: &str) {
    let message = status.message();
    match status.code() {
        Code::InvalidArgument => {
            tracing::error!(node_attestor_type, address, "Invalid argument: {message}");
        }
        _ => {
            let message = status::capitalized(message);
            tracing::error!(node_attestor_type, address, "{message}");
        }
    }
}

/// Signs the SVID of an agent that its attestor has accepted, and records both.
async fn sign(
    service: &AgentService,
    call: &CallInfo,
    attestation: Attestation,
    params: &AttestationParams,
) -> Result<AttestationResult, Status> {
    let trust_domain = &service.trust_domain;
    check_id(&attestation, trust_domain)?;
    let attestor = service.attestors.named(&params.attestor);
    let is_first_use_only = attestor.is_some_and(|attestor| attestor.trusts_first_use());
    let path = attestation.id.path();
    let known = match is_first_use_only {
        true => first_use::check(&service.state, path, &params.attestor, &params.csr).await?,
        false => None,
    };
    check_not_banned(&service.state, path).await?;
    if let Some(agent) = known {
        return Box::pin(first_use::repeat(
            service,
            call,
            &attestation.id,
            &agent,
            &params.csr,
        ))
        .await;
    }
    check_origin(&service.state, &attestation).await?;
    let csr = Csr::parse(&params.csr).map_err(|e| {
        Status::invalid_argument(format!("failed to parse CSR: {}", wire::csr_detail(e)))
    })?;
    let actor = Actor {
        id: attestation.id.to_string(),
        ..call.actor.clone()
    };
    let signing = service.signer.begin_own(&actor).await?;
    let queue = service.queues.of(AuthorityKind::X509);
    let svid = signing.agent(&attestation.id, csr.public_key(), Some(&params.attestor));
    let svid = queue.run(Class::Attestation, call.deadline, svid).await??;
    // Verifying the CSR costs more than signing the SVID, and only the repeat of a join token needs it.
    let is_key_unproven = attestation.token.is_some();
    // Members of the last release would not record the address and the member.
    let upgraded_call = service
        .state
        .local()
        .cluster()
        .is_upgraded()
        .then_some(call);
    let command = AttestAgent {
        address: upgraded_call
            .and_then(|call| call.address)
            .map(|address| address.ip().to_canonical().to_string())
            .unwrap_or_default(),
        member: upgraded_call
            .and_then(|call| member_record(&service.state.local(), path, call.member.as_ref()?)),
        key_sha256: match is_key_unproven {
            true => returns::key_of(&csr),
            false => Vec::new(),
        },
        is_key_unproven,
        path: attestation.id.path().to_owned(),
        attestation_type: attestation.attestor.into(),
        selectors: attestation.selectors,
        serial: signing.describe(&svid).serial,
        expires_at: svid.expires_at(),
        can_reattest: attestation.can_reattest,
        token_sha256: attestation
            .token
            .map_or_else(Vec::new, |t| t.sha256().to_vec()),
        holder: None,
        return_key: returns::key_of(&csr),
        origin: attestation.origin.map(Box::new),
    };
    let write = Box::pin(async {
        let outcome = match is_first_use_only {
            true => {
                service
                    .state
                    .write(&actor, Command::AttestNewAgent(command))
                    .await?
            }
            false => record(&service.state, &actor, command, &csr).await?,
        };
        outcome
            .accepted()
            .map(drop)
            .map_err(|refusal| match refusal {
                Refusal::AgentBanned => banned_error(),
                Refusal::HostNameTaken
                | Refusal::HostNameLocked
                | Refusal::HostNameIsGroup
                | Refusal::HostNameUnconfirmed => Status::permission_denied(format!(
                    "failed to attest: {}",
                    status::refused(refusal, "the name of this token").message()
                )),
                Refusal::AlreadyExists => already_attested(&params.attestor, attestation.id.path()),
                refusal => status::refused(refusal, "agent"),
            })
    });
    let svid = signing
        .finish(Holder::Agent(write))
        .await?
        .certificate(svid)?;
    Ok(AttestationResult {
        svid: Some(types::X509svid {
            cert_chain: svid.chain,
            id: Some(wire::id_message(trust_domain, svid.id.path())),
            expires_at: svid.expires_at,
            hint: String::new(),
        }),
        reattestable: attestation.can_reattest,
    })
}

/// `None` unless the agent with this path has a downstream entry.
fn member_record(
    directory: &Directory,
    path: &str,
    member: &Member,
) -> Option<Box<DownstreamMember>> {
    let entry = directory
        .entries_of_parent_after(path, 0)
        .find(|entry| entry.downstream)?;
    (member.cluster_id.len() <= Child::TEXT_BYTES_MAX).then(|| {
        Box::new(DownstreamMember {
            cluster_id: member.cluster_id.clone(),
            node_id: member.node_id,
            entry_id: entry.id.to_string(),
            ..DownstreamMember::default()
        })
    })
}

/// Records an attestation. If its join token turns out to be used, checks the agent's key and records
/// a repeat.
async fn record(
    state: &StateHandle,
    actor: &Actor,
    mut command: AttestAgent,
    csr: &Csr,
) -> Result<Outcome, Status> {
    if command.is_key_unproven {
        let outcome = state
            .write(actor, Command::AttestAgent(command.clone()))
            .await?;
        if outcome.refusal() != Refusal::TokenUnknown || proven_key(csr).is_none() {
            return Ok(outcome);
        }
        command.is_key_unproven = false;
    }
    state.write(actor, Command::AttestAgent(command)).await
}

/// Verifies the payload with the node attestor that the agent names.
async fn verify(
    service: &AgentService,
    call: &CallInfo,
    stream: &mut AgentStream,
    attestor: &str,
    payload: Vec<u8>,
) -> Result<Attestation, Status> {
    let attestor = service.attestors.named(attestor).ok_or_else(|| {
        Status::failed_precondition(format!(
            "error getting node attestor: could not find node attestor type {attestor:?}"
        ))
    })?;
    let clock = service.state.consensus().clock();
    let node = Node {
        address: call.address.map(|address| address.ip()),
        now: clock.now_unix_ms().div_euclid(1000),
    };
    let attested = attestor.attest(payload, node, stream).await;
    attested.map_err(|e| e.into_status(attestor.name()))
}

/// Checks the agent ID that the attestor returned. SPIRE only warns of IDs outside the attestor's
/// namespace.
fn check_id(attestation: &Attestation, trust_domain: &TrustDomain) -> Result<(), Status> {
    let id = &attestation.id;
    if id.path() == SpiffeId::server(trust_domain).path() {
        return Err(Status::internal(
            "agent ID cannot collide with the server ID",
        ));
    }
    let scope = format!("/spire/agent/{}/", attestation.attestor);
    if !id.path().starts_with(&scope) {
        let error = format!(
            "{:?} is not in the agent namespace for attestor {:?}",
            id.as_str(),
            attestation.attestor
        );
        tracing::warn!(
            error,
            node_attestor_type = attestation.attestor,
            agent_id = %id,
            "The node attestor produced an invalid agent ID; future releases will enforce that agent IDs are within the reserved agent namesepace for the node attestor"
        );
    }
    Ok(())
}

impl AttestationParams {
    /// Validates the first message in SPIRE's order, with SPIRE's messages.
    fn read(message: api::AttestAgentRequest) -> Result<Self, Status> {
        let malformed = |what: &str| Status::invalid_argument(format!("malformed param: {what}"));
        let Some(Step::Params(Params { data, params })) = message.step else {
            return Err(malformed("missing params"));
        };
        let data = data.ok_or_else(|| malformed("missing attestation data"))?;
        let params = params.ok_or_else(|| malformed("missing X509-SVID parameters"))?;
        if params.csr.is_empty() {
            return Err(malformed("missing CSR"));
        }
        if data.r#type.is_empty() {
            return Err(malformed("missing attestation data type"));
        }
        if data.r#type.len() > ATTESTOR_BYTES_MAX {
            return Err(malformed("attestation data type is too long"));
        }
        if data.payload.is_empty() {
            return Err(malformed("missing attestation data payload"));
        }
        if data.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(malformed("attestation data payload is too large"));
        }
        Ok(Self {
            csr: params.csr,
            attestor: data.r#type,
            payload: data.payload,
        })
    }
}

/// What a join token allows.
enum VerifiedToken {
    /// It is unused, or the key that has used it may repeat the attestation.
    Attests(Attestation),
    /// The caller's key has used it too long ago for a repeat. The host never received its SVID, so
    /// the token names the agent instead. The rules of returns decide.
    Returns(SpiffeId, ReturnProof),
}

/// Verifies a join token before an SVID is signed. If this node does not have the token, it reads
/// again after a barrier: the token may have been created on another node just before.
async fn verify_join_token(
    service: &AgentService,
    params: &AttestationParams,
) -> Result<VerifiedToken, Status> {
    let AgentService {
        state,
        trust_domain,
        ..
    } = service;
    // The cluster's time stands still during a tie, so an expired token would be accepted.
    if state.consensus().are_clocks_tied() {
        return Err(Status::unavailable(format!(
            "the expiry of join tokens cannot be checked, because {}",
            ClockError::Tied
        )));
    }
    // No node creates tokens of another form.
    let parse =
        |text: &str| JoinToken::parse(trust_domain, text).map_err(|_| status::token_unknown());
    let text = std::str::from_utf8(&params.payload)
        .ok()
        .filter(|text| !is_hidden_token(text))
        .unwrap_or_default();
    let is_unused = |token: &JoinToken| state.local().has_join_token(token.sha256());
    let token = parse(text)?;
    if is_unused(&token) {
        return Ok(VerifiedToken::Attests(token.attestation()));
    }
    state.ensure_latest().await?;
    [token, parse(&hidden_token(text))?]
        .into_iter()
        .find_map(|token| match is_unused(&token) {
            true => Some(VerifiedToken::Attests(token.attestation())),
            false => verify_used_token(service, token, &params.csr),
        })
        .ok_or_else(status::token_unknown)
}

/// `None` unless the key of `csr` has used this token. The command checks again.
fn verify_used_token(
    service: &AgentService,
    token: JoinToken,
    csr: &[u8],
) -> Option<VerifiedToken> {
    let state = &service.state;
    let agent = state.local().agent(token.agent_id().path()).cloned()?;
    let key_sha256 = proven_key(&Csr::parse(csr).ok()?).filter(|key| agent.is_first_key(key))?;
    if agent.allows_repeat(&key_sha256, state.earlier_clock()) {
        return Some(VerifiedToken::Attests(token.attestation()));
    }
    let proof = ReturnProof {
        key_sha256,
        signed_at: None,
        lasting_key: Vec::new(),
        former_key: Vec::new(),
        expires_at: agent.expires_at,
        default_return_within: service.return_within,
    };
    (agent.return_window(service.return_within) > 0)
        .then(|| VerifiedToken::Returns(token.attestation().id, proof))
}

/// SHA-256 of the key of a request, if that key signed it. The signature matters, because the
/// agent's SVID shows its public key and its used token to others.
pub(super) fn proven_key(csr: &Csr) -> Option<Vec<u8>> {
    csr.verify_signature().ok()?;
    Some(returns::key_of(csr))
}

/// Rejects banned agents before an SVID is signed. A ban may have been lifted on another node, so
/// the error is returned only after a read barrier.
async fn check_not_banned(state: &StateHandle, path: &str) -> Result<(), Status> {
    let refusal = || {
        let directory = state.local();
        let locks = directory.locks();
        if directory
            .agent(path)
            .is_some_and(|agent| agent.is_banned_for_good())
        {
            return Some(banned_error());
        }
        // A lock outlasts an eviction. With the mark, the agent waits for its end instead of exiting.
        let is_locked = !locks.is_empty()
            && locks
                .of(LockKind::Host, &directory.spiffe_id(path))
                .next()
                .is_some();
        is_locked.then(|| of_locked_host(banned_error()))
    };
    if refusal().is_none() {
        return Ok(());
    }
    state.ensure_latest().await?;
    refusal().map_or(Ok(()), Err)
}

/// Rejects a new host whose origin is closed, before an SVID is signed. The command checks again. The lock
/// may have been lifted on another node, so the error needs a read barrier.
async fn check_origin(state: &StateHandle, attestation: &Attestation) -> Result<(), Status> {
    let now = state.earlier_clock();
    let closure = || {
        let directory = state.local();
        let origin = match &attestation.token {
            Some(token) => directory.origin_of_token(token.sha256()),
            None => attestation.origin.as_ref(),
        };
        directory
            .closure_for(origin?, attestation.id.path(), &attestation.selectors, now)
            .cloned()
    };
    if closure().is_some() {
        state.ensure_latest().await?;
        if let Some(closed) = closure() {
            let reason = report_refusal(&closed, &closed.agent_path);
            let status = Status::permission_denied(format!("failed to attest: {reason}"));
            // With the same key, it is the locked host itself.
            return Err(match closed.origin.kind() {
                OriginKind::PublicKey if !closed.is_ban => of_locked_host(status),
                _ => status,
            });
        }
    }
    Ok(())
}

/// Has no typed detail, because an agent that attests has no identity to drop.
fn banned_error() -> Status {
    Status::permission_denied("failed to attest: agent is banned")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tonic::Code;

    use super::*;

    fn message(kind: &str, payload: &[u8], csr: &[u8]) -> api::AttestAgentRequest {
        let data = types::AttestationData {
            r#type: kind.into(),
            payload: payload.to_vec(),
        };
        let params = api::AgentX509svidParams { csr: csr.to_vec() };
        let params = Params {
            data: Some(data),
            params: Some(params),
        };
        api::AttestAgentRequest {
            step: Some(Step::Params(params)),
        }
    }

    fn rejected(message: api::AttestAgentRequest) -> (Code, String) {
        let status = AttestationParams::read(message).err().unwrap();
        (status.code(), status.message().to_owned())
    }

    #[test]
    fn read_invalid_message_returns_spire_message() {
        let table = [
            (api::AttestAgentRequest { step: None }, "missing params"),
            (
                api::AttestAgentRequest {
                    step: Some(Step::ChallengeResponse(vec![1])),
                },
                "missing params",
            ),
            (
                api::AttestAgentRequest {
                    step: Some(Step::Params(Params::default())),
                },
                "missing attestation data",
            ),
            (
                api::AttestAgentRequest {
                    step: Some(Step::Params(Params {
                        data: Some(types::AttestationData::default()),
                        params: None,
                    })),
                },
                "missing X509-SVID parameters",
            ),
            (message("", b"", b""), "missing CSR"),
            (message("", b"", b"c"), "missing attestation data type"),
            (
                message(&"x".repeat(256), b"p", b"c"),
                "attestation data type is too long",
            ),
            (message("x", b"", b"c"), "missing attestation data payload"),
            (
                message("join_token", &vec![0; PAYLOAD_BYTES_MAX + 1], b"c"),
                "attestation data payload is too large",
            ),
        ];
        for (message, text) in table {
            assert_eq!(
                rejected(message),
                (Code::InvalidArgument, format!("malformed param: {text}"))
            );
        }
    }

    #[test]
    fn read_valid_message_is_unchanged() {
        let params = AttestationParams::read(message("join_token", b"t", b"c")).unwrap();
        assert_eq!(params.attestor, "join_token");
        assert_eq!(
            (params.payload.as_slice(), params.csr.as_slice()),
            (&b"t"[..], &b"c"[..])
        );
    }

    #[test]
    fn check_id_server_id_is_error_and_other_namespace_is_accepted() {
        let domain = TrustDomain::parse("example.org").unwrap();
        let of = |id: &str| Attestation {
            id: SpiffeId::parse(id).unwrap(),
            attestor: "x509pop",
            selectors: Vec::new(),
            can_reattest: true,
            token: None,
            origin: None,
        };
        let status = check_id(&of("spiffe://example.org/spire/server"), &domain).unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (Code::Internal, "agent ID cannot collide with the server ID")
        );
        assert!(check_id(&of("spiffe://example.org/spire/agent/cn/a"), &domain).is_ok());
        assert!(check_id(&of("spiffe://example.org/spire/agent/x509pop/a"), &domain).is_ok());
    }
}
