//! The signals that `chancery dev` handles.

use std::io;

use futures::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(crate) struct Signals {
    pub(crate) stop: StopSignals,
    /// SIGUSR1: start all stopped processes now.
    pub(crate) restart: Signal,
    /// SIGCHLD.
    pub(crate) child: Signal,
}

/// SIGINT, SIGTERM and SIGHUP.
pub(crate) struct StopSignals(Vec<Signal>);

impl Signals {
    pub(crate) fn register() -> io::Result<Self> {
        let mut stop = vec![
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        ];
        if !is_hangup_ignored() {
            stop.push(signal(SignalKind::hangup())?);
        }
        Ok(Self {
            stop: StopSignals(stop),
            restart: signal(SignalKind::user_defined1())?,
            child: signal(SignalKind::child())?,
        })
    }
}

impl StopSignals {
    /// Returns when one of them has arrived. Cancel-safe.
    pub(crate) async fn received(&mut self) {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    }
}

/// True under `nohup`. SIGHUP is the lowest bit of the mask `SigIgn` (proc_pid_status(5)).
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 != 0)
}
