//! Writes the output file of a command.
//!
//! A regular file is replaced atomically. So is a link to one, and the file behind it stays. A device,
//! a pipe or an open file descriptor such as `/dev/stdout` is a stream: it gets the data, and is never
//! replaced. Root follows no link of another user to a file's folder.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::folders::is_own;
use crate::links::{self, follow};
use crate::replace_file::folder_of;
use crate::{NewFile, OpenFolder};

/// What happens to a file or a disk that is at the path already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// It gets the new content.
    Replace,
    /// It stays, and the error is [`io::ErrorKind::AlreadyExists`].
    Refuse,
}

/// Writes `bytes` to the file or stream at `path`. A new file has `mode`, within the umask.
///
/// # Errors
/// Those of [`Output::open`] and [`Output::finish`].
pub fn write(path: &Path, bytes: &[u8], mode: u32, existing: Existing) -> io::Result<()> {
    Output::open(path, mode, existing)?.finish(bytes)
}

/// An output that is opened before its content is known. If it is dropped, no file is left.
#[derive(Debug)]
pub struct Output(Target);

#[derive(Debug)]
enum Target {
    Stream(File),
    /// The path may lead through the open folder.
    File(NewFile, PathBuf, Option<OpenFolder>),
}

impl Output {
    /// Opens the stream at `path`, or creates a file with `mode`.
    ///
    /// # Errors
    /// Those of [`open_stream`] and [`OpenFolder::open`], or the file cannot be created.
    pub fn open(path: &Path, mode: u32, existing: Existing) -> io::Result<Self> {
        if let Some(stream) = open_stream(path, existing)? {
            return Ok(Self(Target::Stream(stream)));
        }
        // For other users the kernel follows the links, so that `fs.protected_symlinks` applies.
        let is_root = rustix::process::geteuid().is_root();
        let folder = is_root.then(|| OpenFolder::open(folder_of(path)));
        let folder = folder.transpose()?;
        let path = match (&folder, path.file_name()) {
            _ if path.as_os_str().as_encoded_bytes().ends_with(b"/") => {
                return Err(Errno::ISDIR.into());
            }
            (_, None) => return Err(Errno::NOENT.into()),
            (Some(folder), Some(name)) => folder.path().join(name),
            (None, _) => path.to_owned(),
        };
        let new = match existing {
            Existing::Replace => NewFile::beside(&path, mode)?,
            Existing::Refuse => NewFile::exclusive(path.clone(), mode)?,
        };
        Ok(Self(Target::File(new, path, folder)))
    }

    /// Writes the content. A file is synced.
    ///
    /// # Errors
    /// It cannot be written. An earlier file stays.
    pub fn finish(self, bytes: &[u8]) -> io::Result<()> {
        match self.0 {
            Target::Stream(mut stream) => stream.write_all(bytes),
            Target::File(new, path, _folder) => new.finish(bytes, &path),
        }
    }
}

/// Opens the stream at `path`. Returns `None` if the path is for a regular file.
///
/// # Errors
/// It is a folder, or cannot be opened. Or a link on the way to the stream, or its named pipe, belongs to
/// neither root nor this process's user.
pub fn open_stream(path: &Path, existing: Existing) -> io::Result<Option<File>> {
    let mut foreign_link = None;
    let end = follow(path, None, |error| {
        foreign_link.get_or_insert(error);
        Ok(())
    });
    // If the path is unusable, the creation of the file reports why.
    let Ok(end) = end else {
        return Ok(None);
    };
    let found = end.found.metadata()?;
    if found.is_dir() {
        return Err(Errno::ISDIR.into());
    }
    if found.is_file() && !end.is_in_proc {
        return Ok(None);
    }
    if let Some(error) = foreign_link {
        return Err(error);
    }
    let kind = found.file_type();
    // The caller has chosen the descriptors of this process. Under sudo, their pipes are not root's.
    Ok(Some(match end.own_descriptor() {
        Some(1) => io::stdout().as_fd().try_clone_to_owned()?.into(),
        Some(2) => io::stderr().as_fd().try_clone_to_owned()?.into(),
        None if kind.is_fifo() && !is_own(found.uid()) => {
            return Err(links::foreign("pipe", path, found.uid()));
        }
        None if kind.is_block_device() && existing == Existing::Refuse => {
            return Err(Errno::EXIST.into());
        }
        _ => end.open()?,
    }))
}

/// Whether `path` leads to standard output, by links of root or this process's user.
pub fn is_standard_output(path: &Path) -> bool {
    follow(path, None, Err).is_ok_and(|end| end.own_descriptor() == Some(1))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Read as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::{chown, lchown, symlink};

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    /// Creates a named pipe. The returned file reads from it, and keeps writers from waiting.
    fn pipe(path: &Path) -> File {
        mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).unwrap();
        File::options().read(true).write(true).open(path).unwrap()
    }

    #[test]
    fn write_to_a_file_or_its_link_replaces_only_that_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        write(&path("file"), b"first", 0o644, Existing::Refuse).unwrap();
        let error = write(&path("file"), b"", 0o644, Existing::Refuse).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        symlink("file", path("link")).unwrap();
        write(&path("link"), b"second", 0o600, Existing::Replace).unwrap();
        assert_eq!(fs::read(path("file")).unwrap(), b"first");
        assert_eq!(fs::read(path("link")).unwrap(), b"second");
        assert_eq!(fs::metadata(path("link")).unwrap().mode() & 0o777, 0o600);
        drop(Output::open(&path("unfinished"), 0o600, Existing::Refuse).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn write_to_a_stream_keeps_it_and_its_link() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        let mut reader = pipe(&path("pipe"));
        let mut open = File::create(path("open")).unwrap();
        open.write_all(b"old ").unwrap();
        let descriptor = format!("/dev/fd/{}", open.as_raw_fd());
        for target in ["pipe", "/dev/null", &descriptor] {
            symlink(target, path("link")).unwrap();
            for existing in [Existing::Replace, Existing::Refuse] {
                write(&path("link"), b"ab", 0o600, existing).unwrap();
            }
            assert!(path("link").is_symlink() && !is_standard_output(&path("link")));
            fs::remove_file(path("link")).unwrap();
        }
        let mut piped = [0; 4];
        reader.read_exact(&mut piped).unwrap();
        assert_eq!(&piped, b"abab");
        assert_eq!(fs::read(path("open")).unwrap(), b"old abab");
        symlink("/proc/self/fd/1", path("stdout")).unwrap();
        assert!(is_standard_output(&path("stdout")));
    }

    #[test]
    fn write_as_root_through_a_link_of_another_user_fails() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::create_dir(path("real")).unwrap();
        symlink("real", path("link")).unwrap();
        write(&path("link/key"), b"old", 0o600, Existing::Refuse).unwrap();
        lchown(path("link"), Some(65534), None).unwrap();
        for (name, existing) in [
            ("link/key", Existing::Replace),
            ("link/new", Existing::Refuse),
        ] {
            let error = write(&path(name), b"new", 0o600, existing).unwrap_err();
            assert!(error.to_string().contains("user 65534"), "{error}");
        }
        assert_eq!(fs::read(path("real/key")).unwrap(), b"old");
        assert_eq!(fs::read_dir(path("real")).unwrap().count(), 1);
    }

    #[test]
    fn write_to_a_stream_of_another_user_fails() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        let _reader = pipe(&path("pipe"));
        chown(path("pipe"), Some(65534), None).unwrap();
        symlink("/proc/self/fd/1", path("link")).unwrap();
        lchown(path("link"), Some(65534), None).unwrap();
        symlink("link", path("own")).unwrap();
        for name in ["pipe", "link", "own"] {
            let error = write(&path(name), b"", 0o600, Existing::Replace).unwrap_err();
            assert!(error.to_string().contains("user 65534"), "{error}");
            assert!(!path(name).symlink_metadata().unwrap().is_file());
            assert!(!is_standard_output(&path(name)));
        }
    }
}
