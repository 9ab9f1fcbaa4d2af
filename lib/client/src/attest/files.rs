//! Reads the files of attestors. Errors name the configuration key and the path.

use std::io::Read as _;
use std::path::Path;

use chancery_base::secret_file::SecretFile;
use zeroize::Zeroizing;

use super::AttestorError;

/// Files with keys or certificates are far smaller.
const BYTES_MAX: usize = 1 << 20;

/// A problem of the file that `key` names.
pub(super) fn problem(key: &str, path: &Path, why: impl std::fmt::Display) -> AttestorError {
    AttestorError(format!("{key}: {}: {why}", path.display()))
}

/// Reads a file without secrets.
pub(super) fn read(key: &str, path: &Path) -> Result<Vec<u8>, AttestorError> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path);
    let read = file.and_then(|file| file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    match read.map_err(|error| problem(key, path, error))? {
        0..=BYTES_MAX => Ok(bytes),
        _ => Err(problem(key, path, "is larger than 1 MiB")),
    }
}

/// Reads a private key. Wide permissions cause only a warning: other programs own these files.
pub(super) fn read_key(key: &str, path: &Path) -> Result<Zeroizing<Vec<u8>>, AttestorError> {
    let read = SecretFile::document(path, BYTES_MAX).read_with_warning();
    let (bytes, concern) = read.map_err(|error| AttestorError::of(key, error))?;
    if let Some(concern) = concern {
        tracing::warn!("{concern}");
    }
    Ok(bytes)
}
