//! Notifies the service manager by the protocol of sd_notify(3), which systemd's `Type=notify`
//! uses.

use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{
    SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, sendmsg_addr,
};

/// Environment variable with the address of the manager.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";
/// Longest wait if the manager's queue is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The service manager; does nothing if the process was started by hand. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ServiceManager(Option<Arc<Connection>>);

#[derive(Debug)]
struct Connection {
    socket: UnixDatagram,
    address: SocketAddrUnix,
}

impl ServiceManager {
    /// The manager in `NOTIFY_SOCKET`.
    ///
    /// The variable stays set, because a process with threads must not change its environment.
    #[must_use]
    pub fn of_process() -> Self {
        let Some(address) = std::env::var_os(SOCKET_VARIABLE).filter(|address| !address.is_empty())
        else {
            return Self(None);
        };
        Self::at(&address).unwrap_or_else(|error| {
            tracing::warn!(%error, ?address, "{SOCKET_VARIABLE}: cannot notify the service manager");
            Self(None)
        })
    }

    fn at(address: &OsStr) -> io::Result<Self> {
        let address = match address.as_bytes() {
            [b'@', name @ ..] => SocketAddrUnix::new_abstract_name(name)?,
            [b'/', ..] => SocketAddrUnix::new(address)?,
            _ => return Err(io::Error::from(io::ErrorKind::Unsupported)),
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(Self(Some(Arc::new(Connection { socket, address }))))
    }

    /// Whether there is a service manager.
    #[must_use]
    pub fn is_there(&self) -> bool {
        self.0.is_some()
    }

    /// Reports what the service is doing. `systemctl status` shows `status`.
    pub fn status(&self, status: &str) {
        self.send("", status);
    }

    /// Reports that the service has started, so that dependent units can start. May be called again
    /// with another `status`.
    ///
    /// Returns false if the manager's queue was full. The caller must then repeat the call, or
    /// systemd stops the service after its start timeout.
    #[must_use]
    pub fn ready(&self, status: &str) -> bool {
        self.send("READY=1\n", status)
    }

    /// Reports that the service is stopping.
    pub fn stopping(&self, status: &str) {
        self.send("STOPPING=1\n", status);
    }

    /// Asks the manager to keep a copy of `file`, and to pass it to the next start of the service. The unit
    /// needs `FileDescriptorStoreMax=`.
    pub fn store(&self, name: &str, file: BorrowedFd<'_>) {
        self.notify(&format!("FDSTORE=1\nFDNAME={name}"), &[file]);
    }

    /// Asks the manager to close the files that it keeps under this name.
    pub fn remove_stored(&self, name: &str) {
        self.notify(&format!("FDSTOREREMOVE=1\nFDNAME={name}"), &[]);
    }

    fn send(&self, state: &str, status: &str) -> bool {
        self.notify(&format!("{state}STATUS={}", status.replace('\n', " ")), &[])
    }

    /// `files` has at most one.
    fn notify(&self, message: &str, files: &[BorrowedFd<'_>]) -> bool {
        let Some(Connection { socket, address }) = self.0.as_deref() else {
            return true;
        };
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !files.is_empty() {
            control.push(SendAncillaryMessage::ScmRights(files));
        }
        let text = [IoSlice::new(message.as_bytes())];
        match sendmsg_addr(socket, address, &text, &mut control, SendFlags::NOSIGNAL) {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(%error, message, "the service manager was not notified");
                // Other errors are permanent.
                error != rustix::io::Errno::WOULDBLOCK
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::SocketAddr;

    use super::*;

    fn received(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    }

    #[test]
    fn messages_have_the_format_of_sd_notify() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let manager = ServiceManager::at(path.as_os_str()).unwrap();
        manager.status("two\nlines");
        assert!(manager.ready("serving"));
        manager.stopping("ending");
        assert_eq!(received(&socket), "STATUS=two lines");
        assert_eq!(received(&socket), "READY=1\nSTATUS=serving");
        assert_eq!(received(&socket), "STOPPING=1\nSTATUS=ending");
    }

    #[test]
    fn at_abstract_address_sends_to_it() {
        let name = format!("chancery-test-{}", std::process::id());
        let socket =
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        let manager = ServiceManager::at(OsStr::new(&format!("@{name}"))).unwrap();
        assert!(manager.ready("serving"));
        assert_eq!(received(&socket), "READY=1\nSTATUS=serving");
    }

    #[test]
    fn at_unknown_address_fails() {
        assert!(ServiceManager::at(OsStr::new("vsock:2:1234")).is_err());
    }

    #[test]
    fn ready_without_a_listener_needs_no_retry() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let manager = ServiceManager::at(path.as_os_str()).unwrap();
        assert!(manager.ready("nobody listens"));
        assert!(ServiceManager(None).ready("nobody wants to know"));
    }
}
