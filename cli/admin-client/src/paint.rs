//! Colours for output in a terminal.
//!
//! Coloured text differs from plain text only by escape sequences.

use crate::host::Host;

/// Whether text gets colours, and how wide a table may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Paint {
    /// No colours: a pipe, a file, or a user who turned them off.
    Plain,
    /// A terminal of unknown width.
    Colours,
    /// A terminal of known width.
    Fitted {
        /// Characters in a line.
        width: usize,
        /// False if the user turned colours off.
        has_colours: bool,
    },
}

/// The role of a piece of text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// Headings and names.
    Strong,
    /// Labels.
    Quiet,
    /// A good state.
    Good,
    /// A state that needs attention.
    Doubtful,
    /// A fault.
    Bad,
}

impl Paint {
    /// Colours in a terminal, unless `NO_COLOR` has a value (<https://no-color.org>) or `TERM` is
    /// `dumb`: such a terminal prints the escape sequences.
    pub fn of(host: &Host<'_>) -> Self {
        let unwanted = (host.variable)("NO_COLOR").is_some_and(|value| !value.is_empty());
        let dumb = (host.variable)("TERM").is_some_and(|name| name == "dumb");
        let has_colours = !unwanted && !dumb;
        match (host.variable)("COLUMNS").and_then(|text| text.parse::<usize>().ok()) {
            _ if !host.stdout_is_terminal => Paint::Plain,
            Some(width @ 1..) => Paint::Fitted { width, has_colours },
            _ if has_colours => Paint::Colours,
            _ => Paint::Plain,
        }
    }

    /// The width of the terminal; `None` for a pipe or a file.
    pub fn width(self) -> Option<usize> {
        match self {
            Paint::Fitted { width, .. } => Some(width),
            _ => None,
        }
    }

    /// `text` in the colour of `tone`.
    pub fn apply(self, tone: Tone, text: &str) -> String {
        let is_off = matches!(self, Paint::Fitted { has_colours, .. } if !has_colours);
        if self == Paint::Plain || is_off || text.is_empty() {
            return text.to_owned();
        }
        let code = match tone {
            Tone::Strong => "1",
            Tone::Quiet => "2",
            Tone::Good => "32",
            Tone::Doubtful => "33",
            Tone::Bad => "31",
        };
        format!("\u{1b}[{code}m{text}\u{1b}[0m")
    }

    /// `label   : `, with the label padded to `width`.
    pub fn label(self, label: &str, width: usize) -> String {
        self.apply(Tone::Quiet, &format!("{label:<width$}:")) + " "
    }
}

/// Removes the escape sequences.
#[cfg(any(test, feature = "testing"))]
pub fn strip(painted: &str) -> String {
    let mut plain = String::new();
    let mut rest = painted;
    while let Some((before, sequence)) = rest.split_once("\u{1b}[") {
        plain.push_str(before);
        rest = sequence.split_once('m').expect("a sequence ends").1;
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(stdout_is_terminal: bool, variables: &[(&str, &str)]) -> Paint {
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name)?;
            Some(found.1.to_owned())
        };
        Paint::of(&Host {
            stdin: &mut std::io::empty(),
            stdout: &mut std::io::sink(),
            stderr: &mut std::io::sink(),
            stdout_is_terminal,
            variable: &variable,
            now_unix_s: 0,
            commit: None,
            stderr_is_terminal: false,
            stdout_is_file: false,
            bar_width: 0,
            has_plain_errors: false,
            is_spire_server: false,
        })
    }

    #[test]
    fn of_only_a_terminal_without_no_color_gets_colours() {
        assert_eq!(of(true, &[]), Paint::Colours);
        assert_eq!(
            of(true, &[("NO_COLOR", ""), ("TERM", "xterm")]),
            Paint::Colours
        );
        assert_eq!(of(true, &[("NO_COLOR", "1")]), Paint::Plain);
        assert_eq!(of(true, &[("TERM", "dumb")]), Paint::Plain);
        assert_eq!(of(false, &[]), Paint::Plain);
    }

    #[test]
    fn width_in_a_pipe_or_with_invalid_columns_is_unknown() {
        assert_eq!(of(false, &[("COLUMNS", "80")]), Paint::Plain);
        let widths = ["80", "0", "wide"].map(|text| of(true, &[("COLUMNS", text)]).width());
        assert_eq!(widths, [Some(80), None, None]);
    }

    #[test]
    fn apply_adds_only_escape_sequences() {
        for tone in [
            Tone::Strong,
            Tone::Quiet,
            Tone::Good,
            Tone::Doubtful,
            Tone::Bad,
        ] {
            let painted = Paint::Colours.apply(tone, "text");
            assert_ne!(painted, "text");
            assert_eq!(strip(&painted), "text");
            assert_eq!(Paint::Plain.apply(tone, "text"), "text");
        }
        assert_eq!(Paint::Colours.apply(Tone::Bad, ""), "");
        assert_eq!(Paint::Plain.label("Hint", 6), "Hint  : ");
        assert_eq!(strip(&Paint::Colours.label("Hint", 6)), "Hint  : ");
    }
}
