//! Makes a program read its files again, by a shell command (`-reload`) or by a signal to a process
//! that is not a child (`-pidFile`).

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use chancery_base::backoff::Backoff;
use chancery_base::service_manager::ServiceManager;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::child::{SIGNAL_EFFECT_TIME, handles, log_end_after_signal};
use super::{RUNNING, Variables, log, show};

/// Time limit for the command.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause after the first failure; it doubles up to the maximum.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// How the program is notified.
pub(super) enum Action {
    /// A shell command, with variables that name the files.
    Run(String, Variables),
    /// A signal to the process whose ID is in a file.
    Send(Signal, PathBuf),
}

/// Notifies a program after each renewal, until this value is dropped.
pub(super) struct Reload {
    renewed: Arc<Notify>,
    _task: JoinSet<()>,
}

impl Reload {
    pub(super) fn new(action: Action, manager: Option<ServiceManager>) -> Self {
        let renewed = Arc::new(Notify::new());
        let mut task = JoinSet::new();
        task.spawn(run_after_renewals(action, Arc::clone(&renewed), manager));
        Self {
            renewed,
            _task: task,
        }
    }

    /// Runs the action. If it is running, it runs once more afterwards.
    pub(super) fn notify_renewal(&self) {
        self.renewed.notify_one();
    }
}

impl Action {
    async fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Run(command, variables) => run(command, variables).await.context("-reload"),
            Self::Send(signal, file) => {
                send(*signal, file).with_context(|| format!("-pidFile {}", file.display()))
            }
        }
    }
}

async fn run_after_renewals(action: Action, renewed: Arc<Notify>, manager: Option<ServiceManager>) {
    loop {
        renewed.notified().await;
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        while let Err(error) = action.run().await {
            let pause = backoff.next(1.0);
            log(&format!("{error:#}; trying again in {pause:?}"));
            show(manager.as_ref(), &format!("Cannot reload: {error:#}"));
            // A renewal ends the pause, because the program's SVID is now close to its expiry.
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = renewed.notified() => {}
            }
        }
        show(manager.as_ref(), RUNNING);
    }
}

async fn run(command: &str, variables: &Variables) -> anyhow::Result<()> {
    let mut shell = Command::new("sh");
    variables.set_for(shell.args(["-c", command]));
    // Standard output belongs to the program.
    shell.stdin(Stdio::null()).stdout(io::stderr());
    let mut running = shell.kill_on_drop(true).spawn().context("cannot run sh")?;
    let ended = tokio::time::timeout(TIMEOUT, running.wait()).await;
    let status = ended.with_context(|| format!("it did not finish within {TIMEOUT:?}"))??;
    ensure!(status.success(), "{status}");
    Ok(())
}

fn send(signal: Signal, pid_file: &Path) -> anyhow::Result<()> {
    let text = chancery_config::read_text(pid_file).map_err(anyhow::Error::msg)?;
    // PostgreSQL's file has more lines. Other than positive numbers would name process groups.
    let pid = text
        .split_whitespace()
        .next()
        .and_then(|pid| pid.parse().ok());
    let pid = pid.filter(|pid| *pid > 0).and_then(Pid::from_raw);
    let pid = pid.context("does not begin with a process ID")?;
    // Most signals would end a process without a handler.
    ensure!(
        handles(pid, signal)?,
        "the process does not handle {}; if it never does, use -reload",
        super::signals::name(signal)
    );
    kill_process(pid, signal)?;
    tokio::spawn(async move {
        tokio::time::sleep(SIGNAL_EFFECT_TIME).await;
        if test_kill_process(pid).is_err() {
            log_end_after_signal("the process of -pidFile");
        }
    });
    Ok(())
}
