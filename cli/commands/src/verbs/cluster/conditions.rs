//! The end of `cluster status`: that all is well, or what is wrong and what to do.

use std::path::Path;

use chancery_admin_client::paint::{Paint, Tone};
use chancery_admin_client::text;
use chancery_api::chancery::cluster::v1::{Condition, StatusResponse};
use chancery_base::printable;
use chancery_conditions::catalogue::consensus::RECOVERY_KEY_ON_SERVER;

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

/// For a command on the server's machine. It can see folders such as /root, which the package hides from the server.
pub(super) fn add_recovery_keys(status: &mut StatusResponse, now_unix_s: i64) {
    let kind = &RECOVERY_KEY_ON_SERVER;
    let node = format!("node {}", status.node_id);
    let own = status.members.iter().filter(|m| m.id == status.node_id);
    let files = own
        .flat_map(|member| &member.backup)
        .flat_map(|backup| &backup.unseen_key_files);
    for file in files.filter(|file| Path::new(file).is_file()) {
        let cause = format!("{node} still has {file}");
        status.advice.insert(0, format!("{cause}. {}", kind.remedy));
        let condition = Condition {
            name: kind.name.into(),
            severity: kind.severity.as_str().into(),
            subject: node.clone(),
            since: now_unix_s,
            cause,
            remedy: kind.remedy.into(),
            runbook: format!("docs/{}", kind.runbook),
            node_ids: vec![status.node_id.clone()],
        };
        status.conditions.insert(0, condition);
    }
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
    fn add_recovery_keys_names_only_existing_files_of_this_machine() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display().to_string();
        let mut status = cluster_status();
        for member in &mut status.members {
            member.backup.get_or_insert_default().unseen_key_files =
                vec![path.clone(), format!("{path}.moved")];
        }
        add_recovery_keys(&mut status, 0);
        let causes = Vec::from_iter(status.conditions.iter().map(|found| found.cause.clone()));
        assert_eq!(causes, [format!("node 2 still has {path}")]);
        assert_eq!(status.advice.len(), 1);
    }

    #[test]
    fn verdict_with_unreachable_member_is_not_all_is_well() {
        let verdict = verdict(&cluster_status(), 0, Paint::Plain);
        assert!(verdict.starts_with("Not every member"), "{verdict}");
    }
}
