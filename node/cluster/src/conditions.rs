//! Conditions in the answers to status requests: those of this process, and those of all members in
//! one list.

use chancery_api::chancery::cluster::v1 as api;
use chancery_conditions::catalogue::consensus::{DATA_DIR_OUTDATED, LOG_DIVERGED};
use chancery_conditions::catalogue::members::MEMBER_DOWN;
use chancery_conditions::{Kind, Severity};

use super::member_conditions::{does_not_answer, subject};
use super::remedies;
use super::report::Answers;
use super::status::Seen;

/// The conditions of this process, as node `me` reports them at `now_unix_ms`.
pub fn own(me: u64, now_unix_ms: i64) -> Vec<api::Condition> {
    let conditions = chancery_conditions::current().into_iter();
    conditions
        .map(|condition| {
            let age_ms = i64::try_from(condition.age.as_millis()).unwrap_or(i64::MAX);
            let since_ms = now_unix_ms.saturating_sub(age_ms);
            api::Condition {
                subject: condition.subject,
                remedy: condition.remedy.into_owned(),
                ..message(condition.kind, condition.cause, &me.to_string(), since_ms)
            }
        })
        .collect()
}

/// Joins this node's conditions and those in `answers`. One that several nodes report is listed once.
pub(super) fn of_cluster(
    own: Vec<api::Condition>,
    report: &api::StatusResponse,
    answers: &Answers,
    now_ms: i64,
) -> Vec<api::Condition> {
    let of_members = answers.iter().flat_map(|(id, seen)| of_member(*id, seen));
    // Also if such a member has answered another request since: its conditions are unknown.
    let silent = report.members.iter().filter(|member| !member.reachable);
    let silent = silent.map(|member| api::Condition {
        subject: subject(&member.id),
        ..message(
            &MEMBER_DOWN,
            does_not_answer(member),
            &report.node_id,
            now_ms,
        )
    });
    let mut all = merged(own.into_iter().chain(of_members).chain(silent));
    // Such a member has closed its peer port, so advice about the network would mislead.
    let is_absence =
        |c: &&api::Condition| [DATA_DIR_OUTDATED.name, LOG_DIVERGED.name].contains(&&*c.name);
    let absent: Vec<_> = all
        .iter()
        .filter(is_absence)
        .map(|c| c.subject.clone())
        .collect();
    all.retain(|c| c.name != MEMBER_DOWN.name || !absent.contains(&c.subject));
    for condition in &mut all {
        if let Some(remedy) = remedies::computed(condition, report) {
            condition.remedy = remedy;
        }
    }
    all
}

/// The conditions of a report as one sentence each, for clients that do not know conditions.
pub(super) fn advice(report: &api::StatusResponse) -> Vec<String> {
    let sentence = |condition: &api::Condition| {
        let api::Condition { cause, remedy, .. } = condition;
        match &condition.node_ids[..] {
            [id] if !cause.contains(&subject(id)) && !cause.starts_with("node ") => {
                format!("node {id}: {cause}. {remedy}")
            }
            _ => format!("{cause}. {remedy}"),
        }
    };
    report.conditions.iter().map(sentence).collect()
}

fn message(kind: &Kind, cause: String, node_id: &str, since_ms: i64) -> api::Condition {
    api::Condition {
        name: kind.name.into(),
        severity: kind.severity.as_str().into(),
        subject: String::new(),
        since: since_ms.div_euclid(1_000),
        cause,
        remedy: kind.remedy.into(),
        runbook: format!("docs/{}", kind.runbook),
        node_ids: vec![node_id.to_owned()],
    }
}

/// The conditions of another member, with times by this node's clock.
fn of_member(id: u64, seen: &Seen) -> Vec<api::Condition> {
    let conditions = seen.status.conditions.iter();
    conditions
        .map(|condition| api::Condition {
            since: condition.since.saturating_sub(seen.skew_ms / 1_000),
            node_ids: vec![id.to_string()],
            ..condition.clone()
        })
        .collect()
}

/// Each different condition once, with its earliest beginning; the critical ones first.
fn merged(conditions: impl Iterator<Item = api::Condition>) -> Vec<api::Condition> {
    let key = |c: &api::Condition| {
        let is_minor = c.severity != Severity::Critical.as_str();
        (is_minor, c.name.clone(), c.subject.clone(), c.cause.clone())
    };
    let mut all: Vec<_> = conditions.collect();
    all.sort_by_cached_key(key);
    all.dedup_by(|next, first| {
        let is_same = key(next) == key(first);
        if is_same {
            first.since = first.since.min(next.since);
            first.node_ids.append(&mut next.node_ids);
            first.node_ids.sort_by_key(|id| (id.len(), id.clone()));
            first.node_ids.dedup();
        }
        is_same
    });
    all
}

#[cfg(test)]
mod tests {
    use chancery_conditions::catalogue::members::DISK_FULL;

    use super::*;

    #[test]
    fn merged_same_condition_of_several_nodes_is_listed_once() {
        let down = |node, since_ms| message(&MEMBER_DOWN, "node 1 is down".into(), node, since_ms);
        let full = |node| message(&DISK_FULL, format!("{node} is full"), node, 0);
        let all = [
            down("10", 9_000),
            full("2"),
            down("2", 7_000),
            down("2", 8_000),
            full("3"),
        ];
        let report = api::StatusResponse {
            conditions: merged(all.into_iter()),
            ..api::StatusResponse::default()
        };
        let listed = report.conditions.iter();
        let listed = listed.map(|c| format!("{} {} {}", c.name, c.node_ids.join("+"), c.since));
        assert_eq!(
            listed.collect::<Vec<_>>(),
            ["disk_full 2 0", "disk_full 3 0", "member_down 2+10 7"]
        );
        let advice = advice(&report);
        assert!(advice[0].starts_with("node 2: 2 is full. Free disk space."));
        assert!(advice[2].starts_with("node 1 is down. Check that it runs"));
    }
}
