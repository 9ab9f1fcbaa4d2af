//! A node's side of an archive: reads its files in pieces. The node may write to them meanwhile.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use crate::bundle::frames;
use crate::extract::Extracts;
use crate::layout::{SegmentDir, segments};
use crate::merkle::WIDTH;
use crate::read::Position;
use crate::{LogName, SegmentName};

/// A piece ends after this many bytes.
const PIECE_BYTES: usize = 1 << 20;

/// The piece that an archive needs.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// Where it begins, or else in the next segment that has more; `None` for the oldest.
    pub from: Option<Position>,
    /// A piece of an extract. Then the index counts bytes.
    pub is_extract: bool,
}

/// A part of a segment or an extract.
#[derive(Clone, Debug)]
pub struct Piece {
    /// Where it begins.
    pub at: Position,
    /// Events, each with its line break, or bytes of an extract.
    pub data: Vec<u8>,
    /// The key of the segment.
    pub key: String,
    /// Its checkpoint; empty if it has none.
    pub checkpoint: String,
    /// Number of its events that can be copied. Only an earlier segment has more than its checkpoint covers.
    pub size: u64,
    /// No segment follows it yet.
    pub is_newest: bool,
}

/// The number of events in the data of a piece.
pub fn count_events(data: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', data).count() as u64
}

/// The next piece of a log in an audit directory; `None` at the end.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn piece(directory: &Path, log: LogName, wanted: Wanted) -> io::Result<Option<Piece>> {
    let log_dir = directory.join(log.as_str());
    let extracts = Extracts::of(&log_dir);
    let names = if wanted.is_extract {
        extracts.names()?
    } else {
        segments(&log_dir)?
    };
    let start = |segment: &SegmentName| match wanted.from {
        Some(from) if *segment <= from.segment => (*segment == from.segment).then_some(from),
        _ => Some(Position {
            segment: *segment,
            index: 0,
        }),
    };
    for at in names.iter().filter_map(start) {
        let mut piece = Piece {
            at,
            data: Vec::new(),
            key: String::new(),
            checkpoint: String::new(),
            size: 0,
            is_newest: names.last() == Some(&at.segment),
        };
        if wanted.is_extract {
            let mut file = File::open(extracts.path(at.segment))?;
            file.seek(SeekFrom::Start(at.index))?;
            file.take(PIECE_BYTES as u64).read_to_end(&mut piece.data)?;
        } else {
            add_events(&SegmentDir::new(&log_dir, at.segment), &mut piece)?;
        }
        if !piece.data.is_empty() {
            return Ok(Some(piece));
        }
    }
    Ok(None)
}

fn add_events(dir: &SegmentDir, piece: &mut Piece) -> io::Result<()> {
    piece.key = dir.key()?.map(|key| key.to_string()).unwrap_or_default();
    if let Some(checkpoint) = dir.checkpoint()?.flatten() {
        (piece.checkpoint, piece.size) = (checkpoint.to_string(), checkpoint.size);
    }
    // A node with a new ID cannot sign the end of its old segment; the next segment covers it.
    if !piece.is_newest && !dir.finished_path().exists() {
        piece.size = piece.size.max(dir.size()?);
    }
    if piece.at.index >= piece.size {
        return Ok(());
    }
    if piece.size - piece.at.index > WIDTH {
        // Growing would copy the data several times. The last event may end after the limit.
        piece.data.reserve(PIECE_BYTES + usize::from(u16::MAX));
    }
    let (mut index, mut bundle) = (piece.at.index, Vec::new());
    for number in index / WIDTH..piece.size.div_ceil(WIDTH) {
        dir.read_bundle(number, &mut bundle)?;
        for frame in frames(&bundle).skip((index % WIDTH) as usize) {
            if index >= piece.size || piece.data.len() >= PIECE_BYTES {
                return Ok(());
            }
            piece.data.extend(frame.event);
            index += 1;
        }
        if index != (number + 1) * WIDTH {
            break;
        }
    }
    Ok(())
}
