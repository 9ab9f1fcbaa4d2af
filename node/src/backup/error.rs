//! Why a restore or a recovery failed.

use std::io;
use std::path::PathBuf;

use chancery_raft_store::identity_record::IdentityError;
use chancery_transport::PeerKeyError;

/// A backup cannot be read, or nothing was restored or recovered.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A full backup where a backup of the state is expected.
    #[error("{} is an encrypted full backup; check it with `chancery backup verify -file FILE -recoveryKeyFile FILE`", .0.display())]
    Encrypted(PathBuf),
    /// The file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
    /// The file is incomplete or damaged, or it is not a backup.
    #[error("{} is not a complete backup: {why}", path.display())]
    Damaged {
        /// Path of the file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The file is a snapshot, as nodes send them to each other.
    #[error(
        "{} is a node's snapshot, not a backup: create a backup with `chancery backup save`",
        .0.display()
    )]
    Snapshot(PathBuf),
    /// The backup and the configuration have different trust domains.
    #[error(
        "{} is a backup of trust domain {theirs}, the configuration is for {ours}; check -file and trust_domain",
        path.display()
    )]
    TrustDomain {
        /// Path of the backup.
        path: PathBuf,
        /// Trust domain of the backup.
        theirs: String,
        /// Trust domain of the configuration.
        ours: String,
    },
    /// The archive to replay is empty.
    #[error("{} has no audit log; name the folder of `chancery audit archive`, or a copy of a node's audit directory", .0.display())]
    NoAuditLog(PathBuf),
    /// The data directory has files of a node.
    #[error(
        "the data directory {} is not empty, it holds {item}: restore into an empty directory; move its files away, or \
         change data_dir",
        dir.display()
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
        /// One of its files.
        item: String,
    },
    /// The data directory has no state that a node could recover from.
    #[error("the data directory {} {why}", dir.display())]
    NothingToRecover {
        /// The data directory.
        dir: PathBuf,
        /// What it lacks.
        why: String,
    },
    /// The store has lost data, and the caller did not accept that.
    #[error(
        "nothing was changed: the store has lost data ({why}). Another survivor or a backup may have it; use \
         -shortStore to recover without it"
    )]
    Short {
        /// What the store lacks.
        why: String,
    },
    /// The data directory cannot be locked.
    #[error("{0:#}")]
    DataDir(anyhow::Error),
    /// The state in the data directory could not be exchanged.
    #[error("{action} {}", path.display())]
    Step {
        /// The action that failed.
        action: &'static str,
        /// Path of the file or folder.
        path: PathBuf,
        /// Error of the system.
        source: io::Error,
    },
    /// The identity record cannot be read or written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The new peer key could not be generated.
    #[error(transparent)]
    Key(#[from] PeerKeyError),
    /// A store cannot be read or written, or its content is wrong.
    #[error("{what}: {why}")]
    Store {
        /// The store, or the part of it.
        what: &'static str,
        /// What is wrong.
        why: String,
    },
}

impl BackupError {
    /// Converts an error of the store `what`.
    pub(super) fn of_store<E: Into<io::Error>>(what: &'static str) -> impl Fn(E) -> Self {
        move |error| Self::Store {
            what,
            why: error.into().to_string(),
        }
    }
}
