//! The audit logs: search, trace, and each node's verification of its own log.

use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{GetAuditChecksRequest, NodeReport};
use maud::{Html, html};

use super::{Content, Page, event};
use crate::context::{Caller, Context, Problem};
use crate::html::{self, Tone, badge, moment, number, or_dash, plain};

const EVENTS_MAX: usize = 50;
/// Flags of `audit search`, with label and example. Each accepts what the column with its label shows.
/// No other parameter becomes a flag: `-dir` reads files.
const FIELDS: [(&str, &str, &str); 4] = [
    ("since", "Since", "90m, 7d or a date"),
    ("actor", "Who", "uid:1000, or a host"),
    ("event", "Did what", "deleted entry"),
    ("name", "To what", "SPIFFE ID or name"),
];
const LOGS: [(&str, &str); 3] = [
    ("admin", "Changes"),
    ("issuance", "Issuance"),
    ("refusals", "Refusals"),
];

pub(super) async fn search(context: &Context<'_>, caller: &Caller) -> Content {
    let (log, log_title) = LOGS
        .into_iter()
        .find(|(log, _)| *log == context.query.get("log"))
        .unwrap_or(LOGS[0]);
    let if_empty = format!("No event in the log {log_title} matches.");
    let flags = FIELDS.map(|(name, ..)| (name, context.query.get(name)));
    let flags: Vec<_> = flags
        .into_iter()
        .filter(|flag| !flag.1.is_empty())
        .chain([("log", log)])
        .collect();
    let checks = match caller.audits_all {
        true => html::or_notice(checks(context).await),
        false => {
            html::empty("The result of verification needs the role auditor in all departments.")
        }
    };
    let tools = html! {
        div.pair {
            (html::section("Verification", checks))
            (html::section("Trace a credential", trace_form(context)))
        }
    };
    // After a search or a click on the next page, the events must be in view.
    let is_search = ["log", "page"].map(|name| context.query.get(name)) != ["", ""];
    let body = html! {
        @if !is_search { (tools) }
        (html::section("Events", html! {
            form.fields role="search" action=(context.link(Page::Audit, &[])) {
                label { "Log" select name="log" { @for (name, title) in LOGS { option value=(name) selected[name == log] { (title) } } } }
                @for (name, label, example) in FIELDS { label { (label) input name=(name) value=(context.query.get(name)) placeholder=(example) spellcheck="false"; } }
                button { "Search" }
            }
            (events(context, Page::Audit, &flags, &if_empty).await)
        }))
        @if is_search { (tools) }
    };
    Content {
        heading: None,
        summary: "The events of all servers, the newest first. Times are in UTC.".to_owned(),
        body,
        commands: vec![
            context.command("audit search", &flags),
            "chancery audit verify COPY-OF-THE-AUDIT-DIRECTORIES".to_owned(),
        ],
    }
}

pub(super) async fn trace(context: &Context<'_>) -> Content {
    let credential = context.query.get("credential");
    let steps = if credential.is_empty() {
        html! {}
    } else if context.wants_slow_parts() {
        let trace = context
            .connection()
            .trace(credential)
            .await
            .map_err(Problem::Invalid);
        html::or_notice(trace.map(|(steps, warnings)| {
            html! {
                @for warning in &warnings { (html::notice(Tone::Warning, warning)) }
                ol.trace { @for step in &steps { li { p { b { (step.title) } " " (html::spiffe_id(&step.name)) } @for line in &step.lines { p.id.muted { (line) } } } } }
            }
        }))
    } else {
        html::loading()
    };
    Content {
        heading: Some("Trace".to_owned()),
        summary: "From a credential back to its host, its entry and the authority that signed it."
            .to_owned(),
        body: html! { section { (trace_form(context)) (steps) } },
        commands: vec![context.command("audit trace", &[("", "CERT-OR-TOKEN")])],
    }
}

/// A page of the events that `audit search` finds with these flags, the newest first.
pub(super) async fn events(
    context: &Context<'_>,
    page: Page,
    flags: &[(&str, &str)],
    if_empty: &str,
) -> Html {
    if !context.wants_slow_parts() {
        return html::loading();
    }
    let found = context
        .connection()
        .search_audit(flags, context.query.get("page"), EVENTS_MAX)
        .await
        .map_err(Problem::Invalid);
    html::or_notice(found.map(|(found, warnings)| {
        let rows = found.events.iter();
        let rows = rows.map(|one| (one.key.clone(), event::row(context, one)));
        html! {
            @for warning in &warnings { (html::notice(Tone::Warning, warning)) }
            div.events { (html::keyed_table(event::HEADINGS, rows, if_empty)) }
            (html::pager(context, page, &found.next_token))
        }
    }))
}

async fn checks(context: &Context<'_>) -> Result<Html, Problem> {
    let nodes = context
        .call(async |channel| {
            InspectClient::new(channel)
                .get_audit_checks(GetAuditChecksRequest {})
                .await
        })
        .await?
        .nodes;
    let row = |node: &NodeReport| {
        let state = match &node.audit_check {
            None => badge(Tone::Warning, "no answer"),
            Some(check) if check.checked_at == 0 => badge(Tone::Plain, "verifying"),
            Some(check) if check.problems.is_empty() => badge(Tone::Good, "intact"),
            Some(check) => {
                html! { (badge(Tone::Bad, "damaged")) @for problem in &check.problems { (html::remark(problem)) } }
            }
        };
        let check = node
            .audit_check
            .as_ref()
            .filter(|check| check.checked_at != 0);
        let events = or_dash(&check.map(|check| number(check.events)).unwrap_or_default());
        [
            plain(format!("Node {}", node.node_id)),
            state,
            events,
            moment(
                check.map_or(0, |check| check.checked_at.min(context.now - 1)),
                context.now,
            ),
        ]
    };
    Ok(html! {
        (html::table(["Log of", "Result", "#Events", "#Verified"], nodes.iter().map(row), "No server answers."))
        (html::empty("Each server verifies its own log. For a proof that does not trust the servers, run `chancery audit verify` on a copy."))
    })
}

/// The text area has no name, so the browser never sends it. The script sends its hash.
fn trace_form(context: &Context<'_>) -> Html {
    html! {
        form #trace .fields action=(context.link(Page::Trace, &[])) {
            label.wide { "Certificate (PEM), token, serial number or jti" textarea rows="4" required spellcheck="false" autocomplete="off" {} }
            input type="hidden" name="credential";
            button { "Trace" }
            small { "Only the hash of a certificate or token leaves this page." }
        }
    }
}
