//! Holders of SVIDs, in memory.

use std::collections::BTreeMap;

use chancery_identity::swarm::ancestors;

use super::value_of;
use crate::model::{AuthorityKind, Holder};
use crate::store::StoreError;
use crate::view::{Table, holder_prefix, prefix_end};

/// Bytes of node id and start number at the end of a key.
const STARTED_BYTES: usize = 16;

/// Rows of the ledger, by their key.
#[derive(Debug, Default)]
pub struct Ledger {
    rows: BTreeMap<Vec<u8>, Row>,
}

/// The part of a row that is not in its key.
#[derive(Clone, Copy, Debug)]
struct Row {
    until: i64,
    surplus: u64,
}

/// How many agents and servers hold SVIDs of an authority. The number is never too low.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    /// Holders that are known by name, and those that are only counted.
    pub count: u64,
    /// Some node no longer knows to whom it handed out SVIDs.
    pub unnamed: bool,
    /// Unix second at which the last of the SVIDs expires; 0 if there are none.
    pub until: i64,
}

/// A start of a node that signed SVIDs for agents. Only that process knows which agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartWithAgents {
    /// The node.
    pub node_id: u64,
    /// Number of its start.
    pub boot: u64,
    /// Unix second at which the last of the SVIDs expires, or later.
    pub until: i64,
}

impl Holders {
    /// Whether there are no holders.
    pub fn is_none(&self) -> bool {
        self.count == 0 && !self.unnamed
    }
}

impl Ledger {
    /// Takes over one row; `None` removes it.
    pub(super) fn absorb(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
        match value_of::<Holder>(Table::Holders, value)? {
            Some(holder) => {
                let row = Row {
                    until: holder.until,
                    surplus: holder.surplus,
                };
                self.rows.insert(key.to_vec(), row)
            }
            None => self.rows.remove(key),
        };
        Ok(())
    }

    /// Whether there is a row with this key.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.rows.contains_key(key)
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether there is no row.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn below(&self, prefix: &[u8]) -> impl Iterator<Item = (&[u8], Row)> {
        let rows = match prefix_end(prefix) {
            Some(end) => self.rows.range(prefix.to_vec()..end),
            None => self.rows.range(prefix.to_vec()..),
        };
        rows.map(|(key, row)| (key.as_slice(), *row))
    }

    /// Holders of an authority's SVIDs at this Unix second: their paths after `path`, in order,
    /// each with the expiry of its last SVID.
    pub fn named_after(
        &self,
        kind: AuthorityKind,
        authority_id: &str,
        path: &str,
        now: i64,
    ) -> impl Iterator<Item = (&str, i64)> {
        let prefix = holder_prefix(kind.into(), authority_id, None);
        let start = if path.is_empty() {
            prefix.clone()
        } else {
            // After every key of this path, which has a zero byte there.
            let mut after = prefix.clone();
            after.extend_from_slice(path.as_bytes());
            after.push(1);
            after
        };
        let end = prefix_end(&prefix);
        let skip = prefix.len();
        let mut rows = self
            .rows
            .range(start..)
            .take_while(move |(key, _)| end.as_ref().is_none_or(|end| *key < end))
            .filter(move |(_, row)| row.until > now)
            .filter_map(move |(key, row)| Some((path_of(key, skip)?, row.until)))
            .filter(|(path, _)| !matches!(*path, "" | Holder::AGENTS))
            .peekable();
        std::iter::from_fn(move || {
            let (path, mut until) = rows.next()?;
            while let Some((_, other)) = rows.next_if(|(next, _)| *next == path) {
                until = until.max(other);
            }
            Some((path, until))
        })
    }

    /// Holders of an authority's SVIDs at this Unix second that are only counted, or unknown.
    pub(super) fn nameless(&self, kind: AuthorityKind, authority_id: &str, now: i64) -> Holders {
        let mut holders = Holders::default();
        let nameless = holder_prefix(kind.into(), authority_id, Some(""));
        for (_, row) in self.below(&nameless).filter(|(_, row)| row.until > now) {
            holders.until = holders.until.max(row.until);
            holders.count = holders.count.saturating_add(row.surplus);
            holders.unnamed |= row.surplus == 0;
        }
        holders
    }

    /// Starts of nodes whose SVIDs for agents may not have expired at this Unix second.
    pub fn signed_for_agents(
        &self,
        kind: AuthorityKind,
        authority_id: &str,
        now: i64,
    ) -> Vec<StartWithAgents> {
        let prefix = holder_prefix(kind.into(), authority_id, Some(Holder::AGENTS));
        let rows = self.below(&prefix).filter(|(_, row)| row.until > now);
        let signed = rows.filter_map(|(key, row)| {
            let (node_id, boot) = start_of(key)?;
            Some(StartWithAgents {
                node_id,
                boot,
                until: row.until,
            })
        });
        signed.collect()
    }

    /// Unix second by which an authority's SVIDs with this path expire; 0 if there are none. It can be too late,
    /// because one row covers the SVIDs of all workloads.
    pub fn last_expiry(&self, kind: AuthorityKind, authority_id: &str, path: &str) -> i64 {
        let last = |path| self.last_own_expiry(kind, authority_id, path);
        let paths = ancestors(path).chain(["", Holder::AGENTS]);
        paths.filter_map(last).max().unwrap_or(0)
    }

    /// The same by the rows with exactly this path, such as those of minted SVIDs.
    pub fn last_own_expiry(
        &self,
        kind: AuthorityKind,
        authority_id: &str,
        path: &str,
    ) -> Option<i64> {
        let prefix = holder_prefix(kind.into(), authority_id, Some(path));
        self.below(&prefix).map(|(_, row)| row.until).max()
    }

    /// Keys of rows that expired before this Unix second.
    pub fn ended_before(&self, second: i64) -> impl Iterator<Item = &Vec<u8>> {
        let rows = self.rows.iter();
        rows.filter(move |(_, row)| row.until < second)
            .map(|(key, _)| key)
    }
}

/// The path in a row's key, which begins after `skip` bytes.
fn path_of(key: &[u8], skip: usize) -> Option<&str> {
    let path = key.get(skip..key.len().checked_sub(STARTED_BYTES + 1)?)?;
    std::str::from_utf8(path).ok()
}

/// Node id and start number in a row's key.
fn start_of(key: &[u8]) -> Option<(u64, u64)> {
    let (head, boot) = key.split_last_chunk()?;
    let (_, node) = head.split_last_chunk()?;
    Some((u64::from_be_bytes(*node), u64::from_be_bytes(*boot)))
}
