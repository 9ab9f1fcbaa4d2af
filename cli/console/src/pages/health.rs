//! The health of a cluster and its conditions, for the estate and the cluster's own page.

use std::collections::{BTreeMap, BTreeSet};

use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{Condition, Member, StatusRequest, StatusResponse};
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{GetActivityRequest, GetActivityResponse};
use chancery_conditions::catalogue;
use maud::{Html, html};

use crate::context::{Context, Problem};
use crate::html::{Tone, badge, moment, prose};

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
    let ready = ready_nodes(status);
    let voters = status
        .members
        .iter()
        .filter(|member| member.role != "learner");
    let (answering, silent): (Vec<_>, Vec<_>) = voters.partition(|member| member.reachable);
    if ready == 0
        || answering.len() <= silent.len()
        || status.conditions.iter().any(|c| c.severity == "critical")
    {
        "critical"
    } else if ready < status.members.len()
        || status.leader.is_none()
        || !status.conditions.is_empty()
    {
        "warning"
    } else {
        "healthy"
    }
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

/// Each kind once, the critical ones first. The name of the cluster is empty on its own page.
pub(super) fn conditions<'a>(
    all: impl IntoIterator<Item = (&'a str, &'a Condition)>,
    now: i64,
) -> Html {
    let mut kinds = BTreeMap::<_, (&Condition, Causes<'_>)>::new();
    for (cluster, found) in all {
        let (_, causes) = kinds
            .entry((found.severity != "critical", &found.name))
            .or_insert((found, Causes::new()));
        causes.entry(&found.cause).or_default().insert(cluster);
    }
    html! {
        ul.conditions { @for (first, causes) in kinds.values().take(KINDS_MAX) { (condition(first, causes, now)) } }
        @if kinds.len() > KINDS_MAX { p.empty { "And " (kinds.len() - KINDS_MAX) " more." } }
    }
}

fn condition(condition: &Condition, causes: &Causes<'_>, now: i64) -> Html {
    // Reports of downstream clusters leave out the remedy.
    let kind = catalogue::of_server().find(|kind| kind.name == condition.name);
    let (remedy, runbook) = match kind {
        Some(kind) if condition.remedy.is_empty() => (kind.remedy, kind.runbook),
        _ => (condition.remedy.as_str(), condition.runbook.as_str()),
    };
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
    fn of_members_that_do_not_answer_is_worse_before_any_condition_is_raised() {
        let with = |answering: usize| {
            let member = |at| Member {
                role: "voter".into(),
                reachable: at < answering,
                ..Member::default()
            };
            of(&StatusResponse {
                members: (0..3).map(member).collect(),
                leader: Some("1".into()),
                ..StatusResponse::default()
            })
        };
        assert_eq!([3, 2, 1].map(with), ["healthy", "warning", "critical"]);
    }
}
