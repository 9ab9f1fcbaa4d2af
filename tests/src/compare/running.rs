//! Programs that a measurement starts.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::usage;
use crate::cluster::text;

/// A program that is killed when this is dropped.
pub(super) struct Running {
    child: Child,
    command: Box<Command>,
    log: PathBuf,
}

impl Running {
    /// Starts `command` with its output in the file `log`.
    pub(super) fn start(mut command: Command, log: &Path) -> anyhow::Result<Self> {
        let file = File::create(log)?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?);
        let child = command.stderr(file).spawn();
        Ok(Self {
            child: child.with_context(|| format!("{command:?}"))?,
            command: Box::new(command),
            log: log.to_owned(),
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Everything that it has printed.
    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The end of its log, for an error.
    pub(super) fn last_lines(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        let last = &lines[lines.len().saturating_sub(10)..];
        format!("{}:\n{}", self.log.display(), last.join("\n"))
    }

    /// Waits until it has ended by itself.
    pub(super) fn wait(&mut self) {
        let _ = self.child.wait();
    }

    pub(super) fn has_ended(&mut self) -> anyhow::Result<bool> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Starts it again after it has ended or was killed.
    pub(super) fn restart(&mut self) -> anyhow::Result<()> {
        self.wait();
        self.child = self.command.spawn()?;
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        self.wait();
    }
}

/// Processor time of these programs since their start. Fails if one has ended.
pub(super) fn processor_time(programs: &mut [Running]) -> anyhow::Result<Duration> {
    let time = |program: &mut Running| {
        ensure!(
            !program.has_ended()?,
            "ended early: {}",
            program.last_lines()
        );
        usage::processor_time(program.pid())
    };
    programs.iter_mut().map(time).sum()
}

/// A command that connects directly, because all its servers are on loopback.
pub(super) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for name in ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"] {
        command.env_remove(name).env_remove(name.to_lowercase());
    }
    command
}

/// Runs a command that must succeed. Returns its standard output.
pub(super) async fn output(mut command: Command) -> anyhow::Result<String> {
    let shown = format!("{command:?}");
    command.stdin(Stdio::null());
    let mut command = tokio::process::Command::from(command);
    let output = command.kill_on_drop(true).output().await;
    let output = output.with_context(|| shown.clone())?;
    ensure!(output.status.success(), "{shown}: {}", text(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// The first line that `program --version` prints.
pub(super) fn version(program: &Path) -> anyhow::Result<String> {
    let output = Command::new(program).arg("--version").output();
    let output = text(&output.with_context(|| program.display().to_string())?);
    Ok(output.lines().next().unwrap_or_default().to_owned())
}
