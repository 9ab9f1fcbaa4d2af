//! `validate`: checks the configuration and the host.

use std::ffi::CString;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use chancery_setup::agent_unit_warnings;
use clap::Args;
use nix::unistd::{Uid, User, initgroups, setgid, setgroups, setuid};

use super::config_flags::ConfigFlags;
use super::print;
use crate::checks::{self, Occasion};
use crate::config::ConfigError;
use crate::log::{self, LogFormat};

#[derive(Args)]
#[command(after_help = "Example:\n  chancery-agent validate -config /etc/chancery/agent.toml")]
pub(super) struct Validate {
    #[command(flatten)]
    flags: ConfigFlags,
    /// Checks only the configuration, and opens no file that it names; for a file that is meant for another host
    #[arg(long = "configOnly")]
    config_only: bool,
}

impl Validate {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let text = match self.flags.read() {
            Ok(text) if self.flags.is_agent_conf(&text) => return self.agent_conf(Ok(text)),
            Err(error) if super::is_spire_agent() => return self.agent_conf(Err(error)),
            text => text?,
        };
        let (path, config) = (&self.flags.config, self.flags.load(&text)?.config);
        if self.config_only {
            print("The agent's configuration is valid.\n")?;
            return Ok(ExitCode::SUCCESS);
        }
        log::start(LogFormat::Text, None, "warn")?;
        for warning in agent_unit_warnings(path) {
            writeln!(io::stderr(), "warning: {warning}")?;
        }
        become_agent_user(&config.data_dir).context("data_dir")?;
        checks::check(path, &config, Occasion::Validate)?;
        print(&format!("{} is fit for use\n", path.display()))?;
        Ok(ExitCode::SUCCESS)
    }

    /// As SPIRE's command, this checks only the file, which may be for another host.
    fn agent_conf(&self, text: Result<String, ConfigError>) -> anyhow::Result<ExitCode> {
        match text.and_then(|text| self.flags.load(&text)) {
            Ok(loaded) => {
                for warning in loaded.warnings {
                    writeln!(io::stderr(), "warning: {warning}")?;
                }
                print("SPIRE agent configuration file is valid.\n")?;
                Ok(ExitCode::SUCCESS)
            }
            Err(error) => {
                writeln!(
                    io::stderr(),
                    "SPIRE agent configuration file is invalid: {error}"
                )?;
                Ok(ExitCode::FAILURE)
            }
        }
    }
}

/// Root checks files with the rights of the agent's user, who owns `data_dir` or the folder in which
/// it will be created.
fn become_agent_user(data_dir: &Path) -> anyhow::Result<()> {
    let mut folders = data_dir.ancestors();
    let folder = folders.find_map(|folder| std::fs::metadata(folder).ok());
    let Some(folder) = folder.filter(|found| Uid::effective().is_root() && found.uid() != 0) else {
        return Ok(());
    };
    let user = User::from_uid(folder.uid().into())?;
    match user.map(|user| (CString::new(user.name), user.gid)) {
        Some((Ok(name), group)) => {
            initgroups(&name, group)?;
            setgid(group)?;
        }
        _ => {
            setgroups(&[])?;
            setgid(folder.gid().into())?;
        }
    }
    Ok(setuid(folder.uid().into())?)
}
