//! Prints plans.

use chancery_admin_client::error::CliError;
use chancery_admin_client::paint::{Paint, Tone};
use chancery_admin_client::session::Session;
use chancery_admin_client::{output, text};
use chancery_api::chancery::set::v1::{Action, Kind};
use chancery_base::printable;
use chancery_manifest::{ChangedField, changed_fields, kind_name};
use serde_json::{Value, json};

use super::plan::{Change, SetPlan};

/// Changes of one action that are printed without `-all`.
const SHOWN_MAX: usize = 50;
/// Each action with its word, its word afterwards, its sign and its colour.
const ACTIONS: [(Action, &str, &str, char, Tone); 4] = [
    (Action::Create, "create", "created", '+', Tone::Good),
    (Action::Adopt, "adopt", "adopted", '>', Tone::Doubtful),
    (Action::Update, "update", "updated", '~', Tone::Doubtful),
    (Action::Delete, "delete", "deleted", '-', Tone::Bad),
];

pub(super) fn plans(
    session: &mut Session<'_, '_>,
    plans: &[SetPlan<'_>],
    shows_all: bool,
) -> Result<(), CliError> {
    if session.is_json() {
        return as_json(session, plans);
    }
    let paint = session.paint();
    for (at, plan) in plans.iter().enumerate() {
        let gap = if at == 0 { "" } else { "\n" };
        session.out(&format!(
            "{gap}{}\n",
            paint.apply(Tone::Strong, &format!("Set {}", plan.name))
        ))?;
        for (action, word, _, sign, tone) in ACTIONS {
            let mut changes = plan.changes.iter().filter(|change| change.action == action);
            for change in changes
                .by_ref()
                .take(if shows_all { usize::MAX } else { SHOWN_MAX })
            {
                session.out(&change_text(change, sign, tone, paint))?;
            }
            if let more @ 1.. = changes.count() {
                session.out(&format!(
                    "  {} {more} more to {word}; -all prints them\n",
                    paint.apply(tone, &sign.to_string())
                ))?;
            }
        }
        session.out(&summary(plan))?;
    }
    Ok(())
}

/// `2 to create, 1 to delete`, or afterwards `2 created, 1 deleted`.
pub(super) fn counts(plan: &SetPlan<'_>, is_done: bool) -> String {
    let counts =
        ACTIONS
            .into_iter()
            .filter_map(|(action, word, done, ..)| match count(plan, action) {
                0 => None,
                count if is_done => Some(format!("{count} {done}")),
                count => Some(format!("{count} to {word}")),
            });
    counts.collect::<Vec<_>>().join(", ")
}

fn count(plan: &SetPlan<'_>, action: Action) -> usize {
    plan.changes
        .iter()
        .filter(|change| change.action == action)
        .count()
}

fn summary(plan: &SetPlan<'_>) -> String {
    let objects = |count| text::count(count, "object", "objects");
    let mut lines = vec![match plan.changes.is_empty() {
        true => format!("No changes: {} as declared.", objects(plan.unchanged)),
        false => {
            let agents = text::count(plan.agents.len(), "agent", "agents");
            format!(
                "\n{}, {} unchanged. It affects {agents}.",
                counts(plan, false),
                plan.unchanged
            )
        }
    }];
    if let steps @ 2.. = plan.steps {
        lines.push(format!("It takes {steps} steps, so it is not atomic: objects are created first and deleted last."));
    }
    if plan.not_adopted > 0 {
        lines.push(format!(
            "In no set: {}. Pass -adopt to take them into this one.",
            objects(plan.not_adopted)
        ));
    }
    if plan.not_pruned > 0 {
        lines.push(format!(
            "In the set, but in no file: {}. Pass -prune to delete what no file declares.",
            objects(plan.not_pruned)
        ));
    }
    lines.join("\n") + "\n"
}

fn fields(change: &Change<'_>) -> Vec<ChangedField> {
    changed_fields(change.current.as_deref(), change.wanted.as_deref())
}

fn change_text(change: &Change<'_>, sign: char, tone: Tone, paint: Paint) -> String {
    let mut text = format!(
        "  {}",
        paint.apply(tone, &format!("{sign} {}", printable(&change.subject())))
    );
    text += &match (change.action, change.from_set.as_str()) {
        (Action::Adopt, "") => " (adopted)\n".to_owned(),
        (Action::Adopt, set) => format!(" (adopted from set {})\n", printable(set)),
        _ => "\n".to_owned(),
    };
    let mut fields = fields(change);
    // The first line has the name, which for a binding is all there is.
    fields.retain(|field| field.name != "name" && change.kind != Kind::RoleBinding);
    let width = fields
        .iter()
        .map(|field| field.name.len())
        .max()
        .unwrap_or(0);
    for ChangedField {
        name,
        before,
        after,
    } in &fields
    {
        let values = match (change.action, before, after) {
            (Action::Create, _, value) | (Action::Delete, value, _) => value_text(value),
            _ => format!(
                "{} -> {}",
                paint.apply(Tone::Bad, &value_text(before)),
                paint.apply(Tone::Good, &value_text(after))
            ),
        };
        text += &format!(
            "      {}  {values}\n",
            paint.apply(Tone::Quiet, &format!("{name:<width$}"))
        );
    }
    text
}

fn value_text(value: &Value) -> String {
    match value {
        Value::Null => "(not set)".to_owned(),
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(value_text).collect::<Vec<_>>().join(", ")
        ),
        Value::String(text) if !text.contains([' ', ',', '"']) => printable(text).into_owned(),
        other => printable(&other.to_string()).into_owned(),
    }
}

/// One line, written in pieces.
fn as_json(session: &mut Session<'_, '_>, plans: &[SetPlan<'_>]) -> Result<(), CliError> {
    let has_changes = plans.iter().any(|plan| !plan.changes.is_empty());
    session.out(&format!("{{\"has_changes\":{has_changes},\"sets\":["))?;
    for (at, plan) in plans.iter().enumerate() {
        let mut head = json!({
            "set": plan.name,
            "revision": plan.revision,
            "unchanged": plan.unchanged,
            "not_adopted": plan.not_adopted,
            "not_pruned": plan.not_pruned,
            "affected_agents": plan.agents.len(),
            "steps": plan.steps,
        });
        ACTIONS
            .into_iter()
            .for_each(|(action, word, ..)| head[word] = count(plan, action).into());
        let head = output::value_json(&head)?;
        let comma = |at| if at == 0 { "" } else { "," };
        session.out(&format!(
            "{}{},\"changes\":[",
            comma(at),
            head.trim_end().trim_end_matches('}')
        ))?;
        for (at, changes) in plan.changes.chunks(1_000).enumerate() {
            let changes = output::value_json(&changes.iter().map(change_json).collect::<Vec<_>>())?;
            session.out(&format!("{}{}", comma(at), &changes[1..changes.len() - 2]))?;
        }
        session.out("]}")?;
    }
    session.out("]}\n")
}

fn change_json(change: &Change<'_>) -> Value {
    let field = |f: ChangedField| json!({"field": f.name, "before": f.before, "after": f.after});
    json!({
        "action": ACTIONS.iter().find(|(action, ..)| *action == change.action).map(|(_, word, ..)| word),
        "kind": kind_name(change.kind),
        "name": change.name,
        "from_set": Some(&change.from_set).filter(|set| !set.is_empty()),
        "file": change.declared.map(|declared| &*declared.place.file),
        "line": change.declared.map(|declared| declared.place.line),
        "fields": fields(change).into_iter().map(field).collect::<Vec<_>>(),
    })
}
