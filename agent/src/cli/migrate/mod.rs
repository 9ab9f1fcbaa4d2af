//! `migrate`: converts the configuration of another program.

mod config;
pub(crate) mod helper;

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow};
use chancery_base::printable;
use clap::Subcommand;

use super::api::Output;
use super::print;

#[derive(Subcommand)]
pub(super) enum Migrate {
    /// Converts SPIRE's agent.conf, and names what it cannot convert
    Config(config::MigrateConfig),
    /// Prints the `exec` command that does the same as spiffe-helper with this file
    #[command(after_help = "Examples:\n  \
        chancery-agent migrate helper helper.conf > helper.sh\n  \
        chancery-agent migrate helper helper.conf -output json")]
    Helper {
        /// Configuration file of spiffe-helper
        file: PathBuf,
        /// pretty: a shell script; json: a list of arguments, such as a container's "command"
        #[arg(short, long, value_enum, default_value_t = Output::Pretty)]
        output: Output,
    },
}

impl Migrate {
    pub(super) fn run(self) -> anyhow::Result<()> {
        let (file, output) = match self {
            Self::Config(config) => return config.run(),
            Self::Helper { file, output } => (file, output),
        };
        let text = chancery_config::read_text(&file);
        let converted = text.and_then(|text| helper::convert(&text));
        let converted = converted.map_err(|why| anyhow!(why));
        let converted = converted.with_context(|| file.display().to_string())?;
        for remark in &converted.remarks {
            writeln!(std::io::stderr(), "Note: {}", printable(remark))?;
        }
        print(&match output {
            Output::Pretty => converted.script(),
            Output::Json => format!("{}\n", serde_json::Value::from(converted.lines.concat())),
        })
    }
}
