//! The life of each authority, where its key is, and who holds its SVIDs.

use chancery_api::chancery::inspect::v1::inspect_client::InspectClient;
use chancery_api::chancery::inspect::v1::{AuthorityDetails, ListAuthoritiesRequest};
use chancery_api::chancery::ledger::v1::ledger_client::LedgerClient;
use chancery_api::chancery::ledger::v1::{GetHoldersRequest, GetHoldersResponse};
use futures::future::join_all;
use maud::{Html, html};

use super::Content;
use crate::context::{Context, Problem};
use crate::html::{self, Tone, badge, counted, moment, muted, remark};

const KINDS: [(&str, &str); 5] = [
    ("x509", "X.509"),
    ("jwt", "JWT"),
    ("wit", "WIT"),
    ("wag", "WAG"),
    ("access", "Access token"),
];
const NAMES_MAX: u32 = 20;

/// `None` until the slow parts are loaded.
type Holders = Option<Result<GetHoldersResponse, Problem>>;

pub(super) async fn timelines(context: &Context<'_>) -> Result<Content, Problem> {
    let list = context.call(async |channel| {
        InspectClient::new(channel)
            .list_authorities(ListAuthoritiesRequest {})
            .await
    });
    let all = list.await?.authorities;
    let of_kind = |kind| {
        all.iter()
            .filter(|authority| authority.kind == kind)
            .collect::<Vec<_>>()
    };
    let kinds: Vec<_> = KINDS
        .into_iter()
        .filter(|(kind, _)| !of_kind(*kind).is_empty())
        .collect();
    let holders = join_all(kinds.iter().map(|(kind, _)| holders(context, kind))).await;
    let body = html! {
        @if all.is_empty() { (html::empty("The leader has not created an authority yet. `chancery status` says why.")) }
        @for ((kind, title), holders) in kinds.iter().zip(&holders) { (html::section(title, table(&of_kind(*kind), holders, context.now))) }
    };
    Ok(Content {
        heading: None,
        summary: "The keys that sign. A bar is an authority's life, and turns pale when its successor takes over. The line is now.".to_owned(),
        body,
        commands: vec![context.command("localauthority list", &[])],
    })
}

async fn holders(context: &Context<'_>, kind: &str) -> Holders {
    if !context.wants_slow_parts() {
        return None;
    }
    let request = GetHoldersRequest {
        kind: kind.to_owned(),
        names: NAMES_MAX,
        ..GetHoldersRequest::default()
    };
    Some(
        context
            .call(async |channel| LedgerClient::new(channel).get_holders(request).await)
            .await,
    )
}

fn table(authorities: &[&AuthorityDetails], holders: &Holders, now: i64) -> Html {
    let start = authorities
        .iter()
        .map(|authority| authority.issued_at)
        .fold(now, i64::min);
    let end = authorities
        .iter()
        .map(|authority| authority.expires_at)
        .fold(now, i64::max);
    let percent = |at: i64| {
        (at.clamp(start, end) as f64 - start as f64) / (end as f64 - start as f64).max(1.0) * 100.0
    };
    let row = |authority: &&AuthorityDetails| {
        let tone = match &*authority.status {
            "active" => Tone::Good,
            "tainted" => Tone::Bad,
            _ => Tone::Plain,
        };
        let id: String = authority.authority_id.chars().take(12).collect();
        let bar = |class: &str, until: i64| {
            let (x, width) = (
                percent(authority.issued_at),
                (percent(until) - percent(authority.issued_at)).max(0.0),
            );
            html! { rect.(class) x=(format!("{x:.2}%")) width=(format!("{width:.2}%")) y="5" height="10" rx="3" {} }
        };
        let now_x = format!("{:.2}%", percent(now));
        [
            html! { code title=(authority.authority_id) { (id) } br; (badge(tone, &authority.status)) },
            html! {
                svg.timeline.(tone.class()) aria-hidden="true" {
                    (bar("life", authority.expires_at))
                    @if ["active", "prepared"].contains(&&*authority.status) { (bar("use", authority.successor_active_at)) }
                    line x1=(now_x) x2=(now_x) y1="0" y2="20" {}
                }
                small.ends { span { "created " (moment(authority.issued_at, now)) } span { "expires " (moment(authority.expires_at, now)) } }
            },
            rotation(authority, now),
            key(authority),
            held_by(authority, holders, now),
        ]
    };
    html! { div.authorities { (html::keyed_table(["Authority", "Life", "Next rotation", "Key", "Holders of its SVIDs"], authorities.iter().map(|one| (one.authority_id.clone(), row(one))), "")) } }
}

fn rotation(authority: &AuthorityDetails, now: i64) -> Html {
    match &*authority.status {
        "active" if authority.successor_active_at < now => badge(Tone::Warning, "due"),
        "active" => html! {
            (moment(authority.successor_active_at, now))
            @if authority.successor_prepared_at > now { small { "successor is created " (moment(authority.successor_prepared_at, now)) } }
        },
        "prepared" => muted("signs next"),
        _ => muted("signs no more"),
    }
}

fn key(authority: &AuthorityDetails) -> Html {
    let place = match &*authority.backend {
        "pkcs11" => "PKCS#11 token",
        "disk" => "File",
        "memory" => "Memory",
        other => other,
    };
    html! {
        span title=(authority.key_label) { (place) }
        @if authority.node_id == 0 { ", shared" } @else { " of node " (authority.node_id) }
        (remark(&[std::slice::from_ref(&authority.key_type), &authority.token_serials].concat().join(", ")))
    }
}

fn held_by(authority: &AuthorityDetails, holders: &Holders, now: i64) -> Html {
    let all = match holders {
        None => return muted("Loading…"),
        Some(Err(problem)) => return muted(problem.text()),
        Some(Ok(all)) => all,
    };
    let holders = all
        .authorities
        .iter()
        .find(|holders| holders.authority_id == authority.authority_id);
    let holders = holders.cloned().unwrap_or_default();
    let names = &holders.display_names;
    let others = holders.holders.saturating_sub(names.len() as u64);
    html! {
        @if holders.holders == 0 { (muted("none recorded")) } @else {
            details {
                summary { (counted(holders.holders, "holder", "holders")) }
                ul { @for name in names { li { (html::spiffe_id(name)) } } @if others > 0 { li { "and " (html::number(others)) " more" } } }
            }
            small { "the last SVID expires " (moment(holders.until, now)) }
        }
        @if holders.unnamed || !all.unheard.is_empty() { (remark("there may be unrecorded ones")) }
    }
}
