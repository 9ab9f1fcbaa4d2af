//! Commands about locks.

use prost::Message;

use crate::model::{Lock, LockKind};

/// See [`super::Command::SetLocks`]. `apply` sets owners, departments and the time of creation.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetLocks {
    /// The lock; `None` for rekeys alone.
    #[prost(message, optional, tag = "1")]
    pub lock: Option<Lock>,
    /// With a lock they are those of its host's identities, and the right for the host is enough.
    #[prost(message, repeated, tag = "2")]
    pub rekeys: Vec<Lock>,
    /// How long the lock lasts. `apply` computes [`Lock::until`] from it.
    #[prost(uint32, optional, tag = "3")]
    pub seconds: Option<u32>,
}

/// See [`super::Command::LiftLocks`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LiftLocks {
    /// Not [`LockKind::Rekey`].
    #[prost(enumeration = "LockKind", tag = "1")]
    pub kind: i32,
    /// As [`Lock::target`].
    #[prost(string, tag = "2")]
    pub target: String,
}

/// See [`super::Command::ChangeLocks`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeLocks {
    /// Each on its own.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<LockChange>,
}

/// Replaces one record, unless it has changed since the proposer read it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LockChange {
    /// `None` if there was none.
    #[prost(message, optional, tag = "1")]
    pub before: Option<Lock>,
    /// `None` removes it.
    #[prost(message, optional, tag = "2")]
    pub after: Option<Lock>,
}

impl ChangeLocks {
    /// Most changes in one command.
    pub const CHANGES_MAX: usize = 100;
}
