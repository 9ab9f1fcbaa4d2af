//! Finishes the segment that was open when the last process ended.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use serde::Serialize;

use super::segment::Segment;
use crate::bundle::frames;
use crate::checkpoint::encode_hash;
use crate::event::{Head, Link};
use crate::layout::{SegmentDir, if_found};
use crate::merkle::{WIDTH, leaf_hash};
use crate::{Checkpoint, LogName, Origin, SegmentName, SigningKey};

/// What was found in a segment that was not finished. The next segment's first event has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Recovery {
    /// Events after its last checkpoint. Nothing protected them while no server ran.
    pub unsigned_events: u64,
    /// Bytes after its last whole event, which were removed.
    pub torn_bytes: u64,
    /// Why it was left as it is, if it does not match its checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
}

/// The last segment of a log.
pub(super) struct Last {
    pub(super) link: Link,
    pub(super) recovery: Option<Recovery>,
    /// Its checkpoint, if this node's key signed it.
    pub(super) checkpoint: Option<Checkpoint>,
}

/// Reads the last segment, and finishes it if necessary. It signs only events that extend the last
/// checkpoint, and only in a segment of this key.
pub(super) fn last_segment(
    log_dir: &Path,
    log: LogName,
    name: SegmentName,
    own: &SigningKey,
) -> io::Result<Last> {
    let dir = SegmentDir::new(log_dir, name);
    let link = |checkpoint: Option<&Checkpoint>| Link {
        segment: name.to_string(),
        size: checkpoint.map(|checkpoint| checkpoint.size),
        root: checkpoint.map(|checkpoint| encode_hash(&checkpoint.root)),
    };
    let damaged = |why: &str| Last {
        link: link(None),
        recovery: Some(Recovery {
            damage: Some(why.to_owned()),
            ..Recovery::default()
        }),
        checkpoint: None,
    };
    let Some(key) = dir.key()? else {
        return Ok(damaged("its key is missing or invalid"));
    };
    let origin = Origin {
        writer: key.writer.clone(),
        log,
        segment: name,
    };
    let checkpoint = match dir.checkpoint()? {
        None => None,
        Some(Some(found)) if found.origin == origin && found.is_signed_by(&key) => Some(found),
        Some(_) => return Ok(damaged("its checkpoint is invalid")),
    };
    let is_own = key == *own.public();
    if dir.finished_path().exists() {
        return Ok(match checkpoint {
            Some(checkpoint) => Last {
                link: link(Some(&checkpoint)),
                recovery: None,
                checkpoint: is_own.then_some(checkpoint),
            },
            None => damaged("its checkpoint is missing"),
        });
    }

    let mut segment = Segment::empty(dir, origin, name.time());
    if !replay(&mut segment, checkpoint.as_ref())? {
        return Ok(damaged("its events do not match its checkpoint"));
    }
    let recovery = Recovery {
        unsigned_events: segment.tree.size() - segment.signed,
        torn_bytes: remove_torn_end(&segment)?,
        damage: None,
    };
    let flush = segment.flush(is_own.then_some(own));
    flush.write()?;
    let checkpoint = segment.flushed(flush).or(checkpoint.filter(|_| is_own));
    if segment.signed == segment.tree.size() {
        segment.mark_finished()?;
    }
    Ok(Last {
        link: segment.link(),
        recovery: Some(recovery),
        checkpoint,
    })
}

/// Adds the events on disk to `segment`, up to the first one that is not whole. Returns whether they
/// match the checkpoint.
fn replay(segment: &mut Segment, checkpoint: Option<&Checkpoint>) -> io::Result<bool> {
    let mut bundle = Vec::new();
    loop {
        let number = segment.tree.size() / WIDTH;
        segment.dir.read_bundle(number, &mut bundle)?;
        for (index, frame) in (number * WIDTH..).zip(frames(&bundle)).take(WIDTH as usize) {
            // A power failure can leave zeros in the middle of a file.
            let is_whole = frame.is_intact && memchr::memchr(0, frame.event).is_none();
            if !is_whole || Head::of(frame.event).is_none_or(|head| head.index != index) {
                break;
            }
            let start = segment.bundle.len();
            let framed = &bundle[start..start + 2 + frame.event.len()];
            segment.bundle.extend_from_slice(framed);
            segment.push(leaf_hash(frame.event));
            if let Some(checkpoint) = checkpoint.filter(|c| c.size == index + 1) {
                if checkpoint.root != segment.tree.root() {
                    return Ok(false);
                }
                segment.restore_checkpoint();
            }
        }
        if segment.tree.size() < (number + 1) * WIDTH {
            return Ok(segment.signed == checkpoint.map_or(0, |checkpoint| checkpoint.size));
        }
    }
}

impl Segment {
    /// Takes note that the checkpoint on disk covers the events so far.
    fn restore_checkpoint(&mut self) {
        let size = self.tree.size();
        (self.synced, self.signed) = (size, size);
        self.unwritten.clear();
        let tiles = self.tree.partial_tiles();
        self.partial_files = tiles.iter().map(|tile| self.dir.tile_path(tile)).collect();
        let bundle = self.dir.bundle_path(size / WIDTH, size % WIDTH);
        self.partial_files.push(bundle);
    }
}

/// Removes what follows the events of `segment`. Returns the number of bytes.
fn remove_torn_end(segment: &Segment) -> io::Result<u64> {
    let (mut keep, mut removed) = (segment.bundle.len() as u64, 0);
    for number in segment.tree.size() / WIDTH.. {
        let path = segment.dir.bundle_path(number, WIDTH);
        let Some(file) = if_found(File::options().write(true).open(&path))? else {
            break;
        };
        let length = file.metadata()?.len();
        removed += length.saturating_sub(keep);
        match std::mem::take(&mut keep) {
            0 => fs::remove_file(&path)?,
            keep => file.set_len(keep.min(length))?,
        }
    }
    Ok(removed)
}
