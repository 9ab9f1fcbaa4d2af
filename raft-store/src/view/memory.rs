//! Rows that are kept only to answer correctly later: the outcomes of requests, and when a deleted
//! entry was created.
//!
//! Each command removes a few old ones. Which ones depends only on the log, so every node removes
//! the same.

use std::collections::BTreeMap;

use super::{Table, Txn, meta};
use crate::command::RequestId;
use crate::model::{Entry, RequestMemory};
use crate::store::StoreError;

/// Log positions that one command removes from the request memory at most.
const FORGET_MAX: u64 = 8;

/// Seconds for which an outcome is needed. A node repeats a request for much less.
const REQUEST_SECONDS: i64 = 600;
/// Log positions whose outcomes stay whatever their age, because the cluster's clock can jump.
const POSITIONS_MIN: u64 = 1_000;
/// One in this many log positions looks for old outcomes, so that the others read nothing.
const SWEEP_EVERY: u64 = 64;

/// Deleted entries that one command checks for removal.
const DELETED_FORGET_MAX: usize = 16;

/// The first rows of [`Table::DeletedEntries`] as the running command sees them. A set checks them
/// for each entry that it deletes, and each read of the table passes all rows that it has written.
#[derive(Default)]
pub(super) struct FirstDeleted {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The table has no further rows.
    is_complete: bool,
    /// Limit of the last read. It doubles each time, so that a command needs few reads.
    limit: usize,
}

/// Requests.
impl Txn<'_> {
    /// Outcome of an earlier request.
    pub fn remembered(&self, id: &RequestId) -> Result<Option<RequestMemory>, StoreError> {
        self.get(Table::Requests, &request_key(id))
    }

    /// Whether this request, or a later one of its node, was forgotten: the request may have been
    /// applied, which is no longer known.
    pub fn is_forgotten(&self, id: &RequestId) -> Result<bool, StoreError> {
        let floor: Option<RequestId> = self.get(Table::RequestFloor, &id.node.to_be_bytes())?;
        Ok(floor.is_some_and(|floor| (id.boot, id.sequence) <= (floor.boot, floor.sequence)))
    }

    /// Remembers the outcome of a request.
    pub fn remember(&mut self, id: &RequestId, outcome: Vec<u8>) -> Result<(), StoreError> {
        let memory = RequestMemory {
            log_index: self.log_index,
            outcome,
            applied_at: if self.is_founded()? { self.now() } else { 0 },
        };
        self.put(Table::Requests, &request_key(id), &memory);
        self.put(Table::RequestOrder, &self.log_index.to_be_bytes(), id);
        if self.requests_from()?.is_none() {
            self.put_bytes(
                Table::Meta,
                meta::REQUESTS_FROM,
                self.log_index.to_be_bytes().to_vec(),
            );
        }
        Ok(())
    }

    /// Forgets requests that were applied more than `keep` log positions or ten minutes ago, a few at a time.
    ///
    /// Looks positions up one by one: a scan from the start would step over the remains of
    /// everything that was removed before.
    pub fn forget_requests(&mut self, keep: u64) -> Result<(), StoreError> {
        let Some(first) = self.requests_from()? else {
            return Ok(());
        };
        let oldest_kept = self.log_index.saturating_sub(keep);
        // Remove more than one for each new one, so that the memory shrinks back to its limit.
        let mut until = oldest_kept.min(first.saturating_add(FORGET_MAX)).max(first);
        if self.log_index.is_multiple_of(SWEEP_EVERY) && self.is_founded()? {
            until = self.first_recent_request(until)?;
        }
        for index in first..until {
            let order = index.to_be_bytes();
            let Some(id) = self.get::<RequestId>(Table::RequestOrder, &order)? else {
                continue;
            };
            self.remove(Table::Requests, &request_key(&id));
            self.remove(Table::RequestOrder, &order);
            if !self.is_forgotten(&id)? {
                self.put(Table::RequestFloor, &id.node.to_be_bytes(), &id);
            }
        }
        if until > first {
            self.put_bytes(
                Table::Meta,
                meta::REQUESTS_FROM,
                until.to_be_bytes().to_vec(),
            );
        }
        Ok(())
    }

    /// Where a sweep that begins at the log position `from` ends.
    fn first_recent_request(&self, from: u64) -> Result<u64, StoreError> {
        let end = self
            .log_index
            .saturating_sub(POSITIONS_MIN)
            .min(from.saturating_add(4 * SWEEP_EVERY));
        let recent = self.now().saturating_sub(REQUEST_SECONDS);
        for index in from..end {
            if let Some(id) = self.get::<RequestId>(Table::RequestOrder, &index.to_be_bytes())?
                && self
                    .remembered(&id)?
                    .is_some_and(|memory| memory.applied_at >= recent)
            {
                return Ok(index);
            }
        }
        Ok(end.max(from))
    }

    fn requests_from(&self) -> Result<Option<u64>, StoreError> {
        let bytes = self.get_bytes(Table::Meta, meta::REQUESTS_FROM)?;
        bytes
            .map(|b| number("log index of the first remembered request", &b))
            .transpose()
    }
}

/// Deleted entries.
impl Txn<'_> {
    /// Creation time to record for entry `id`: the current second, or a later one if an entry with
    /// this id was deleted within this second. By this time, agents distinguish a recreated entry
    /// from the deleted one.
    pub fn creation_second(&self, id: &str) -> Result<i64, StoreError> {
        let deleted = self.get_bytes(Table::DeletedEntries, id.as_bytes())?;
        let after = match deleted {
            Some(bytes) => number("creation second", &bytes)?
                .cast_signed()
                .saturating_add(1),
            None => i64::MIN,
        };
        Ok(self.now().max(after))
    }

    /// Records the creation second of an entry that is deleted before that second has passed.
    pub(super) fn remember_deleted(&mut self, entry: &Entry) {
        if entry.created_at < self.now() {
            return;
        }
        let id = entry.id.as_bytes();
        let created_at = entry.created_at.to_be_bytes();
        self.put_bytes(Table::DeletedEntries, id, created_at.to_vec());
        let first = &mut self.first_deleted;
        let last = first.rows.keys().next_back();
        if first.is_complete || last.is_some_and(|last| id <= last.as_slice()) {
            first.rows.insert(id.to_vec(), created_at.to_vec());
        }
    }

    /// Forgets deleted entries whose creation second has passed, a few at a time.
    pub fn forget_deleted_entries(&mut self) -> Result<(), StoreError> {
        if !self.first_deleted.is_complete && self.first_deleted.rows.len() < DELETED_FORGET_MAX {
            let limit = DELETED_FORGET_MAX.max(2 * self.first_deleted.limit);
            let rows = self.pairs(Table::DeletedEntries, &[], limit)?;
            self.first_deleted = FirstDeleted {
                is_complete: rows.len() < limit,
                rows: rows.into_iter().collect(),
                limit,
            };
        }
        let first = self.first_deleted.rows.iter().take(DELETED_FORGET_MAX);
        for id in first.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            let created_at = &self.first_deleted.rows[&id];
            if number("creation second", created_at)?.cast_signed() < self.now() {
                self.remove(Table::DeletedEntries, &id);
                self.first_deleted.rows.remove(&id);
            }
        }
        Ok(())
    }
}

fn number(what: &str, bytes: &[u8]) -> Result<u64, StoreError> {
    let bytes = bytes
        .try_into()
        .map_err(|_| StoreError::corrupt(format!("{what}: {} bytes", bytes.len())))?;
    Ok(u64::from_be_bytes(bytes))
}

fn request_key(id: &RequestId) -> Vec<u8> {
    [
        id.node.to_be_bytes(),
        id.boot.to_be_bytes(),
        id.sequence.to_be_bytes(),
    ]
    .concat()
}
