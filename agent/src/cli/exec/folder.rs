//! The folder with the files: a private one with [generations](crate::generations), or one that
//! other programs use too.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use chancery_base::OpenFolder;
use rustix::fs::{FlockOperation, flock};

use super::claim::{Claim, Conflict, Credentials};
use crate::files::{self, File};
use crate::folders;
use crate::generations::{self, CURRENT, clear};

pub(super) enum SvidFolder {
    Private(PrivateFolder),
    /// Each file is replaced by itself, and only if it has changed.
    Shared {
        path: PathBuf,
        written: Vec<File>,
        claim: Option<Claim>,
    },
}

impl SvidFolder {
    /// See [`PrivateFolder::open`].
    pub(super) fn private(dir: Option<&Path>) -> anyhow::Result<Self> {
        PrivateFolder::open(dir).map(Self::Private)
    }

    /// Creates `dir` if it is missing.
    pub(super) fn shared(dir: &Path) -> anyhow::Result<Self> {
        files::create_shared_folder(dir)?;
        Ok(Self::Shared {
            path: std::path::absolute(dir)?,
            written: Vec::new(),
            claim: None,
        })
    }

    /// Where programs find the files. It never changes.
    pub(super) fn path_of_files(&self) -> PathBuf {
        match self {
            Self::Private(folder) => folder.path.join(CURRENT),
            Self::Shared { path, .. } => path.clone(),
        }
    }

    /// Replaces the files.
    ///
    /// # Errors
    /// They cannot be written, or another process writes one of `own` for another identity. The old
    /// files stay.
    pub(super) fn replace(&mut self, files: Vec<File>, own: &Credentials) -> anyhow::Result<()> {
        match self {
            Self::Private(folder) => folder.replace(&files),
            Self::Shared {
                path,
                written,
                claim,
            } => {
                // Another program may have removed the folder.
                let folder = files::create_shared_folder(path)?;
                let mut unclaimed = None;
                if !claim.as_ref().is_some_and(|c| c.is_in(folder.path())) {
                    match claim_files(path, own)? {
                        Ok(new) => *claim = Some(new),
                        Err(error) => unclaimed = Some(error),
                    }
                }
                let is_current = |file: &File| {
                    let found = folder.path().join(&file.name).symlink_metadata();
                    written.contains(file) && found.is_ok_and(|found| found.is_file())
                };
                files::replace_all(folder.path(), files.iter().filter(|file| !is_current(file)))
                    .with_context(|| path.display().to_string())?;
                // Some file systems have no locks. The program still needs its files.
                if let Some(error) = unclaimed.filter(|_| written.is_empty()) {
                    super::log(&format!(
                        "cannot check whether another exec writes to {}: {error}",
                        path.display()
                    ));
                }
                *written = files;
                Ok(())
            }
        }
    }
}

/// Fails if another process has one of the files. The inner error means that this cannot be known.
fn claim_files(dir: &Path, own: &Credentials) -> anyhow::Result<io::Result<Claim>> {
    let checked = Claim::publish(dir, own).and_then(|claim| Ok((claim.find_conflict(own)?, claim)));
    if let Ok((Some(Conflict { name, spiffe_id }), _)) = &checked {
        bail!(
            "another chancery-agent exec writes {} for {spiffe_id}; give {} another folder with -write, or stop that process",
            dir.join(name).display(),
            own.spiffe_id
        );
    }
    Ok(checked.map(|(_, claim)| claim))
}

/// A private folder. Its files are removed when this value is dropped.
pub(super) struct PrivateFolder {
    path: PathBuf,
    folder: OpenFolder,
    /// The folder was created here, and is removed too.
    is_new: bool,
    /// Locks the folder against other processes.
    _lock: std::fs::File,
}

impl PrivateFolder {
    /// Opens `dir` and creates it if it is missing. Without `dir`, creates a temporary folder.
    ///
    /// # Errors
    /// Other users have access, another process uses the folder, or `current` is not a link to
    /// a generation.
    fn open(dir: Option<&Path>) -> anyhow::Result<Self> {
        let (path, is_new) = match dir {
            Some(dir) => {
                let path = std::path::absolute(dir)?;
                let is_new =
                    create(&path).with_context(|| format!("cannot create {}", dir.display()))?;
                (path, is_new)
            }
            None => {
                let private = std::fs::Permissions::from_mode(0o700);
                let mut made = tempfile::Builder::new();
                let made = made.prefix("svid-").permissions(private).tempdir();
                (
                    made.context("cannot create a temporary folder")?.keep(),
                    true,
                )
            }
        };
        let shown = path.display();
        let folder = OpenFolder::open(&path).with_context(|| format!("{shown}"))?;
        let lock = std::fs::File::open(folder.path()).with_context(|| format!("{shown}"))?;
        let found = lock.metadata()?;
        let me = rustix::process::geteuid().as_raw();
        ensure!(
            found.uid() == me,
            "{shown} belongs to another user; use another folder"
        );
        let mode = found.mode() & 0o7777;
        let advice = || match folders::belongs_to_host(&path) {
            true => "use a folder of its own".to_owned(),
            false => format!("run `chmod 0700 {shown}`"),
        };
        ensure!(
            mode & 0o077 == 0,
            "{shown}: permissions {mode:04o} are too open; {}, or use -write for a shared folder",
            advice()
        );
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .with_context(|| format!("{shown} is used by another process"))?;
        let link = path.join(CURRENT);
        ensure!(
            !generations::has_foreign_current(folder.path()),
            "{} already exists; use another folder",
            link.display()
        );
        clear(folder.path()).with_context(|| format!("cannot clear {shown}"))?;
        Ok(Self {
            path,
            folder,
            is_new,
            _lock: lock,
        })
    }

    /// False after another program has removed or replaced the folder.
    fn is_at_its_path(&self) -> bool {
        let id = |path: &Path| path.metadata().map(|found| (found.dev(), found.ino())).ok();
        id(&self.path) == id(self.folder.path())
    }

    fn replace(&mut self, files: &[File]) -> anyhow::Result<()> {
        if !self.is_at_its_path() {
            *self = Self::open(Some(&self.path))?;
        }
        generations::replace(self.folder.path(), 0o700, files)
            .with_context(|| self.path.display().to_string())
    }
}

/// Creates a private folder in an existing one. Returns `false` if it is there already.
fn create(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(false);
    };
    let parent = OpenFolder::open(parent)?;
    match std::fs::DirBuilder::new()
        .mode(0o700)
        .create(parent.path().join(name))
    {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        made => made.map(|()| true),
    }
}

impl Drop for PrivateFolder {
    fn drop(&mut self) {
        let mut cleared = clear(self.folder.path());
        if self.is_new && self.is_at_its_path() {
            cleared = cleared.and_then(|()| std::fs::remove_dir(&self.path));
        }
        if let Err(error) = cleared {
            super::log(&format!(
                "cannot remove the files in {}: {error}",
                self.path.display()
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERTIFICATE: &str = "certificate";
    const KEY: &str = "key";

    fn files(what: &str) -> [File; 2] {
        [CERTIFICATE, KEY].map(|name| File {
            name: name.into(),
            mode: 0o600,
            owner: files::Owner::default(),
            content: format!("{what} {name}").into_bytes().into(),
        })
    }

    #[test]
    fn replace_keeps_the_previous_files_readable() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("svid");
        let mut folder = PrivateFolder::open(Some(&path)).expect("opens");
        folder.replace(&files("old")).expect("writes");
        let opened = path.join(CURRENT).canonicalize().expect("leads somewhere");
        folder.replace(&files("new")).expect("writes");
        let read = |path: PathBuf| std::fs::read_to_string(path).expect("reads");
        assert_eq!(read(opened.join(CERTIFICATE)), "old certificate");
        assert_eq!(read(opened.join(KEY)), "old key");
        for wanted in [CERTIFICATE, KEY] {
            let path = path.join(CURRENT).join(wanted);
            let mode = std::fs::metadata(&path).expect("is there").mode();
            assert_eq!(mode & 0o777, 0o600);
            assert_eq!(read(path), format!("new {wanted}"));
        }
        folder.replace(&files("newer")).expect("writes");
        assert!(!opened.exists(), "old keys do not pile up");
        drop(folder);
        assert!(!path.exists(), "nothing is left");
    }

    #[test]
    fn open_of_a_folder_that_others_use_or_can_read_fails() {
        let dir = tempfile::tempdir().expect("a directory");
        let refused = |path: &Path| {
            let opened = PrivateFolder::open(Some(path)).err();
            format!("{:#}", opened.expect("is refused"))
        };
        let path = dir.path().join("svid");
        let held = PrivateFolder::open(Some(&path)).expect("opens");
        assert!(refused(&path).contains("is used by another process"));
        drop(held);

        std::fs::create_dir(&path).expect("makes");
        let mode = |mode| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode));
        mode(0o750).expect("changes the mode");
        assert!(refused(&path).contains("permissions 0750"));
        mode(0o700).expect("changes the mode");
        std::fs::write(path.join(CURRENT), "mine").expect("writes");
        assert!(refused(&path).contains("current already exists"));
        std::fs::rename(path.join(CURRENT), path.join("other")).expect("renames");
        std::os::unix::fs::symlink("other", path.join(CURRENT)).expect("links");
        assert!(refused(&path).contains("current already exists"));
        std::fs::remove_file(path.join(CURRENT)).expect("the link is still there");
        let mut folder = PrivateFolder::open(Some(&path)).expect("opens");
        folder.replace(&files("a")).expect("writes");
        drop(folder);
        let left: Vec<_> = std::fs::read_dir(&path).expect("reads").collect();
        assert_eq!(left.len(), 1, "{left:?}");
    }

    #[test]
    fn open_after_a_killed_process_removes_its_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("svid");
        let mut folder = PrivateFolder::open(Some(&path)).expect("opens");
        folder.replace(&files("left")).expect("writes");
        // A killed process runs no destructor, and its lock is released.
        flock(&folder._lock, FlockOperation::Unlock).expect("unlocks");
        std::mem::forget(folder);
        let again = PrivateFolder::open(Some(&path)).expect("opens");
        assert_eq!(std::fs::read_dir(&path).expect("reads").count(), 0);
        drop(again);
    }
}
