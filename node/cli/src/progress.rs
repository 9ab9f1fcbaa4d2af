//! Progress on standard error: a bar in a terminal, otherwise a line from time to time.

use std::fmt::Write as _;

use crate::error::CliError;
use crate::session::Session;

/// Items between two lines, without a terminal.
const LINE_EVERY: u64 = 5_000;
const BAR_WIDTH: u64 = 30;

/// The progress of one kind of items.
pub(crate) struct Progress {
    what: &'static str,
    total: u64,
    done: u64,
    reported: u64,
    terminal: bool,
}

impl Progress {
    /// `total` is the expected count; more items may follow.
    pub(crate) fn start(what: &'static str, total: u64, session: &Session<'_, '_>) -> Self {
        Self {
            what,
            total,
            done: 0,
            reported: 0,
            terminal: session.stderr_is_terminal(),
        }
    }

    /// `count` more are done.
    pub(crate) fn add(
        &mut self,
        count: usize,
        session: &mut Session<'_, '_>,
    ) -> Result<(), CliError> {
        self.done += count as u64;
        if self.terminal {
            return session.err(&format!("\r{}", self.bar()));
        }
        if self.done / LINE_EVERY > self.reported / LINE_EVERY {
            self.reported = self.done;
            return session.err(&self.line());
        }
        Ok(())
    }

    /// All items are done.
    pub(crate) fn finish(mut self, session: &mut Session<'_, '_>) -> Result<(), CliError> {
        self.total = self.total.max(self.done);
        if self.terminal {
            session.err(&format!("\r{}\n", self.bar()))
        } else if self.reported < self.done || self.done == 0 {
            session.err(&self.line())
        } else {
            Ok(())
        }
    }

    fn line(&self) -> String {
        format!(
            "{}: {} of {}\n",
            self.what,
            self.done,
            self.total.max(self.done)
        )
    }

    fn bar(&self) -> String {
        let total = self.total.max(self.done).max(1);
        let done = if self.total == 0 { total } else { self.done };
        let filled = usize::try_from(done * BAR_WIDTH / total).unwrap_or(0);
        let width = usize::try_from(BAR_WIDTH).unwrap_or(0);
        let mut bar = String::new();
        let _ = write!(
            bar,
            "{:<26} [{:.<width$}] {} of {}",
            self.what,
            "#".repeat(filled),
            self.done,
            self.total.max(self.done)
        );
        bar
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_more_items_than_the_total_stays_full() {
        let bar = |done, total| {
            Progress {
                what: "entries",
                total,
                done,
                reported: 0,
                terminal: true,
            }
            .bar()
        };
        let head = format!("{:<26} ", "entries");
        assert_eq!(
            bar(50, 100),
            format!("{head}[###############...............] 50 of 100")
        );
        assert_eq!(bar(0, 3), format!("{head}[{}] 0 of 3", ".".repeat(30)));
        assert_eq!(bar(5, 3), format!("{head}[{}] 5 of 5", "#".repeat(30)));
        assert_eq!(bar(0, 0), format!("{head}[{}] 0 of 0", "#".repeat(30)));
    }
}
