//! `migrate config`: converts SPIRE's `agent.conf`.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use chancery_base::printable;
use chancery_cli::is_stdout;
use chancery_config::read_text;
use chancery_config::spire::{Severity, Source, expand, write_converted};
use clap::Args;

use crate::cli::print;
use crate::config::{Config, ConfigError, Overrides, spire};

#[derive(Args)]
#[command(after_help = "Examples:\n  \
    chancery-agent migrate config /opt/spire/conf/agent/agent.conf\n  \
    chancery-agent migrate config agent.conf -expandEnv -out /etc/chancery/agent.toml")]
pub(in crate::cli) struct MigrateConfig {
    /// SPIRE's agent.conf, in HCL or JSON; - reads standard input
    file: PathBuf,
    /// Writes a new file instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Replaces $NAME and ${NAME} in the file by environment variables
    #[arg(long = "expandEnv")]
    expand_env: bool,
}

impl MigrateConfig {
    /// Remarks go to standard error, as `FILE:LINE: key: text`; they do not make the command fail.
    pub(super) fn run(self) -> anyhow::Result<()> {
        let origin = self.file.display().to_string();
        let path = if origin == "-" {
            Path::new("/dev/stdin")
        } else {
            &self.file
        };
        let mut text = read_text(path).map_err(|why| ConfigError::Unreadable {
            path: self.file.clone(),
            why,
        })?;
        let mut lines = Vec::new();
        if self.expand_env {
            let expanded = expand(&text, |name| std::env::var(name).ok());
            lines.extend(expanded.unset.iter().map(|name| {
                format!(
                    "{origin}: the variable {name} is not set; it is replaced by an empty string"
                )
            }));
            text = expanded.text;
        }
        let converted = spire::convert(&Source {
            read_file: read_text,
            ..Source::new(&text, &origin)
        })?;
        lines.extend(
            converted
                .remarks
                .iter()
                .map(|remark| remark.in_file(&origin)),
        );
        let problems = match Config::parse(&self.file, &converted.toml, &Overrides::default()) {
            Ok(_) => Vec::new(),
            Err(ConfigError::Problems { problems, .. }) => problems,
            Err(error) => return Err(error.into()),
        };
        lines.extend(
            problems
                .iter()
                .map(|problem| format!("the converted file still has a problem: {problem}")),
        );
        let lost = converted
            .remarks
            .iter()
            .filter(|remark| remark.severity == Severity::Error);
        let lost = Vec::from_iter(lost.map(|remark| remark.path.as_str()));
        if !lost.is_empty() {
            lines.push(format!(
                "before you use the converted file, deal with the remarks on: {}",
                lost.join(", ")
            ));
        }
        match self.out.as_ref().filter(|out| !is_stdout(out)) {
            Some(out) => {
                let shown = out.display();
                write_converted(out, &converted.toml)
                    .with_context(|| format!("cannot write {shown}"))?;
                lines.push(format!(
                    "wrote {shown}; check it with: chancery-agent validate -config {shown}"
                ));
            }
            None => print(&converted.toml)?,
        }
        for line in lines {
            writeln!(io::stderr(), "{}", printable(&line))?;
        }
        Ok(())
    }
}
