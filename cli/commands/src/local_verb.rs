//! The verbs that need the server's own code, with their flags.
//!
//! This crate parses them and hands them over as a [`LocalVerb`]; `chancery_node::local_verbs`
//! carries them out. So a change of the server does not rebuild this crate, nor its tests.

use std::path::PathBuf;

use chancery_admin_client::audit::Moment;
use chancery_admin_client::error::CliError;
use chancery_admin_client::host::Host;
use chancery_admin_client::session::Format;
use clap::Args;

pub use crate::verbs::backup::ReceivedBackup;

/// The function that carries out local verbs.
pub type RunLocal<'a> = &'a dyn Fn(LocalVerb, &mut Host<'_>) -> anyhow::Result<()>;

/// A parsed verb that needs the server's own code.
#[derive(Debug)]
pub enum LocalVerb {
    /// `server run`, `run`
    ServerRun(ServerFlags),
    /// `server validate`, `validate`
    ServerValidate(ServerFlags),
    /// `init`
    Init(crate::Init),
    /// `join`
    Join(crate::Join),
    /// `set-aside`
    SetAside(chancery_setup::SetAside),
    /// `dev`
    Dev(crate::Dev),
    /// `console`
    Console(crate::Console),
    /// `cluster init`
    ClusterInit(ClusterInit),
    /// `cluster rejoin`
    ClusterRejoin(ClusterRejoin),
    /// `cluster recover`
    ClusterRecover(ClusterRecover),
    /// The second half of `backup save` and `copy`: verify the received file, rename it, report on it.
    BackupKeep(ReceivedBackup),
    /// `backup inspect`
    BackupInspect(BackupFile),
    /// `backup verify`
    BackupVerify(crate::BackupVerify),
    /// `backup full`
    BackupFull(crate::BackupFull),
    /// `backup recovery-key`
    BackupRecoveryKey(crate::BackupRecoveryKey),
    /// `init -restore -config`
    BackupRestore(BackupRestore),
    /// `hsm init`
    HsmInit(HsmInit),
    /// `hsm check`
    HsmCheck(HsmCheck),
    /// `hsm bench`
    HsmBench(HsmBench),
    /// `k8s validate`
    K8sValidate(crate::K8sValidate),
    /// `k8s create-secret`
    K8sCreateSecret(crate::K8sCreateSecret),
    /// `migrate config`
    MigrateConfig(MigrateConfig),
    /// `reference`
    Reference(crate::Reference),
}

impl LocalVerb {
    pub(crate) fn run(self, host: &mut Host<'_>, run_local: RunLocal<'_>) -> Result<(), CliError> {
        // An error of this crate, such as a closed pipe, is reported as one.
        run_local(self, host).map_err(|error| error.downcast().unwrap_or_else(CliError::Local))
    }
}

/// Where SPIRE's server looks, relative to its working directory. A service that starts the server
/// without `-config` has its file there.
const DEFAULT_CONFIG: &str = "conf/server/server.conf";
/// The file that `init` writes. Conditions and errors name some commands without `-config`.
const PACKAGE_CONFIG: &str = "/etc/chancery/chancery.toml";

/// Flags of `server run` and `server validate`: the configuration file, and values that replace
/// those in it.
#[derive(Debug, Clone, Args)]
pub struct ServerFlags {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
    pub config: PathBuf,
    /// Replaces $NAME and ${NAME} in the file by environment variables
    #[arg(long = "expandEnv")]
    pub expand_env: bool,
    /// Overrides trust_domain
    #[arg(long = "trustDomain", value_name = "NAME")]
    pub trust_domain: Option<String>,
    /// Overrides data_dir
    #[arg(long = "dataDir", value_name = "FOLDER")]
    pub data_dir: Option<String>,
    /// Overrides the IP address in api.address
    #[arg(long = "bindAddress", value_name = "IP")]
    pub bind_address: Option<String>,
    /// Overrides the port in api.address
    #[arg(long = "serverPort", value_name = "PORT")]
    pub server_port: Option<u16>,
    /// Overrides api.admin_socket
    #[arg(long = "socketPath", value_name = "PATH")]
    pub socket_path: Option<String>,
    /// Overrides log_level
    #[arg(long = "logLevel", value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Overrides log_format
    #[arg(long = "logFormat", value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// Overrides log_file, the file for the log; SIGUSR2 opens it again after a rotation
    #[arg(long = "logFile", value_name = "FILE")]
    pub log_file: Option<String>,
    /// Sets log_source_location: log messages include the file and line of the source
    #[arg(long = "logSourceLocation")]
    pub log_source_location: bool,
    /// As spire-server: allows a first start although SPIRE's datastore may have entries and bans, which the server will lack
    #[arg(long = "startEmpty")]
    pub start_empty: bool,
}

/// `cluster init`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery cluster init -config /etc/chancery/chancery.toml")]
pub struct ClusterInit {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Replaces $NAME and ${NAME} in the configuration file by environment variables
    #[arg(long = "expandEnv")]
    pub expand_env: bool,
}

/// `cluster rejoin`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
    chancery cluster remove 3                      # on a member that runs\n  \
    chancery cluster rejoin -config /etc/chancery/chancery.toml -yes   # on node 3, stopped\n  \
    chancery server run -config /etc/chancery/chancery.toml            # joins as another server")]
pub struct ClusterRejoin {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = PACKAGE_CONFIG)]
    pub config: PathBuf,
    /// Moves the data; without -yes the command only prints what it would do
    #[arg(long)]
    pub yes: bool,
    /// Replaces $NAME and ${NAME} in the configuration file by environment variables
    #[arg(long = "expandEnv")]
    pub expand_env: bool,
}

/// `cluster recover`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery cluster recover -config /etc/chancery/chancery.toml -dryRun\n  \
    chancery cluster recover -config /etc/chancery/chancery.toml -yes")]
pub struct ClusterRecover {
    /// Configuration file of the server
    #[arg(long, value_name = "FILE", default_value = PACKAGE_CONFIG)]
    pub config: PathBuf,
    /// Recovers; without -yes the command only prints what it would do
    #[arg(long)]
    pub yes: bool,
    /// Accepts a store that has lost data: an older copy, or one without its last writes
    #[arg(long = "shortStore")]
    pub short_store: bool,
    /// File with the recovery key, to read the later events in the object store of backup.store
    #[arg(long = "recoveryKeyFile", value_name = "FILE")]
    pub recovery_key_file: Option<PathBuf>,
    /// The checks, and what is applied from audit logs.
    #[command(flatten)]
    pub restore: RestoreFlags,
    /// Replaces $NAME and ${NAME} in the configuration file by environment variables
    #[arg(long = "expandEnv")]
    pub expand_env: bool,
    /// Output format
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Pretty)]
    pub output: Format,
}

/// Flags of the verbs that read a backup file.
#[derive(Debug, Args)]
pub struct BackupFile {
    /// Backup file; - reads standard input. To verify or restore it, also the address of an object store
    #[arg(long, value_name = "FILE")]
    pub file: PathBuf,
    /// Output format
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Pretty)]
    pub output: Format,
}

/// `backup restore`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
        chancery backup restore -config /etc/chancery/chancery.toml -file /var/backups/chancery.backup")]
pub struct BackupRestore {
    /// Configuration file of the server
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Replaces $NAME and ${NAME} in the configuration file by environment variables
    #[arg(long = "expandEnv")]
    pub expand_env: bool,
    /// For a full backup: file with the recovery key; by default a prompt
    #[arg(long = "recoveryKeyFile", value_name = "FILE")]
    pub recovery_key_file: Option<PathBuf>,
    /// Only runs the checks, and prints the report
    #[arg(long = "dryRun")]
    pub dry_run: bool,
    /// The backup.
    #[command(flatten)]
    pub backup: BackupFile,
    /// The checks, and what is applied from audit logs.
    #[command(flatten)]
    pub restore: RestoreFlags,
}

/// Flags of the verbs that restore or recover a cluster.
#[derive(Debug, Default, Args)]
pub struct RestoreFlags {
    /// Also reads the later changes in this archive or copy of audit logs
    #[arg(long = "auditArchive", value_name = "DIR")]
    pub audit_archive: Option<PathBuf>,
    /// Applies nothing from audit logs, and only lists it. Stolen keys then work again
    #[arg(long = "skipReplay")]
    pub skip_replay: bool,
    /// Undoes the deletions, locks and other changes from this time on: 2026-01-31T12:00:00Z, a day in UTC, or an age like 90m
    #[arg(long = "undoFrom", value_name = "TIME", value_parser = Moment::parse)]
    pub undo_from: Option<Moment>,
    /// Undoes only the changes up to this time
    #[arg(long = "undoUntil", value_name = "TIME", value_parser = Moment::parse)]
    pub undo_until: Option<Moment>,
    /// Undoes only the changes of this actor, as `audit search` shows it
    #[arg(long = "undoActor", value_name = "ACTOR")]
    pub undo_actor: Option<String>,
    /// Continues although later events are missing, unreadable or not verified, and applies the others. What those events took away is then back
    #[arg(long = "acceptIncompleteLog")]
    pub accept_incomplete_log: bool,
    /// Continues even without a key for a root that hosts trust. Every host must then join again
    #[arg(long = "acceptNewRoots")]
    pub accept_new_roots: bool,
    /// Continues although the cluster with this ID still runs, because a thief has it
    #[arg(long = "stolenCluster", value_name = "ID")]
    pub stolen_cluster: Option<String>,
    /// If the recovery key was replaced after the backup: file with the current key. If it does not exist, a new key is written to it
    #[arg(long = "newRecoveryKeyFile", value_name = "FILE", value_parser = chancery_cli::not_stdout())]
    pub new_recovery_key_file: Option<PathBuf>,
}

/// `hsm init`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
        chancery hsm init -config /etc/chancery/chancery.toml -soPinFile /root/so-pin")]
pub struct HsmInit {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// File with the security officer's PIN of the new token, readable by its owner alone
    #[arg(long = "soPinFile", value_name = "FILE")]
    pub so_pin_file: PathBuf,
}

/// `hsm check`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
        chancery hsm check -config /etc/chancery/chancery.toml")]
pub struct HsmCheck {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = PACKAGE_CONFIG)]
    pub config: PathBuf,
    /// Tries a corrected PIN once, after the token refused one. For a running server, use `hsm retry`
    #[arg(long = "retryPin")]
    pub retry_pin: bool,
    /// For the check's own second process: only signs with this key, and prints its public key
    #[arg(long = "useKey", value_name = "ID:LABEL", hide = true)]
    pub use_key: Option<String>,
}

/// Key types that `hsm bench` accepts. A test of `chancery-node` compares them with those of
/// `chancery_hsm`.
pub const KEY_TYPES: [&str; 4] = ["ec-p256", "ec-p384", "rsa-2048", "rsa-4096"];

/// `hsm bench`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  \
        chancery hsm bench -config /etc/chancery/chancery.toml -sessions 1,4,16")]
pub struct HsmBench {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Numbers of sessions to sign with, 1 to 64 each
    #[arg(long, value_name = "N,N", value_delimiter = ',', default_value = "1,2,4,8",
          value_parser = clap::value_parser!(u32).range(1..=64))]
    pub sessions: Vec<u32>,
    /// Key types; by default the configured one (issuance.ca_key_type)
    #[arg(long = "keyType", value_name = "TYPE,TYPE", value_delimiter = ',', value_parser = key_type)]
    pub key_types: Vec<String>,
    /// How long each measurement lasts, in seconds or such as 1m; at most 10m
    #[arg(long, value_name = "DURATION", default_value_t = 3,
          value_parser = measuring_time)]
    pub seconds: u64,
    /// Output format; json prints one line for each measurement
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Pretty)]
    pub output: Format,
}

fn measuring_time(text: &str) -> Result<u64, String> {
    match chancery_cli::seconds_or_number(text)? {
        seconds @ 1..=600 => Ok(seconds),
        0 => Err("must be at least 1s".to_owned()),
        _ => Err("is longer than 10m".to_owned()),
    }
}

fn key_type(name: &str) -> Result<String, String> {
    if KEY_TYPES.contains(&name) {
        return Ok(name.to_owned());
    }
    Err(format!(
        "unknown key type; use one of {}",
        KEY_TYPES.join(", ")
    ))
}

/// `migrate config`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery migrate config /opt/spire/conf/server/server.conf -out chancery.toml\n  \
    chancery migrate config -expandEnv server.conf | less")]
pub struct MigrateConfig {
    /// SPIRE's configuration file, HCL or JSON; - reads standard input
    #[arg(value_name = "FILE")]
    pub file: String,
    /// File to create; by default standard output
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Replaces $VARIABLES in the file by environment variables, as SPIRE's -expandEnv does
    #[arg(long = "expandEnv")]
    pub expand_env: bool,
}
