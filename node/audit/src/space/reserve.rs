//! The file that holds disk space for events. It shrinks by as much as they take.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use rustix::fs::{FallocateFlags, fallocate};

/// Unit of `st_blocks` on every file system.
const BLOCK_BYTES: u64 = 512;
/// Written at a time on file systems that cannot allocate space.
const WRITE_BYTES: usize = 1 << 20;

pub(super) struct Reserve {
    path: PathBuf,
    /// Length of the file.
    held: u64,
    /// Space that was freed for writes in progress, and is taken back after them.
    lent: u64,
}

impl Reserve {
    /// It touches no file yet.
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            held: 0,
            lent: 0,
        }
    }

    /// Takes over the file of the previous process. A copy of it may be sparse, and then holds nothing.
    pub(super) fn load(&mut self) {
        let allocated = fs::metadata(&self.path)
            .ok()
            .filter(|file| file.blocks().saturating_mul(BLOCK_BYTES) >= file.len());
        self.held = allocated.map_or(0, |file| file.len());
    }

    /// Notices that somebody has deleted or shortened the file.
    pub(super) fn check(&mut self) {
        let length = fs::metadata(&self.path).map_or(0, |file| file.len());
        self.held = self.held.min(length);
    }

    /// Bytes that events can still use.
    pub(super) fn left(&self) -> u64 {
        self.held + self.lent
    }

    /// Frees up to this many bytes. Returns how many.
    pub(super) fn shrink(&mut self, bytes: u64) -> io::Result<u64> {
        if self.held == 0 {
            return Ok(0);
        }
        self.check();
        let bytes = bytes.min(self.held);
        self.open()?.set_len(self.held - bytes)?;
        self.held -= bytes;
        Ok(bytes)
    }

    /// Takes this many more bytes, or none.
    pub(super) fn grow(&mut self, bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        self.check();
        let file = self.open()?;
        match allocate(&file, self.held, bytes) {
            Ok(()) => self.held += bytes,
            Err(error) => return file.set_len(self.held).and(Err(error)),
        }
        Ok(())
    }

    /// Frees up to this many bytes until [`Reserve::take_back`]. Returns how many.
    pub(super) fn lend(&mut self, bytes: u64) -> u64 {
        // If this fails, so will the write that needs the space.
        let lent = self.shrink(bytes).unwrap_or(0);
        self.lent += lent;
        lent
    }

    /// Ends a loan. The part of it that is not `free` any more is used up.
    pub(super) fn take_back(&mut self, lent: u64, free: u64) {
        self.lent -= lent;
        // After a failure the whole loan is used up.
        let _ = self.grow(lent.min(free));
    }

    fn open(&self) -> io::Result<File> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600);
        options.open(&self.path)
    }
}

fn allocate(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), offset, bytes) {
        Err(rustix::io::Errno::OPNOTSUPP) => {}
        allocated => return Ok(allocated?),
    }
    let zeros = vec![0; WRITE_BYTES];
    for at in (offset..offset + bytes).step_by(WRITE_BYTES) {
        let length = (offset + bytes - at).min(WRITE_BYTES as u64);
        file.write_all_at(&zeros[..length as usize], at)?;
    }
    file.sync_data()
}
