//! Looks after the log of a server or an agent: opens it again on a signal, and reports when it
//! cannot be written.

use std::io;
use std::time::Duration;

use chancery_base::environment::{self, SystemClock};
use chancery_base::log_file::LogFile;
use tokio::signal::unix::{SignalKind, signal};

use crate::catalogue::process::{LOG_BLOCKED, LOG_NOT_REOPENED};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Handles SIGHUP and SIGUSR2 from now on, and returns the task, which never ends. SIGUSR1, which
/// reconfigures plugins, no longer ends a process without plugins either.
///
/// # Errors
/// A signal cannot be handled.
pub fn start(log: LogFile) -> io::Result<impl Future<Output = ()>> {
    let mut hangup = signal(SignalKind::hangup())?;
    let mut user = signal(SignalKind::user_defined2())?;
    // The handler stays installed.
    drop(signal(SignalKind::user_defined1())?);
    Ok(async move {
        let reopens = async {
            loop {
                tokio::select! {
                    Some(()) = hangup.recv() => {}
                    Some(()) = user.recv() => {}
                    else => return,
                }
                let log = log.clone();
                // It fails only if the process is stopping.
                let _ = tokio::task::spawn_blocking(move || reopen(&log)).await;
            }
        };
        let checks = async {
            let mut ticks = environment::ticks(&SystemClock, CHECK_INTERVAL);
            loop {
                ticks.tick().await;
                check(&log);
            }
        };
        // Separate loops, because opening a file waits for a disk that hangs.
        tokio::join!(reopens, checks);
    })
}

fn reopen(log: &LogFile) {
    let Some(path) = log.path().map(std::path::Path::display) else {
        tracing::info!("received a signal to open the log again; it stays on standard error");
        return;
    };
    match log.reopen() {
        Ok(()) => {
            LOG_NOT_REOPENED.clear("");
            tracing::info!(%path, "log file opened again");
        }
        Err(error) => {
            LOG_NOT_REOPENED.raise("", format_args!("cannot open {path}: {error}"));
            tracing::error!(%path, %error, "failed to rotate log after signal");
        }
    }
}

fn check(log: &LogFile) {
    LOG_BLOCKED.set("", log.problem());
    if let Some(lines) = log.take_lost() {
        tracing::error!(lines, "lines of the log were lost while it was blocked");
    }
}
