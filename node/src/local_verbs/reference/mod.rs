//! `reference`: the generated lists of the manual, in Markdown. `scripts/manual` puts them into the
//! pages of `docs/reference`.

mod events;
mod grpc;

use chancery_admin_client::Host;
use chancery_cli::table;
use chancery_commands::{ReferenceList, command_reference};
use chancery_conditions::{Kind, catalogue};
use chancery_server_config::schema::KEYS;
use chancery_telemetry::{names, spire};

pub(super) fn print(list: ReferenceList, host: &mut Host<'_>) -> anyhow::Result<()> {
    let text = match list {
        ReferenceList::Commands => command_reference(),
        ReferenceList::Keys => from_reference_folder(&chancery_config::manual(&KEYS)),
        ReferenceList::Conditions => from_reference_folder(&sections([
            ("Conditions of servers", conditions(catalogue::of_server())),
            ("Conditions of agents", conditions(catalogue::of_agent())),
        ])),
        ReferenceList::Metrics => sections([
            ("Metrics of servers", metrics()),
            ("Metrics under SPIRE's names", spire_metrics()),
        ]),
        ReferenceList::Events => from_reference_folder(&sections(events::tables())),
        ReferenceList::Grpc => grpc::methods(),
    };
    Ok(host.out(&text)?)
}

/// Descriptions in the code link to pages relative to `docs`.
fn from_reference_folder(text: &str) -> String {
    text.replace("](", "](../")
}

fn sections<const N: usize>(sections: [(&str, String); N]) -> String {
    sections
        .map(|(heading, text)| format!("## {heading}\n\n{text}\n"))
        .join("\n")
}

fn conditions(kinds: impl Iterator<Item = &'static Kind>) -> String {
    let rows = kinds.map(|kind| {
        format!(
            "| `{}` | {} | {} | {} [More]({}) |",
            kind.name,
            kind.severity.as_str(),
            kind.meaning,
            kind.remedy,
            kind.runbook
        )
    });
    table(&["condition", "severity", "meaning", "what to do"], rows)
}

fn metrics() -> String {
    let rows = names::DECLARED.iter().map(|metric| {
        let labels = Vec::from_iter(metric.labels.iter().map(|label| format!("`{label}`")));
        format!(
            "| `{}` | {} | {} | {}. |",
            metric.name,
            metric.kind.as_str(),
            labels.join(", "),
            metric.help
        )
    });
    table(&["metric", "type", "labels", "meaning"], rows)
}

fn spire_metrics() -> String {
    let rows = spire::DECLARED.iter().map(|(name, kind, labels, meaning)| {
        format!("| `{name}` | {kind} | {labels} | {meaning} |")
    });
    table(&["metric", "type", "labels", "meaning"], rows)
}
