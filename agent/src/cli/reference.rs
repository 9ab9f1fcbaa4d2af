//! `reference`: the generated lists of the manual. `scripts/manual` puts them into the pages of
//! `docs/reference`.

use chancery_cli::Flags;
use clap::{CommandFactory as _, ValueEnum};

use super::CommandLine;
use crate::{config, telemetry};

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum List {
    /// Commands and their flags
    Commands,
    /// Configuration keys
    Keys,
    /// Metrics
    Metrics,
}

impl List {
    pub(super) fn markdown(self) -> String {
        match self {
            Self::Commands => chancery_cli::reference(CommandLine::command(), Flags::OneDash),
            Self::Keys => config::reference::keys(),
            Self::Metrics => format!("## Metrics of agents\n\n{}\n", telemetry::names::table()),
        }
    }
}
