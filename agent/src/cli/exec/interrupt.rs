//! Ends this process by SIGINT after Ctrl-C.
//!
//! A shell stops its script only if the signal has ended the command. After any exit code, even 130, it
//! assumes that the command has handled the signal, and continues.

// tokio cannot restore the default action of a signal.
#![allow(unsafe_code)]

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use nix::libc;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use super::signals::exit_code;

/// A terminal signals the command too, whose end may be noticed first.
const DELIVERY_WAIT: Duration = Duration::from_millis(500);

/// Notices whether this process receives SIGINT.
pub(super) struct Interrupt(tokio::signal::unix::Signal);

impl Interrupt {
    pub(super) fn listen() -> io::Result<Self> {
        signal(SignalKind::interrupt()).map(Self)
    }

    /// Ends the process if it has received SIGINT, and `code` stands for that signal. No destructor runs.
    pub(super) async fn end_if_cause_of(mut self, code: ExitCode) {
        if code == exit_code(Signal::INT.as_raw())
            && tokio::time::timeout(DELIVERY_WAIT, self.0.recv())
                .await
                .is_ok()
        {
            // SAFETY: neither call takes a pointer, and the default action runs no code in this process.
            unsafe {
                libc::signal(libc::SIGINT, libc::SIG_DFL);
                libc::raise(libc::SIGINT);
            }
        }
    }
}
