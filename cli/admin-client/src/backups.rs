//! Describes the last backup, for `status` and the console.

use chancery_api::chancery::cluster::v1::{BackupStatus, StatusResponse};
use chancery_base::printable;

use crate::text;

/// The age of the best backup, and what it lacks.
pub fn line(status: &StatusResponse, now_unix_s: i64) -> String {
    let (best, node) = status
        .members
        .iter()
        .filter_map(|member| Some((member.backup.clone()?, &*member.id)))
        .max_by_key(|(of, _)| (of.full_written_at, of.state_saved_at, of.key_generation))
        .unwrap_or_default();
    let has_silent = status.members.iter().any(|member| !member.reachable);
    let mut parts = Vec::new();
    match best.full_written_at.or(best.state_saved_at) {
        Some(at) => {
            parts.push(format!(
                "{} on node {node}",
                text::relative(at.min(now_unix_s), now_unix_s)
            ));
            parts.push(match &lacks(&best)[..] {
                [] => "complete".to_owned(),
                lacks => format!("lacks {}", lacks.join(", ")),
            });
        }
        None if has_silent => parts.push("unknown".to_owned()),
        None => parts.push("none".to_owned()),
    }
    if has_silent {
        parts.push("the backups of servers that do not answer are not counted".to_owned());
    }
    let all = || {
        status
            .members
            .iter()
            .filter_map(|member| member.backup.as_ref())
    };
    match all().filter_map(|of| of.stored_backup_at).max() {
        Some(at) => parts.push(format!(
            "the object store has one from {}",
            text::relative(at.min(now_unix_s), now_unix_s)
        )),
        None if all().any(|of| of.has_store) => parts.push("the object store has none".to_owned()),
        None => {}
    }
    if best.key_id.is_empty() {
        parts.push("no recovery key (chancery backup recovery-key)".to_owned());
    } else if best.full_written_at.is_some() {
        parts.push(format!("recovery key {}", best.full_key_id));
    }
    printable(&parts.join("; ")).into_owned()
}

/// What a restore of this backup needs from elsewhere.
pub fn lacks(status: &BackupStatus) -> Vec<&str> {
    if status.full_written_at.is_none() {
        return vec!["the CA keys and the settings"];
    }
    let changes = status
        .is_outdated
        .then_some("the latest authorities, locks or deletions");
    status
        .lacks
        .iter()
        .map(String::as_str)
        .chain(changes)
        .collect()
}

#[cfg(test)]
mod tests {
    use chancery_api::chancery::cluster::v1::Member;

    use super::*;

    #[test]
    fn line_with_a_silent_server_does_not_claim_that_there_is_none() {
        let mut status = StatusResponse::default();
        status.members.push(Member {
            reachable: true,
            backup: Some(BackupStatus::default()),
            ..Member::default()
        });
        assert!(line(&status, 0).starts_with("none;"));
        status.members.push(Member::default());
        assert!(line(&status, 0).starts_with("unknown;"));
    }
}
