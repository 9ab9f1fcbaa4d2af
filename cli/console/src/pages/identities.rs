//! The search over entries, and one SPIFFE ID.

use chancery_admin_client::text;
use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{
    EntryDetails, Filter, GetIdentityRequest, ListEntriesResponse, SearchRequest,
};
use chancery_api::spire::api::types::Entry;
use maud::{Html, html};

use super::{Content, Page, agents, audit};
use crate::context::{Caller, Context, Problem};
use crate::html::{self, Tone, badge, chips, counted, moment, or_dash, plain};

/// Servers cannot filter for workloads, so the console reads up to this many of their pages for one of its own.
const CALLS_MAX: usize = 40;
/// With this many rows, it reads no further page.
const ROWS_MIN: usize = 25;

pub(super) async fn list(context: &Context<'_>) -> Result<Content, Problem> {
    let wanted = context.query.get("q");
    let hides_hosts = wanted.is_empty() && context.query.get("only").is_empty();
    let (mut next, mut entries) = (search_request(context), Vec::new());
    let (mut found, mut read) = (ListEntriesResponse::default(), 0);
    for _ in 0..CALLS_MAX {
        let call = async |channel| InspectClient::new(channel).list_entries(next.clone()).await;
        found = context.call(call).await?;
        read += found.entries.len();
        entries.append(&mut found.entries);
        entries.retain(|details| !(hides_hosts && names_host(details)));
        next.page_token.clone_from(&found.next_page_token);
        if next.page_token.is_empty() || entries.len() >= ROWS_MIN {
            break;
        }
    }
    entries.sort_by_key(names_host);
    let hidden = (read - entries.len()) as u64;
    let [department, page] = ["department", "page"].map(|name| (name, context.query.get(name)));
    let if_empty = match found.total {
        0 => {
            "There are no entries yet. Create one with `chancery entry create`, or many with `chancery apply`."
        }
        _ if hidden > 0 => "This page has no entry for a workload.",
        _ if filter(context).is_some() => "No entry matches the text and the filters.",
        _ => {
            "No entry contains this text in its ID, SPIFFE ID, parent, selectors, DNS names or hint."
        }
    };
    let body = html! {
        (html::search(context, Page::Identities, "SPIFFE ID, parent, selector, DNS name or hint", &[("all", "All entries"), ("admin", "Administrators"), ("downstream", "Downstream servers")]))
        section {
            (table(context, &entries, if_empty))
            @if hidden > 0 { p.empty {
                "Hidden: " (counted(hidden, "entry that only names", "entries that only name")) " a host or a downstream server. "
                a.inline href=(context.link(Page::Identities, &[("only", "all"), department, page])) { "Show all entries" }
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
        summary: counted(found.total, "registration entry", "registration entries"),
        body,
        commands: vec![context.command("entry show", &[("spiffeIDPrefix", prefix)])],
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
    let flags = [("spiffeID", id), ("log", "admin")];
    let history = match caller.audits_some {
        true => {
            audit::events(
                context,
                &flags,
                "The audit logs have no change of this identity.",
            )
            .await
        }
        false => html::empty("The history needs the role auditor or a higher one."),
    };
    let body = html! {
        (html::section("Entries", html! {
            @if found.entries.is_empty() { (html::empty("No entry that you may see has this SPIFFE ID.")) }
            @for details in &found.entries { @if let Some(entry) = &details.entry { (facts(context, details, entry)) } }
            (left_out(found.entries.len(), found.entry_count))
        }))
        (html::section("Hosts that may request it", html! {
            (agents::table(context, &found.agents, "No host matches the parents of these entries, so no workload gets this identity."))
            (left_out(found.agents.len(), found.agent_count))
        }))
        (html::section("History", history))
        @if caller.audits_some { p.pager { a href=(context.link(Page::Audit, &[("spiffeID", id), ("log", "issuance"), ("since", "1h")])) { "SVIDs issued in the last hour" } } }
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
        department: department.to_owned(),
        offline: only == "offline",
        outdated: only == "outdated",
        locked_out_within: (only == "expiring").then_some(24 * 3_600),
        banned: only == "banned",
        admin: only == "admin",
        downstream: only == "downstream",
    };
    (filter != Filter::default()).then_some(filter)
}

pub(super) fn table(context: &Context<'_>, entries: &[EntryDetails], if_empty: &str) -> Html {
    let row = |details: &EntryDetails| {
        let entry = details.entry.as_ref()?;
        Some([
            html! { (link(context, &text::id(entry.spiffe_id.as_ref()))) " " (marks(entry, context.now)) (html::remark(&entry.hint)) },
            parent(context, entry),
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

/// Whether it is a node alias, or what an invitation creates for a host or for a department's server.
fn names_host(details: &EntryDetails) -> bool {
    details.entry.as_ref().is_some_and(|entry| {
        let [path, parent] =
            [&entry.spiffe_id, &entry.parent_id].map(|id| id.as_ref().map_or("", |id| &id.path));
        // With any other selectors, a process could receive the identity.
        let has_only = |selector: &str| entry.selectors.iter().map(text::selector).eq([selector]);
        let of_parent = format!("spiffe_id:{}", text::id(entry.parent_id.as_ref()));
        let is_alias = !entry.downstream && (parent == "/spire/server" || has_only(&of_parent));
        let is_server = path.starts_with("/chancery/departments/")
            && parent.starts_with("/spire/agent/join_token/")
            && has_only("chancery:node");
        !entry.admin && (is_alias || is_server)
    })
}

fn parent(context: &Context<'_>, entry: &Entry) -> Html {
    let id = text::id(entry.parent_id.as_ref());
    match entry.parent_id.as_ref().map_or("", |id| &id.path) {
        "/spire/server" => html::muted("server (node alias)"),
        path if path.starts_with("/spire/agent/") => agents::link(context, &id, &id),
        _ => link(context, &id),
    }
}

fn marks(entry: &Entry, now: i64) -> Html {
    let marks = [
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
            html! { code { (entry.id) } " " (marks(entry, context.now)) },
        ),
        ("Parent", parent(context, entry)),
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
