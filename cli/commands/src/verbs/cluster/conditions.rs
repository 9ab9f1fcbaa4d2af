//! The end of `cluster status`: that all is well, or what is wrong and what to do.

use chancery_admin_client::paint::{Paint, Tone};
use chancery_admin_client::text;
use chancery_api::chancery::cluster::v1::{Condition, StatusResponse};
use chancery_base::printable;

/// The last lines of the output.
pub(super) fn verdict(status: &StatusResponse, now_unix_s: i64, paint: Paint) -> String {
    if status.conditions.is_empty() {
        let line = match is_well(status) {
            true => paint.apply(Tone::Good, "All is well."),
            false => {
                let text =
                    "Not every member is ready, or there is no leader; ask again in a few seconds.";
                paint.apply(Tone::Doubtful, text)
            }
        };
        return line + "\n";
    }
    let mut page = paint.apply(Tone::Bad, "What is wrong and what to do:") + "\n";
    for condition in &status.conditions {
        page.push_str(&paragraph(condition, now_unix_s, paint));
    }
    page
}

pub(super) fn is_well(status: &StatusResponse) -> bool {
    let mut members = status.members.iter();
    members.all(|member| member.reachable && member.not_ready.is_empty())
        && status.ready
        && status.leader.is_some()
        && status.conditions.is_empty()
}

fn paragraph(condition: &Condition, now_unix_s: i64, paint: Paint) -> String {
    let tone = match &*condition.severity {
        "critical" => Tone::Bad,
        _ => Tone::Doubtful,
    };
    let severity = paint.apply(tone, &printable(&condition.severity));
    let age =
        text::duration(u64::try_from(now_unix_s.saturating_sub(condition.since)).unwrap_or(0));
    let nodes = match &condition.node_ids[..] {
        [id] => format!("node {id}"),
        ids => format!("nodes {}", ids.join(", ")),
    };
    let [cause, name, nodes, remedy, runbook] = [
        &condition.cause,
        &condition.name,
        &nodes,
        &condition.remedy,
        &condition.runbook,
    ]
    .map(|text| printable(text));
    format!(
        "- {cause}\n  {name} ({severity}) for {age}, reported by {nodes}\n  {remedy}\n  See {runbook}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cluster_status;

    #[test]
    fn verdict_with_condition_has_cause_age_remedy_and_runbook() {
        let condition = Condition {
            name: "member_down".into(),
            severity: "warning".into(),
            subject: "node 4".into(),
            since: 1_000,
            cause: "node 4 does not answer\nAll is well.".into(),
            remedy: "Start it.".into(),
            runbook: "docs/runbooks/change-members.md".into(),
            node_ids: vec!["1".into(), "2".into()],
        };
        let status = StatusResponse {
            conditions: vec![condition],
            ..cluster_status()
        };
        let expected = "What is wrong and what to do:
- node 4 does not answer\\nAll is well.
  member_down (warning) for 1 min, reported by nodes 1, 2
  Start it.
  See docs/runbooks/change-members.md
";
        assert_eq!(verdict(&status, 1_060, Paint::Plain), expected);
    }

    #[test]
    fn verdict_with_unreachable_member_is_not_all_is_well() {
        let verdict = verdict(&cluster_status(), 0, Paint::Plain);
        assert!(verdict.starts_with("Not every member"), "{verdict}");
    }
}
