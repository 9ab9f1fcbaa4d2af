//! The locks and rekeys that are in force: all, or those of one host or SPIFFE ID.

use chancery_api::chancery::lock::v1::locks_client::LocksClient;
use chancery_api::chancery::lock::v1::{ListLocksRequest, Lock};
use maud::{Html, html};

use super::{Content, Page};
use crate::context::{Context, Problem};
use crate::html::{self, Tone, badge, moment, plain};

pub(super) async fn list(context: &Context<'_>) -> Result<Content, Problem> {
    let request = ListLocksRequest {
        page_token: context.query.get("page").to_owned(),
        target_name: String::new(),
    };
    let page = context
        .call(async |channel| LocksClient::new(channel).list_locks(request).await)
        .await?;
    let row = |lock: &Lock| {
        let target = lock.target.clone().unwrap_or_default();
        let (state, name) = match target.kind.as_str() {
            "host" => (
                badge(Tone::Bad, "host"),
                html! { a.name href=(context.link(Page::Agent, &[("id", &target.name)])) { (lock.host_name) } },
            ),
            "person" => (badge(Tone::Bad, "person"), plain(&target.name)),
            "rekey" => (
                badge(Tone::Warning, "rekeyed"),
                html::spiffe_id(&target.name),
            ),
            _ => (badge(Tone::Bad, "SPIFFE ID"), html::spiffe_id(&target.name)),
        };
        [
            html! { (name) (html::remark(&lock.reason)) },
            state,
            html! { (lock.owner) (html::remark(&lock.created_by)) },
            moment(lock.created_at, context.now),
            match lock.until {
                0 => html::muted("when it is lifted"),
                until => moment(until, context.now),
            },
        ]
    };
    let if_empty =
        "Nothing is locked. `chancery lock` stops a stolen host, a SPIFFE ID or a person.";
    let body = html! {
        section { (html::table(["What, and why", "Kind", "Owner", "#Began", "#Ends"], page.locks.iter().map(row), if_empty)) }
        (html::pager(context, Page::Locks, &page.next_page_token))
    };
    Ok(Content {
        heading: None,
        summary: "Locked hosts, SPIFFE IDs and people, and SPIFFE IDs whose earlier credentials are refused".to_owned(),
        body,
        commands: vec![context.command("lock list", &[])],
    })
}

/// The locks and rekeys of an agent's ID or of another SPIFFE ID, as far as the user may see them.
pub(super) async fn of(context: &Context<'_>, id: &str) -> Result<Vec<Lock>, Problem> {
    let request = ListLocksRequest {
        page_token: String::new(),
        target_name: id.to_owned(),
    };
    let call = async |channel| LocksClient::new(channel).list_locks(request).await;
    let mut locks = context.call(call).await?.locks;
    // An older server returns those of all targets.
    locks.retain(|lock| lock.target.as_ref().is_some_and(|target| target.name == id));
    Ok(locks)
}

/// For the top of a page. `is_locked` covers a lock that the user may not see.
pub(super) fn notices(locks: &[Lock], is_locked: bool, now: i64) -> Html {
    html! {
        div {
            @for lock in locks { (notice(lock, now)) }
            @if is_locked && locks.iter().all(is_rekey) {
                (html::notice(Tone::Bad, "Locked. Your roles do not show the reason; an administrator sees it in `chancery lock list`."))
            }
        }
    }
}

fn is_rekey(lock: &Lock) -> bool {
    lock.target.iter().any(|target| target.kind == "rekey")
}

fn notice(lock: &Lock, now: i64) -> Html {
    let (tone, state, effect) = match lock.target.as_ref().map(|target| target.kind.as_str()) {
        Some("rekey") => (
            Tone::Warning,
            "Rekeyed",
            "Its earlier credentials are refused.",
        ),
        Some("host") => (
            Tone::Bad,
            "Locked",
            "The host and its workloads get no SVIDs.",
        ),
        _ => (Tone::Bad, "Locked", "No server issues this identity."),
    };
    html! {
        p.notice.(tone.class()) {
            b { (state) @if !lock.reason.is_empty() { ": " (lock.reason) } } br;
            (effect) " Set " (moment(lock.created_at.min(now - 1), now))
            @if lock.owner == "parent" { " by the parent cluster" } @else if !lock.created_by.is_empty() { " by " (lock.created_by) }
            @if lock.until == 0 { "; it lasts until " code { "chancery unlock" } } @else { "; it ends " (moment(lock.until, now)) }
            "."
        }
    }
}
