//! Deletes the oldest segments of a log.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Log;
use crate::event::leading_number;
use crate::extract::Extracts;
use crate::layout::{SegmentDir, if_found, read_small, segments};
use crate::merkle::Hash;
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
    /// How many bytes a log of this size can certainly grow without losing events before their age.
    /// Retention keeps one segment free, and the log may have grown by another since it was measured.
    pub fn room(self, bytes: u64) -> u64 {
        self.bytes.saturating_sub(bytes + 2 * self.segment_bytes())
    }

    /// Size at which a segment ends. A start after a crash reads one segment.
    pub(super) fn segment_bytes(self) -> u64 {
        (self.bytes / 16).clamp(128 << 10, 64 << 20)
    }

    /// When a segment ends by its age.
    pub(super) fn latest_end(self, name: SegmentName) -> Timestamp {
        Timestamp::from_micros(name.time().micros() + self.segment_micros())
    }

    /// Age at which a segment ends.
    pub(super) fn segment_micros(self) -> i64 {
        micros((self.age / 4).min(Duration::from_secs(24 * 3_600)))
    }
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}

/// What was read so far of the files that no longer change.
#[derive(Default)]
pub(super) struct Sizes {
    /// Disk space of finished segments.
    segments: BTreeMap<SegmentName, u64>,
    pub(super) extract_hashes: BTreeMap<SegmentName, Hash>,
}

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
        let mut extracts = self.extracts()?;
        // The newest segment may still grow to its full size.
        let room = self.retention().segment_bytes().max(newest_bytes);
        let room = self.retention().bytes.saturating_sub(room);
        let oldest_kept = trusted_now
            .micros()
            .saturating_sub(micros(self.retention().age));
        let is_young = |old: &Old| old.ended.micros() > oldest_kept;
        let (mut count, mut dropped, mut is_cut) = (0, 0, false);
        let bytes = loop {
            let extracted = total(&extracts[dropped..]);
            let bytes = extracted + total(&found[count..]);
            match (extracts.get(dropped), found.get(count)) {
                (Some(old), _) if !is_young(old) || extracted > self.retention().bytes / 2 => {
                    dropped += 1
                }
                (_, Some(old)) if !is_young(old) => count += 1,
                (_, Some(old)) if bytes > room => {
                    extracts.extend(self.extract(sizes, old.name)?);
                    count += 1;
                    is_cut = true;
                }
                _ => break bytes,
            }
        };
        let reason = if is_cut { "size" } else { "age" };
        self.delete(
            sizes,
            &found[..count],
            extracts.split_at(dropped),
            reason,
            now,
        )?;
        if let Some((index, last)) = self.index.as_ref().zip(found[..count].last()) {
            index.forget_through(last.name);
        }
        if is_cut && let Some(oldest) = segments(&self.dir)?.first() {
            let begins = SegmentDir::new(&self.dir, *oldest).first_time(0)?;
            self.state().cut_at = Some(begins.unwrap_or(oldest.time()));
        }
        Ok(bytes + newest_bytes)
    }

    /// If [`Log::retain`] has deleted events before their age since the last call: the time at which the
    /// whole log now begins.
    pub fn take_cut(&self) -> Option<Timestamp> {
        self.state().cut_at.take()
    }

    /// The disk space of the log.
    ///
    /// # Errors
    /// The segments cannot be listed.
    pub fn bytes(&self) -> io::Result<u64> {
        let sizes = &mut *self.sizes();
        let (found, newest_bytes) = self.measure(sizes)?;
        Ok(total(&found) + newest_bytes + total(&self.extracts()?))
    }

    /// The limits in force.
    pub fn retention(&self) -> Retention {
        Retention {
            bytes: self.max_bytes.load(Ordering::Relaxed),
            age: self.max_age,
        }
    }

    /// Changes the size limit, for example because the disk has grown.
    pub fn set_max_bytes(&self, bytes: u64) {
        self.max_bytes.store(bytes, Ordering::Relaxed);
    }

    /// All segments but the newest, oldest first, and the disk space of the newest. That one is never
    /// deleted, because the next segment links to it.
    fn measure(&self, sizes: &mut Sizes) -> io::Result<(Vec<Old>, u64)> {
        let (names, sizes) = (segments(&self.dir)?, &mut sizes.segments);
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
            let bytes = stated.map_or(self.retention().segment_bytes(), |b| b.min(1 << 32));
            sizes.insert(name, bytes);
            Ok(bytes)
        };
        let mut found = Vec::new();
        // A segment has ended when a later one begins. The name of that one says when, unless the
        // clock had stepped back.
        let mut next_began = Timestamp::from_micros(i64::MAX);
        for (name, next) in names.iter().zip(names.iter().skip(1)).rev() {
            if next.is_from_clock(*name) {
                next_began = next.time();
            }
            found.push(Old {
                name: *name,
                bytes: bytes(*name)?,
                ended: next_began.max(self.retention().latest_end(*name)),
            });
        }
        found.reverse();
        let newest = names.last().map_or(Ok(0), |name| bytes(*name))?;
        Ok((found, newest))
    }

    /// Signs an event about the deletion first, by which verification tells it from a loss.
    fn delete(
        &self,
        sizes: &mut Sizes,
        old: &[Old],
        (old_extracts, kept_extracts): (&[Old], &[Old]),
        reason: &str,
        now: Timestamp,
    ) -> io::Result<()> {
        let Some(last) = old.last().or(old_extracts.last()) else {
            return Ok(());
        };
        self.recover()?;
        let mut events = Events::default();
        events
            .add("segments_deleted")
            .field("through", last.name.to_string())
            .field("count", old.len())
            .field("reason", reason)
            .optional("extracts", self.summary(sizes, kept_extracts)?);
        let record = || {
            self.append_to_segment(now, &events)?;
            self.flush(sizes, Some(&self.key))
        };
        let recorded = record();
        for extract in old_extracts {
            fs::remove_file(Extracts::of(&self.dir).path(extract.name))?;
        }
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

/// A segment or an extract that may be deleted.
pub(super) struct Old {
    pub(super) name: SegmentName,
    pub(super) bytes: u64,
    /// None of its events is later.
    pub(super) ended: Timestamp,
}

fn total(files: &[Old]) -> u64 {
    files.iter().map(|old| old.bytes).sum()
}
