//! All clusters as a tree: those that the console calls, and those that report to them.

use chancery_admin_client::in_tree_order;
use chancery_api::chancery::cluster::v1::cluster_client::ClusterClient;
use chancery_api::chancery::cluster::v1::{Child, ClusterReport, ListChildrenRequest};
use futures::future::join_all;
use maud::{Html, html};

use super::{Content, Page, departments, health, upkeep};
use crate::context::{Context, Problem};
use crate::html::{self, Tone, badge, counted, moment, muted, number, or_dash, plain, remark};

/// A cluster in the tree.
#[derive(Clone, Default)]
pub(super) struct Row {
    depth: usize,
    report: ClusterReport,
    /// Its own page, if the console calls it.
    link: Option<String>,
    has_counts: bool,
    /// Why its report is missing.
    problem: Option<Problem>,
    /// Only a cluster that the console calls has one. A report does not name the leader.
    live: Option<Live>,
}

/// What the status of a cluster has beyond a report.
#[derive(Clone)]
struct Live {
    verdict: String,
    /// `node 1 is the leader`.
    leader: String,
}

/// What one connection returned.
#[derive(Default)]
struct Answer {
    /// Missing if the user sees only some departments.
    own: Option<Row>,
    has_parent: bool,
    /// The rows below it.
    below: Vec<Row>,
}

pub(super) async fn tree(context: &Context<'_>) -> Content {
    let contexts: Vec<_> = context.all().collect();
    let answers = join_all(contexts.iter().map(answer));
    let (answers, upkeep) = tokio::join!(answers, upkeep::figures(context));
    let rows = joined(answers);

    let reports = || rows.iter().map(|row| &row.report);
    let conditions: Vec<_> = reports()
        .flat_map(|report| report.conditions.iter().map(move |c| (name(report), c)))
        .collect();
    let problems: Vec<_> = rows
        .iter()
        .filter_map(|row| Some((name(&row.report), row.problem.as_ref()?)))
        .collect();
    let no_conditions = match context.cluster().known_caller() {
        _ if !problems.is_empty() => {
            "The conditions of a cluster that does not answer are unknown."
        }
        Some(caller) if !caller.views_all => {
            "No cluster of your departments reports a condition. Your role does not show those of other clusters."
        }
        _ => "No cluster reports a condition.",
    };
    let body = html! {
        div { @if !rows.is_empty() { (totals(&rows, context.now)) } }
        div { @if let Some(figures) = &upkeep { h2.caption { "In cluster " (context.connection().name()) } (figures) } }
        div { @for (name, problem) in &problems {
            @let verb = if matches!(problem, Problem::Unavailable(_)) { " does not answer" } else { "" };
            (html::notice(Tone::Bad, &format!("Cluster {name}{verb}: {}", problem.text())))
        } }
        (html::section("Clusters", table(&rows, context.now, "None of your departments has a cluster of its own. Their entries and hosts are on the other pages.")))
        (html::section("Conditions", html! {
            @if conditions.is_empty() { (html::empty(no_conditions)) }
            (health::conditions(conditions.iter().copied(), context.now))
        }))
    };
    let mut commands = match context.cluster().known_caller() {
        Some(caller) if !caller.views_all => vec![context.command("department list", &[])],
        _ => vec![
            context.command("status", &[]),
            context.command("cluster children", &[]),
        ],
    };
    commands.extend(
        ["host list -offline", "host list -banned", "invite list"]
            .map(|verb| context.command(verb, &[])),
    );
    Content {
        heading: None,
        summary: "Your clusters, with each downstream cluster under its parent.".to_owned(),
        body,
        commands,
    }
}

/// The rows of the reports of one downstream cluster, or of one department.
pub(super) fn rows_of(reports: &[ClusterReport]) -> impl Iterator<Item = Row> {
    let rows = in_tree_order(reports).into_iter();
    rows.map(|(depth, report)| Row {
        depth,
        report: report.clone(),
        has_counts: true,
        ..Row::default()
    })
}

pub(super) fn table(rows: &[Row], now: i64, if_empty: &str) -> Html {
    let row = |row: &Row| {
        let report = &row.report;
        let known = |count: u64| {
            if row.has_counts {
                plain(number(count))
            } else {
                or_dash("")
            }
        };
        let label = html! {
            @match &row.link { Some(link) => a.name href=(link) { (name(report)) }, None => span.name { (name(report)) } }
            (remark(&report.trust_domain))
        };
        [
            html::branch(row.depth, label),
            html! { (badge(tone(row), &report.health)) @if report.suspended { " " (badge(Tone::Bad, "suspended")) } },
            or_dash(&report.department),
            match report.nodes {
                0 => or_dash(""),
                nodes if report.health == "unknown" => muted(format!("? of {nodes}")),
                nodes => {
                    html! {
                        span.whole { (report.ready_nodes) (muted(format!(" of {nodes}"))) }
                        @if let Some(live) = &row.live { (remark(&live.leader)) }
                    }
                }
            },
            known(report.entries),
            known(report.agents),
            html! { span.whole { (or_dash(&report.outage_budget_seconds.map(html::outage_budget).unwrap_or_default())) } },
            moment(report.next_expiry, now),
            match (&row.link, report.nodes) {
                (_, 0) => or_dash(""),
                (Some(_), _) => muted("live"),
                (None, _) => muted(moment(now - report.age_seconds.max(1), now)),
            },
        ]
    };
    let headings = [
        "Cluster",
        "Health",
        "Department",
        "#Ready servers",
        "#Entries",
        "#Hosts",
        "#Outage budget",
        "#Authority expires",
        "#Reported",
    ];
    html::table(headings, rows.iter().map(row), if_empty)
}

async fn answer(context: &Context<'_>) -> Answer {
    let own = Row {
        report: ClusterReport {
            name: context.connection().name().to_owned(),
            ..ClusterReport::default()
        },
        link: Some(context.link(Page::Cluster, &[])),
        ..Row::default()
    };
    try_answer(context, own.clone())
        .await
        .unwrap_or_else(|problem| {
            let health = if matches!(problem, Problem::Unavailable(_)) {
                "no answer"
            } else {
                "refused"
            }
            .to_owned();
            let report = ClusterReport {
                health,
                ..own.report
            };
            Answer {
                own: Some(Row {
                    report,
                    problem: Some(problem),
                    ..own
                }),
                ..Answer::default()
            }
        })
}

async fn try_answer(context: &Context<'_>, own: Row) -> Result<Answer, Problem> {
    if !context.caller().await?.views_all {
        let departments = departments::all(context).await?.departments;
        let usages = departments
            .iter()
            .filter_map(|department| department.usage.as_ref());
        return Ok(Answer {
            below: usages.flat_map(|usage| rows_of(&usage.clusters)).collect(),
            ..Answer::default()
        });
    }

    let children = context.call(async |channel| {
        ClusterClient::new(channel)
            .list_children(ListChildrenRequest {})
            .await
    });
    let (status, activity, children) =
        tokio::join!(health::status(context), health::activity(context), children);
    let status = status?;
    let counts = activity
        .as_ref()
        .map_or((0, 0), |activity| (activity.entries, activity.agents));
    let live = Live {
        verdict: health::verdict(&status).1,
        leader: match health::leader(&status) {
            Some(id) => format!("node {id} is the leader"),
            None => "no leader".to_owned(),
        },
    };
    let report = ClusterReport {
        health: health::of(&status).to_owned(),
        nodes: status.members.len() as u32,
        ready_nodes: health::ready_nodes(&status) as u32,
        entries: counts.0,
        agents: counts.1,
        outage_budget_seconds: Some(status.outage_budget_seconds),
        next_expiry: health::next_expiry(&status),
        cluster_id: status.cluster_id,
        trust_domain: status.trust_domain,
        conditions: status.conditions,
        ..own.report
    };
    let (mut children, problem) = children.map_or_else(
        |problem| (Vec::new(), Some(problem)),
        |list| (list.children, None),
    );
    children.sort_by(|a, b| child_name(a).cmp(child_name(b)));
    Ok(Answer {
        own: Some(Row {
            report,
            has_counts: activity.is_ok(),
            live: Some(live),
            problem,
            ..own
        }),
        has_parent: status
            .upstream
            .is_some_and(|upstream| upstream.kind == "parent"),
        below: children
            .iter()
            .flat_map(rows_of_child)
            .map(|row| Row {
                depth: row.depth + 1,
                ..row
            })
            .collect(),
    })
}

fn child_name(child: &Child) -> &str {
    let reported = child.reports.first().map_or("", |report| &report.name);
    [reported, &child.name, &child.spiffe_id]
        .into_iter()
        .find(|name| !name.is_empty())
        .unwrap_or_default()
}

fn rows_of_child(child: &Child) -> Vec<Row> {
    if !child.reports.is_empty() {
        return rows_of(&child.reports).collect();
    }
    let report = ClusterReport {
        cluster_id: child.cluster_id.clone(),
        name: child_name(child).to_owned(),
        health: "no report".to_owned(),
        next_expiry: child.cas.first().map_or(0, |ca| ca.expires_at),
        ..ClusterReport::default()
    };
    vec![Row {
        report,
        ..Row::default()
    }]
}

/// One tree. A cluster that the console calls takes the place of its report.
fn joined(mut answers: Vec<Answer>) -> Vec<Row> {
    answers.sort_by_key(|answer| answer.has_parent);
    let mut rows: Vec<Row> = Vec::new();
    for answer in answers {
        let id = answer.own.as_ref().map_or("", |own| &own.report.cluster_id);
        let reported = rows
            .iter_mut()
            .find(|row| !id.is_empty() && row.report.cluster_id == id);
        match (answer.own, reported) {
            (Some(own), Some(row)) => {
                let (department, suspended) = (
                    std::mem::take(&mut row.report.department),
                    row.report.suspended,
                );
                *row = Row {
                    depth: row.depth,
                    report: ClusterReport {
                        department,
                        suspended,
                        ..own.report
                    },
                    ..own
                };
            }
            (own, _) => rows.extend(own.into_iter().chain(answer.below)),
        }
    }
    rows
}

fn totals(rows: &[Row], now: i64) -> Html {
    let reports = || rows.iter().map(|row| &row.report);
    let sum = |count: fn(&ClusterReport) -> u64| reports().map(count).fold(0, u64::saturating_add);
    let (tone, headline, details) = headline(rows);
    let budget = reports()
        .filter_map(|report| report.outage_budget_seconds)
        .min();
    let expiry = reports()
        .map(|report| (report.next_expiry, name(report)))
        .filter(|expiry| expiry.0 != 0)
        .min();
    let (expires_at, expiring) = expiry.unwrap_or_default();
    html::figures([
        (
            "Health",
            html! { span.(tone.class()) { (headline) } },
            details,
        ),
        match rows.iter().any(|row| row.has_counts) {
            true => (
                "Entries",
                plain(number(sum(|report| report.entries))),
                format!(
                    "on {}",
                    counted(sum(|report| report.agents), "host", "hosts")
                ),
            ),
            false => ("Entries", or_dash(""), "unknown".to_owned()),
        },
        (
            "Without a quorum, can issue for",
            or_dash(&budget.map(html::outage_budget).unwrap_or_default()),
            "the shortest outage budget".to_owned(),
        ),
        (
            "Next expiry of an authority",
            moment(expires_at, now),
            expiring.to_owned(),
        ),
    ])
}

/// The state of the cluster that is worst off, or else of the first: its tone, a few words, and a remark.
fn headline(rows: &[Row]) -> (Tone, String, String) {
    let mut troubled = Vec::from_iter(rows.iter().filter(|row| tone(row) >= Tone::Warning));
    troubled.sort_by_key(|row| std::cmp::Reverse(tone(row)));
    let Some(row) = troubled.first().copied().or(rows.first()) else {
        return (Tone::Plain, String::new(), String::new());
    };
    let report = &row.report;
    let mut details = Vec::new();
    if report.nodes > 0 && report.health != "unknown" {
        let (ready, nodes) = (report.ready_nodes, report.nodes);
        details.push(format!("{ready} of {nodes} servers ready"));
    }
    details.extend(row.live.as_ref().map(|live| live.leader.clone()));
    let mut remark = format!("cluster {}", name(report));
    if !details.is_empty() {
        remark += &format!(": {}", details.join(", "));
    }
    if troubled.len() > 1 {
        let more = troubled.len() as u64 - 1;
        let more = counted(more, "more cluster has", "more clusters have");
        remark += &format!("; {more} a problem");
    }
    (tone(row), verdict(row), remark)
}

fn verdict(row: &Row) -> String {
    let report = &row.report;
    let missing = report.nodes.saturating_sub(report.ready_nodes);
    match (&row.live, &*report.health) {
        (Some(live), _) => live.verdict.clone(),
        (None, "no answer") => "No answer".to_owned(),
        (None, "refused") => "Access refused".to_owned(),
        (None, "unknown") => "Stopped reporting".to_owned(),
        (None, "no report") => "No report".to_owned(),
        _ if missing > 0 => format!("{} not ready", counted(missing.into(), "server", "servers")),
        (None, "healthy") => "Healthy".to_owned(),
        (None, health) if report.conditions.is_empty() => format!("Reports {health}"),
        _ => health::of_conditions(&report.conditions).1,
    }
}

fn tone(row: &Row) -> Tone {
    match &*row.report.health {
        "no answer" => Tone::Bad,
        // SPIRE's servers never send one.
        "no report" => Tone::Plain,
        health => Tone::of(health),
    }
}

fn name(report: &ClusterReport) -> &str {
    [&report.name, &report.department, &report.cluster_id]
        .into_iter()
        .find(|name| !name.is_empty())
        .map_or("", |name| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(id: &str, depth: usize, is_called: bool) -> Row {
        let report = ClusterReport {
            cluster_id: id.into(),
            ..ClusterReport::default()
        };
        Row {
            depth,
            report,
            link: is_called.then(String::new),
            ..Row::default()
        }
    }

    #[test]
    fn headline_is_that_of_the_worst_cluster() {
        let with = |name: &str, health: &str, ready_nodes, nodes| {
            let mut row = row(name, 0, false);
            row.report.health = health.into();
            (row.report.ready_nodes, row.report.nodes) = (ready_nodes, nodes);
            row
        };
        let rows = [
            with("a", "healthy", 3, 3),
            with("b", "warning", 2, 3),
            with("c", "no answer", 0, 0),
        ];
        let shown = [1, 2, 3].map(|count| {
            let (tone, words, remark) = headline(&rows[..count]);
            format!("{tone:?}: {words}; {remark}")
        });
        assert_eq!(
            shown,
            [
                "Good: Healthy; cluster a: 3 of 3 servers ready",
                "Warning: 1 server not ready; cluster b: 2 of 3 servers ready",
                "Bad: No answer; cluster c; 1 more cluster has a problem"
            ]
        );
    }

    #[test]
    fn joined_called_department_takes_the_place_of_its_report() {
        let department = Answer {
            own: Some(row("a", 0, true)),
            has_parent: true,
            below: vec![row("a1", 1, false)],
        };
        let below = vec![row("a", 1, false), row("a1", 2, false), row("b", 1, false)];
        let root = Answer {
            own: Some(row("root", 0, true)),
            has_parent: false,
            below,
        };

        let rows = joined(vec![department, root]);

        let shape: Vec<_> = rows
            .iter()
            .map(|row| (&*row.report.cluster_id, row.depth, row.link.is_some()))
            .collect();
        assert_eq!(
            shape,
            [
                ("root", 0, true),
                ("a", 1, true),
                ("a1", 2, false),
                ("b", 1, false)
            ]
        );
    }
}
