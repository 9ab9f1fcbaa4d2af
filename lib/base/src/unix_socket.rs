//! Creates a Unix socket that never has wider permissions than it should.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, chmodat, fstat, open, renameat, unlinkat};

use crate::environment::random;
use crate::folders::is_own;

/// The longest path in the socket's directory while the socket is created. It is short because
/// paths of sockets are limited.
pub const NEW_NAME: &str = ".1234/s";
const NAME: &str = "s";

/// Listens at `path` with permissions `mode`, and replaces what is there. The listener does not
/// block.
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
        Mode::from_raw_mode(mode),
        AtFlags::empty(),
    )
    .and_then(|()| renameat(&directory, NAME, CWD, path))
    .inspect_err(|_| {
        // The first error is the one to report.
        let _ = unlinkat(&directory, NAME, AtFlags::empty());
    })?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}
