//! Writes sets as files, and lists the fields in which two objects differ.

use std::fmt::Write as _;
use std::time::Duration;

use chancery_api::chancery::set::v1::{Kind, Object};
use chancery_base::duration::format_duration;
use chancery_identity::svid_values::Claim;
use serde_json::Value as Json;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::Manifest;
use crate::fields::{Shape, fields_of, section};
use crate::messages::{Value, Values, values};

/// The syntax of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One document for each set.
    Yaml,
    /// A list of sets, with one object in each line.
    Json,
}

/// Writes sets in pieces, so that a large one need not be in memory.
#[derive(Debug)]
pub struct Writer {
    form: Form,
    has_set: bool,
    /// Of the list that is open.
    kind: Option<Kind>,
}

impl Writer {
    /// Nothing is written yet.
    #[must_use]
    pub fn new(form: Form) -> Self {
        Self {
            form,
            has_set: false,
            kind: None,
        }
    }

    /// The text that begins a set.
    pub fn set(&mut self, name: &str) -> String {
        let (end, is_first) = (
            self.end_of_set(),
            !std::mem::replace(&mut self.has_set, true),
        );
        match (self.form, is_first) {
            (Form::Yaml, true) => format!("set: {}\n", scalar(name)),
            (Form::Yaml, false) => format!("---\nset: {}\n", scalar(name)),
            (Form::Json, true) => format!("[{{\"set\":{}", quoted(name)),
            (Form::Json, false) => format!("{end},\n{{\"set\":{}", quoted(name)),
        }
    }

    /// The text of an object. Objects of one kind must follow each other.
    pub fn object(&mut self, object: &Object) -> String {
        let (kind, values) = values(object);
        let before = self.kind.replace(kind);
        let mut text = match (self.form, before) {
            (Form::Yaml, before) if before == Some(kind) => String::new(),
            (Form::Yaml, _) => format!("\n{}:\n", section(kind)),
            (Form::Json, before) if before == Some(kind) => ",\n".to_owned(),
            (Form::Json, Some(_)) => format!("\n],\"{}\":[\n", section(kind)),
            (Form::Json, None) => format!(",\"{}\":[\n", section(kind)),
        };
        for (at, (name, value)) in shown(kind, &values).enumerate() {
            let _ = match self.form {
                Form::Yaml => writeln!(
                    text,
                    "  {} {name}:{}",
                    if at == 0 { '-' } else { ' ' },
                    yaml(&value)
                ),
                Form::Json => write!(
                    text,
                    "{}\"{name}\":{}",
                    if at == 0 { '{' } else { ',' },
                    json(&value)
                ),
            };
        }
        text + if self.form == Form::Json { "}" } else { "" }
    }

    /// The text after the last set.
    #[must_use]
    pub fn end(mut self) -> String {
        match (self.form, self.has_set) {
            (Form::Yaml, _) => String::new(),
            (Form::Json, true) => format!("{}]\n", self.end_of_set()),
            (Form::Json, false) => "[]\n".to_owned(),
        }
    }

    fn end_of_set(&mut self) -> &'static str {
        if self.kind.take().is_some() {
            "\n]}"
        } else {
            "}"
        }
    }
}

/// The text of all sets.
pub(crate) fn whole(manifest: &Manifest, form: Form) -> String {
    let (mut writer, mut text) = (Writer::new(form), String::new());
    for (name, set) in &manifest.sets {
        text += &writer.set(name);
        text.extend(
            set.objects
                .iter()
                .map(|declared| writer.object(&declared.object)),
        );
    }
    text + &writer.end()
}

/// A field that differs. Values are written as in a JSON file; null if the field is not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedField {
    /// Its name.
    pub name: &'static str,
    /// Its old value.
    pub before: Json,
    /// Its new value.
    pub after: Json,
}

/// The fields in which two objects of one kind differ. A missing object has no fields.
#[must_use]
pub fn changed_fields(before: Option<&Object>, after: Option<&Object>) -> Vec<ChangedField> {
    let [before, after] = [before, after].map(|object| object.map(values));
    let kind = before
        .as_ref()
        .or(after.as_ref())
        .map_or(Kind::Unspecified, |(kind, _)| *kind);
    let changed = fields_of(kind).iter().map(|field| {
        let value = |side: &Option<(Kind, Values)>| {
            let value = side.as_ref().and_then(|(_, values)| values.get(field.name));
            value.map_or(Json::Null, |value| as_json(field.shape, value))
        };
        ChangedField {
            name: field.name,
            before: value(&before),
            after: value(&after),
        }
    });
    changed
        .filter(|field| field.before != field.after)
        .collect()
}

fn shown(kind: Kind, values: &Values) -> impl Iterator<Item = (&'static str, Json)> {
    let fields = fields_of(kind).iter();
    fields.filter_map(|field| Some((field.name, as_json(field.shape, values.get(field.name)?))))
}

fn as_json(shape: Shape, value: &Value) -> Json {
    match (shape, value) {
        (Shape::Duration, Value::Number(seconds)) => {
            format_duration(Duration::from_secs(seconds.unsigned_abs())).into()
        }
        (Shape::Time, Value::Number(seconds)) => {
            let time = OffsetDateTime::from_unix_timestamp(*seconds).ok();
            let text = time.and_then(|time| time.format(&Rfc3339).ok());
            text.map_or_else(|| (*seconds).into(), Json::from)
        }
        (Shape::Claims, Value::List(claims)) => {
            // A newer server may accept a claim that this version does not. It must not vanish from a plan or an export.
            let pair = |text: &String| {
                Claim::parse(text).map_or_else(|_| (text.clone(), Json::Null), Claim::into_pair)
            };
            claims.iter().map(pair).collect()
        }
        (_, Value::Number(number)) => (*number).into(),
        (_, Value::Text(text)) => text.as_str().into(),
        (_, Value::List(items)) => items.as_slice().into(),
        (_, Value::Flag(flag)) => (*flag).into(),
    }
}

fn yaml(value: &Json) -> String {
    match value {
        Json::Array(items) => items
            .iter()
            .map(|item| format!("\n      -{}", yaml(item)))
            .collect(),
        Json::Object(members) => members
            .iter()
            .map(|(name, value)| match value {
                Json::String(text) => format!("\n      {}: {}", scalar(name), scalar(text)),
                other => format!("\n      {}: {}", scalar(name), json(other)),
            })
            .collect(),
        Json::String(text) => format!(" {}", scalar(text)),
        other => format!(" {other}"),
    }
}

fn json(value: &Json) -> String {
    match value {
        Json::Array(items) => format!("[{}]", items.iter().map(json).collect::<Vec<_>>().join(",")),
        Json::Object(members) => {
            let member =
                |(name, value): (&String, &Json)| format!("{}:{}", quoted(name), json(value));
            format!(
                "{{{}}}",
                Vec::from_iter(members.iter().map(member)).join(",")
            )
        }
        Json::String(text) => quoted(text),
        other => other.to_string(),
    }
}

/// Without quotes if every YAML parser reads it as this text.
fn scalar(text: &str) -> String {
    const WORDS: [&str; 9] = ["true", "false", "yes", "no", "y", "n", "on", "off", "null"];
    let is_duration =
        text.starts_with(|c: char| c.is_ascii_digit()) && text.ends_with(['h', 'm', 's']);
    let is_plain = (is_duration || text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/'))
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/._:@-".contains(&byte))
        && !text.ends_with(':')
        && !WORDS.iter().any(|word| word.eq_ignore_ascii_case(text));
    if is_plain {
        text.to_owned()
    } else {
        quoted(text)
    }
}

/// A string of JSON that is also one of YAML, which allows fewer characters. Nothing in it is invisible.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\0'..='\u{1f}'
            | '\u{7f}'..='\u{a0}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}'
            | '\u{feff}'
            | '\u{fffe}'
            | '\u{ffff}' => {
                let _ = write!(quoted, "\\u{:04x}", u32::from(c));
            }
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}
