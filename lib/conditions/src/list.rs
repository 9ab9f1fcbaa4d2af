//! The conditions of this process.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use chancery_base::environment::{Clock as _, SystemClock};

use crate::{Finding, Kind};

/// How long a noted condition stays after its last occurrence.
pub const NOTED_FOR: Duration = Duration::from_secs(60);
/// Subjects that are kept for one kind.
const MAX_SUBJECTS: usize = 1_024;
/// Subjects that are reported for one kind. One more condition counts the rest.
const MAX_REPORTED: usize = 16;
/// Longest subject or cause, in bytes.
const MAX_TEXT: usize = 1_024;

static LIST: Mutex<List> = Mutex::new(List(BTreeMap::new()));

/// Something that is wrong now.
#[derive(Clone, Debug)]
pub struct Condition {
    /// Its name, severity, remedy and runbook.
    pub kind: &'static Kind,
    /// What it is about; empty if the kind can occur only once.
    pub subject: String,
    /// What is wrong.
    pub cause: String,
    /// What to do: the remedy of its kind, unless one was computed for this case.
    pub remedy: Cow<'static, str>,
    /// How long it has lasted. Measured on the boot clock, because the wall clock may be the cause.
    pub age: Duration,
}

/// The conditions of this process: the critical ones first, then by name and subject.
pub fn current() -> Vec<Condition> {
    with(List::report)
}

/// Runs `change` on the list, with the boot time.
pub(crate) fn with<T>(change: impl FnOnce(&mut List, Duration) -> T) -> T {
    let mut list = LIST.lock().unwrap_or_else(PoisonError::into_inner);
    change(&mut list, SystemClock.boottime())
}

/// Entries by the name of their kind and by subject.
#[derive(Default)]
pub(crate) struct List(BTreeMap<&'static str, BTreeMap<String, Entry>>);

struct Entry {
    kind: &'static Kind,
    cause: String,
    remedy: Cow<'static, str>,
    since: Duration,
    /// When a noted condition ends.
    until: Option<Duration>,
}

impl Entry {
    fn lasts(&self, now: Duration) -> bool {
        self.until.is_none_or(|until| now < until)
    }
}

impl List {
    pub(crate) fn insert(
        &mut self,
        kind: &'static Kind,
        subject: &str,
        cause: &str,
        duration: Option<Duration>,
        now: Duration,
    ) {
        let subject = shortened(subject);
        let entries = self.0.entry(kind.name).or_default();
        if entries.len() >= MAX_SUBJECTS && !entries.contains_key(subject) {
            entries.retain(|_, entry| entry.lasts(now));
            if entries.len() >= MAX_SUBJECTS {
                return;
            }
        }
        let earlier = entries.get(subject).filter(|entry| entry.lasts(now));
        let entry = Entry {
            kind,
            cause: shortened(cause).to_owned(),
            remedy: kind.remedy.into(),
            since: earlier.map_or(now, |entry| entry.since),
            until: duration.map(|duration| now.saturating_add(duration)),
        };
        entries.insert(subject.to_owned(), entry);
    }

    pub(crate) fn remove(&mut self, kind: &Kind, subject: &str) {
        if let Some(entries) = self.0.get_mut(kind.name) {
            entries.remove(shortened(subject));
        }
    }

    pub(crate) fn replace(
        &mut self,
        kind: &'static Kind,
        found: &BTreeMap<String, String>,
        now: Duration,
    ) {
        if let Some(entries) = self.0.get_mut(kind.name) {
            entries.retain(|subject, _| found.contains_key(subject));
        }
        for (subject, cause) in found.iter().take(MAX_SUBJECTS) {
            self.insert(kind, subject, cause, None, now);
        }
    }

    pub(crate) fn replace_findings(
        &mut self,
        kind: &'static Kind,
        findings: &[Finding],
        now: Duration,
    ) {
        let causes = findings
            .iter()
            .map(|finding| (finding.subject.clone(), finding.cause.clone()));
        self.replace(kind, &causes.collect(), now);
        let entries = self.0.entry(kind.name).or_default();
        for finding in findings {
            if let Some(entry) = entries.get_mut(shortened(&finding.subject)) {
                entry.remedy = shortened(&finding.remedy).to_owned().into();
            }
        }
    }

    fn report(&mut self, now: Duration) -> Vec<Condition> {
        let mut report = Vec::new();
        for entries in self.0.values_mut() {
            entries.retain(|_, entry| entry.lasts(now));
            let mut conditions = entries.iter().map(|(subject, entry)| Condition {
                kind: entry.kind,
                subject: subject.clone(),
                cause: entry.cause.clone(),
                remedy: entry.remedy.clone(),
                age: now.saturating_sub(entry.since),
            });
            report.extend(conditions.by_ref().take(MAX_REPORTED));
            let rest = conditions.len();
            report.extend(conditions.next().map(|next| Condition {
                cause: format!("{rest} more of this kind, for example: {}", next.cause),
                ..next
            }));
        }
        report.sort_by_key(|condition| condition.kind.severity);
        report
    }
}

fn shortened(text: &str) -> &str {
    let mut end = text.len().min(MAX_TEXT);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Severity;

    const fn kind(name: &'static str, severity: Severity) -> Kind {
        Kind {
            name,
            severity,
            meaning: "",
            remedy: "",
            runbook: "",
        }
    }

    static MILD: Kind = kind("a_mild", Severity::Warning);
    static GRAVE: Kind = kind("b_grave", Severity::Critical);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Subject, cause and age in seconds.
    fn report(list: &mut List, seconds: u64) -> Vec<String> {
        let report = list.report(at(seconds)).into_iter();
        report
            .map(|c| format!("{} {} {}", c.subject, c.cause, c.age.as_secs()))
            .collect()
    }

    #[test]
    fn insert_repeated_updates_cause_and_keeps_start() {
        let mut list = List::default();
        list.insert(&MILD, "x", "first", None, at(10));
        list.insert(&MILD, "x", "second", None, at(20));
        assert_eq!(report(&mut list, 1_000), ["x second 990"]);
        list.remove(&MILD, "x");
        assert!(report(&mut list, 1_000).is_empty());
    }

    #[test]
    fn insert_with_duration_ends_unless_repeated() {
        let mut list = List::default();
        list.insert(&MILD, "x", "failed", Some(at(60)), at(0));
        list.insert(&MILD, "x", "failed", Some(at(60)), at(50));
        assert_eq!(report(&mut list, 109), ["x failed 109"]);
        list.insert(&MILD, "x", "failed", Some(at(60)), at(110));
        assert_eq!(report(&mut list, 111), ["x failed 1"]);
        assert!(report(&mut list, 170).is_empty());
    }

    #[test]
    fn replace_removes_other_subjects_of_its_kind_only() {
        let mut list = List::default();
        list.insert(&MILD, "x", "old", None, at(0));
        list.insert(&MILD, "y", "old", None, at(0));
        list.insert(&GRAVE, "x", "grave", None, at(0));
        let found = ["y", "z"].map(|subject| (subject.to_owned(), "new".to_owned()));
        list.replace(&MILD, &found.into(), at(5));
        assert_eq!(report(&mut list, 5), ["x grave 5", "y new 5", "z new 0"]);
    }

    #[test]
    fn replace_findings_reports_their_remedy_and_keeps_the_start() {
        let mut list = List::default();
        for (seconds, remedy) in [(0, "Start it."), (9, "Remove it.")] {
            let finding = Finding {
                subject: "x".into(),
                cause: "down".into(),
                remedy: remedy.into(),
            };
            list.replace_findings(&MILD, &[finding], at(seconds));
            assert_eq!(list.report(at(seconds))[0].remedy, remedy);
        }
        assert_eq!(report(&mut list, 9), ["x down 9"]);
    }

    #[test]
    fn report_many_subjects_and_long_causes_is_bounded() {
        let mut list = List::default();
        for subject in 0..2 * MAX_SUBJECTS {
            list.insert(&MILD, &subject.to_string(), &"€".repeat(999), None, at(0));
        }
        let report = list.report(at(0));
        assert_eq!(report.len(), MAX_REPORTED + 1);
        assert_eq!(report[0].cause.len(), 1_023);
        assert!(report[MAX_REPORTED].cause.starts_with("1008 more"));
    }
}
