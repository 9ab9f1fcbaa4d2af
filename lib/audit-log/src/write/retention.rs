//! Deletes the oldest segments of a log.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::time::Duration;

use super::Log;
use crate::event::leading_number;
use crate::layout::{SegmentDir, if_found, read_small, segments};
use crate::{Events, SegmentName, Timestamp};

/// How much of a log is kept. Whichever limit is reached first applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Most disk space.
    pub bytes: u64,
    /// Events are kept for at least this long, if they fit.
    pub age: Duration,
}

impl Retention {
    /// Size at which a segment ends. A start after a crash reads one segment.
    pub(super) fn segment_bytes(self) -> u64 {
        (self.bytes / 16).clamp(128 << 10, 64 << 20)
    }

    /// Age at which a segment ends.
    pub(super) fn segment_micros(self) -> i64 {
        micros((self.age / 4).min(Duration::from_secs(24 * 3_600)))
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// Disk space of the finished segments that were read so far.
pub(super) type Sizes = BTreeMap<SegmentName, u64>;

impl Log {
    /// Deletes the segments that exceed the retention. Ages are measured at `trusted_now`, which may
    /// be earlier than `now` but must never be ahead of the true time. Returns the disk space of
    /// the rest.
    ///
    /// # Errors
    /// The folder cannot be read, or a segment cannot be deleted.
    pub fn retain(&self, now: Timestamp, trusted_now: Timestamp) -> io::Result<u64> {
        let sizes = &mut *self.sizes();
        let (found, newest_bytes) = self.measure(sizes)?;
        let mut bytes: u64 = found.iter().map(|old| old.bytes).sum();
        // The newest segment may still grow to its full size.
        let room = self.retention.segment_bytes().max(newest_bytes);
        let room = self.retention.bytes.saturating_sub(room);
        let oldest_kept = trusted_now
            .micros()
            .saturating_sub(micros(self.retention.age));
        let (mut count, mut reason) = (0, "age");
        for old in &found {
            if bytes <= room && old.ended.micros() > oldest_kept {
                break;
            }
            if bytes > room {
                reason = "size";
            }
            (count, bytes) = (count + 1, bytes - old.bytes);
        }
        self.delete(sizes, &found[..count], reason, now)?;
        Ok(bytes + newest_bytes)
    }

    /// Deletes the oldest segment whatever the retention says, because the disk is nearly full.
    /// Returns whether there was one to delete.
    ///
    /// # Errors
    /// As [`Log::retain`].
    pub fn make_room(&self, now: Timestamp) -> io::Result<bool> {
        let sizes = &mut *self.sizes();
        let (mut found, _) = self.measure(sizes)?;
        found.truncate(1);
        self.delete(sizes, &found, "disk_space", now)?;
        Ok(!found.is_empty())
    }

    /// The disk space that [`Log::make_room`] can free in all.
    ///
    /// # Errors
    /// The segments cannot be listed.
    pub fn removable_bytes(&self) -> io::Result<u64> {
        let (found, _) = self.measure(&mut self.sizes())?;
        Ok(found.iter().map(|old| old.bytes).sum())
    }

    /// All segments but the newest, oldest first, and the disk space of the newest. That one is never
    /// deleted, because the next segment links to it.
    fn measure(&self, sizes: &mut Sizes) -> io::Result<(Vec<Old>, u64)> {
        let names = segments(&self.dir)?;
        sizes.retain(|name, _| names.binary_search(name).is_ok());
        let open = (self.state().open.as_ref()).map(|open| (open.origin.segment, open.bytes()));
        let mut bytes = |name: SegmentName| {
            if let Some(bytes) = sizes.get(&name) {
                return Ok::<_, io::Error>(*bytes);
            }
            if let Some((_, bytes)) = open.filter(|(open, _)| *open == name) {
                return Ok(bytes);
            }
            let text = read_small(&SegmentDir::new(&self.dir, name).finished_path())?;
            let stated = leading_number(&text.unwrap_or_default()).map(|(bytes, _)| bytes);
            let bytes = stated.map_or(self.retention.segment_bytes(), |b| b.min(1 << 32));
            sizes.insert(name, bytes);
            Ok(bytes)
        };
        let mut found = Vec::new();
        for (name, next) in names.iter().zip(names.iter().skip(1)) {
            found.push(Old {
                name: *name,
                bytes: bytes(*name)?,
                ended: next.time(),
            });
        }
        let newest = names.last().map_or(Ok(0), |name| bytes(*name))?;
        Ok((found, newest))
    }

    /// Signs an event about the deletion first, by which verification tells it from a loss.
    fn delete(&self, sizes: &Sizes, old: &[Old], reason: &str, now: Timestamp) -> io::Result<()> {
        let Some(last) = old.last() else {
            return Ok(());
        };
        self.recover()?;
        let mut events = Events::default();
        events
            .add("segments_deleted")
            .field("through", last.name.to_string())
            .field("count", old.len())
            .field("reason", reason);
        let record = || {
            self.append_to_segment(now, &events)?;
            self.flush(sizes, Some(&self.key))
        };
        let recorded = record();
        for segment in old {
            // A segment that is partly deleted must not look damaged.
            let deleted = self.dir.join("deleted");
            if_found(fs::remove_dir_all(&deleted))?;
            fs::rename(SegmentDir::new(&self.dir, segment.name).0, &deleted)?;
            fs::remove_dir_all(&deleted)?;
        }
        // A full disk has room for the event only now.
        recorded.or_else(|_| record())
    }
}

/// A segment that may be deleted.
struct Old {
    name: SegmentName,
    bytes: u64,
    /// None of its events is later.
    ended: Timestamp,
}
