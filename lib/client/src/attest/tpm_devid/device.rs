//! Sends commands to a TPM and reads its responses (TPM 2.0 Part 1 §18). All calls block.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Access, access};
use zeroize::Zeroizing;

use crate::attest::binary::{Reader, sized};
use crate::attest::{AttestorError, files};

const HEADER_BYTES: usize = 10;
const RESPONSE_BYTES_MAX: usize = 4096;
const NO_SESSIONS: u16 = 0x8001;
const SESSIONS: u16 = 0x8002;
const PASSWORD_SESSION: u32 = 0x4000_0009;
/// `TPM_RC_YIELDED`, `TPM_RC_TESTING` and `TPM_RC_RETRY`: the TPM asks for the command again.
const BUSY: [u32; 3] = [0x908, 0x90a, 0x922];
const ATTEMPTS_MAX: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const SOCKET_LIMIT: Duration = Duration::from_secs(60);

/// A command: its name, its code, and whether its response has a handle.
#[derive(Clone, Copy)]
pub(super) struct Command(pub(super) &'static str, pub(super) u32, pub(super) bool);

const FLUSH_CONTEXT: Command = Command("FlushContext", 0x165, false);

/// Authorizes the use of a handle.
#[derive(Clone, Copy)]
pub(super) enum Auth<'a> {
    Password(&'a [u8]),
    Policy(u32),
}

/// A response without an error.
pub(super) struct Reply {
    /// 0 if the command returns none.
    pub(super) handle: u32,
    pub(super) parameters: Vec<u8>,
}

/// An open TPM. Unloads its objects when it is dropped: only `/dev/tpmrm*` does that itself.
pub(super) struct Device {
    file: File,
    loaded: Vec<u32>,
}

/// The configured TPM, or the only one in `/dev`. Checks that this user may use it.
pub(super) fn find(configured: Option<&Path>) -> Result<PathBuf, AttestorError> {
    let path = match configured {
        Some(path) => path.to_owned(),
        None => {
            detect(Path::new("/dev")).map_err(|why| AttestorError::of("tpm_device_path", why))?
        }
    };
    let wrong = |why: String| files::problem("tpm_device_path", &path, why);
    let kind = std::fs::metadata(&path)
        .map_err(|e| wrong(e.to_string()))?
        .file_type();
    if !kind.is_char_device() && !kind.is_socket() {
        return Err(wrong("is neither a device nor a socket".into()));
    }
    access(&path, Access::READ_OK | Access::WRITE_OK).map_err(|e| {
        wrong(format!(
            "{e}; add the agent's user to the group of the device, usually tss"
        ))
    })?;
    Ok(path)
}

/// Prefers the kernel's resource manager, which lets several programs share the TPM.
fn detect(folder: &Path) -> Result<PathBuf, &'static str> {
    for prefix in ["tpmrm", "tpm"] {
        let paths = (0..10).map(|number| folder.join(format!("{prefix}{number}")));
        match paths
            .filter(|path| path.exists())
            .collect::<Vec<_>>()
            .as_slice()
        {
            [] => {}
            [path] => return Ok(path.clone()),
            _ => return Err("is required, because /dev has more than one TPM"),
        }
    }
    Err("is required, because /dev has no TPM")
}

impl Device {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = if std::fs::metadata(path)?.file_type().is_socket() {
            let socket = UnixStream::connect(path)?;
            socket.set_read_timeout(Some(SOCKET_LIMIT))?;
            socket.set_write_timeout(Some(SOCKET_LIMIT))?;
            OwnedFd::from(socket).into()
        } else {
            File::options().read(true).write(true).open(path)?
        };
        Ok(Self {
            file,
            loaded: Vec::new(),
        })
    }

    /// Runs a command. `auths` belong to the first of the `handles`.
    pub(super) fn run(
        &mut self,
        command: Command,
        handles: &[u32],
        auths: &[Auth<'_>],
        parameters: &[u8],
    ) -> Result<Reply, String> {
        let Command(name, code, has_handle) = command;
        let request = encode(code, handles, auths, parameters);
        for _ in 0..ATTEMPTS_MAX {
            let response = self
                .exchange(&request)
                .map_err(|e| format!("TPM2_{name}: {e}"))?;
            match Reply::parse(&response, has_handle) {
                Some(Ok(reply)) => {
                    self.loaded.extend(has_handle.then_some(reply.handle));
                    return Ok(reply);
                }
                Some(Err(code)) if BUSY.contains(&code) => std::thread::sleep(RETRY_PAUSE),
                Some(Err(code)) => {
                    return Err(format!("TPM2_{name} returned {code:#x}{}", cause(code)));
                }
                None => return Err(format!("TPM2_{name}: the response is malformed")),
            }
        }
        Err(format!("TPM2_{name}: the TPM stays busy"))
    }

    /// Unloads a key or a session.
    pub(super) fn flush(&mut self, handle: u32) {
        self.loaded.retain(|loaded| *loaded != handle);
        if let Err(error) = self.run(FLUSH_CONTEXT, &[], &[], &handle.to_be_bytes()) {
            tracing::warn!(error, "cannot unload an object of the TPM");
        }
    }

    fn exchange(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        self.file.write_all(request)?;
        // A device returns the whole response at once, a socket may return parts.
        let (mut response, mut length) = (vec![0; RESPONSE_BYTES_MAX], 0);
        loop {
            match self.file.read(&mut response[length..])? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => length += count,
            }
            let size = Reader(&response[2..]).u32().unwrap_or_default();
            if length >= HEADER_BYTES && length >= size as usize {
                response.truncate(length);
                return Ok(response);
            }
        }
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        while let Some(handle) = self.loaded.pop() {
            self.flush(handle);
        }
    }
}

impl Reply {
    /// `None` if it is malformed; `Err` has the response code.
    pub(super) fn parse(response: &[u8], has_handle: bool) -> Option<Result<Self, u32>> {
        let mut reader = Reader(response);
        let (tag, _size, code) = (reader.u16()?, reader.u32()?, reader.u32()?);
        if code != 0 {
            return Some(Err(code));
        }
        let handle = if has_handle { reader.u32()? } else { 0 };
        let parameters = if tag == SESSIONS {
            reader.string()?
        } else {
            reader.0
        };
        Some(Ok(Self {
            handle,
            parameters: parameters.to_vec(),
        }))
    }

    /// Reads the parameters.
    pub(super) fn read<T>(
        &self,
        read: impl FnOnce(&mut Reader<'_>) -> Option<T>,
    ) -> Result<T, String> {
        read(&mut Reader(&self.parameters)).ok_or_else(|| "the TPM's response is malformed".into())
    }
}

fn encode(code: u32, handles: &[u32], auths: &[Auth<'_>], parameters: &[u8]) -> Zeroizing<Vec<u8>> {
    let mut body = Zeroizing::new(Vec::with_capacity(RESPONSE_BYTES_MAX));
    body.extend(handles.iter().flat_map(|handle| handle.to_be_bytes()));
    let mut area = Zeroizing::new(Vec::new());
    for auth in auths {
        let (session, password) = match *auth {
            Auth::Password(password) => (PASSWORD_SESSION, password),
            Auth::Policy(session) => (session, &[][..]),
        };
        // No nonce; the session continues.
        area.extend(
            session
                .to_be_bytes()
                .into_iter()
                .chain([0, 0, 1])
                .chain(sized(password)),
        );
    }
    if !auths.is_empty() {
        body.extend((area.len() as u32).to_be_bytes().iter().chain(area.iter()));
    }
    body.extend(parameters);
    let tag = if auths.is_empty() {
        NO_SESSIONS
    } else {
        SESSIONS
    };
    let size = (HEADER_BYTES + body.len()) as u32;
    Zeroizing::new(
        [
            &tag.to_be_bytes()[..],
            &size.to_be_bytes(),
            &code.to_be_bytes(),
            &body,
        ]
        .concat(),
    )
}

/// Explains the response codes that an administrator can cause (Part 2 §6.6).
fn cause(code: u32) -> &'static str {
    // In format one, the other bits number the handle or parameter.
    match if code & 0x80 == 0 { code } else { code & 0xbf } {
        0x8e | 0xa2 => " (wrong password)",
        0x9f => " (the blob belongs to another TPM or storage root key)",
        0x8b => " (no such object)",
        0x902 => " (no free slot; use /dev/tpmrm0)",
        0x921 => " (locked after wrong passwords)",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detect_prefers_the_resource_manager_and_refuses_several() {
        let folder = tempfile::tempdir().expect("a directory");
        let add = |name: &str| {
            std::fs::write(folder.path().join(name), "").expect("written");
            detect(folder.path())
        };
        assert!(add("other").is_err());
        assert_eq!(add("tpm0"), Ok(folder.path().join("tpm0")));
        assert_eq!(add("tpmrm0"), Ok(folder.path().join("tpmrm0")));
        assert!(add("tpmrm1").is_err());
    }
}
