//! Searches the files of one log. It reads every bundle within the time range that no [`Index`] rules out.

use std::io;
use std::path::Path;
use std::time::Duration;

use chancery_base::environment::Stopwatch;

use super::filter::Matcher;
use super::{Change, Filter, Match, Page, Position, Record, Start};
use crate::bundle::{Frame, frames};
use crate::event::Head;
use crate::extract::{Extract, Extracts};
use crate::index::{Key, Stamp};
use crate::layout::{SegmentDir, segments};
use crate::merkle::WIDTH;
use crate::{Checkpoint, Index, LogName, Origin, SegmentName, Timestamp, Writer};

/// A page ends after this many bytes of events, or after this time.
const PAGE_BYTES: usize = 512 << 10;
const PAGE_TIME: Duration = Duration::from_secs(1);
/// Most warnings of a page.
const WARNINGS_MAX: usize = 8;
/// Name of the event about a period in which the node could not write events.
const LOST: &str = "events_lost";

/// One page of the log `log` in the audit directory `directory`. A server may write to it meanwhile.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn page(directory: &Path, log: LogName, start: Start, filter: &Filter) -> io::Result<Page> {
    indexed_page(directory, log, start, filter, None)
}

/// The same with the index of that log, which it uses and completes if the first match is no prefix.
///
/// # Errors
/// As [`page`].
pub fn indexed_page(
    directory: &Path,
    log: LogName,
    start: Start,
    filter: &Filter,
    index: Option<&Index>,
) -> io::Result<Page> {
    let exact = filter.matches.first().filter(|first| !first.is_prefix);
    let keys = |first: &Match| {
        let values = first.values.iter().map(String::as_str);
        values.chain([LOST]).map(Key::of).collect()
    };
    let log_dir = directory.join(log.as_str());
    let names = segments(&log_dir)?;
    let from = match start {
        Start::Oldest => None,
        Start::At(position) => Some(position),
        Start::Last(count) => before_end(&log_dir, &names, count)?,
    };
    let mut scan = Scan {
        log,
        filter,
        matcher: Matcher::new(&filter.matches),
        index: index.and_then(|index| Some((index, keys(exact?)))),
        began: Stopwatch::start(),
        bytes: 0,
        page: Page {
            next: from,
            ..Page::default()
        },
    };
    if let Some(oldest) = names.first() {
        scan.warn_of_deleted(&SegmentDir::new(&log_dir, *oldest), *oldest, from)?;
    }
    let extracts = Extracts::of(&log_dir);
    let mut extracted = extracts.names()?;
    extracted.retain(|name| Some(name) < names.first());
    for (number, segment) in extracted.iter().chain(&names).copied().enumerate() {
        let index = match from {
            Some(from) if segment < from.segment => continue,
            Some(from) if segment == from.segment => from.index,
            _ => 0,
        };
        let at = Position { segment, index };
        match number < extracted.len() {
            true => scan.extract(&extracts.read(segment)?, at),
            false => scan.segment(&SegmentDir::new(&log_dir, segment), at)?,
        }
        if scan.page.has_more {
            break;
        }
    }
    Ok(scan.page)
}

/// The newest change in the admin log of an audit directory, and the node that recorded it.
///
/// # Errors
/// As [`page`].
pub fn last_change(directory: &Path) -> io::Result<Option<(Writer, Change)>> {
    let log_dir = directory.join(LogName::Admin.as_str());
    let mut bundle = Vec::new();
    for name in segments(&log_dir)?.into_iter().rev() {
        let dir = SegmentDir::new(&log_dir, name);
        for number in (0..dir.size()?.div_ceil(WIDTH)).rev() {
            dir.read_bundle(number, &mut bundle)?;
            let changes = frames(&bundle).filter_map(|frame| Change::of(frame.event));
            if let Some(change) = changes.last() {
                return Ok(dir.key()?.map(|key| (key.writer, change)));
            }
        }
    }
    Ok(None)
}

/// The position `count` events before the end; `None` if the log has fewer.
fn before_end(
    log_dir: &Path,
    names: &[SegmentName],
    mut count: u64,
) -> io::Result<Option<Position>> {
    for segment in names.iter().copied().rev() {
        let size = SegmentDir::new(log_dir, segment).size()?;
        match size.checked_sub(count) {
            Some(index) => return Ok(Some(Position { segment, index })),
            None => count -= size,
        }
    }
    Ok(None)
}

struct Scan<'a> {
    log: LogName,
    filter: &'a Filter,
    matcher: Matcher,
    /// With the values of which a bundle needs one to be read.
    index: Option<(&'a Index, Vec<Key>)>,
    began: Stopwatch,
    bytes: usize,
    page: Page,
}

impl Scan<'_> {
    /// Warns if the reader asks for events before the oldest segment, and there were some.
    fn warn_of_deleted(
        &mut self,
        dir: &SegmentDir,
        oldest: SegmentName,
        from: Option<Position>,
    ) -> io::Result<()> {
        // After a clock was ahead, names are later than the events.
        let begins = dir.first_time(0)?.unwrap_or(oldest.time());
        let is_wanted = match from {
            Some(from) => from.segment < oldest,
            None => self.filter.since.is_some_and(|since| since < begins),
        };
        let Some(link) = is_wanted.then(|| dir.link()).transpose()?.flatten() else {
            return Ok(());
        };
        let has_read_all = |from: Position| {
            from.segment.to_string() == link.segment && Some(from.index) >= link.size
        };
        if !from.is_some_and(has_read_all) {
            let rest = match dir
                .0
                .parent()
                .is_some_and(|log| Extracts::of(log).0.exists())
            {
                true => ", except the latest cluster-wide changes",
                false => "",
            };
            self.warn(format!("events before {begins} are deleted{rest}"));
        }
        Ok(())
    }

    /// Adds the events of an extract from `at` on, until the page is full.
    fn extract(&mut self, file: &[u8], at: Position) {
        let Some(extract) = Extract::parse(file) else {
            return self.warn_of_damage(at.segment);
        };
        let Checkpoint { origin, size, .. } = &extract.checkpoint;
        for event in extract.events() {
            let index = Head::of(event).map_or(0, |head| head.index);
            if index < at.index || !self.matcher.matches(event) {
                continue;
            }
            if self.bytes >= PAGE_BYTES && index > at.index {
                (self.page.next, self.page.has_more) = (Some(Position { index, ..at }), true);
                return;
            }
            self.event(
                origin,
                Frame {
                    event,
                    is_intact: true,
                },
                false,
            );
        }
        self.page.next = Some(Position {
            index: at.index.max(*size),
            ..at
        });
        self.page.has_more = at.index < *size && self.began.elapsed() >= PAGE_TIME;
    }

    /// Adds the events of a segment from `at` on, until the page is full.
    fn segment(&mut self, dir: &SegmentDir, mut at: Position) -> io::Result<()> {
        let Some(key) = dir.key()? else {
            self.warn_of_damage(at.segment);
            return Ok(());
        };
        let origin = Origin {
            writer: key.writer.clone(),
            log: self.log,
            segment: at.segment,
        };
        // Read before the events, so that a growing segment never seems too short.
        let is_valid = |found: &Checkpoint| found.origin == origin && found.is_signed_by(&key);
        let signed = dir
            .checkpoint()?
            .flatten()
            .filter(is_valid)
            .map_or(0, |found| found.size);
        if let Some(since) = self
            .filter
            .since
            .filter(|_| at.index == 0 && !self.includes_valid())
        {
            // The times of unsigned events must not hide signed ones.
            at.index = dir.last_bundle_before(since, signed)? * WIDTH;
        }
        let mut bundle = Vec::new();
        loop {
            let number = at.index / WIDTH;
            if let Some(until) = self.filter.until
                && dir.first_time(number)?.is_some_and(|first| first > until)
            {
                return Ok(());
            }
            if !self.read_bundle(dir, at, signed, &mut bundle)? {
                at.index = (number + 1) * WIDTH;
                self.page.next = Some(at);
                if self.began.elapsed() >= PAGE_TIME {
                    self.page.has_more = true;
                    return Ok(());
                }
                continue;
            }
            self.warn_of_lost(&bundle);
            let may_match = self.matcher.may_match_in(&bundle);
            let unread = frames(&bundle).take(WIDTH as usize);
            for frame in unread.skip((at.index % WIDTH) as usize) {
                if may_match && self.matcher.matches(frame.event) {
                    // A full page ends at a match. Another position could reveal text in other events.
                    if self.bytes >= PAGE_BYTES {
                        self.page.has_more = true;
                        break;
                    }
                    self.event(&origin, frame, at.index >= signed);
                }
                at.index += 1;
            }
            self.page.next = Some(at);
            let is_last = at.index / WIDTH == number;
            self.page.has_more |= !is_last && self.began.elapsed() >= PAGE_TIME;
            if self.page.has_more {
                return Ok(());
            }
            if is_last {
                if at.index < signed {
                    self.warn_of_damage(at.segment);
                }
                return Ok(());
            }
        }
    }

    /// Reads the bundle at a position. Returns false instead if it is full and has nothing for this search.
    fn read_bundle(
        &self,
        dir: &SegmentDir,
        at: Position,
        signed: u64,
        bundle: &mut Vec<u8>,
    ) -> io::Result<bool> {
        let number = at.index / WIDTH;
        let stamp =
            || std::fs::metadata(dir.bundle_path(number, WIDTH)).map(|file| Stamp::of(&file));
        // The stamp is taken first, so a change during the read makes the new filter invalid.
        let indexed = self
            .index
            .as_ref()
            .and_then(|index| Some((index, stamp().ok()?)));
        let Some(((index, keys), stamp)) = indexed else {
            return dir.read_bundle(number, bundle).map(|_| true);
        };
        let place = (at.segment, number);
        let known = index.may_have(place, stamp, keys);
        if known == Some(false) {
            return Ok(false);
        }
        let may_add = known.is_none() && number < signed / WIDTH && index.is_settled(stamp);
        dir.read_bundle(number, bundle)?;
        if may_add && frames(bundle).take_while(|frame| frame.is_intact).count() as u64 == WIDTH {
            index.add(place, stamp, bundle);
        }
        Ok(true)
    }

    /// Adds an event if it is within the time range.
    fn event(&mut self, origin: &Origin, frame: Frame<'_>, is_unsigned: bool) {
        let Some(time) = Head::of(frame.event).and_then(|head| head.time()) else {
            return self.warn_of_damage(origin.segment);
        };
        let is_early = |since: Timestamp| {
            let is_valid = || self.matcher.valid_until(frame.event) >= Some(since);
            time < since && !(self.includes_valid() && is_valid())
        };
        if self.filter.since.is_some_and(is_early) || self.filter.until.is_some_and(|t| time > t) {
            return;
        }
        let json = str::from_utf8(frame.event.trim_ascii_end()).ok();
        let json = json.filter(|_| frame.is_intact);
        match json.and_then(|json| Record::new(origin.clone(), json.to_owned())) {
            Some(record) => {
                self.bytes += frame.event.len();
                self.page.records.push(Record {
                    is_unsigned,
                    ..record
                });
            }
            None => self.warn_of_damage(origin.segment),
        }
    }

    /// Warns of the periods after `since` in which the node could not write events.
    fn warn_of_lost(&mut self, bundle: &[u8]) {
        if self.filter.since.is_none() || memchr::memmem::find(bundle, LOST.as_bytes()).is_none() {
            return;
        }
        for frame in frames(bundle) {
            if let Some(end) = Head::of(frame.event)
                .filter(|head| head.name == LOST.as_bytes())
                .and_then(|head| head.time())
                && Some(end) >= self.filter.since
                && let Ok(event) = serde_json::from_slice::<serde_json::Value>(frame.event)
                && event["count"] != 0
            {
                let start = event["since"]
                    .as_str()
                    .and_then(Timestamp::parse)
                    .unwrap_or(end);
                self.warn(format!("events from {start} to {end} could not be written"));
            }
        }
    }

    fn includes_valid(&self) -> bool {
        self.filter.includes_valid && self.log == LogName::Issuance
    }

    fn warn_of_damage(&mut self, segment: SegmentName) {
        self.warn(format!(
            "segment {segment} is damaged, and events were skipped; run `chancery audit verify`"
        ));
    }

    fn warn(&mut self, warning: String) {
        let warnings = &mut self.page.warnings;
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
}
