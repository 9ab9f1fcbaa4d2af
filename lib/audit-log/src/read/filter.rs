//! Which events a search wants.
//!
//! It compares bytes and parses no JSON. That is exact: a quote inside a string is escaped, so
//! `"name":"value"` occurs only where a field has that value.

use memchr::memmem::Finder;

use crate::Timestamp;
use crate::event::leading_number;

/// Conditions that an event must all meet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Earliest time.
    pub since: Option<Timestamp>,
    /// Latest time.
    pub until: Option<Timestamp>,
    /// An earlier event of the issuance log also meets `since` if its credential had not expired by
    /// then.
    pub includes_valid: bool,
    /// Values of fields. The search is fastest if the first is the rarest.
    pub matches: Vec<Match>,
}

/// One of these fields has one of these values. The field may be in a nested object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    /// Names of fields.
    pub fields: Vec<String>,
    /// Strings.
    pub values: Vec<String>,
    /// The value may also be followed by `/` and more.
    pub is_prefix: bool,
}

impl Match {
    /// One of `fields` is `value`.
    pub fn new(fields: &[&str], value: &str) -> Self {
        Self {
            fields: fields.iter().map(|field| (*field).to_owned()).collect(),
            values: vec![value.to_owned()],
            is_prefix: false,
        }
    }
}

/// The matches of a filter, ready for searching.
pub(super) struct Matcher {
    /// Bundles without any of these have no matching event.
    hints: Vec<Finder<'static>>,
    /// An event needs one of each list.
    matches: Vec<Vec<Finder<'static>>>,
    ends: [Finder<'static>; 2],
}

impl Matcher {
    pub(super) fn new(matches: &[Match]) -> Self {
        let finder = |text: &str| Finder::new(text).into_owned();
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let unclosed = |text: &str| {
            let mut text = quoted(text);
            text.pop();
            text
        };
        let patterns = |wanted: &Match| {
            let ends: &[&str] = if wanted.is_prefix {
                &["\"", "/"]
            } else {
                &["\""]
            };
            let mut patterns = Vec::new();
            for field in &wanted.fields {
                for value in &wanted.values {
                    let start = format!("{}:{}", quoted(field), unclosed(value));
                    patterns.extend(ends.iter().map(|end| finder(&format!("{start}{end}"))));
                }
            }
            patterns
        };
        let hints = |first: &Match| {
            let hint = |value| {
                if first.is_prefix {
                    unclosed(value)
                } else {
                    quoted(value)
                }
            };
            first
                .values
                .iter()
                .map(|value| finder(&hint(value)))
                .collect()
        };
        Self {
            hints: matches.first().map_or_else(|| vec![finder("")], hints),
            matches: matches.iter().map(patterns).collect(),
            ends: ["\"ends_at\":", "\"expires_at\":"].map(finder),
        }
    }

    pub(super) fn may_match_in(&self, bundle: &[u8]) -> bool {
        self.hints.iter().any(|hint| hint.find(bundle).is_some())
    }

    pub(super) fn matches(&self, event: &[u8]) -> bool {
        let occurs = |pattern: &Finder<'_>| pattern.find(event).is_some();
        self.matches.iter().all(|any| any.iter().any(occurs))
    }

    /// When the event's credential expires, or the identity of a swarm that can renew it.
    pub(super) fn valid_until(&self, event: &[u8]) -> Option<Timestamp> {
        let after = |field: &Finder<'_>| Some(field.find(event)? + field.needle().len());
        let (seconds, _) = leading_number(&event[self.ends.iter().find_map(after)?..])?;
        Some(Timestamp::from_seconds(seconds.try_into().ok()?))
    }
}
