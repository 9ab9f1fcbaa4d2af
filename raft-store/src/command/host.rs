//! Commands about hosts.

use prost::Message;

use crate::model::Presence;

/// See [`super::Command::SetHostGroup`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetHostGroup {
    /// The name, as a path.
    #[prost(string, tag = "1")]
    pub path: String,
    /// Whether it is a group's from now on.
    #[prost(bool, tag = "2")]
    pub is_group: bool,
}

/// See [`super::Command::PruneFormerEntries`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PruneFormerEntries {
    /// Keys of their rows.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub keys: Vec<Vec<u8>>,
}

/// See [`super::Command::RegisterLastingKey`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RegisterLastingKey {
    /// Path of the agent.
    #[prost(string, tag = "1")]
    pub path: String,
    /// SHA-256 of the public key.
    #[prost(bytes = "vec", tag = "2")]
    pub key_sha256: Vec<u8>,
    /// Decimal serial of the SVID with which the agent has called. It must be on record.
    #[prost(string, tag = "3")]
    pub caller_serial: String,
}

/// See [`super::Command::SetPresence`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetPresence {
    /// Insertion sequences of the agents. Unknown ones are skipped.
    #[prost(uint64, repeated, tag = "1")]
    pub sequences: Vec<u64>,
    /// Their presence from now on.
    #[prost(enumeration = "Presence", tag = "2")]
    pub presence: i32,
}
