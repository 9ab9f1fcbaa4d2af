//! The reserve file: space for the next start after the disk was full.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, fallocate, statvfs};

/// Written at a time on file systems that cannot allocate space.
const WRITE_BYTES: usize = 1 << 20;

/// The reserve file of a data directory.
#[derive(Clone, Debug)]
pub struct Reserve {
    path: PathBuf,
    bytes: u64,
    /// This process made the file.
    made: Arc<AtomicBool>,
}

impl Reserve {
    /// The file in `data_dir`, with a size of `bytes`.
    pub fn new(data_dir: &Path, bytes: u64) -> Self {
        Self {
            path: data_dir.join("reserve"),
            bytes,
            made: Arc::default(),
        }
    }

    /// Path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the file exists in its full size. A size of 0 needs no file.
    pub fn is_held(&self) -> bool {
        self.bytes == 0
            || fs::metadata(&self.path).is_ok_and(|m| m.len() == self.bytes && self.takes_room(&m))
    }

    /// Whether the file occupies its space. A copy may be sparse. If this process made the file, it
    /// counts: file systems with compression show fewer blocks.
    fn takes_room(&self, file: &Metadata) -> bool {
        /// Unit of `st_blocks` on every file system.
        const BLOCK: u64 = 512;
        self.made.load(Ordering::Relaxed) || file.blocks().saturating_mul(BLOCK) >= self.bytes
    }

    /// Creates the file and replaces one of another size.
    ///
    /// # Errors
    /// Those of the file system; no file is left then.
    pub fn make(&self) -> io::Result<()> {
        self.release()?;
        if self.bytes == 0 {
            return Ok(());
        }
        let made = self.fill();
        self.made.store(made.is_ok(), Ordering::Relaxed);
        if made.is_err() {
            // The caller gets the first error.
            let _ = self.release();
        }
        made
    }

    fn fill(&self) -> io::Result<()> {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&self.path)?;
        match fallocate(&file, FallocateFlags::empty(), 0, self.bytes) {
            Ok(()) => {}
            Err(rustix::io::Errno::OPNOTSUPP) => self.write_out(&mut file)?,
            Err(error) => return Err(error.into()),
        }
        file.sync_all()
    }

    fn write_out(&self, file: &mut File) -> io::Result<()> {
        let zeros = vec![0; WRITE_BYTES];
        let mut left = self.bytes;
        while left > 0 {
            let now = zeros.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            file.write_all(&zeros[..now])?;
            left -= now as u64;
        }
        Ok(())
    }

    /// Removes the file and returns whether it existed.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn release(&self) -> io::Result<bool> {
        match fs::remove_file(&self.path) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(e),
        }
    }
}

/// Free bytes for this process at `path`.
///
/// # Errors
/// Those of the file system.
pub(super) fn free_bytes(path: &Path) -> io::Result<u64> {
    let of = statvfs(path)?;
    Ok(of.f_bavail.saturating_mul(of.f_frsize))
}

/// Removes the reserve file before the store is opened, if there is less free space than its size:
/// opening may need as much as the write-ahead log.
///
/// # Errors
/// Those of the file system.
pub fn make_room(data_dir: &Path, reserve_bytes: u64) -> io::Result<()> {
    let reserve = Reserve::new(data_dir, reserve_bytes);
    let free = free_bytes(data_dir)?;
    if free < reserve_bytes && reserve.release()? {
        tracing::error!(
            free_mib = free >> 20,
            reserve = %reserve.path().display(),
            "the disk is full: the reserve file was removed so that the store can be opened; writes are refused until \
             space is freed, then the file is created again"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn make_reserve_allocates_its_size() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path(), 3 << 20);
        assert!(!reserve.is_held());
        reserve.make().unwrap();
        assert!(reserve.is_held());
        let blocks = fs::metadata(reserve.path()).unwrap().blocks();
        assert!(blocks * 512 >= 3 << 20, "the room is taken");
        let larger = Reserve::new(dir.path(), 5 << 20);
        assert!(!larger.is_held(), "another size was configured");
        larger.make().unwrap();
        assert!(larger.is_held());
        assert!(larger.release().unwrap());
        assert!(!larger.release().unwrap());
        assert!(Reserve::new(dir.path(), 0).is_held());
    }

    #[test]
    fn is_held_sparse_copy_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path(), 3 << 20);
        File::create(reserve.path())
            .and_then(|file| file.set_len(3 << 20))
            .unwrap();
        assert!(!reserve.is_held());
        reserve.make().unwrap();
        assert!(reserve.is_held());
        assert!(
            Reserve::new(dir.path(), 3 << 20).is_held(),
            "the next start"
        );
    }

    #[test]
    fn make_room_enough_space_keeps_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path(), 1 << 20);
        reserve.make().unwrap();
        make_room(dir.path(), 1 << 20).unwrap();
        assert!(reserve.is_held());
        // No disk is that large.
        make_room(dir.path(), u64::MAX).unwrap();
        assert!(!reserve.is_held());
    }
}
