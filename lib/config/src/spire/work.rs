//! A conversion in progress: the new file, and the remarks on the old one.

use std::fmt;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

use chancery_base::printable;
use toml::Value;

use super::{Draft, Found, Program, ReadFile, Section, SetError, Source};
use crate::Key;

/// What a remark means for a program that runs SPIRE's file directly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The program behaves as the file says.
    Info,
    /// It behaves differently, but issues the same identities and protects them as well. It starts,
    /// and logs the remark.
    Warning,
    /// It does not start.
    Error,
}

/// A key that was not converted unchanged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remark {
    /// Line of the file, from 1; `None` for flags and for settings that the file does not have.
    pub line: Option<u32>,
    /// Path of the key, dotted.
    pub path: String,
    /// The reason, and what to do. One line.
    pub text: String,
    /// Whether the file can run in spite of it.
    pub severity: Severity,
}

impl Remark {
    /// The remark after its line, if it has one.
    pub fn with_line(&self) -> String {
        match self.line {
            Some(line) => format!("line {line}: {self}"),
            None => self.to_string(),
        }
    }

    /// The remark as `FILE:LINE: key: text`.
    pub fn in_file(&self, file: &str) -> String {
        match self.line {
            Some(line) => format!("{file}:{line}: {self}"),
            None => format!("{file}: {self}"),
        }
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.text)
    }
}

/// A conversion in progress. A remark is an error unless its author declares it harmless.
#[derive(Debug)]
pub struct Work {
    /// The new file.
    pub draft: Draft,
    pub(super) read_file: ReadFile,
    /// The external plugins so far.
    pub(super) plugins: Vec<Value>,
    program: Program,
    runs_directly: bool,
    remarks: Vec<Remark>,
}

impl Work {
    /// Begins a new file with these keys.
    pub fn new(program: Program, keys: &'static [Key], source: &Source<'_>) -> Self {
        Self {
            draft: Draft::new(keys),
            read_file: source.read_file,
            plugins: Vec::new(),
            program,
            runs_directly: source.runs_directly,
            remarks: Vec::new(),
        }
    }

    /// See [`Source::runs_directly`].
    pub fn runs_directly(&self) -> bool {
        self.runs_directly
    }

    /// The IP address for the host of a listener. As in SPIRE, a name stands for its first address,
    /// and IPv4 is preferred.
    pub fn ip(&self, host: &str) -> Option<IpAddr> {
        match host.trim_matches(['[', ']']) {
            "localhost" => Some(IpAddr::from([127, 0, 0, 1])),
            host if self.runs_directly => {
                let addresses = (host, 0).to_socket_addrs().ok()?;
                addresses
                    .map(|address| address.ip())
                    .min_by_key(IpAddr::is_ipv6)
            }
            host => host.parse().ok(),
        }
    }

    /// Adds a remark.
    pub fn add(
        &mut self,
        severity: Severity,
        line: Option<u32>,
        path: &str,
        text: impl Into<String>,
    ) {
        self.remarks.push(Remark {
            line: line.filter(|line| *line > 0),
            path: printable(path).into_owned(),
            text: printable(&text.into()).into_owned(),
            severity,
        });
    }

    /// Adds a remark on a key.
    pub fn add_on(&mut self, severity: Severity, found: &Found<'_>, text: impl Into<String>) {
        self.add(severity, Some(found.line), &found.path, text);
    }

    /// Adds an error.
    pub fn remark(&mut self, line: Option<u32>, path: &str, text: impl Into<String>) {
        self.add(Severity::Error, line, path, text);
    }

    /// Adds an error of a key.
    pub fn remark_on(&mut self, found: &Found<'_>, text: impl Into<String>) {
        self.add_on(Severity::Error, found, text);
    }

    /// Adds the remarks on keys without a counterpart. A key that is off or empty is harmless.
    pub fn without_counterpart(
        &mut self,
        section: &mut Section<'_>,
        keys: &[(&str, Severity, &str)],
    ) {
        for &(key, severity, why) in keys {
            match section.take(key) {
                Some(found) if found.is_off() => self.add_on(Severity::Info, &found, why),
                Some(found) => self.add_on(severity, &found, why),
                None => {}
            }
        }
    }

    /// Adds a warning for each key that was not used, in a section where SPIRE ignores such keys.
    pub fn unknown(&mut self, section: &Section<'_>) {
        self.add_unknown(Severity::Warning, section);
    }

    /// Adds an error for each key that was not used, in a section where SPIRE refuses such keys.
    pub fn refuse_unknown(&mut self, section: &Section<'_>) {
        self.add_unknown(Severity::Error, section);
    }

    fn add_unknown(&mut self, severity: Severity, section: &Section<'_>) {
        let why = format!(
            "unknown key; SPIRE's {} has none of that name",
            self.program
        );
        for found in section.rest() {
            self.add_on(severity, &found, &why);
        }
    }

    /// Reads the value of a key, or adds an error if it has the wrong type.
    pub fn read<'a, T>(
        &mut self,
        found: Option<&Found<'a>>,
        read: impl FnOnce(&Found<'a>) -> Result<T, &'static str>,
    ) -> Option<T> {
        let found = found?;
        read(found)
            .map_err(|why| self.remark_on(found, format!("{why}; it was left out")))
            .ok()
    }

    /// Takes a string that is not empty.
    pub fn take_text<'a>(
        &mut self,
        section: &mut Section<'a>,
        key: &str,
    ) -> Option<(Found<'a>, String)> {
        let found = section.take(key)?;
        let text = self.read(Some(&found), Found::text)?;
        (!text.is_empty()).then_some((found, text))
    }

    /// Takes a section, or adds an error if the key has another type.
    pub fn section<'a>(&mut self, parent: &mut Section<'a>, key: &str) -> Option<Section<'a>> {
        self.require_section(parent.take_section(key)?)
    }

    /// Returns the section, or adds an error.
    pub fn require_section<'a>(
        &mut self,
        section: Result<Section<'a>, Found<'a>>,
    ) -> Option<Section<'a>> {
        section
            .map_err(|found| self.remark_on(&found, "is no section; it was left out"))
            .ok()
    }

    /// Writes the value of `found` to the key `path`.
    pub fn set(&mut self, found: &Found<'_>, path: &'static str, value: Value) {
        self.set_at((Some(found.line), found.path.clone()), path, value);
    }

    /// [`Self::set`] for a value from the section at this line and path.
    pub fn set_at(&mut self, from: (Option<u32>, String), path: &'static str, value: Value) {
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

    /// Copies a string. An empty one is the default of both programs.
    pub fn text(&mut self, section: &mut Section<'_>, key: &str, path: &'static str) {
        if let Some((found, text)) = self.take_text(section, key) {
            self.set(&found, path, text.into());
        }
    }

    /// Copies a path to a key that needs an absolute one.
    pub fn path(&mut self, section: &mut Section<'_>, key: &str, path: &'static str) {
        if let Some((found, text)) = self.take_text(section, key) {
            let absolute = self.absolute(&found, text);
            self.set(&found, path, absolute.into());
        }
    }

    /// Resolves a relative path against the current directory, as SPIRE does.
    pub fn absolute(&mut self, found: &Found<'_>, path: String) -> String {
        if Path::new(&path).is_absolute() {
            return path;
        }
        // The check of the key refuses a path that stays relative.
        let absolute = std::path::absolute(&path).ok();
        let Some(absolute) = absolute.as_deref().and_then(Path::to_str) else {
            return path;
        };
        let why = format!("is relative to the current directory; carried over as \"{absolute}\"");
        self.add_on(Severity::Info, found, why);
        absolute.to_owned()
    }

    /// Copies a list of strings.
    pub fn texts(&mut self, section: &mut Section<'_>, key: &str, path: &'static str) {
        let found = section.take(key);
        if let Some(texts) = self.read(found.as_ref(), Found::texts)
            && let Some(found) = found
            && !texts.is_empty()
        {
            self.set(&found, path, texts.into());
        }
    }

    /// Copies a boolean.
    pub fn boolean(&mut self, section: &mut Section<'_>, key: &str, path: &'static str) {
        let found = section.take(key);
        if let (Some(value), Some(found)) = (self.read(found.as_ref(), Found::boolean), found) {
            self.set(&found, path, Value::Boolean(value));
        }
    }

    /// Copies an integer. 0 is the default of both programs.
    pub fn integer(&mut self, section: &mut Section<'_>, key: &str, path: &'static str) {
        let found = section.take(key);
        if let (Some(number), Some(found)) = (self.read(found.as_ref(), Found::integer), found)
            && number != 0
        {
            self.set(&found, path, Value::Integer(number));
        }
    }

    /// Copies `log_level` and `log_format`, which SPIRE reads in any letter case.
    pub fn log_level_and_format(&mut self, section: &mut Section<'_>) {
        for key in ["log_level", "log_format"] {
            if let Some((found, text)) = self.take_text(section, key) {
                let word = text.to_lowercase();
                let word = if word == "warning" { "warn" } else { &word };
                self.set(&found, key, word.into());
            }
        }
    }

    /// Converts `feature_flags`. `wit_svids` is the key that enables WIT-SVIDs.
    pub fn feature_flags(&mut self, experimental: &mut Section<'_>, wit_svids: &'static str) {
        let Some(found) = experimental.take("feature_flags") else {
            return;
        };
        for flag in self.read(Some(&found), Found::texts).unwrap_or_default() {
            match flag.as_str() {
                "wit-svid" => self.set(&found, wit_svids, true.into()),
                "i_am_a_test_flag" => self.add_on(
                    Severity::Info,
                    &found,
                    "not needed: i_am_a_test_flag has no effect",
                ),
                _ => self.remark_on(&found, format!("unknown feature flag {flag:?}; remove it")),
            }
        }
    }

    /// Returns the new file, with `head` and the remarks as comments, and the remarks in the order
    /// of their lines. Those without a line come last.
    pub fn finish(mut self, head: &[String]) -> (String, Vec<Remark>) {
        self.remarks
            .sort_by_key(|remark| (remark.line.is_none(), remark.line));
        let mut tail = Vec::new();
        if !self.remarks.is_empty() {
            tail.push("What was not carried over as it stood:".to_owned());
            let remarks = self.remarks.iter();
            tail.extend(remarks.map(|remark| format!("- {}", remark.with_line())));
        }
        (self.draft.write(head, &tail), self.remarks)
    }
}
