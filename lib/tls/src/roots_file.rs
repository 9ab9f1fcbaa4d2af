//! Reads certificates from files, in every form that [`pem::certificates`] accepts.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use chancery_identity::pem::{self, PemCertificate, PemError};
use chancery_identity::pki::{Certificate, defect};

/// Largest file, in bytes.
const ROOTS_BYTES_MAX: u64 = 4 << 20;

/// Why a file cannot be used. The messages follow its path.
#[derive(Debug, thiserror::Error)]
pub enum RootsFileError {
    /// It cannot be read.
    #[error("cannot be read: {0}")]
    Unreadable(std::io::Error),
    /// It is too large.
    #[error("is larger than {ROOTS_BYTES_MAX} bytes")]
    TooLarge,
    /// It is not PEM, or damaged.
    #[error("is not a valid PEM file: {0}")]
    Pem(PemError),
    /// One of its certificates is malformed.
    #[error("unable to parse certificate {number}: {error} (line {line})")]
    Certificate {
        /// Number of its PEM block, from 1.
        number: usize,
        /// Line of its beginning, from 1.
        line: usize,
        /// The cause.
        error: String,
    },
    /// It has no certificates.
    #[error("no certificates found in file")]
    Empty,
    /// It is a directory, a pipe or a device.
    #[error("is not a regular file")]
    NotAFile,
    /// Other users could change the trusted roots.
    #[error(
        "can be changed by users other than root and this program's user: it belongs to user {owner} and has mode {mode:04o} \
         (chmod go-w)"
    )]
    Changeable {
        /// Permission bits found.
        mode: u32,
        /// Owner of the file.
        owner: u32,
    },
}

impl From<std::io::Error> for RootsFileError {
    fn from(error: std::io::Error) -> Self {
        Self::Unreadable(error)
    }
}

impl From<PemError> for RootsFileError {
    fn from(error: PemError) -> Self {
        Self::Pem(error)
    }
}

/// The certificates (DER) of a file or a pipe, at least one; blocks of other kinds are skipped. The other
/// functions here also parse them, and check who can change the file.
///
/// # Errors
/// [`RootsFileError`].
pub fn read_certificates(path: &Path) -> Result<Vec<Vec<u8>>, RootsFileError> {
    let found = certificates_in(File::open(path)?)?;
    Ok(found.into_iter().map(|found| found.der).collect())
}

/// Reads the root certificates of a PEM file; blocks of other kinds are skipped. A root that cannot
/// be parsed is logged, and the others are used.
///
/// # Errors
/// [`RootsFileError`], also if no root can be parsed.
pub fn read_roots(path: &Path) -> Result<Vec<Certificate>, RootsFileError> {
    let (roots, refused) = read_usable_roots(path)?;
    for error in refused {
        tracing::warn!(path = %path.display(), %error, "ignoring a root certificate");
    }
    Ok(roots)
}

/// As [`read_roots`], but returns the errors about single roots instead of logging them.
///
/// # Errors
/// [`RootsFileError`], also if no root can be parsed.
pub fn read_usable_roots(
    path: &Path,
) -> Result<(Vec<Certificate>, Vec<RootsFileError>), RootsFileError> {
    let (mut roots, mut refused) = (Vec::new(), Vec::new());
    for certificate in read(path)? {
        match certificate {
            Ok(root) => roots.push(root),
            Err(error) => refused.push(error),
        }
    }
    if roots.is_empty() && !refused.is_empty() {
        return Err(refused.swap_remove(0));
    }
    Ok((roots, refused))
}

/// Reads a certificate and those above it from a PEM file; blocks of other kinds are skipped.
///
/// # Errors
/// [`RootsFileError`], also if one certificate cannot be parsed.
pub fn read_chain(path: &Path) -> Result<Vec<Certificate>, RootsFileError> {
    read(path)?.into_iter().collect()
}

/// The certificates of a file, at least one.
fn read(path: &Path) -> Result<Vec<Result<Certificate, RootsFileError>>, RootsFileError> {
    // O_NONBLOCK: otherwise opening a pipe would block.
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(RootsFileError::NotAFile);
    }
    let (mode, owner) = (metadata.mode() & 0o7777, metadata.uid());
    let user = rustix::process::geteuid().as_raw();
    if mode & 0o022 != 0 || owner != user && owner != 0 {
        return Err(RootsFileError::Changeable { mode, owner });
    }
    let parse = |block: PemCertificate| {
        Certificate::parse(&block.der).map_err(|error| RootsFileError::Certificate {
            number: block.number,
            line: block.line,
            error: defect(&block.der).unwrap_or_else(|| error.to_string()),
        })
    };
    Ok(certificates_in(file)?.into_iter().map(parse).collect())
}

fn certificates_in(file: File) -> Result<Vec<PemCertificate>, RootsFileError> {
    let mut content = Vec::new();
    file.take(ROOTS_BYTES_MAX + 1).read_to_end(&mut content)?;
    if content.len() as u64 > ROOTS_BYTES_MAX {
        return Err(RootsFileError::TooLarge);
    }
    match pem::certificates(&content)? {
        found if found.is_empty() => Err(RootsFileError::Empty),
        found => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn read_certificates_accepts_der_and_pem_from_a_pipe() {
        let made = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
        let read = |content: &[u8]| {
            let (reader, mut writer) = std::io::pipe().unwrap();
            writer.write_all(content).unwrap();
            drop(writer);
            read_certificates(Path::new(&format!("/dev/fd/{}", reader.as_raw_fd())))
        };
        let der = made.cert.der().to_vec();
        for content in [der.as_slice(), made.cert.pem().as_bytes()] {
            assert_eq!(read(content).unwrap(), std::slice::from_ref(&der));
        }
        assert!(matches!(read(b"text"), Err(RootsFileError::Empty)));
        let endless = read_certificates(Path::new("/dev/zero"));
        assert!(matches!(endless, Err(RootsFileError::TooLarge)));
    }
}
