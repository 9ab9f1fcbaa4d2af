//! Translates the keys of SPIRE's `server.conf`.
//!
//! A key is converted, or a remark says why not and what to do. A value that the schema rejects is
//! written as a comment, with a remark.

mod external;
mod federation;
mod listeners;
mod node_attestors;
mod plugins;
mod section;
mod server;
#[cfg(test)]
mod tests;
mod validate;
mod vault;

use std::fmt;

use toml::Value;

use super::draft::{Draft, SetError};
use crate::config::{Config, Problem};
use chancery_config::hcl::{self, HclError};
use section::{Found, Section};
pub use validate::{Invalid, validate};

/// A key that was not converted unchanged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remark {
    /// Line of the file, from 1; `None` for settings that SPIRE does not have.
    pub line: Option<u32>,
    /// Path of the key, dotted.
    pub path: String,
    /// The reason, and what to do. One line.
    pub text: String,
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.text)
    }
}

/// A translated file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Translation {
    /// Chancery's configuration.
    pub toml: String,
    /// In the order of lines; those without a line come last.
    pub remarks: Vec<Remark>,
    /// Problems that `chancery validate` still reports: keys that the user has to fill in.
    pub left_open: Vec<Problem>,
}

/// Translates the text of a `server.conf`, HCL or JSON; `origin` names it in the result.
///
/// # Errors
/// The text is neither.
pub fn translate(text: &str, origin: &str) -> Result<Translation, HclError> {
    let items = hcl::parse(text)?;
    let mut work = Work::default();
    let mut file = Section::file(&items);
    for (name, carry) in SECTIONS {
        match file.take_section(name) {
            Some(Ok(section)) => carry(&mut work, Some(section)),
            Some(Err(found)) => work.remark_on(&found, "is no section; it was left out"),
            None => carry(&mut work, None),
        }
    }
    work.unknown(&file);
    work.cluster();
    Ok(work.finish(origin))
}

/// Whether the text is a `server.conf`: HCL or JSON with a section `server`.
pub fn is_spire(text: &str) -> bool {
    hcl::parse(text).is_ok_and(|items| {
        let section = Section::file(&items).take_section("server");
        matches!(section, Some(Ok(_)))
    })
}

type Carry = fn(&mut Work, Option<Section<'_>>);
const SECTIONS: [(&str, Carry); 4] = [
    ("server", server::carry),
    ("plugins", plugins::carry),
    ("telemetry", listeners::telemetry),
    ("health_checks", listeners::health_checks),
];

/// A translation in progress.
#[derive(Debug, Default)]
struct Work {
    draft: Draft,
    remarks: Vec<Remark>,
    /// The external plugins so far.
    plugins: Vec<Value>,
}

impl Work {
    /// Adds a remark on a key.
    fn remark_on(&mut self, found: &Found<'_>, text: impl Into<String>) {
        self.remark(Some(found.line), &found.path, text);
    }

    fn remark(&mut self, line: Option<u32>, path: &str, text: impl Into<String>) {
        self.remarks.push(Remark {
            line,
            path: one_line(path),
            text: one_line(&text.into()),
        });
    }

    /// Adds a remark for each key that was not used.
    fn unknown(&mut self, section: &Section<'_>) {
        for found in section.rest() {
            self.remark_on(&found, "unknown key; SPIRE's server has none of that name");
        }
    }

    /// Reads the value of a key, or adds a remark if it has the wrong type.
    fn read<'a, T>(
        &mut self,
        found: Option<&Found<'a>>,
        read: impl FnOnce(&Found<'a>) -> Result<T, &'static str>,
    ) -> Option<T> {
        let found = found?;
        match read(found) {
            Ok(value) => Some(value),
            Err(why) => {
                self.remark_on(found, format!("{why}; it was left out"));
                None
            }
        }
    }

    /// Writes the value of `found` to the key `path`.
    fn set(&mut self, found: &Found<'_>, path: &'static str, value: Value) {
        self.set_at((Some(found.line), found.path.clone()), path, value);
    }

    /// [`Self::set`] for a value from the section at this line and path.
    fn set_at(&mut self, from: (Option<u32>, String), path: &'static str, value: Value) {
        let why = match self.draft.set(path, value) {
            Ok(()) => return,
            Err(SetError::NoSuchKey) => {
                "not carried over: this version of chancery has no such setting".to_owned()
            }
            Err(SetError::Refused(why)) => {
                format!("not carried over: {path} {why}; it stands in the result as a comment")
            }
        };
        self.remark(from.0, &from.1, why);
    }

    /// Copies a string. An empty one is the default of both servers.
    fn text(&mut self, section: &mut Section<'_>, key: &str, path: &'static str) {
        let found = section.take(key);
        if let Some(text) = self.read(found.as_ref(), Found::text)
            && let Some(found) = found
            && !text.is_empty()
        {
            self.set(&found, path, Value::String(text));
        }
    }

    /// Copies a list of strings.
    fn texts(&mut self, section: &mut Section<'_>, key: &str, path: &'static str) {
        let found = section.take(key);
        if let Some(texts) = self.read(found.as_ref(), Found::texts)
            && let Some(found) = found
            && !texts.is_empty()
        {
            self.set(&found, path, texts.into());
        }
    }

    /// Copies a boolean.
    fn boolean(&mut self, section: &mut Section<'_>, key: &str, path: &'static str) {
        let found = section.take(key);
        if let (Some(value), Some(found)) = (self.read(found.as_ref(), Found::boolean), found) {
            self.set(&found, path, Value::Boolean(value));
        }
    }

    /// Adds the keys that a cluster needs and SPIRE does not have.
    fn cluster(&mut self) {
        let text = |text: &str| Value::String(text.to_owned());
        let peers = ["node-1", "node-2", "node-3"].map(|n| format!("{n}.example.org:8082"));
        self.draft
            .add_placeholder("peer.address", &text("0.0.0.0:8082"));
        self.draft
            .add_placeholder("peer.advertise", &text("node-1.example.org:8082"));
        self.draft
            .add_placeholder("cluster.peers", &Vec::from(peers).into());
        self.draft
            .add_placeholder("cluster.secret_file", &text("/etc/chancery/cluster.secret"));
        self.remark(
            None,
            "cluster.peers",
            "to fill in: the addresses of all nodes, the same list on each; SPIRE has no such setting. \
             Several nodes need peer.address, peer.advertise and cluster.secret_file too; one node \
             alone names itself: cluster.peers = [\"127.0.0.1:8082\"]",
        );
    }

    fn finish(mut self, origin: &str) -> Translation {
        self.remarks
            .sort_by_key(|remark| (remark.line.is_none(), remark.line));
        let head = [
            format!(
                "Written from {} by `chancery migrate config`.",
                one_line(origin)
            ),
            "Every key: docs/configuration.md. Check it with `chancery validate -config FILE`."
                .to_owned(),
        ];
        let mut tail = Vec::new();
        if !self.remarks.is_empty() {
            tail.push("What was not carried over as it stood:".to_owned());
            tail.extend(self.remarks.iter().map(|remark| match remark.line {
                Some(line) => format!("- line {line}: {remark}"),
                None => format!("- {remark}"),
            }));
        }
        let toml = self.draft.write(&head, &tail);
        let left_open = match Config::parse(&toml, origin) {
            Ok(_) => Vec::new(),
            Err(errors) => errors.problems,
        };
        Translation {
            toml,
            remarks: self.remarks,
            left_open,
        }
    }
}

/// Escapes control characters, because names from the file can have any.
fn one_line(text: &str) -> String {
    let mut line = String::new();
    for c in text.chars() {
        if c.is_control() || c == '\u{2028}' || c == '\u{2029}' {
            line.extend(c.escape_default());
        } else {
            line.push(c);
        }
    }
    line
}
