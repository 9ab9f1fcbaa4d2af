//! The interface below log and tables: atomic batches over named columns, synced or not, ordered
//! scans, and consistent views.
//!
//! [`rocks::RocksStore`] is the real implementation. Every implementation of [`Store`] must
//! guarantee two things: after any crash, a batch is there completely or not at all; and a synced
//! write that has returned is there after any crash, with everything written before it.

pub mod rocks;
mod tail;

use std::fmt;

/// What to do with a store or data directory that cannot be trusted.
pub(crate) const REMEDY: &str = "this node must not vote with this data: set it aside with \
    `chancery cluster rejoin -yes` and let the node join again under a new id \
    (docs/runbooks/change-members.md#the-server-does-not-start)";

/// Named part of a store. All columns share one write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Column {
    /// Last vote, purge position, what was seen of other nodes, and which state column is current.
    Raft,
    /// Log entries by big-endian index.
    Log,
    /// Tables, one generation.
    StateA,
    /// Tables, the other generation.
    StateB,
}

impl Column {
    /// Every column, in the order they are created.
    pub const ALL: [Self; 4] = [Self::Raft, Self::Log, Self::StateA, Self::StateB];

    /// Name on disk.
    pub fn name(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Log => "log",
            Self::StateA => "state-a",
            Self::StateB => "state-b",
        }
    }
}

/// Whether a write must be on disk when the call returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// On disk, with everything written before it.
    Synced,
    /// Ordered after earlier writes. A power failure can lose it, but only together with all later
    /// ones.
    Buffered,
}

/// One change of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Sets a key.
    Put(Column, Vec<u8>, Vec<u8>),
    /// Removes a key; it may be missing.
    Delete(Column, Vec<u8>),
    /// Removes every key from the first (inclusive) to the second (exclusive).
    DeleteRange(Column, Vec<u8>, Vec<u8>),
}

/// Changes that take effect together or not at all, in order.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// In the order they take effect.
    pub ops: Vec<Op>,
}

impl Batch {
    /// Sets a key.
    pub fn put(&mut self, column: Column, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.ops.push(Op::Put(column, key.into(), value.into()));
    }

    /// Removes a key.
    pub fn delete(&mut self, column: Column, key: impl Into<Vec<u8>>) {
        self.ops.push(Op::Delete(column, key.into()));
    }

    /// Removes the keys from `from` up to and without `until`.
    pub fn delete_range(
        &mut self,
        column: Column,
        from: impl Into<Vec<u8>>,
        until: impl Into<Vec<u8>>,
    ) {
        self.ops
            .push(Op::DeleteRange(column, from.into(), until.into()));
    }
}

/// Key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// Reads of a store, or of a view of it.
pub trait Reader {
    /// Value of a key.
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Rows from `from` (inclusive) to `until` (exclusive; `None` for the end) in key order, at
    /// most `limit`.
    fn scan(
        &self,
        column: Column,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, StoreError>;

    /// Last row of a column.
    fn last(&self, column: Column) -> Result<Option<Row>, StoreError>;
}

/// An ordered, transactional and crash-safe map.
pub trait Store: Reader + Send + Sync + 'static {
    /// Applies a batch.
    fn write(&self, batch: Batch, durability: Durability) -> Result<(), StoreError>;

    /// Calls `read` with a view of the current state, which later writes do not change. `ready` is
    /// called once the view is fixed.
    fn with_view(
        &self,
        ready: &mut dyn FnMut(),
        read: &mut dyn FnMut(&dyn Reader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError>;

    /// Returns once there is room on the disk for files outside the store, such as snapshots.
    ///
    /// # Errors
    /// The wait was interrupted because the process stops.
    fn wait_for_room(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Does now what the next start would have to do, if that is much. It changes no row.
    ///
    /// # Errors
    /// The disk is full or has failed.
    fn prepare_restart(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Checks for errors of background work.
    ///
    /// # Errors
    /// Background work of the store failed.
    fn check(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

/// The store failed or is corrupt. This is always fatal to the node: an fsync that failed is not
/// tried again.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The storage engine reported an error.
    #[error("{operation} failed: {cause}")]
    Engine {
        /// What was being done.
        operation: &'static str,
        /// The engine's error.
        cause: EngineError,
    },
    /// The store contains something that cannot have been written.
    #[error("corrupt store: {what}")]
    Corrupt {
        /// What was found, and where.
        what: String,
    },
    /// The data is intact, but this version would drop a part of it.
    #[error("{what}; a newer version wrote it, so run that version on this node")]
    Newer {
        /// What was found.
        what: String,
    },
}

/// An error of the storage engine as text, so that its type is not needed elsewhere.
#[derive(Debug)]
pub struct EngineError(pub String);

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for EngineError {}

impl StoreError {
    /// A [`StoreError::Corrupt`].
    pub fn corrupt(what: impl Into<String>) -> Self {
        Self::Corrupt { what: what.into() }
    }

    /// The error text of a store that does not open, with what to do about it.
    pub(crate) fn at_start(&self) -> String {
        match self {
            Self::Newer { .. } => self.to_string(),
            _ => format!("{self}; {REMEDY}"),
        }
    }

    /// The error text; if the store is damaged, with what to do about it.
    pub fn advised(&self) -> String {
        let damaged = match self {
            // RocksDB's word for a wrong checksum.
            Self::Engine { cause, .. } => cause.0.contains("Corruption"),
            Self::Corrupt { .. } => true,
            Self::Newer { .. } => false,
        };
        if damaged {
            format!("{self}; {REMEDY}")
        } else {
            self.to_string()
        }
    }
}

impl From<StoreError> for std::io::Error {
    fn from(error: StoreError) -> Self {
        Self::other(error.advised())
    }
}
