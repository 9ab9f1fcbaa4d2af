//! The tables, and the small interface by which `apply` reads and writes them.
//!
//! The key of a row is one byte for its [`Table`], followed by the record's own key. [`Txn`] keeps
//! the writes of a command on top of the existing rows. So a command sees its own writes, and a
//! refused one leaves nothing behind.

mod department;
mod federation;
mod host;
mod ledger;
mod lock;
mod login;
mod memory;
mod nested;
mod revocation;
mod rotation;
mod set;
mod stored;
mod swarm;
mod written_entries;

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use prost::Message;

pub(crate) use self::department::ESTATE_KEY;
pub use self::department::{Guard, Guarded};
pub(crate) use self::ledger::{holder_key, holder_prefix};
pub(crate) use self::nested::child_key;
pub(crate) use self::revocation::revocation_key;
pub(crate) use self::rotation::ROTATIONS_KEY;
pub(crate) use self::stored::StoredState;
pub(crate) use self::swarm::used_proof_key;
use crate::feed::{Change, ChangeKind, FeedIndex};
use crate::model::{
    Agent, Authority, Cluster, ClusterTime, Department, DownstreamCa, Entry, JoinToken, KeyIntent,
    Member, NodeToken, Selector, SettledTime,
};
use crate::store::{Row, StoreError};

/// The kinds of rows. Their numbers are on disk and in snapshots: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Table {
    /// Single rows by name; see [`meta`].
    Meta = 1,
    /// [`Entry`] by id.
    Entries = 2,
    /// Entry id by insertion sequence.
    EntrySequence = 3,
    /// No value; by digest of (SPIFFE ID, parent, selector set) and entry id.
    EntrySimilar = 4,
    /// No value; by parent path, a zero byte, and entry id.
    EntryParent = 5,
    /// [`Agent`] by path.
    Agents = 6,
    /// Agent path by insertion sequence.
    AgentSequence = 7,
    /// [`JoinToken`] by SHA-256 of the token.
    JoinTokens = 8,
    /// [`Authority`] by kind and id.
    Authorities = 9,
    /// [`KeyIntent`] by slot.
    Intents = 10,
    /// [`Member`] by node id.
    Members = 11,
    /// [`RequestMemory`](crate::model::RequestMemory) by request id.
    Requests = 12,
    /// Request id by log index at which it was applied.
    RequestOrder = 13,
    /// Highest forgotten request of a node, by node id.
    RequestFloor = 14,
    /// Creation second, by id, of entries deleted within that second.
    DeletedEntries = 15,
    /// [`crate::model::FederatedBundle`] by trust domain.
    FederatedBundles = 16,
    /// [`crate::model::FederationRelationship`] by trust domain.
    Relationships = 17,
    /// [`crate::model::BundleAuthority`] by kind, id and insertion sequence.
    BundleAuthorities = 18,
    /// No value; by trust domain that an entry federates with, a zero byte, and entry id.
    EntryFederation = 19,
    /// [`DownstreamCa`] by its expiry (8 bytes big-endian), authority, a zero byte, and serial.
    DownstreamCas = 20,
    /// [`NodeToken`] by SHA-256 of the token's secret.
    NodeTokens = 21,
    /// SHA-256 of the peer key of removed members, by node id.
    RemovedMembers = 22,
    /// [`crate::model::TokenLogin`] by serial of the token.
    TokenLogins = 23,
    /// [`crate::model::Holder`] by authority, path, node id and start number.
    Holders = 30,
    /// [`crate::model::Child`] by path, a zero byte, and cluster id.
    Children = 31,
    /// [`crate::model::Swarm`] by name.
    Swarms = 32,
    /// [`crate::model::SwarmQuota`] by name of the swarm.
    SwarmQuotas = 33,
    /// [`crate::model::Revocation`] by its end and its insertion sequence, 8 bytes big-endian each.
    Revocations = 34,
    /// Key in [`Table::Revocations`] by path.
    RevocationPath = 35,
    /// No value; by minter, a zero byte, and key in [`Table::Revocations`].
    RevocationMinter = 36,
    /// No value; by expiry (8 bytes big-endian) and digest of a proof token.
    UsedProofs = 37,
    /// [`Department`] by name.
    Departments = 38,
    /// [`crate::model::Binding`] by subject, department and role.
    Bindings = 39,
    /// [`crate::model::SignIn`] by expiry (8 bytes big-endian) and digest of its token.
    SignIns = 40,
    /// [`crate::model::ChildHealth`] by its key in [`Table::Children`].
    ChildHealth = 41,
    /// One row: [`crate::model::Estate`].
    Estate = 42,
    /// [`crate::model::Set`] by name.
    Sets = 43,
    /// Name of an object's set, by the key of the object's row with the byte of its table.
    SetMembers = 44,
    /// Digest of the secret → [`crate::model::Invitation`].
    Invitations = 45,
    /// [`crate::model::Lock`] by kind, target and owner.
    Locks = 46,
    /// [`crate::model::ClosedOrigin`] by origin, cause and agent.
    ClosedOrigins = 47,
    /// One row: the last rotation, and the removed servers.
    Rotations = 48,
    /// [`crate::model::HostGroup`] by path.
    HostGroups = 49,
    /// [`crate::model::FormerEntry`] by parent path, a zero byte, and the entry's sequence and revision.
    FormerEntries = 50,
    /// [`crate::model::RetiredCluster`] by cluster id.
    RetiredClusters = 51,
    /// No value; for entries with claims, by SPIFFE path, a zero byte, and entry id.
    EntryClaims = 52,
}

/// Names of the single rows of [`Table::Meta`].
pub mod meta {
    /// [`crate::model::Cluster`].
    pub const CLUSTER: &[u8] = b"cluster";
    /// Log id of the last applied log entry.
    pub const APPLIED: &[u8] = b"applied";
    /// Membership, with the log id at which it was proposed.
    pub const MEMBERSHIP: &[u8] = b"membership";
    /// Rolling digest of the state.
    pub const DIGEST: &[u8] = b"digest";
    /// Lowest log index for which requests are remembered, 8 bytes big-endian.
    pub const REQUESTS_FROM: &[u8] = b"requests-from";
}

impl Table {
    /// Key of a row.
    pub fn key(self, key: &[u8]) -> Vec<u8> {
        let mut row = Vec::with_capacity(1 + key.len());
        row.push(self as u8);
        row.extend_from_slice(key);
        row
    }

    /// Table and record key of a row key; `None` if this version does not know the table.
    pub fn of(row_key: &[u8]) -> Option<(Self, &[u8])> {
        const ALL: [Table; 46] = [
            Table::Meta,
            Table::Entries,
            Table::EntrySequence,
            Table::EntrySimilar,
            Table::EntryParent,
            Table::Agents,
            Table::AgentSequence,
            Table::JoinTokens,
            Table::Authorities,
            Table::Intents,
            Table::Members,
            Table::Requests,
            Table::RequestOrder,
            Table::RequestFloor,
            Table::DeletedEntries,
            Table::FederatedBundles,
            Table::Relationships,
            Table::BundleAuthorities,
            Table::EntryFederation,
            Table::DownstreamCas,
            Table::NodeTokens,
            Table::RemovedMembers,
            Table::TokenLogins,
            Table::Holders,
            Table::Children,
            Table::Swarms,
            Table::SwarmQuotas,
            Table::Revocations,
            Table::RevocationPath,
            Table::RevocationMinter,
            Table::UsedProofs,
            Table::Departments,
            Table::Bindings,
            Table::SignIns,
            Table::ChildHealth,
            Table::Estate,
            Table::Sets,
            Table::SetMembers,
            Table::Invitations,
            Table::Locks,
            Table::ClosedOrigins,
            Table::Rotations,
            Table::HostGroups,
            Table::FormerEntries,
            Table::RetiredClusters,
            Table::EntryClaims,
        ];
        let (tag, key) = row_key.split_first()?;
        ALL.into_iter().find(|t| *t as u8 == *tag).map(|t| (t, key))
    }
}

/// Reads rows of the state.
pub trait View {
    /// Value of a row.
    fn row(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Rows whose key begins with `prefix`, in order, at most `limit`.
    fn rows(&self, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError>;

    /// Whether the rows certainly do not exist, without reading them. Most new entries are like no
    /// existing one, and a search that finds nothing is the slowest.
    fn is_absent(&self, _rows: Lookup<'_>) -> bool {
        false
    }

    /// Number of entries, agents or join tokens of a department or of the whole cluster, if it is known
    /// without reading them.
    fn count(&self, _table: Table, _of: Option<&Department>) -> Option<usize> {
        None
    }

    /// The entries with this SPIFFE path, if they are known without reading all entries.
    fn entries_named(&self, _path: &str) -> Option<Vec<std::sync::Arc<Entry>>> {
        None
    }

    /// The paths of the agents that have all these selectors, if they are known without decoding all agents.
    fn agents_with(
        &self,
        _selectors: &[crate::model::Selector],
    ) -> Option<std::collections::BTreeSet<String>> {
        None
    }

    /// The guarded entries of a department, if they are known without reading all entries.
    fn guarded(&self, _department: &Department) -> Option<Guarded> {
        None
    }
}

/// Rows that a command looks up.
#[derive(Clone, Copy, Debug)]
pub enum Lookup<'a> {
    /// The row with this key.
    Row(Table, &'a [u8]),
    /// Any row.
    Any(Table),
    /// The index row of an entry with the same SPIFFE ID, parent and selector set.
    Similar(&'a Entry),
    /// The index row of an entry with claims and this SPIFFE path.
    Claims(&'a str),
    /// An entry with this SPIFFE path that [names hosts](Entry::names_hosts).
    HostNames(&'a str),
    /// An entry whose SPIFFE path is this path or below it.
    EntryWithin(&'a str),
    /// A swarm whose prefix is this path or above it.
    SwarmCovering(&'a str),
}

/// The key of an entry in [`Table::EntryClaims`], if it has claims.
fn claims_key(entry: &Entry) -> Option<Vec<u8>> {
    (!entry.svid_values.claims.is_empty()).then(|| parent_key(&entry.spiffe_path, Some(&entry.id)))
}

/// Written rows; `None` removes a row.
pub type Writes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The first key after all keys that begin with `prefix`, if there is one.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.last_mut() {
        if *last < u8::MAX {
            *last += 1;
            return Some(end);
        }
        end.pop();
    }
    None
}

/// One running command: the stored state, the writes of earlier commands of the batch, and its own
/// writes on top.
pub struct Txn<'a> {
    base: &'a dyn View,
    batch: &'a Writes,
    own: Writes,
    /// The cluster's record, once it was read: a command reads it several times.
    cluster: OnceCell<Option<Cluster>>,
    /// The cluster's record has changed. Its row is written once, at the end.
    cluster_changed: bool,
    first_deleted: memory::FirstDeleted,
    written_entries: RefCell<written_entries::WrittenEntries>,
    changes: Vec<Change>,
    log_index: u64,
    time: ClusterTime,
    /// The member on whose admin socket the command was given; otherwise 0.
    pub(crate) admin_socket_of: u64,
    /// The creator of the invitations and tokens of this command; `None` before this version's feature level.
    pub(crate) creator: Option<Box<crate::model::Creator>>,
}

impl<'a> Txn<'a> {
    /// Starts a command of the log entry `log_index`, at cluster time `clock_ms`.
    pub fn new(base: &'a dyn View, batch: &'a Writes, log_index: u64, clock_ms: i64) -> Self {
        Self {
            base,
            batch,
            own: Writes::new(),
            cluster: OnceCell::new(),
            cluster_changed: false,
            admin_socket_of: 0,
            creator: None,
            first_deleted: memory::FirstDeleted::default(),
            written_entries: RefCell::default(),
            changes: Vec::new(),
            log_index,
            time: ClusterTime::steady(clock_ms),
        }
    }

    /// Sets another cluster time.
    pub fn at(self, time: ClusterTime) -> Self {
        Self { time, ..self }
    }

    /// The time of this command.
    pub fn time(&self) -> ClusterTime {
        self.time
    }

    /// The time by which expired records are removed.
    pub fn settled(&self) -> SettledTime {
        self.time.settled()
    }

    /// Cluster clock in Unix seconds.
    pub fn now(&self) -> i64 {
        self.time.unix_seconds()
    }

    /// Cluster clock in Unix milliseconds.
    pub fn now_ms(&self) -> i64 {
        self.time.unix_ms()
    }

    /// Index of the log entry that is applied.
    pub fn log_index(&self) -> u64 {
        self.log_index
    }

    /// Discards all writes so far.
    pub fn roll_back(&mut self) {
        self.own.clear();
        self.first_deleted = memory::FirstDeleted::default();
        self.written_entries.take();
        if std::mem::take(&mut self.cluster_changed) {
            self.cluster.take();
        }
        self.changes.clear();
    }

    /// Returns the writes and changes of this command.
    pub fn finish(mut self) -> (Writes, Vec<Change>) {
        if self.cluster_changed {
            let cluster = self.cluster.take().flatten().unwrap_or_default();
            self.put(Table::Meta, meta::CLUSTER, &cluster);
        }
        (self.own, self.changes)
    }

    /// Adds a change to the feed.
    pub fn changed(&mut self, kind: ChangeKind) {
        let item = u32::try_from(self.changes.len()).unwrap_or(u32::MAX);
        self.changes.push(Change {
            at: FeedIndex {
                log_index: self.log_index,
                item,
            },
            kind,
        });
    }

    /// The changes of this command after the first `count`.
    pub(crate) fn changes_after(&self, count: usize) -> &[Change] {
        self.changes.get(count..).unwrap_or_default()
    }

    fn get_bytes(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let row = table.key(key);
        match self.own.get(&row).or_else(|| self.batch.get(&row)) {
            Some(written) => Ok(written.clone()),
            None if self.base.is_absent(Lookup::Row(table, key)) => Ok(None),
            None => self.base.row(&row),
        }
    }

    fn get<M: Message + Default>(&self, table: Table, key: &[u8]) -> Result<Option<M>, StoreError> {
        self.get_bytes(table, key)?
            .map(|bytes| decode(table, &bytes))
            .transpose()
    }

    fn put<M: Message>(&mut self, table: Table, key: &[u8], record: &M) {
        self.own
            .insert(table.key(key), Some(record.encode_to_vec()));
    }

    fn put_bytes(&mut self, table: Table, key: &[u8], value: Vec<u8>) {
        self.own.insert(table.key(key), Some(value));
    }

    fn remove(&mut self, table: Table, key: &[u8]) {
        self.own.insert(table.key(key), None);
    }

    /// Keys (without the table's byte) in a table that begin with `prefix`.
    fn keys(&self, table: Table, prefix: &[u8], limit: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        Ok(self
            .pairs(table, prefix, limit)?
            .into_iter()
            .map(|(key, _)| key)
            .collect())
    }

    fn pairs(&self, table: Table, prefix: &[u8], limit: usize) -> Result<Vec<Row>, StoreError> {
        self.pairs_unless(
            self.base.is_absent(Lookup::Any(table)),
            table,
            prefix,
            limit,
        )
    }

    /// The same. With `base_lacks_them`, only newer writes are searched.
    fn pairs_unless(
        &self,
        base_lacks_them: bool,
        table: Table,
        prefix: &[u8],
        limit: usize,
    ) -> Result<Vec<Row>, StoreError> {
        let prefix = table.key(prefix);
        // Removed rows on top can hide as many stored rows.
        let overlaid = |w: &Writes| {
            w.range::<[u8], _>((Included(prefix.as_slice()), Unbounded))
                .take_while(|(k, _)| k.starts_with(&prefix))
                .map(|(k, v)| (k.clone(), v.clone()))
                .collect::<Vec<_>>()
        };
        let (batch, own) = (overlaid(self.batch), overlaid(&self.own));
        let stored = if base_lacks_them {
            Vec::new()
        } else {
            let limit = limit + batch.len() + own.len();
            self.base.rows(&prefix, limit)?
        };
        let mut rows: Writes = stored.into_iter().map(|(k, v)| (k, Some(v))).collect();
        rows.extend(batch);
        rows.extend(own);
        Ok(rows
            .into_iter()
            .filter_map(|(k, v)| v.map(|v| (k[1..].to_vec(), v)))
            .take(limit)
            .collect())
    }
}

/// Typed access, one group for each record type.
impl Txn<'_> {
    /// State of the cluster as a whole; `None` before it is founded.
    pub fn cluster(&self) -> Result<Option<&Cluster>, StoreError> {
        if let Some(cluster) = self.cluster.get() {
            return Ok(cluster.as_ref());
        }
        let read = self.get(Table::Meta, meta::CLUSTER)?;
        Ok(self.cluster.get_or_init(|| read).as_ref())
    }

    /// See [`Cluster::is_founded`].
    pub(crate) fn is_founded(&self) -> Result<bool, StoreError> {
        Ok(self.cluster()?.is_some_and(Cluster::is_founded))
    }

    /// The revision of an entry after a command has changed it as a side effect. No revision repeats after a restore.
    pub(crate) fn next_revision(&self, entry: &Entry) -> Result<i64, StoreError> {
        let next = entry.revision_number.saturating_add(1);
        Ok(self
            .cluster()?
            .map_or(next, |cluster| next.max(cluster.revision_floor)))
    }

    /// Changes the cluster's record.
    pub fn change_cluster<T>(
        &mut self,
        change: impl FnOnce(&mut Cluster) -> T,
    ) -> Result<T, StoreError> {
        self.cluster()?;
        let mut cluster = self.cluster.take().flatten().unwrap_or_default();
        let changed = change(&mut cluster);
        self.cluster = OnceCell::from(Some(cluster));
        self.cluster_changed = true;
        Ok(changed)
    }

    /// Replaces the cluster's record.
    pub fn put_cluster(&mut self, cluster: &Cluster) {
        self.cluster = OnceCell::from(Some(cluster.clone()));
        self.cluster_changed = true;
    }

    /// Assigns the next insertion sequence.
    pub fn next_sequence(&mut self) -> Result<u64, StoreError> {
        self.change_cluster(|cluster| {
            cluster.last_sequence += 1;
            cluster.last_sequence
        })
    }

    /// Increases the sequence number of the cluster's trust bundle.
    pub fn bundle_changed(&mut self) -> Result<(), StoreError> {
        self.change_cluster(|cluster| cluster.bundle_sequence += 1)?;
        self.changed(ChangeKind::BundleChanged);
        Ok(())
    }

    /// Entry by id.
    pub fn entry(&self, id: &str) -> Result<Option<Entry>, StoreError> {
        self.get(Table::Entries, id.as_bytes())
    }

    /// Inserts an entry and its indexes.
    pub fn insert_entry(&mut self, entry: &Entry, similarity: &Similarity) {
        self.put_entry(entry, similarity);
        self.changed(ChangeKind::EntrySet {
            id: entry.id.to_string(),
            before: None,
        });
    }

    fn put_entry(&mut self, entry: &Entry, similarity: &Similarity) {
        self.put(Table::Entries, entry.id.as_bytes(), entry);
        self.put_bytes(
            Table::EntrySequence,
            &entry.sequence.to_be_bytes(),
            entry.id.as_bytes().to_vec(),
        );
        self.put_bytes(Table::EntrySimilar, &similarity.key(entry), Vec::new());
        self.put_bytes(
            Table::EntryParent,
            &parent_key(&entry.parent_path, Some(&entry.id)),
            Vec::new(),
        );
        self.index_federation(entry);
        if let Some(key) = claims_key(entry) {
            self.put_bytes(Table::EntryClaims, &key, Vec::new());
        }
    }

    /// Replaces an entry by one with the same id and sequence, and updates its indexes.
    pub fn replace_entry(&mut self, before: &Entry, entry: &Entry) {
        self.remove(Table::EntrySimilar, &Similarity::of(before).key(before));
        self.remove(
            Table::EntryParent,
            &parent_key(&before.parent_path, Some(&before.id)),
        );
        self.unindex_federation(before);
        if let Some(key) = claims_key(before) {
            self.remove(Table::EntryClaims, &key);
        }
        // Restores index rows that were just removed but are still right.
        self.put_entry(entry, &Similarity::of(entry));
        self.changed(ChangeKind::EntrySet {
            id: entry.id.to_string(),
            before: Some(Arc::new(before.clone())),
        });
    }

    /// Removes an entry and its indexes.
    pub fn remove_entry(&mut self, entry: &Entry) {
        self.remember_deleted(entry);
        self.remove(Table::Entries, entry.id.as_bytes());
        self.remove(Table::EntrySequence, &entry.sequence.to_be_bytes());
        self.remove(Table::EntrySimilar, &Similarity::of(entry).key(entry));
        self.remove(
            Table::EntryParent,
            &parent_key(&entry.parent_path, Some(&entry.id)),
        );
        self.unindex_federation(entry);
        if let Some(key) = claims_key(entry) {
            self.remove(Table::EntryClaims, &key);
        }
        self.changed(ChangeKind::EntryRemoved(Arc::new(entry.clone())));
    }

    /// An entry with the same SPIFFE ID, parent and selector set; the one with the lowest id if
    /// there are several.
    pub fn similar_entry(
        &self,
        entry: &Entry,
        similarity: &Similarity,
    ) -> Result<Option<Entry>, StoreError> {
        let prefix = similarity.0.as_ref();
        let none_before = self.base.is_absent(Lookup::Similar(entry));
        let rows = self.pairs_unless(none_before, Table::EntrySimilar, prefix, 1)?;
        let Some((key, _)) = rows.into_iter().next() else {
            return Ok(None);
        };
        let id = text(Table::EntrySimilar, &key[prefix.len()..])?;
        match self.entry(&id)? {
            Some(found) => Ok(Some(found)),
            None => Err(StoreError::corrupt(format!(
                "the similarity index has entry {id}, which does not exist"
            ))),
        }
    }

    /// Whether an entry with this SPIFFE path has claims. Every new entry needs the answer, so it reads no entry.
    pub(crate) fn has_claims(&self, path: &str) -> Result<bool, StoreError> {
        let none_before = self.base.is_absent(Lookup::Claims(path));
        let prefix = parent_key(path, None);
        let rows = self.pairs_unless(none_before, Table::EntryClaims, &prefix, 1)?;
        Ok(!rows.is_empty())
    }

    /// Entries whose parent has this path, at most `limit`.
    pub fn entries_of_parent(
        &self,
        parent_path: &str,
        limit: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let prefix = parent_key(parent_path, None);
        let mut entries = Vec::new();
        for key in self.keys(Table::EntryParent, &prefix, limit)? {
            let id = text(Table::EntryParent, &key[prefix.len()..])?;
            entries.extend(self.entry(&id)?);
        }
        Ok(entries)
    }

    /// Agent by path.
    pub fn agent(&self, path: &str) -> Result<Option<Agent>, StoreError> {
        self.get(Table::Agents, path.as_bytes())
    }

    /// An agent as it was before this command, which may have removed it.
    pub(crate) fn agent_before_command(&self, path: &str) -> Result<Option<Agent>, StoreError> {
        let (table, key) = (Table::Agents, path.as_bytes());
        let row = table.key(key);
        let bytes = match self.batch.get(&row) {
            Some(written) => written.clone(),
            None if self.base.is_absent(Lookup::Row(table, key)) => None,
            None => self.base.row(&row)?,
        };
        bytes.map(|bytes| decode(table, &bytes)).transpose()
    }

    /// Agent by insertion sequence.
    pub fn agent_by_sequence(&self, sequence: u64) -> Result<Option<Agent>, StoreError> {
        match self.get_bytes(Table::AgentSequence, &sequence.to_be_bytes())? {
            Some(path) => self.get(Table::Agents, &path),
            None => Ok(None),
        }
    }

    /// Inserts or replaces an agent.
    pub fn put_agent(&mut self, agent: &Agent) {
        self.put(Table::Agents, agent.path.as_bytes(), agent);
        self.put_bytes(
            Table::AgentSequence,
            &agent.sequence.to_be_bytes(),
            agent.path.clone().into_bytes(),
        );
        self.changed(ChangeKind::AgentSet(agent.path.clone()));
    }

    /// Removes an agent.
    pub fn remove_agent(&mut self, agent: &Agent) {
        self.remove(Table::Agents, agent.path.as_bytes());
        self.remove(Table::AgentSequence, &agent.sequence.to_be_bytes());
        self.changed(ChangeKind::AgentRemoved(agent.path.clone()));
    }

    /// Join token by digest.
    pub fn join_token(&self, sha256: &[u8]) -> Result<Option<JoinToken>, StoreError> {
        self.get(Table::JoinTokens, sha256)
    }

    /// Inserts a join token.
    pub fn put_join_token(&mut self, token: &JoinToken) {
        self.put(Table::JoinTokens, &token.sha256, token);
    }

    /// Removes a join token that an agent has used.
    pub(crate) fn use_join_token(&mut self, sha256: &[u8]) {
        self.remove(Table::JoinTokens, sha256);
    }

    /// Removes an unused join token, with the alias that would have named its host.
    pub fn remove_join_token(&mut self, sha256: &[u8]) -> Result<(), StoreError> {
        if let Some(claim) = self.join_token(sha256)?.and_then(|token| token.name)
            && let Some(alias) = self.entry(&claim.alias_id)?.filter(Entry::is_automatic)
        {
            self.remove_entry(&alias);
        }
        self.remove(Table::JoinTokens, sha256);
        Ok(())
    }

    /// Authority by kind and id.
    pub fn authority(&self, kind: i32, id: &str) -> Result<Option<Authority>, StoreError> {
        self.get(Table::Authorities, &authority_key(kind, id))
    }

    /// Every authority of a kind. There are only a few for each node.
    pub fn authorities(&self, kind: i32) -> Result<Vec<Authority>, StoreError> {
        self.pairs(Table::Authorities, &authority_key(kind, ""), usize::MAX / 4)?
            .into_iter()
            .map(|(_, bytes)| decode(Table::Authorities, &bytes))
            .collect()
    }

    /// Inserts or replaces an authority.
    pub fn put_authority(&mut self, authority: &Authority) {
        self.put(
            Table::Authorities,
            &authority_key(authority.kind, &authority.id),
            authority,
        );
        self.changed(ChangeKind::AuthoritySet(authority.id.clone()));
    }

    /// Removes an authority.
    pub fn remove_authority(&mut self, authority: &Authority) {
        self.remove(
            Table::Authorities,
            &authority_key(authority.kind, &authority.id),
        );
        self.changed(ChangeKind::AuthorityRemoved(authority.id.clone()));
    }

    /// Whether this CA certificate is recorded.
    pub fn has_downstream_ca(&self, ca: &DownstreamCa) -> Result<bool, StoreError> {
        let found = self.get_bytes(Table::DownstreamCas, &downstream_ca_key(ca))?;
        Ok(found.is_some())
    }

    /// Inserts a downstream server's CA certificate.
    pub fn put_downstream_ca(&mut self, ca: &DownstreamCa) {
        self.put(Table::DownstreamCas, &downstream_ca_key(ca), ca);
        self.changed(ChangeKind::DownstreamCaSet(ca.serial.clone()));
    }

    /// Removes expired CA certificates of downstream servers: at most `limit`, the longest expired
    /// first.
    pub fn forget_ended_downstream_cas(&mut self, limit: usize) -> Result<(), StoreError> {
        for (key, bytes) in self.pairs(Table::DownstreamCas, &[], limit)? {
            let ca: DownstreamCa = decode(Table::DownstreamCas, &bytes)?;
            if !self.settled().has_passed(ca.expires_at) {
                break;
            }
            self.remove(Table::DownstreamCas, &key);
        }
        Ok(())
    }

    /// The key intents of all slots.
    pub fn intents(&self) -> Result<Vec<KeyIntent>, StoreError> {
        self.records(Table::Intents, &[], usize::MAX / 4)
    }

    /// Key intent of a slot.
    pub fn intent(&self, slot: &str) -> Result<Option<KeyIntent>, StoreError> {
        self.get(Table::Intents, slot.as_bytes())
    }

    /// Inserts or replaces a key intent.
    pub fn put_intent(&mut self, intent: &KeyIntent) {
        self.put(Table::Intents, intent.slot.as_bytes(), intent);
        self.changed(ChangeKind::IntentChanged(intent.slot.clone()));
    }

    /// Member by node id.
    pub fn member(&self, node_id: u64) -> Result<Option<Member>, StoreError> {
        self.get(Table::Members, &node_id.to_be_bytes())
    }

    /// Every member, by node id.
    pub fn members(&self) -> Result<Vec<Member>, StoreError> {
        self.pairs(Table::Members, &[], usize::MAX / 4)?
            .into_iter()
            .map(|(_, bytes)| decode(Table::Members, &bytes))
            .collect()
    }

    /// Inserts or replaces a member.
    pub fn put_member(&mut self, member: &Member) {
        self.put_member_quietly(member);
        self.changed(ChangeKind::MemberSet(member.node_id));
    }

    /// The same for a change that no reader of the feed needs.
    pub fn put_member_quietly(&mut self, member: &Member) {
        self.put(Table::Members, &member.node_id.to_be_bytes(), member);
    }

    /// Removes a member, but remembers its key, so that the node can be told when it calls. Only
    /// the last `keep` removed members are remembered.
    pub fn remove_member(&mut self, member: &Member, keep: usize) -> Result<(), StoreError> {
        let id = member.node_id.to_be_bytes();
        let before = self.keys(Table::RemovedMembers, &[], usize::MAX / 4)?;
        for oldest in before.iter().take(before.len().saturating_sub(keep)) {
            self.remove(Table::RemovedMembers, oldest);
        }
        self.put_bytes(Table::RemovedMembers, &id, member.spki_sha256.clone());
        self.remove(Table::Members, &id);
        self.changed(ChangeKind::MemberRemoved(member.node_id));
        Ok(())
    }

    /// Node token by digest.
    pub fn node_token(&self, sha256: &[u8]) -> Result<Option<NodeToken>, StoreError> {
        self.get(Table::NodeTokens, sha256)
    }

    /// Inserts a node token.
    pub fn put_node_token(&mut self, token: &NodeToken) {
        self.put(Table::NodeTokens, &token.sha256, token);
    }

    /// Removes a node token.
    pub fn remove_node_token(&mut self, sha256: &[u8]) {
        self.remove(Table::NodeTokens, sha256);
    }

    /// Removes expired node tokens among the first `limit`.
    pub fn forget_expired_node_tokens(&mut self, limit: usize) -> Result<(), StoreError> {
        for (key, bytes) in self.pairs(Table::NodeTokens, &[], limit)? {
            let token: NodeToken = decode(Table::NodeTokens, &bytes)?;
            if self.settled().has_passed(token.expires_at) {
                self.remove(Table::NodeTokens, &key);
            }
        }
        Ok(())
    }
}

/// Decodes a row; failure means that the store is corrupt.
pub fn decode<M: Message + Default>(table: Table, bytes: &[u8]) -> Result<M, StoreError> {
    M::decode(bytes)
        .map_err(|e| StoreError::corrupt(format!("row of {table:?} does not decode: {e}")))
}

fn text(table: Table, bytes: &[u8]) -> Result<String, StoreError> {
    String::from_utf8(bytes.to_vec())
        .map_err(|_| StoreError::corrupt(format!("key of {table:?} is not text")))
}

fn authority_key(kind: i32, id: &str) -> Vec<u8> {
    let mut key = vec![u8::try_from(kind).unwrap_or(0)];
    key.extend_from_slice(id.as_bytes());
    key
}

fn downstream_ca_key(ca: &DownstreamCa) -> Vec<u8> {
    // Recorded expiries are positive, so the order of their bytes is that of their values.
    let mut key = ca.expires_at.to_be_bytes().to_vec();
    key.extend_from_slice(ca.authority_id.as_bytes());
    key.push(0);
    key.extend_from_slice(ca.serial.as_bytes());
    key
}

pub(crate) fn parent_key(parent_path: &str, id: Option<&str>) -> Vec<u8> {
    [
        parent_path.as_bytes(),
        &[0],
        id.unwrap_or_default().as_bytes(),
    ]
    .concat()
}

/// Digest of what makes two entries similar: the SPIFFE ID, the parent and the set of selectors.
pub struct Similarity(aws_lc_rs::digest::Digest);

impl Similarity {
    /// The digest of this entry.
    pub fn of(entry: &Entry) -> Self {
        // One call of the hash function is cheaper than one for each field.
        let mut fields = Vec::with_capacity(256);
        let mut field = |bytes: &[u8]| {
            fields.extend_from_slice(&(bytes.len() as u64).to_be_bytes());
            fields.extend_from_slice(bytes);
        };
        field(entry.spiffe_path.as_bytes());
        field(entry.parent_path.as_bytes());
        let mut selectors: Vec<&Selector> = entry.selectors.iter().collect();
        selectors.sort();
        selectors.dedup();
        for selector in selectors {
            field(selector.kind.as_bytes());
            field(selector.value.as_bytes());
        }
        Self(aws_lc_rs::digest::digest(
            &aws_lc_rs::digest::SHA256,
            &fields,
        ))
    }

    /// The entry's key in [`Table::EntrySimilar`].
    fn key(&self, entry: &Entry) -> Vec<u8> {
        [self.0.as_ref(), entry.id.as_bytes()].concat()
    }
}
