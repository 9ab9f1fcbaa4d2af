//! Keeps the agent's sockets in systemd's file descriptor store, so that they stay open through a restart or
//! a crash. Clients then wait in the socket's queue, and do not fail.
//!
//! A socket is stored under the device and inode of its file. So the next start finds it by its path, and
//! does not use it if the file was deleted or the configuration names another path.

// The standard library has no safe way to own an inherited file descriptor.
#![allow(unsafe_code)]

use std::collections::HashMap;
use std::os::fd::{AsFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex};

use chancery_base::lock;
use chancery_base::service_manager::ServiceManager;
use chancery_base::unix_socket::FileId;
use rustix::io::{FdFlags, fcntl_setfd};

/// Begins the names of the agent's sockets in the store.
const PREFIX: &str = "chancery-socket-";
/// The first descriptor that systemd passes; see sd_listen_fds(3).
const FIRST_INHERITED: RawFd = 3;

/// There is one for each process, because it owns the inherited descriptors.
static STORE: LazyLock<SocketStore> = LazyLock::new(SocketStore::inherit);

/// Does nothing without systemd.
pub(crate) struct SocketStore {
    manager: ServiceManager,
    /// Sockets of the previous start that are not in use yet, by name.
    inherited: Mutex<HashMap<String, OwnedFd>>,
    /// Names of the sockets that are in use, by path.
    names: Mutex<HashMap<PathBuf, String>>,
}

impl SocketStore {
    /// Call it before a child process is started, which would inherit the sockets.
    pub(crate) fn of_process() -> &'static Self {
        &STORE
    }

    fn inherit() -> Self {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let count = match variable("LISTEN_PID").parse() == Ok(std::process::id()) {
            true => variable("LISTEN_FDS").parse().unwrap_or(0),
            false => 0,
        };
        let names = variable("LISTEN_FDNAMES");
        let inherited = names
            .split(':')
            .zip(FIRST_INHERITED..)
            .take(count)
            .filter(|(name, _)| name.starts_with(PREFIX))
            .map(|(name, number)| {
                // SAFETY: systemd has opened this descriptor for this process, and only `STORE` takes it.
                let socket = unsafe { OwnedFd::from_raw_fd(number) };
                // It fails only for a closed descriptor.
                let _ = fcntl_setfd(&socket, FdFlags::CLOEXEC);
                (name.to_owned(), socket)
            });
        Self {
            manager: ServiceManager::of_process(),
            inherited: Mutex::new(inherited.collect()),
            names: Mutex::default(),
        }
    }

    /// The socket of the previous start that listens at `path`.
    pub(super) fn take(&self, path: &Path) -> Option<UnixListener> {
        let name = name_of(path)?;
        let socket = lock(&self.inherited).remove(&name)?;
        lock(&self.names).insert(path.to_owned(), name);
        Some(socket.into())
    }

    /// Stores the new socket that listens at `path`, instead of an earlier one.
    pub(super) fn insert(&self, path: &Path, socket: &UnixListener) {
        let Some(name) = name_of(path) else { return };
        if let Some(earlier) = lock(&self.names).insert(path.to_owned(), name.clone()) {
            self.manager.remove_stored(&earlier);
        }
        self.manager.store(&name, socket.as_fd());
    }

    /// Closes the sockets of the previous start that were not taken, so that no client waits there.
    pub(crate) fn remove_unused(&self) {
        for (name, _) in lock(&self.inherited).drain() {
            self.manager.remove_stored(&name);
        }
    }

    /// Lets all sockets close with this process. After an error the next start may fail too, and clients
    /// would wait without end.
    pub(crate) fn remove_all(&self) {
        self.remove_unused();
        for (_, name) in lock(&self.names).drain() {
            self.manager.remove_stored(&name);
        }
    }
}

fn name_of(path: &Path) -> Option<String> {
    FileId::of(path).ok().map(|id| format!("{PREFIX}{id}"))
}
