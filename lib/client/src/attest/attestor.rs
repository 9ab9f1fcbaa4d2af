//! The agent's side of a node attestor.

use async_trait::async_trait;

/// Why an attestor cannot produce its evidence. The text must not contain secrets.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AttestorError(pub String);

/// A method by which a host proves its identity.
#[async_trait]
pub trait NodeAttestor: Send + Sync {
    /// The name of the method in the server's configuration.
    fn name(&self) -> &str;

    /// Whether a server may accept the evidence only once (trust on first use). If so, a refusal by
    /// one node does not cancel the attempt at another node, which may be the one that succeeded.
    fn may_work_once(&self) -> bool {
        true
    }

    /// Whether the server calls an API with a quota, such as a cloud's, to verify the evidence. If
    /// so, a node has more time before a second node receives the call and repeats those requests.
    fn uses_quota(&self) -> bool {
        false
    }

    /// Begins an attestation, and returns the payload of the first message. Several sessions may be
    /// open at once, because a slow call is also sent to a second node.
    async fn begin(&self) -> Result<(Vec<u8>, Box<dyn Session + '_>), AttestorError>;
}

/// One attestation with one server. It is dropped when the attestation ends.
#[async_trait]
pub trait Session: Send {
    /// Answers a challenge. The server decides how many it sends.
    async fn answer(&mut self, challenge: &[u8]) -> Result<Vec<u8>, AttestorError>;
}

/// The session of a method whose payload is the whole evidence.
pub struct NoChallenges;

#[async_trait]
impl Session for NoChallenges {
    async fn answer(&mut self, _: &[u8]) -> Result<Vec<u8>, AttestorError> {
        Err(AttestorError(
            "the server sent a challenge, but this attestor answers none".into(),
        ))
    }
}

impl AttestorError {
    /// `what` failed because of `why`.
    pub(super) fn of(what: impl std::fmt::Display, why: impl std::fmt::Display) -> Self {
        Self(format!("{what}: {why}"))
    }
}

/// Writes a message to the server.
pub(super) fn to_json(message: &impl serde::Serialize) -> Result<Vec<u8>, AttestorError> {
    serde_json::to_vec(message).map_err(|e| AttestorError::of("cannot encode a message", e))
}

/// Reads a challenge of the server.
pub(super) fn from_json<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, AttestorError> {
    serde_json::from_slice(bytes)
        .map_err(|e| AttestorError::of("the server's challenge is invalid", e))
}
