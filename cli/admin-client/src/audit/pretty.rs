//! Events as lines of text.

use chancery_audit_log::read::Record;
use chancery_base::printable;
use serde_json::Value;

use crate::text::rfc3339;

/// Fields that a line leaves out, because it has them elsewhere or because few readers need them.
const HIDDEN: [&str; 8] = [
    "time",
    "index",
    "event",
    "source",
    "fingerprint",
    "authority",
    "revision",
    "previous",
];

/// Stands before an event of a copy that no signature covers.
pub(super) const UNSIGNED: &str = "UNSIGNED ";

pub(super) fn is_unsigned(event: &Value) -> bool {
    event["source"]["unsigned"] == true
}

/// The event with its source; null if it is not JSON.
pub(super) fn value(record: &Record) -> Value {
    serde_json::from_str(&record.line()).unwrap_or_default()
}

/// A field as text; empty if it is missing.
pub(super) fn field(event: &Value, name: &str) -> String {
    text(&event[name])
}

pub(super) fn line(record: &Record) -> String {
    let (time, node) = (rfc3339(record.time.seconds()), record.origin.writer.node);
    let mark = if record.is_unsigned { UNSIGNED } else { "" };
    format!("{time}  node {node}  {mark}{}\n", summary(&value(record)))
}

/// What happened, in one line.
pub(super) fn summary(event: &Value) -> String {
    let name = field(event, "event");
    let summary = match name.as_str() {
        "state_changed" => change(event),
        _ => format!(
            "{name}  {}",
            pairs(event, |name, _| !HIDDEN.contains(&name))
        ),
    };
    printable(summary.trim_end()).into_owned()
}

/// The actor of an event, with the user who had logged in if that is another one.
pub(super) fn actor(event: &Value) -> String {
    let (actor, address) = (field(event, "actor"), field(event, "address"));
    let login = address
        .strip_prefix("login:")
        .and_then(|rest| rest.split('/').next());
    match login.filter(|uid| actor.strip_prefix("uid:") != Some(uid)) {
        Some(uid) => format!("{actor} (logged in as uid:{uid})"),
        None => actor,
    }
}

/// `entry e1 updated by uid:0: admin false -> true`.
fn change(event: &Value) -> String {
    let [object, name, action] = ["object", "name", "action"].map(|name| field(event, name));
    let actor = actor(event);
    let values = match (&event["before"], &event["after"]) {
        (Value::Object(before), after @ Value::Object(_)) => {
            let changed = before
                .iter()
                .filter(|(name, old)| after[name] != **old && *name != "revision");
            let changed = changed.map(|(name, old)| format!("{name} {old} -> {}", after[name]));
            changed.collect::<Vec<_>>().join(", ")
        }
        (value, Value::Null) | (_, value) => pairs(value, |_, value| is_set(value)),
    };
    let colon = if values.is_empty() { "" } else { ":" };
    format!("{object} {name} {action} by {actor}{colon} {values}")
}

/// `name=value` for the wanted fields, with IDs first.
pub(super) fn pairs(object: &Value, is_wanted: impl Fn(&str, &Value) -> bool) -> String {
    let fields = object.as_object().into_iter().flatten();
    let mut fields: Vec<_> = fields
        .filter(|(name, value)| is_wanted(name, value))
        .collect();
    fields.sort_by_key(|(name, _)| !["id", "spiffe_id"].contains(&name.as_str()));
    let pair = |(name, value): (&String, &Value)| match value {
        Value::Number(number) if name.ends_with("_at") || name == "until" => {
            format!(
                "{name}={}",
                number.as_i64().map_or_else(|| number.to_string(), rfc3339)
            )
        }
        Value::String(plain) if !plain.is_empty() && !plain.contains([' ', '"']) => {
            format!("{name}={plain}")
        }
        other => format!("{name}={other}"),
    };
    fields.into_iter().map(pair).collect::<Vec<_>>().join(" ")
}

/// Whether a value differs from the default of its type.
pub(super) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Bool(true) | Value::Object(_) => true,
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
