//! Extends the copies of one log, within a limit of disk space.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::FOLDER;
use crate::archive::{Archive, Copied, Piece, Wanted, count_events, parts};
use crate::{LogName, Writer};

/// An update ends after the segment in which it has copied this much, so that the other logs get their turn.
const UPDATE_BYTES: u64 = 16 << 20;
/// Most gaps in the copy of one log. Each begins a directory.
const PARTS_MAX: usize = 256;
/// Disk space of an event beside its text, and of the small files and folders of a segment.
const EVENT_OVERHEAD: u64 = 66;
const SEGMENT_OVERHEAD: u64 = 64 << 10;

/// The copies of one log of all other nodes. Only one process may write to them.
pub struct Copies {
    pub(super) root: PathBuf,
    pub(super) log: LogName,
    pub(super) open: BTreeMap<Writer, Archive>,
    /// Disk space of the segments that no longer grow.
    pub(super) sizes: BTreeMap<PathBuf, u64>,
    pub(super) bytes: u64,
}

impl Copies {
    /// The copies of `log` in an audit directory. It touches no file yet.
    pub fn new(directory: &Path, log: LogName) -> Self {
        Self {
            root: directory.join(FOLDER),
            log,
            open: BTreeMap::new(),
            sizes: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Their disk space: what [`Copies::retain`] has measured, and an estimate of what was added since.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// As [`Archive::update`], but it writes at most `room` bytes, and may leave events for the next call.
    ///
    /// # Errors
    /// Also `StorageFull`, if the next segment needs more than `room`.
    pub fn update(
        &mut self,
        writer: &Writer,
        room: u64,
        copied: &mut Copied,
        mut fetch: impl FnMut(Wanted) -> io::Result<Option<Piece>>,
    ) -> io::Result<()> {
        if parts::of_log(&self.root, writer, self.log)?.len() > PARTS_MAX {
            let text = format!("its log has more than {PARTS_MAX} gaps");
            return Err(io::Error::other(text));
        }
        let mut received = 0;
        let mut is_within_segment = false;
        let limited = async |wanted: Wanted| {
            if received >= UPDATE_BYTES && !is_within_segment && !wanted.is_extract {
                return Ok(None);
            }
            let Some(piece) = fetch(wanted)? else {
                return Ok(None);
            };
            let events = count_events(&piece.data);
            received += piece.data.len() as u64 + events * EVENT_OVERHEAD;
            if piece.at.index == 0 {
                received += SEGMENT_OVERHEAD;
            }
            is_within_segment = piece.at.index.saturating_add(events) < piece.size;
            match received <= room {
                true => Ok(Some(piece)),
                false => Err(io::ErrorKind::StorageFull.into()),
            }
        };
        let result = run(self.archive(writer)?.update(copied, limited));
        if copied.events > 0 {
            self.bytes += received.min(room);
        }
        // If somebody has deleted the copy, the next call begins a new one.
        if result
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        {
            self.open.remove(writer);
        }
        result
    }

    fn archive(&mut self, writer: &Writer) -> io::Result<&mut Archive> {
        Ok(match self.open.entry(writer.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => new.insert(Archive::open(&self.root, writer, self.log)?),
        })
    }
}

/// An update waits only for its `fetch`, and that one blocks.
fn run(update: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    match pin!(update).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}
