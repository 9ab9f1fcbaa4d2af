//! What the conversions of SPIRE's `server.conf` and `agent.conf` share.
//!
//! Every key of such a file is either in the result or in a [`Remark`] with its line, so nothing is
//! lost silently. The result is valid TOML, and each value was checked against its key. No input
//! causes a panic or unbounded work.
//!
//! | module | what it does |
//! | --- | --- |
//! | `expand` | replaces environment variables |
//! | `section` | reads SPIRE's keys |
//! | `work` | a conversion in progress, and its remarks |
//! | [`listeners`], [`plugins`] | the sections that both files have |
//! | `draft` | writes Chancery's configuration |

mod draft;
mod expand;
pub mod listeners;
mod output;
pub mod plugins;
mod section;
pub mod tls;
mod work;

use std::fmt;
use std::path::Path;

pub use draft::{Draft, SetError};
pub use expand::{Expanded, expand};
pub use output::write_converted;
pub use section::{Found, Section};
pub use work::{Remark, Severity, Work};

use crate::hcl::{self, HclError, Item, Kind, Position, Value};

/// The program of SPIRE that a file is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// `spire-server`.
    Server,
    /// `spire-agent`.
    Agent,
}

impl Program {
    /// Recognises a file by its main section. `None` if the text is not HCL or JSON, or has neither.
    pub fn of(text: &str) -> Option<Self> {
        let items = hcl::parse(text).ok()?;
        let mut file = Section::file(&items);
        let mut programs = [Self::Server, Self::Agent].into_iter();
        programs.find(|program| matches!(file.take_section(program.section()), Some(Ok(_))))
    }

    fn section(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Agent => "agent",
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.section())
    }
}

/// Returns the text of a file, or why it cannot be read.
pub type ReadFile = fn(&Path) -> Result<String, String>;

/// A file of SPIRE, and the flags that override its keys.
#[derive(Debug, Clone, Copy)]
pub struct Source<'a> {
    /// HCL or JSON.
    pub text: &'a str,
    /// Names the file in the result.
    pub origin: &'a str,
    /// Keys of the main section, with the values of their flags.
    pub flags: &'a [(&'static str, String)],
    /// Reads the `plugin_data_file` of a built-in plugin.
    pub read_file: ReadFile,
    /// Whether this process runs the result, so that the conversion may resolve host names.
    pub runs_directly: bool,
}

impl<'a> Source<'a> {
    /// A text without flags, whose conversion reads no files.
    pub fn new(text: &'a str, origin: &'a str) -> Self {
        Self {
            text,
            origin,
            flags: &[],
            read_file: |_| Err("was not read".to_owned()),
            runs_directly: false,
        }
    }

    /// Parses the text. The flags follow as a further main section, so that their values apply.
    ///
    /// # Errors
    /// The text is neither HCL nor JSON.
    pub fn parse(&self, program: Program) -> Result<Vec<Item>, HclError> {
        let mut items = hcl::parse(self.text)?;
        // Line 0 stands for the command line.
        let at = Position { line: 0, column: 0 };
        let item = |key: &str, kind| Item {
            key: key.to_owned(),
            at,
            value: Value { at, kind },
        };
        // As in SPIRE, an empty value overrides nothing.
        let flags = self.flags.iter().filter(|(_, value)| !value.is_empty());
        let flags = Vec::from_iter(flags.map(|(key, value)| item(key, Kind::Text(value.clone()))));
        if !flags.is_empty() {
            items.push(item(program.section(), Kind::Object(flags)));
        }
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_of_recognises_the_main_section() {
        for (text, expected) in [
            ("server {}", Some(Program::Server)),
            ("plugins {}\nAgent { a = 1 }", Some(Program::Agent)),
            ("{\"agent\": [{}]}", Some(Program::Agent)),
            ("agent = 1", None),
            ("[agent]\n", None),
            ("", None),
        ] {
            assert_eq!(Program::of(text), expected, "{text}");
        }
    }

    #[test]
    fn parse_with_flags_overrides_keys_unless_they_are_empty() {
        let flags = [("a", "flag".to_owned()), ("b", String::new())];
        let source = Source {
            flags: &flags,
            ..Source::new("agent { a = 1 b = 2 }", "")
        };
        let items = source.parse(Program::Agent).unwrap();
        let mut agent = Section::file(&items)
            .take_section("agent")
            .unwrap()
            .unwrap();
        let values = ["a", "b"].map(|key| agent.take(key).unwrap().text().unwrap());
        assert_eq!(values, ["flag", "2"]);
    }
}
