//! Runs the command as a child process.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use chancery_base::backoff::Backoff;
use rustix::process::{Pid, Signal, getpgrp, kill_process};
use tokio::time::Instant;

use super::descendants::{self, Descendant, STOP_TIMEOUT};
use super::signals::{self, OnRenewal};
use super::{Variables, hangup, log};

/// Range of the pause between checks whether the command handles a signal yet, or has stopped.
const CHECK_PAUSE: Duration = Duration::from_millis(20);
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(1);
/// If a process ends this soon after the signal for a renewal, the signal is the likely cause.
pub(super) const SIGNAL_EFFECT_TIME: Duration = Duration::from_secs(10);

/// Why the command ended.
pub(super) enum Exit {
    /// By itself, or by a signal from another process.
    Own(ExitCode),
    /// After this process was asked to stop.
    Stopped(ExitCode),
    /// For a restart with renewed files.
    Restart,
}

/// What the command should do.
enum State {
    Run,
    /// Stop and start again.
    Restart,
    /// Stop, because this process received a signal.
    End,
}

/// The running command. It is killed if this value is dropped first.
pub(super) struct Child {
    process: tokio::process::Child,
    state: State,
    /// The processes that must end with the command, once it is asked to stop.
    descendants: Vec<Descendant>,
    stopping_since: Option<Instant>,
    /// The notification of a renewal, until the command can receive it.
    pending: Option<OnRenewal>,
    /// The reason why a renewal may have no effect is logged once.
    must_warn: bool,
    /// The last renewal signal, and when it was sent.
    signalled: Option<(Signal, Instant)>,
}

impl Child {
    /// `is_only_receiver`: no other process is notified, so a renewal that it misses deserves a warning.
    pub(super) fn start(
        command: &[OsString],
        variables: &Variables,
        is_only_receiver: bool,
    ) -> io::Result<Self> {
        let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = tokio::process::Command::new(program);
        variables.set_for(command.args(arguments));
        Ok(Self {
            process: command.kill_on_drop(true).spawn()?,
            state: State::Run,
            descendants: Vec::new(),
            stopping_since: None,
            pending: None,
            must_warn: is_only_receiver,
            signalled: None,
        })
    }

    /// Waits until the command ends, and sends a pending signal once it has a handler. Cancel safe.
    pub(super) async fn exited(&mut self) -> io::Result<Exit> {
        let mut backoff = Backoff::new(CHECK_PAUSE, CHECK_PAUSE_MAX);
        while self.pending.is_some() && matches!(self.state, State::Run) {
            let ended = tokio::time::timeout(backoff.next(1.0), self.process.wait()).await;
            if ended.is_ok() {
                break;
            }
            self.send_pending();
        }
        let code = exit_code(self.wait_for_all().await?);
        let is_ended_by = |signal: Signal| code == signals::exit_code(signal.as_raw());
        let is_stopped = [Signal::INT, Signal::TERM, Signal::KILL]
            .into_iter()
            .any(is_ended_by);
        let is_cause = |signal, at: Instant| {
            is_ended_by(signal) || !is_stopped && at.elapsed() < SIGNAL_EFFECT_TIME
        };
        match (&self.state, self.signalled) {
            (State::Restart, _) => return Ok(Exit::Restart),
            (State::End, _) => return Ok(Exit::Stopped(code)),
            (_, Some((signal, at))) if is_cause(signal, at) => log_end_after_signal("the command"),
            _ => {}
        }
        Ok(Exit::Own(code))
    }

    /// Waits for the command and stops `descendants`. Only a restart limits the command's own time.
    async fn wait_for_all(&mut self) -> io::Result<ExitStatus> {
        if !matches!(self.state, State::Restart) {
            self.process.wait().await?;
        }
        let since = *self.stopping_since.get_or_insert_with(Instant::now);
        loop {
            let waited = since.elapsed();
            if waited >= STOP_TIMEOUT {
                self.send(Signal::KILL);
            }
            self.descendants.retain_mut(|process| process.stop(waited));
            match self.process.try_wait()? {
                Some(status) if self.descendants.is_empty() => return Ok(status),
                _ => tokio::time::sleep(CHECK_PAUSE).await,
            }
        }
    }

    /// Forwards a signal that this process received.
    pub(super) fn forward(&mut self, signal: Signal) {
        if matches!(signal, Signal::INT | Signal::QUIT | Signal::TERM) {
            self.state = State::End;
        }
        if !(matches!(signal, Signal::INT | Signal::QUIT) && is_in_foreground()) {
            self.send(signal);
        }
    }

    /// Notifies the command that its files were renewed.
    pub(super) fn notify_renewal(&mut self, how: OnRenewal) {
        match how {
            OnRenewal::Nothing => {}
            OnRenewal::Restart if matches!(self.state, State::Run) => {
                self.state = State::Restart;
                self.send(Signal::TERM);
            }
            // It is stopping. If it starts again, it reads the new files.
            OnRenewal::Restart => {}
            OnRenewal::Default | OnRenewal::Send(_) => {
                self.pending = Some(how);
                self.send_pending();
            }
        }
    }

    fn send_pending(&mut self) {
        let (Some(how), Some(command)) = (self.pending.take(), self.pid()) else {
            return;
        };
        let (signal, receivers) = match how {
            OnRenewal::Send(signal) => (signal, vec![command]),
            _ => (Signal::HUP, hangup::receivers(command)),
        };
        // Most signals would end a process without a handler.
        let is_handled = receivers
            .iter()
            .try_fold(true, |all, pid| handles(*pid, signal).map(|one| all && one));
        let why = match is_handled {
            Ok(true) if receivers.is_empty() => {
                "is not sent because it could end the command".into()
            }
            Ok(true) => return self.send_renewal(signal, &receivers),
            Ok(false) => "is not sent until the command handles it".into(),
            Err(error) => format!("is not sent because of {error}"),
        };
        // The program may still be starting, and have read the earlier files.
        self.pending = Some(how);
        self.warn(signal, &why);
    }

    fn send_renewal(&mut self, signal: Signal, receivers: &[Pid]) {
        self.signalled = Some((signal, Instant::now()));
        if matches!(signal, Signal::TERM) {
            descendants::add(self.pid(), &mut self.descendants);
        }
        for pid in receivers {
            if let Err(error) = kill_process(*pid, signal) {
                self.warn(signal, &format!("is not sent to process {pid}: {error}"));
            }
        }
    }

    fn warn(&mut self, signal: Signal, why: &str) {
        if std::mem::take(&mut self.must_warn) {
            let name = signals::name(signal);
            log(&format!(
                "the files were renewed; {name} {why}. The command may keep its old SVID until that expires: \
                 use -signal HUP if it reloads on that signal, -signal none if it rereads the files by itself, \
                 or else -restart or -reload"
            ));
        }
    }

    /// `None` after the command ended: its number may belong to another process.
    fn pid(&self) -> Option<Pid> {
        Pid::from_raw(i32::try_from(self.process.id()?).ok()?)
    }

    fn send(&mut self, signal: Signal) {
        if matches!(signal, Signal::TERM | Signal::KILL) {
            descendants::add(self.pid(), &mut self.descendants);
        }
        if let Some(pid) = self.pid() {
            // If the command has just ended, `exited` returns next.
            let _ = kill_process(pid, signal);
        }
    }
}

pub(super) fn log_end_after_signal(process: &str) {
    log(&format!(
        "{process} ended after the signal for a renewal; if it cannot reload on that signal, use -restart or -reload"
    ));
}

/// Whether a process has a handler for a signal.
///
/// # Errors
/// It is unknown, for example because `/proc` is not mounted.
pub(super) fn handles(pid: Pid, signal: Signal) -> io::Result<bool> {
    let path = format!("/proc/{}/status", pid.as_raw_nonzero());
    let status = std::fs::read(&path);
    let status = status.map_err(|e| io::Error::new(e.kind(), format!("{path}: {e}")))?;
    // The kernel may truncate the program's name inside a character.
    Ok(catches(&String::from_utf8_lossy(&status), signal))
}

/// Whether a `/proc/PID/status` file lists a handler for a signal.
fn catches(status: &str, signal: Signal) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
}

/// A terminal sends Ctrl-C to all foreground processes, the command included.
fn is_in_foreground() -> bool {
    std::fs::File::open("/dev/tty")
        .is_ok_and(|terminal| rustix::termios::tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// The exit code that shells use.
pub(super) fn exit_code(status: ExitStatus) -> ExitCode {
    match (status.code(), status.signal()) {
        (Some(code), _) => ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX)),
        (None, signal) => signals::exit_code(signal.unwrap_or(0)),
    }
}

/// Logs why the command did not start. Returns the exit code that shells use.
pub(super) fn not_started(command: &[OsString], error: &io::Error) -> ExitCode {
    let program = command.first().map(|program| program.to_string_lossy());
    log(&format!("{}: {error}", program.unwrap_or_default()));
    ExitCode::from(match error.kind() {
        io::ErrorKind::NotFound => 127,
        _ => 126,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catches_is_true_only_for_handled_signals() {
        // HUP is 1 and USR1 is 10.
        let status = "SigIgn:\tffffffffffffffff\nSigCgt:\t0000000000000201\n";
        assert!(catches(status, Signal::HUP));
        assert!(catches(status, Signal::USR1));
        assert!(!catches(status, Signal::TERM));
        assert!(!catches("SigCgt:\tnone\n", Signal::HUP));
    }
}
