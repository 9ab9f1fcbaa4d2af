//! The copy of one segment. Only events that extend it to a signed root hash change its checkpoint.

use std::fs;
use std::io;
use std::path::PathBuf;

use chancery_base::replace_file;

use crate::bundle::frames;
use crate::layout::{SegmentDir, if_found};
use crate::merkle::{Tile, Tree, WIDTH, leaf_hash};
use crate::write::files::Unsynced;
use crate::{Checkpoint, PublicKey};

#[derive(Clone)]
pub(super) struct SegmentCopy {
    pub(super) dir: SegmentDir,
    pub(super) key: PublicKey,
    /// Of the events that its checkpoint covers.
    pub(super) tree: Tree,
    /// Those of them after the last full bundle.
    bundle: Vec<u8>,
}

/// A verified checkpoint of a copy, with the hashes that were computed to verify it.
pub(super) struct Verified {
    checkpoint: Checkpoint,
    tree: Tree,
    /// The full tiles that the copy lacks.
    tiles: Vec<Tile>,
}

impl SegmentCopy {
    pub(super) fn empty(dir: SegmentDir, key: PublicKey) -> Self {
        Self {
            dir,
            key,
            tree: Tree::default(),
            bundle: Vec::new(),
        }
    }

    pub(super) fn open(dir: &SegmentDir) -> io::Result<Self> {
        let damaged = || {
            io::Error::other(format!(
                "{} is damaged; run `chancery audit verify`",
                dir.0.display()
            ))
        };
        let mut copy = Self::empty(dir.clone(), dir.key()?.ok_or_else(damaged)?);
        let Some(checkpoint) = dir.checkpoint()? else {
            return Ok(copy);
        };
        let checkpoint = checkpoint.ok_or_else(damaged)?;
        for number in 0..checkpoint.size.div_ceil(WIDTH) {
            // A longer version may be torn by a crash.
            let width = WIDTH.min(checkpoint.size - number * WIDTH);
            let bundle = dir
                .read_partial_bundle(number, width)?
                .ok_or_else(damaged)?;
            for frame in frames(&bundle) {
                copy.push(frame.event, None)?;
            }
        }
        (copy.tree.root() == checkpoint.root)
            .then_some(copy)
            .ok_or_else(damaged)
    }

    /// `None` unless the segment's key has signed this copy together with the first of these events.
    pub(super) fn verify(&self, events: &[u8], checkpoint: Checkpoint) -> Option<Verified> {
        let (mut tree, mut tiles) = (self.tree.clone(), Vec::new());
        for (event, _) in lines(events).zip(self.tree.size()..checkpoint.size) {
            tiles.extend(tree.push(leaf_hash(event)));
        }
        let is_signed = (tree.size(), tree.root()) == (checkpoint.size, checkpoint.root)
            && checkpoint.is_signed_by(&self.key);
        is_signed.then_some(Verified {
            checkpoint,
            tree,
            tiles,
        })
    }

    /// Writes events up to the index `size`, and the checkpoint last. `verified` must be from the same events.
    pub(super) fn extend(
        &mut self,
        events: &[u8],
        verified: Option<&Verified>,
        size: u64,
    ) -> io::Result<()> {
        let (dir, outdated) = (self.dir.clone(), self.partial_files());
        let (mut files, mut events) = (Unsynced::new(&dir), lines(events));
        if let Some(Verified { tree, tiles, .. }) = verified {
            for (index, event) in (self.tree.size()..tree.size()).zip(&mut events) {
                self.add_to_bundle(index, event, Some(&mut files))?;
            }
            self.write_tiles(tiles, &mut files)?;
            self.tree.clone_from(tree);
        }
        let current = self.partial_files();
        for (path, bytes) in current.iter().filter(|file| !outdated.contains(file)) {
            files.write(path.clone(), bytes)?;
        }
        // Readers prefer this file to the partial bundle.
        if_found(fs::remove_file(
            dir.bundle_path(self.tree.size() / WIDTH, WIDTH),
        ))?;
        if self.tree.size() < size {
            let mut unsigned = self.clone();
            for (_, event) in (self.tree.size()..size).zip(events) {
                unsigned.push(event, Some(&mut files))?;
            }
            files.write(dir.bundle_path(size / WIDTH, WIDTH), &unsigned.bundle)?;
        }
        files.sync()?;
        if let Some(Verified { checkpoint, .. }) = verified {
            replace_file(&dir.checkpoint_path(), checkpoint.to_string().as_bytes())?;
        }
        for (path, _) in outdated.iter().filter(|file| !current.contains(file)) {
            // Files that stay only take space.
            let _ = fs::remove_file(path);
            let _ = path.parent().map(fs::remove_dir);
        }
        Ok(())
    }

    /// Adds an event, and writes the bundle and the tiles that it completes.
    fn push(&mut self, event: &[u8], mut files: Option<&mut Unsynced<'_>>) -> io::Result<()> {
        self.add_to_bundle(self.tree.size(), event, files.as_deref_mut())?;
        let tiles = self.tree.push(leaf_hash(event));
        files.map_or(Ok(()), |files| self.write_tiles(&tiles, files))
    }

    /// Adds the event with this index to the bundle, and writes the bundle if it is full.
    fn add_to_bundle(
        &mut self,
        index: u64,
        event: &[u8],
        files: Option<&mut Unsynced<'_>>,
    ) -> io::Result<()> {
        let length =
            u16::try_from(event.len()).map_err(|_| io::Error::other("an event is too long"))?;
        self.bundle.extend(length.to_be_bytes());
        self.bundle.extend(event);
        if (index + 1).is_multiple_of(WIDTH) {
            if let Some(files) = files {
                files.write(self.dir.bundle_path(index / WIDTH, WIDTH), &self.bundle)?;
            }
            self.bundle.clear();
        }
        Ok(())
    }

    fn write_tiles(&self, tiles: &[Tile], files: &mut Unsynced<'_>) -> io::Result<()> {
        tiles
            .iter()
            .try_for_each(|tile| files.write(self.dir.tile_path(tile), tile.hashes.as_flattened()))
    }

    fn partial_files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let size = self.tree.size();
        let bundle = (!self.bundle.is_empty()).then(|| {
            (
                self.dir.bundle_path(size / WIDTH, size % WIDTH),
                self.bundle.clone(),
            )
        });
        self.tree
            .partial_tiles()
            .iter()
            .map(|tile| (self.dir.tile_path(tile), tile.hashes.concat()))
            .chain(bundle)
            .collect()
    }
}

pub(super) fn lines(events: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = events;
    std::iter::from_fn(move || {
        let length = memchr::memchr(b'\n', rest).map_or(rest.len(), |at| at + 1);
        rest.split_off(..length).filter(|line| !line.is_empty())
    })
}
