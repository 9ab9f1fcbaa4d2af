//! The Unix sockets of the agent.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_base::unix_socket::{self, CHECK_INTERVAL, Listener, NEW_NAME};
use chancery_conditions::catalogue::agent::SOCKET_EXPOSED;
use chancery_conditions::catalogue::process::SOCKET_LOST;

use super::socket_store::SocketStore;
use crate::folders;

/// Longest path of a socket (unix(7), `sun_path` without its final zero).
const PATH_BYTES_MAX: usize = 107;

/// What the folders of sockets must meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SocketFolders {
    /// No other user can replace a socket.
    Closed,
    /// Others may write to them; only their owners are checked.
    MayBeOpen,
    /// The same, but with a condition. SPIRE accepts such a folder.
    ReportedIfOpen,
}

impl SocketFolders {
    /// Creates and checks the folder of a socket by `make`, with the exception that applies.
    ///
    /// # Errors
    /// As `make`. If the setting would help, the error names it.
    pub(crate) fn make(self, dir: &Path, make: fn(&Path) -> io::Result<()>) -> io::Result<()> {
        match make(dir) {
            Err(error) if folders::check_owners(dir).is_ok() => match self {
                Self::MayBeOpen => Ok(()),
                Self::ReportedIfOpen => {
                    SOCKET_EXPOSED.raise("", error);
                    Ok(())
                }
                Self::Closed => Err(io::Error::new(
                    error.kind(),
                    format!(
                        "{error}; if you trust every user who can write there, as in an emptyDir, set allow_open_socket_dir = true"
                    ),
                )),
            },
            made => made,
        }
    }
}

/// Checks that a socket can be created at `path`. Its folder is checked by `make_folder`.
///
/// # Errors
/// The path is too long, or another file is there.
pub(crate) fn check_path(path: &Path) -> io::Result<()> {
    let new = path.with_file_name(NEW_NAME);
    let length = path.as_os_str().len().max(new.as_os_str().len());
    if length > PATH_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidFilename,
            format!(
                "the path is too long for a socket; shorten it by {} bytes",
                length - PATH_BYTES_MAX
            ),
        ));
    }
    match std::fs::symlink_metadata(path) {
        // A wrong path must not delete a user's file.
        Ok(there) if !there.file_type().is_socket() => Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the path exists and is not a socket; use another path",
        )),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Checks that no other agent listens at `path`.
///
/// # Errors
/// One does.
pub(crate) fn check_unused(path: &Path) -> io::Result<()> {
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            "another agent listens on this socket; stop it first",
        )),
        Err(_) => Ok(()),
    }
}

/// Creates the folder of the socket. Every user may enter the new folders, whatever the umask is.
fn make_folder(dir: &Path, rule: SocketFolders) -> io::Result<()> {
    let missing: Vec<_> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    rule.make(dir, folders::make_public)?;
    for dir in missing {
        std::fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }
    let mode = std::fs::metadata(dir)?.permissions().mode();
    if mode & 0o011 == 0 {
        let shown = dir.display();
        let advice = match folders::belongs_to_host(dir) {
            true => "put the socket in a folder of its own".to_owned(),
            false => format!("run `chmod 0755 {shown}`"),
        };
        tracing::warn!("{shown}: only its owner can reach the socket; {advice}");
    }
    Ok(())
}

/// Listens at `path` and replaces the socket of an agent that ended. Every user of the host may
/// connect; the agent attests the process.
///
/// # Errors
/// The folder or the socket cannot be created, other users could replace it, or another agent
/// listens there.
pub(crate) fn listen(path: &Path, rule: SocketFolders) -> io::Result<Listener> {
    let listener = keep_listening(path, 0o777, move |dir| make_folder(dir, rule))?;
    tracing::info!(network = "unix", address = %path.display(), "Starting agent APIs");
    Ok(listener)
}

/// As [`listen`], but only the agent's user and the socket's group may connect.
pub(crate) fn listen_for_group(path: &Path, rule: SocketFolders) -> io::Result<Listener> {
    keep_listening(path, 0o770, move |dir| {
        rule.make(dir, folders::make_for_administrators)
    })
}

/// Listens at `path`, and again whenever the socket is deleted.
fn keep_listening(
    path: &Path,
    mode: u32,
    make_folder: impl Fn(&Path) -> io::Result<()> + Send + Sync + 'static,
) -> io::Result<Listener> {
    let open = move |path: &Path| {
        make_folder(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
        let stored = SocketStore::of_process().take(path);
        stored.map_or_else(|| bind(path, mode), Ok)
    };
    let has_failed = AtomicBool::new(false);
    Listener::new(path, open(path)?, move |path| {
        let opened = open(path);
        let is_repeat = has_failed.swap(opened.is_err(), Ordering::Relaxed);
        let socket = path.display().to_string();
        match &opened {
            Ok(_) => {
                tracing::warn!(socket, "the socket was deleted; created it again");
                SOCKET_LOST.clear(&socket);
            }
            Err(error) => {
                let cause = format!("cannot create the socket {socket} again: {error}");
                if !is_repeat {
                    tracing::error!("{cause}");
                }
                SOCKET_LOST.note_for(5 * CHECK_INTERVAL, &socket, cause);
            }
        }
        opened.ok()
    })
}

fn bind(path: &Path, mode: u32) -> io::Result<UnixListener> {
    check_unused(path)?;
    check_path(path)?;
    let socket = unix_socket::listen(path, mode)?;
    SocketStore::of_process().insert(path, &socket);
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen(path: &Path) -> io::Result<Listener> {
        super::listen(path, SocketFolders::Closed)
    }

    #[tokio::test]
    async fn listen_replaces_a_stale_socket_and_no_other_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("made/api.sock");
        std::fs::create_dir(dir.path().join("made")).expect("makes");
        drop(UnixListener::bind(&path).expect("listens"));
        let listener = listen(&path).expect("in the place of what was left");
        let busy = listen(&path).expect_err("one serves there");
        assert_eq!(busy.kind(), io::ErrorKind::AddrInUse);
        let left: Vec<_> = std::fs::read_dir(dir.path().join("made"))
            .expect("is there")
            .collect();
        assert_eq!(left.len(), 1, "{left:?}");
        let mode = std::fs::metadata(&path).expect("is there").permissions();
        assert_eq!(mode.mode() & 0o7777, 0o1777);
        drop(listener);
        std::fs::remove_file(&path).expect("removes");
        std::fs::write(&path, "precious").expect("writes");
        let error = listen(&path).expect_err("a file is there");
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read(&path).expect("is there"), b"precious");
    }

    #[tokio::test]
    async fn check_path_accepts_the_longest_path_that_listen_can_use() {
        let dir = tempfile::tempdir().expect("a directory");
        let room = PATH_BYTES_MAX - dir.path().as_os_str().len() - 1;
        let path = |folder: usize, name| dir.path().join("d".repeat(folder)).join("s".repeat(name));
        let longest_folder = room - NEW_NAME.len() - 1;
        for good in [path(0, room), path(longest_folder, 1)] {
            check_path(&good).expect("fits");
            drop(listen(&good).expect("listens"));
        }
        for (long, bytes) in [(path(0, room + 2), 2), (path(longest_folder + 3, 1), 3)] {
            let error = check_path(&long).expect_err("is too long").to_string();
            assert!(
                error.ends_with(&format!("shorten it by {bytes} bytes")),
                "{error}"
            );
        }
    }

    #[tokio::test]
    async fn listen_in_a_folder_that_others_can_write_needs_the_setting() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o1777)).expect("changes");
        let path = dir.path().join("api.sock");
        let error = listen(&path).expect_err("is refused");
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
        assert!(error.to_string().ends_with("allow_open_socket_dir = true"));
        super::listen(&path, SocketFolders::MayBeOpen).expect("is allowed");
    }
}
