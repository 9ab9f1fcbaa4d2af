//! Who holds SVIDs of an authority.
//!
//! A node records a holder before it hands out the SVID, so the log never has fewer holders than
//! there are. A row is changed only by the process (one start of a node) that wrote it, so notes
//! carry a number and need no compare-and-set.

use prost::Message;

use super::AuthorityName;
#[cfg(doc)]
use crate::model::Holder;

/// See [`super::Command::NoteHolders`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NoteHolders {
    /// Node that hands out the SVIDs.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// Number of that node's start.
    #[prost(uint64, tag = "2")]
    pub boot: u64,
    /// Counts the commands of that start, from 1. A command that is applied late does not overwrite
    /// what a later one recorded.
    #[prost(uint64, tag = "3")]
    pub number: u64,
    /// The holders, [`NoteHolders::NOTES_MAX`] at most.
    #[prost(message, repeated, tag = "4")]
    pub notes: Vec<HolderNote>,
}

impl NoteHolders {
    /// Notes of one command at most.
    pub const NOTES_MAX: usize = 1024;
}

/// One holder of SVIDs of one authority.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct HolderNote {
    /// Authority that signed them.
    #[prost(message, optional, tag = "1")]
    pub authority: Option<AuthorityName>,
    /// Path of the holder's SPIFFE ID; empty if the node no longer knows who holds what it handed
    /// out.
    #[prost(string, tag = "2")]
    pub path: String,
    /// Unix second at which the last of the SVIDs expires, or later. A time that is not after the
    /// cluster clock removes the row.
    #[prost(int64, tag = "3")]
    pub until: i64,
}

/// See [`super::Command::ReportRenewals`]. It had the fields 1 and 2.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ReportRenewals {}

/// See [`super::Command::PruneHolders`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PruneHolders {
    /// Candidates: keys of rows that seem to have expired.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub keys: Vec<Vec<u8>>,
}
