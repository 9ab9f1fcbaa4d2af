//! Finds the events that only a copy has.
//!
//! The first event of a segment names the end of the one before. A node whose disk was set back names a place that its
//! copy has already passed, and a node whose log was deleted names none.

use std::io;
use std::path::Path;

use super::{FOLDER, LOGS, copied_nodes};
use crate::archive::parts::{self, LogPart};
use crate::layout::SegmentDir;
use crate::read::Position;
use crate::{LogName, SegmentName, Writer};

/// Events in a copy that their node no longer has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The node.
    pub writer: Writer,
    /// The log.
    pub log: LogName,
    /// The position before the first of them.
    pub from: Position,
    /// The position after the last.
    pub end: Position,
}

/// All such events in the copies of an audit directory.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn lost(directory: &Path) -> io::Result<Vec<Lost>> {
    let root = directory.join(FOLDER);
    let mut found = Vec::new();
    for writer in copied_nodes(&root)? {
        for log in LOGS {
            let parts = parts::of_log(&root, &writer, log)?;
            for number in 1..parts.len() {
                if let Some((from, end)) = before_part(&parts, number, log)? {
                    let writer = writer.clone();
                    found.push(Lost {
                        writer,
                        log,
                        from,
                        end,
                    });
                }
            }
        }
    }
    Ok(found)
}

/// The events that the node had lost when it began part `number` of its copy, which is not the first.
pub(super) fn before_part(
    parts: &[LogPart],
    number: usize,
    log: LogName,
) -> io::Result<Option<(Position, Position)>> {
    let dir =
        |part: &LogPart, segment| SegmentDir::new(&part.directory.join(log.as_str()), segment);
    let (earlier, later) = (&parts[number - 1], &parts[number]);
    let last = earlier.segments[earlier.segments.len() - 1];
    let end = Position {
        segment: last,
        index: dir(earlier, last).size()?,
    };
    let oldest = Position {
        segment: parts[0].segments[0],
        index: 0,
    };
    // The link to a damaged segment has no size. The node may lack any of its events.
    let linked = dir(later, later.segments[0]).link()?.and_then(|link| {
        Some(Position {
            segment: SegmentName::parse(&link.segment)?,
            index: link.size.unwrap_or(0),
        })
    });
    let from = linked.map_or(oldest, |linked| linked.max(oldest));
    Ok((from < end).then_some((from, end)))
}
