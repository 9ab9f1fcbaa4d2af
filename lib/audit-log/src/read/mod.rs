//! Reads events: one page of one log at a time ([`page`]), and the pages of several logs in the
//! order of time ([`Merge`]).
//!
//! Reading checks no hash of an event; that is the job of [`crate::verify`].

mod cursor;
mod filter;
mod merge;
mod scan;

use serde::Deserialize;

pub use self::cursor::Cursor;
pub use self::filter::{Filter, Match};
pub use self::merge::Merge;
pub use self::scan::{indexed_page, last_change, page};
use crate::event::Head;
use crate::{Origin, SegmentName, Timestamp};

/// A place in a log: before the event with this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The segment.
    pub segment: SegmentName,
    /// Index within the segment.
    pub index: u64,
}

/// Where a page begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the oldest event.
    Oldest,
    /// At this position.
    At(Position),
    /// This many events before the end.
    Last(u64),
}

/// Events of one log, in its order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Those that met the filter. There may be none although more follow.
    pub records: Vec<Record>,
    /// Where the next page begins; `None` if the log is empty.
    pub next: Option<Position>,
    /// The page ends before the log does.
    pub has_more: bool,
    /// Why events may be missing: retention has deleted them, or files are damaged.
    pub warnings: Vec<String>,
}

/// An event that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its segment.
    pub origin: Origin,
    /// Its index there.
    pub index: u64,
    /// When it was written.
    pub time: Timestamp,
    /// It comes from files, and no checkpoint covers it. In a copy, anybody could have added it.
    pub is_unsigned: bool,
    /// The event without its line break.
    json: String,
}

impl Record {
    /// `None` unless `json` is one line that begins and ends as events do.
    pub fn new(origin: Origin, json: String) -> Option<Self> {
        let head = Head::of(json.as_bytes())?;
        let (index, time) = (head.index, head.time()?);
        let is_line =
            json.ends_with('}') && memchr::memchr2(b'\n', b'\r', json.as_bytes()).is_none();
        is_line.then_some(Self {
            origin,
            index,
            time,
            is_unsigned: false,
            json,
        })
    }

    /// The event as it is stored.
    pub fn json(&self) -> &str {
        &self.json
    }

    /// Whether it is the event with which every segment begins.
    pub fn begins_segment(&self) -> bool {
        self.index == 0
    }

    /// The event with its origin in the field `source`, and a line break.
    pub fn line(&self) -> String {
        let Origin {
            writer,
            log,
            segment,
        } = &self.origin;
        let (cluster, node) = (&writer.cluster, writer.node);
        let mark = if self.is_unsigned {
            ",\"unsigned\":true"
        } else {
            ""
        };
        let event = &self.json[..self.json.len() - 1];
        format!(
            "{event},\"source\":{{\"cluster\":\"{cluster}\",\"node\":{node},\"log\":\"{log}\",\"segment\":\"{segment}\"{mark}}}}}\n"
        )
    }

    /// Its place in the Raft log, if it is a change of the replicated state.
    pub fn change(&self) -> Option<Change> {
        Change::of(self.json.as_bytes())
    }

    /// The position after it.
    fn end(&self) -> Position {
        Position {
            segment: self.origin.segment,
            index: self.index.saturating_add(1),
        }
    }
}

/// The fields of the event `state_changed` that are the same on every node, and identify the change.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Change {
    /// Index of the log entry.
    pub log_index: u64,
    /// Position among the events of that log entry, from 0.
    pub item: u32,
    /// Number of these events.
    pub items: u32,
    /// The log entries after this one and before `log_index` have no events.
    pub previous_index: u64,
    /// The leader's time; missing if it did not trust its clock.
    pub committed_at: Option<String>,
}

impl Change {
    /// Name of the event.
    pub const EVENT: &str = "state_changed";

    fn of(event: &[u8]) -> Option<Self> {
        let is_change = Head::of(event)?.name == Self::EVENT.as_bytes();
        is_change.then(|| serde_json::from_slice(event).ok())?
    }

    /// `committed_at`, or the start of the epoch.
    pub fn time(&self) -> Timestamp {
        let time = self.committed_at.as_deref().and_then(Timestamp::parse);
        time.unwrap_or_default()
    }
}
