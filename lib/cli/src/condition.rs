//! The text of `help CONDITION`.

use chancery_conditions::{Kind, catalogue};

/// Cause and remedy of the condition with this name, or with an alert of this name. Servers and
/// agents may each have one.
#[must_use]
pub fn condition_help(name: &str) -> Option<String> {
    let wanted = name.replace(['_', '-'], "").to_lowercase();
    let servers = catalogue::of_server().map(|kind| (kind, "servers", "chancery"));
    let agents = catalogue::of_agent().map(|kind| (kind, "agents", "chanceryagent"));
    let paragraphs: Vec<_> = servers
        .chain(agents)
        .filter(|(kind, _, alert)| {
            wanted.strip_prefix(alert).unwrap_or(&wanted) == kind.name.replace('_', "")
        })
        .map(|(kind, reporters, _)| {
            let Kind { name, meaning, remedy, .. } = kind;
            let severity = kind.severity.as_str();
            format!("{name} ({severity}), reported by {reporters}\nCause  : {meaning}\nRemedy : {remedy}\n")
        })
        .collect();
    (!paragraphs.is_empty()).then(|| paragraphs.join("\n"))
}
