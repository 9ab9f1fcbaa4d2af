//! Creates a Unix socket that never has wider permissions than it should, and creates it again if its
//! file is deleted.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, chmodat, fstat, open, renameat, unlinkat};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::environment::random;
use crate::folders::is_own;
use crate::lock;

/// The longest path in the socket's directory while the socket is created. It is short because
/// paths of sockets are limited.
pub const NEW_NAME: &str = ".1234/s";
const NAME: &str = "s";
/// How often a [`Listener`] checks that its file exists.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// systemd-tmpfiles spares files with this bit. It also spares sockets that are in use, but looks for
/// the name that a socket had at `bind`, and only in its own network namespace.
const STICKY: u32 = 0o1000;

/// A listening socket that is created again if its file is deleted or replaced.
#[derive(Debug)]
pub struct Listener {
    file: Arc<SocketFile>,
    current: watch::Receiver<Arc<tokio::net::UnixListener>>,
    _checks: JoinSet<()>,
}

/// The device and inode of a file. No other file gets those of a socket while the socket is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    /// `None` after [`Listener::remove_file`].
    id: Mutex<Option<FileId>>,
}

impl Listener {
    /// Continues with `socket`, which listens at `path`. While its file is missing or replaced, `listen_again`
    /// is called every [`CHECK_INTERVAL`], on a thread that may block. Needs a tokio runtime.
    ///
    /// # Errors
    /// The file cannot be read, or the runtime cannot use the socket.
    pub fn new(
        path: &Path,
        socket: UnixListener,
        listen_again: impl Fn(&Path) -> Option<UnixListener> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let file = Arc::new(SocketFile {
            path: path.to_owned(),
            id: Mutex::new(Some(FileId::of(path)?)),
        });
        let (sockets, current) = watch::channel(register(socket)?);
        let checked = Arc::clone(&file);
        let check = Arc::new(move || checked.restore(&listen_again, &sockets));
        let checks = async move {
            loop {
                crate::environment::next_tick(CHECK_INTERVAL).await;
                let check = Arc::clone(&check);
                // The next check repeats one that has failed.
                let _ = tokio::task::spawn_blocking(move || check()).await;
            }
        };
        Ok(Self {
            file,
            current,
            _checks: JoinSet::from_iter([checks]),
        })
    }

    /// The path of the socket.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// Waits for a connection. Cancel safe.
    ///
    /// # Errors
    /// Those of accept(2).
    pub async fn accept(&self) -> io::Result<UnixStream> {
        let mut current = self.current.clone();
        loop {
            let socket = Arc::clone(&current.borrow_and_update());
            tokio::select! {
                accepted = socket.accept() => return accepted.map(|(stream, _)| stream),
                Ok(()) = current.changed() => {}
            }
        }
    }

    /// Deletes the socket's file for good, unless another process has replaced it.
    ///
    /// # Errors
    /// The file cannot be deleted.
    pub fn remove_file(&self) -> io::Result<()> {
        let own = lock(&self.file.id).take();
        match FileId::of(self.path()).is_ok_and(|found| Some(found) == own) {
            true => fs::remove_file(self.path()),
            false => Ok(()),
        }
    }
}

impl SocketFile {
    fn restore(
        &self,
        listen_again: impl Fn(&Path) -> Option<UnixListener>,
        sockets: &watch::Sender<Arc<tokio::net::UnixListener>>,
    ) -> io::Result<()> {
        let found = FileId::of(&self.path).ok();
        let mut own = lock(&self.id);
        if own.is_some()
            && *own != found
            && let Some(socket) = listen_again(&self.path)
        {
            let id = FileId::of(&self.path)?;
            sockets.send_replace(register(socket)?);
            *own = Some(id);
        }
        Ok(())
    }
}

impl FileId {
    /// Of the file at `path`; a link is not followed.
    ///
    /// # Errors
    /// The file is missing, or its directory cannot be read.
    pub fn of(path: &Path) -> io::Result<Self> {
        fs::symlink_metadata(path).map(|found| Self {
            device: found.dev(),
            inode: found.ino(),
        })
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}", self.device, self.inode)
    }
}

fn register(socket: UnixListener) -> io::Result<Arc<tokio::net::UnixListener>> {
    socket.set_nonblocking(true)?;
    tokio::net::UnixListener::from_std(socket).map(Arc::new)
}

/// Listens at `path` with permissions `mode`, and replaces what is there.
///
/// The socket is created in a private directory, and moved once it has its permissions. With `chmod`
/// after `bind` others could connect in between, and the umask applies to the whole process.
///
/// # Errors
/// A file operation failed.
pub fn listen(path: &Path, mode: u32) -> io::Result<UnixListener> {
    let private = path.with_file_name(format!(".{:04x}", u16::from_ne_bytes(random())));
    DirBuilder::new().mode(0o700).create(&private)?;
    let listener = listen_in(&private, path, mode);
    // The socket works even if the empty directory stays.
    let _ = fs::remove_dir(&private);
    listener
}

/// Uses a descriptor of `private`, because other users may be able to replace its path.
fn listen_in(private: &Path, path: &Path, mode: u32) -> io::Result<UnixListener> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = open(private, flags, Mode::empty())?;
    let found = fstat(&directory)?;
    if !is_own(found.st_uid) || found.st_mode & 0o022 != 0 {
        let why = format!("another user has replaced {}", private.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
    }
    let listener = UnixListener::bind(private.join(NAME))?;
    chmodat(
        &directory,
        NAME,
        Mode::from_raw_mode(mode | STICKY),
        AtFlags::empty(),
    )
    .and_then(|()| renameat(&directory, NAME, CWD, path))
    .inspect_err(|_| {
        // The first error is the one to report.
        let _ = unlinkat(&directory, NAME, AtFlags::empty());
    })?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listener(path: &Path) -> io::Result<Listener> {
        Listener::new(path, listen(path, 0o770)?, |path| listen(path, 0o770).ok())
    }

    #[tokio::test(start_paused = true)]
    async fn accept_after_the_file_was_deleted_uses_a_new_socket() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("api.sock");
        let listener = listener(&path)?;
        fs::remove_file(&path)?;
        let connect = async {
            tokio::time::sleep(2 * CHECK_INTERVAL).await;
            UnixStream::connect(&path).await
        };
        tokio::try_join!(listener.accept(), connect)?;
        assert_eq!(fs::metadata(&path)?.mode() & 0o7777, 0o1770);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn remove_file_is_not_undone() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("api.sock");
        let listener = listener(&path)?;
        listener.remove_file()?;
        tokio::time::sleep(2 * CHECK_INTERVAL).await;
        assert!(!path.exists());
        Ok(())
    }
}
