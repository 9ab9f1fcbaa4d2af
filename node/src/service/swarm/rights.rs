//! What new or renewed identities get. An agent never gets more rights than the template allows,
//! and a child never more than its parent has. Pure functions.

use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::swarm::{Lineage, Membership, TASK_CHARS_MAX, is_task};
use chancery_raft_store::model::{AuthorityKind, Swarm};
use tonic::Status;

use super::template;
use chancery_swarm::Member;

/// Characters of a caller's text that an error repeats.
const QUOTED_MAX: usize = 100;

/// Who asks for new identities.
#[derive(Clone, Copy, Debug)]
pub(super) enum Creator<'a> {
    /// A minter of the swarm, by its SPIFFE ID, or the admin socket.
    Minter(&'a str),
    /// An agent of the swarm.
    Parent(&'a Member),
}

/// What all identities of a call get.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// Path of their task or parent; for a renewal, that of the identity itself.
    pub(super) path: String,
    pub(super) task: String,
    pub(super) membership: Membership,
    pub(super) credentials: Credentials,
}

/// The credentials to sign for each identity.
#[derive(Clone, Debug)]
pub(super) struct Credentials {
    pub(super) kinds: Vec<AuthorityKind>,
    /// Seconds.
    pub(super) ttl: i64,
    /// `aud` claim of JWT-SVIDs and WAGs; empty without them.
    pub(super) audience: String,
}

/// The plan for new identities at the Unix second `now`.
pub(super) fn mint(
    swarm: &Swarm,
    creator: Creator<'_>,
    request: &api::MintRequest,
    now: i64,
) -> Result<Plan, Status> {
    let (path, task, most) = match creator {
        Creator::Minter(minter) => {
            check_task(&request.task)?;
            let path = format!("{}/{}", swarm.prefix, request.task);
            (path, request.task.as_str(), of_template(swarm, minter, now))
        }
        Creator::Parent(parent) => {
            let (task, own) = of_member(swarm, parent, now)?;
            if !request.task.is_empty() && request.task != task {
                let text = "children have the task of their parent; leave task empty";
                return Err(Status::permission_denied(text));
            }
            if own.depth <= 1 {
                let text =
                    "this agent may not have children; raise the depth of its swarm or parent";
                return Err(Status::permission_denied(text));
            }
            let depth = own.depth - 1;
            (
                parent.id.path().to_owned(),
                task,
                Membership { depth, ..own },
            )
        }
    };
    let mut membership = Membership {
        end: now + at_most(request.lifetime, most.end - now),
        depth: match request.depth {
            0 => most.depth,
            depth if depth <= most.depth => depth,
            depth => return Err(not_allowed("depth", &depth.to_string())),
        },
        audiences: part("audience", most.audiences, &request.audiences)?,
        resources: part("resource", most.resources, &request.resources)?,
        scopes: part("scope", most.scopes, &request.scopes)?,
        ..most
    };
    let ttl = match creator {
        Creator::Minter(_) => at_most(request.ttl, swarm.ttl.into()),
        Creator::Parent(parent) => at_most(request.ttl, parent.ttl),
    };
    let asked = (&*request.kinds, ttl, &*request.token_audience);
    let credentials = credentials(swarm, &membership, asked, now)?;
    if !credentials.kinds.contains(&AuthorityKind::Wit) {
        // It cannot be renewed, so it need not count as live for longer.
        membership.end = now + credentials.ttl;
    }
    Ok(Plan {
        path,
        task: task.to_owned(),
        membership,
        credentials,
    })
}

/// The plan for new credentials of an agent at the Unix second `now`.
pub(super) fn renew(
    swarm: &Swarm,
    member: &Member,
    request: &api::RenewRequest,
    now: i64,
) -> Result<Plan, Status> {
    let (task, membership) = of_member(swarm, member, now)?;
    let ttl = at_most(request.ttl, member.ttl);
    let asked = (&*request.kinds, ttl, &*request.token_audience);
    Ok(Plan {
        path: member.id.path().to_owned(),
        task: task.to_owned(),
        credentials: credentials(swarm, &membership, asked, now)?,
        membership,
    })
}

/// Checks the name of a task.
pub(super) fn check_task(task: &str) -> Result<(), Status> {
    is_task(task).then_some(()).ok_or_else(|| {
        Status::invalid_argument(format!(
            "task must have 1 to {TASK_CHARS_MAX} letters, digits, dots, dashes and underscores"
        ))
    })
}

/// The most that an agent of the first generation gets.
fn of_template(swarm: &Swarm, minter: &str, now: i64) -> Membership {
    Membership {
        name: swarm.name.clone(),
        instance: swarm.instance,
        minter: minter.to_owned(),
        end: now + i64::from(swarm.lifetime),
        depth: swarm.depth,
        audiences: swarm.audiences.clone(),
        resources: swarm.resources.clone(),
        scopes: swarm.scopes.clone(),
    }
}

/// The task of an agent, and those of its rights that the template still allows.
fn of_member<'a>(
    swarm: &Swarm,
    member: &'a Member,
    now: i64,
) -> Result<(&'a str, Membership), Status> {
    let own = &member.membership;
    let lineage = Lineage::of(&swarm.prefix, member.id.path());
    let lineage = lineage.filter(|_| own.instance == swarm.instance);
    let Lineage { task, generation } = lineage.ok_or_else(|| {
        Status::permission_denied(format!(
            "the agent does not belong to swarm {:?}",
            swarm.name
        ))
    })?;
    if own.end <= now {
        return Err(Status::permission_denied("the agent's lifetime has ended"));
    }
    let most = of_template(swarm, &own.minter, now);
    let both = |own: &[String], allowed: &[String]| {
        let kept = own.iter().filter(|name| allowed.contains(name));
        kept.cloned().collect()
    };
    let depth_left = swarm.depth.saturating_sub(generation) + 1;
    let membership = Membership {
        end: own.end.min(most.end),
        depth: own.depth.min(depth_left),
        audiences: both(&own.audiences, &most.audiences),
        resources: both(&own.resources, &most.resources),
        scopes: both(&own.scopes, &most.scopes),
        ..most
    };
    Ok((task, membership))
}

fn credentials(
    swarm: &Swarm,
    membership: &Membership,
    (kinds, ttl, audience): (&[i32], i64, &str),
    now: i64,
) -> Result<Credentials, Status> {
    let kinds = template::kinds(kinds)?;
    if kinds.is_empty() {
        return Err(Status::invalid_argument("kinds: name at least one"));
    }
    if let Some(kind) = kinds.iter().find(|k| !swarm.kinds().any(|own| own == **k)) {
        return Err(not_allowed("kind", kind.as_str()));
    }
    if kinds.contains(&AuthorityKind::Wag) {
        check_grant(swarm, membership)?;
    }
    let has_audience =
        |kind: &AuthorityKind| matches!(kind, AuthorityKind::Jwt | AuthorityKind::Wag);
    let audience = match (audience, membership.audiences.as_slice()) {
        _ if !kinds.iter().any(has_audience) => String::new(),
        ("", [only]) => only.clone(),
        ("", []) => {
            let text = "JWT-SVIDs and WAGs need an audience, but these identities have none; add one to the swarm";
            return Err(Status::permission_denied(text));
        }
        ("", _) => {
            let text = "these identities have several audiences; name one in token_audience";
            return Err(Status::invalid_argument(text));
        }
        (named, allowed) if allowed.iter().any(|one| one == named) => named.to_owned(),
        (named, _) => return Err(not_allowed("audience", named)),
    };
    Ok(Credentials {
        kinds,
        ttl: ttl.min(membership.end - now).min(swarm.ttl.into()),
        audience,
    })
}

/// Refuses a WAG for an identity that has none of the template's scopes or resources. OAuth servers
/// may treat an empty value as a missing one (RFC 6749 §3.2), and then grant their default.
fn check_grant(swarm: &Swarm, membership: &Membership) -> Result<(), Status> {
    for (what, allowed, own) in [
        ("scopes", &swarm.scopes, &membership.scopes),
        ("resources", &swarm.resources, &membership.resources),
    ] {
        if own.is_empty() && !allowed.is_empty() {
            return Err(Status::permission_denied(format!(
                "an identity without {what} has no rights to put into a WAG; leave out the kind wag"
            )));
        }
    }
    Ok(())
}

/// The requested part of a list; all of it without a request.
fn part(
    what: &str,
    mut allowed: Vec<String>,
    requested: &Option<api::Names>,
) -> Result<Vec<String>, Status> {
    if let Some(api::Names { values }) = requested {
        if let Some(other) = values.iter().find(|name| !allowed.contains(name)) {
            return Err(not_allowed(what, other));
        }
        allowed.retain(|name| values.contains(name));
    }
    Ok(allowed)
}

/// Requested seconds; 0 asks for the limit.
fn at_most(seconds: u32, limit: i64) -> i64 {
    match seconds {
        0 => limit,
        seconds => limit.min(seconds.into()),
    }
}

fn not_allowed(what: &str, value: &str) -> Status {
    let value: String = value.chars().take(QUOTED_MAX).collect();
    Status::permission_denied(format!(
        "{what} {value:?} is more than the swarm's template or the calling agent allows"
    ))
}

#[cfg(test)]
mod tests;
