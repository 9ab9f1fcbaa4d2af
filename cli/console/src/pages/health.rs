//! The health of a cluster and its conditions, for the estate and the cluster's own page.

use std::collections::{BTreeMap, BTreeSet};

use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{Condition, Member, StatusRequest, StatusResponse};
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{GetActivityRequest, GetActivityResponse};
use chancery_conditions::catalogue;
use maud::{Html, html};

use crate::context::{Context, Problem};
use crate::html::{Tone, badge, counted, moment, prose};

const KINDS_MAX: usize = 50;
const CAUSES_MAX: usize = 16;

/// The causes of one kind of condition, each with the clusters that report it.
type Causes<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

pub(super) async fn status(context: &Context<'_>) -> Result<StatusResponse, Problem> {
    context
        .call(async |channel| ClusterClient::new(channel).status(StatusRequest {}).await)
        .await
}

pub(super) async fn activity(context: &Context<'_>) -> Result<GetActivityResponse, Problem> {
    context
        .call(async |channel| {
            InspectClient::new(channel)
                .get_activity(GetActivityRequest {})
                .await
        })
        .await
}

/// In the words that downstream clusters report.
pub(super) fn of(status: &StatusResponse) -> &'static str {
    match verdict(status).0 {
        Tone::Bad => "critical",
        Tone::Good => "healthy",
        Tone::Plain | Tone::Warning => "warning",
    }
}

/// The worst thing about a cluster, in a few words.
pub(super) fn verdict(status: &StatusResponse) -> (Tone, String) {
    let ready = ready_nodes(status);
    let silent = status.members.iter().filter(|m| !m.reachable).count();
    let not_ready = status.members.len() - ready;
    let (tone, conditions) = of_conditions(&status.conditions);
    let servers = |count: usize, state: &str| {
        format!("{} {state}", counted(count as u64, "server", "servers"))
    };
    if !has_quorum(status) {
        (Tone::Bad, "Quorum lost".to_owned())
    } else if ready == 0 {
        (Tone::Bad, "Not issuing".to_owned())
    } else if silent > 0 {
        (tone.max(Tone::Warning), servers(silent, "unreachable"))
    } else if not_ready > 0 {
        (tone.max(Tone::Warning), servers(not_ready, "not ready"))
    } else if status.leader.is_none() {
        (tone.max(Tone::Warning), "No leader".to_owned())
    } else {
        (tone, conditions)
    }
}

/// The same by conditions alone.
pub(super) fn of_conditions(conditions: &[Condition]) -> (Tone, String) {
    let critical = conditions.iter().filter(|c| c.severity == "critical");
    match (critical.count() as u64, conditions.len() as u64) {
        (_, 0) => (Tone::Good, "Healthy".to_owned()),
        (0, all) => (Tone::Warning, counted(all, "warning", "warnings")),
        (critical, _) => (
            Tone::Bad,
            counted(critical, "critical condition", "critical conditions"),
        ),
    }
}

/// The ID of the leader. A server can still name one that it has lost, or that has lost its quorum.
pub(super) fn leader(status: &StatusResponse) -> Option<&str> {
    let leader = status.leader.as_deref().filter(|_| has_quorum(status))?;
    let answers = |member: &Member| member.id == leader && member.reachable;
    status.members.iter().any(answers).then_some(leader)
}

fn has_quorum(status: &StatusResponse) -> bool {
    let voters = status.members.iter().filter(|m| m.role != "learner");
    let (answering, silent): (Vec<_>, Vec<_>) = voters.partition(|member| member.reachable);
    answering.len() > silent.len()
}

pub(super) fn ready_nodes(status: &StatusResponse) -> usize {
    status
        .members
        .iter()
        .filter(|member| is_ready(member))
        .count()
}

pub(super) fn is_ready(member: &Member) -> bool {
    member.reachable && member.not_ready.is_empty()
}

/// When the first of the active authorities expires; 0 without any.
pub(super) fn next_expiry(status: &StatusResponse) -> i64 {
    let active = status
        .authorities
        .iter()
        .filter(|authority| authority.status == "active");
    active
        .map(|authority| authority.expires_at)
        .min()
        .unwrap_or(0)
}

/// Each kind once for each of its remedies, the critical ones first. The name of the cluster is empty on its own page.
pub(super) fn conditions<'a>(
    all: impl IntoIterator<Item = (&'a str, &'a Condition)>,
    now: i64,
) -> Html {
    let mut kinds = BTreeMap::<_, (&Condition, Causes<'_>)>::new();
    for (cluster, found) in all {
        let (_, causes) = kinds
            .entry((found.severity != "critical", &found.name, advice(found)))
            .or_insert((found, Causes::new()));
        causes.entry(&found.cause).or_default().insert(cluster);
    }
    html! {
        ul.conditions { @for (first, causes) in kinds.values().take(KINDS_MAX) { (condition(first, causes, now)) } }
        @if kinds.len() > KINDS_MAX { p.empty { "And " (kinds.len() - KINDS_MAX) " more." } }
    }
}

/// The remedy and the runbook. Reports of downstream clusters leave them out.
fn advice(condition: &Condition) -> (&str, &str) {
    match catalogue::of_server().find(|kind| kind.name == condition.name) {
        Some(kind) if condition.remedy.is_empty() => (kind.remedy, kind.runbook),
        _ => (condition.remedy.as_str(), condition.runbook.as_str()),
    }
}

fn condition(condition: &Condition, causes: &Causes<'_>, now: i64) -> Html {
    let (remedy, runbook) = advice(condition);
    html! {
        li.condition {
            p {
                (badge(Tone::of(&condition.severity), &condition.severity)) " "
                code { (condition.name) }
                @if condition.since != 0 { span.muted { " began " (moment(condition.since.min(now - 1), now)) } }
            }
            @for (cause, clusters) in causes.iter().take(CAUSES_MAX) {
                @let names = Vec::from_iter(clusters.iter().copied()).join(", ");
                p { @if !names.is_empty() { b { (names) } ": " } (prose(cause)) }
            }
            @if causes.len() > CAUSES_MAX { p.muted { "And " (causes.len() - CAUSES_MAX) " more of this kind." } }
            @if !remedy.is_empty() { p.muted { b { "What to do: " } (prose(remedy)) @if !runbook.is_empty() { " See " code { (runbook) } "." } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_names_lost_servers_and_a_lost_quorum_before_any_condition_is_raised() {
        let with = |answering: usize| {
            let member = |at: usize| Member {
                id: at.to_string(),
                role: "voter".into(),
                reachable: at < answering,
                ..Member::default()
            };
            StatusResponse {
                members: (0..3).map(member).collect(),
                leader: Some("0".into()),
                ..StatusResponse::default()
            }
        };
        let states = [3, 2, 1].map(with);
        let states = states.each_ref();
        assert_eq!(states.map(of), ["healthy", "warning", "critical"]);
        assert_eq!(
            states.map(|status| verdict(status).1),
            ["Healthy", "1 server unreachable", "Quorum lost"]
        );
        assert_eq!(states.map(leader), [Some("0"), Some("0"), None]);
    }
}
