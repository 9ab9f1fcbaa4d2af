//! The flags of the verbs for full backups.
#![allow(missing_docs, reason = "clap would show doc comments in the help")]

use std::path::PathBuf;

use clap::Args;

use crate::BackupFile;

const CONFIG: &str = "/etc/chancery/chancery.toml";

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  chancery backup full -directory /var/backups/chancery -keep 14"
)]
pub struct BackupFull {
    /// Configuration file of this server
    #[arg(long, value_name = "FILE", default_value = CONFIG)]
    pub config: PathBuf,
    /// Replaces $NAME and ${NAME} in the configuration file by environment variables
    #[arg(long = "expandEnv")]
    pub expand_env: bool,
    /// Directory for the file
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    pub directory: PathBuf,
    /// Then keeps only this server's first file of the last N days, and the five newest others
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub keep: Option<u16>,
    /// Accepts the server's state without a quorum
    #[arg(long = "staleOK")]
    pub stale_ok: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  chancery backup recovery-key\n  chancery backup recovery-key -replace -file /root/recovery-key"
)]
pub struct BackupRecoveryKey {
    /// Configuration file of this server
    #[arg(long, value_name = "FILE", default_value = CONFIG)]
    pub config: PathBuf,
    /// Replaces $NAME and ${NAME} in the configuration file by environment variables
    #[arg(long = "expandEnv")]
    pub expand_env: bool,
    /// Replaces the cluster's key. Existing backups still need the old one
    #[arg(long)]
    pub replace: bool,
    /// New file for the key, or - for standard output. By default a terminal shows it
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Calls no server, and writes the key that servers need to this new file, for backup.key_file or the chart's Secret. If -file exists, its key is used
    #[arg(long = "writerKeyFile", value_name = "FILE", conflicts_with_all = ["replace", "config", "expand_env"], value_parser = chancery_cli::not_stdout())]
    pub writer_key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery backup verify -file /var/backups/chancery.backup\n  \
    chancery backup verify -file chancery.age -recoveryKeyFile recovery-key\n  \
  chancery backup verify -file s3://BUCKET/chancery -recoveryKeyFile recovery-key")]
pub struct BackupVerify {
    #[command(flatten)]
    pub backup: BackupFile,
    /// For a full backup: file with the recovery key; by default a prompt
    #[arg(long = "recoveryKeyFile", value_name = "FILE")]
    pub recovery_key_file: Option<PathBuf>,
    /// For a full backup: file with the PIN of the HSM, to try its CA key too
    #[arg(long = "pinFile", value_name = "FILE")]
    pub pin_file: Option<PathBuf>,
    /// PKCS#11 URI of the token to try; by default the one in the backup's settings
    #[arg(long, value_name = "URI", requires = "pin_file")]
    pub hsm: Option<String>,
}
