//! The search over entries, and one SPIFFE ID.

use chancery_admin_client::text;
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{
    Count, EntryDetails, Filter, GetIdentityRequest, ListEntriesResponse, SearchRequest,
};
use chancery_api::spire::api::types::Entry;
use maud::{Html, html};

use super::{Content, Page, agents, audit, locks};
use crate::context::{Caller, Context, Problem};
use crate::html::{self, Tone, badge, chips, counted, moment, or_dash, plain};

pub(super) async fn list(context: &Context<'_>) -> Result<Content, Problem> {
    let wanted = context.query.get("q");
    let hides_hosts = wanted.is_empty() && context.query.get("only").is_empty();
    let mut request = search_request(context);
    request.filter.get_or_insert_default().workloads = hides_hosts;
    let found = find(context, request).await?;
    let if_empty = match found.total {
        0 => {
            "There are no entries yet. Create one with `chancery entry create`, or many with `chancery apply`."
        }
        _ if filter(context).is_some() => "No entry matches the text and the filters.",
        _ if hides_hosts => "There is no entry for a workload.",
        _ => {
            "No entry contains this text in its ID, SPIFFE ID, parent, selectors, DNS names or hint."
        }
    };
    let may_hide = |count: Count| hides_hosts && count.counted < found.total;
    let department = ("department", context.query.get("department"));
    let body = html! {
        (html::search(context, Page::Identities, "SPIFFE ID, parent, selector, DNS name or hint", &[("all", "All entries"), ("admin", "Administrators"), ("downstream", "Downstream servers")]))
        section {
            (table(context, &found.entries, if_empty))
            @if found.matching.is_some_and(may_hide) { p.empty {
                "Entries that only name a host or a downstream server are hidden. "
                a.inline href=(context.link(Page::Identities, &[("only", "all"), department])) { "Show all entries" }
            } }
        }
        (html::pager(context, Page::Identities, &found.next_page_token))
    };
    let prefix = if wanted.starts_with("spiffe://") {
        wanted
    } else {
        ""
    };
    Ok(Content {
        heading: None,
        summary: html::found(
            found.matching,
            found.total,
            "registration entry",
            "registration entries",
        ),
        body,
        commands: vec![context.command("entry list", &[("spiffeIDPrefix", prefix)])],
    })
}

pub(super) async fn one(context: &Context<'_>, caller: &Caller) -> Result<Content, Problem> {
    let id = context.query.get("id");
    let request = GetIdentityRequest {
        spiffe_id: id.to_owned(),
    };
    let found = context
        .call(async |channel| InspectClient::new(channel).get_identity(request).await)
        .await?;
    let locks = locks::of(context, id).await?;
    let is_stopped = |why| found.entries.iter().any(|details| details.stopped == why);
    let flags = [("spiffeID", id), ("log", "admin")];
    let history = match caller.audits_some {
        true => {
            audit::events(
                context,
                Page::Identity,
                &flags,
                "The audit logs have no change of this identity.",
            )
            .await
        }
        false => html::empty("The history needs the role auditor or a higher one."),
    };
    let body = html! {
        (locks::notices(&locks, is_stopped("locked"), context.now))
        div { @if is_stopped("suspended") { (html::notice(Tone::Bad, "Its department is suspended, so no server issues this identity.")) } }
        (html::section("Entries", html! {
            @if found.entries.is_empty() { p.empty {
                "No entry that you may see has exactly this SPIFFE ID. "
                a.inline href=(context.link(Page::Identities, &[("q", id)])) { "Search for similar ones" }
            } }
            @for details in &found.entries { @if let Some(entry) = &details.entry { (facts(context, details, entry)) } }
            (left_out(found.entries.len(), found.entry_count))
        }))
        (html::section("Hosts that may request it", html! {
            (agents::table(context, &found.agents, "No host matches the parents of these entries, so no workload gets this identity."))
            (left_out(found.agents.len(), found.agent_count))
        }))
        (html::section("History", history))
        @if caller.audits_some { p.pager { a href=(context.link(Page::Audit, &[("name", id), ("log", "issuance"), ("since", "1h")])) { "SVIDs issued in the last hour" } } }
    };
    Ok(Content {
        heading: Some(id.to_owned()),
        summary: format!(
            "{}, {}",
            counted(found.entry_count, "entry", "entries"),
            counted(found.agent_count, "host", "hosts")
        ),
        body,
        commands: vec![
            context.command("entry show", &flags[..1]),
            context.command("audit search", &flags),
        ],
    })
}

/// The first page of a department's entries for workloads.
pub(super) async fn of_department(context: &Context<'_>, name: &str) -> Result<Html, Problem> {
    let filter = Filter {
        department: name.to_owned(),
        workloads: true,
        ..Filter::default()
    };
    let request = SearchRequest {
        filter: Some(filter),
        ..SearchRequest::default()
    };
    let found = find(context, request).await?;
    let if_empty = "It has no entry for a workload in this cluster.";
    Ok(html! {
        (table(context, &found.entries, if_empty))
        p.pager {
            a href=(context.link(Page::Agents, &[("department", name)])) { "Its hosts" }
            @if !found.next_page_token.is_empty() {
                a rel="next" href=(context.link(Page::Identities, &[("department", name), ("page", &found.next_page_token)])) { "Next page" }
            }
        }
    })
}

async fn find(
    context: &Context<'_>,
    request: SearchRequest,
) -> Result<ListEntriesResponse, Problem> {
    let call = async |channel| InspectClient::new(channel).list_entries(request).await;
    context.call(call).await
}

pub(super) fn search_request(context: &Context<'_>) -> SearchRequest {
    SearchRequest {
        text: context.query.get("q").to_owned(),
        page_token: context.query.get("page").to_owned(),
        filter: filter(context),
    }
}

/// `None` if the user has chosen none.
pub(super) fn filter(context: &Context<'_>) -> Option<Filter> {
    filter_of(context.query.get("only"), context.query.get("department"))
}

pub(super) fn filter_of(only: &str, department: &str) -> Option<Filter> {
    let filter = Filter {
        // Names of departments have no capitals.
        department: department.to_lowercase(),
        offline: only == "offline",
        outdated: only == "outdated",
        locked_out_within: (only == "expiring").then_some(24 * 3_600),
        banned: only == "banned",
        admin: only == "admin",
        downstream: only == "downstream",
        ..Filter::default()
    };
    (filter != Filter::default()).then_some(filter)
}

pub(super) fn table(context: &Context<'_>, entries: &[EntryDetails], if_empty: &str) -> Html {
    let row = |details: &EntryDetails| {
        let entry = details.entry.as_ref()?;
        Some([
            html! { (link(context, &text::id(entry.spiffe_id.as_ref()))) " " (marks(details, entry, context.now)) (html::remark(&entry.hint)) },
            parent(context, details, entry),
            chips(entry.selectors.iter().map(text::selector)),
            or_dash(&details.department),
            or_dash(&details.set),
        ])
    };
    html::table(
        ["SPIFFE ID", "Parent", "Selectors", "Department", "Set"],
        entries.iter().filter_map(row),
        if_empty,
    )
}

pub(super) fn link(context: &Context<'_>, id: &str) -> Html {
    html! { a href=(context.link(Page::Identity, &[("id", id)])) { (html::spiffe_id(id)) } }
}

/// Says so if a list is only the beginning.
pub(super) fn left_out(shown: usize, all: u64) -> Html {
    html! { @if all > shown as u64 { (html::empty(&format!("These are the first {shown} of {}.", html::number(all)))) } }
}

/// An agent that has not attested, or was evicted, has no page.
fn parent(context: &Context<'_>, details: &EntryDetails, entry: &Entry) -> Html {
    let id = text::id(entry.parent_id.as_ref());
    match entry.parent_id.as_ref().map_or("", |id| &id.path) {
        "/spire/server" => html::muted("server (node alias)"),
        _ if !details.parent_host_name.is_empty() => {
            agents::link(context, &id, &details.parent_host_name)
        }
        path if path.starts_with("/spire/agent/") => html::spiffe_id(&id),
        _ => link(context, &id),
    }
}

fn marks(details: &EntryDetails, entry: &Entry, now: i64) -> Html {
    let marks = [
        (
            !details.stopped.is_empty(),
            Tone::Bad,
            details.stopped.as_str(),
        ),
        (entry.admin, Tone::Warning, "admin"),
        (entry.downstream, Tone::Plain, "downstream"),
        (entry.store_svid, Tone::Plain, "stored"),
        (
            entry.expires_at != 0 && entry.expires_at <= now,
            Tone::Bad,
            "expired",
        ),
    ];
    html! { @for (applies, tone, text) in marks { @if applies { (badge(tone, text)) " " } } }
}

fn facts(context: &Context<'_>, details: &EntryDetails, entry: &Entry) -> Html {
    let ttl = |seconds: i32| {
        if seconds == 0 {
            "default".to_owned()
        } else {
            html::duration(seconds)
        }
    };
    html::facts([
        (
            "Entry ID",
            html! { code { (entry.id) } " " (marks(details, entry, context.now)) },
        ),
        ("Parent", parent(context, details, entry)),
        (
            "Selectors",
            chips(entry.selectors.iter().map(text::selector)),
        ),
        (
            "Lifetime of SVIDs",
            plain(format!(
                "X.509 {}, JWT {}",
                ttl(entry.x509_svid_ttl),
                ttl(entry.jwt_svid_ttl)
            )),
        ),
        ("DNS names", chips(&entry.dns_names)),
        (
            "IP addresses",
            chips(entry.svid_values.iter().flat_map(|v| &v.ip_addresses)),
        ),
        (
            "Subject fields",
            chips(entry.svid_values.iter().flat_map(|v| &v.subject)),
        ),
        (
            "Claims",
            chips(entry.svid_values.iter().flat_map(|v| &v.claims)),
        ),
        ("Federates with", chips(&entry.federates_with)),
        ("Hint", plain(&entry.hint)),
        ("Department", plain(&details.department)),
        ("Set", plain(&details.set)),
        (
            "Expires",
            html! { @if entry.expires_at != 0 { (moment(entry.expires_at, context.now)) } },
        ),
        (
            "Created",
            html! { (moment(entry.created_at, context.now)) (html::muted(format!(", revision {}", entry.revision_number))) },
        ),
    ])
}
