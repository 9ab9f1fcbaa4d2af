//! The frame around every page.

use chancery_base::printable;
use maud::{DOCTYPE, Html, html};

use crate::context::{Context, Problem};
use crate::html::{Tone, notice};
use crate::pages::{Content, Page};

pub(crate) fn document(
    page: Page,
    context: &Context<'_>,
    result: &Result<Content, Problem>,
) -> String {
    let content = result.as_ref().ok();
    let heading = content
        .and_then(|content| content.heading.as_deref())
        .unwrap_or(page.section().title());
    let parameters = context
        .query
        .pairs()
        .filter(|pair| pair.0 != "full")
        .chain([("full", "1")]);
    let full = context.link(page, &parameters.collect::<Vec<_>>());
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (heading) " · " (context.connection().name()) " · Chancery" }
                link rel="icon" href=(context.asset("icon.svg"));
                link rel="stylesheet" href=(context.asset("console.css"));
                script defer src=(context.asset("console.js")) {}
            }
            body data-source=(full) data-period=(page.period_ms()) data-deferred[context.has_deferred()]
                data-unavailable[matches!(result, Err(Problem::Unavailable(_)))] {
                header { a.skip href="#main" { "Skip to the content" } (navigation(page, context)) }
                main #main tabindex="-1" {
                    div.top {
                        div #heading {
                            @if page != page.section() { a.up href=(context.link(page.section(), &[])) { (page.section().title()) } }
                            h1 { (heading) }
                            @if let Some(content) = content { p.muted { (content.summary) } }
                        }
                        button #live type="button" aria-pressed="false" title="Pauses the updates" hidden { "Updating" }
                    }
                    div role="status" { p #old .notice.warning hidden {} div #notices { (notices(context, result)) } }
                    noscript { p.notice.plain { "Without scripts, pages do not update. " a href=(full) { "Load all of this page" } } }
                    div #content {
                        @if let Some(content) = content { (content.body) (commands(&content.commands)) }
                    }
                }
            }
        }
    };
    // The templates have no control characters, so this shows those in users' text as escapes.
    printable(&document.into_string()).into_owned()
}

fn navigation(page: Page, context: &Context<'_>) -> Html {
    let (section, caller) = (page.section(), context.cluster().known_caller());
    let is_offered = |page: &Page| {
        caller
            .as_ref()
            .is_none_or(|caller| page.refusal(caller).is_none())
    };
    html! {
        a.brand href=(context.link(Page::Estate, &[])) { img src=(context.asset("icon.svg")) alt="" width="22" height="22"; "Chancery" }
        @if context.clusters.len() > 1 {
            details.switch {
                summary { span.muted { "Cluster " } (context.connection().name()) }
                ul { @for other in context.all() {
                    li { a href=(other.link(section, &[])) aria-current=[(other.index == context.index).then_some("true")] { (other.connection().name()) } }
                } }
            }
        }
        nav aria-label="Pages" {
            ul { @for other in Page::SECTIONS.into_iter().filter(is_offered) {
                li { a href=(context.link(other, &[])) aria-current=[(other == section).then_some("page")] { (other.title()) } }
            } }
        }
        p.caller { @if let Some(caller) = &caller { (caller.id) br; } "Read-only" }
    }
}

fn notices(context: &Context<'_>, result: &Result<Content, Problem>) -> Html {
    let name = context.connection().name();
    match result {
        Err(Problem::Unavailable(why)) => {
            notice(Tone::Bad, &format!("Cluster {name} does not answer: {why}"))
        }
        Err(problem) => notice(Tone::Warning, problem.text()),
        Ok(_) if context.is_stale() => notice(
            Tone::Warning,
            "The server that answers has no quorum, so this data may be old.",
        ),
        Ok(_) => html! {},
    }
}

fn commands(commands: &[String]) -> Html {
    html! {
        section.commands {
            h2 { "On the command line" }
            ul { @for command in commands { li { code { (command) } button.copy type="button" aria-label={ "Copy " (command) } { "Copy" } } } }
        }
    }
}
