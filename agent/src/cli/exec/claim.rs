//! Keeps two `exec` processes from writing the credentials of different identities to the same file.
//!
//! Each process locks a hidden file of its own in the folder. Its lines are the SPIFFE ID, and the
//! names of the files with credentials. A process reads the other claims only after it has
//! published its own, so of two that start together at least one sees the other.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use chancery_base::environment::random;
use chancery_base::{NewFile, OpenFolder};
use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;

const PREFIX: &str = ".chancery-exec-";
const BYTES_MAX: u64 = 64 << 10;

/// The files that hold an identity's credentials. Identities can share the others, such as bundles.
pub(super) struct Credentials {
    pub(super) spiffe_id: String,
    pub(super) names: Vec<String>,
}

/// A file that another running process writes for another identity.
pub(super) struct Conflict {
    pub(super) name: String,
    pub(super) spiffe_id: String,
}

/// A published claim. It ends when this value is dropped, or when the process is killed.
pub(super) struct Claim {
    folder: OpenFolder,
    name: String,
    _lock: File,
}

impl Claim {
    pub(super) fn publish(dir: &Path, own: &Credentials) -> io::Result<Self> {
        let folder = OpenFolder::open(dir)?;
        let name = format!("{PREFIX}{:016x}", u64::from_le_bytes(random()));
        let path = folder.path().join(&name);
        let new = NewFile::beside(&path, 0o600)?;
        let mut lock = new.file().try_clone()?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        writeln!(lock, "{}\n{}", own.spiffe_id, own.names.join("\n"))?;
        // The other process may run as another user.
        lock.set_permissions(Permissions::from_mode(0o644))?;
        new.keep_unsynced(&path)?;
        Ok(Self {
            folder,
            name,
            _lock: lock,
        })
    }

    /// False after another program has emptied or replaced the folder `dir`.
    pub(super) fn is_in(&self, dir: &Path) -> bool {
        dir.join(&self.name).symlink_metadata().is_ok()
    }

    /// Compares `own` with the claims of the running processes, and removes those of killed ones.
    pub(super) fn find_conflict(&self, own: &Credentials) -> io::Result<Option<Conflict>> {
        for entry in fs::read_dir(self.folder.path())? {
            let entry = entry?;
            let name = entry.file_name();
            if name == *self.name || !name.to_string_lossy().starts_with(PREFIX) {
                continue;
            }
            let Some(text) = read_if_locked(&entry.path()) else {
                continue;
            };
            let mut lines = text.lines();
            if let Some(spiffe_id) = lines.next().filter(|id| *id != own.spiffe_id)
                && let Some(name) = lines.find(|name| own.names.iter().any(|mine| mine == name))
            {
                return Ok(Some(Conflict {
                    name: name.to_owned(),
                    spiffe_id: spiffe_id.to_owned(),
                }));
            }
        }
        Ok(None)
    }

    fn path(&self) -> PathBuf {
        self.folder.path().join(&self.name)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Without its lock, a file that stays has no effect.
        let _ = fs::remove_file(self.path());
    }
}

/// The text of a claim whose process runs. The folder's owner may have put a link or a pipe there.
fn read_if_locked(path: &Path) -> Option<String> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    match flock(&file, FlockOperation::NonBlockingLockShared) {
        Err(Errno::WOULDBLOCK) => io::read_to_string(file.take(BYTES_MAX)).ok(),
        Err(_) => None,
        Ok(()) => {
            // In a sticky folder, only its owner may remove it.
            let _ = fs::remove_file(path);
            None
        }
    }
}
