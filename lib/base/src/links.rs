//! Follows a path one name at a time, to see who owns each symbolic link on the way.
//!
//! Each step opens the next name in the folder that is already open, so no user can exchange a link
//! between its check and its use.

use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, PROC_SUPER_MAGIC, fstatfs, mkdirat, openat, readlinkat};
use rustix::io::Errno;

use crate::folders::is_own;

/// As in Linux.
const LINKS_MAX: usize = 40;

/// An open folder. Root reaches it only through its own links.
#[derive(Debug)]
pub struct OpenFolder {
    path: PathBuf,
    _handle: File,
}

impl OpenFolder {
    /// Opens an existing folder.
    ///
    /// # Errors
    /// It is missing or no folder, or this process is root and another user owns a link on the way.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::new(path, None)
    }

    /// Opens a folder, and creates it and its parents with `mode` if they are missing.
    ///
    /// # Errors
    /// As [`OpenFolder::open`].
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        Self::new(path, Some(mode))
    }

    /// A path that leads to this folder while this value exists, even if its name is given to a link.
    /// Without `/proc`, it is the path that was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn new(path: &Path, create: Option<u32>) -> io::Result<Self> {
        let is_root = rustix::process::geteuid().is_root();
        let end = follow(path, create, |error| match is_root {
            true => Err(error),
            false => Ok(()),
        })?;
        if !end.found.metadata()?.is_dir() {
            return Err(Errno::NOTDIR.into());
        }
        let by_handle = PathBuf::from(format!("/proc/self/fd/{}", end.found.as_raw_fd()));
        Ok(Self {
            path: match by_handle.exists() {
                true => by_handle,
                false => path.to_owned(),
            },
            _handle: end.found,
        })
    }
}

/// Where a path leads.
pub(crate) struct End {
    /// The folder with `name`; `None` is the working directory.
    folder: Option<File>,
    name: OsString,
    /// Opened with `O_PATH`.
    pub(crate) found: File,
    /// `name` is a link in `/proc`, such as an open file of a process.
    pub(crate) is_in_proc: bool,
}

impl End {
    /// Its number, if it is a file descriptor of this process.
    pub(crate) fn own_descriptor(&self) -> Option<u32> {
        let folder = self.folder.as_ref()?.metadata().ok()?;
        let own = std::fs::metadata("/proc/self/fd").ok()?;
        let number = self.name.to_str()?.parse().ok()?;
        is_same(&folder, &own).then_some(number)
    }

    /// Opens it for appending. For a named pipe, this waits for a reader.
    pub(crate) fn open(&self) -> io::Result<File> {
        let mut flags = OFlags::WRONLY | OFlags::APPEND | OFlags::NOCTTY;
        flags.set(OFlags::NOFOLLOW, !self.is_in_proc);
        let file = open_in(self.folder.as_ref(), &self.name, flags)?;
        match is_same(&file.metadata()?, &self.found.metadata()?) {
            true => Ok(file),
            false => Err(io::Error::other("it was replaced while it was opened")),
        }
    }
}

/// Follows `path`, and creates missing folders with the mode `create`. For each link of another user
/// than root and this process's, `on_foreign` gets an error, and decides whether to fail with it.
pub(crate) fn follow(
    path: &Path,
    create: Option<u32>,
    mut on_foreign: impl FnMut(io::Error) -> io::Result<()>,
) -> io::Result<End> {
    let mut rest = Vec::from_iter(path.iter().rev().map(OsStr::to_owned));
    let mut folder = None;
    let mut folder_path = PathBuf::new();
    let mut links = 0;
    while let Some(name) = rest.pop() {
        let mut found = find(folder.as_ref(), &name, create)?;
        let metadata = found.metadata()?;
        if metadata.is_symlink() {
            links += 1;
            if links > LINKS_MAX {
                return Err(Errno::LOOP.into());
            }
            let is_in_proc = fstatfs(&found)?.f_type == PROC_SUPER_MAGIC;
            // In a user namespace, `/proc/self` belongs to an unknown user.
            if !(is_own(metadata.uid()) || is_in_proc && name == "self") {
                on_foreign(foreign("link", &folder_path.join(&name), metadata.uid()))?;
            }
            if !is_in_proc {
                let target = readlinkat(&found, "", Vec::new())?;
                let target = Path::new(OsStr::from_bytes(target.as_bytes()));
                rest.extend(target.iter().rev().map(OsStr::to_owned));
                continue;
            }
            // Only the kernel can follow these links: their text need not be a path.
            found = open_in(folder.as_ref(), &name, OFlags::PATH)?;
        }
        if rest.is_empty() {
            return Ok(End {
                folder,
                name,
                found,
                is_in_proc: metadata.is_symlink(),
            });
        }
        folder = Some(found);
        folder_path.push(name);
    }
    Err(Errno::NOENT.into())
}

/// The error about a link or a pipe of another user.
pub(crate) fn foreign(what: &str, path: &Path, owner: u32) -> io::Error {
    let why = format!(
        "the {what} {} belongs to user {owner}, who could redirect the data; use a path without it",
        path.display()
    );
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

/// Opens `name` itself, also if it is a link.
fn find(folder: Option<&File>, name: &OsStr, create: Option<u32>) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW;
    // Only `O_DIRECTORY` makes the automounter mount a folder.
    match (open_in(folder, name, flags | OFlags::DIRECTORY), create) {
        (Err(Errno::NOTDIR), _) => {}
        (Err(Errno::NOENT), Some(mode)) => {
            let folder = folder.map_or(CWD, File::as_fd);
            match mkdirat(folder, name, Mode::from_raw_mode(mode)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        (found, _) => return Ok(found?),
    }
    Ok(open_in(folder, name, flags)?)
}

fn open_in(folder: Option<&File>, name: &OsStr, flags: OFlags) -> Result<File, Errno> {
    let folder = folder.map_or(CWD, File::as_fd);
    openat(folder, name, flags | OFlags::CLOEXEC, Mode::empty()).map(File::from)
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    one.dev() == other.dev() && one.ino() == other.ino()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{lchown, symlink};

    use super::*;

    #[test]
    fn create_follows_own_links_and_stays_in_the_opened_folder() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::create_dir(path("real")).unwrap();
        symlink("real/../real", path("link")).unwrap();
        let folder = OpenFolder::create(&path("link/a/b"), 0o755).unwrap();
        fs::rename(path("real/a"), path("moved")).unwrap();
        symlink(dir.path(), path("real/a")).unwrap();
        fs::write(folder.path().join("file"), "").unwrap();
        assert!(path("moved/b/file").exists());

        symlink("loop", path("loop")).unwrap();
        for (name, error) in [
            ("loop", Errno::LOOP),
            ("missing", Errno::NOENT),
            ("moved/b/file", Errno::NOTDIR),
        ] {
            let found = OpenFolder::open(&path(name)).unwrap_err();
            assert_eq!(found.raw_os_error(), Some(error.raw_os_error()), "{name}");
        }
    }

    #[test]
    fn create_as_root_refuses_a_link_of_another_user() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::create_dir(path("real")).unwrap();
        symlink("real", path("foreign")).unwrap();
        lchown(path("foreign"), Some(65534), None).unwrap();
        symlink("foreign", path("own")).unwrap();
        for name in ["foreign", "foreign/new", "own/new"] {
            let error = OpenFolder::create(&path(name), 0o755).unwrap_err();
            let wanted = "/foreign belongs to user 65534";
            assert!(error.to_string().contains(wanted), "{error}");
        }
        assert_eq!(fs::read_dir(path("real")).unwrap().count(), 0);
    }
}
