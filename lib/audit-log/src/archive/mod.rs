//! Copies a log incrementally, so that it outlives its node and its retention.
//!
//! The node sends events and checkpoints, and the archive computes all other files. So a node can neither choose a
//! path, nor change or delete a signed event that was copied.
//!
//! The copy of a node is the audit directory `CLUSTER/node-ID`. If events are missing before a segment, its log
//! continues in `node-ID.2`, and so on: each directory is an unbroken chain.

mod copy;
pub(crate) mod parts;
mod source;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use chancery_base::replace_file;

use self::copy::{SegmentCopy, Verified, lines};
pub use self::source::{Piece, Wanted, count_events, piece};
use crate::event::Link;
use crate::extract::Extracts;
use crate::layout::{SegmentDir, if_found, segments};
use crate::read::Position;
use crate::write::files::{create_dir, sync_dir};
use crate::{Checkpoint, LogName, PublicKey, SegmentName, Writer};

/// Bytes that wait in memory until they are checked. No segment or extract is larger.
const BYTES_MAX: usize = 256 << 20;
/// Most of them that are allocated before they arrive.
const RESERVED_BYTES_MAX: u64 = 32 << 20;
/// An index beyond the end of every segment.
const END: u64 = 1 << 40;

/// The copy of one log of one node.
pub struct Archive {
    home: PathBuf,
    log: LogName,
    /// Number of the directory that takes new segments, from 1.
    part: u32,
    last: Option<SegmentCopy>,
    next: Option<Position>,
}

/// What was added to an archive.
#[derive(Debug, Default)]
pub struct Copied {
    /// Number of events.
    pub events: u64,
    /// Events that the archive will never have.
    pub gaps: Vec<String>,
}

impl Archive {
    /// Finds the end of the copy below `root`.
    ///
    /// # Errors
    /// The copy cannot be read, or its last segment is damaged.
    pub fn open(root: &Path, node: &Writer, log: LogName) -> io::Result<Self> {
        let mut archive = Self {
            home: parts::home(root, node),
            log,
            part: parts::of_log(root, node, log)?
                .pop()
                .map_or(1, |last| last.number),
            last: None,
            next: None,
        };
        let log_dir = archive.log_dir(archive.part);
        if let Some(segment) = segments(&log_dir)?.pop() {
            let last = SegmentCopy::open(&SegmentDir::new(&log_dir, segment))?;
            archive.next = Some(Position {
                segment,
                index: last.tree.size(),
            });
            archive.last = Some(last);
        }
        Ok(archive)
    }

    /// Copies what the node has signed since the last call. `fetch` calls [`piece`] on that node.
    ///
    /// # Errors
    /// Those of `fetch` and of the disk. The next call continues.
    pub async fn update(
        &mut self,
        copied: &mut Copied,
        mut fetch: impl AsyncFnMut(Wanted) -> io::Result<Option<Piece>>,
    ) -> io::Result<()> {
        while let Some(mut piece) = fetch(Wanted {
            from: self.next,
            is_extract: false,
        })
        .await?
        {
            let Position { segment, index } = piece.at;
            if !follows(self.next, &piece) || !(index + 1..END).contains(&piece.size) {
                return Err(unwanted());
            }
            let end = complete(&mut piece, false, &mut fetch).await?;
            let checked = self.check(&piece).filter(|_| end >= piece.size);
            let Some((mut copy, verified)) = checked else {
                copied.gaps.push(format!("segment {segment} differs from what the node signed or sent before; its events from {index} on are not copied"));
                self.next = Some(Position {
                    segment,
                    index: END,
                });
                continue;
            };
            if self.next == Some(piece.at) {
                copy.extend(&piece.data, verified.as_ref(), piece.size)?;
            } else {
                let is_gap = self.last.is_some() && !self.is_continued_by(&piece);
                let log_dir = self.log_dir(self.part + u32::from(is_gap));
                if is_gap || self.last.is_none() {
                    copy_extracts(&log_dir, segment, &mut fetch).await?;
                }
                create(&log_dir, &mut copy, &piece, verified.as_ref())?;
                self.part += u32::from(is_gap);
                copied.gaps.extend(is_gap.then(|| {
                    format!(
                        "some events before {} were deleted or damaged before they were copied",
                        segment.time()
                    )
                }));
            }
            copied.events += piece.size - index;
            (self.last, self.next) = (
                Some(copy),
                Some(Position {
                    segment,
                    index: piece.size,
                }),
            );
            if piece.is_newest {
                break;
            }
        }
        Ok(())
    }

    /// The copy that the piece extends, and its new checkpoint. `None` if they do not match.
    fn check(&self, piece: &Piece) -> Option<(SegmentCopy, Option<Verified>)> {
        let copy = match self.next == Some(piece.at) {
            true => self
                .last
                .clone()
                .filter(|last| last.tree.size() == piece.at.index)?,
            false => SegmentCopy::empty(SegmentDir(PathBuf::new()), PublicKey::parse(&piece.key)?),
        };
        let Some(signed) = Checkpoint::parse(&piece.checkpoint) else {
            return (piece.at.index == 0 && !piece.is_newest).then_some((copy, None));
        };
        let is_right = (signed.origin.log, signed.origin.segment) == (self.log, piece.at.segment)
            && (signed.size == piece.size || signed.size < piece.size && !piece.is_newest);
        let verified = copy.verify(&piece.data, is_right.then_some(signed)?)?;
        Some((copy, Some(verified)))
    }

    /// Whether the first event of a new segment names the end of the copy.
    fn is_continued_by(&self, piece: &Piece) -> bool {
        lines(&piece.data)
            .next()
            .and_then(Link::of)
            .zip(self.next)
            .is_some_and(|(link, end)| {
                link.segment == end.segment.to_string() && link.size == Some(end.index)
            })
    }

    fn log_dir(&self, part: u32) -> PathBuf {
        let extension = if part == 1 {
            String::new()
        } else {
            part.to_string()
        };
        self.home.with_extension(extension).join(self.log.as_str())
    }
}

/// Whether the archive below `root` has the event before the position `end`.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn has_event(root: &Path, node: &Writer, log: LogName, end: Position) -> io::Result<bool> {
    let parts = parts::of_log(root, node, log)?;
    let Some(part) = parts
        .iter()
        .find(|part| part.segments.contains(&end.segment))
    else {
        return Ok(false);
    };
    let segment = SegmentDir::new(&part.directory.join(log.as_str()), end.segment);
    Ok(segment.size()? >= end.index)
}

/// Whether a piece begins at `from`, or at the start of a later segment.
fn follows(from: Option<Position>, piece: &Piece) -> bool {
    !piece.data.is_empty()
        && (from == Some(piece.at) || piece.at.index == 0 && from < Some(piece.at))
}

fn unwanted() -> io::Error {
    io::Error::other("the node sent data that was not requested")
}

/// Adds the rest of its segment or extract to a piece, which must not be empty. Returns the index of the end.
async fn complete(
    piece: &mut Piece,
    is_extract: bool,
    fetch: &mut impl AsyncFnMut(Wanted) -> io::Result<Option<Piece>>,
) -> io::Result<u64> {
    let count = |data: &[u8]| {
        if is_extract {
            data.len() as u64
        } else {
            lines(data).count() as u64
        }
    };
    let mut end = Position {
        index: piece.at.index + count(&piece.data),
        ..piece.at
    };
    if !is_extract {
        // Growing would copy the data several times. The other events are about as long as these.
        let bytes_each = piece.data.len() as u64 / (end.index - piece.at.index) * 9 / 8;
        let missing = piece.size.saturating_sub(end.index);
        let bytes = missing.saturating_mul(bytes_each).min(RESERVED_BYTES_MAX);
        piece.data.reserve_exact(bytes as usize);
    }
    while (is_extract || end.index < piece.size)
        && let Some(more) = fetch(Wanted {
            from: Some(end),
            is_extract,
        })
        .await?
        .filter(|more| more.at == end)
    {
        if more.data.is_empty() || piece.data.len() > BYTES_MAX {
            return Err(unwanted());
        }
        end.index += count(&more.data);
        piece.data.extend(more.data);
    }
    Ok(end.index)
}

/// Copies what is left of the segments before `oldest`, into a log that has no segment yet.
async fn copy_extracts(
    log_dir: &Path,
    oldest: SegmentName,
    fetch: &mut impl AsyncFnMut(Wanted) -> io::Result<Option<Piece>>,
) -> io::Result<()> {
    let (extracts, mut from) = (Extracts::of(log_dir), None);
    if_found(fs::remove_dir_all(&extracts.0))?;
    while let Some(mut piece) = fetch(Wanted {
        from,
        is_extract: true,
    })
    .await?
    .filter(|piece| piece.at.segment < oldest)
    {
        if !follows(from, &piece) || piece.at.index != 0 {
            return Err(unwanted());
        }
        let index = complete(&mut piece, true, fetch).await?;
        create_dir(&extracts.0)?;
        replace_file(&extracts.path(piece.at.segment), &piece.data)?;
        from = Some(Position { index, ..piece.at });
    }
    Ok(())
}

/// Writes a new segment. Its folder appears complete or not at all.
fn create(
    log_dir: &Path,
    copy: &mut SegmentCopy,
    piece: &Piece,
    verified: Option<&Verified>,
) -> io::Result<()> {
    let new = log_dir.join("new");
    if_found(fs::remove_dir_all(&new))?;
    create_dir(&new)?;
    copy.dir = SegmentDir(new.clone());
    replace_file(&copy.dir.key_path(), format!("{}\n", copy.key).as_bytes())?;
    copy.extend(&piece.data, verified, piece.size)?;
    copy.dir = SegmentDir::new(log_dir, piece.at.segment);
    fs::rename(new, &copy.dir.0)?;
    sync_dir(log_dir)
}
