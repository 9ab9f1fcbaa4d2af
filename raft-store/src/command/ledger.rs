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
    /// Feature level of the commands of this module.
    pub const FEATURE_LEVEL: u32 = 3;
    /// Feature level from which on the command that makes an agent's SVID valid also records its
    /// holder.
    pub const WITH_SVIDS_LEVEL: u32 = 6;
    /// Feature level from which on each start of a node has one row for all agents; see
    /// [`Holder::AGENTS`].
    pub const AGENTS_ROW_LEVEL: u32 = 7;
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

/// See [`super::Command::ReportRenewals`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReportRenewals {
    /// Node that issued the newer SVIDs.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// What was renewed, [`ReportRenewals::RENEWALS_MAX`] at most.
    #[prost(message, repeated, tag = "2")]
    pub renewals: Vec<Renewal>,
}

impl ReportRenewals {
    /// Renewals of one command at most.
    pub const RENEWALS_MAX: usize = 4096;
}

/// A newer SVID replaced one that a holder had.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Renewal {
    /// Authority of the newer SVID.
    #[prost(message, optional, tag = "1")]
    pub authority: Option<AuthorityName>,
    /// Path of the holder's SPIFFE ID.
    #[prost(string, tag = "2")]
    pub path: String,
    /// What was renewed: the first 8 bytes of a SHA-256 that every node computes alike.
    #[prost(fixed64, tag = "3")]
    pub item: u64,
    /// Unix second, by the issuing node's clock, at which the request for it arrived.
    #[prost(int64, tag = "4")]
    pub asked_at: i64,
}

/// See [`super::Command::PruneHolders`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PruneHolders {
    /// Candidates: keys of rows that seem to have expired.
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub keys: Vec<Vec<u8>>,
}
