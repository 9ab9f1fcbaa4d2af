//! Signals that this process forwards to its command, and the signal for renewals.

use std::future::poll_fn;
use std::io;
use std::process::ExitCode;
use std::str::FromStr;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// Signals from service managers, shells and operators.
const FORWARDED: [Signal; 6] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
];

/// The signals that a user can choose for renewals.
const NAMES: [(&str, Signal); 7] = [
    ("HUP", Signal::HUP),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("TERM", Signal::TERM),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("WINCH", Signal::WINCH),
];

/// The name of a signal for renewals, such as `SIGHUP`.
pub(super) fn name(signal: Signal) -> String {
    let known = NAMES.iter().find(|(_, known)| *known == signal);
    format!("SIG{}", known.map_or("?", |(name, _)| name))
}

/// Signals to this process.
pub(super) struct Signals(Vec<(Signal, tokio::signal::unix::Signal)>);

impl Signals {
    /// From now on these signals do not end this process.
    pub(super) fn listen() -> io::Result<Self> {
        let listen = |wanted: Signal| {
            let received = signal(SignalKind::from_raw(wanted.as_raw()))?;
            Ok((wanted, received))
        };
        FORWARDED
            .into_iter()
            .map(listen)
            .collect::<io::Result<_>>()
            .map(Self)
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, received) in &mut self.0 {
                if received.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// The exit code that shells use for a program that a signal ended.
pub(super) fn exit_code(signal: i32) -> ExitCode {
    ExitCode::from(u8::try_from(128 + signal).unwrap_or(u8::MAX))
}

/// How the command is notified of a renewal.
#[derive(Clone, Copy)]
pub(super) enum OnRenewal {
    /// Not at all.
    Nothing,
    /// No flag was given: by SIGHUP, but only [programs that are known to reload](super::hangup).
    Default,
    /// By a signal, if the command handles it.
    Send(Signal),
    /// By a restart.
    Restart,
}

impl FromStr for OnRenewal {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let name = name.strip_prefix("SIG").unwrap_or(name);
        match NAMES.iter().find(|(known, _)| *known == name) {
            Some((_, signal)) => Ok(Self::Send(*signal)),
            None if name == "none" => Ok(Self::Nothing),
            None => Err("must be HUP, INT, QUIT, TERM, USR1, USR2, WINCH or none"),
        }
    }
}
