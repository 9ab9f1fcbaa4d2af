//! `backup`: saves the state of a cluster to a file, and restores it.
//!
//! `save` calls a running node; the other verbs work on files.

mod copy;
mod destination;
mod directory;
mod full;
mod save;

use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use clap::Subcommand;

pub use self::destination::ReceivedBackup;
pub use self::full::{BackupFull, BackupRecoveryKey, BackupVerify};
pub use self::save::save_state;
use crate::local_verb::{BackupFile, BackupRestore, LocalVerb, RunLocal};

/// The verbs of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Writes the state of the running cluster to a file
    ///
    /// The file has all writes that were acknowledged before the call, up to one log position. It
    /// says who may do what, and is not encrypted, so protect it like a secret. It has no
    /// private keys.
    Save(save::Save),
    /// Writes an encrypted file from which `init -restore` brings the cluster back
    ///
    /// Run it on a server. The file has the state, the admin log, the settings, the files that they name, and this
    /// server's CA keys if they are in files. Only the recovery key opens it.
    Full(BackupFull),
    /// Creates or replaces the recovery key, which opens full backups
    ///
    /// Run it on one server. All servers then encrypt for this key; none of them keeps it. With -writerKeyFile, it
    /// needs no cluster.
    #[command(name = "recovery-key")]
    RecoveryKey(BackupRecoveryKey),
    /// Copies a backup, and verifies the copy before it gets its name
    Copy(copy::Copy),
    /// Shows the origin and the contents of a backup
    #[command(after_help = "Examples:\n  \
        chancery backup inspect -file /var/backups/chancery.backup\n  \
        chancery backup inspect -file /var/backups/chancery.backup -output json")]
    Inspect(BackupFile),
    /// Verifies every checksum and every row of a backup
    ///
    /// For a full backup it also verifies the signature, signs with the CA key, and restores the state
    /// in a temporary folder. It needs no server, and changes none.
    Verify(BackupVerify),
    /// Creates a server from a backup, in an empty data directory; use `init -restore FILE -config FILE`
    #[command(hide = true)]
    Restore(BackupRestore),
}

impl Verb {
    pub(crate) fn run(self, host: &mut Host<'_>, run_local: RunLocal<'_>) -> Result<(), CliError> {
        let verb = match self {
            Verb::Save(verb) => return verb.run(host, run_local),
            Verb::Copy(verb) => verb.receive(host)?.map(LocalVerb::BackupKeep),
            Verb::Full(verb) => Some(LocalVerb::BackupFull(verb)),
            Verb::RecoveryKey(verb) => Some(LocalVerb::BackupRecoveryKey(verb)),
            Verb::Inspect(file) => Some(LocalVerb::BackupInspect(file)),
            Verb::Verify(file) => Some(LocalVerb::BackupVerify(file)),
            Verb::Restore(verb) => Some(LocalVerb::BackupRestore(verb)),
        };
        verb.map_or(Ok(()), |verb| verb.run(host, run_local))
    }
}
