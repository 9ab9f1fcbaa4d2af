//! Departments with their use and quotas, and role bindings.

use chancery_api::chancery::access::v1::roles_client::RolesClient;
use chancery_api::chancery::access::v1::{Binding, ListBindingsRequest};
use chancery_api::chancery::department::v1::departments_client::DepartmentsClient;
use chancery_api::chancery::department::v1::{
    Department, DepartmentName, ListDepartmentsRequest, ListDepartmentsResponse,
};
use maud::{Html, html};

use super::{Content, Page, estate, identities};
use crate::context::{Context, Problem};
use crate::html::{self, Tone, badge, chips, counted, meter, muted, plain};

const BINDINGS_MAX: usize = 200;
const USES: [&str; 3] = [
    "Entries",
    "Hosts and join tokens",
    "Signatures a second per server",
];

pub(super) async fn list(context: &Context<'_>) -> Result<Content, Problem> {
    let (all, roles) = tokio::join!(all(context), roles(context, ""));
    let all = all?;
    let row = |department: &Department| {
        let [entries, agents, signatures] = uses(department);
        let link = context.link(Page::Department, &[("name", &department.name)]);
        [
            html! { a.name href=(link) { (department.name) } (html::remark(scope(department))) },
            state(department),
            entries,
            agents,
            signatures,
        ]
    };
    let if_empty = "There are no departments here. `chancery department create` gives a team its own SPIFFE IDs, quotas and roles.";
    let body = html! {
        section { (html::table(["Department", "State", USES[0], USES[1], USES[2]], all.departments.iter().map(row), if_empty)) }
        @if let Some(own) = &all.own { (html::section(&format!("This cluster belongs to department {}", own.name), limits(own))) }
        (html::section("Roles", html::or_notice(roles)))
    };
    Ok(Content {
        heading: None,
        summary: counted(all.departments.len() as u64, "department", "departments"),
        body,
        commands: vec![
            context.command("department list", &[]),
            context.command("role list", &[]),
        ],
    })
}

pub(super) async fn one(context: &Context<'_>) -> Result<Content, Problem> {
    let name = context.query.get("name");
    let request = DepartmentName {
        name: name.to_owned(),
    };
    let department = context
        .call(async |channel| {
            DepartmentsClient::new(channel)
                .get_department(request)
                .await
        })
        .await?;
    let reports = department
        .usage
        .as_ref()
        .map_or(&[][..], |usage| &usage.clusters);
    let clusters: Vec<_> = estate::rows_of(reports).collect();
    let [entries, agents, signatures] = uses(&department);
    let body = html! {
        (html::figures([
            ("State", state(&department), String::new()),
            (USES[0], entries, String::new()),
            (USES[1], agents, String::new()),
            (USES[2], signatures, "on the server that answers".to_owned()),
        ]))
        (html::section("Identities", html::or_notice(identities::of_department(context, name).await)))
        (html::section("Limits", limits(&department)))
        (html::section("Clusters", estate::table(&clusters, context.now, "It has no cluster of its own. `chancery invite department` invites one.")))
        (html::section("Roles", html::or_notice(roles(context, name).await)))
    };
    Ok(Content {
        heading: Some(department.name.clone()),
        summary: format!("Its SPIFFE IDs are below {}", scope(&department)),
        body,
        commands: vec![
            context.command("department show", &[("", name)]),
            context.command("role list", &[("department", name)]),
        ],
    })
}

pub(super) async fn all(context: &Context<'_>) -> Result<ListDepartmentsResponse, Problem> {
    context
        .call(async |channel| {
            DepartmentsClient::new(channel)
                .list_departments(ListDepartmentsRequest {})
                .await
        })
        .await
}

async fn roles(context: &Context<'_>, department: &str) -> Result<Html, Problem> {
    let request = ListBindingsRequest {
        department: department.to_owned(),
    };
    let bindings = context
        .call(async |channel| RolesClient::new(channel).list_bindings(request).await)
        .await?
        .bindings;
    let row = |binding: &Binding| {
        let department = if binding.department.is_empty() {
            muted("all")
        } else {
            plain(&binding.department)
        };
        [
            html::spiffe_id(&binding.subject),
            plain(&binding.role),
            department,
        ]
    };
    let if_empty =
        "Nobody has a role yet. `chancery role bind` gives one to a person, a group or a CI job.";
    Ok(html! {
        (html::table(["Subject", "Role", "Department"], bindings.iter().take(BINDINGS_MAX).map(row), if_empty))
        (identities::left_out(BINDINGS_MAX, bindings.len() as u64))
    })
}

fn scope(department: &Department) -> &str {
    if department.prefix.is_empty() {
        &department.trust_domain
    } else {
        &department.prefix
    }
}

fn state(department: &Department) -> Html {
    match department.suspended {
        true => badge(Tone::Bad, "suspended"),
        false => badge(Tone::Good, "active"),
    }
}

/// In the order of [`USES`].
fn uses(department: &Department) -> [Html; 3] {
    let (usage, limits) = (
        department.usage.clone().unwrap_or_default(),
        department.limits.clone().unwrap_or_default(),
    );
    [
        meter(usage.entries, limits.max_entries),
        meter(
            usage.agents.saturating_add(usage.join_tokens),
            limits.max_agents,
        ),
        meter(
            usage.signatures_per_second,
            limits.max_signatures_per_second,
        ),
    ]
}

fn limits(department: &Department) -> Html {
    let limits = department.limits.clone().unwrap_or_default();
    let list = |values: &[String]| {
        if values.is_empty() {
            muted("none")
        } else {
            chips(values)
        }
    };
    let policy = chancery_admin_client::estate::policy_fields(&limits);
    html::facts(
        [
            ("Longest SVID", plain(html::duration(limits.max_ttl))),
            ("DNS suffixes", list(&limits.dns_suffixes)),
            ("Other parents", list(&limits.allowed_parents)),
            ("May federate with", list(&limits.federates_with)),
        ]
        .into_iter()
        .chain(policy.into_iter().map(|(name, text)| (name, plain(text)))),
    )
}
