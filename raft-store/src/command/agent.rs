//! Commands about agents and join tokens.

use prost::Message;

use super::NoteHolders;
use crate::model::{DownstreamMember, Entry, JoinToken, Origin, Selector};

/// See [`super::Command::CreateJoinToken`].
#[derive(Clone, PartialEq, Message)]
pub struct CreateJoinToken {
    /// The record to store. `apply` sets its `expires_at` from `ttl`.
    #[prost(message, optional, tag = "1")]
    pub token: Option<JoinToken>,
    /// Lifetime in seconds by the cluster clock, at least 1.
    #[prost(int32, tag = "2")]
    pub ttl: i32,
    /// Entry that gives the agent an alias.
    #[prost(message, optional, tag = "3")]
    pub alias: Option<Entry>,
    /// An existing similar entry is accepted as the alias.
    #[prost(bool, tag = "4")]
    pub accept_similar_alias: bool,
}

/// See [`super::Command::AttestAgent`].
#[derive(Clone, PartialEq, Message)]
pub struct AttestAgent {
    /// Path of the agent's SPIFFE ID.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Name of the attestor.
    #[prost(string, tag = "2")]
    pub attestation_type: String,
    /// Selectors that attestation found.
    #[prost(message, repeated, tag = "3")]
    pub selectors: Vec<Selector>,
    /// Decimal serial of the SVID that was signed.
    #[prost(string, tag = "4")]
    pub serial: String,
    /// Unix seconds.
    #[prost(int64, tag = "5")]
    pub expires_at: i64,
    /// The agent may attest again.
    #[prost(bool, tag = "6")]
    pub can_reattest: bool,
    /// SHA-256 of the join token to consume; empty for other attestors.
    #[prost(bytes = "vec", tag = "7")]
    pub token_sha256: Vec<u8>,
    /// Records the agent as holder of this SVID, unless the ledger has it already.
    #[prost(message, optional, tag = "8")]
    pub holder: Option<NoteHolders>,
    /// With a join token: SHA-256 of the agent's public key. An agent can repeat the attestation if it
    /// proves that it has this key.
    #[prost(bytes = "vec", tag = "9")]
    pub key_sha256: Vec<u8>,
    /// See [`crate::model::Agent::return_key`].
    #[prost(bytes = "vec", tag = "10")]
    pub return_key: Vec<u8>,
    /// The node has not checked that the agent has the key of `key_sha256`, so the token must be unused.
    #[prost(bool, tag = "11")]
    pub is_key_unproven: bool,
    /// What the attestor has verified. A join token has its own origin.
    #[prost(message, optional, boxed, tag = "12")]
    pub origin: Option<Box<Origin>>,
    /// See [`crate::model::Agent::address`].
    #[prost(string, tag = "13")]
    pub address: String,
    /// The node of a downstream cluster that the caller says it is. It counts only with the token of an enrolment.
    #[prost(message, optional, boxed, tag = "14")]
    pub member: Option<Box<DownstreamMember>>,
}

/// See [`super::Command::RenewAgent`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RenewAgent {
    /// Path of the agent's SPIFFE ID.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Decimal serial of the SVID that was signed.
    #[prost(string, tag = "2")]
    pub serial: String,
    /// Unix seconds.
    #[prost(int64, tag = "3")]
    pub expires_at: i64,
    /// Records the agent as holder of this SVID, unless the ledger has it already.
    #[prost(message, optional, tag = "4")]
    pub holder: Option<NoteHolders>,
    /// See [`crate::model::Agent::return_key`].
    #[prost(bytes = "vec", tag = "5")]
    pub return_key: Vec<u8>,
    /// Decimal serial of the SVID with which the agent has called; may be empty.
    #[prost(string, tag = "6")]
    pub caller_serial: String,
}

/// A call of an agent with an SVID that it uses for the first time, or from a new address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Activation {
    /// Path of the agent's SPIFFE ID.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Decimal serial; empty if only the address is new.
    #[prost(string, tag = "2")]
    pub serial: String,
    /// See [`crate::model::Agent::address`]; empty if it has not changed.
    #[prost(string, tag = "3")]
    pub address: String,
}

/// See [`super::Command::ActivateAgents`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ActivateAgents {
    /// What a node observed within a tenth of a second.
    #[prost(message, repeated, tag = "1")]
    pub activations: Vec<Activation>,
}

/// Names an agent.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AgentPath {
    /// Path of the agent's SPIFFE ID.
    #[prost(string, tag = "1")]
    pub path: String,
}

/// See [`super::Command::SetAgentVersion`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetAgentVersion {
    /// Path of the agent's SPIFFE ID.
    #[prost(string, tag = "1")]
    pub path: String,
    /// At most 255 characters.
    #[prost(string, tag = "2")]
    pub version: String,
}

/// See [`super::Command::ImportBan`].
#[derive(Clone, PartialEq, Message)]
pub struct ImportBan {
    /// Path of the agent's SPIFFE ID.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Name of the attestor.
    #[prost(string, tag = "2")]
    pub attestation_type: String,
    /// Selectors that attestation found there.
    #[prost(message, repeated, tag = "3")]
    pub selectors: Vec<Selector>,
    /// The agent could attest again if it were not banned.
    #[prost(bool, tag = "4")]
    pub can_reattest: bool,
    /// Unix seconds at which its last SVID expired.
    #[prost(int64, tag = "5")]
    pub expires_at: i64,
    /// The origin of the agent, if a restore repeats the ban.
    #[prost(message, optional, boxed, tag = "6")]
    pub origin: Option<Box<Origin>>,
}
