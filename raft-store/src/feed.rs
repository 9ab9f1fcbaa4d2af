//! The change feed, which caches and watch streams follow.

use std::sync::Arc;

use crate::model::Entry;

/// Position in the feed: grows with every change, and is the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedIndex {
    /// Index of the log entry that made the change.
    pub log_index: u64,
    /// Position among the changes of that log entry.
    pub item: u32,
}

/// One change of the replicated state.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// Its position in the feed.
    pub at: FeedIndex,
    /// What changed.
    pub kind: ChangeKind,
}

/// What changed. The new value must be read from the state.
#[derive(Clone, Debug, PartialEq)]
pub enum ChangeKind {
    /// Entry created or updated.
    EntrySet {
        /// Its id.
        id: String,
        /// The entry before an update: agents that were authorized for it may no longer be.
        before: Option<Arc<Entry>>,
    },
    /// Entry deleted, with its last values.
    EntryRemoved(Arc<Entry>),
    /// Agent attested, renewed, activated or banned, or its version recorded.
    AgentSet(String),
    /// Agent evicted.
    AgentRemoved(String),
    /// An authority or its status changed.
    AuthoritySet(String),
    /// An authority was forgotten.
    AuthorityRemoved(String),
    /// Trust bundle changed.
    BundleChanged,
    /// The issuance mode changed.
    IssuanceModeSet,
    /// The authority scope changed.
    AuthorityScopeSet,
    /// A key intent opened or closed.
    IntentChanged(String),
    /// A member joined or changed.
    MemberSet(u64),
    /// A member was removed.
    MemberRemoved(u64),
    /// A CA certificate with this serial was signed for a downstream server.
    DownstreamCaSet(String),
    /// The bundle of another trust domain was created or changed.
    FederatedBundleSet(String),
    /// The bundle of another trust domain was deleted.
    FederatedBundleRemoved(String),
    /// A federation relationship was created or changed.
    RelationshipSet(String),
    /// A federation relationship was deleted.
    RelationshipRemoved(String),
    /// A login on the token with this serial was opened or closed.
    TokenLoginChanged(String),
    /// Identities of a swarm were revoked, or a revocation was withdrawn.
    RevocationAdded,
    /// A swarm was deleted.
    SwarmRemoved,
    /// A department or the estate changed.
    DepartmentsChanged,
    /// A lock or a rekey began, advanced or ended.
    LocksChanged,
    /// A snapshot replaced the state: everything must be read again.
    StateReplaced,
}
