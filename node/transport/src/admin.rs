//! The admin socket: a Unix socket whose clients have the role `local`.
//!
//! File permissions decide who may connect. The socket never has wider permissions than 0770,
//! not even for a moment. Its directory is created with mode 0750. If other users can change it or
//! a parent, that is a condition. A socket on which another server answers is never replaced, and
//! only sockets are ever deleted. If the socket is deleted, the server creates it again.

use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_base::unix_socket::{self, CHECK_INTERVAL, Listener};
use chancery_base::{errors, folders};
use chancery_conditions::catalogue::process::SOCKET_LOST;
use chancery_conditions::catalogue::server::ADMIN_SOCKET_EXPOSED;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::accept::{count_refused, note_accept_error};
use super::caller::{Caller, LocalCaller};
use super::descriptors::Rank;
use super::http2::{self, End, GrpcService};
use super::limits::Limits;
use super::metric_names::CONNECTIONS;

const SOCKET_MODE: u32 = 0o770;
/// Label of the socket's metrics.
const PORT: &str = "admin";

/// Why the admin socket could not be created.
#[derive(Debug, thiserror::Error)]
pub enum AdminSocketError {
    /// The path is a file that is not a socket.
    #[error("{} exists and is not a socket", .0.display())]
    NotASocket(PathBuf),
    /// Another server answers on it.
    #[error("another server answers on {}", .0.display())]
    InUse(PathBuf),
    /// The path has no file name.
    #[error("{} is not the path of a file", .0.display())]
    Path(PathBuf),
    /// A file operation failed.
    #[error("cannot {step} {}", path.display())]
    Io {
        /// The operation.
        step: &'static str,
        /// Its path.
        path: PathBuf,
        /// The error of the kernel.
        #[source]
        source: io::Error,
    },
}

fn failed(step: &'static str, path: &Path) -> impl FnOnce(io::Error) -> AdminSocketError {
    let path = path.to_owned();
    move |source| AdminSocketError::Io { step, path, source }
}

/// A bound admin socket. Its file is deleted when it is dropped.
#[derive(Debug)]
pub struct AdminSocket {
    listener: Listener,
}

impl AdminSocket {
    /// Binds `path`. Creates its directory, and replaces a socket on which no server answers.
    ///
    /// # Errors
    /// [`AdminSocketError`].
    pub fn bind(path: &Path) -> Result<Self, AdminSocketError> {
        let listener = Listener::new(path, listen(path)?, listen_again);
        let listener = listener.map_err(failed("bind a socket at", path))?;
        Ok(Self { listener })
    }

    /// The path of the socket.
    pub fn path(&self) -> &Path {
        self.listener.path()
    }

    /// Serves until `shutdown`, and returns when the calls in progress have ended. Requests have
    /// their [`Caller`] in their extensions.
    pub async fn serve<S: GrpcService>(
        self,
        limits: Limits,
        service: S,
        shutdown: CancellationToken,
    ) {
        let connections = TaskTracker::new();
        let limits = Arc::new(limits);
        let slots = Arc::new(Semaphore::new(limits.connections_max as usize));
        loop {
            let accepted = tokio::select! {
                () = shutdown.cancelled() => break,
                accepted = self.listener.accept() => accepted,
            };
            let caller = accepted
                .and_then(|stream| stream.peer_cred().map(|credentials| (stream, credentials)));
            let (stream, credentials) = match caller {
                Ok(accepted) => accepted,
                Err(error) => {
                    limits.descriptors.failed(&error);
                    tracing::warn!(%error, "cannot accept an admin connection");
                    note_accept_error(PORT, &error);
                    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                    continue;
                }
            };
            if !limits.descriptors.admit(&stream, Rank::Own) {
                count_refused(PORT, "descriptors");
                continue;
            }
            let Ok(slot) = slots.clone().try_acquire_owned() else {
                tracing::warn!("too many admin connections");
                count_refused(PORT, "limit");
                continue;
            };
            let caller = Caller::Local(LocalCaller::new(
                credentials.uid(),
                credentials.gid(),
                credentials.pid(),
            ));
            let (service, limits, closing) = (service.clone(), limits.clone(), shutdown.clone());
            connections.spawn(async move {
                let open = metrics::gauge!(CONNECTIONS, "port" => PORT);
                open.increment(1.0);
                let age = limits.age(false);
                let end =
                    http2::serve(stream, service, caller, &limits, age, || false, &closing).await;
                if end == End::Silent {
                    count_refused(PORT, "timeout");
                }
                open.decrement(1.0);
                drop(slot);
            });
        }
        connections.close();
        connections.wait().await;
    }
}

impl Drop for AdminSocket {
    fn drop(&mut self) {
        if let Err(error) = self.listener.remove_file() {
            tracing::warn!(%error, path = %self.path().display(), "cannot delete the admin socket");
        }
    }
}

fn listen(path: &Path) -> Result<UnixListener, AdminSocketError> {
    let (Some(directory), Some(_)) = (path.parent(), path.file_name()) else {
        return Err(AdminSocketError::Path(path.to_owned()));
    };
    match folders::make_for_administrators(directory) {
        Ok(()) => {}
        // Such as an `emptyDir` of Kubernetes. The command line checks who serves the socket. The
        // owner of the directory could choose the socket's group, and so must be trusted.
        Err(error) if folders::check_owners(directory).is_ok() => {
            tracing::warn!(%error, "other users can replace the admin socket");
            ADMIN_SOCKET_EXPOSED.raise("", error);
        }
        Err(error) => return Err(failed("use directory", directory)(error)),
    }
    refuse_unless_stale(path)?;
    unix_socket::listen(path, SOCKET_MODE).map_err(failed("bind a socket at", path))
}

fn listen_again(path: &Path) -> Option<UnixListener> {
    match listen(path) {
        Ok(listener) => {
            tracing::warn!(path = %path.display(), "the admin socket was deleted; created it again");
            SOCKET_LOST.clear("");
            Some(listener)
        }
        Err(error) => {
            let cause = format!(
                "cannot create the admin socket again: {}",
                errors::chain(&error)
            );
            SOCKET_LOST.note_for(5 * CHECK_INTERVAL, "", cause);
            None
        }
    }
}

fn refuse_unless_stale(path: &Path) -> Result<(), AdminSocketError> {
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(failed("look at", path)(e)),
    };
    if !found.file_type().is_socket() {
        return Err(AdminSocketError::NotASocket(path.to_owned()));
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Err(AdminSocketError::InUse(path.to_owned())),
        Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => {
            fs::remove_file(path).map_err(failed("remove the stale socket", path))
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        // The backlog is full, or permissions are missing: another server uses it.
        Err(_) => Err(AdminSocketError::InUse(path.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use crate::testing::{Echo, echoed};

    async fn connect_admin(path: &Path) -> tonic::transport::Channel {
        let path = path.to_owned();
        tonic::transport::Endpoint::from_static("http://localhost")
            .connect_with_connector(tower::service_fn(move |_| {
                let path = path.clone();
                async move {
                    tokio::net::UnixStream::connect(path)
                        .await
                        .map(hyper_util::rt::TokioIo::new)
                }
            }))
            .await
            .unwrap()
    }

    fn at(dir: &tempfile::TempDir) -> PathBuf {
        dir.path().join("private").join("api.sock")
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[tokio::test]
    async fn bind_sets_permissions_and_drop_deletes_the_socket() {
        let dir = tempfile::tempdir().unwrap();
        let path = at(&dir);
        let socket = AdminSocket::bind(&path).unwrap();
        assert_eq!(mode(&path), 0o1770);
        assert_eq!(mode(path.parent().unwrap()) & 0o027, 0);
        let names: Vec<_> = fs::read_dir(path.parent().unwrap()).unwrap().collect();
        assert_eq!(names.len(), 1, "{names:?}");
        drop(socket);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn bind_replaces_only_stale_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let path = at(&dir);
        let first = AdminSocket::bind(&path).unwrap();
        assert!(matches!(
            AdminSocket::bind(&path),
            Err(AdminSocketError::InUse(_))
        ));
        drop(first);
        // A killed server leaves a socket on which nobody listens.
        drop(UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        assert!(AdminSocket::bind(&path).is_ok());
    }

    #[tokio::test]
    async fn bind_path_is_a_file_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        fs::write(&path, "precious").unwrap();
        assert!(matches!(
            AdminSocket::bind(&path),
            Err(AdminSocketError::NotASocket(_))
        ));
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
    }

    #[tokio::test]
    async fn drop_keeps_the_socket_of_another_server() {
        let dir = tempfile::tempdir().unwrap();
        let path = at(&dir);
        let first = AdminSocket::bind(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let _second = AdminSocket::bind(&path).unwrap();
        drop(first);
        assert!(path.exists());
    }

    #[tokio::test]
    async fn serve_caller_is_local_with_its_uid() {
        let dir = tempfile::tempdir().unwrap();
        let path = at(&dir);
        let socket = AdminSocket::bind(&path).unwrap();
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(socket.serve(Limits::of_admins(), Echo, shutdown.clone()));
        let channel = connect_admin(&path).await;
        let said = echoed(channel).await.unwrap();
        let uid = rustix::process::geteuid().as_raw();
        assert_eq!(said, format!("local {uid}"));
        shutdown.cancel();
        server.await.unwrap();
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn serve_after_its_directory_was_deleted_creates_the_socket_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = at(&dir);
        let socket = AdminSocket::bind(&path).unwrap();
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(socket.serve(Limits::of_admins(), Echo, shutdown.clone()));
        fs::remove_dir_all(path.parent().unwrap()).unwrap();
        let created = async {
            while !path.exists() {
                tokio::time::sleep(CHECK_INTERVAL / 20).await;
            }
        };
        tokio::time::timeout(30 * CHECK_INTERVAL, created)
            .await
            .unwrap();
        echoed(connect_admin(&path).await).await.unwrap();
        shutdown.cancel();
        server.await.unwrap();
        assert!(!path.exists());
    }

    /// Whether the server closes the connection within a few seconds.
    async fn closes(stream: &mut tokio::net::UnixStream) -> bool {
        use tokio::io::AsyncReadExt as _;
        let ended = async {
            let mut some = [0; 64];
            while matches!(stream.read(&mut some).await, Ok(1..)) {}
        };
        let limit = std::time::Duration::from_secs(3);
        tokio::time::timeout(limit, ended).await.is_ok()
    }

    #[tokio::test]
    async fn serve_above_connection_limit_closes_and_silent_clients_time_out() {
        use tokio::io::AsyncWriteExt as _;
        let dir = tempfile::tempdir().unwrap();
        let path = at(&dir);
        let socket = AdminSocket::bind(&path).unwrap();
        let limits = Limits {
            connections_max: 2,
            handshake_timeout: std::time::Duration::from_millis(500),
            ..Limits::of_admins()
        };
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(socket.serve(limits, Echo, shutdown.clone()));
        let connect = || tokio::net::UnixStream::connect(&path);
        let (mut silent, mut speaks) = (connect().await.unwrap(), connect().await.unwrap());
        // The HTTP/2 preface: magic and empty SETTINGS.
        speaks
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
            .await
            .unwrap();
        // Connections are accepted in order, so the limit is reached.
        assert!(closes(&mut connect().await.unwrap()).await, "a third");
        assert!(closes(&mut silent).await, "a silent one");
        // Another client can connect now, while the second one stays connected.
        assert!(echoed(connect_admin(&path).await).await.is_ok());
        assert!(!closes(&mut speaks).await, "one that speaks HTTP/2");
        shutdown.cancel();
        server.await.unwrap();
    }

    #[tokio::test]
    async fn serve_above_stream_limit_delays_calls() {
        use crate::testing::{Held, called};
        let dir = tempfile::tempdir().unwrap();
        let path = at(&dir);
        let socket = AdminSocket::bind(&path).unwrap();
        let limits = Limits {
            streams_max: 1,
            ..Limits::of_admins()
        };
        let held = Held::new();
        let shutdown = CancellationToken::new();
        let server = tokio::spawn(socket.serve(limits, held.clone(), shutdown.clone()));
        let channel = connect_admin(&path).await;
        called(&channel, "/free").await.unwrap();
        let call = |channel: tonic::transport::Channel| {
            tokio::spawn(async move { called(&channel, "/held").await })
        };
        let calls = [call(channel.clone()), call(channel.clone())];
        held.started.acquire().await.unwrap().forget();
        let second = held.started.acquire();
        let a_while = std::time::Duration::from_millis(300);
        let second = tokio::time::timeout(a_while, second).await;
        assert!(second.is_err(), "a second call began");
        held.release.add_permits(2);
        for call in calls {
            call.await.unwrap().unwrap();
        }
        shutdown.cancel();
        server.await.unwrap();
    }

    /// With the set-group-ID bit, the socket would get that user's group.
    #[tokio::test]
    async fn bind_in_directory_of_another_user_fails() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        std::os::unix::fs::chown(directory.path(), Some(4242), Some(4242))?;
        let error = AdminSocket::bind(&directory.path().join("api.sock")).err();
        assert!(
            format!("{error:?}").contains("belongs to user 4242"),
            "{error:?}"
        );
        Ok(())
    }
}
