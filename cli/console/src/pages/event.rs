//! An audit event as a row: who, did what, to what. Its values are behind a click.

use chancery_admin_client::{AuditEvent, text};
use maud::{Html, html};
use serde_json::Value;

use super::Page;
use crate::context::Context;
use crate::html::{self, plain};

pub(super) const HEADINGS: [&str; 4] = ["Time", "Who", "Did what", "To what"];
/// Fields that the row shows elsewhere, or that only order the log.
const HIDDEN: [&str; 11] = [
    "time",
    "index",
    "source",
    "actor",
    "action",
    "object",
    "before",
    "after",
    "item",
    "items",
    "previous_index",
];

pub(super) fn row(context: &Context<'_>, event: &AuditEvent) -> [Html; 4] {
    let (fields, time) = (&event.fields, text::rfc3339(event.time));
    let (before, after) = (&fields["before"], &fields["after"]);
    let who = first([&fields["actor"], &fields["caller"]]);
    let object = first([
        &after["spiffe_id"],
        &before["spiffe_id"],
        &fields["id"],
        &fields["spiffe_id"],
        &fields["name"],
        &fields["method"],
    ]);
    let others = fields
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| !HIDDEN.contains(&name.as_str()))
        .map(|(name, value)| (name.as_str(), shown(name, value)));
    let values = if after.is_null() { before } else { after }.as_object().into_iter().flatten().map(|(name, value)| {
        let old = before.get(name).filter(|old| *old != value);
        (name.as_str(), html! { @if let Some(old) = old { del { (shown(name, old)) } " → " } (shown(name, value)) })
    });
    let named = |id: &str| match &event.host {
        Some((agent, name)) if agent == id => html! { span title=(id) { (name) } },
        _ => html::spiffe_id(id),
    };
    [
        html! { time datetime=(time) { (time.replace('T', " ").trim_end_matches('Z')) } },
        who.map_or_else(|| html::or_dash(""), named),
        html! {
            (event.action)
            @if let Some(credential) = fields["fingerprint"].as_str() {
                " " a.inline href=(context.link(Page::Trace, &[("credential", credential)])) { "Trace" }
            }
        },
        html! {
            details.event {
                summary { (object.map_or_else(|| html::muted("details"), named)) }
                (html::facts(values.chain(others).chain([("recorded by", plain(format!("node {}", event.node)))])))
            }
        },
    ]
}

fn first<const N: usize>(values: [&Value; N]) -> Option<&str> {
    values
        .into_iter()
        .filter_map(Value::as_str)
        .find(|text| !text.is_empty())
}

/// Nothing for an empty value.
fn shown(name: &str, value: &Value) -> Html {
    let text = match (value, value.as_i64()) {
        (Value::Null, _) => String::new(),
        (Value::String(text), _) => text.clone(),
        (Value::Array(items), _) => {
            return html! { @for item in items { div { (shown(name, item)) } } };
        }
        (_, Some(seconds @ 1..)) if name.ends_with("_at") || name == "until" => {
            text::rfc3339(seconds)
        }
        _ => value.to_string(),
    };
    html! { @if !text.is_empty() { span.id { (text) } } }
}
