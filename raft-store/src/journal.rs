//! The journal: the rows that applied commands have changed, until the audit log has them.
//!
//! A record is stored in the same batch as the change itself, so no crash separates the two, and
//! consensus never waits for the audit log's disk. The journal belongs to this node and is not
//! replicated. Log entries that it does not cover become a [`Gap`].

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prost::Message;
use tokio::sync::watch;

use crate::command::{Actor, Command, Proposal};
use crate::store::{Batch, Column, Durability, Store, StoreError};
use crate::view::{Lookup, Table, Txn, View, Writes, meta, prefix_end};

/// Key prefix of records in [`Column::Raft`]; the log index follows.
const RECORDS: &[u8] = b"journal/";
/// Key of the first log index that the journal has not covered yet.
const NEXT: &[u8] = b"journal-next";
/// While this many bytes wait for the audit log, further changes become a gap.
const BYTES_MAX: usize = 64 << 20;
/// Most records that are read at a time, and the bytes after which no further one is.
const READ_RECORDS: usize = 64;
const READ_BYTES: usize = 256 << 10;
/// Most bytes of new records that also stay in memory.
const RECENT_BYTES_MAX: usize = 64 << 10;
/// Fewer records are removed one by one, because each removed range slows down reads.
const RANGE_RECORDS_MIN: usize = 64;

/// What one log entry changed, or a gap.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    /// Index of the log entry; of a gap, its last one.
    #[prost(uint64, tag = "1")]
    pub log_index: u64,
    /// The leader's time in Unix milliseconds; 0 if it did not trust its clock.
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
    /// [`Command::name`].
    #[prost(string, tag = "3")]
    pub command: String,
    /// Who caused it.
    #[prost(message, optional, tag = "4")]
    pub actor: Option<Actor>,
    /// The rows that differ, in the order of their keys.
    #[prost(message, repeated, tag = "5")]
    pub rows: Vec<RowChange>,
    /// Set in place of all fields but the first.
    #[prost(message, optional, tag = "6")]
    pub gap: Option<Gap>,
    /// The cluster's feature level before the command.
    #[prost(uint32, tag = "7")]
    pub feature_level: u32,
}

/// A row before and after a command.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RowChange {
    /// Key, with the byte of its [`Table`].
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// Missing if it was created.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub before: Option<Vec<u8>>,
    /// Missing if it was deleted.
    #[prost(bytes = "vec", optional, tag = "3")]
    pub after: Option<Vec<u8>>,
}

/// Log entries whose changes this node does not have.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Gap {
    /// Index of the first.
    #[prost(uint64, tag = "1")]
    pub from: u64,
    /// The journal was full. Otherwise the state came from a snapshot, a backup or an older version.
    #[prost(bool, tag = "2")]
    pub was_full: bool,
}

/// The journal of this node. Cheap to clone.
#[derive(Clone)]
pub struct Journal {
    store: Arc<dyn Store>,
    state: Arc<Mutex<State>>,
    newest: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    /// See [`NEXT`].
    next: u64,
    was_full: bool,
    /// Log index and size of each stored record.
    stored: VecDeque<(u64, usize)>,
    bytes: usize,
    recent: Recent,
}

/// Copies of all stored records after a log index.
#[derive(Default)]
struct Recent {
    after: u64,
    records: Vec<Record>,
    bytes: usize,
}

impl Recent {
    fn take(&mut self) -> Vec<Record> {
        self.after = self.records.last().map_or(self.after, |r| r.log_index);
        self.bytes = 0;
        std::mem::take(&mut self.records)
    }
}

impl Journal {
    /// Log index of the newest record; 0 before the first.
    pub fn newest(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }

    /// All records after this log index, without reading the store. `None` if they are many or were
    /// taken before; [`Journal::after`] has them then.
    pub fn take_recent(&self, log_index: u64) -> Option<Vec<Record>> {
        let recent = &mut self.state().recent;
        let mut records = (recent.after <= log_index).then(|| recent.take())?;
        records.retain(|record| record.log_index > log_index);
        Some(records)
    }

    /// Some records after this log index, in order. Empty if there are none.
    pub fn after(&self, log_index: u64) -> Result<Vec<Record>, StoreError> {
        let (from, until) = (key(log_index.saturating_add(1)), prefix_end(RECORDS));
        let limit = self.state().read_limit(log_index);
        let rows = self
            .store
            .scan(Column::Raft, &from, until.as_deref(), limit)?;
        let decode = |(_, value): (_, Vec<u8>)| {
            Record::decode(value.as_slice())
                .map_err(|e| StoreError::corrupt(format!("a journal record does not decode: {e}")))
        };
        rows.into_iter().map(decode).collect()
    }

    /// Removes the records up to this log index. Call it when their events are on disk.
    pub fn remove_through(&self, log_index: u64) -> Result<(), StoreError> {
        let (mut batch, mut removed) = (Batch::default(), Vec::new());
        let mut state = self.state();
        while let Some((index, bytes)) = state.stored.front().copied()
            && index <= log_index
        {
            removed.push(index);
            state.bytes -= bytes;
            state.stored.pop_front();
        }
        drop(state);
        match removed[..] {
            [first, .., last] if removed.len() >= RANGE_RECORDS_MIN => {
                batch.delete_range(Column::Raft, key(first), key(last + 1));
            }
            _ => {
                for index in removed {
                    batch.delete(Column::Raft, key(index));
                }
            }
        }
        self.store.write(batch, Durability::Buffered)
    }

    /// Opens the journal of a state that has applied the log up to `applied`.
    pub(crate) fn open(store: Arc<dyn Store>, applied: Option<u64>) -> Result<Self, StoreError> {
        let next = store.get(Column::Raft, NEXT)?;
        let next = next.and_then(|bytes| bytes.try_into().ok());
        let journal = Self {
            store,
            state: Arc::default(),
            newest: watch::Sender::new(0),
        };
        // Log entry 0 is the first membership, which changes no row.
        journal.state().next = next.map_or(1, u64::from_be_bytes);
        let mut last = 0;
        loop {
            let records = journal.after(last)?;
            for record in &records {
                journal.state().count(record);
                last = record.log_index;
            }
            if records.is_empty() {
                break;
            }
        }
        journal.state().recent.after = last;
        journal.skip_through(applied)?;
        Ok(journal)
    }

    /// Records a gap if the state has reached `applied` without applying each log entry.
    pub(crate) fn skip_through(&self, applied: Option<u64>) -> Result<(), StoreError> {
        let (mut batch, applied) = (Batch::default(), applied.unwrap_or(0));
        let mut added = Vec::new();
        if self.state().next <= applied {
            added = self.add(&mut batch, applied + 1, applied, added);
            self.store.write(batch, Durability::Buffered)?;
        }
        self.stored(added);
        Ok(())
    }

    /// Adds the records of the log entries from `first` to `last` to the batch that stores their
    /// changes. Pass the result to [`Journal::stored`] after that is written.
    pub(crate) fn add(
        &self,
        batch: &mut Batch,
        first: u64,
        last: u64,
        mut records: Vec<Record>,
    ) -> Vec<Record> {
        let mut state = self.state();
        if state.bytes >= BYTES_MAX && (state.next < first || !records.is_empty()) {
            state.was_full = true;
            return Vec::new();
        }
        let gap = (state.next < first).then(|| Record {
            log_index: first - 1,
            gap: Some(Gap {
                from: state.next,
                was_full: std::mem::take(&mut state.was_full),
            }),
            ..Record::default()
        });
        records.splice(..0, gap);
        for record in &records {
            batch.put(Column::Raft, key(record.log_index), record.encode_to_vec());
            state.count(record);
        }
        state.next = last + 1;
        batch.put(Column::Raft, NEXT, state.next.to_be_bytes());
        records
    }

    /// Wakes the reader if there are new records.
    pub(crate) fn stored(&self, added: Vec<Record>) {
        let mut state = self.state();
        state.recent.bytes += added.iter().map(Message::encoded_len).sum::<usize>();
        state.recent.records.extend(added);
        if state.recent.bytes > RECENT_BYTES_MAX {
            state.recent.take();
        }
        let newest = state.stored.back().map_or(0, |(index, _)| *index);
        drop(state);
        self.newest.send_if_modified(|known| {
            let is_newer = newest > *known;
            *known = newest.max(*known);
            is_newer
        });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// How many records to read after this log index.
    fn read_limit(&self, log_index: u64) -> usize {
        let first = self
            .stored
            .partition_point(|(index, _)| *index <= log_index);
        let (mut next, mut sum) = (self.stored.range(first..).take(READ_RECORDS), 0);
        let last = next.position(|(_, bytes)| {
            sum += bytes;
            sum >= READ_BYTES
        });
        last.map_or(READ_RECORDS, |last| last + 1)
    }

    fn count(&mut self, record: &Record) {
        let bytes = record.encoded_len();
        self.stored.push_back((record.log_index, bytes));
        self.bytes += bytes;
    }
}

fn key(log_index: u64) -> Vec<u8> {
    [RECORDS, &log_index.to_be_bytes()].concat()
}

impl Record {
    /// The record of a proposal that wrote `writes` on top of `base` and `batch`; `None` if it changed
    /// nothing that the audit log records.
    pub fn of(
        base: &dyn View,
        batch: &Writes,
        log_index: u64,
        proposal: &Proposal,
        writes: &Writes,
    ) -> Result<Option<Self>, StoreError> {
        let Some(command) = &proposal.command else {
            return Ok(None);
        };
        let scope = Scope::of(command);
        let read = |row: &[u8], table, key| match batch.get(row) {
            Some(written) => Ok(written.clone()),
            None if base.is_absent(Lookup::Row(table, key)) => Ok(None),
            None => base.row(row),
        };
        let mut rows = Vec::new();
        for (row, after) in writes {
            let Some((table, key)) = Table::of(row).filter(|(t, key)| scope.has(*t, key)) else {
                continue;
            };
            // An object joins or leaves a set when it is created or deleted, which has an event anyway.
            if table == Table::SetMembers
                && let Some((of_object, name)) = Table::of(key)
                && (after.is_none() || read(key, of_object, name)?.is_none())
            {
                continue;
            }
            let before = read(row, table, key)?;
            if before != *after {
                let (key, after) = (row.clone(), after.clone());
                rows.push(RowChange { key, before, after });
            }
        }
        if rows.is_empty() {
            return Ok(None);
        }
        let txn = Txn::new(base, batch, log_index, 0);
        Ok(Some(Self {
            log_index,
            time_ms: proposal.time_ms,
            command: command.name().to_owned(),
            actor: proposal.actor.clone(),
            rows,
            gap: None,
            feature_level: txn.cluster()?.map_or(0, |cluster| cluster.feature_level),
        }))
    }
}

/// Which rows of a command are recorded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// None: it is bookkeeping of SVIDs, which have events of their own.
    Nothing,
    /// Those of records.
    Records,
    /// Also the cluster's own row. Other commands change only its clock and its counters.
    RecordsAndCluster,
}

impl Scope {
    fn of(command: &Command) -> Self {
        match command {
            Command::RenewAgent(_)
            | Command::ActivateAgents(_)
            | Command::SetAgentVersion(_)
            | Command::SetPresence(_)
            | Command::ProveAuthority(_)
            | Command::RecordServerSvid(_)
            | Command::NoteHolders(_)
            | Command::ReportRenewals(_)
            | Command::PruneHolders(_)
            | Command::ClaimQuota(_)
            | Command::RecordTime(_)
            | Command::PruneFormerEntries(_)
            | Command::SetParentToken(_)
            | Command::UseProof(_) => Self::Nothing,
            Command::Found(_)
            | Command::RaiseFeatureLevel(_)
            | Command::SetClock(_)
            | Command::UndoClockJump(_)
            | Command::SetIssuanceMode(_)
            | Command::SetAuthorityScope(_)
            | Command::AllowReturns(_)
            | Command::ConfirmHsmBackup(_)
            | Command::AdoptKeys(_) => Self::RecordsAndCluster,
            _ => Self::Records,
        }
    }

    fn has(self, table: Table, key: &[u8]) -> bool {
        match table {
            Table::Meta => self == Self::RecordsAndCluster && key == meta::CLUSTER,
            Table::Entries
            | Table::Agents
            | Table::JoinTokens
            | Table::Authorities
            | Table::Intents
            | Table::Members
            | Table::FederatedBundles
            | Table::Relationships
            | Table::BundleAuthorities
            | Table::DownstreamCas
            | Table::NodeTokens
            | Table::TokenLogins
            | Table::Children
            | Table::RetiredClusters
            | Table::Swarms
            | Table::Departments
            | Table::Bindings
            | Table::SignIns
            | Table::Invitations
            | Table::Locks
            | Table::Estate
            | Table::Rotations
            | Table::HostGroups
            | Table::Sets
            | Table::SetMembers
            | Table::Revocations => self != Self::Nothing,
            // Indexes and bookkeeping.
            Table::EntrySequence
            | Table::EntrySimilar
            | Table::EntryParent
            | Table::EntryClaims
            | Table::AgentSequence
            | Table::Requests
            | Table::RequestOrder
            | Table::RequestFloor
            | Table::DeletedEntries
            | Table::EntryFederation
            | Table::RemovedMembers
            | Table::Holders
            | Table::SwarmQuotas
            | Table::RevocationPath
            | Table::RevocationMinter
            | Table::ClosedOrigins
            | Table::FormerEntries
            | Table::ChildHealth
            | Table::UsedProofs => false,
        }
    }
}
