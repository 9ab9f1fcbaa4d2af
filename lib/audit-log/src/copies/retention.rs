//! Deletes the oldest segments of the copies of one log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{Copies, copied_nodes};
use crate::archive::parts;
use crate::extract::Extracts;
use crate::layout::{SegmentDir, if_found};
use crate::write::Retention;
use crate::{Timestamp, Writer};

/// A segment has the events of at most a day.
const SEGMENT_MICROS_MAX: i64 = 24 * 3_600 * 1_000_000;
/// A file or folder takes whole blocks.
const BLOCK_BYTES: u64 = 4 << 10;

/// Why a server has the copy of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The node is a member, and this server copies its log.
    Followed,
    /// The node is a member, and another server copies its log now.
    Spare,
    /// The node is no member any more, so its events may exist only in copies.
    Former,
}

/// The copy of one node.
struct NodeCopy {
    writer: Writer,
    role: Role,
    /// Oldest first.
    segments: VecDeque<Old>,
    bytes: u64,
}

struct Old {
    path: PathBuf,
    bytes: u64,
    /// None of its events is later, in Unix microseconds.
    ended: i64,
}

impl Copies {
    /// Deletes the segments that are too old at `trusted_now`, and then more until all copies together fit the size.
    /// Spare copies go first, and then the largest, so that one node cannot displace all events of another. Returns
    /// the former members that have lost events before their age.
    ///
    /// # Errors
    /// A folder cannot be read, or a segment cannot be deleted.
    pub fn retain(
        &mut self,
        retention: Retention,
        trusted_now: Timestamp,
        role: impl Fn(&Writer) -> Role,
    ) -> io::Result<BTreeSet<Writer>> {
        let age = i64::try_from(retention.age.as_micros()).unwrap_or(i64::MAX);
        let oldest_kept = trusted_now.micros().saturating_sub(age);
        let known = std::mem::take(&mut self.sizes);
        let mut copies = Vec::new();
        for writer in copied_nodes(&self.root)? {
            let mut copy = self.measure(role(&writer), writer, &known)?;
            let kept = usize::from(copy.role == Role::Followed);
            while copy.segments.len() > kept && copy.segments[0].ended <= oldest_kept {
                copy.delete_oldest()?;
            }
            copies.push(copy);
        }
        let mut cut = BTreeSet::new();
        let total = |copies: &[NodeCopy]| copies.iter().map(|copy| copy.bytes).sum::<u64>();
        while total(&copies) > retention.bytes
            && let Some(copy) = copies
                .iter_mut()
                // Without its last segment, a copy that is in use would be fetched again from its start.
                .filter(|copy| copy.segments.len() > usize::from(copy.role != Role::Spare))
                .max_by_key(|copy| (copy.role == Role::Spare, copy.bytes))
        {
            copy.delete_oldest()?;
            if copy.role == Role::Former {
                cut.insert(copy.writer.clone());
            }
        }
        self.bytes = total(&copies);
        self.open.retain(|writer, _| {
            let mut left = copies.iter().filter(|copy| !copy.segments.is_empty());
            left.any(|copy| copy.writer == *writer)
        });
        Ok(cut)
    }

    fn measure(
        &mut self,
        role: Role,
        writer: Writer,
        known: &BTreeMap<PathBuf, u64>,
    ) -> io::Result<NodeCopy> {
        let mut segments = VecDeque::new();
        for part in parts::of_log(&self.root, &writer, self.log)? {
            let log_dir = part.directory.join(self.log.as_str());
            let mut extracts = disk_bytes(&Extracts::of(&log_dir).0)?;
            for (number, name) in part.segments.iter().enumerate() {
                let path = SegmentDir::new(&log_dir, *name).0;
                let bytes = match known.get(&path) {
                    Some(bytes) => *bytes,
                    None => disk_bytes(&path)?,
                };
                if number + 1 < part.segments.len() {
                    self.sizes.insert(path.clone(), bytes);
                }
                segments.push_back(Old {
                    path,
                    // The extracts are deleted with the first segment.
                    bytes: bytes + std::mem::take(&mut extracts),
                    ended: name.time().micros().saturating_add(SEGMENT_MICROS_MAX),
                });
            }
        }
        Ok(NodeCopy {
            writer,
            role,
            bytes: segments.iter().map(|old| old.bytes).sum(),
            segments,
        })
    }
}

impl NodeCopy {
    fn delete_oldest(&mut self) -> io::Result<()> {
        let Some(old) = self.segments.pop_front() else {
            return Ok(());
        };
        self.bytes -= old.bytes;
        let log_dir = old.path.parent().unwrap_or(&old.path);
        if_found(fs::remove_dir_all(Extracts::of(log_dir).0))?;
        // A segment that is partly deleted must not look damaged.
        let deleted = log_dir.join("deleted");
        if_found(fs::remove_dir_all(&deleted))?;
        fs::rename(&old.path, &deleted)?;
        fs::remove_dir_all(&deleted)?;
        // The folders of the log, the node and the cluster stay unless they are empty.
        let _ = log_dir.ancestors().take(3).try_for_each(fs::remove_dir);
        Ok(())
    }
}

/// 0 if the folder is missing.
fn disk_bytes(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for item in if_found(fs::read_dir(folder))?.into_iter().flatten() {
        let item = item?;
        let found = item.metadata()?;
        bytes += match found.is_dir() {
            true => BLOCK_BYTES + disk_bytes(&item.path())?,
            false => found.len().next_multiple_of(BLOCK_BYTES),
        };
    }
    Ok(bytes)
}
