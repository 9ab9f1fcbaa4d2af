//! The directory of the key files: its owner, which files it may contain, and how files are
//! changed.
//!
//! While it is open, no other process uses it. A file exists completely or not at all, and after a
//! change has returned, a power failure does not undo it. Unexpected files are refused by name,
//! never ignored. The contents of the files are not interpreted here.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use chancery_base::NewFile;
use chancery_base::own_files::{self, Closed, is_volume};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::geteuid;
use zeroize::Zeroizing;

use super::format::FILE_BYTES_MAX;
use super::problem::{KeyDirectoryProblem, KeyFileProblem};
use crate::error::SignerError;
use crate::signer::KeyId;
use crate::software::KEYS_MAX;

const LOCK: &str = "lock";
const KEY_SUFFIX: &str = ".key";
/// Suffix of a file until it is complete.
const PART_SUFFIX: &str = ".part";

/// Who opens the directory.
#[derive(Clone, Copy)]
pub(super) enum Opener {
    /// The directory must be its own.
    Server,
    /// The same, but root acts for whoever owns the directory.
    Administrator,
}

/// A locked directory of key files.
pub(super) struct Directory {
    path: PathBuf,
    /// The user that runs the server.
    user: u32,
    handle: File,
    _lock: File,
}

fn refuse(path: &Path, problem: KeyFileProblem) -> SignerError {
    SignerError::KeyFile {
        path: path.to_owned(),
        problem,
    }
}

/// Converts the error of a call on a file.
fn file_failed<'a>(path: &'a Path, what: &'static str) -> impl Fn(io::Error) -> SignerError + 'a {
    move |error| {
        let kind = error.kind();
        refuse(path, KeyFileProblem::Io { what, kind })
    }
}

fn directory_failed<'a>(
    path: &'a Path,
    what: &'static str,
) -> impl Fn(io::Error) -> SignerError + 'a {
    move |error| {
        let kind = error.kind();
        unusable(path, KeyDirectoryProblem::Io { what, kind })
    }
}

fn unusable(path: &Path, problem: KeyDirectoryProblem) -> SignerError {
    SignerError::KeyDirectory {
        path: path.to_owned(),
        problem,
    }
}

/// What a file name in the directory stands for.
enum Name {
    Lock,
    Key(KeyId),
    Part,
    /// `lost+found`, which file systems create in the root of a volume.
    LostFound,
    Foreign,
}

impl Name {
    fn of(name: Option<&str>) -> Self {
        let id = |suffix| name.and_then(|n| n.strip_suffix(suffix)).and_then(key_id);
        match name {
            Some(LOCK) => Self::Lock,
            Some("lost+found") => Self::LostFound,
            _ if id(PART_SUFFIX).is_some() => Self::Part,
            _ => id(KEY_SUFFIX).map_or(Self::Foreign, Self::Key),
        }
    }
}

/// Parses a key id. Only the form that is written is accepted, so each key has one name.
fn key_id(text: &str) -> Option<KeyId> {
    let mut bytes = [0; KeyId::BYTES];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    let id = KeyId::new(bytes);
    (id.to_string() == text).then_some(id)
}

/// Removes the permissions that others have on a directory of key files and its files. Kubernetes
/// gives them at each mount with `fsGroup`.
///
/// # Errors
/// What cannot be changed.
pub fn close_to_others(path: &Path) -> io::Result<Closed> {
    own_files::close(path, own_files::OTHERS, |name| {
        matches!(Name::of(Some(name)), Name::Lock | Name::Key(_) | Name::Part)
    })
}

impl Directory {
    /// Creates the directory if it alone is missing, checks its owner and mode, and locks it.
    pub(super) fn open(path: &Path, opener: Opener) -> Result<Self, SignerError> {
        let failed = |what| directory_failed(path, what);
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Ok(()) => {
                let parent = path.parent().filter(|p| !p.as_os_str().is_empty());
                let parent = parent.unwrap_or(Path::new("."));
                File::open(parent)
                    .and_then(|parent| parent.sync_all())
                    .map_err(failed("made"))?;
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(failed("made")(error)),
        }
        let handle = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path)
            .map_err(failed("opened"))?;
        // Check the opened directory, not its path: it cannot be exchanged in between.
        let metadata = handle.metadata().map_err(failed("opened"))?;
        let owner = metadata.uid();
        let user = match opener {
            Opener::Administrator if geteuid().is_root() => owner,
            Opener::Administrator | Opener::Server => geteuid().as_raw(),
        };
        let mode = metadata.mode() & 0o7777;
        if !metadata.is_dir() {
            return Err(unusable(path, KeyDirectoryProblem::NotADirectory));
        } else if is_volume(&metadata) {
            // Its files are checked one by one.
        } else if owner != user {
            return Err(unusable(path, KeyDirectoryProblem::Owner { owner, user }));
        } else if mode & 0o077 != 0 {
            return Err(unusable(path, KeyDirectoryProblem::Mode(mode)));
        }
        let lock = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(path.join(LOCK))
            .map_err(failed("locked"))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => return Err(unusable(path, KeyDirectoryProblem::InUse)),
            Err(error) => return Err(failed("locked")(error.into())),
        }
        Ok(Self {
            path: path.to_owned(),
            user,
            handle,
            _lock: lock,
        })
    }

    pub(super) fn path_of(&self, id: KeyId) -> PathBuf {
        self.path.join(format!("{id}{KEY_SUFFIX}"))
    }

    fn part_of(&self, id: KeyId) -> PathBuf {
        self.path.join(format!("{id}{PART_SUFFIX}"))
    }

    fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    /// The ids of all keys, in order. Removes incomplete files that a crash left.
    pub(super) fn keys(&self) -> Result<Vec<KeyId>, SignerError> {
        let failed = directory_failed(&self.path, "read");
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(&failed)? {
            found.push(entry.map_err(&failed)?.path());
        }
        found.sort();
        let (mut keys, mut parts) = (Vec::new(), false);
        for path in found {
            let name = path.file_name().and_then(|name| name.to_str());
            match Name::of(name) {
                Name::Lock | Name::LostFound => {}
                Name::Key(id) => keys.push(id),
                Name::Part => {
                    fs::remove_file(&path).map_err(file_failed(&path, "removed"))?;
                    parts = true;
                }
                Name::Foreign => return Err(refuse(&path, KeyFileProblem::Foreign)),
            }
        }
        if parts {
            self.sync()
                .map_err(directory_failed(&self.path, "synced"))?;
        }
        if keys.len() > KEYS_MAX {
            return Err(SignerError::TooManyKeys { limit: KEYS_MAX });
        }
        Ok(keys)
    }

    /// Contents of a key file.
    pub(super) fn read(&self, id: KeyId) -> Result<Zeroizing<Vec<u8>>, SignerError> {
        let path = self.path_of(id);
        let refuse = |problem| Err(refuse(&path, problem));
        let failed = file_failed(&path, "read");
        // Do not block: a pipe in place of the file could stop this thread.
        let opened = OpenOptions::new()
            .read(true)
            .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .open(&path);
        let mut file = match opened {
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {
                return refuse(KeyFileProblem::Symlink);
            }
            opened => opened.map_err(&failed)?,
        };
        let metadata = file.metadata().map_err(&failed)?;
        let (owner, user) = (metadata.uid(), self.user);
        let mode = metadata.mode() & 0o7777;
        if !metadata.is_file() {
            return refuse(KeyFileProblem::NotRegular);
        } else if owner != user && owner != geteuid().as_raw() {
            return refuse(KeyFileProblem::Owner { owner, user });
        } else if mode & 0o077 != 0 {
            return refuse(KeyFileProblem::Mode(mode));
        }
        // The buffer never grows, because growing would leave copies of the key in memory.
        let mut bytes = Zeroizing::new(vec![0; FILE_BYTES_MAX + 1]);
        let mut length = 0;
        while length < bytes.len() {
            match file.read(&mut bytes[length..]) {
                Ok(0) => break,
                Ok(read) => length += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(failed(error)),
            }
        }
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Writes the file of a new key. If this fails, no file is left.
    pub(super) fn write_new(&self, id: KeyId, bytes: &[u8]) -> Result<(), SignerError> {
        let path = self.path_of(id);
        // Renaming would replace an existing file, which may be the only copy of a key.
        match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(file_failed(&path, "written")(error)),
            Ok(_) => return Err(refuse(&path, KeyFileProblem::Appeared)),
        }
        self.replace(id, bytes).inspect_err(|_| {
            // Renamed, but perhaps not synced. The caller gets an error, so there must be no key.
            let _ = fs::remove_file(&path);
        })
    }

    /// Replaces the file of a key.
    pub(super) fn replace(&self, id: KeyId, bytes: &[u8]) -> Result<(), SignerError> {
        let path = self.path_of(id);
        NewFile::create(self.part_of(id), 0o600)
            .and_then(|part| part.finish(bytes, &path))
            .map_err(file_failed(&path, "written"))
    }

    /// Removes the file of a key. A missing file counts as removed, so that a failed call can be
    /// repeated.
    pub(super) fn remove(&self, id: KeyId) -> Result<(), SignerError> {
        let path = self.path_of(id);
        let removed = match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => self.sync(),
        };
        removed.map_err(file_failed(&path, "removed"))
    }
}
