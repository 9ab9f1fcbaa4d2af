//! Checkpoints of audit logs.

use prost::Message;

/// A node's signed statement about one of its audit logs.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AuditCheckpoint {
    /// The signed note.
    #[prost(string, tag = "1")]
    pub note: String,
    /// The node's public key.
    #[prost(string, tag = "2")]
    pub key: String,
}

impl AuditCheckpoint {
    /// Most checkpoints of a member.
    pub const OF_MEMBER_MAX: usize = 8;
    /// Most checkpoints of a downstream cluster.
    pub const OF_CHILD_MAX: usize = 96;
    /// Most bytes of note and key together.
    pub const BYTES_MAX: usize = 1 << 10;

    /// Whether there are at most `count_max`, and none is too long.
    pub fn are_within_limits(checkpoints: &[Self], count_max: usize) -> bool {
        let fits = |one: &Self| one.note.len() + one.key.len() <= Self::BYTES_MAX;
        checkpoints.len() <= count_max && checkpoints.iter().all(fits)
    }
}
