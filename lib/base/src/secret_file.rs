//! Files with a secret: a PIN, passphrase, join token or private key.
//!
//! All follow the same rule as PostgreSQL's key file: the file belongs to the program's user and
//! has mode 0600 or less, or it belongs to root and has mode 0640 or less. The second case is for
//! secrets from a platform: systemd's credentials have mode 0440 and an ACL entry for the service's
//! user, and secret volumes of Kubernetes have mode 0440 and the group `fsGroup`.
//!
//! The checked file is the one that is read. Opening never blocks, reading is bounded, and all
//! buffers are wiped.

use std::fmt;
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;
use zeroize::Zeroizing;

/// Most bytes around a secret: white space, a line ending, a prefix.
const AROUND_BYTES_MAX: usize = 4 << 10;
/// Size of the first buffer.
const BUFFER_BYTES: usize = 8 << 10;
/// Timeout for the writer of a pipe, in seconds.
const PIPE_SECONDS: i64 = 10;
const ROOT: u32 = 0;
/// Byte-order marks.
const UTF_8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF_16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// A file with a secret, and the rules for it.
#[derive(Debug, Clone)]
pub struct SecretFile<'a> {
    path: &'a Path,
    kind: Kind,
    bytes: RangeInclusive<usize>,
    is_for_root: bool,
    is_pipe_allowed: bool,
    may_be_open: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Password,
    Pin,
    Token,
    Document,
}

/// Why a secret file is refused. It has nothing of its content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretFileError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong.
    pub problem: SecretFileProblem,
}

/// What is wrong with a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretFileProblem {
    /// It does not exist.
    Missing,
    /// It cannot be read.
    Unreadable(io::ErrorKind),
    /// It is a directory, device or pipe.
    NotRegular,
    /// Other users could read or change it.
    Permissions {
        /// Permission bits.
        mode: u32,
        /// Owner of the file.
        owner: u32,
        /// User that runs this program.
        user: u32,
    },
    /// It is empty.
    Empty,
    /// The secret is too short or too long.
    Length {
        /// Fewest bytes.
        min: usize,
        /// Most bytes.
        max: usize,
    },
    /// It is not UTF-8.
    NotText,
    /// It has more than one line with text.
    Lines,
}

impl<'a> SecretFile<'a> {
    /// A passphrase or a shared secret with a length in `bytes`. One line ending at the end, as
    /// editors and `echo` write it, is not part of it. All other bytes are, because data may be
    /// encrypted with them already.
    pub fn password(path: &'a Path, bytes: RangeInclusive<usize>) -> Self {
        Self {
            path,
            kind: Kind::Password,
            bytes,
            is_for_root: false,
            is_pipe_allowed: false,
            may_be_open: false,
        }
    }

    /// The PIN of a token with a length in `bytes`: the only line of the file that is not blank. A
    /// login with anything else would cost one of the few attempts that the token allows.
    pub fn pin(path: &'a Path, bytes: RangeInclusive<usize>) -> Self {
        Self {
            kind: Kind::Pin,
            ..Self::password(path, bytes)
        }
    }

    /// A join token of at most `bytes_max` bytes, alone or as `chancery token generate` prints it.
    pub fn token(path: &'a Path, bytes_max: usize) -> Self {
        Self {
            kind: Kind::Token,
            ..Self::password(path, 1..=bytes_max)
        }
    }

    /// A private key in PEM or another file of at most `bytes_max` bytes, read unchanged.
    pub fn document(path: &'a Path, bytes_max: usize) -> Self {
        Self {
            kind: Kind::Document,
            ..Self::password(path, 0..=bytes_max)
        }
    }

    /// Allows root to read the file of another user, as with `sudo`. The file must still be
    /// private.
    #[must_use]
    pub fn for_root(mut self) -> Self {
        self.is_for_root = true;
        self
    }

    /// Also accepts a pipe, such as `/dev/stdin`. Its writer may take up to ten seconds.
    #[must_use]
    pub fn or_pipe(mut self) -> Self {
        self.is_pipe_allowed = true;
        self
    }

    /// With `true`, [`SecretFile::read`] accepts any owner and permissions, as SPIRE does.
    #[must_use]
    pub fn may_be_open(self, may_be_open: bool) -> Self {
        Self {
            may_be_open,
            ..self
        }
    }

    /// Reads the secret. Every call reads the file again, because an operator may have corrected
    /// it.
    ///
    /// # Errors
    /// [`SecretFileError`].
    pub fn read(&self) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        let (file, found) = self.open()?;
        if !self.may_be_open {
            self.check(&found)?;
        }
        self.content(file, &found)
    }

    /// [`SecretFile::read`] as a string.
    ///
    /// # Errors
    /// [`SecretFileError`].
    pub fn read_text(&self) -> Result<Zeroizing<String>, SecretFileError> {
        let secret = self.read()?;
        // Allocated with its final size, because growing would leave a copy that is not wiped.
        let text = std::str::from_utf8(&secret).map(|text| Zeroizing::new(text.to_owned()));
        text.map_err(|_| self.error(SecretFileProblem::NotText))
    }

    /// Reads the secret even if its permissions are too open. Then it also returns the error, for a
    /// warning.
    ///
    /// # Errors
    /// [`SecretFileError`], except for [`SecretFileProblem::Permissions`].
    pub fn read_with_warning(
        &self,
    ) -> Result<(Zeroizing<Vec<u8>>, Option<SecretFileError>), SecretFileError> {
        let (file, found) = self.open()?;
        Ok((self.content(file, &found)?, self.check(&found).err()))
    }

    /// What is wrong with its owner or mode. The secret is not read.
    pub fn permission_error(&self) -> Option<SecretFileError> {
        self.check(&self.open().ok()?.1).err()
    }

    fn error(&self, problem: SecretFileProblem) -> SecretFileError {
        SecretFileError {
            path: self.path.to_owned(),
            problem,
        }
    }

    fn failed(&self, error: io::Error) -> SecretFileError {
        self.error(match error.kind() {
            io::ErrorKind::NotFound => SecretFileProblem::Missing,
            kind => SecretFileProblem::Unreadable(kind),
        })
    }

    fn open(&self) -> Result<(File, Metadata), SecretFileError> {
        // Commands outside the service read what its next start will load. Only root can see that file.
        // Other units, such as that of full backups, have a copy of their own.
        let stored = crate::package::stored_credential(self.path)
            .and_then(|stored| match std::env::var_os("CREDENTIALS_DIRECTORY") {
                Some(own) => Some(Path::new(&own).join(stored.file_name()?)),
                None => Some(stored),
            })
            .filter(|stored| stored.exists());
        // Non-blocking, because opening a pipe would wait for its writer.
        let flags = (OFlags::NONBLOCK | OFlags::CLOEXEC).bits();
        let file = OpenOptions::new()
            .read(true)
            .custom_flags(flags.cast_signed())
            .open(stored.as_deref().unwrap_or(self.path))
            .map_err(|error| self.failed(error))?;
        let found = file.metadata().map_err(|error| self.failed(error))?;
        let is_pipe = self.is_pipe_allowed && found.file_type().is_fifo();
        match found.is_file() || is_pipe {
            true => Ok((file, found)),
            false => Err(self.error(SecretFileProblem::NotRegular)),
        }
    }

    /// Checks owner and mode.
    fn check(&self, found: &Metadata) -> Result<(), SecretFileError> {
        let (mode, owner) = (found.mode() & 0o7777, found.uid());
        let user = rustix::process::geteuid().as_raw();
        let is_own = owner == user || self.is_for_root && user == ROOT;
        if is_own && mode & 0o077 == 0 || owner == ROOT && mode & 0o037 == 0 {
            return Ok(());
        }
        Err(self.error(SecretFileProblem::Permissions { mode, owner, user }))
    }

    fn content(
        &self,
        mut file: File,
        found: &Metadata,
    ) -> Result<Zeroizing<Vec<u8>>, SecretFileError> {
        let bytes_max = self.bytes.end().saturating_add(AROUND_BYTES_MAX);
        let content = if found.is_file() {
            read_at_most(&mut file, bytes_max)
        } else {
            read_at_most(&mut Pipe(file), bytes_max)
        };
        let content = content.map_err(|error| self.failed(error))?;
        let secret = self
            .kind
            .secret(&content)
            .map_err(|problem| self.error(problem))?;
        if self.bytes.contains(&secret.len()) {
            Ok(Zeroizing::new(secret.to_vec()))
        } else if secret.is_empty() {
            Err(self.error(SecretFileProblem::Empty))
        } else {
            let (min, max) = (*self.bytes.start(), *self.bytes.end());
            Err(self.error(SecretFileProblem::Length { min, max }))
        }
    }
}

impl Kind {
    /// Returns the secret in the content of a file, without what editors and programs add.
    fn secret(self, content: &[u8]) -> Result<&[u8], SecretFileProblem> {
        match self {
            Self::Password => {
                let line = content.strip_suffix(b"\n");
                let line = line.map(|line| line.strip_suffix(b"\r").unwrap_or(line));
                Ok(line.unwrap_or(content))
            }
            Self::Pin => {
                if UTF_16_MARKS.iter().any(|mark| content.starts_with(mark)) {
                    return Err(SecretFileProblem::NotText);
                }
                let text = content.strip_prefix(UTF_8_MARK).unwrap_or(content);
                let lines = text.split(|octet| matches!(octet, b'\n' | b'\r'));
                let mut lines = lines.filter(|line| !line.trim_ascii().is_empty());
                match (lines.next(), lines.next()) {
                    (pin, None) => Ok(pin.unwrap_or_default()),
                    (_, Some(_)) => Err(SecretFileProblem::Lines),
                }
            }
            Self::Token => {
                let text = std::str::from_utf8(content).map_err(|_| SecretFileProblem::NotText)?;
                let text = text.trim_matches(|c: char| c == '\u{feff}' || c.is_whitespace());
                let printed = text.strip_prefix("Token:");
                // A warning may follow on the next line.
                let printed = printed.and_then(|text| text.trim_start().lines().next());
                Ok(printed.unwrap_or(text).trim_end().as_bytes())
            }
            Self::Document => Ok(content),
        }
    }
}

/// Reads to the end, or one byte more than `bytes_max`. Buffers are replaced and not grown, because
/// growing would leave a copy.
fn read_at_most(from: &mut impl Read, bytes_max: usize) -> io::Result<Zeroizing<Vec<u8>>> {
    let limit = bytes_max.saturating_add(1);
    let mut buffer = Zeroizing::new(vec![0; limit.min(BUFFER_BYTES)]);
    let mut length = 0;
    loop {
        if length == buffer.len() {
            if length == limit {
                break;
            }
            let mut larger = Zeroizing::new(vec![0; limit.min(2 * length)]);
            larger[..length].copy_from_slice(&buffer);
            buffer = larger;
        }
        match from.read(&mut buffer[length..]) {
            Ok(0) => break,
            Ok(read) => length += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    // The whole buffer is wiped when it is dropped.
    buffer.truncate(length);
    Ok(buffer)
}

/// A pipe in non-blocking mode, read with a timeout.
struct Pipe(File);

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = Timespec {
            tv_sec: PIPE_SECONDS,
            tv_nsec: 0,
        };
        match poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&limit))? {
            0 => Err(io::ErrorKind::TimedOut.into()),
            _ => self.0.read(buffer),
        }
    }
}

impl std::error::Error for SecretFileError {}

impl fmt::Display for SecretFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        write!(f, "{path}: ")?;
        match self.problem {
            SecretFileProblem::Missing if self.path.starts_with("/run/credentials") => f.write_str(
                "not found; systemd copies it from /etc/credstore when the service starts, so save the secret there, mode 0600",
            ),
            SecretFileProblem::Missing => {
                f.write_str("not found; write the secret into it, mode 0600")
            }
            SecretFileProblem::Unreadable(why) => write!(f, "cannot be read: {why}"),
            SecretFileProblem::NotRegular => f.write_str("not a regular file"),
            SecretFileProblem::Permissions { mode, owner, user } => {
                write!(f, "permissions {mode:04o}, owned by user {owner}: ")?;
                match owner {
                    _ if owner == user => write!(
                        f,
                        "too open; run `chmod 0600 {path}`, or have it owned by root with mode 0640 or less"
                    ),
                    ROOT => write!(
                        f,
                        "too open; run `chgrp {} {path}` and `chmod 0640 {path}`",
                        rustix::process::getegid().as_raw()
                    ),
                    _ => write!(
                        f,
                        "it must be owned by user {user}, which runs this program, with mode 0600 or less, or owned by root \
                         with mode 0640 or less"
                    ),
                }
            }
            SecretFileProblem::Empty => f.write_str("empty"),
            SecretFileProblem::Length { min, max } => {
                write!(
                    f,
                    "must hold {min} to {max} bytes, a line ending not counted"
                )
            }
            SecretFileProblem::NotText => f.write_str("not UTF-8 text; save it as UTF-8"),
            SecretFileProblem::Lines => {
                f.write_str("has several lines with text; it must hold only the secret")
            }
        }
    }
}

#[cfg(test)]
mod tests;
