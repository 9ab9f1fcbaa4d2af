//! Problems of the key directory and its files.

use std::io;

use crate::signer::KeyId;

/// Why a key directory cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyDirectoryProblem {
    /// A call failed.
    #[error("cannot be {what}: {kind}")]
    Io {
        /// The operation that failed, such as `made`.
        what: &'static str,
        /// The error of the system.
        kind: io::ErrorKind,
    },
    /// It is a file, a device or a pipe.
    #[error("not a directory")]
    NotADirectory,
    /// Others than its owner have permissions on it.
    #[error("has mode {0:04o}, which is too open; run `chmod 0700` on it")]
    Mode(u32),
    /// It belongs to another user.
    #[error("belongs to user {owner}; it must belong to the user that runs the server ({user})")]
    Owner {
        /// Owner of the directory.
        owner: u32,
        /// Effective user of this process.
        user: u32,
    },
    /// Another process has locked it.
    #[error("another process uses it; stop that process, or give each server its own directory")]
    InUse,
}

/// What is wrong with a file in a key directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileProblem {
    /// A call failed.
    #[error("cannot be {what}: {kind}")]
    Io {
        /// The operation that failed, such as `written`.
        what: &'static str,
        /// The error of the system.
        kind: io::ErrorKind,
    },
    /// Its name is not that of a key file.
    #[error("not a key file, and nothing else may be in this directory; move it elsewhere")]
    Foreign,
    /// It is a symbolic link.
    #[error("a symbolic link; a key file must be in the directory itself")]
    Symlink,
    /// It is a directory, a device or a pipe.
    #[error("not a regular file")]
    NotRegular,
    /// Others than its owner have permissions on it.
    #[error("has mode {0:04o}, which is too open; run `chmod 0600` on it")]
    Mode(u32),
    /// It belongs to another user.
    #[error("belongs to user {owner}; it must belong to the user that runs the server ({user})")]
    Owner {
        /// Owner of the file.
        owner: u32,
        /// Effective user of this process.
        user: u32,
    },
    /// It was added after the directory was read.
    #[error("was added while this process used the directory; restart the process to read it")]
    Appeared,
    /// It ends too early.
    #[error("incomplete: it ends after {bytes} bytes; restore it from a backup")]
    Torn {
        /// Its length.
        bytes: usize,
    },
    /// It continues after its end.
    #[error("{bytes} bytes too long")]
    Trailing {
        /// Number of extra bytes.
        bytes: usize,
    },
    /// It is longer than any key file.
    #[error("longer than any key file")]
    TooLong,
    /// It has another format.
    #[error("does not begin like a key file")]
    Magic,
    /// It was written by a newer version.
    #[error("of format version {0}, which this program does not know")]
    Version(u16),
    /// Its private key is protected in an unknown way.
    #[error("protected by method {0}, which this program does not know")]
    Protection(u8),
    /// Its contents have changed.
    #[error("damaged: its checksum does not match; restore it from a backup")]
    Checksum,
    /// Its key type is unknown.
    #[error("of key type {0}, which this program does not know")]
    KeyType(u8),
    /// Its label is not text, or has a wrong length.
    #[error("its label is empty, too long or not text")]
    Label,
    /// Its public key is malformed, or of another type than the file says.
    #[error("its public key is refused: {0}")]
    PublicKey(&'static str),
    /// It was renamed, or copied over another one.
    #[error("holds key {found}, not the key in its file name")]
    OtherKey {
        /// The key in the file.
        found: KeyId,
    },
    /// It needs a passphrase, but none is configured.
    #[error("sealed, and no passphrase file is configured")]
    Sealed,
    /// The passphrase does not decrypt it.
    #[error(
        "the passphrase does not open it: it was sealed with another one, or somebody changed the file. Use the right \
         passphrase; if that is lost, replace this server, or restore a full backup if all servers have lost it"
    )]
    Unsealing,
    /// The private key does not belong to the public key.
    #[error("its private key is malformed or does not belong to its public key")]
    PrivateKey,
}
