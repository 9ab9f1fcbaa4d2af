//! The signed events of the admin log, as files of a full backup or of an object in the store.
//!
//! Each file is one [`Piece`] in gzip: a line of JSON with its place and its checkpoint, and then its events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use chancery_audit_log::archive::{self, Archive, Copied, Piece, Wanted};
use chancery_audit_log::read::Position;
use chancery_audit_log::{LogName, PublicKey, SegmentName, Writer};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};

use crate::archive::Files;

const FOLDER: &str = "admin-log/";
/// Most compressed bytes, and most files, of the log in one backup.
const BACKUP_BYTES_MAX: usize = 32 << 20;
const BACKUP_FILES_MAX: usize = 5_000;
/// More than any piece has.
const PIECE_BYTES_MAX: u64 = 4 << 20;
/// More than any segment has.
const SEGMENT_BYTES_MAX: usize = 256 << 20;

#[derive(Serialize, Deserialize)]
struct Head {
    segment: String,
    index: u64,
    key: String,
    checkpoint: String,
    size: u64,
}

/// The next piece of an audit directory's admin log as a file, and the position after it.
pub(crate) fn next(
    directory: &Path,
    from: Option<Position>,
) -> io::Result<Option<(Vec<u8>, Position)>> {
    let Some(piece) = archive::piece(
        directory,
        LogName::Admin,
        Wanted {
            from,
            is_extract: false,
        },
    )?
    else {
        return Ok(None);
    };
    let head = Head {
        segment: piece.at.segment.to_string(),
        index: piece.at.index,
        key: piece.key,
        checkpoint: piece.checkpoint,
        size: piece.size,
    };
    let mut file = GzEncoder::new(Vec::new(), Compression::fast());
    serde_json::to_writer(&mut file, &head)?;
    file.write_all(b"\n")?;
    file.write_all(&piece.data)?;
    let end = Position {
        index: piece.at.index + lines(&piece.data).count() as u64,
        ..piece.at
    };
    Ok(Some((file.finish()?, end)))
}

pub(crate) fn name(number: usize) -> String {
    format!("{FOLDER}{number:06}.gz")
}

/// Adds the admin log of an audit directory to a backup. Returns false if its oldest events did not fit.
///
/// # Errors
/// The log cannot be read.
pub fn add(directory: &Path, files: &mut Files) -> io::Result<bool> {
    let (mut newest, mut bytes, mut is_whole) = (VecDeque::new(), 0, true);
    let mut from = None;
    while let Some((file, end)) = next(directory, from)? {
        (from, bytes) = (Some(end), bytes + file.len());
        newest.push_back(file);
        while bytes > BACKUP_BYTES_MAX || newest.len() > BACKUP_FILES_MAX {
            bytes -= newest.pop_front().map_or(0, |oldest| oldest.len());
            is_whole = false;
        }
    }
    files.extend(
        newest
            .into_iter()
            .enumerate()
            .map(|(number, file)| (name(number), file.into())),
    );
    Ok(is_whole)
}

/// The pieces that one server has written, in any order and with repeats.
#[derive(Clone, Default)]
pub struct Pieces(BTreeMap<SegmentName, BTreeSet<(u64, Vec<u8>)>>);

impl Pieces {
    /// Takes those of a backup or an object, and ignores damaged ones.
    pub fn extend(&mut self, files: &Files) {
        for (_, file) in files.iter().filter(|(name, _)| name.starts_with(FOLDER)) {
            if let Some(piece) = decode(file) {
                self.0
                    .entry(piece.at.segment)
                    .or_default()
                    .insert((piece.at.index, file.to_vec()));
            }
        }
    }

    /// The keys that the segments name.
    pub fn keys(&self) -> impl Iterator<Item = PublicKey> {
        let first = self.0.values().filter_map(BTreeSet::first);
        first.filter_map(|(_, file)| PublicKey::parse(&decode(file)?.key))
    }

    /// Writes the complete segments of the wanted nodes, and the beginnings of the others, as an audit archive.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub fn write(&self, folder: &Path, is_wanted: impl Fn(&Writer) -> bool) -> io::Result<()> {
        for files in self.0.values() {
            let Some(segment) = join(files.iter().filter_map(|(_, file)| decode(file))) else {
                continue;
            };
            let Some(key) = PublicKey::parse(&segment.key).filter(|key| is_wanted(&key.writer))
            else {
                continue;
            };
            let mut archive = Archive::open(folder, &key.writer, LogName::Admin)?;
            let mut segment = Some(segment);
            let fetch = async |wanted: Wanted| {
                Ok(segment.take_if(|one| !wanted.is_extract && wanted.from < Some(one.at)))
            };
            archive
                .update(&mut Copied::default(), fetch)
                .now_or_never()
                .transpose()?;
        }
        Ok(())
    }
}

/// The longest beginning of a segment that has no gap, and that a checkpoint covers.
fn join(sorted: impl Iterator<Item = Piece>) -> Option<Piece> {
    let (mut data, mut count, mut heads) = (Vec::new(), 0, Vec::new());
    for mut piece in sorted {
        let Some(known) =
            u64::checked_sub(count, piece.at.index).filter(|_| data.len() < SEGMENT_BYTES_MAX)
        else {
            break;
        };
        for line in lines(&std::mem::take(&mut piece.data)).skip(usize::try_from(known).ok()?) {
            data.extend(line);
            count += 1;
        }
        heads.push(piece);
    }
    let head = heads
        .into_iter()
        .filter(|head| (1..=count).contains(&head.size))
        .max_by_key(|head| head.size)?;
    Some(Piece {
        at: Position {
            index: 0,
            ..head.at
        },
        data,
        ..head
    })
}

/// Parses a file of the log. Also for the fuzz target.
pub fn decode(file: &[u8]) -> Option<Piece> {
    let mut bytes = Vec::new();
    GzDecoder::new(file)
        .take(PIECE_BYTES_MAX)
        .read_to_end(&mut bytes)
        .ok()?;
    let data = bytes.split_off(bytes.iter().position(|byte| *byte == b'\n')? + 1);
    let head: Head = serde_json::from_slice(&bytes).ok()?;
    Some(Piece {
        at: Position {
            segment: SegmentName::parse(&head.segment)?,
            index: head.index,
        },
        data,
        key: head.key,
        checkpoint: head.checkpoint,
        size: head.size,
        is_newest: false,
    })
}

fn lines(events: &[u8]) -> impl Iterator<Item = &[u8]> {
    events.split_inclusive(|byte| *byte == b'\n')
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut file = GzEncoder::new(Vec::new(), Compression::fast());
        file.write_all(bytes).unwrap();
        file.finish().unwrap()
    }

    proptest! {
        #[test]
        fn decode_returns_the_piece_unless_it_is_cut(index: u64, size: u64, key: String, checkpoint: String, data: Vec<u8>, cut: prop::sample::Index) {
            let head = Head { segment: "20270131T120000.000Z".into(), index, key, checkpoint, size };
            let file = gzip(&[&serde_json::to_vec(&head).unwrap()[..], b"\n", &data].concat());
            let piece = decode(&file).unwrap();
            prop_assert_eq!((piece.at.segment.to_string(), piece.at.index, piece.size), (head.segment, index, size));
            prop_assert_eq!((piece.key, piece.checkpoint, piece.data), (head.key, head.checkpoint, data));
            prop_assert!(decode(&file[..cut.index(file.len())]).is_none());
        }

        #[test]
        fn decode_without_a_head_is_none(bytes: Vec<u8>) {
            prop_assert!(decode(&bytes).is_none() && decode(&gzip(&bytes)).is_none());
        }

        #[test]
        fn join_any_pieces_give_a_beginning_without_gaps(mut ranges in prop::collection::vec((0..12u64, 1..6u64), 0..8)) {
            ranges.sort_unstable();
            let events = |from: u64, to: u64| String::from_iter((from..to).map(|index| format!("{index}\n"))).into_bytes();
            let piece = |(index, length): &(u64, u64)| Piece {
                at: Position { segment: SegmentName::parse("20270131T120000.000Z").unwrap(), index: *index },
                data: events(*index, index + length),
                key: String::new(),
                checkpoint: String::new(),
                size: index + length,
                is_newest: false,
            };
            let end = ranges.iter().fold(0, |end, (index, length)| if *index <= end { end.max(index + length) } else { end });
            let joined = join(ranges.iter().map(piece)).map(|all| (all.size, all.data));
            prop_assert_eq!(joined, (end > 0).then(|| (end, events(0, end))));
        }
    }
}
