//! What a command line uses of its process: three streams, environment variables and the date.
//!
//! Tests replace it, so every verb runs in the test's own process.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write};
use std::os::fd::AsFd as _;
use std::path::Path;

use chancery_base::environment::{Clock as _, SystemClock};
use rustix::termios::tcgetwinsize;

use crate::error::{CliError, without_rpc_prefix};
use crate::progress::Bar;

/// The streams and variables around one command line.
pub struct Host<'a> {
    /// Standard input, for `-data -` and `-file -`.
    pub stdin: &'a mut dyn Read,
    /// Results.
    pub stdout: &'a mut dyn Write,
    /// Whether standard output is a terminal.
    pub stdout_is_terminal: bool,
    /// Whether standard output is a regular file.
    pub stdout_is_file: bool,
    /// Errors, warnings and progress.
    pub stderr: &'a mut dyn Write,
    /// Whether standard error is a terminal.
    pub stderr_is_terminal: bool,
    /// Width of the [`Bar`] that the terminal shows; 0 if it shows none.
    pub bar_width: usize,
    /// The value of an environment variable, if it is set and valid UTF-8.
    pub variable: &'a dyn Fn(&str) -> Option<String>,
    /// The current time in Unix seconds.
    pub now_unix_s: i64,
    /// The commit that the program was built from, if it is known.
    pub commit: Option<&'static str>,
    /// Whether the program was called as `spire-server`, by a link. Where the two differ, it then
    /// behaves like SPIRE's command.
    pub is_spire_server: bool,
    /// Whether [`Host::err`] prints the errors of servers without Go's prefix. Commands that SPIRE
    /// has keep the prefix.
    pub has_plain_errors: bool,
}

impl Host<'_> {
    /// Writes to standard output.
    ///
    /// # Errors
    /// [`CliError::Output`].
    pub fn out(&mut self, text: &str) -> Result<(), CliError> {
        let written = self.stdout.write_all(text.as_bytes());
        written
            .and_then(|()| self.stdout.flush())
            .map_err(CliError::Output)
    }

    /// Writes to standard error.
    ///
    /// # Errors
    /// [`CliError::Output`].
    pub fn err(&mut self, text: &str) -> Result<(), CliError> {
        self.bar().erase();
        let written = match self.has_plain_errors {
            true => self.stderr.write_all(without_rpc_prefix(text).as_bytes()),
            false => self.stderr.write_all(text.as_bytes()),
        };
        written.map_err(CliError::Output)
    }

    /// Prints the report on a written `file`: to standard error if the file went to standard output.
    ///
    /// # Errors
    /// [`CliError::Output`].
    pub fn report_on(&mut self, file: Option<&Path>, text: &str) -> Result<(), CliError> {
        match file.is_some_and(chancery_cli::is_stdout) {
            true => self.err(text),
            false => self.out(text),
        }
    }

    /// The progress bar.
    pub fn bar(&mut self) -> Bar<'_> {
        self.stdin_and_bar().1
    }

    /// Standard input, and the progress bar for the time in which it is read.
    pub fn stdin_and_bar(&mut self) -> (&mut dyn Read, Bar<'_>) {
        let bar = Bar::new(self.stderr, self.stderr_is_terminal, &mut self.bar_width);
        (self.stdin, bar)
    }

    /// Calls `body` with the process's own streams and environment.
    pub fn with_process<T>(
        commit: Option<&'static str>,
        body: impl FnOnce(&mut Host<'_>) -> T,
    ) -> T {
        let stdout = io::stdout().as_fd().try_clone_to_owned();
        let stdout = stdout.and_then(|descriptor| File::from(descriptor).metadata());
        // The streams are not locked, because a server that runs in `body` logs to them.
        let mut host = Host {
            stdin: &mut io::stdin(),
            stdout: &mut io::stdout(),
            stdout_is_terminal: io::stdout().is_terminal(),
            stdout_is_file: stdout.is_ok_and(|metadata| metadata.is_file()),
            stderr: &mut io::stderr(),
            stderr_is_terminal: io::stderr().is_terminal(),
            bar_width: 0,
            has_plain_errors: false,
            variable: &variable,
            now_unix_s: SystemClock.now_unix_ms().div_euclid(1_000),
            commit,
            is_spire_server: false,
        };
        body(&mut host)
    }
}

/// Shells do not export `COLUMNS`, so its default is the width that the terminal reports.
fn variable(name: &str) -> Option<String> {
    match std::env::var(name) {
        Err(_) if name == "COLUMNS" => Some(tcgetwinsize(io::stdout()).ok()?.ws_col.to_string()),
        value => value.ok(),
    }
}
