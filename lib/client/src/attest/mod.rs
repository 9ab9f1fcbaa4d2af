//! Node attestation: the messages by which a host proves its identity to a node and becomes an
//! agent.
//!
//! Every method except join tokens is a [`NodeAttestor`]. The caller decides when to attest, which
//! roots to trust first, and what to store.

mod attestor;
pub mod aws_iid;
pub mod azure_imds;
pub mod binary;
mod files;
pub mod gcp_iit;
pub mod http_challenge;
pub mod k8s_psat;
pub mod last_svid;
mod member;
pub mod metadata;
pub mod sshpop;
pub mod tpm_devid;
pub mod x509pop;

use std::time::Duration;

use chancery_api::spire::api::server::agent::v1 as api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::server::agent::v1::attest_agent_request::{Params, Step};
use chancery_api::spire::api::server::agent::v1::attest_agent_response::{
    Result as Answer, Step as ResponseStep,
};
use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::types;
use chancery_base::environment;
use chancery_identity::bundle::Bundle;
use chancery_identity::id::TrustDomain;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::credentials::{KeyAndCsr, Svid};
use crate::servers::{CALL, Servers};
use crate::tls::{clock_advice, is_stranger};
use crate::wire;
pub use attestor::{AttestorError, NoChallenges, NodeAttestor, Session};
pub use member::Member;

/// Largest bundle in bytes.
const BUNDLE_BYTES_MAX: usize = 64 << 20;

/// Why the attestation failed.
#[derive(Debug, thiserror::Error)]
pub enum AttestError {
    /// A server refused, or none answered.
    #[error("attestation: {} ({:?}){}", .0.message(), .0.code(), clock_advice(.0))]
    Call(Status),
    /// The server attested the host, but its trust bundle is invalid.
    #[error("the server's trust bundle cannot be used: {0}")]
    Bundle(String),
    /// The system has no random numbers.
    #[error("cannot generate a key: {0}")]
    Key(rcgen::Error),
}

impl From<rcgen::Error> for AttestError {
    fn from(error: rcgen::Error) -> Self {
        Self::Key(error)
    }
}

impl AttestError {
    /// Whether another attempt is pointless, because this machine or the cluster must change first.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Call(status) => status.code() == Code::PermissionDenied,
            Self::Bundle(_) => false,
            Self::Key(_) => true,
        }
    }

    /// How long a server asked the host to wait before it attests again.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Call(status) => status.get_details_retry_info()?.retry_delay,
            _ => None,
        }
    }

    /// Whether no server has a certificate of a trusted CA.
    pub fn is_stranger(&self) -> bool {
        matches!(self, Self::Call(status) if is_stranger(status))
    }
}

/// The credential of the host.
pub enum Proof<'a> {
    /// A token that works once.
    JoinToken(&'a str),
    /// The same, for a node of a downstream cluster.
    MemberToken(&'a str, Member),
    /// Any other method.
    Attestor(Box<dyn NodeAttestor>),
}

impl Proof<'_> {
    async fn begin(&self) -> Result<(types::AttestationData, Box<dyn Session + '_>), Status> {
        let (payload, session): (_, Box<dyn Session>) = match self {
            Self::JoinToken(token) | Self::MemberToken(token, _) => {
                (token.as_bytes().to_vec(), Box::new(NoChallenges))
            }
            Self::Attestor(attestor) => attestor.begin().await.map_err(|e| self.failed(&e))?,
        };
        let r#type = self.name().to_owned();
        Ok((types::AttestationData { r#type, payload }, session))
    }

    fn name(&self) -> &str {
        match self {
            Self::JoinToken(_) | Self::MemberToken(..) => "join_token",
            Self::Attestor(attestor) => attestor.name(),
        }
    }

    /// The code says that the node is not at fault, and that another attempt may succeed.
    fn failed(&self, error: &AttestorError) -> Status {
        Status::invalid_argument(format!("nodeattestor({}): {error}", self.name()))
    }
}

/// The result of an attestation.
#[derive(Debug, Clone)]
pub struct Attested {
    /// The agent's SVID, with a new key.
    pub svid: Svid,
    /// The bundle of the trust domain, with at least one root.
    pub bundle: Bundle,
    /// Whether the same credential can attest again.
    pub reattestable: bool,
}

/// Attests once, for the key of `requested`. `servers` must be called without a client certificate, because
/// nodes reject expired ones.
///
/// # Errors
/// The attestation failed.
pub async fn attest(
    servers: &Servers,
    proof: &Proof<'_>,
    requested: KeyAndCsr,
    trust_domain: &TrustDomain,
) -> Result<Attested, AttestError> {
    let ask = |channel| converse(channel, proof, requested.csr.clone(), CALL);
    let answer = match proof {
        Proof::Attestor(attestor) if !attestor.may_work_once() => servers.call(ask).await,
        Proof::Attestor(attestor) if attestor.uses_quota() => servers.call_once_slowly(ask).await,
        _ => servers.call_once(ask).await,
    };
    let answer = answer.map_err(AttestError::Call)?;
    let svid = answer
        .svid
        .ok_or_else(|| AttestError::Call(Status::internal("attested without an SVID")))?;
    let bundle = servers.call(get_bundle).await.map_err(AttestError::Call)?;
    let bundle = own_bundle(&bundle, trust_domain).map_err(AttestError::Bundle)?;
    let svid = wire::svid(svid, requested.key, environment::now());
    tracing::info!(?svid, "attested");
    Ok(Attested {
        svid,
        bundle,
        reattestable: answer.reattestable,
    })
}

/// Exchanges the messages of one attestation, over a connection without a client certificate. `csr`
/// is PKCS#10 DER; the node uses only its key. `waits` is how long the caller waits for the node.
///
/// # Errors
/// The node refused, or the stream ended early.
pub async fn converse(
    channel: Channel,
    proof: &Proof<'_>,
    csr: Vec<u8>,
    waits: Duration,
) -> Result<Answer, Status> {
    let (data, mut session) = proof.begin().await?;
    let (steps, outgoing) = mpsc::channel(1);
    let send_step = async |step| {
        let request = api::AttestAgentRequest { step: Some(step) };
        let sent = steps.send(request).await;
        sent.map_err(|_| Status::unavailable("the server ended the attestation early"))
    };
    send_step(Step::Params(Params {
        data: Some(data),
        params: Some(api::AgentX509svidParams { csr }),
    }))
    .await?;
    let mut client = AgentClient::new(channel);
    let mut request = wire::request(ReceiverStream::new(outgoing), waits);
    if let Proof::MemberToken(_, member) = proof {
        member.write(request.metadata_mut());
    }
    let responses = client.attest_agent(request).await?;
    let mut responses = responses.into_inner();
    loop {
        match responses.message().await?.and_then(|message| message.step) {
            Some(ResponseStep::Result(result)) => return Ok(result),
            Some(ResponseStep::Challenge(challenge)) => {
                let answer = session.answer(&challenge).await;
                let answer = answer.map_err(|error| proof.failed(&error))?;
                send_step(Step::ChallengeResponse(answer)).await?;
            }
            None => return Err(Status::internal("the attestation ended without a result")),
        }
    }
}

/// Requests the bundle of the node's trust domain.
///
/// # Errors
/// The call failed.
pub async fn get_bundle(channel: Channel) -> Result<types::Bundle, Status> {
    let mut client = BundleClient::new(channel).max_decoding_message_size(BUNDLE_BYTES_MAX);
    let request = GetBundleRequest { output_mask: None };
    let bundle = client.get_bundle(request).await;
    bundle.map(tonic::Response::into_inner)
}

/// Reads the bundle of `trust_domain`.
///
/// # Errors
/// The bundle is invalid, has no root, or belongs to another trust domain.
pub fn own_bundle(answer: &types::Bundle, trust_domain: &TrustDomain) -> Result<Bundle, String> {
    let bundle = wire::bundle(answer)?;
    if bundle.trust_domain != *trust_domain || bundle.x509_authorities.is_empty() {
        return Err(format!(
            "it belongs to another trust domain than {trust_domain}, or has no root certificate"
        ));
    }
    Ok(bundle)
}
