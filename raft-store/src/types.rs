//! The types for openraft.
//!
//! [`Types`] is generic over the runtime: clock, random numbers, tasks and channels of the Raft
//! core; see [`crate::runtime`].

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

use openraft::impls::{BoxedErrorSource, InlineBatch, ProgressResponder, leader_id_adv};
use openraft::type_config::AsyncRuntime;
use openraft::type_config::alias::{LogIdOf, StoredMembershipOf, VoteOf};

use crate::command::{Outcome, Proposal};
use crate::runtime::Runtime;

/// openraft's type configuration for Chancery over the runtime `Rt`.
pub struct Types<Rt = Runtime>(PhantomData<fn() -> Rt>);

/// What Raft's membership stores about a member: the address at which its peers reach it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerNode {
    /// host:port
    pub address: String,
}

impl<Rt: AsyncRuntime> openraft::RaftTypeConfig for Types<Rt> {
    type D = Proposal;
    type R = Outcome;
    type NodeId = u64;
    type Node = PeerNode;
    type Term = u64;
    type LeaderId = leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<u64, PeerNode>;
    type MembershipEdit = openraft::ChangeMembers<u64, PeerNode>;
    type Payload = openraft::EntryPayload<Proposal, Self::Membership>;
    type Entry = openraft::Entry<leader_id_adv::LeaderId<u64, u64>, Self::Payload>;
    type AsyncRuntime = Rt;
    type Responder<T>
        = ProgressResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Log id: term, leader and index.
pub type LogId = LogIdOf<Types>;
/// Vote of a term.
pub type Vote = VoteOf<Types>;
/// Log entry.
pub type LogEntry = openraft::Entry<
    leader_id_adv::LeaderId<u64, u64>,
    openraft::EntryPayload<Proposal, openraft::Membership<u64, PeerNode>>,
>;
/// Membership, with the log id at which it was proposed.
pub type StoredMembership = StoredMembershipOf<Types>;
/// Metadata of a snapshot.
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

// Derived implementations would require bounds on `Rt`, which a marker type does not need.
impl<Rt> Clone for Types<Rt> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<Rt> Copy for Types<Rt> {}
impl<Rt> Default for Types<Rt> {
    fn default() -> Self {
        Self(PhantomData)
    }
}
impl<Rt> fmt::Debug for Types<Rt> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}
impl<Rt> PartialEq for Types<Rt> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl<Rt> Eq for Types<Rt> {}
impl<Rt> PartialOrd for Types<Rt> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<Rt> Ord for Types<Rt> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}
