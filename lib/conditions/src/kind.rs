//! A kind of condition, and the calls that put it into the list.

use std::fmt::Display;
use std::time::Duration;

use crate::list::{self, NOTED_FOR};

/// How urgent a condition is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Issuance or writes have stopped, or data or identities are in danger.
    Critical,
    /// Redundancy is reduced, a side function fails, or something will stop unless an operator acts.
    Warning,
}

impl Severity {
    /// The name in reports and alerts.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

/// A kind of condition.
///
/// A `subject` separates several conditions of one kind, such as `node 3` or a trust domain. It is
/// empty if there can be only one. A `cause` is a sentence that makes sense alone: it names the
/// subject and has no secret in it.
#[derive(Debug)]
pub struct Kind {
    /// Stable name, in `snake_case`: the label of the gauge.
    pub name: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// When it is raised, for the docs and the alert.
    pub meaning: &'static str,
    /// What to do in general. A [`Finding`] has the remedy for one case.
    pub remedy: &'static str,
    /// The page that helps, relative to `docs/`.
    pub runbook: &'static str,
}

/// A condition with a remedy that was computed from the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What it is about; empty if the kind can occur only once.
    pub subject: String,
    /// What is wrong.
    pub cause: String,
    /// What to do in this case, with commands that can be run as they are.
    pub remedy: String,
}

impl Kind {
    /// Lists the condition until it is cleared. A repeated call only updates the cause.
    pub fn raise(&'static self, subject: &str, cause: impl Display) {
        let cause = cause.to_string();
        list::with(|list, now| list.insert(self, subject, &cause, None, now));
    }

    /// Removes the condition, if it is listed.
    pub fn clear(&'static self, subject: &str) {
        list::with(|list, _| list.remove(self, subject));
    }

    /// Raises the condition if there is a cause, and clears it otherwise.
    pub fn set(&'static self, subject: &str, cause: Option<impl Display>) {
        match cause {
            Some(cause) => self.raise(subject, cause),
            None => self.clear(subject),
        }
    }

    /// Lists exactly these subjects and causes for this kind.
    pub fn replace(&'static self, found: impl IntoIterator<Item = (String, String)>) {
        let found = found.into_iter().collect();
        list::with(|list, now| list.replace(self, &found, now));
    }

    /// Lists exactly these findings for this kind.
    pub fn replace_findings(&'static self, findings: impl IntoIterator<Item = Finding>) {
        let findings = Vec::from_iter(findings);
        list::with(|list, now| list.replace_findings(self, &findings, now));
    }

    /// Lists the condition until it is cleared, or has not been noted for [`NOTED_FOR`].
    pub fn note(&'static self, subject: &str, cause: impl Display) {
        self.note_for(NOTED_FOR, subject, cause);
    }

    /// The condition of a task that may be cancelled, such as one that only the leader runs.
    pub fn scoped(&'static self, subject: impl Into<String>) -> Scoped {
        Scoped {
            kind: self,
            subject: subject.into(),
        }
    }

    /// The same as [`Kind::note`] with another duration.
    pub fn note_for(&'static self, duration: Duration, subject: &str, cause: impl Display) {
        let cause = cause.to_string();
        list::with(|list, now| list.insert(self, subject, &cause, Some(duration), now));
    }
}

/// One condition, which is cleared when this is dropped.
#[derive(Debug)]
pub struct Scoped {
    kind: &'static Kind,
    subject: String,
}

impl Scoped {
    /// See [`Kind::raise`].
    pub fn raise(&self, cause: impl Display) {
        self.kind.raise(&self.subject, cause);
    }

    /// See [`Kind::clear`].
    pub fn clear(&self) {
        self.kind.clear(&self.subject);
    }

    /// See [`Kind::set`].
    pub fn set(&self, cause: Option<impl Display>) {
        self.kind.set(&self.subject, cause);
    }
}

impl Drop for Scoped {
    fn drop(&mut self) {
        self.clear();
    }
}
