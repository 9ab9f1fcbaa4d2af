//! Writes one log of a node.
//!
//! One thread calls [`Log::append`], which only writes to the page cache. Another one calls the slow
//! methods, which sync, sign and delete; they block the first thread only to finish a segment.
//! A process never continues a segment of an earlier one.

mod extracts;
pub(crate) mod files;
mod recover;
mod retention;
mod segment;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use self::recover::Recovery;
pub use self::retention::Retention;
use self::retention::Sizes;
use self::segment::Segment;
use crate::event::Link;
use crate::layout::segments;
use crate::read::Position;
use crate::{Checkpoint, Events, Index, LogName, Origin, SegmentName, SigningKey, Timestamp};

/// If the clock steps back by more than this, a new segment begins. Smaller steps are hidden.
const CLOCK_STEP_MICROS: i64 = 1_000_000;
/// A segment that has grown this much past its size takes no more events, because retention cannot
/// delete it.
const OVERGROWN_BYTES: u64 = 128 << 20;

/// One log in an audit directory. Only one process may write to it.
pub struct Log {
    dir: PathBuf,
    name: LogName,
    key: Arc<SigningKey>,
    max_bytes: AtomicU64,
    max_age: Duration,
    /// See [`Log::protecting`].
    is_protected: Option<fn(&[u8]) -> bool>,
    index: Option<Arc<Index>>,
    /// Held during the slow methods. It is locked before `state`.
    sizes: Mutex<Sizes>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_recovered: bool,
    /// See [`Log::take_loss`].
    has_lost_files: bool,
    /// See [`Log::take_cut`].
    cut_at: Option<Timestamp>,
    open: Option<Segment>,
    /// The segment before the open or the next one.
    previous: Option<Link>,
    /// What was found in the last segment of the previous process, until an event has it.
    recovery: Option<Recovery>,
    checkpoint: Option<Checkpoint>,
}

impl Log {
    /// The log `name` in the audit directory `directory`. It touches no file yet.
    pub fn new(
        directory: &Path,
        name: LogName,
        key: Arc<SigningKey>,
        retention: Retention,
    ) -> Self {
        Self {
            dir: directory.join(name.as_str()),
            name,
            key,
            max_bytes: AtomicU64::new(retention.bytes),
            max_age: retention.age,
            is_protected: None,
            index: None,
            sizes: Mutex::default(),
            state: Mutex::default(),
        }
    }

    /// These events outlive a segment that is deleted before its age. They can use half of the size.
    #[must_use]
    pub fn protecting(self, is_protected: fn(&[u8]) -> bool) -> Self {
        let is_protected = Some(is_protected);
        Self {
            is_protected,
            ..self
        }
    }

    /// Keeps this index up to date.
    #[must_use]
    pub fn indexed(self, index: Arc<Index>) -> Self {
        let index = Some(index);
        Self { index, ..self }
    }

    /// Finishes the segment that the previous process left open, if there is one. Returns what it
    /// found, until the next event is appended.
    ///
    /// # Errors
    /// The files cannot be read or written. Call it again.
    pub fn recover(&self) -> io::Result<Option<Recovery>> {
        let mut state = self.state();
        if !state.is_recovered {
            if let Some(name) = segments(&self.dir)?.pop() {
                let last = recover::last_segment(&self.dir, self.name, name, &self.key)?;
                state.previous = Some(last.link);
                (state.recovery, state.checkpoint) = (last.recovery, last.checkpoint);
            }
            state.is_recovered = true;
        }
        Ok(state.recovery.clone())
    }

    /// Appends events. They survive the end of the process, and after [`Log::sync`] a power failure.
    ///
    /// # Errors
    /// Some or all of them are not in the log. Later events are not affected.
    pub fn append(&self, now: Timestamp, events: &Events) -> io::Result<()> {
        self.recover()?;
        let must_end = |open: &Segment| {
            now.micros() < open.last_time.micros() - CLOCK_STEP_MICROS
                || open.bytes() > self.retention().segment_bytes() + OVERGROWN_BYTES
        };
        let must_end = self.state().open.as_ref().is_some_and(must_end);
        if must_end {
            self.finish_segment()?;
        }
        self.append_to_segment(now, events)
    }

    /// Begins a segment if a copy has reached `copied`, and this log ends before that, as after a restore of the disk.
    /// The segment's link shows the copy which events are lost. The next event would do that too, but may be days away.
    ///
    /// # Errors
    /// The segment cannot be created.
    pub fn begin_segment_if_before(&self, now: Timestamp, copied: Position) -> io::Result<()> {
        let mut state = self.state();
        let end = state.previous.as_ref().and_then(|link| {
            Some(Position {
                segment: SegmentName::parse(&link.segment)?,
                index: link.size.unwrap_or(0),
            })
        });
        if state.is_recovered && state.open.is_none() && end < Some(copied) {
            let open = self.begin_segment(&mut state, now)?;
            state.open = Some(open);
        }
        Ok(())
    }

    fn append_to_segment(&self, now: Timestamp, events: &Events) -> io::Result<()> {
        let mut state = self.state();
        let mut open = match state.open.take() {
            Some(open) => open,
            None => self.begin_segment(&mut state, now)?,
        };
        let appended = open.append(now, events);
        state.open = Some(open);
        appended.inspect_err(|error| state.failed(error))
    }

    fn begin_segment(&self, state: &mut State, now: Timestamp) -> io::Result<Segment> {
        let previous = state.previous.as_ref();
        let mut first = Events::default();
        first
            .add("segment_started")
            .field("previous", previous)
            .optional("recovered", state.recovery.as_ref());
        let previous = previous.and_then(|link| SegmentName::parse(&link.segment));
        let origin = Origin {
            writer: self.key.public().writer.clone(),
            log: self.name,
            segment: SegmentName::next(previous, now),
        };
        let mut segment = Segment::create(&self.dir, origin, &self.key, now, &first)?;
        segment.index = self.index.clone();
        state.recovery = None;
        Ok(segment)
    }

    /// Returns when all events so far are on disk.
    ///
    /// # Errors
    /// A file cannot be written or synced.
    pub fn sync(&self) -> io::Result<()> {
        self.flush(&self.sizes(), None)
    }

    /// Syncs, and signs a checkpoint if the log has grown.
    ///
    /// # Errors
    /// As [`Log::sync`].
    pub fn sign(&self) -> io::Result<()> {
        self.flush(&self.sizes(), Some(&self.key))
    }

    /// Disk space that the next [`Log::sign`] needs for hashes and for its copy of the last events, beside a few
    /// small files.
    pub fn signing_bytes(&self) -> u64 {
        self.state().open.as_ref().map_or(0, Segment::signing_bytes)
    }

    /// Whether the files of an open segment were found deleted since the last call. Only one of the
    /// threads that write gets the error.
    pub fn take_loss(&self) -> bool {
        std::mem::take(&mut self.state().has_lost_files)
    }

    /// The last checkpoint that this node has signed.
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        self.state().checkpoint.clone()
    }

    fn flush(&self, _exclusive: &Sizes, key: Option<&SigningKey>) -> io::Result<()> {
        let pending = |open: &Segment| (open.origin.segment, open.flush(key));
        let Some((name, flush)) = self.state().open.as_ref().map(pending) else {
            return Ok(());
        };
        let written = flush.write();
        let mut state = self.state();
        // A failed append may have ended the segment meanwhile.
        let Some(open) = state
            .open
            .as_mut()
            .filter(|open| open.origin.segment == name)
        else {
            return written;
        };
        match &written {
            Ok(()) => state.checkpoint = open.flushed(flush).or(state.checkpoint.take()),
            Err(error) => state.failed(error),
        }
        written
    }

    /// Finishes the open segment if it is large or old enough. Returns whether it did.
    ///
    /// # Errors
    /// As [`Log::finish_segment`].
    pub fn rotate(&self, now: Timestamp) -> io::Result<bool> {
        let is_due = |open: &Segment| {
            open.bytes() >= self.retention().segment_bytes()
                || now.micros() - open.first_time.micros() >= self.retention().segment_micros()
        };
        let is_due = self.state().open.as_ref().is_some_and(is_due);
        if is_due {
            self.finish_segment()?;
        }
        Ok(is_due)
    }

    /// Signs the open segment and ends it. The next event begins a new one.
    ///
    /// # Errors
    /// As [`Log::sync`]. The segment stays open.
    pub fn finish_segment(&self) -> io::Result<()> {
        let exclusive = self.sizes();
        // Most of the work is done before appends have to wait.
        self.flush(&exclusive, None)?;
        let state = &mut *self.state();
        let Some(open) = &mut state.open else {
            return Ok(());
        };
        let flush = open.flush(Some(&self.key));
        flush.write()?;
        state.checkpoint = open.flushed(flush).or(state.checkpoint.take());
        open.mark_finished()?;
        state.previous = state.open.take().map(|open| open.link());
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sizes(&self) -> MutexGuard<'_, Sizes> {
        self.sizes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Gives up the open segment if somebody has deleted its files. The next one still links to it,
    /// so that verification reports the loss.
    fn failed(&mut self, error: &io::Error) {
        if error.kind() == io::ErrorKind::NotFound
            && let Some(open) = self.open.take()
        {
            self.previous = Some(open.link());
            self.has_lost_files = true;
        }
    }
}
