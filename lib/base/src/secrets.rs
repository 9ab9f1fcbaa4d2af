//! The secret files in the configuration, and the length of each secret.

use std::path::Path;

use zeroize::Zeroizing;

use crate::secret_file::{SecretFile, SecretFileError};

/// Longest secret; a longer file is probably the wrong one.
const BYTES_MAX: usize = 64 << 10;
/// 128 bits, if they are random.
const CLUSTER_SECRET_BYTES_MIN: usize = 16;
/// As the key store on disk requires.
const PASSPHRASE_BYTES_MIN: usize = 16;

/// `cluster.secret_file`.
pub fn cluster_secret(path: &Path) -> SecretFile<'_> {
    SecretFile::password(path, CLUSTER_SECRET_BYTES_MIN..=BYTES_MAX)
}

/// The user PIN of a token.
pub fn pin(path: &Path) -> SecretFile<'_> {
    SecretFile::pin(path, 1..=BYTES_MAX)
}

/// `keys.disk.passphrase_file`.
pub fn passphrase(path: &Path) -> SecretFile<'_> {
    SecretFile::password(path, PASSPHRASE_BYTES_MIN..=BYTES_MAX)
}

/// A token to join a cluster, or to attest to a parent cluster.
pub fn join_token(path: &Path) -> SecretFile<'_> {
    SecretFile::token(path, BYTES_MAX)
}

/// A private key in PEM.
pub fn private_key(path: &Path) -> SecretFile<'_> {
    SecretFile::document(path, BYTES_MAX)
}

/// Reads the token of a Kubernetes service account. Any mode is accepted: the kubelet writes it with
/// mode 0644 into a volume that only the pod can see.
///
/// # Errors
/// The file is missing, empty or too large.
pub fn service_account_token(path: &Path) -> Result<Zeroizing<String>, SecretFileError> {
    let (token, _) = SecretFile::token(path, 64 << 10).read_with_warning()?;
    Ok(Zeroizing::new(String::from_utf8_lossy(&token).into_owned()))
}
