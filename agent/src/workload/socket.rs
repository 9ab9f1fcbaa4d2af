//! The Unix sockets of the agent.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;

use tokio::net::UnixListener;

use crate::folders;

/// Longest path of a socket (unix(7), `sun_path` without its final zero).
const PATH_BYTES_MAX: usize = 107;
/// Longest name in the socket's folder while it is created.
const NEW_NAME: &str = ".1234/s";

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
fn make_folder(dir: &Path) -> io::Result<()> {
    let missing: Vec<_> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    folders::make_public(dir)?;
    for dir in missing {
        std::fs::set_permissions(dir, Permissions::from_mode(0o755))?;
    }
    let mode = std::fs::metadata(dir)?.permissions().mode();
    if mode & 0o011 == 0 {
        let dir = dir.display();
        tracing::warn!("{dir}: only its owner can reach the socket; run `chmod 0755 {dir}`");
    }
    Ok(())
}

/// Listens at `path` and replaces the socket of an agent that ended. Every user of the host may
/// connect; the agent attests the process.
///
/// # Errors
/// The folder or the socket cannot be created, other users could replace it, or another agent
/// listens there.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    bind(path, make_folder, 0o777)
}

/// As [`listen`], but only the agent's user and the socket's group may connect.
pub(crate) fn listen_for_group(path: &Path) -> io::Result<UnixListener> {
    bind(path, folders::make_for_administrators, 0o770)
}

fn bind(path: &Path, make: fn(&Path) -> io::Result<()>, mode: u32) -> io::Result<UnixListener> {
    let dir = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    make(dir)?;
    check_unused(path)?;
    check_path(path)?;
    // The socket gets its mode in a private folder before it gets its final name. The folder's name
    // is short because socket paths are limited.
    let private = tempfile::Builder::new()
        .prefix(".")
        .rand_bytes(4)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(dir)?;
    let new = private.path().join("s");
    let listener = UnixListener::bind(&new)?;
    std::fs::set_permissions(&new, Permissions::from_mode(mode))?;
    std::fs::rename(&new, path)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn listen_replaces_a_stale_socket_and_no_other_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("made/api.sock");
        drop(listen(&path).expect("listens"));
        let listener = listen(&path).expect("in the place of what was left");
        let busy = listen(&path).expect_err("one serves there");
        assert_eq!(busy.kind(), io::ErrorKind::AddrInUse);
        let left: Vec<_> = std::fs::read_dir(dir.path().join("made"))
            .expect("is there")
            .collect();
        assert_eq!(left.len(), 1, "{left:?}");
        let mode = std::fs::metadata(&path).expect("is there").permissions();
        assert_eq!(mode.mode() & 0o7777, 0o777);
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
    async fn listen_in_a_folder_that_others_can_write_fails() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o1777)).expect("changes");
        let error = listen(&dir.path().join("api.sock")).expect_err("is refused");
        assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
    }
}
