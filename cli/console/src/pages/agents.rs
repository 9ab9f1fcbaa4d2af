//! The search over agents, and one agent with `explain`.

use chancery_admin_client::text;
use chancery_api::chancery::explain::v1::{Explanation, Finding};
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{AgentDetails, GetAgentRequest, GetExplanationRequest};
use chancery_api::chancery::lock::v1::Lock;
use chancery_api::spire::api::types::Agent;
use maud::{Html, html};

use super::{Content, Page, identities, locks};
use crate::context::{Context, Problem};
use crate::html::{self, Tone, badge, chips, counted, moment, muted, or_dash, plain};

/// In a row of the list.
const SELECTORS_MAX: usize = 2;
/// With their labels, and the flags of `host list`.
const FILTERS: [(&str, &str, &str); 4] = [
    ("offline", "Offline", " -offline"),
    ("outdated", "Outdated", " -outdated"),
    (
        "expiring",
        "Locked out within a day",
        " -lockedOutWithin 24h",
    ),
    ("banned", "Locked or banned", " -banned"),
];

pub(super) async fn list(context: &Context<'_>) -> Result<Content, Problem> {
    let request = identities::search_request(context);
    let found = context
        .call(async |channel| InspectClient::new(channel).list_agents(request).await)
        .await?;
    let if_empty = match found.total {
        0 => "No host has joined yet. `chancery invite host NAME` invites one.",
        _ if identities::filter(context).is_some() => "No host matches the text and the filters.",
        _ => "No host contains this text in its ID, name or selectors.",
    };
    let body = html! {
        (html::search(context, Page::Agents, "Name, agent ID, IP address or selector", &FILTERS.map(|(name, label, _)| (name, label))))
        section { (table(context, &found.agents, if_empty)) }
        (html::pager(context, Page::Agents, &found.next_page_token))
    };
    let summary = html::found(found.matching, found.total, "host", "hosts");
    let flag = FILTERS
        .iter()
        .find(|filter| filter.0 == context.query.get("only"))
        .map_or("", |filter| filter.2);
    let department = context.query.get("department").to_lowercase();
    let flags = [("department", &*department), ("", context.query.get("q"))];
    Ok(Content {
        heading: None,
        summary,
        body,
        commands: vec![context.command(&format!("host list{flag}"), &flags)],
    })
}

pub(super) async fn one(context: &Context<'_>) -> Result<Content, Problem> {
    let request = GetAgentRequest {
        agent_id: context.query.get("id").to_owned(),
    };
    let found = context
        .call(async |channel| InspectClient::new(channel).get_agent(request).await)
        .await;
    let found = match found {
        Err(missing @ Problem::Invalid(_)) => {
            let locks = locks::of(context, context.query.get("id")).await?;
            return evicted(context, &locks).ok_or(missing);
        }
        found => found?,
    };
    let Some(
        details @ AgentDetails {
            agent: Some(agent), ..
        },
    ) = found.agents.first()
    else {
        return Err(Problem::Invalid("There is no such host.".to_owned()));
    };
    let id = text::id(agent.id.as_ref());
    let selectors: Vec<_> = context.query.all("selector").collect();
    let explained = match selectors.is_empty() {
        true => Ok(html::empty(
            "Enter the selectors of a process to see which identities it gets, and why not others. On the host, `chancery-agent explain -pid N` finds them.",
        )),
        false => explain(context, &id, &selectors).await,
    };
    let host = details.host.clone().unwrap_or_default();
    let facts = html::facts([
        ("Agent ID", html::spiffe_id(&id)),
        ("Last contact", contact(details, agent, context.now)),
        ("Address", plain(&host.address)),
        ("Conditions", chips(&host.conditions)),
        ("Attested by", plain(&agent.attestation_type)),
        (
            "Selectors",
            chips(agent.selectors.iter().map(text::selector)),
        ),
        (
            "Its SVID expires",
            moment(agent.x509svid_expires_at, context.now),
        ),
        ("Department", plain(&details.department)),
        ("Version", plain(&agent.agent_version)),
    ]);
    let locks = locks::of(context, &id).await?;
    let body = html! {
        (locks::notices(&locks, host.status == "locked", context.now))
        section { (facts) }
        (html::section("Explain", html! { (form(context, &id, &selectors)) (html::or_notice(explained)) }))
        (html::section("Entries", html! {
            (identities::table(context, &found.entries, "No entry names this host or one of its aliases as parent, so its workloads get no identity."))
            (identities::left_out(found.entries.len(), found.entry_count))
        }))
    };

    let mut commands = vec![context.command("host show", &[("", name(details, &id))])];
    if !selectors.is_empty() {
        let mut flags = vec![
            ("agent", id.as_str()),
            ("spiffeID", context.query.get("expected")),
        ];
        flags.extend(selectors.iter().map(|selector| ("selector", *selector)));
        commands.push(context.command("explain", &flags));
    }
    let summary = format!(
        "Authorized for {}",
        counted(found.entry_count, "entry", "entries")
    );
    Ok(Content {
        heading: Some(name(details, &id).to_owned()),
        summary,
        body,
        commands,
    })
}

/// The page of a host of which only a lock is left.
fn evicted(context: &Context<'_>, locks: &[Lock]) -> Option<Content> {
    let lock = locks.iter().find(|lock| !lock.host_name.is_empty())?;
    let facts = html::facts([
        ("Agent ID", html::spiffe_id(context.query.get("id"))),
        ("Department", plain(&lock.department)),
    ]);
    Some(Content {
        heading: Some(lock.host_name.clone()),
        summary: "This host was evicted or removed. Its lock keeps it from joining again."
            .to_owned(),
        body: html! { (locks::notices(locks, true, context.now)) section { (facts) } },
        commands: vec![context.command("lock show", &[("", &lock.host_name)])],
    })
}

pub(super) fn table(context: &Context<'_>, agents: &[AgentDetails], if_empty: &str) -> Html {
    let row = |details: &AgentDetails| {
        let agent = details.agent.as_ref()?;
        let (id, others) = (
            text::id(agent.id.as_ref()),
            agent.selectors.len().saturating_sub(SELECTORS_MAX),
        );
        let host = details.host.clone().unwrap_or_default();
        Some([
            html! { (link(context, &id, name(details, &id))) (html::remark(&agent.attestation_type)) },
            html! {
                (contact(details, agent, context.now)) (html::remark(&host.address))
                @for name in &host.conditions { (badge(Tone::Warning, name)) " " }
            },
            html! { span.id { (html::breakable(&agent.agent_version)) } },
            html! { (chips(agent.selectors.iter().take(SELECTORS_MAX).map(text::selector))) @if others > 0 { span.muted.whole { (others) " more" } } },
            or_dash(&details.department),
            moment(agent.x509svid_expires_at, context.now),
        ])
    };
    html::table(
        [
            "Host",
            "Last contact",
            "Version",
            "Selectors",
            "Department",
            "#SVID expires",
        ],
        agents.iter().filter_map(row),
        if_empty,
    )
}

pub(super) fn link(context: &Context<'_>, id: &str, name: &str) -> Html {
    html! { a href=(context.link(Page::Agent, &[("id", id)])) { (html::spiffe_id(name)) } }
}

fn name<'a>(details: &'a AgentDetails, id: &'a str) -> &'a str {
    details.host.as_ref().map_or(id, |host| &host.host_name)
}

fn contact(details: &AgentDetails, agent: &Agent, now: i64) -> Html {
    let status = details.host.as_ref().map_or("", |host| &host.status);
    match &details.contact {
        _ if status == "locked" || status == "removed" => badge(Tone::Bad, status),
        _ if agent.banned => badge(Tone::Bad, "banned"),
        _ if agent.x509svid_expires_at <= now => badge(Tone::Warning, "expired"),
        Some(contact) => html! { span.whole {
            @if status == "offline" { (badge(Tone::Warning, status)) " " }
            @if contact.is_connected { (badge(Tone::Good, "connected")) } @else { (html::duration(contact.age_seconds)) " ago" }
            (muted(format!(" node {}", contact.node_id)))
        } },
        None => muted("none since the servers started"),
    }
}

fn form(context: &Context<'_>, id: &str, selectors: &[&str]) -> Html {
    html! {
        form.fields action=(context.link(Page::Agent, &[])) {
            input type="hidden" name="id" value=(id);
            @for (at, selector) in selectors.iter().chain(&["", ""]).enumerate() {
                label { "Selector " (at + 1) input name="selector" value=(selector) placeholder=[(at == 0).then_some("unix:uid:1000")] spellcheck="false"; }
            }
            label { "Expected SPIFFE ID" input name="expected" value=(context.query.get("expected")) placeholder="optional" spellcheck="false"; }
            button { "Explain" }
        }
    }
}

async fn explain(context: &Context<'_>, id: &str, selectors: &[&str]) -> Result<Html, Problem> {
    let request = GetExplanationRequest {
        agent_id: id.to_owned(),
        selectors: selectors.iter().map(ToString::to_string).collect(),
        spiffe_id: context.query.get("expected").to_owned(),
    };
    let Explanation {
        matches,
        nearest,
        notes,
        ..
    } = context
        .call(async |channel| InspectClient::new(channel).get_explanation(request).await)
        .await?;
    let row = |finding: &Finding| {
        let result = match &*finding.obstacle {
            "" => badge(Tone::Good, "issued"),
            obstacle => badge(Tone::Warning, obstacle),
        };
        [
            identities::link(context, &finding.spiffe_id),
            result,
            html::prose(&finding.detail),
        ]
    };
    Ok(html! {
        (html::table(["Identity", "Result", "What is missing"], matches.iter().chain(&nearest).map(row), "No entry matches, and none comes close."))
        @for note in &notes { (html::empty(note)) }
    })
}
