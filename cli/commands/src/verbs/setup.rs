//! The flags of `init` and `join`.
#![allow(missing_docs, reason = "clap would show doc comments in the help")]

use std::path::PathBuf;

use chancery_admin_client::Format;
use chancery_setup::SetupFlags;
use clap::Args;

use crate::local_verb::{BackupFile, BackupRestore, LocalVerb};

/// Flags that shape a new configuration or start the service, which `-config` does not do.
const SETUP_ONLY: [&str; 10] = [
    "trust_domain",
    "drill",
    "hsm",
    "pin_file",
    "retry_pin",
    "address",
    "port",
    "extra_config",
    "dir",
    "wait",
];

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery init -trustDomain example.org\n  \
    chancery init -restore chancery.age\n  \
    chancery init -restore chancery.age -config /etc/chancery/chancery.toml\n  \
    chancery init -trustDomain example.org -hsm 'pkcs11:token=chancery?module-path=/usr/lib/hsm.so'\n\n\
    It overwrites no file, and can be repeated after a failure.")]
#[command(mut_group("RestoreFlags", |flags| flags.requires("restore")))]
pub struct Init {
    /// Name of the trust domain; it cannot be changed later
    #[arg(
        long = "trustDomain",
        value_name = "NAME",
        required_unless_present = "restore"
    )]
    pub trust_domain: Option<String>,
    /// Brings a cluster back from this backup, or from the newest one at this address of an object store
    #[arg(long, value_name = "FILE", group = "token", conflicts_with_all = ["per_node_keys", "wrappable_keys"])]
    pub restore: Option<PathBuf>,
    /// Restores the state as an exercise: with new roots, default settings and no parent, so that it disturbs nothing
    #[arg(long, requires = "restore", conflicts_with = "hsm")]
    pub drill: bool,
    /// Restores on a stopped server that keeps this configuration file and its CA keys, and starts no service. `cluster rejoin` empties its data directory first
    #[arg(long, value_name = "FILE", requires = "restore", conflicts_with_all = SETUP_ONLY)]
    pub config: Option<PathBuf>,
    /// With -config: replaces $NAME and ${NAME} in that file by environment variables
    #[arg(long = "expandEnv", requires = "config")]
    pub expand_env: bool,
    #[command(flatten)]
    pub checks: crate::RestoreFlags,
    #[command(flatten)]
    pub node: NodeFlags,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery join\n  \
    chancery join -invitationFile /root/invitation -hsm 'pkcs11:token=chancery?module-path=/usr/lib/hsm.so'\n\n\
    `chancery invite server` or `chancery invite department NAME` prints the invitation. It fails if this machine belongs to another cluster.")]
pub struct Join {
    /// File with the invitation; by default a prompt, or standard input
    #[arg(long = "invitationFile", value_name = "FILE")]
    pub invitation_file: Option<PathBuf>,
    #[command(flatten)]
    pub node: NodeFlags,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("token").multiple(true))]
pub struct NodeFlags {
    /// PKCS#11 URI of the token for the CA keys; by default they are in encrypted files
    #[arg(long, value_name = "URI", group = "token")]
    pub hsm: Option<String>,
    /// File with the token's PIN; by default /etc/credstore/chancery.pin, or a prompt
    #[arg(long = "pinFile", value_name = "FILE", requires = "token")]
    pub pin_file: Option<PathBuf>,
    /// Tries a corrected PIN once, after the token refused one
    #[arg(long = "retryPin")]
    pub retry_pin: bool,
    /// For the first server: each server has a token of its own, and so its own root
    #[arg(long = "perNodeKeys", requires = "hsm")]
    pub per_node_keys: bool,
    /// For the first server: keys may leave the token under a wrapping key, which some HSMs need for backups
    #[arg(long = "wrappableKeys", requires = "hsm")]
    pub wrappable_keys: bool,
    /// Name or IP address at which others reach this machine; by default its full host name
    #[arg(long, value_name = "HOST")]
    pub address: Option<String>,
    /// Port for agents and administrators, by default 8081. The next one is for servers, and the one after it for metrics
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_533))]
    pub port: Option<u16>,
    /// For the first server: file for the recovery key, in place of the terminal. If it exists, its key is used
    #[arg(long = "recoveryKeyFile", value_name = "FILE", value_parser = chancery_cli::not_stdout())]
    pub recovery_key_file: Option<PathBuf>,
    /// TOML file with further keys for the new configuration
    #[arg(long = "extraConfig", value_name = "FILE")]
    pub extra_config: Option<PathBuf>,
    #[command(flatten)]
    pub setup: SetupFlags,
}

impl From<Init> for LocalVerb {
    fn from(verb: Init) -> Self {
        match verb {
            Init {
                restore: Some(file),
                config: Some(config),
                expand_env,
                checks,
                node,
                ..
            } => Self::BackupRestore(BackupRestore {
                config,
                expand_env,
                recovery_key_file: node.recovery_key_file,
                dry_run: node.setup.dry_run,
                backup: BackupFile {
                    file,
                    output: Format::Pretty,
                },
                restore: checks,
            }),
            verb => Self::Init(verb),
        }
    }
}
