//! The change feed, which caches and watch streams follow.

use std::sync::Arc;

use tokio::sync::broadcast;

use crate::model::Entry;

/// Changes by which a slow reader may lag behind before it must read the whole state again.
const LAG_MAX: usize = 8192;

/// The sending end. Each reader is woken for each change that it receives, so readers that need no
/// entries or agents have a channel without them.
pub(crate) struct Feed {
    pub(crate) all: broadcast::Sender<Change>,
    pub(crate) of_cluster: broadcast::Sender<Change>,
}

impl Feed {
    pub(crate) fn new() -> Self {
        Self {
            all: broadcast::Sender::new(LAG_MAX),
            of_cluster: broadcast::Sender::new(LAG_MAX),
        }
    }

    pub(crate) fn send(&self, change: Change) {
        let is_of_entry_or_agent = matches!(
            change.kind,
            ChangeKind::EntrySet { .. }
                | ChangeKind::EntryRemoved(_)
                | ChangeKind::AgentSet(_)
                | ChangeKind::AgentRemoved(_)
        );
        // There may be no reader.
        if !is_of_entry_or_agent {
            let _ = self.of_cluster.send(change.clone());
        }
        let _ = self.all.send(change);
    }
}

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
    /// A rotation began, changed or ended, or something was learned about a removed server.
    RotationChanged,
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
    /// A swarm was created.
    SwarmCreated,
    /// A department changed.
    DepartmentsChanged,
    /// The estate changed.
    EstateChanged,
    /// A lock or a rekey began, advanced or ended.
    LocksChanged,
    /// The SPIFFE ID with this path gained or lost the role `administrator`.
    AdministratorChanged(String),
    /// A snapshot replaced the state: everything must be read again.
    StateReplaced,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_change_of_an_agent_skips_readers_of_the_cluster() {
        let feed = Feed::new();
        let (mut all, mut of_cluster) = (feed.all.subscribe(), feed.of_cluster.subscribe());
        let kinds = [ChangeKind::AgentSet("a".into()), ChangeKind::LocksChanged];
        for (item, kind) in (0..).zip(kinds.clone()) {
            let at = FeedIndex { log_index: 1, item };
            feed.send(Change { at, kind });
        }
        let received = |reader: &mut broadcast::Receiver<Change>| {
            std::iter::from_fn(|| Some(reader.try_recv().ok()?.kind)).collect::<Vec<_>>()
        };
        assert_eq!(received(&mut all), kinds);
        assert_eq!(received(&mut of_cluster), kinds[1..]);
    }
}
