//! Exchanges the state in a data directory for a new one, completely or not at all.
//!
//! The new state is created in [`STAGED`], which a server ignores. One rename to [`MOVING_OUT`]
//! makes the exchange final: after a crash, the next process that locks the directory completes it.
//! The old files move to a folder of their own. Then [`MOVING_OUT`] is renamed to [`MOVING_IN`],
//! and its files move to the data directory, the identity record last.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_raft_store::identity_record::IdentityRecord;

use super::BackupError;
use crate::app::LockedDataDir;

/// Folder of the store.
pub(super) const STORE: &str = "store";
/// Folder of the snapshots.
pub(super) const SNAPSHOTS: &str = "snapshots";
/// Locked by the process that uses the directory.
const LOCK: &str = "lock";
/// A new state that is incomplete.
const STAGED: &str = "epoch.part";
/// The new state while the old files move out.
const MOVING_OUT: &str = "epoch.new";
/// The new state while its files move in.
const MOVING_IN: &str = "epoch.in";
/// The file system's, in the root of a volume.
const LOST_FOUND: &str = "lost+found";
/// Prefix of the folders of `cluster rejoin`.
const SET_ASIDE: &str = "set-aside";
/// Prefix of the folders with earlier states. In a new state, a file of this name has the name of
/// the folder for the old one.
const OLD_STATE: &str = "before-";
/// An empty file in a new state that replaces only the items that it has itself.
const KEEP_OTHERS: &str = "epoch.keep";

/// A data directory that this process has locked.
pub(super) struct DataDir {
    pub(super) dir: PathBuf,
    _lock: Arc<LockedDataDir>,
}

/// A folder for a new state. Dropping it removes the folder, unless the state was exchanged.
pub(super) struct StagedState {
    path: PathBuf,
}

impl StagedState {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Lets the exchange leave the node's files in place, unless the new state has one of the same name.
    pub(super) fn keep_other_files(&self) -> Result<(), BackupError> {
        fs::write(self.path.join(KEEP_OTHERS), "").map_err(failed("cannot write", &self.path))
    }
}

impl Drop for StagedState {
    fn drop(&mut self) {
        // After an exchange nothing has this name. If removing fails, the next `stage` tries again.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// A point at which tests can end the process: one is before each change, and one after the last.
#[cfg(feature = "faults")]
pub(super) fn step() {
    use std::sync::atomic::{AtomicU32, Ordering};
    static STEPS: AtomicU32 = AtomicU32::new(0);
    let wanted = std::env::var("CHANCERY_FAULT_ABORT_AT_STEP").ok();
    let wanted: Option<u32> = wanted.and_then(|v| v.parse().ok());
    if wanted == Some(STEPS.fetch_add(1, Ordering::Relaxed) + 1) {
        std::process::abort();
    }
}

#[cfg(not(feature = "faults"))]
pub(super) fn step() {}

pub(super) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    let path = path.to_owned();
    move |source| BackupError::Step {
        action,
        path,
        source,
    }
}

fn sync(dir: &Path) -> Result<(), BackupError> {
    step();
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(failed("cannot sync", dir))
}

fn rename(from: &Path, to: &Path) -> Result<(), BackupError> {
    step();
    fs::rename(from, to).map_err(failed("cannot rename", from))
}

fn create_dir(dir: &Path) -> Result<(), BackupError> {
    step();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(failed("cannot create", dir))
}

/// Names of the items of a directory, sorted.
fn names(dir: &Path) -> Result<Vec<String>, BackupError> {
    let listed = fs::read_dir(dir).and_then(|items| {
        items
            .map(|item| Ok(item?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>()
    });
    let mut names = listed.map_err(failed("cannot list", dir))?;
    names.sort();
    Ok(names)
}

/// Names of a node's files: all but the lock, folders of exchanges, earlier states, the audit log,
/// the key for backups and `lost+found`.
fn items(dir: &Path) -> Result<Vec<String>, BackupError> {
    let mut names = names(dir)?;
    names.retain(|name| {
        ![
            LOCK,
            STAGED,
            MOVING_OUT,
            MOVING_IN,
            LOST_FOUND,
            chancery_backup::FOLDER,
            chancery_audit::DIRECTORY,
        ]
        .contains(&name.as_str())
            && !name.starts_with(OLD_STATE)
            && !name.starts_with(SET_ASIDE)
    });
    Ok(names)
}

impl DataDir {
    /// Locks a data directory. Creates it if it is missing.
    pub(super) fn lock(dir: &Path) -> Result<Self, BackupError> {
        let lock = crate::app::lock_data_dir(dir).map_err(BackupError::DataDir)?;
        Ok(Self::locked(dir, Arc::new(lock)))
    }

    /// A data directory that this process has locked already.
    pub(super) fn locked(dir: &Path, lock: Arc<LockedDataDir>) -> Self {
        Self {
            dir: dir.to_owned(),
            _lock: lock,
        }
    }

    /// Names of the node's files.
    pub(super) fn items(&self) -> Result<Vec<String>, BackupError> {
        items(&self.dir)
    }

    /// Creates an empty folder for a new state.
    pub(super) fn stage(&self) -> Result<StagedState, BackupError> {
        let path = self.dir.join(STAGED);
        if path.exists() {
            fs::remove_dir_all(&path).map_err(failed("cannot remove", &path))?;
        }
        create_dir(&path)?;
        Ok(StagedState { path })
    }

    /// Exchanges the state for a complete new one. Returns where the old one is now, if there was
    /// one. That folder is named after `now_ms` and the old state's cluster.
    pub(super) fn exchange(
        &self,
        staged: StagedState,
        now_ms: i64,
        cluster_id: &str,
    ) -> Result<Option<PathBuf>, BackupError> {
        let name = old_state_name(now_ms, cluster_id);
        let old_state = self.dir.join(&name);
        fs::write(staged.path.join(OLD_STATE), name)
            .map_err(failed("cannot write", &staged.path))?;
        for name in names(&staged.path)? {
            let item = staged.path.join(name);
            step();
            File::open(&item)
                .and_then(|item| item.sync_all())
                .map_err(failed("cannot sync", &item))?;
        }
        sync(&staged.path)?;
        rename(&staged.path, &self.dir.join(MOVING_OUT))?;
        sync(&self.dir)?;
        complete_exchange(&self.dir)?;
        Ok(old_state.exists().then_some(old_state))
    }
}

/// The folders with earlier states, and then the directory itself. `set-aside` moves such folders too, into its own.
pub(super) fn states(dir: &Path) -> Vec<PathBuf> {
    let earlier = |dir: &Path| {
        // A new machine has no data directory yet.
        let mut names = names(dir).unwrap_or_default();
        names.retain(|name| name.starts_with(OLD_STATE) || name.starts_with(SET_ASIDE));
        Vec::from_iter(names.iter().map(|name| dir.join(name)))
    };
    let mut states = earlier(dir);
    let nested = Vec::from_iter(states.iter().flat_map(|state| earlier(state)));
    states.extend(nested);
    states.push(dir.to_owned());
    states
}

/// The name of the folder to which [`DataDir::exchange`] moves the old state.
pub(super) fn old_state_name(now_ms: i64, cluster_id: &str) -> String {
    format!("{OLD_STATE}{now_ms}-{cluster_id}")
}

/// Completes an exchange that was interrupted. The caller must have locked the data directory.
///
/// # Errors
/// [`BackupError::Step`]; the next call continues.
pub fn complete_exchange(dir: &Path) -> Result<(), BackupError> {
    let (moving_out, moving_in) = (dir.join(MOVING_OUT), dir.join(MOVING_IN));
    if moving_out.exists() {
        let mut old = items(dir)?;
        if moving_out.join(KEEP_OTHERS).exists() {
            old.retain(|name| moving_out.join(name).exists());
        }
        if !old.is_empty() {
            let note = moving_out.join(OLD_STATE);
            let name = fs::read_to_string(&note).map_err(failed("cannot read", &note))?;
            let old_state = dir.join(name);
            create_dir(&old_state)?;
            for name in old {
                rename(&dir.join(&name), &old_state.join(&name))?;
            }
            sync(&old_state)?;
        }
        rename(&moving_out, &moving_in)?;
        sync(dir)?;
    }
    if !moving_in.exists() {
        return Ok(());
    }
    let identity = IdentityRecord::path(&moving_in);
    for name in names(&moving_in)? {
        let item = moving_in.join(&name);
        if name != OLD_STATE && name != KEEP_OTHERS && item != identity {
            rename(&item, &dir.join(&name))?;
        }
    }
    sync(dir)?;
    if identity.exists() {
        rename(&identity, &IdentityRecord::path(dir))?;
        sync(dir)?;
    }
    step();
    fs::remove_dir_all(&moving_in).map_err(failed("cannot remove", &moving_in))?;
    sync(dir)
}
