//! The high-water mark: how much the store of a node must at least contain. It is kept in a small
//! synced file beside the identity record, outside the store.
//!
//! A store cannot detect by itself that its newest part is missing: with a truncated or missing
//! write-ahead log it opens as a slightly older store. The mark shows this at start, as well as a
//! store of another node or an older copy of the store. The node then does not vote.
//!
//! The mark is never ahead of what the store has synced. It is saved before a vote is answered,
//! before log entries are truncated, when the log is closed, and within a second after log entries
//! were appended. It cannot show the loss of log entries that were synced after it was last saved.

use std::io;
use std::path::{Path, PathBuf};

use prost::Message;

use crate::codec;
use crate::identity_record::{SavePoints, read_file, replace_file, seal, unseal};
use crate::log::Position;
use crate::store::{REMEDY, StoreError};
use crate::types::LogId;

const MAGIC: &[u8; 8] = b"CHNCHW01";
const SAVE: SavePoints = [
    "high-water.written",
    "high-water.synced",
    "high-water.renamed",
];

/// The node that a store belongs to, and the start of that node that opened it last.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Owner {
    /// Cluster of the node.
    #[prost(string, tag = "1")]
    pub cluster_id: String,
    /// Id of the node.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
    /// Number of the start.
    #[prost(uint64, tag = "3")]
    pub boot: u64,
}

/// The high-water mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HighWater {
    /// The node, and the start that last saved the mark.
    pub owner: Owner,
    /// What the store has synced at least.
    pub position: Position,
    /// The store records its owner. From then on a store without an owner is a different one.
    pub store_owned: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(message, optional, tag = "1")]
    owner: Option<Owner>,
    #[prost(bytes = "vec", optional, tag = "2")]
    vote: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "3")]
    last: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "4")]
    purged: Option<Vec<u8>>,
    #[prost(bool, tag = "5")]
    store_owned: bool,
}

/// What a store contains when it is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Owner that it records.
    pub owner: Option<Owner>,
    /// Last vote and ends of the log.
    pub position: Position,
    /// Its log entry at the index of the mark's last one, if there is one.
    pub at_mark: Option<LogId>,
}

/// The mark cannot be used, or the store does not match it.
#[derive(Debug, thiserror::Error)]
pub enum HighWaterError {
    /// A file could not be read or written.
    #[error("{action} {path}: {cause}")]
    Io {
        /// What failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the file system.
        cause: io::Error,
    },
    /// The file is not a high-water mark, or is damaged.
    #[error(
        "{path} is not a high-water mark or is damaged ({why}), so the store beside it cannot be trusted; {REMEDY}"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: &'static str,
    },
    /// The mark is missing although the store was opened with one before.
    #[error("{path} is missing, so the store beside it cannot be trusted; {REMEDY}")]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The identity record belongs to another node, or is older than the mark.
    #[error(
        "{path} does not fit the identity record beside it: {what}; restore the right one, or: {REMEDY}"
    )]
    Identity {
        /// The file.
        path: PathBuf,
        /// What was found and expected.
        what: String,
    },
    /// The store was replaced, or has lost data.
    #[error("the store in {path} has lost data or was replaced: {what}; {REMEDY}")]
    Store {
        /// The directory of store and mark.
        path: PathBuf,
        /// What was found and expected.
        what: String,
    },
    /// The store cannot be read or written.
    #[error("the store in {path} failed: {}", .cause.at_start())]
    Failed {
        /// The directory of store and mark.
        path: PathBuf,
        /// The error of the store.
        cause: StoreError,
    },
}

impl HighWater {
    /// Path of the mark in a data directory.
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("high-water")
    }

    /// Reads the mark; `None` if there is none.
    ///
    /// # Errors
    /// A file that cannot be read or is not a mark.
    pub fn load(data_dir: &Path) -> Result<Option<Self>, HighWaterError> {
        let path = Self::path(data_dir);
        let bytes = read_file(&path).map_err(|cause| HighWaterError::Io {
            action: "cannot read",
            path: path.clone(),
            cause,
        })?;
        bytes
            .map(|bytes| Self::decode(&bytes))
            .transpose()
            .map_err(|why| HighWaterError::Damaged { path, why })
    }

    /// Decodes the bytes of the file.
    ///
    /// # Errors
    /// The `why` of [`HighWaterError::Damaged`].
    pub fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        const BAD: &str = "does not decode";
        let r = Record::decode(unseal(MAGIC, bytes)?).map_err(|_| BAD)?;
        let log_id = |bytes: Option<Vec<u8>>| {
            bytes
                .map(|b| codec::decode_log_id(&b))
                .transpose()
                .map_err(|_| BAD)
        };
        let vote = r.vote.map(|b| codec::decode_vote(&b)).transpose();
        Ok(Self {
            owner: r.owner.ok_or(BAD)?,
            position: Position {
                vote: vote.map_err(|_| BAD)?,
                last: log_id(r.last)?,
                purged: log_id(r.purged)?,
            },
            store_owned: r.store_owned,
        })
    }

    /// Encodes the mark as the bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let body = Record {
            owner: Some(self.owner.clone()),
            vote: self.position.vote.as_ref().map(codec::encode_vote),
            last: self.position.last.as_ref().map(codec::encode_log_id),
            purged: self.position.purged.as_ref().map(codec::encode_log_id),
            store_owned: self.store_owned,
        };
        seal(MAGIC, &body.encode_to_vec())
    }

    /// Replaces the mark atomically: after a crash, either the old or the new one is there.
    ///
    /// # Errors
    /// The error of the file system. The node must stop.
    pub fn save(&self, data_dir: &Path) -> Result<(), HighWaterError> {
        let path = Self::path(data_dir);
        replace_file(&path, &self.encode(), &SAVE).map_err(|cause| HighWaterError::Io {
            action: "cannot write",
            path,
            cause,
        })
    }

    /// Checks that the identity record belongs to the same node and is not older than the mark.
    /// `node` is the record before this start is counted.
    ///
    /// # Errors
    /// [`HighWaterError::Identity`].
    pub fn check_identity(&self, node: &Owner, data_dir: &Path) -> Result<(), HighWaterError> {
        let mark = &self.owner;
        let wrong = |what| {
            Err(HighWaterError::Identity {
                path: Self::path(data_dir),
                what,
            })
        };
        if (&mark.cluster_id, mark.node_id) != (&node.cluster_id, node.node_id) {
            return wrong(format!(
                "it belongs to node {} of cluster {}, but the record to node {} of cluster {}",
                mark.node_id, mark.cluster_id, node.node_id, node.cluster_id
            ));
        }
        if mark.boot > node.boot {
            return wrong(format!(
                "it was saved by start {} of the node, but the record has only {} starts",
                mark.boot, node.boot
            ));
        }
        Ok(())
    }
}

/// How the store falls short of the mark; `None` if it has everything that the mark requires.
/// `this` is the start that opens the store.
pub fn shortfall(mark: &HighWater, found: &Found, this: &Owner) -> Option<String> {
    let Some(owner) = &found.owner else {
        return mark.store_owned.then(|| {
            "it has no record of its node, so it is an older copy or another store".to_owned()
        });
    };
    if (&owner.cluster_id, owner.node_id) != (&this.cluster_id, this.node_id) {
        return Some(format!(
            "it belongs to node {} of cluster {}, not to node {} of cluster {}: restore this node's own store, if it is \
             intact",
            owner.node_id, owner.cluster_id, this.node_id, this.cluster_id
        ));
    }
    if owner.boot < mark.owner.boot {
        return Some(format!(
            "it was last opened by start {} of the node, and start {} had it open since",
            owner.boot, mark.owner.boot
        ));
    }
    if owner.boot >= this.boot {
        return Some(format!(
            "it was opened by start {} of the node, and this is start {} by the identity record: the record is an \
             older copy",
            owner.boot, this.boot
        ));
    }
    let (had, has) = (&mark.position, &found.position);
    if has.vote < had.vote {
        return Some(format!(
            "it knows of {}, and had {}",
            vote_text(has),
            vote_text(had)
        ));
    }
    let index = |id: Option<LogId>| id.map(|id| id.index);
    if index(has.last) < index(had.last) {
        return Some(format!(
            "its log ends {}, but had ended {}",
            end_text(has.last),
            end_text(had.last)
        ));
    }
    if let (Some(had), Some(has)) = (had.last, found.at_mark)
        && had != has
    {
        return Some(format!(
            "its log entry {} has term {}, but had term {}",
            had.index, has.leader_id.term, had.leader_id.term
        ));
    }
    if index(has.purged) < index(had.purged) {
        return Some(format!(
            "its log is purged {}, but had been purged {}",
            end_text(has.purged),
            end_text(had.purged)
        ));
    }
    None
}

fn vote_text(position: &Position) -> String {
    match &position.vote {
        None => "no vote".into(),
        Some(v) => format!(
            "the vote for node {} in term {}{}",
            v.leader_id.node_id,
            v.leader_id.term,
            if v.committed { ", elected" } else { "" }
        ),
    }
}

fn end_text(id: Option<LogId>) -> String {
    id.map_or_else(
        || "before its first entry".into(),
        |id| format!("at entry {} of term {}", id.index, id.leader_id.term),
    )
}
