//! The cluster, its members and its clock.

use prost::Message;

use crate::model::{AuthorityScope, IssuanceMode, NodeToken};

/// Feature level of this version: the highest whose commands, fields and encodings it knows. The
/// cluster's level is raised once every member supports it; nothing of a level is proposed before.
pub const FEATURE_LEVEL: u32 = 25;

/// Feature level of the last release, and the lowest whose rules `apply` has. Older states go through
/// [`crate::migrate`].
pub const OLDEST_LEVEL: u32 = 24;

/// See [`super::Command::Found`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Found {
    /// Random UUID.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// Trust domain name.
    #[prost(string, tag = "2")]
    pub trust_domain: String,
    /// The founder; becomes node 1.
    #[prost(message, optional, tag = "3")]
    pub founder: Option<AdmitMember>,
    /// The static peer list; empty if members are admitted manually.
    #[prost(string, repeated, tag = "4")]
    pub founding_peers: Vec<String>,
    /// Feature level at which the cluster starts: the founder's.
    #[prost(uint32, tag = "5")]
    pub feature_level: u32,
    /// Issuance mode in which the cluster starts: the founder's.
    #[prost(enumeration = "IssuanceMode", tag = "75")]
    pub issuance_mode: i32,
    /// Authority scope with which the cluster starts: the founder's.
    #[prost(enumeration = "AuthorityScope", tag = "76")]
    pub authority_scope: i32,
    /// See [`crate::model::Cluster::has_safe_defaults`]. Set from feature level 25.
    #[prost(bool, tag = "110")]
    pub has_safe_defaults: bool,
}

/// See [`super::Command::AdmitMember`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AdmitMember {
    /// host:port for peers.
    #[prost(string, tag = "1")]
    pub peer_address: String,
    /// host:port for agents.
    #[prost(string, tag = "2")]
    pub api_address: String,
    /// SHA-256 of the peer key's SubjectPublicKeyInfo.
    #[prost(bytes = "vec", tag = "3")]
    pub spki_sha256: Vec<u8>,
    /// Version of its binary.
    #[prost(string, tag = "4")]
    pub version: String,
    /// SHA-256 of the secret of the node token to consume; empty for nodes on the peer list.
    #[prost(bytes = "vec", tag = "5")]
    pub token_sha256: Vec<u8>,
    /// The node wants to stay a learner, whatever its token says.
    #[prost(bool, tag = "6")]
    pub stay_learner: bool,
}

/// See [`super::Command::AnnounceMember`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AnnounceMember {
    /// The member that started.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// host:port for agents.
    #[prost(string, tag = "2")]
    pub api_address: String,
    /// Version of its binary.
    #[prost(string, tag = "3")]
    pub version: String,
    /// Number of its start.
    #[prost(uint64, tag = "4")]
    pub boot: u64,
    /// host:port for peers; empty if it is unchanged.
    #[prost(string, tag = "5")]
    pub peer_address: String,
}

/// See [`super::Command::CreateNodeToken`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct CreateNodeToken {
    /// The record to store. `apply` sets its `expires_at` from `ttl`.
    #[prost(message, optional, tag = "1")]
    pub token: Option<NodeToken>,
    /// Lifetime in seconds by the cluster clock, at least 1.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// See [`super::Command::ChangeMembers`]. An id is in one list at most.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeMembers {
    /// Become voters.
    #[prost(uint64, repeated, tag = "1")]
    pub promote: Vec<u64>,
    /// Become learners.
    #[prost(uint64, repeated, tag = "2")]
    pub demote: Vec<u64>,
    /// Leave the cluster.
    #[prost(uint64, repeated, tag = "3")]
    pub remove: Vec<u64>,
    /// Allows an even number of voters.
    #[prost(bool, tag = "4")]
    pub allow_even: bool,
}

/// See [`super::Command::RemoveMember`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RemoveMember {
    /// The member to remove.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
}

/// See [`super::Command::RaiseFeatureLevel`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RaiseFeatureLevel {
    /// The new level.
    #[prost(uint32, tag = "1")]
    pub level: u32,
}

/// A voter's clock.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct VoterClock {
    /// The voter.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Unix milliseconds.
    #[prost(int64, tag = "2")]
    pub clock_ms: i64,
}

/// See [`super::Command::SetClock`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SetClock {
    /// Unix milliseconds.
    #[prost(int64, tag = "1")]
    pub clock_ms: i64,
}

/// See [`super::Command::RecordTime`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RecordTime {}
