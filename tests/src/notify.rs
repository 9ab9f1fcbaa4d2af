//! The service manager's side of sd_notify(3).

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, sync_channel};

use anyhow::Context as _;

use crate::cluster::LIMIT;

/// The receiving end of `NOTIFY_SOCKET`, for services of any user. A thread reads the messages,
/// since a socket buffers only a few.
pub struct Manager {
    folder: tempfile::TempDir,
    messages: Receiver<String>,
}

impl Manager {
    /// Opens the socket.
    ///
    /// # Errors
    /// The system's.
    pub fn listen() -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o755))
            .tempdir()?;
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        set_permissions(&path, Permissions::from_mode(0o666))?;
        let (sender, messages) = sync_channel(1_000);
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length) = socket.recv(&mut buffer) {
                let message = String::from_utf8_lossy(&buffer[..length]).into_owned();
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        Ok(Self { folder, messages })
    }

    /// Value of `NOTIFY_SOCKET`.
    pub fn address(&self) -> PathBuf {
        self.folder.path().join("notify")
    }

    /// The messages up to the first one that contains `text`, in order.
    ///
    /// # Errors
    /// None within a minute.
    pub fn until(&self, text: &str) -> anyhow::Result<Vec<String>> {
        let mut messages = Vec::new();
        loop {
            let message = self
                .messages
                .recv_timeout(LIMIT)
                .with_context(|| format!("no {text:?} after {messages:?}"))?;
            let is_last = message.contains(text);
            messages.push(message);
            if is_last {
                return Ok(messages);
            }
        }
    }
}
