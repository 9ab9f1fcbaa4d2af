//! Swarms, their tasks, and the tree of one task.

use std::collections::BTreeMap;

use chancery_api::chancery::inspect::v1::Count;
use chancery_api::chancery::swarm::v1::swarms_client::SwarmsClient;
use chancery_api::chancery::swarm::v1::{
    GetSwarmRequest, ListIdentitiesRequest, ListSwarmsRequest, LiveIdentity, Revocation, Swarm,
    Template,
};
use chancery_identity::swarm::is_user;
use futures::future::join_all;
use maud::{Html, html};

use super::{Content, Page, identities};
use crate::context::{Context, Problem};
use crate::html::{self, Tone, badge, chips, meter, moment, number, plain};

/// Each needs a call of its own.
const SWARMS_MAX: usize = 25;
const ROWS_MAX: usize = 200;

pub(super) async fn list(context: &Context<'_>) -> Result<Content, Problem> {
    let all = context
        .call(async |channel| {
            SwarmsClient::new(channel)
                .list_swarms(ListSwarmsRequest {})
                .await
        })
        .await?
        .swarms;
    let names = all
        .iter()
        .filter_map(|swarm| Some(swarm.template.as_ref()?.name.as_str()));
    let wanted = context.query.get("q").to_lowercase();
    let mut names = Vec::from_iter(names.filter(|name| name.to_lowercase().contains(&wanted)));
    let matching = Count {
        counted: names.len() as u64,
        has_more: false,
    };
    names.retain(|name| *name > context.query.get("page"));
    let next = if names.len() > SWARMS_MAX {
        names[SWARMS_MAX - 1]
    } else {
        ""
    };
    let swarms = join_all(names.iter().take(SWARMS_MAX).map(|name| get(context, name))).await;
    // A swarm may be deleted between the calls.
    let swarms = swarms
        .into_iter()
        .filter(|swarm| !matches!(swarm, Err(Problem::Invalid(_))));
    let swarms = swarms.collect::<Result<Vec<_>, _>>()?;
    let row = |(swarm, template): &(Swarm, Template)| {
        let link = context.link(Page::Swarm, &[("name", &template.name)]);
        [
            html! { a.name href=(link) { (template.name) } (html::remark(&template.prefix)) },
            state(swarm.revoked),
            reserved(swarm, template, context.now),
            plain(html::duration(template.lifetime)),
            plain(swarm.revocations.len()),
        ]
    };
    let if_empty = match all.is_empty() {
        true => {
            "There are no swarms yet. `chancery swarm create` adds a template from which AI agents get short-lived identities."
        }
        false => "No swarm has this text in its name.",
    };
    let body = html! {
        (html::search(context, Page::Swarms, "Name of a swarm", &[]))
        section { (html::table(["Swarm", "State", "Live or reserved", "#Lifetime", "#Revocations"], swarms.iter().map(row), if_empty)) }
        (html::pager(context, Page::Swarms, next))
    };
    let summary = html::found(Some(matching), all.len() as u64, "swarm", "swarms");
    Ok(Content {
        heading: None,
        summary,
        body,
        commands: vec![context.command("swarm list", &[])],
    })
}

pub(super) async fn one(context: &Context<'_>) -> Result<Content, Problem> {
    let (name, task) = (context.query.get("name"), context.query.get("task"));
    let request = ListIdentitiesRequest {
        swarm: name.to_owned(),
        task: task.to_owned(),
        ..ListIdentitiesRequest::default()
    };
    let live =
        context.call(async |channel| SwarmsClient::new(channel).list_identities(request).await);
    let (swarm, live) = tokio::join!(get(context, name), live);
    let (swarm, template) = swarm?;
    let live = live.map(|live| {
        html! {
            @if task.is_empty() { (tasks(context, &template, &live.identities)) } @else { (tree(&template, &live.identities, context.now)) }
            @if !live.next_page_token.is_empty() { (html::empty(&format!("This covers only the first {} identities.", number(live.identities.len() as u64)))) }
            @for node in &live.incomplete_nodes { (html::empty(&format!("Identities of node {node} may be missing: it does not answer, has restarted, or has minted more than it remembers."))) }
        }
    });
    let concerns = |revocation: &&Revocation| {
        let first = below(&template, &revocation.id).next();
        task.is_empty() || first.is_none_or(|first| first == task || is_user(first))
    };
    let revocations: Vec<_> = swarm.revocations.iter().filter(concerns).collect();
    let users = template.users.clone().unwrap_or_default();
    let revocation = |r: &&Revocation| {
        [
            html::spiffe_id(&r.id),
            moment(r.revoked_at, context.now),
            moment(r.until, context.now),
        ]
    };
    let body = html! {
        (html::figures([
            ("State", state(swarm.revoked), format!("revision {}", swarm.revision)),
            ("Live or reserved", reserved(&swarm, &template, context.now), format!("at most {} new a second", number(template.rate.into()))),
            ("Lifetime", plain(html::duration(template.lifetime)), format!("credentials last {}", html::duration(template.ttl))),
            ("Generations", plain(template.depth), "at most".to_owned()),
        ]))
        (html::section(&if task.is_empty() { "Tasks".to_owned() } else { format!("Task {task}") }, html::or_notice(live)))
        (html::section("Revocations", html! {
            (html::table(["Revoked, with all below it", "#Since", "#Forgotten"], revocations.iter().take(ROWS_MAX).map(revocation), "Nothing is revoked."))
            (identities::left_out(ROWS_MAX, revocations.len() as u64))
        }))
        (html::section("Template", html::facts([
            ("Minters", html! { @for minter in &template.minters { div { (identities::link(context, minter)) } } }),
            ("Credentials", chips(template.kinds().map(|kind| kind.as_str_name().trim_start_matches("KIND_").to_lowercase()))),
            ("Audiences", chips(&template.audiences)),
            ("Resources", chips(&template.resources)),
            ("Scopes", chips(&template.scopes)),
            ("Issuer", plain(&swarm.issuer)),
            ("Issuer of access tokens", plain(&swarm.access_issuer)),
            ("Identity provider", plain(&users.issuer)),
            ("Scopes that need a user", chips(&users.scopes)),
        ])))
    };
    Ok(Content {
        heading: Some(template.name.clone()),
        summary: format!("Its SPIFFE IDs are below {}", template.prefix),
        body,
        commands: vec![
            context.command("swarm show", &[("", name)]),
            context.command("swarm tree", &[("", name), ("task", task)]),
        ],
    })
}

async fn get(context: &Context<'_>, name: &str) -> Result<(Swarm, Template), Problem> {
    let request = GetSwarmRequest {
        name: name.to_owned(),
    };
    let mut swarm = context
        .call(async |channel| SwarmsClient::new(channel).get_swarm(request).await)
        .await?;
    let template = swarm.template.take().unwrap_or_default();
    Ok((swarm, template))
}

fn state(is_revoked: bool) -> Html {
    match is_revoked {
        true => badge(Tone::Bad, "revoked"),
        false => badge(Tone::Good, "active"),
    }
}

fn reserved(swarm: &Swarm, template: &Template, now: i64) -> Html {
    let quotas = swarm.quotas.iter().filter(|quota| quota.until > now);
    meter(
        quotas.map(|quota| u64::from(quota.live)).sum(),
        template.max_live,
    )
}

/// The segments of a SPIFFE ID after the swarm's prefix: the task, an agent, and its descendants.
fn below<'a>(template: &Template, id: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
    // `spiffe:`, an empty one, and the trust domain.
    id.split('/').skip(3 + template.prefix.matches('/').count())
}

fn tasks(context: &Context<'_>, template: &Template, identities: &[LiveIdentity]) -> Html {
    let mut tasks = BTreeMap::<_, Vec<_>>::new();
    for identity in identities {
        tasks
            .entry(
                below(template, &identity.spiffe_id)
                    .next()
                    .unwrap_or_default(),
            )
            .or_default()
            .push(identity);
    }
    let row = |(task, identities): (&&str, &Vec<&LiveIdentity>)| {
        [
            html! { a.name href=(context.link(Page::Swarm, &[("name", &template.name), ("task", task)])) { (task) } },
            plain(number(identities.len() as u64)),
            plain(number(
                identities
                    .iter()
                    .filter(|identity| identity.revoked)
                    .count() as u64,
            )),
            moment(
                identities
                    .iter()
                    .map(|identity| identity.ends_at)
                    .max()
                    .unwrap_or(0),
                context.now,
            ),
        ]
    };
    html! {
        (html::table(["Task", "#Identities", "#Revoked", "#The last ends"], tasks.iter().take(ROWS_MAX).map(row), "No identity is live. `chancery swarm mint` creates some."))
        (identities::left_out(ROWS_MAX, tasks.len() as u64))
    }
}

/// They are sorted by SPIFFE ID, so children follow their parent.
fn tree(template: &Template, identities: &[LiveIdentity], now: i64) -> Html {
    let row = |identity: &LiveIdentity| {
        let depth = below(template, &identity.spiffe_id)
            .skip(1)
            .filter(|segment| !is_user(segment))
            .count()
            .saturating_sub(1);
        let label = html! { code title=(identity.spiffe_id) { (identity.spiffe_id.rsplit('/').next().unwrap_or_default()) }
            @if depth == 0 && !identity.user.is_empty() { " for " (identity.user) }
        };
        [
            html::branch(depth, label),
            state(identity.revoked),
            html::spiffe_id(&identity.minter),
            moment(identity.minted_at, now),
            moment(identity.ends_at, now),
        ]
    };
    html! {
        (html::table(["AI agent", "State", "Minter", "#Minted", "#Ends"], identities.iter().take(ROWS_MAX).map(row), "This task has no live identity."))
        (identities::left_out(ROWS_MAX, identities.len() as u64))
    }
}
