//! Commands about agents that return after their SVID has expired.

use prost::Message;

use super::RenewAgent;
use crate::model::DownstreamMember;

/// See [`super::Command::ReturnAgent`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReturnAgent {
    /// The new SVID.
    #[prost(message, required, tag = "1")]
    pub renewal: RenewAgent,
    /// The last SVID.
    #[prost(message, required, tag = "2")]
    pub proof: ReturnProof,
}

/// What a node has verified about the last SVID of an agent.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReturnProof {
    /// SHA-256 of the public key that answered the challenge.
    #[prost(bytes = "vec", tag = "1")]
    pub key_sha256: Vec<u8>,
    /// Unix second at which a trusted authority of this cluster signed the SVID, if one did. It
    /// counts only for SVIDs whose record a restore has lost.
    #[prost(int64, optional, tag = "2")]
    pub signed_at: Option<i64>,
    /// With `signed_at`: Unix second at which the SVID expired.
    #[prost(int64, tag = "3")]
    pub expires_at: i64,
    /// `agents.return_within` of that node, in seconds.
    #[prost(uint32, tag = "4")]
    pub default_return_within: u32,
    /// SHA-256 of the agent's lasting key, if that has answered a challenge too.
    #[prost(bytes = "vec", tag = "5")]
    pub lasting_key: Vec<u8>,
    /// With `lasting_key`: SHA-256 of the key of an earlier SVID, if that has answered a challenge too.
    #[prost(bytes = "vec", tag = "6")]
    pub former_key: Vec<u8>,
}

/// See [`super::Command::AllowReturns`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AllowReturns {}

/// See [`super::Command::SetReturnWindow`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetReturnWindow {
    /// Name of the department.
    #[prost(string, tag = "1")]
    pub department: String,
    /// Seconds; 0 forbids returns.
    #[prost(uint32, tag = "2")]
    pub seconds: u32,
}

/// See [`super::Command::NoteDownstreamMember`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NoteDownstreamMember {
    /// Path of the agent's SPIFFE ID.
    #[prost(string, tag = "1")]
    pub path: String,
    /// A removal applies only to the recorded node, and is final for it.
    #[prost(message, required, tag = "2")]
    pub member: DownstreamMember,
    /// The IDs of the node's cluster before restores and recoveries.
    #[prost(string, repeated, tag = "3")]
    pub past_cluster_ids: Vec<String>,
}
