//! Where the files of a segment are, and how they are read.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use crate::bundle::frames;
use crate::event::{Head, Link};
use crate::merkle::{Tile, WIDTH};
use crate::{Checkpoint, LogName, PublicKey, SegmentName, Timestamp, Writer};

/// Largest bundle: 256 events of the largest size.
const BUNDLE_BYTES_MAX: u64 = WIDTH * (2 + u16::MAX as u64);
/// Largest file of any other kind.
const SMALL_BYTES_MAX: u64 = 16 << 10;
/// Levels of folders below a path that are searched for audit directories.
const SEARCH_DEPTH: usize = 4;

/// The audit directories at or below `path`, sorted. Symbolic links below it are not followed.
///
/// # Errors
/// `path` cannot be read.
pub fn find_directories(path: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(path)?;
    let has_segments = |dir: &Path, log: LogName| match segments(&dir.join(log.as_str())) {
        Ok(segments) => !segments.is_empty(),
        // Reading it will report the error.
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied && dir.read_dir().is_ok(),
    };
    let (mut found, mut todo) = (Vec::new(), vec![(path.to_owned(), 0)]);
    while let Some((dir, depth)) = todo.pop() {
        if LogName::ALL.into_iter().any(|log| has_segments(&dir, log)) {
            found.push(dir);
        } else if depth < SEARCH_DEPTH {
            let items = fs::read_dir(&dir).into_iter().flatten().flatten();
            let folders = items.filter(|item| item.file_type().is_ok_and(|kind| kind.is_dir()));
            todo.extend(folders.map(|folder| (folder.path(), depth + 1)));
        }
    }
    found.sort();
    Ok(found)
}

/// The nodes that have written one log of an audit directory.
///
/// # Errors
/// A file exists, but cannot be read.
pub fn writers(directory: &Path, log: LogName) -> io::Result<BTreeSet<Writer>> {
    let log_dir = directory.join(log.as_str());
    let mut writers = BTreeSet::new();
    for name in segments(&log_dir)? {
        writers.extend(SegmentDir::new(&log_dir, name).key()?.map(|key| key.writer));
    }
    Ok(writers)
}

/// The segments in the folder of a log, oldest first. A missing folder has none.
pub(crate) fn segments(log_dir: &Path) -> io::Result<Vec<SegmentName>> {
    let mut names = Vec::new();
    for item in if_found(fs::read_dir(log_dir))?.into_iter().flatten() {
        names.extend(item?.file_name().to_str().and_then(SegmentName::parse));
    }
    names.sort_unstable();
    Ok(names)
}

/// `None` in place of the error that a file does not exist.
pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads at most `limit` bytes of a file into `buffer`. Returns whether the file exists.
pub(crate) fn read_into(path: &Path, limit: u64, buffer: &mut Vec<u8>) -> io::Result<bool> {
    buffer.clear();
    let Some(found) = if_found(fs::metadata(path))? else {
        return Ok(false);
    };
    // Opening a pipe would wait forever.
    if !found.is_file() {
        return Err(io::Error::other(format!("{} is no file", path.display())));
    }
    let Some(file) = if_found(File::open(path))? else {
        return Ok(false);
    };
    buffer.reserve(usize::try_from(found.len().min(limit)).unwrap_or(0) + 1);
    file.take(limit).read_to_end(buffer)?;
    Ok(true)
}

/// The content of a file that is not a bundle, if it exists.
pub(crate) fn read_small(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    Ok(read_into(path, SMALL_BYTES_MAX, &mut bytes)?.then_some(bytes))
}

/// The folder of a segment.
#[derive(Clone, Debug)]
pub(crate) struct SegmentDir(pub(crate) PathBuf);

impl SegmentDir {
    pub(crate) fn new(log_dir: &Path, name: SegmentName) -> Self {
        Self(log_dir.join(name.to_string()))
    }

    pub(crate) fn key_path(&self) -> PathBuf {
        self.0.join("key")
    }

    pub(crate) fn checkpoint_path(&self) -> PathBuf {
        self.0.join("checkpoint")
    }

    pub(crate) fn finished_path(&self) -> PathBuf {
        self.0.join("finished")
    }

    /// The bundle with `width` events. Events are appended to the path of the full one; other
    /// programs read that only when a checkpoint covers all of it.
    pub(crate) fn bundle_path(&self, number: u64, width: u64) -> PathBuf {
        self.0.join(tile_path("entries", number, width))
    }

    pub(crate) fn hashes_path(&self, level: usize, number: u64, width: u64) -> PathBuf {
        self.0.join(tile_path(&level.to_string(), number, width))
    }

    pub(crate) fn tile_path(&self, tile: &Tile) -> PathBuf {
        self.hashes_path(tile.level, tile.number, tile.hashes.len() as u64)
    }

    /// `None` if the file is missing or invalid.
    pub(crate) fn key(&self) -> io::Result<Option<PublicKey>> {
        let bytes = read_small(&self.key_path())?.unwrap_or_default();
        Ok(PublicKey::parse(&String::from_utf8_lossy(&bytes)))
    }

    /// `None` if the file is missing, and `Some(None)` if it is invalid.
    pub(crate) fn checkpoint(&self) -> io::Result<Option<Option<Checkpoint>>> {
        let bytes = read_small(&self.checkpoint_path())?;
        Ok(bytes.map(|bytes| Checkpoint::parse(&String::from_utf8_lossy(&bytes))))
    }

    /// Reads the longest version of a bundle into `buffer`. Returns whether there is one.
    pub(crate) fn read_bundle(&self, number: u64, buffer: &mut Vec<u8>) -> io::Result<bool> {
        self.read_bundle_start(number, BUNDLE_BYTES_MAX, buffer)
    }

    /// Reads exactly the bundle with this many events.
    pub(crate) fn read_partial_bundle(
        &self,
        number: u64,
        width: u64,
    ) -> io::Result<Option<Vec<u8>>> {
        let (path, mut bytes) = (self.bundle_path(number, width), Vec::new());
        Ok(read_into(&path, BUNDLE_BYTES_MAX, &mut bytes)?.then_some(bytes))
    }

    fn read_bundle_start(&self, number: u64, limit: u64, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let full = self.bundle_path(number, WIDTH);
        let has_full = read_into(&full, limit, buffer)?;
        if has_full && buffer.len() as u64 == limit {
            return Ok(true);
        }
        let partial = if_found(fs::read_dir(full.with_extension("p")))?;
        let names = partial.into_iter().flatten().flatten();
        let widths = names.filter_map(|item| item.file_name().to_str()?.parse::<u8>().ok());
        let Some(widest) = widths
            .max()
            .map(|width| self.bundle_path(number, width.into()))
        else {
            return Ok(has_full);
        };
        if !has_full {
            return read_into(&widest, limit, buffer);
        }
        // A finished segment has only the partial file. A copy that was refreshed without deleting files
        // also has the other one, from when the segment was shorter.
        let mut longer = Vec::new();
        if fs::metadata(&widest).is_ok_and(|found| found.len() > buffer.len() as u64)
            && read_into(&widest, limit, &mut longer)?
            && longer.starts_with(buffer)
        {
            *buffer = longer;
        }
        Ok(true)
    }

    /// Time of the first event of a bundle.
    pub(crate) fn first_time(&self, number: u64) -> io::Result<Option<Timestamp>> {
        let mut start = Vec::new();
        self.read_bundle_start(number, 256, &mut start)?;
        Ok(start
            .get(2..)
            .and_then(Head::of)
            .and_then(|head| head.time()))
    }

    /// Time of the last event of the bundle that has the event `index`.
    pub(crate) fn last_time(&self, index: u64) -> io::Result<Option<Timestamp>> {
        let mut bundle = Vec::new();
        self.read_bundle(index / WIDTH, &mut bundle)?;
        let last = frames(&bundle).last();
        Ok(last.and_then(|last| Head::of(last.event)?.time()))
    }

    /// The last bundle that begins before `time` and before the event `end`; 0 if there is none. Within
    /// a segment, time never goes back.
    pub(crate) fn last_bundle_before(&self, time: Timestamp, end: u64) -> io::Result<u64> {
        let is_before = |number| {
            Ok::<_, io::Error>(
                number * WIDTH < end && self.first_time(number)?.is_some_and(|t| t < time),
            )
        };
        let (mut low, mut high) = (0, 1);
        while high < 1 << 40 && is_before(high)? {
            (low, high) = (high, high * 2);
        }
        while low + 1 < high {
            let middle = u64::midpoint(low, high);
            match is_before(middle)? {
                true => low = middle,
                false => high = middle,
            }
        }
        Ok(low)
    }

    /// Number of events.
    pub(crate) fn size(&self) -> io::Result<u64> {
        let last = self.last_bundle_before(Timestamp::from_micros(i64::MAX), u64::MAX)?;
        let mut bundle = Vec::new();
        self.read_bundle(last, &mut bundle)?;
        Ok(last * WIDTH + frames(&bundle).count() as u64)
    }

    /// What its first event says about the previous segment.
    pub(crate) fn link(&self) -> io::Result<Option<Link>> {
        Ok(Link::of(&self.first_event()?))
    }

    /// Empty if it has none.
    pub(crate) fn first_event(&self) -> io::Result<Vec<u8>> {
        let mut start = Vec::new();
        self.read_bundle_start(0, SMALL_BYTES_MAX, &mut start)?;
        let first = frames(&start).next();
        Ok(first.map(|first| first.event.to_vec()).unwrap_or_default())
    }

    pub(crate) fn has_bundle(&self, number: u64) -> io::Result<bool> {
        self.read_bundle_start(number, 1, &mut Vec::new())
    }
}

/// `tile/0/x001/x234/067` for tile 1234067, and `.p/WIDTH` after that for a partial one.
fn tile_path(level: &str, number: u64, width: u64) -> String {
    let mut path = format!("{:03}", number % 1_000);
    let mut rest = number / 1_000;
    while rest > 0 {
        path = format!("x{:03}/{path}", rest % 1_000);
        rest /= 1_000;
    }
    match width {
        WIDTH => format!("tile/{level}/{path}"),
        _ => format!("tile/{level}/{path}.p/{width}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tile_path_follows_the_specification() {
        assert_eq!(tile_path("0", 1_234_067, 256), "tile/0/x001/x234/067");
        assert_eq!(tile_path("entries", 1_000, 8), "tile/entries/x001/000.p/8");
        assert_eq!(tile_path("2", 0, 1), "tile/2/000.p/1");
    }
}
