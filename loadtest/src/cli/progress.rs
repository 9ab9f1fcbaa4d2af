//! Shows progress on a terminal.

use std::io::{self, Write as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::measure::Live;
use crate::report::duration;

/// Period over which the current rate is calculated.
const RECENT: Duration = Duration::from_secs(1);

/// A progress line.
pub(super) struct Progress {
    bar: ProgressBar,
}

impl Progress {
    pub(super) fn new() -> Self {
        let bar = ProgressBar::no_length();
        let style = ProgressStyle::with_template("{bar:30} {prefix}{msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        Self { bar }
    }

    /// Shows the name of the current phase, unless it is empty.
    pub(super) fn name(&self, phase: &str) {
        let separator = if phase.is_empty() { "" } else { ": " };
        self.bar.set_prefix(format!("{phase}{separator}"));
    }

    /// Shows that `done` of `of` steps are complete.
    pub(super) fn step(&self, what: &'static str, done: usize, of: usize) {
        self.bar.set_length(of as u64);
        self.bar.set_position(done as u64);
        self.bar.set_message(format!("{done} of {of} {what}"));
    }

    /// Shows a text at the start of the bar.
    pub(super) fn say(&self, text: &'static str) {
        self.bar.set_position(0);
        self.bar.set_message(text);
    }

    /// Prints a line above the bar, also without a terminal.
    pub(super) fn warn(&self, text: &str) {
        // If standard error is closed, nobody can read the line.
        let _ = self
            .bar
            .suspend(|| writeln!(io::stderr(), "warning: {text}"));
    }

    /// Shows the progress of a measurement of this length.
    pub(super) fn follow(&self, length: Duration) -> impl FnMut(Duration, Live) + Send {
        let bar = self.bar.clone();
        let millis = |of: Duration| u64::try_from(of.as_millis()).unwrap_or(u64::MAX);
        bar.set_length(millis(length));
        let mut before = (Duration::ZERO, 0);
        let mut rate = 0.0;
        move |now, live| {
            let span = now.saturating_sub(before.0);
            let is_first = before.0.is_zero() && !span.is_zero();
            if is_first || span >= RECENT {
                rate = (live.done - before.1) as f64 / span.as_secs_f64();
            }
            if span >= RECENT {
                before = (now, live.done);
            }
            let ms = |of: Duration| duration(of.as_secs_f64() * 1000.0);
            let (p50, p99) = (ms(live.p50), ms(live.p99));
            bar.set_position(millis(now));
            bar.set_message(format!(
                "{:.0} s  {rate:.0} a second  p50 {p50}  p99 {p99}  {} failed",
                now.as_secs_f64(),
                live.failed
            ));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
