//! Creates and syncs the private files of a segment.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::layout::SegmentDir;

pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates an empty file in a segment, with the folders in between. Fails with `NotFound` if the
/// segment was deleted.
pub(crate) fn create(segment: &SegmentDir, path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    match options.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && segment.0.exists() => {
            create_dir(path.parent().unwrap_or(path))?;
            options.open(path)
        }
        opened => opened,
    }
}

/// Files of a segment that must reach the disk.
pub(crate) struct Unsynced<'a> {
    segment: &'a SegmentDir,
    files: Vec<PathBuf>,
    folders: BTreeSet<PathBuf>,
}

impl<'a> Unsynced<'a> {
    pub(crate) fn new(segment: &'a SegmentDir) -> Self {
        Self {
            segment,
            files: Vec::new(),
            folders: BTreeSet::new(),
        }
    }

    /// Adds a file that exists. The folders above a new one are synced too.
    pub(crate) fn add(&mut self, path: PathBuf, is_new: bool) {
        let above = path.ancestors().skip(1);
        let above = above.take_while(|folder| is_new && folder.starts_with(&self.segment.0));
        self.folders.extend(above.map(Path::to_owned));
        self.files.push(path);
    }

    pub(crate) fn write(&mut self, path: PathBuf, bytes: &[u8]) -> io::Result<()> {
        create(self.segment, &path)?.write_all(bytes)?;
        self.add(path, true);
        Ok(())
    }

    pub(crate) fn sync(self) -> io::Result<()> {
        for file in &self.files {
            File::open(file)?.sync_data()?;
        }
        self.folders.iter().try_for_each(|dir| sync_dir(dir))
    }
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
