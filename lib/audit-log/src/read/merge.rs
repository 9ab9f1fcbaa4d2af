//! Merges the logs of several nodes by time. Each change of the replicated state comes once,
//! although every node records it.
//!
//! The caller fetches the pages, from files or from servers.

use std::collections::{BTreeSet, VecDeque};

use super::{Cursor, Page, Position, Record, Start};
use crate::merkle::{Hash, sha256};
use crate::{LogName, SegmentName};

/// Unsigned changes that are remembered. Forgetting one can only repeat it.
const UNSIGNED_MAX: usize = 100_000;

/// A merge in progress. It holds one page of each stream.
pub struct Merge {
    streams: Vec<Stream>,
    cursor: Cursor,
    /// For copies: the unsigned changes that were returned.
    unsigned: Option<BTreeSet<Hash>>,
}

/// One log of one node or directory.
struct Stream {
    name: String,
    start: Start,
    records: VecDeque<Record>,
    has_more: bool,
    /// The end of the stream, if it has events that a node has lost. That node's own log is read past them.
    lost_until: Option<Position>,
}

impl Merge {
    /// A merge without streams that resumes at `cursor`.
    pub fn new(cursor: Cursor) -> Self {
        Self {
            streams: Vec::new(),
            cursor,
            unsigned: None,
        }
    }

    /// The same for copies, to which anybody can add unsigned events. Those never replace another event.
    pub fn of_copies(cursor: Cursor) -> Self {
        Self {
            unsigned: Some(BTreeSet::new()),
            ..Self::new(cursor)
        }
    }

    /// The name of the stream of a node's log.
    pub fn stream_name(node: u64, log: LogName) -> String {
        format!("node-{node}/{log}")
    }

    /// Reads a stream up to its current end: from where it was left, or else from `start`. Returns
    /// its number.
    pub fn open(&mut self, name: &str, start: Start) -> usize {
        let known = self.streams.iter().position(|stream| stream.name == name);
        let number = known.unwrap_or_else(|| {
            let resumed = self.cursor.positions.get(name).copied();
            self.streams.push(Stream {
                name: name.to_owned(),
                start: resumed.map_or(start, Start::At),
                records: VecDeque::new(),
                has_more: true,
                lost_until: None,
            });
            self.streams.len() - 1
        });
        self.streams[number].has_more = true;
        number
    }

    /// As [`Merge::open`], for the events between `from` and `end` that only a copy has.
    pub fn open_lost(&mut self, node: u64, log: LogName, from: Position, end: Position) -> usize {
        let prefix = format!("{}/", Self::stream_name(node, log));
        let began_at = |name: &str| {
            let (segment, index) = name.strip_prefix(&prefix)?.split_once('/')?;
            Some(Position {
                segment: SegmentName::parse(segment)?,
                index: index.parse().ok()?,
            })
        };
        // `from` moves when the copy deletes its oldest segment, so these events may have been read under another name.
        let streams = self.cursor.positions.iter();
        let earlier = streams.filter(|(name, _)| began_at(name).is_some_and(|at| at <= from));
        let start = earlier.map(|(_, read)| *read).fold(from, Position::max);
        let name = format!("{prefix}{}/{}", from.segment, from.index);
        let number = self.open(&name, Start::At(start));
        self.streams[number].lost_until = Some(end);
        number
    }

    /// The streams that need their next page, and where it begins. Empty at the end of all streams,
    /// and while [`Merge::pop`] has events.
    pub fn needed(&self) -> Vec<(usize, Start)> {
        let streams = self.streams.iter().enumerate();
        let needy = streams.filter(|(_, stream)| stream.needs_page());
        needy
            .map(|(number, stream)| (number, stream.start))
            .collect()
    }

    /// Supplies a needed page.
    pub fn supply(&mut self, number: usize, mut page: Page) {
        let stream = &mut self.streams[number];
        if let Some(end) = stream.lost_until.filter(|end| page.next >= Some(*end)) {
            page.records.retain(|record| record.end() <= end);
            (page.next, page.has_more) = (Some(end), false);
        }
        stream.records = page.records.into();
        stream.has_more = page.has_more;
        stream.start = page.next.map_or(Start::Oldest, Start::At);
        if stream.records.is_empty() {
            self.advance(number, None);
        }
    }

    /// Continues without a stream whose page cannot be read. Its position stays.
    pub fn skip(&mut self, number: usize) {
        self.streams[number].has_more = false;
    }

    /// The earliest event. `None` if a page is needed first, and at the end.
    pub fn pop(&mut self) -> Option<Record> {
        loop {
            if self.streams.iter().any(Stream::needs_page) {
                return None;
            }
            let streams = self.streams.iter().enumerate();
            let heads = streams.filter_map(|(n, stream)| Some((stream.records.front()?.time, n)));
            let (_, number) = heads.min()?;
            let record = self.streams[number].records.pop_front()?;
            let is_new = self.is_new(&record, self.streams[number].lost_until.is_some());
            self.advance(number, Some(record.end()));
            // An archive has a segment twice if its node has joined again under a new ID.
            for other in number + 1..self.streams.len() {
                if self.streams[other].records.front() == Some(&record) {
                    self.streams[other].records.pop_front();
                    self.advance(other, Some(record.end()));
                }
            }
            if is_new {
                return Some(record);
            }
        }
    }

    /// The place after all events that [`Merge::pop`] has returned.
    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    fn is_new(&mut self, record: &Record, is_lost: bool) -> bool {
        let (writer, log) = (&record.origin.writer, record.origin.log);
        // A node that joined again under a new ID still has the segments of its old one.
        let read = self
            .cursor
            .positions
            .get(&Self::stream_name(writer.node, log));
        if self.unsigned.is_none() && !is_lost && read.is_some_and(|read| record.end() <= *read) {
            return false;
        }
        let Some(change) = record.change() else {
            return true;
        };
        let Some(returned) = self.unsigned.as_mut().filter(|_| record.is_unsigned) else {
            return self.cursor.is_first(&writer.cluster, &change);
        };
        if returned.len() >= UNSIGNED_MAX {
            returned.clear();
        }
        let (_, content) = record.json.split_once(",\"event\":").unwrap_or_default();
        !self.cursor.has(&writer.cluster, &change)
            && returned.insert(sha256(&[writer.cluster.as_bytes(), content.as_bytes()]))
    }

    /// Moves the cursor past an event, or past the page if that has no more.
    fn advance(&mut self, number: usize, past_event: Option<Position>) {
        let stream = &self.streams[number];
        let position = match stream.start {
            Start::At(end) if stream.records.is_empty() => Some(end),
            _ => past_event,
        };
        if let Some(position) = position {
            self.cursor.positions.insert(stream.name.clone(), position);
        }
    }
}

impl Stream {
    fn needs_page(&self) -> bool {
        self.has_more && self.records.is_empty()
    }
}
