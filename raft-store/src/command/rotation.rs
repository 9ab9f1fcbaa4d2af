//! Commands that begin and end a rotation, and record what it has learned.

use prost::Message;

use super::{Actor, AuthorityName};
use crate::model::{AuthorityKind, ConfirmedServer, HostList, RotationReason};

/// See [`super::Command::BeginRotation`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BeginRotation {
    /// Decides which authorities are replaced.
    #[prost(enumeration = "RotationReason", tag = "1")]
    pub reason: i32,
    /// A planned rotation also removes the old keys. The others always do.
    #[prost(bool, tag = "2")]
    pub retires: bool,
    /// The kinds of authorities.
    #[prost(enumeration = "AuthorityKind", repeated, tag = "3")]
    pub kinds: Vec<i32>,
    /// Present to force it: seconds for which it still waits for holders.
    #[prost(uint32, optional, tag = "4")]
    pub force_after: Option<u32>,
    /// See [`Rotation::downstream`](crate::model::Rotation::downstream).
    #[prost(string, repeated, tag = "5")]
    pub downstream: Vec<String>,
    /// Who asks for it.
    #[prost(message, optional, tag = "6")]
    pub actor: Option<Actor>,
    /// The member that was called.
    #[prost(uint64, tag = "7")]
    pub called_node: u64,
    /// The members that need no confirmation, or that a person has confirmed.
    #[prost(message, repeated, tag = "8")]
    pub confirmed: Vec<ConfirmedServer>,
    /// Sequence of the rotation to continue, even if that is done; 0 for none.
    #[prost(uint64, tag = "9")]
    pub resumes: u64,
    /// For [`RotationReason::Removal`]: the former members whose keys are retired.
    #[prost(uint64, repeated, tag = "10")]
    pub removed: Vec<u64>,
    /// A person confirms that the PIN which a stolen server knew has changed.
    #[prost(bool, tag = "11")]
    pub pin_changed: bool,
    /// It is the stored command of the owed rotation, and is refused once that has begun or changed.
    #[prost(bool, tag = "12")]
    pub is_owed: bool,
    /// Sequence of the last rotation that the caller knew; 0 for none. It is refused if a theft has begun a later one.
    #[prost(uint64, optional, tag = "13")]
    pub follows: Option<u64>,
}

/// See [`super::Command::EndRotation`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EndRotation {
    /// [`Rotation::old_up_to`](crate::model::Rotation::old_up_to), so that one which has begun again stays open.
    #[prost(uint64, tag = "1")]
    pub old_up_to: u64,
    /// Whether the rotation retired its keys when this was decided.
    #[prost(bool, tag = "2")]
    pub retires: bool,
    /// Cancels it instead.
    #[prost(bool, tag = "3")]
    pub cancels: bool,
    /// See [`Rotation::waived`](crate::model::Rotation::waived).
    #[prost(string, repeated, tag = "4")]
    pub waived: Vec<String>,
}

/// See [`super::Command::NoteTrustingHosts`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NoteTrustingHosts {
    /// The authority.
    #[prost(message, required, tag = "1")]
    pub authority: AuthorityName,
    /// The hosts that have not confirmed a bundle without it.
    #[prost(message, required, tag = "2")]
    pub hosts: HostList,
}

/// See [`super::Command::NoteRemovedServer`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct NoteRemovedServer {
    /// A former member, or one that is about to be removed.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// It has stopped serving.
    #[prost(bool, tag = "2")]
    pub has_stopped: bool,
    /// Its disk is no way to sign.
    #[prost(bool, tag = "3")]
    pub is_disk_safe: bool,
}

/// See [`super::Command::NoteDownstreamKey`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NoteDownstreamKey {
    /// Path of the agent that receives the SVID.
    #[prost(string, tag = "1")]
    pub agent_path: String,
    /// SHA-256 of the SVID's public key.
    #[prost(bytes = "vec", tag = "2")]
    pub key_sha256: Vec<u8>,
}
