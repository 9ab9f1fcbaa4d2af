//! Offline and locked hosts, open invitations and the last backup of one cluster.

use std::time::Duration;

use chancery_admin_client::backups;
use chancery_api::chancery::inspect::v1::{SearchRequest, inspect_client::InspectClient};
use chancery_api::chancery::invite::v1::ListInvitationsRequest;
use chancery_api::chancery::invite::v1::invitations_client::InvitationsClient;
use chancery_base::environment::Stopwatch;
use maud::{Html, html};

use super::{Page, health, identities};
use crate::context::{Context, Problem};
use crate::html::{self, or_dash};

/// A server reads all hosts to find the offline ones, which costs too much to repeat every second.
const LIFETIME: Duration = Duration::from_secs(10);
const NAMES_MAX: usize = 3;

/// A value, and the remark below it.
type Figure = Result<(Html, String), Problem>;

/// `None` if the cluster does not answer or the user has no role; the page reports that already.
pub(super) async fn figures(context: &Context<'_>) -> Option<Html> {
    context.caller().await.ok()?;
    let cache = &context.cluster().upkeep;
    let known = cache.borrow().clone();
    if let Some((_, figures)) = known.filter(|(age, _)| age.elapsed() < LIFETIME) {
        return Some(figures);
    }
    let (offline, locked) = (hosts(context, "offline"), hosts(context, "banned"));
    let found = tokio::join!(offline, locked, invitations(context), backup(context));
    let named = [
        ("Offline hosts", found.0),
        ("Locked hosts", found.1),
        ("Open invitations", found.2),
        ("Last backup", found.3),
    ];
    let figures = html::figures(named.map(|(name, figure)| match figure {
        Ok((value, remark)) => (name, value, remark),
        Err(problem) => (name, or_dash(""), problem.text().to_owned()),
    }));
    // Figures from the cache would lack the page's warning that there is no quorum.
    cache.replace((!context.is_stale()).then(|| (Stopwatch::start(), figures.clone())));
    Some(figures)
}

async fn hosts(context: &Context<'_>, only: &str) -> Figure {
    let request = SearchRequest {
        filter: identities::filter_of(only, ""),
        ..SearchRequest::default()
    };
    let call = async |channel| InspectClient::new(channel).list_agents(request).await;
    let found = context.call(call).await?;
    let hosts = found.agents.iter().flat_map(|details| &details.host);
    let names = hosts.map(|host| host.host_name.clone());
    let (on_page, mut names) = summary(names.collect(), &found.next_page_token);
    let count = found.matching.map_or(on_page, |count| {
        html! { @if count.has_more { "more than " } (html::number(count.counted)) }
    });
    if only == "offline" && !names.is_empty() && context.caller().await?.views_all {
        let status = health::status(context).await;
        if status.is_ok_and(|status| status.members.iter().any(|member| !member.reachable)) {
            names += "; they may be using a server that does not answer";
        }
    }
    let link = context.link(Page::Agents, &[("only", only)]);
    let value = html! { @if found.agents.is_empty() { (count) } @else { a.inline href=(link) { span.warning { (count) } } } };
    Ok((value, names))
}

async fn invitations(context: &Context<'_>) -> Figure {
    let request = ListInvitationsRequest::default();
    let call = async |to| InvitationsClient::new(to).list_invitations(request).await;
    let found = context.call(call).await?;
    let names = found.invitations.iter().map(|one| {
        let name = one.name.splitn(4, '/').nth(3).unwrap_or(&one.name);
        format!("{} {name}", one.kind).trim_end().to_owned()
    });
    Ok(summary(names.collect(), &found.next_page_token))
}

async fn backup(context: &Context<'_>) -> Figure {
    if !context.caller().await?.views_all {
        return Ok((or_dash(""), "needs a role in all departments".to_owned()));
    }
    let line = backups::line(&health::status(context).await?, context.now);
    let line = line.replacen(" on node", "; on node", 1);
    let (age, remark) = line.split_once("; ").unwrap_or((&line, ""));
    let value = html! { span.warning[age == "none"] { (age) } };
    Ok((value, remark.to_owned()))
}

/// The number of items on the first page of a list, and the first few names.
fn summary(mut names: Vec<String>, next_page_token: &str) -> (Html, String) {
    let count = html! { @if !next_page_token.is_empty() { "more than " } (names.len()) };
    let more = if names.len() > NAMES_MAX { ", …" } else { "" };
    names.truncate(NAMES_MAX);
    (count, names.join(", ") + more)
}
