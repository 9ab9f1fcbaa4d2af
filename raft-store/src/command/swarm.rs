//! Commands about swarms.

use prost::{Enumeration, Message};

use crate::model::{Revocation, Swarm};

/// See [`super::Command::CreateSwarm`] and [`super::Command::UpdateSwarm`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetSwarm {
    /// The template. For an update, `instance` and `revision` must be the current ones.
    #[prost(message, optional, tag = "1")]
    pub swarm: Option<Swarm>,
}

/// See [`super::Command::DeleteSwarm`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DeleteSwarm {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// See [`super::Command::RevokeInSwarm`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RevokeInSwarm {
    /// Name of the swarm.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its [`Swarm::instance`].
    #[prost(uint64, tag = "2")]
    pub instance: u64,
    /// Path of an agent or a task, or the swarm's prefix.
    #[prost(string, tag = "3")]
    pub path: String,
    /// SPIFFE ID of the revoking minter; empty for an administrator.
    #[prost(string, tag = "4")]
    pub minter: String,
}

/// See [`super::Command::WithdrawRevocation`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WithdrawRevocation {
    /// The revoked path. Its swarm may be deleted.
    #[prost(string, tag = "1")]
    pub path: String,
}

/// See [`super::Command::UseProof`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UseProof {
    /// 16 bytes that identify the proof token.
    #[prost(bytes = "vec", tag = "1")]
    pub digest: Vec<u8>,
    /// Its expiry, Unix seconds.
    #[prost(int64, tag = "2")]
    pub expires_at: i64,
}

/// See [`super::Command::ClaimQuota`]. It replaces the node's share.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ClaimQuota {
    /// Name of the swarm.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its [`Swarm::instance`].
    #[prost(uint64, tag = "2")]
    pub instance: u64,
    /// The claiming node.
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    /// Random number of its process.
    #[prost(fixed64, tag = "4")]
    pub holder: u64,
    /// Grows with each claim of the process. A claim with a lower number is late, and refused.
    #[prost(uint64, tag = "5")]
    pub number: u64,
    /// Live identities that it may have until it receives the answer.
    #[prost(uint32, tag = "6")]
    pub keep_live: u32,
    /// Permits that it may use until then.
    #[prost(uint32, tag = "7")]
    pub keep_permits: u32,
    /// Its live identities, and those that a waiting call would add.
    #[prost(uint32, tag = "8")]
    pub need_live: u32,
    /// Permits for that call.
    #[prost(uint32, tag = "9")]
    pub need_permits: u32,
    /// Identities and permits for later calls, if there are enough.
    #[prost(uint32, tag = "10")]
    pub reserve: u32,
    /// Unix second by which all its identities end, later ones included.
    #[prost(int64, tag = "11")]
    pub until: i64,
}

/// The limit that a claim exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Exceeded {
    /// The node has what it needs.
    None = 0,
    /// [`Swarm::max_live`].
    Live = 1,
    /// [`Swarm::rate`].
    Rate = 2,
}

/// The answer to a claim.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Grant {
    /// Live identities up to which the node may mint.
    #[prost(uint32, tag = "1")]
    pub live: u32,
    /// Its permits, counted from when it sent the claim.
    #[prost(uint32, tag = "2")]
    pub permits: u32,
    /// The grant is valid for this [`Swarm::revision`] only.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    /// Why it is less than the node needs.
    #[prost(enumeration = "Exceeded", tag = "4")]
    pub exceeded: i32,
    /// When another claim may succeed, in that case.
    #[prost(uint32, tag = "5")]
    pub retry_after_ms: u32,
}

/// The result of a revocation or a deletion.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Revoked {
    /// Missing if a swarm without live identities was deleted.
    #[prost(message, optional, tag = "1")]
    pub revocation: Option<Revocation>,
    /// Nodes that can still mint for the swarm without a new claim.
    #[prost(message, repeated, tag = "2")]
    pub leases: Vec<Lease>,
}

/// The rest of a node's lease.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    /// The node.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Milliseconds from the command's time.
    #[prost(uint64, tag = "2")]
    pub left_ms: u64,
}
