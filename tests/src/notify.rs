//! The service manager's side of sd_notify(3).

use std::collections::BTreeMap;
use std::fs::{Permissions, set_permissions};
use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};

use anyhow::Context as _;
use chancery_base::lock;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use crate::cluster::LIMIT;

/// The receiving end of `NOTIFY_SOCKET`, for services of any user. A thread reads the messages,
/// since a socket buffers only a few.
pub struct Manager {
    folder: tempfile::TempDir,
    messages: Receiver<String>,
    /// The file descriptor store, by name.
    store: Arc<Mutex<BTreeMap<String, OwnedFd>>>,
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
        let store = Arc::new(Mutex::new(BTreeMap::new()));
        let files = Arc::clone(&store);
        std::thread::spawn(move || {
            while let Ok((message, file)) = receive(&socket) {
                if let Some((name, file)) = message.strip_prefix("FDSTORE=1\nFDNAME=").zip(file) {
                    lock(&files).insert(name.to_owned(), file);
                } else if let Some(name) = message.strip_prefix("FDSTOREREMOVE=1\nFDNAME=") {
                    lock(&files).remove(name);
                } else if sender.send(message).is_err() {
                    return;
                }
            }
        });
        Ok(Self {
            folder,
            messages,
            store,
        })
    }

    /// Copies of the files that services have stored, with their names.
    ///
    /// # Errors
    /// The system's.
    pub fn stored(&self) -> std::io::Result<Vec<(String, OwnedFd)>> {
        lock(&self.store)
            .iter()
            .map(|(name, file)| Ok((name.clone(), file.try_clone()?)))
            .collect()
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

/// A message, and the file that came with it.
fn receive(socket: &UnixDatagram) -> std::io::Result<(String, Option<OwnedFd>)> {
    let mut buffer = [0; 4096];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut buffer)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    Ok((
        String::from_utf8_lossy(&buffer[..received.bytes]).into_owned(),
        file,
    ))
}
