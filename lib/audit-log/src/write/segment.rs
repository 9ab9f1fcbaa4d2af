//! The segment that takes new events.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_base::replace_file;

use super::files::{self, Unsynced};
use crate::checkpoint::encode_hash;
use crate::event::Link;
use crate::index::Stamp;
use crate::layout::SegmentDir;
use crate::merkle::{Hash, Tile, Tree, WIDTH, leaf_hash};
use crate::{Checkpoint, Events, Index, Origin, SigningKey, Timestamp, bundle};

/// Disk space of the folders and small files of a segment, and of a file's last block.
const SEGMENT_OVERHEAD: u64 = 64 << 10;
const FILE_OVERHEAD: u64 = 4 << 10;

pub(super) struct Segment {
    pub(super) dir: SegmentDir,
    pub(super) origin: Origin,
    pub(super) tree: Tree,
    /// The events after the last full bundle, and their file.
    pub(super) bundle: Vec<u8>,
    pub(super) file: Option<File>,
    /// Bytes of the full bundles.
    pub(super) full_bytes: u64,
    /// Full tiles of hashes that are not on disk yet.
    pub(super) unwritten: Vec<Tile>,
    /// Number of events that have reached the disk, and that the last checkpoint covers.
    pub(super) synced: u64,
    pub(super) signed: u64,
    /// The partial tiles of the last checkpoint.
    pub(super) partial_files: Vec<PathBuf>,
    pub(super) first_time: Timestamp,
    pub(super) last_time: Timestamp,
    /// Receives the full bundles.
    pub(super) index: Option<Arc<Index>>,
}

impl Segment {
    /// A segment without events and files.
    pub(super) fn empty(dir: SegmentDir, origin: Origin, now: Timestamp) -> Self {
        Self {
            dir,
            origin,
            tree: Tree::default(),
            bundle: Vec::new(),
            file: None,
            full_bytes: 0,
            unwritten: Vec::new(),
            synced: 0,
            signed: 0,
            partial_files: Vec::new(),
            first_time: now,
            last_time: now,
            index: None,
        }
    }

    /// Creates a segment with its first event. Its folder appears complete or not at all.
    pub(super) fn create(
        log_dir: &Path,
        origin: Origin,
        key: &SigningKey,
        now: Timestamp,
        first: &Events,
    ) -> io::Result<Self> {
        let (new, dir) = (
            log_dir.join("new"),
            SegmentDir::new(log_dir, origin.segment),
        );
        crate::layout::if_found(fs::remove_dir_all(&new))?;
        files::create_dir(&new)?;
        let mut segment = Self::empty(SegmentDir(new.clone()), origin, now);
        segment.append(now, first)?;
        let mut unsynced = Unsynced::new(&segment.dir);
        let public = format!("{}\n", key.public());
        unsynced.write(segment.dir.key_path(), public.as_bytes())?;
        unsynced.add(segment.dir.bundle_path(0, WIDTH), true);
        unsynced.sync()?;
        fs::rename(&new, &dir.0)?;
        // The next checkpoint would fail too, and report it.
        let _ = files::sync_dir(log_dir);
        (segment.dir, segment.synced) = (dir, segment.tree.size());
        Ok(segment)
    }

    /// Appends events. After an error the file ends with a whole event again.
    pub(super) fn append(&mut self, now: Timestamp, events: &Events) -> io::Result<()> {
        self.last_time = self.last_time.max(now);
        let time = self.last_time.to_string();
        let mut bodies = events.bodies().peekable();
        while bodies.peek().is_some() {
            let (size, length) = (self.tree.size(), self.bundle.len());
            let indexes = size..(size / WIDTH + 1) * WIDTH;
            let add =
                |(index, body)| leaf_hash(bundle::append(&mut self.bundle, &time, index, body));
            let hashes: Vec<Hash> = indexes.zip(&mut bodies).map(add).collect();
            if let Err(error) = self.write_from(length) {
                self.bundle.truncate(length);
                // If this fails too, the next write replaces the torn event, or recovery removes it.
                let _ = self.file.as_ref().map(|file| file.set_len(length as u64));
                return Err(error);
            }
            hashes.into_iter().for_each(|hash| self.push(hash));
        }
        Ok(())
    }

    fn write_from(&mut self, offset: usize) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                let path = self.dir.bundle_path(self.tree.size() / WIDTH, WIDTH);
                none.insert(files::create(&self.dir, &path)?)
            }
        };
        file.write_all_at(&self.bundle[offset..], offset as u64)
    }

    /// Counts an event that is in the file and in `bundle`.
    pub(super) fn push(&mut self, hash: Hash) {
        self.unwritten.extend(self.tree.push(hash));
        if self.tree.size().is_multiple_of(WIDTH) {
            if let Some(index) = &self.index
                && let Some(Ok(file)) = self.file.as_ref().map(File::metadata)
            {
                let number = self.tree.size() / WIDTH - 1;
                index.add(
                    (self.origin.segment, number),
                    Stamp::of(&file),
                    &self.bundle,
                );
            }
            self.full_bytes += self.bundle.len() as u64;
            self.bundle.clear();
            self.file = None;
        }
    }

    /// An estimate of its disk space.
    pub(super) fn bytes(&self) -> u64 {
        let size = self.tree.size();
        let events = self.full_bytes + self.bundle.len() as u64;
        events + size * size_of::<Hash>() as u64 + size / WIDTH * FILE_OVERHEAD + SEGMENT_OVERHEAD
    }

    /// See [`super::Log::signing_bytes`].
    pub(super) fn signing_bytes(&self) -> u64 {
        let hashes = self.unwritten.len() as u64 * WIDTH * size_of::<Hash>() as u64;
        hashes + self.bundle.len() as u64
    }

    pub(super) fn link(&self) -> Link {
        Link {
            segment: self.origin.segment.to_string(),
            size: Some(self.tree.size()),
            root: Some(encode_hash(&self.tree.root())),
        }
    }

    /// What must be written so that all events are on disk and, with a key, signed.
    pub(super) fn flush(&self, key: Option<&SigningKey>) -> Flush {
        let size = self.tree.size();
        let sign = |key: &SigningKey| Signed {
            checkpoint: key.sign(self.origin.clone(), size, self.tree.root()),
            tiles: self.tree.partial_tiles(),
            bundle: self.bundle.clone(),
        };
        Flush {
            dir: self.dir.clone(),
            synced: self.synced,
            size,
            tiles: self.unwritten.clone(),
            signed: key.filter(|_| self.signed < size).map(sign),
            outdated: self.partial_files.clone(),
        }
    }

    /// Takes note that `flush` was written. Returns its checkpoint.
    pub(super) fn flushed(&mut self, flush: Flush) -> Option<Checkpoint> {
        self.synced = flush.size;
        self.unwritten.drain(..flush.tiles.len());
        let signed = flush.signed?;
        self.signed = flush.size;
        self.partial_files = signed.paths(&self.dir);
        Some(signed.checkpoint)
    }

    /// Marks it as finished, once a checkpoint covers all events.
    pub(super) fn mark_finished(&self) -> io::Result<()> {
        replace_file(
            &self.dir.finished_path(),
            format!("{}\n", self.bytes()).as_bytes(),
        )?;
        // The checkpoint's partial bundle has the same events, so a file that stays does no harm.
        let _ = fs::remove_file(self.dir.bundle_path(self.tree.size() / WIDTH, WIDTH));
        Ok(())
    }
}

/// The slow writes of a segment. They need no access to it, so events can be appended meanwhile.
pub(super) struct Flush {
    dir: SegmentDir,
    synced: u64,
    size: u64,
    tiles: Vec<Tile>,
    signed: Option<Signed>,
    outdated: Vec<PathBuf>,
}

/// A checkpoint with its partial tiles.
struct Signed {
    checkpoint: Checkpoint,
    tiles: Vec<Tile>,
    bundle: Vec<u8>,
}

impl Signed {
    fn bundle_path(&self, dir: &SegmentDir) -> Option<PathBuf> {
        let size = self.checkpoint.size;
        (!self.bundle.is_empty()).then(|| dir.bundle_path(size / WIDTH, size % WIDTH))
    }

    fn paths(&self, dir: &SegmentDir) -> Vec<PathBuf> {
        let tiles = self.tiles.iter().map(|tile| dir.tile_path(tile));
        tiles.chain(self.bundle_path(dir)).collect()
    }
}

impl Flush {
    /// Writes the checkpoint last: everything that it covers is on disk before it.
    pub(super) fn write(&self) -> io::Result<()> {
        let dir = &self.dir;
        let mut unsynced = Unsynced::new(dir);
        if self.synced < self.size {
            for number in self.synced / WIDTH..self.size.div_ceil(WIDTH) {
                let is_new = number * WIDTH >= self.synced;
                unsynced.add(dir.bundle_path(number, WIDTH), is_new);
            }
        }
        for tile in &self.tiles {
            unsynced.write(dir.tile_path(tile), tile.hashes.as_flattened())?;
        }
        let Some(signed) = &self.signed else {
            return unsynced.sync();
        };
        for tile in &signed.tiles {
            let path = dir.tile_path(tile);
            // The last checkpoint may need the same file.
            if !self.outdated.contains(&path) {
                unsynced.write(path, tile.hashes.as_flattened())?;
            }
        }
        if let Some(path) = signed.bundle_path(dir) {
            unsynced.write(path, &signed.bundle)?;
        }
        unsynced.sync()?;
        replace_file(
            &dir.checkpoint_path(),
            signed.checkpoint.to_string().as_bytes(),
        )?;
        let current = signed.paths(dir);
        for path in self.outdated.iter().filter(|path| !current.contains(path)) {
            // Files that stay only take space. The folder stays while it has a current tile.
            let _ = fs::remove_file(path);
            let _ = path.parent().map(fs::remove_dir);
        }
        Ok(())
    }
}
