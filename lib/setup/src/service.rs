//! Starts the service where systemd runs, and waits until it serves.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use chancery_base::environment::Stopwatch;

use crate::{Machine, Program};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl Machine<'_> {
    /// Enables and starts the service and these timers, or prints how to start the program.
    ///
    /// # Errors
    /// It does not serve at `socket` in time.
    pub fn start(&mut self, socket: &Path, timers: &[&str]) -> anyhow::Result<()> {
        self.start_until(socket, timers, || false)
    }

    /// The same, but the wait also ends when `needs_operator` returns true.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_until(
        &mut self,
        socket: &Path,
        timers: &[&str],
        needs_operator: impl Fn() -> bool,
    ) -> anyhow::Result<()> {
        let name = self.name();
        let units = [&[name], timers].concat();
        if self.is_dry_run() {
            return Ok(self.say("All checks passed. Nothing was changed.")?);
        }
        if !self.is_packaged() {
            return Ok(self.say(&format!(
                "Start it with:\n  {name} run -config {}",
                self.config_file().display()
            ))?);
        }
        if !self.has_systemd() {
            return Ok(self.say(&format!(
                "systemd does not run. When it does:\n  systemctl enable --now {}",
                units.join(" ")
            ))?);
        }
        systemctl(&["daemon-reload"])?;
        systemctl(&[&["enable"], &units[..]].concat())?;
        // The operator may have corrected a PIN or a drop-in, which only a new process reads.
        if self.has_written || self.check_health(socket, &[]).is_err() && !needs_operator() {
            systemctl(&["stop", name])?;
            // Lifts systemd's limit of starts. It fails if the unit is not loaded.
            let _ = systemctl(&["reset-failed", name]);
        }
        systemctl(&[&["start", "--no-block"], &units[..]].concat())?;
        self.say(&format!("Started {}", units.join(" and ")))?;
        // Before the wait, because the agent keeps trying after this command has given up.
        self.start_skipped_svid_units()?;
        let waited = Stopwatch::start();
        while !self.wait.is_zero()
            && let Err(error) = self.check_health(socket, &[])
            && !needs_operator()
        {
            let has_ended = matches!(
                systemctl(&["show", "--value", "--property=SubState", name])?.trim(),
                "failed" | "auto-restart"
            );
            if has_ended || waited.elapsed() > self.wait {
                let log = output(Command::new("journalctl").args([
                    "--no-pager",
                    "--output=cat",
                    "--lines=8",
                    "--unit",
                    name,
                ]));
                self.say(&log.unwrap_or_default())?;
                self.say(&self.conditions(socket))?;
                let error = error.to_string();
                let error = error.lines().last().unwrap_or_default();
                bail!(
                    "{name} does not serve ({error}); see `journalctl -u {name}`, correct the cause, and repeat this command"
                );
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
        Ok(())
    }

    /// What the service reports about itself.
    fn conditions(&self, socket: &Path) -> String {
        let verb = match self.program {
            Program::Server => "status",
            Program::Agent => "healthcheck",
        };
        if !socket.exists() {
            return String::new();
        }
        std::env::current_exe()
            .and_then(|program| {
                Command::new(program)
                    .args([verb, "-socketPath"])
                    .arg(socket)
                    .output()
            })
            .map(|status| {
                String::from_utf8_lossy(&[status.stdout, status.stderr].concat()).into_owned()
            })
            .unwrap_or_default()
    }

    /// Runs this program's `healthcheck` with these further flags.
    ///
    /// # Errors
    /// Its message.
    pub fn check_health(&self, socket: &Path, flags: &[&str]) -> anyhow::Result<()> {
        output(
            Command::new(std::env::current_exe()?)
                .args(["healthcheck", "-socketPath"])
                .arg(socket)
                .args(flags),
        )
        .map(drop)
    }
}

pub(crate) fn systemctl(arguments: &[&str]) -> anyhow::Result<String> {
    output(Command::new("systemctl").args(arguments))
        .with_context(|| format!("systemctl {}", arguments.join(" ")))
}

pub(crate) fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
            .trim()
            .trim_start_matches("Error: ")
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
