//! Commands that admit the servers of departments, and shut out stolen servers.

use prost::Message;

use super::BeginRotation;

/// See [`super::Command::SetParentToken`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetParentToken {
    /// The member.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// See [`Member::parent_token`](crate::model::Member::parent_token); empty once it is admitted.
    #[prost(string, tag = "2")]
    pub hidden_token: String,
}

/// See [`super::Command::Vouch`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Vouch {
    /// Path of the agent that vouches.
    #[prost(string, tag = "1")]
    pub voucher: String,
    /// The new server, in the voucher's cluster.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// Its [hidden](crate::apply::hidden_token) join token.
    #[prost(string, tag = "3")]
    pub hidden_token: String,
    /// For its downstream entry.
    #[prost(string, tag = "4")]
    pub entry_id: String,
}

/// See [`super::Command::RemoveStolenMember`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RemoveStolenMember {
    /// A member, or a former one.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Digest of the cluster secret; empty if there is none.
    #[prost(bytes = "vec", tag = "2")]
    pub secret_sha256: Vec<u8>,
    /// See [`OwedRotation::awaits_pin`](crate::model::OwedRotation::awaits_pin).
    #[prost(bool, tag = "3")]
    pub knew_pin: bool,
    /// The rotation that follows.
    #[prost(message, required, tag = "4")]
    pub rotation: BeginRotation,
}

/// See [`super::Command::ReportStolenServer`]. Servers are named by the paths of their agents.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReportStolenServer {
    /// The locked server.
    #[prost(string, tag = "1")]
    pub stolen: String,
    /// The servers that may be the thief's.
    #[prost(string, repeated, tag = "2")]
    pub unconfirmed: Vec<String>,
    /// The servers that a person has confirmed.
    #[prost(string, repeated, tag = "3")]
    pub confirmed: Vec<String>,
    /// The rotation that follows; missing for an isolated department.
    #[prost(message, optional, tag = "4")]
    pub rotation: Option<BeginRotation>,
    /// See [`crate::model::DownstreamMember::force_after`].
    #[prost(uint32, optional, tag = "5")]
    pub force_after: Option<u32>,
}
