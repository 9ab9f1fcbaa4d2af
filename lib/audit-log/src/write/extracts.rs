//! Writes and measures the [extracts](crate::extract) of a log.

use std::fs;
use std::io;

use super::Log;
use super::files::{create_dir, sync_dir};
use super::retention::{Old, Sizes};
use crate::SegmentName;
use crate::extract::{Extract, Extracts, summary};
use crate::layout::SegmentDir;
use crate::merkle::sha256;

/// A file takes whole blocks.
const BLOCK_BYTES: u64 = 4 << 10;

impl Log {
    /// Saves the protected events of a segment. Returns the extract if there are any.
    pub(super) fn extract(&self, sizes: &mut Sizes, name: SegmentName) -> io::Result<Option<Old>> {
        let dir = SegmentDir::new(&self.dir, name);
        let file = self.is_protected.map(|is_it| Extract::build(&dir, is_it));
        let Some(file) = file.transpose()?.flatten() else {
            return Ok(None);
        };
        let folder = Extracts::of(&self.dir);
        create_dir(&folder.0)?;
        chancery_base::replace_file(&folder.path(name), &file)?;
        sync_dir(&self.dir)?;
        sizes.extract_hashes.insert(name, sha256(&[&file]));
        self.measure_extract(name).map(Some)
    }

    /// Those of deleted segments, oldest first. Others are left over from a crash, and are removed.
    pub(super) fn extracts(&self) -> io::Result<Vec<Old>> {
        let (folder, mut found) = (Extracts::of(&self.dir), Vec::new());
        for name in folder.names()? {
            match SegmentDir::new(&self.dir, name).0.exists() {
                true => fs::remove_file(folder.path(name))?,
                false => found.push(self.measure_extract(name)?),
            }
        }
        Ok(found)
    }

    fn measure_extract(&self, name: SegmentName) -> io::Result<Old> {
        let file = fs::metadata(Extracts::of(&self.dir).path(name))?;
        Ok(Old {
            name,
            bytes: file.len().next_multiple_of(BLOCK_BYTES),
            ended: self.retention().latest_end(name),
        })
    }

    /// The hash by which verification finds an extract that was added, removed or shortened.
    pub(super) fn summary(&self, sizes: &mut Sizes, kept: &[Old]) -> io::Result<Option<String>> {
        let known = std::mem::take(&mut sizes.extract_hashes);
        for Old { name, .. } in kept {
            let hash = match known.get(name) {
                Some(hash) => *hash,
                None => sha256(&[&Extracts::of(&self.dir).read(*name)?]),
            };
            sizes.extract_hashes.insert(*name, hash);
        }
        Ok(summary(&Vec::from_iter(
            sizes.extract_hashes.values().copied(),
        )))
    }
}
