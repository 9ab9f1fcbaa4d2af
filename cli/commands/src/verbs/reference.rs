//! `reference`: prints a generated list of the manual.

use chancery_cli::Flags;
use clap::{Args, ValueEnum};

use crate::grammar;

/// `reference`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  chancery reference keys")]
pub struct Reference {
    /// The list
    #[arg(value_enum)]
    pub list: ReferenceList,
}

/// A generated list of the manual.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum ReferenceList {
    /// Commands and their flags
    Commands,
    /// Configuration keys
    Keys,
    /// Conditions of servers and agents
    Conditions,
    /// Metrics
    Metrics,
    /// Audit events
    Events,
    /// gRPC methods
    Grpc,
}

/// All commands and their flags, in Markdown.
#[must_use]
pub fn command_reference() -> String {
    chancery_cli::reference(grammar::command(), Flags::OneDash)
}
