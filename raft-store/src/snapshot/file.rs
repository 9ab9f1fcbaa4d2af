//! Snapshot files of a node. They are in one directory, and are written under a temporary name,
//! synced and renamed. The newest complete one is current.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufReader, BufWriter};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::{Encoder, Header, check, decode};
use crate::History;
use crate::faults;
use crate::store::StoreError;
use crate::types::LogId;
use crate::view::Writes;

/// A complete snapshot file. A file that was received but not installed, or that a newer snapshot
/// replaced, is removed when its last handle is dropped. So a file can be opened as long as there
/// is a handle.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    inner: Arc<Inner>,
    /// What the sender of a received snapshot knows about its log. The file does not contain it.
    history: Option<History>,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    /// The file is removed with its last handle.
    doomed: AtomicBool,
    /// The header, once the file was found complete.
    whole: OnceLock<Header>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        if *self.doomed.get_mut() {
            // The file may be gone already because it was installed.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl SnapshotFile {
    fn at(path: PathBuf, doomed: bool) -> Self {
        Self {
            inner: Arc::new(Inner {
                path,
                doomed: AtomicBool::new(doomed),
                whole: OnceLock::new(),
            }),
            history: None,
        }
    }

    /// Attaches the history that was received with the file.
    #[must_use]
    pub fn with_history(self, history: History) -> Self {
        Self {
            history: Some(history),
            ..self
        }
    }

    /// The history of the log that led to this snapshot, which ends with `last`.
    pub fn history(&self, last: Option<LogId>) -> History {
        let unknown = || History::new(Vec::new(), last);
        self.history.clone().unwrap_or_else(unknown)
    }

    /// Path of the file.
    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Reads and checks the file; see [`decode`].
    pub fn read(
        &self,
        rows: impl FnMut(&Header, Writes) -> Result<(), StoreError>,
    ) -> Result<Header, StoreError> {
        let header = decode(self.open()?, rows)?;
        self.inner.whole.get_or_init(|| header.clone());
        Ok(header)
    }

    /// Checks the file without decoding its rows; see [`check`].
    ///
    /// # Errors
    /// What is wrong with the file.
    pub fn check(&self) -> Result<Header, StoreError> {
        check(self.open()?)
    }

    /// The same, but a file that was found complete is not read again: a starting node checks it
    /// several times.
    pub(crate) fn check_once(&self) -> Result<Header, StoreError> {
        if let Some(header) = self.inner.whole.get() {
            return Ok(header.clone());
        }
        let header = self.check()?;
        Ok(self.inner.whole.get_or_init(|| header).clone())
    }

    /// See [`super::cluster`].
    pub(crate) fn cluster(&self) -> Result<crate::model::Cluster, StoreError> {
        super::cluster(self.open()?)
    }

    fn open(&self) -> Result<BufReader<File>, StoreError> {
        let file = File::open(self.path())
            .map_err(|e| StoreError::corrupt(format!("snapshot {}: {e}", self.path().display())))?;
        Ok(BufReader::with_capacity(1 << 20, file))
    }

    fn doom(&self) {
        self.inner.doomed.store(true, Ordering::Relaxed);
    }
}

/// Receives the rows of a snapshot one by one.
pub type RowSink<'a> = dyn FnMut(Vec<u8>, Vec<u8>) -> io::Result<()> + 'a;

/// The snapshot directory of a node. Open it only once: clones share their knowledge of its files.
#[derive(Clone, Debug)]
pub struct Snapshots {
    directory: PathBuf,
    current: Arc<Mutex<Option<SnapshotFile>>>,
}

impl Snapshots {
    /// Opens the directory, creating it for the owner alone if necessary, and removes incomplete
    /// and replaced files that a crash left.
    pub fn open(directory: &Path) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        let mut whole = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            match path.extension().and_then(|e| e.to_str()) {
                Some("part") => fs::remove_file(path)?,
                Some("snapshot") => whole.push(path),
                _ => {}
            }
        }
        whole.sort();
        let newest = whole.pop();
        for replaced in whole {
            fs::remove_file(replaced)?;
        }
        let current = newest.map(|path| SnapshotFile::at(path, false));
        Ok(Self {
            directory: directory.to_path_buf(),
            current: Arc::new(Mutex::new(current)),
        })
    }

    /// Creates a file with a temporary name. `name` must be different for files that are written at
    /// the same time.
    pub fn begin(&self, name: &str) -> io::Result<(SnapshotFile, File)> {
        let path = self.directory.join(format!("{name}.part"));
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)?;
        Ok((SnapshotFile::at(path, true), file))
    }

    /// Writes a snapshot under a temporary name.
    pub fn write(
        &self,
        name: &str,
        header: Header,
        rows: &mut dyn FnMut(&mut RowSink<'_>) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let (snapshot, file) = self.begin(name)?;
        let mut encoder = Encoder::new(BufWriter::with_capacity(1 << 20, file), header)?;
        rows(&mut |key, value| encoder.row(key, value))?;
        let file = encoder
            .finish()?
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        faults::point("snapshot.written")?;
        file.sync_all()?;
        faults::point("snapshot.synced")?;
        Ok(snapshot)
    }

    /// Moves a complete file into the directory as the snapshot of log position (`term`, `index`).
    /// It becomes the current one, and the previous one is removed with its last handle. If the
    /// current snapshot is newer, it stays: a snapshot that was installed during a build must not
    /// be replaced by the older build.
    pub fn keep(&self, snapshot: &SnapshotFile, term: u64, index: u64) -> io::Result<SnapshotFile> {
        let path = self
            .directory
            .join(format!("{index:020}-{term:020}.snapshot"));
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(held) = current.as_ref().filter(|held| held.path() > path.as_path()) {
            tracing::info!(overtaken_by = %held.path().display(), "an older snapshot is ignored: a newer one was installed while it was written");
            return Ok(snapshot.clone());
        }
        // In simulations, nodes share a process: copy another node's file instead of moving it.
        let own = snapshot.path().parent() == Some(self.directory.as_path());
        let source = if own {
            snapshot.clone()
        } else {
            self.copy_of(snapshot)?
        };
        File::open(source.path())?.sync_all()?;
        fs::rename(source.path(), &path)?;
        faults::point("snapshot.renamed")?;
        File::open(&self.directory)?.sync_all()?;
        faults::point("snapshot.kept")?;
        if let Some(held) = current.as_ref().filter(|held| held.path() == path) {
            return Ok(held.clone());
        }
        let kept = SnapshotFile::at(path, false);
        if let Some(replaced) = current.replace(kept.clone()) {
            replaced.doom();
        }
        Ok(kept)
    }

    fn copy_of(&self, foreign: &SnapshotFile) -> io::Result<SnapshotFile> {
        let (copy, mut file) = self.begin("copy")?;
        io::copy(&mut File::open(foreign.path())?, &mut file)?;
        Ok(copy)
    }

    /// The newest snapshot.
    pub fn current(&self) -> io::Result<Option<SnapshotFile>> {
        Ok(self
            .current
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone())
    }
}
