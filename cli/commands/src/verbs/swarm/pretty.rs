//! Swarms and their revocations as text.

use std::fmt::Write as _;
use std::time::Duration;

use chancery_admin_client::error::CliError;
use chancery_admin_client::paint::{Paint, Tone};
use chancery_admin_client::text;
use chancery_api::chancery::swarm::v1::{Revocation, Swarm, Template};
use chancery_base::duration::format_duration;
use chancery_base::printable;

use super::{Kind, template_of};

/// Revocations that a warning names.
const REVOCATIONS_NAMED: usize = 5;

/// The output of `swarm list`.
pub(super) fn list(swarms: &[Swarm], paint: Paint) -> Result<String, CliError> {
    let found = format!("Found {}\n", text::count(swarms.len(), "swarm", "swarms"));
    if swarms.is_empty() {
        return Ok(found);
    }
    let mut rows = vec![heading(
        "NAME,PREFIX,KINDS,TTL,LIFETIME,MAX LIVE,RATE,DEPTH,STATE",
    )];
    for swarm in swarms {
        let template = template_of(swarm)?;
        rows.push(vec![
            template.name.clone(),
            template.prefix.clone(),
            kinds(template),
            duration(template.ttl),
            duration(template.lifetime),
            template.max_live.to_string(),
            format!("{}/s", template.rate),
            template.depth.to_string(),
            if swarm.revoked { "revoked" } else { "active" }.to_owned(),
        ]);
    }
    let table = text::painted_table(&rows, paint, |_, _, cell| cell.to_owned());
    Ok(format!("{found}\n{table}"))
}

/// A swarm and its template.
pub(super) fn swarm(swarm: &Swarm, paint: Paint) -> Result<String, CliError> {
    let template = template_of(swarm)?;
    let mut page = String::new();
    if swarm.revoked {
        let revoked = "This swarm is revoked and mints no more identities.";
        let _ = writeln!(page, "{}", paint.apply(Tone::Bad, revoked));
    }
    let mut line = |label: &str, value: &str| {
        let _ = writeln!(page, "{}{}", paint.label(label, 18), printable(value));
    };
    line("Name", &template.name);
    line("Prefix", &template.prefix);
    if !swarm.issuer.is_empty() {
        line("Issuer", &swarm.issuer);
    }
    if !swarm.access_issuer.is_empty() && Kind::all_of(&template.kinds).contains(&Kind::Access) {
        line("OAuth issuer", &swarm.access_issuer);
    }
    if template.minters.is_empty() {
        line("Minter", "(only the admin socket)");
    }
    for minter in &template.minters {
        line("Minter", minter);
    }
    line("Kinds", &kinds(template));
    line("Credential TTL", &duration(template.ttl));
    line("Identity lifetime", &duration(template.lifetime));
    line("Max live", &template.max_live.to_string());
    line("Rate", &format!("{}/s", template.rate));
    line("Depth", &template.depth.to_string());
    for audience in &template.audiences {
        line("Audience", audience);
    }
    for resource in &template.resources {
        line("Resource", resource);
    }
    if !template.scopes.is_empty() {
        line("Scopes", &template.scopes.join(" "));
    }
    if let Some(users) = &template.users {
        line("User issuer", &users.issuer);
        line("User audience", &users.audience);
        if !users.claim().is_empty() {
            line("User claim", users.claim());
        }
        if !users.scopes.is_empty() {
            line("User scopes", &users.scopes.join(" "));
        }
    }
    if template.require_bound_proofs() {
        line("Bound proofs", "required");
    }
    line("Revision", &swarm.revision.to_string());
    line("Created at", &text::date(swarm.created_at));
    Ok(page)
}

/// The quotas and revocations of a swarm, each after an empty line.
pub(super) fn state(swarm: &Swarm, now_unix_s: i64) -> String {
    let quotas = swarm.quotas.iter().map(|quota| {
        let until = moment(quota.until, now_unix_s);
        vec![quota.node_id.to_string(), quota.live.to_string(), until]
    });
    let revocations = swarm.revocations.iter().map(|revocation| {
        let since = text::relative(revocation.revoked_at.min(now_unix_s - 1), now_unix_s);
        let until = moment(revocation.until, now_unix_s);
        vec![revocation.id.clone(), since, until]
    });
    section("NODE,QUOTA,UNTIL", quotas) + &section("REVOKED,WHEN,UNTIL", revocations)
}

/// The warning for a new swarm whose prefix has revocations; empty without any.
pub(super) fn inherited_revocations(revocations: &[Revocation], now_unix_s: i64) -> String {
    if revocations.is_empty() {
        return String::new();
    }
    let mut warning = "warning: revocations of an earlier swarm with this prefix are in force; \
        until they end or `chancery swarm unrevoke -id` withdraws them, nothing is minted below these IDs:\n"
        .to_owned();
    for revocation in revocations.iter().take(REVOCATIONS_NAMED) {
        let until = moment(revocation.until, now_unix_s);
        let _ = writeln!(warning, "  {} until {until}", printable(&revocation.id));
    }
    if revocations.len() > REVOCATIONS_NAMED {
        let more = revocations.len() - REVOCATIONS_NAMED;
        let _ = writeln!(warning, "  and {more} more; see `chancery swarm show`");
    }
    warning
}

/// A date and the distance to it.
pub(super) fn moment(unix_s: i64, now_unix_s: i64) -> String {
    let distance = text::relative(unix_s, now_unix_s);
    format!("{} ({distance})", text::date(unix_s))
}

/// `node 1`, `nodes 1, 2`.
pub(super) fn nodes(ids: &[u64]) -> String {
    let names: Vec<_> = ids.iter().map(u64::to_string).collect();
    let noun = if ids.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", names.join(", "))
}

/// `1 identity`, `2 identities`.
pub(super) fn identities(number: usize) -> String {
    text::count(number, "identity", "identities")
}

fn heading(names: &str) -> Vec<String> {
    names.split(',').map(str::to_owned).collect()
}

/// An empty line and a table; nothing without rows.
fn section(names: &str, rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows: Vec<_> = std::iter::once(heading(names)).chain(rows).collect();
    match rows.len() {
        1 => String::new(),
        _ => format!("\n{}", text::table(&rows)),
    }
}

fn kinds(template: &Template) -> String {
    let kinds = Kind::all_of(&template.kinds).into_iter().map(Kind::name);
    kinds.collect::<Vec<_>>().join(",")
}

/// As a flag takes it.
fn duration(seconds: u32) -> String {
    format_duration(Duration::from_secs(seconds.into()))
}
