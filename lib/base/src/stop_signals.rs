//! The signals that stop a program which runs in a terminal and must clean up.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGINT, SIGTERM and, except under `nohup`, SIGHUP.
#[derive(Debug)]
pub struct StopSignals(Vec<Signal>);

impl StopSignals {
    /// From now on, these signals no longer end the process.
    ///
    /// # Errors
    /// A handler cannot be installed.
    pub fn register() -> io::Result<Self> {
        let mut signals = vec![
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        ];
        if !is_hangup_ignored() {
            signals.push(signal(SignalKind::hangup())?);
        }
        Ok(Self(signals))
    }

    /// Returns when one of them has arrived. Cancel-safe.
    pub async fn received(&mut self) {
        poll_fn(
            |context| match self.0.iter_mut().any(|s| s.poll_recv(context).is_ready()) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            },
        )
        .await;
    }
}

/// True under `nohup`. SIGHUP is the lowest bit of the mask `SigIgn` (proc_pid_status(5)).
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 != 0)
}
