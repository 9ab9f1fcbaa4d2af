//! The nodes of one cluster, and what they do.

use chancery_api::chancery::cluster::v1::{Member, StatusResponse};
use chancery_api::chancery::inspect::v1::NodeReport;
use maud::{Html, html};

use super::{Content, health};
use crate::chart;
use crate::context::{Context, Problem};
use crate::html::{self, Tone, badge, counted, moment, number, or_dash, plain, remark};

pub(super) async fn nodes(context: &Context<'_>) -> Result<Content, Problem> {
    let (status, activity) = tokio::join!(health::status(context), health::activity(context));
    let status = status?;
    let reports = activity
        .as_ref()
        .map_or(&[][..], |activity| &activity.nodes);
    let table = members(&status, reports);
    let charts = activity.map(|activity| {
        html! {
            div.charts {
                (chart::lines("Signatures", "per second", &activity.nodes, true, |sample| Some(sample.signatures)))
                (chart::lines("Attestations", "per second", &activity.nodes, true, |sample| Some(sample.attestations)))
                (chart::lines("Latency of signing calls", "ms, 95th percentile", &activity.nodes, false, |sample| sample.latency_ms))
            }
        }
    });
    let body = html! {
        (figures(&status, context.now))
        div { @if !status.conditions.is_empty() {
            (html::section("Conditions", health::conditions(status.conditions.iter().map(|found| ("", found)), context.now)))
        } }
        (html::section("Servers", table))
        (html::section("Activity", html::or_notice(charts)))
    };
    Ok(Content {
        heading: Some(format!("Cluster {}", context.connection().name())),
        summary: format!(
            "Trust domain {}, feature level {}. Node {} answers.",
            status.trust_domain, status.feature_level, status.node_id
        ),
        body,
        commands: vec![context.command("status -verbose", &[])],
    })
}

fn figures(status: &StatusResponse, now: i64) -> Html {
    let (tone, verdict) = health::verdict(status);
    let leader = match health::leader(status) {
        Some(id) => plain(format!("Node {id}")),
        None => html! { span.bad { "None" } },
    };
    let limit = status
        .outage_parts
        .first()
        .map_or("", |part| match &*part.part {
            "freshness" => "set by the limit for stale state",
            "authority" => "until the authority expires",
            "server_svid" => "until the server's SVID expires",
            "intermediate" => "until the intermediate CA expires",
            "upstream" => "until the upstream CA is needed",
            other => other,
        });
    let upstream = status
        .upstream
        .as_ref()
        .map_or("this cluster is a root CA".to_owned(), |upstream| {
            format!("below an upstream CA ({})", upstream.kind)
        });
    html::figures([
        (
            "Health",
            html! { span.(tone.class()) { (verdict) } },
            format!(
                "{} of {} servers ready",
                health::ready_nodes(status),
                status.members.len()
            ),
        ),
        ("Leader", leader, format!("term {}", status.term)),
        (
            "Without a quorum, can issue for",
            plain(html::outage_budget(status.outage_budget_seconds)),
            format!("outage budget, {limit}"),
        ),
        (
            "Next expiry of an authority",
            moment(health::next_expiry(status), now),
            upstream,
        ),
    ])
}

fn members(status: &StatusResponse, reports: &[NodeReport]) -> Html {
    let newest = status
        .members
        .iter()
        .map(|member| member.applied_index)
        .max()
        .unwrap_or(0);
    let row = |member: &Member| {
        let state = match (member.reachable, health::is_ready(member)) {
            (false, _) => badge(Tone::Bad, "no answer"),
            (_, false) => html! { (badge(Tone::Warning, "not ready")) (remark(&member.not_ready)) },
            _ => html! { (badge(Tone::Good, "ready")) (remark(&member.shortfall)) },
        };
        let report = reports
            .iter()
            .find(|report| report.node_id.to_string() == member.id);
        let lag = member
            .reachable
            .then(|| counted(newest - member.applied_index, "log entry", "log entries"));
        [
            html! { span.name.whole { "Node " (member.id) } },
            state,
            html! { @if member.role == "leader" { b { "leader" } } @else { (member.role) } },
            html! { span.id { (member.api) } (remark(&member.region)) },
            or_dash(&lag.unwrap_or_default()),
            or_dash(
                &report
                    .map(|report| number(report.connected_agents))
                    .unwrap_or_default(),
            ),
            or_dash(
                &member
                    .clock_skew_ms
                    .map(|skew| format!("{skew} ms"))
                    .unwrap_or_default(),
            ),
            or_dash(&member.key_backend),
            or_dash(&member.version),
        ]
    };
    let headings = [
        "Server",
        "State",
        "Role",
        "Address",
        "#Replication lag",
        "#Connected hosts",
        "#Clock skew",
        "Keys",
        "Version",
    ];
    html::table(
        headings,
        status.members.iter().map(row),
        "This server has not joined a cluster yet.",
    )
}
