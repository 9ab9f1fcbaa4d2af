//! The agents that watch this node, and which of them a change affects.
//!
//! One task reads the change feed. For each changed entry it walks up the chain of parents to the
//! agents that are authorized for the entry, and wakes their streams only. Changes that arrive
//! together are processed together.
//!
//! Some changes go to all agents, such as the IDs that verifiers must refuse. The agents that have
//! entries of such an ID receive it first.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::peer::v1::{ReachRequest, ReachResponse};
use chancery_identity::locks::RefusedIds;
use chancery_inspect::{Contacts, OpenContact};
use chancery_raft_store::directory::EntryOwners;
use chancery_raft_store::model::Entry;
use chancery_raft_store::{Change, ChangeKind, Directory};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{Notify, watch};

use chancery_base::{environment, lock};
use chancery_cluster::state_handle::StateHandle;

use super::AdminPaths;
use super::agent_state::is_below_upstream;
use super::wakeups::{Priority, Wakeup, Wakeups};

/// Streams per agent. An agent needs one; if it opens more than this, the oldest is closed.
const STREAMS_MAX: usize = 3;
/// Streams per agent, including those that are being closed but that the agent has not read to the
/// end.
const STREAMS_HELD_MAX: usize = 8;
/// Changes that are processed together.
const CHANGES_MAX: usize = 4096;
/// If no quorum has confirmed this node's state for this long, it may miss changes, and closes all
/// streams so that agents watch another node.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(3);
/// How often the age of the state is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How far an agent has followed the log.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// All changes up to this log index that affect the agent have been sent.
    evaluated: u64,
    /// Index of the last update.
    sent: u64,
    /// Index of the last update that the agent confirmed.
    acknowledged: u64,
}

/// An open stream of an agent.
pub(super) struct Watcher {
    agent_path: String,
    /// Wakes the stream after a change that may affect the agent.
    pub(super) changed: Arc<Wakeup>,
    /// Asks the stream to end.
    pub(super) close: Notify,
    progress: watch::Sender<Progress>,
}

impl Watcher {
    /// All changes up to `index` have been evaluated; `sent` is whether there was an update.
    pub(super) fn record_evaluated(&self, index: u64, sent: bool) {
        self.progress.send_modify(|progress| {
            progress.evaluated = index;
            if sent {
                progress.sent = index;
            }
        });
    }

    /// The agent confirmed the update with this index.
    pub(super) fn record_acknowledged(&self, index: u64) {
        self.progress.send_modify(|progress| {
            // An agent cannot confirm more than it was sent.
            progress.acknowledged = index.min(progress.sent);
        });
    }
}

/// By agent path; the oldest stream of an agent first.
type Streams = HashMap<String, Vec<Arc<Watcher>>>;

/// The agents that watch this node. Cheap to clone.
#[derive(Clone)]
pub struct Watches {
    state: StateHandle,
    streams: Arc<Mutex<Streams>>,
    wakeups: Wakeups,
    contacts: Contacts,
    admin_paths: Arc<Mutex<AdminPaths>>,
}

impl Watches {
    /// Follows the change feed on the current runtime.
    pub fn start(state: StateHandle, contacts: Contacts, admin_paths: AdminPaths) -> Self {
        let watches = Self {
            state,
            streams: Arc::default(),
            wakeups: Wakeups::default(),
            contacts,
            admin_paths: Arc::new(Mutex::new(admin_paths)),
        };
        let wakeups = watches.wakeups.clone();
        tokio::spawn(async move { wakeups.run().await });
        tokio::spawn(watches.clone().run());
        watches
    }

    /// Sends the effect of reloaded `admin_ids` to the agents.
    pub fn set_admin_paths(&self, paths: &AdminPaths) {
        let before = std::mem::replace(&mut *lock(&self.admin_paths), paths.clone());
        self.wake(&FeedChanges {
            for_all: before != *paths,
            ..FeedChanges::default()
        });
    }

    pub(crate) fn admin_paths(&self) -> AdminPaths {
        lock(&self.admin_paths).clone()
    }

    pub(crate) fn contacts(&self) -> &Contacts {
        &self.contacts
    }

    fn streams(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn close_all(&self) {
        for watcher in self.streams().values().flatten() {
            watcher.close.notify_one();
        }
    }

    /// Registers a stream of this agent until the result is dropped; `None` if the agent has too
    /// many streams that it does not read.
    pub(super) fn open(&self, agent_path: &str) -> Option<OpenStream> {
        let watcher = Arc::new(Watcher {
            agent_path: agent_path.to_owned(),
            changed: Arc::default(),
            close: Notify::new(),
            progress: watch::Sender::new(Progress::default()),
        });
        let mut streams = self.streams();
        let own = streams.entry(agent_path.to_owned()).or_default();
        if own.len() >= STREAMS_HELD_MAX {
            return None;
        }
        if let Some(surplus) = own.len().checked_sub(STREAMS_MAX - 1) {
            let oldest = own.iter().take(surplus);
            oldest.for_each(|watcher| watcher.close.notify_one());
        }
        own.push(Arc::clone(&watcher));
        drop(streams);
        Some(OpenStream {
            watches: self.clone(),
            watcher,
            contact: self.contacts.open(agent_path),
        })
    }

    async fn run(self) {
        let mut refused = Arc::clone(self.state.local().locks().refused_ids());
        let mut stolen = self.state.local().stolen_addresses();
        let mut feed = self.state.registry().subscribe();
        let mut checks = environment::ticks(&**self.state.consensus().clock(), CHECK_INTERVAL);
        loop {
            let mut changes = FeedChanges::default();
            tokio::select! {
                change = feed.recv() => match change {
                    Ok(change) => changes.add(change),
                    Err(RecvError::Lagged(_)) => changes.for_all = true,
                    Err(RecvError::Closed) => return,
                },
                _ = checks.tick() => {
                    if self.state.age().is_none_or(|age| age > UNCONFIRMED_MAX) {
                        self.close_all();
                    }
                    continue;
                }
            }
            for _ in 0..CHANGES_MAX {
                match feed.try_recv() {
                    Ok(change) => changes.add(change),
                    Err(TryRecvError::Lagged(_)) => changes.for_all = true,
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
            // Below an upstream CA, the trust bundle does not change with the cluster's own CAs.
            changes.for_all |= changes.has_authorities && is_below_upstream(&self.state.local());
            // The lock of a server that has already left changes no member.
            if changes.has_authorities || changes.for_all {
                let before = std::mem::replace(&mut stolen, self.state.local().stolen_addresses());
                changes.for_all |= before != stolen;
            }
            if changes.has_locks {
                changes.add_refused_ids(&self.state.local(), &mut refused);
            }
            if changes.is_any() {
                self.wake(&changes);
            }
        }
    }

    /// Wakes the streams of the agents that these changes affect.
    fn wake(&self, changes: &FeedChanges) {
        let directory = self.state.local();
        let owners = changes.entry_owners(&directory).agents(&directory);
        let streams = self.streams();
        // The stream of a locked host must end at once.
        let changed = changes.agents.iter().filter_map(|path| streams.get(path));
        changed
            .flatten()
            .for_each(|watcher| watcher.changed.notify.notify_one());
        let own = owners.iter().filter_map(|agent| streams.get(&agent.path));
        let own = Vec::from_iter(own.flatten().map(|watcher| &watcher.changed));
        drop(directory);
        self.wakeups.wake(&own, Priority::Own);
        if changes.for_all {
            let all = Vec::from_iter(streams.values().flatten().map(|watcher| &watcher.changed));
            self.wakeups.wake(&all, Priority::Fleet);
        }
    }

    /// Waits, at most for `limit`, until the agents that watch this node and are authorized for one
    /// of the request's entries have confirmed all changes up to its log index.
    pub(super) async fn wait_for_entries(
        &self,
        request: &ReachRequest,
        limit: Duration,
    ) -> ReachResponse {
        let (index, ids) = (request.feed_index, &request.entry_ids);
        let deadline = tokio::time::Instant::now() + limit;
        let applied = self.state.registry().wait_applied(index);
        if tokio::time::timeout_at(deadline, applied).await.is_err() {
            return ReachResponse::default();
        }
        let progress: Vec<_> = {
            let directory = self.state.local();
            let entries = ids.iter().filter_map(|id| directory.entry(id));
            let paths = request.spiffe_paths.iter();
            let named = paths.flat_map(|path| directory.entries_named(path));
            let owners = EntryOwners::of(&directory, entries.chain(named).cloned());
            let streams = self.streams();
            let affected = owners.agents(&directory).into_iter();
            // An agent reads its newest stream.
            let last =
                Vec::from_iter(affected.filter_map(|agent| streams.get(&agent.path)?.last()));
            // `index` may be later than the last change for an agent; its stream has to
            // evaluate the state again to reach it.
            let wakeups = Vec::from_iter(last.iter().map(|watcher| &watcher.changed));
            self.wakeups.wake(&wakeups, Priority::Own);
            let progress = |watcher: &Arc<Watcher>| {
                let agent = directory.agent(&watcher.agent_path);
                (
                    agent.map_or(0, |a| a.sequence),
                    watcher.progress.subscribe(),
                )
            };
            last.into_iter().map(progress).collect()
        };
        let watching = u32::try_from(progress.len()).unwrap_or(u32::MAX);
        let each = progress
            .into_iter()
            .map(|(agent, mut progress)| async move {
                let has = |p: &Progress| p.evaluated >= index && p.acknowledged >= p.sent;
                let acknowledged = tokio::time::timeout_at(deadline, progress.wait_for(has)).await;
                matches!(acknowledged, Ok(Ok(_))).then_some(agent)
            });
        let have = futures::future::join_all(each).await;
        let agents: Vec<_> = have.into_iter().flatten().collect();
        ReachResponse {
            watching,
            have: u32::try_from(agents.len()).unwrap_or(u32::MAX),
            agents,
        }
    }
}

/// Removes its stream from [`Watches`] when it is dropped.
pub(super) struct OpenStream {
    watches: Watches,
    pub(super) watcher: Arc<Watcher>,
    pub(super) contact: OpenContact,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut streams = self.watches.streams();
        let path = &self.watcher.agent_path;
        if let Some(own) = streams.get_mut(path) {
            own.retain(|watcher| !Arc::ptr_eq(watcher, &self.watcher));
            if own.is_empty() {
                streams.remove(path);
            }
        }
    }
}

/// Changes that may affect agents.
#[derive(Default)]
struct FeedChanges {
    /// All agents are affected.
    for_all: bool,
    /// The cluster's authorities have changed, or which of them count as stolen.
    has_authorities: bool,
    /// Locks or rekeys have changed. Their effects on agents and entries are changes of their own.
    has_locks: bool,
    /// Paths of changed agents.
    agents: BTreeSet<String>,
    /// IDs of created and updated entries.
    set: BTreeSet<String>,
    /// Previous versions of updated and deleted entries.
    before: Vec<Arc<Entry>>,
    /// Paths that gained or lost the role `administrator`.
    administrators: BTreeSet<String>,
    /// Paths of the SPIFFE IDs that were locked, unlocked or rekeyed.
    refused: BTreeSet<String>,
}

impl FeedChanges {
    fn add(&mut self, change: Change) {
        match change.kind {
            ChangeKind::EntrySet { id, before } => {
                self.set.insert(id);
                self.before.extend(before);
            }
            ChangeKind::EntryRemoved(entry) => self.before.push(entry),
            ChangeKind::AgentSet(path) | ChangeKind::AgentRemoved(path) => {
                self.agents.insert(path);
            }
            ChangeKind::AdministratorChanged(path) => {
                self.administrators.insert(path);
            }
            ChangeKind::LocksChanged => self.has_locks = true,
            ChangeKind::BundleChanged
            | ChangeKind::EstateChanged
            | ChangeKind::SwarmCreated
            | ChangeKind::FederatedBundleSet(_)
            | ChangeKind::FederatedBundleRemoved(_)
            | ChangeKind::MemberSet(_)
            | ChangeKind::MemberRemoved(_)
            | ChangeKind::StateReplaced => self.for_all = true,
            ChangeKind::AuthoritySet(_)
            | ChangeKind::AuthorityRemoved(_)
            | ChangeKind::RotationChanged => self.has_authorities = true,
            ChangeKind::IssuanceModeSet
            | ChangeKind::AuthorityScopeSet
            | ChangeKind::DepartmentsChanged
            | ChangeKind::IntentChanged(_)
            | ChangeKind::DownstreamCaSet(_)
            | ChangeKind::RelationshipSet(_)
            | ChangeKind::RelationshipRemoved(_)
            | ChangeKind::TokenLoginChanged(_)
            | ChangeKind::SwarmRemoved
            | ChangeKind::RevocationAdded => {}
        }
    }

    /// Adds the changes of the refused IDs since `known`, and updates that.
    fn add_refused_ids(&mut self, directory: &Directory, known: &mut Arc<RefusedIds>) {
        let now = directory.locks().refused_ids();
        // Equal content is not enough: a stream may have sent a lock that has ended since.
        if Arc::ptr_eq(now, known) {
            return;
        }
        self.for_all = true;
        let root = directory.spiffe_id("");
        let paths = now
            .changes_since(known)
            .filter_map(|(id, _)| id.strip_prefix(&root));
        self.refused.extend(paths.map(str::to_owned));
        *known = Arc::clone(now);
    }

    fn is_any(&self) -> bool {
        self.for_all
            || !self.agents.is_empty()
            || !self.set.is_empty()
            || !self.before.is_empty()
            || !self.administrators.is_empty()
    }

    /// The agents that are or were authorized for the changed entries, or for an ID whose rights or locks changed.
    fn entry_owners(&self, directory: &Directory) -> EntryOwners {
        let changed = self
            .set
            .iter()
            .filter_map(|id| directory.entry(id))
            .chain(&self.before);
        let with_rights: BTreeSet<_> = changed
            .clone()
            .filter(|entry| entry.admin || entry.downstream)
            .map(|entry| entry.spiffe_path.as_str())
            .chain(self.administrators.iter().map(String::as_str))
            .chain(self.refused.iter().map(String::as_str))
            .collect();
        let same_id = with_rights
            .into_iter()
            .flat_map(|path| directory.entries_named(path));
        EntryOwners::of(directory, changed.chain(same_id).cloned())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::FeedIndex;
    use chancery_raft_store::model::{Agent, Lock, LockKind};
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::*;

    #[test]
    fn add_refused_ids_wakes_all_only_for_a_changed_list_and_the_holders_first() {
        let mut directory = Directory::default();
        for (sequence, name) in [(1, "web"), (2, "db")] {
            let agent = Agent {
                path: format!("/host/{name}"),
                sequence,
                ..Agent::default()
            };
            let entry = Entry {
                id: name.into(),
                sequence,
                parent_path: agent.path.as_str().into(),
                spiffe_path: format!("/{name}").into(),
                ..Entry::default()
            };
            for (key, row) in [
                (
                    Table::Agents.key(agent.path.as_bytes()),
                    agent.encode_to_vec(),
                ),
                (Table::Entries.key(name.as_bytes()), entry.encode_to_vec()),
            ] {
                directory.absorb_row(&key, Some(&row)).unwrap();
            }
        }
        let lock = |kind: LockKind, target, reason: &str| Lock {
            kind: kind.into(),
            target,
            reason: reason.into(),
            ..Lock::default()
        };
        let web = |reason| lock(LockKind::Id, directory.spiffe_id("/web"), reason);
        let (web, web_again) = (web("stolen"), web("still stolen"));
        let person = lock(LockKind::Person, "user:corp:bob".into(), "left");
        let mut known = Arc::clone(directory.locks().refused_ids());
        // Returns whether all streams wake, and which wake first.
        let mut wakes = |writes: &[(&Lock, bool)]| {
            for (lock, is_stored) in writes {
                let row = is_stored.then(|| lock.encode_to_vec());
                let key = Table::Locks.key(&lock.row_key());
                directory.absorb_row(&key, row.as_deref()).unwrap();
            }
            let mut changes = FeedChanges::default();
            changes.add_refused_ids(&directory, &mut known);
            let first = changes.entry_owners(&directory).agents(&directory);
            let first = Vec::from_iter(first.iter().map(|agent| agent.sequence));
            (changes.is_any(), first)
        };
        assert_eq!(wakes(&[(&person, true)]), (false, vec![]));
        assert_eq!(wakes(&[(&web, true)]), (true, vec![1]));
        assert_eq!(wakes(&[(&web_again, true)]), (false, vec![]));
        assert_eq!(wakes(&[(&web, false)]), (true, vec![1]));
        assert_eq!(wakes(&[(&web, true), (&web, false)]), (true, vec![]));
    }

    #[test]
    fn add_change_of_a_department_wakes_no_stream_unless_the_estate_changes() {
        let wakes = |kind| {
            let at = FeedIndex {
                log_index: 1,
                item: 0,
            };
            let mut changes = FeedChanges::default();
            changes.add(Change { at, kind });
            changes.is_any()
        };
        assert!(!wakes(ChangeKind::DepartmentsChanged));
        assert!(wakes(ChangeKind::EstateChanged));
    }
}
