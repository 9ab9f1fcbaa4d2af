//! The flags of `dev`. The crate `chancery-dev` runs it.

use std::path::PathBuf;
use std::time::Duration;

use chancery_identity::id::TrustDomain;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

use crate::session::Format;

/// `dev`. A flag that is absent takes its value from the folder of `-dir`, or its default.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    chancery dev\n  \
    chancery dev -dir ~/chancery-dev -swarms\n  \
    chancery dev -departments 2\n  \
    chancery dev -nodes 1 -output json\n\n\
    Ctrl-C stops everything. Do not use it for production.")]
pub struct Dev {
    /// Keeps the cluster in this folder and continues with it next time; by default a temporary folder
    #[arg(long, value_name = "DIR", value_parser = chancery_cli::not_stdout())]
    pub dir: Option<PathBuf>,
    /// Number of servers in each cluster; by default 3
    #[arg(long, value_name = "N",
          value_parser = PossibleValuesParser::new(["1", "3", "5", "7"]).try_map(|n| n.parse::<u8>()))]
    pub nodes: Option<u8>,
    /// Adds this many downstream clusters, each with an agent; at most 8
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..=i64::from(Dev::DEPARTMENTS_MAX)))]
    pub departments: Option<u8>,
    /// Turns on what swarms use: WIT-SVIDs, proof tokens, WAGs, access tokens and revocations
    #[arg(long)]
    pub swarms: bool,
    /// Name of the trust domain; by default example.org
    #[arg(long = "trustDomain", value_name = "NAME", value_parser = TrustDomain::parse_name_or_id)]
    pub trust_domain: Option<TrustDomain>,
    /// Where the CA keys are; by default in SoftHSM if it is installed, otherwise on disk
    #[arg(long, value_enum, value_name = "PLACE")]
    pub keys: Option<DevKeys>,
    /// Path of libsofthsm2.so, if it is not in a system folder
    #[arg(long = "softhsmModule", value_name = "FILE")]
    pub softhsm_module: Option<PathBuf>,
    /// Time until a server or agent that has ended starts again; with 0s it waits for SIGUSR1
    #[arg(long = "restartAfter", value_name = "DURATION", default_value = "1m", value_parser = chancery_cli::duration)]
    pub restart_after: Duration,
    /// Level of the log files of servers and agents
    #[arg(long = "logLevel", value_name = "LEVEL", default_value = "info",
          value_parser = ["error", "warn", "info", "debug", "trace"])]
    pub log_level: String,
    /// Output format; json prints one line when everything is ready
    #[arg(long, value_enum, ignore_case = true, default_value_t = Format::Pretty)]
    pub output: Format,
}

impl Dev {
    /// Most departments. They are named `a` to `h`.
    pub const DEPARTMENTS_MAX: u8 = 8;
}

/// Where `dev` keeps the CA keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(
    missing_docs,
    reason = "with doc comments on the variants, clap prints the long help"
)]
pub enum DevKeys {
    Softhsm,
    Disk,
}
