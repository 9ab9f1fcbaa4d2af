//! The copies that a server keeps of other servers' logs, so that events outlive the server that wrote them.
//!
//! They are in the folder [`FOLDER`] of the audit directory, in the layout of an [archive], so each
//! one is an ordinary audit directory. Unlike an archive they have a retention, which the holder applies by itself:
//! the server that wrote a log cannot delete from its copy.

mod keep;
mod lost;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

pub use self::keep::Copies;
pub use self::lost::{Lost, lost};
pub use self::retention::Role;
use crate::archive::{self, Piece, Wanted, parts};
use crate::layout::{SegmentDir, writers};
use crate::read::{self, Filter, Page, Position, Start};
use crate::{LogName, SegmentName, Timestamp, Writer};

/// Name of the folder with the copies in an audit directory.
pub const FOLDER: &str = "peer-copies";

/// The logs that are copied. All servers record the same checkpoints.
pub const LOGS: [LogName; 3] = [LogName::Admin, LogName::Issuance, LogName::Refusals];

/// How far the copy of one log reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogCopy {
    /// The node from which it was copied.
    pub writer: Writer,
    /// The log.
    pub log: LogName,
    /// Its oldest segment.
    pub first: SegmentName,
    /// The position after its last event.
    pub end: Position,
    /// Time of that event.
    pub last_event_at: Timestamp,
}

/// The copies in an audit directory, each an audit directory itself; sorted by cluster, node and age.
///
/// # Errors
/// A folder exists, but cannot be listed.
pub fn directories(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let parts = parts::all(&directory.join(FOLDER))?;
    Ok(parts.into_iter().map(|part| part.directory).collect())
}

/// The copies in these audit directories that stand in for a node whose own logs are not among them. Of several
/// copies of one node, it returns the one with the latest event.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn of_missing_nodes(directories: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let mut present = BTreeSet::new();
    let mut best = BTreeMap::<Writer, (Timestamp, &PathBuf)>::new();
    for directory in directories {
        // Reading that log will report the error.
        present.extend(writers(directory, LogName::Admin).unwrap_or_default());
        for copy in list(directory)? {
            let found = (copy.last_event_at, directory);
            let known = best.entry(copy.writer).or_insert(found);
            *known = found.max(*known);
        }
    }
    let mut found = Vec::new();
    for (writer, (_, holder)) in best {
        if !present.contains(&writer) {
            let parts = parts::all(&holder.join(FOLDER))?.into_iter();
            let of_writer = parts.filter(|part| part.writer == writer);
            found.extend(of_writer.map(|part| part.directory));
        }
    }
    Ok(found)
}

/// The copies in an audit directory, by node and log.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn list(directory: &Path) -> io::Result<Vec<LogCopy>> {
    let root = directory.join(FOLDER);
    let mut copies = Vec::new();
    for writer in copied_nodes(&root)? {
        for log in LOGS {
            let parts = parts::of_log(&root, &writer, log)?;
            let Some((oldest, newest)) = parts.first().zip(parts.last()) else {
                continue;
            };
            let segment = newest.segments[newest.segments.len() - 1];
            let dir = SegmentDir::new(&newest.directory.join(log.as_str()), segment);
            let index = dir.size()?;
            let last_event_at = dir.last_time(index.saturating_sub(1))?;
            copies.push(LogCopy {
                writer: writer.clone(),
                log,
                first: oldest.segments[0],
                end: Position { segment, index },
                last_event_at: last_event_at.unwrap_or(segment.time()),
            });
        }
    }
    Ok(copies)
}

/// As [`read::page`], from the copy of the log of `writer`.
///
/// # Errors
/// There is no such copy, or it cannot be read.
pub fn page(
    directory: &Path,
    writer: &Writer,
    log: LogName,
    start: Start,
    filter: &Filter,
) -> io::Result<Page> {
    let parts = parts::of_log(&directory.join(FOLDER), writer, log)?;
    let number = match start {
        Start::Oldest => 0,
        Start::Last(_) => parts.len().saturating_sub(1),
        Start::At(at) => parts
            .iter()
            .rposition(|part| part.segments[0] <= at.segment)
            .unwrap_or(0),
    };
    let part = parts
        .get(number)
        .ok_or_else(|| io::Error::other(format!("there is no copy of node {}", writer.node)))?;
    let mut page = read::page(&part.directory, log, start, filter)?;
    if let Some(next) = parts.get(number + 1).filter(|_| !page.has_more) {
        let segment = next.segments[0];
        page.next = Some(Position { segment, index: 0 });
        page.has_more = true;
        if filter.since.is_none_or(|since| since < segment.time())
            && lost::before_part(&parts, number + 1, log)?.is_none()
        {
            let warning = format!("its copy lacks some events before {}", segment.time());
            page.warnings.push(warning);
        }
    }
    Ok(page)
}

/// As [`archive::piece`], from the copy of the log of `writer`.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn piece(
    directory: &Path,
    writer: &Writer,
    log: LogName,
    wanted: Wanted,
) -> io::Result<Option<Piece>> {
    let parts = parts::of_log(&directory.join(FOLDER), writer, log)?;
    for (number, part) in parts.iter().enumerate() {
        if let Some(mut piece) = archive::piece(&part.directory, log, wanted)? {
            piece.is_newest &= number + 1 == parts.len();
            return Ok(Some(piece));
        }
    }
    Ok(None)
}

/// Whether an audit directory is one of [`directories`].
pub(crate) fn is_copy(directory: &Path) -> bool {
    let root = directory.ancestors().nth(2);
    root.is_some_and(|root| root.ends_with(FOLDER))
}

fn copied_nodes(root: &Path) -> io::Result<BTreeSet<Writer>> {
    let parts = parts::all(root)?;
    Ok(parts.into_iter().map(|part| part.writer).collect())
}
