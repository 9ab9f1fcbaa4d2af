//! Checkpoints that were kept outside the log that they are about.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, Read as _};

use serde::Deserialize;

use crate::merkle::Hash;
use crate::{Checkpoint, Origin, PublicKey, Writer};

/// Most checkpoints in memory. After that, only the latest one of each segment is added.
const COUNT_MAX: usize = 500_000;
/// Longer lines of a file are not checkpoints.
const LINE_BYTES_MAX: u64 = 4 << 10;

/// Checkpoints to compare a copy with.
#[derive(Debug, Default)]
pub struct Kept {
    segments: BTreeMap<Origin, Segment>,
    keys: BTreeMap<Writer, BTreeSet<String>>,
    /// The nodes of which the user supplied a checkpoint.
    supplied: BTreeSet<Writer>,
    count: usize,
    /// Some checkpoints were left out.
    pub(super) is_thinned: bool,
}

/// The kept checkpoints of one segment.
#[derive(Debug, Default)]
pub(super) struct Segment {
    /// Size and root hash of each.
    pub(super) roots: BTreeSet<(u64, Hash)>,
    /// The latest one that the user supplied. Others may be newer than the copy.
    pub(super) supplied: Option<Checkpoint>,
}

/// The fields of the event `checkpoint`.
#[derive(Deserialize)]
struct Fields {
    note: String,
    key: String,
}

impl Kept {
    /// Adds the checkpoints in UTF-8 text: notes, and JSON lines of `chancery audit`. Other text is
    /// ignored. `name` names the file in errors. Returns how many it has.
    ///
    /// # Errors
    /// The file cannot be read, has no checkpoint, or has a damaged one.
    pub fn read(&mut self, reader: &mut dyn BufRead, name: &str) -> Result<usize, String> {
        let failed = |error: io::Error| format!("cannot read {name}: {error}");
        if let [0x1f, 0x8b, ..] = reader.fill_buf().map_err(failed)? {
            return Err(format!("{name} is compressed; unpack it first"));
        }
        let (mut count, mut bytes) = (0, Vec::new());
        // A note that has begun, and the number of its first line.
        let mut note: Option<(String, usize)> = None;
        for number in 1.. {
            bytes.clear();
            let read = reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes);
            let is_end = read.map_err(failed)? == 0;
            if bytes.len() as u64 == LINE_BYTES_MAX && !bytes.ends_with(b"\n") {
                reader.skip_until(b'\n').map_err(failed)?;
                continue;
            }
            let line = String::from_utf8_lossy(&bytes);
            // Files that were concatenated keep their byte-order marks.
            let line = line.trim_start_matches('\u{feff}').trim();
            let damaged = |number| format!("{name}, line {number}: the checkpoint is damaged");
            if let Some((mut text, first)) = note.take() {
                text = format!("{text}\n{line}");
                match Checkpoint::parse(&text) {
                    Some(checkpoint) => self.add(checkpoint, true),
                    None if is_end || number >= first + 8 => return Err(damaged(first)),
                    None => note = Some((text, first)),
                }
                count += usize::from(note.is_none());
            } else if is_end {
                break;
            } else if Origin::parse(line).is_some() {
                note = Some((line.to_owned(), number));
            } else if is_checkpoint_event(line) {
                let added = self.add_event(line.as_bytes(), true, |_| true);
                added.ok_or_else(|| damaged(number))?;
                count += 1;
            }
        }
        match count {
            0 => Err(format!(
                "{name} has no checkpoints; write them with `chancery audit checkpoints`"
            )),
            count => Ok(count),
        }
    }

    /// Adds the checkpoint of an event if its writer is wanted. `None` if it is invalid.
    pub(super) fn add_event(
        &mut self,
        event: &[u8],
        is_supplied: bool,
        is_wanted: impl Fn(&Writer) -> bool,
    ) -> Option<()> {
        let Fields { note, key } = serde_json::from_slice(event).ok()?;
        let (checkpoint, key) = (Checkpoint::parse(&note)?, PublicKey::parse(&key)?);
        if is_wanted(&key.writer) {
            let keys = self.keys.entry(key.writer.clone()).or_default();
            keys.insert(key.to_string());
            self.add(checkpoint, is_supplied);
        }
        Some(())
    }

    fn add(&mut self, checkpoint: Checkpoint, is_supplied: bool) {
        let segment = self.segments.entry(checkpoint.origin.clone()).or_default();
        let root = (checkpoint.size, checkpoint.root);
        if self.count < COUNT_MAX || segment.roots.is_empty() {
            self.count += usize::from(segment.roots.insert(root));
        } else if segment.roots.last() < Some(&root) {
            // The copy must not displace what the user supplied.
            let supplied = segment.supplied.as_ref().map(|s| (s.size, s.root));
            if is_supplied || segment.roots.last() != supplied.as_ref() {
                segment.roots.pop_last();
            }
            segment.roots.insert(root);
            self.is_thinned = true;
        }
        let latest = segment.supplied.as_ref().map(|latest| latest.size);
        if is_supplied && latest < Some(checkpoint.size) {
            self.supplied.insert(checkpoint.origin.writer.clone());
            segment.supplied = Some(checkpoint);
        }
    }

    /// Whether the user supplied checkpoints, but none of this node. Anybody can make up a node.
    pub(super) fn is_unknown(&self, writer: &Writer) -> bool {
        !self.supplied.is_empty() && !self.supplied.contains(writer)
    }

    /// The nodes of which the user supplied a checkpoint.
    pub(super) fn supplied(&self) -> &BTreeSet<Writer> {
        &self.supplied
    }

    pub(super) fn of(&self, origin: &Origin) -> Option<&Segment> {
        self.segments.get(origin)
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = (&Origin, &Segment)> {
        self.segments.iter()
    }

    /// The keys with which the node was seen.
    pub(super) fn keys(&self, writer: &Writer) -> impl Iterator<Item = &String> {
        self.keys.get(writer).into_iter().flatten()
    }
}

/// Whether a line has the field `note` itself, or is a damaged line that had it. Users' text and nested
/// requests do not count.
fn is_checkpoint_event(line: &str) -> bool {
    let has_note = |event: serde_json::Value| event.get("note").is_some();
    line.starts_with('{')
        && line.contains("\"note\"")
        && serde_json::from_str(line).map_or(true, has_note)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogName, SegmentName, SigningKey, Timestamp};

    #[test]
    fn add_past_the_limit_keeps_the_supplied_checkpoint() {
        let writer = Writer {
            cluster: "c1".to_owned(),
            node: 1,
        };
        let key = SigningKey::derive(writer.clone(), b"secret");
        let origin = Origin {
            writer,
            log: LogName::Admin,
            segment: SegmentName::next(None, Timestamp::from_seconds(1)),
        };
        let mut kept = Kept::default();
        kept.add(key.sign(origin.clone(), 5, [1; 32]), true);
        kept.count = COUNT_MAX;
        for size in [6, 7] {
            kept.add(key.sign(origin.clone(), size, [2; 32]), false);
        }
        let roots = BTreeSet::from([(5, [1; 32]), (7, [2; 32])]);
        assert_eq!(kept.segments[&origin].roots, roots);
    }
}
