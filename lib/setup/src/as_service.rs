//! Runs a command with the user, variables, credentials and sandbox of the service.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::Context as _;
use chancery_base::NewFile;

use crate::Machine;
use crate::service::systemctl;

/// What a copy of the service must not do. Its `RuntimeDirectory=` would be deleted when the copy ends.
const RESET: &str = "Type=oneshot\nRestart=no\nRemainAfterExit=no\nWatchdogSec=0\nTimeoutStartSec=10min\nRuntimeDirectory=\n\
    SuccessExitStatus=\nRestartForceExitStatus=\nExecCondition=\nExecStartPre=\nExecStart=\nExecStartPost=\nExecStop=\nExecStopPost=\n";

impl Machine<'_> {
    /// The name of the temporary unit of [`Self::run_as_service`].
    pub fn check_unit(&self) -> String {
        format!("{}-check.service", self.name())
    }

    /// Runs this program in a temporary copy of the service and its drop-ins. Needs [`Self::has_systemd`].
    ///
    /// `credentials` are the names and contents of further credentials. They appear in `/run/credentials/UNIT`.
    ///
    /// # Errors
    /// The unit cannot be created.
    pub fn run_as_service(
        &self,
        arguments: &str,
        credentials: &[(&str, &[u8])],
    ) -> anyhow::Result<Output> {
        let unit = self.check_unit();
        let stdout = NewFile::beside(Path::new("/run/chancery-check.stdout"), 0o600)?;
        let stderr = NewFile::beside(Path::new("/run/chancery-check.stderr"), 0o600)?;
        systemctl(&["daemon-reload"])?;
        let mut text = format!(
            "{}\n\n{RESET}ExecStart=\"{}\" {arguments}\nStandardOutput=file:{}\nStandardError=file:{}\n",
            service_sections(&systemctl(&["cat", self.name()])?),
            std::env::current_exe()?.display(),
            stdout.path().display(),
            stderr.path().display()
        );
        // Not in /dev/shm, which systemd hides while it loads credentials.
        let mut files = Vec::new();
        for (name, contents) in credentials {
            let new = NewFile::beside(&Path::new("/run").join(name), 0o600)?;
            new.file().write_all(contents)?;
            text += &format!("LoadCredential={name}:{}\n", new.path().display());
            files.push(new);
        }
        let path = Path::new("/run/systemd/system").join(&unit);
        chancery_base::replace_file(&path, text.as_bytes())
            .with_context(|| format!("cannot write {}", path.display()))?;
        let started = systemctl(&["daemon-reload"])
            .and_then(|_| Ok(Command::new("systemctl").args(["start", &unit]).output()?));
        // This fails if the unit succeeded, because it is not loaded any more.
        let _ = systemctl(&["reset-failed", &unit]);
        fs::remove_file(&path)?;
        let started = started?;
        let printed = fs::read(stderr.path())?;
        Ok(Output {
            status: started.status,
            stdout: fs::read(stdout.path())?,
            stderr: if printed.is_empty() {
                started.stderr
            } else {
                printed
            },
        })
    }
}

fn service_sections(unit: &str) -> String {
    let mut section = "";
    let lines = unit.lines().map(str::trim).filter(|&line| {
        if line.starts_with('[') {
            section = line;
        }
        section == "[Service]"
    });
    Vec::from_iter(lines).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_sections_with_a_drop_in_keeps_both_and_no_condition() {
        let unit = "[Unit]\nConditionPathExists=/a\n[Service]\nUser=a\n[Install]\nWantedBy=b\n[Service]\nPrivateDevices=no\n";
        assert_eq!(
            service_sections(unit),
            "[Service]\nUser=a\n[Service]\nPrivateDevices=no"
        );
    }
}
