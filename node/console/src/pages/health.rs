//! The health of a cluster and its conditions, for the estate and the cluster's own page.

use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{Condition, Member, StatusRequest, StatusResponse};
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{GetActivityRequest, GetActivityResponse};
use chancery_conditions::catalogue;
use maud::{Markup, html};

use crate::context::{Context, Problem};
use crate::html::{Tone, badge, moment, prose};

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

/// `cluster` is empty on the cluster's own page.
pub(super) fn condition(cluster: &str, condition: &Condition, now: i64) -> Markup {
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
                @if !cluster.is_empty() { b { (cluster) } " " }
                code { (condition.name) }
                @if condition.since != 0 { span.muted { " began " (moment(condition.since.min(now - 1), now)) } }
            }
            p { (prose(&condition.cause)) }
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
