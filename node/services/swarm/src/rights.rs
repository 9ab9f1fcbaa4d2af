//! What new or renewed identities get. An agent never gets more rights than the template allows,
//! a child never more than its parent has, and an agent of a user never more than the user's token
//! has. Pure functions.

mod credentials;

use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::swarm::{
    Extension, Lineage, Membership, TASK_CHARS_MAX, User, is_task, is_within,
};
use chancery_oauth::{Grant, Refusal, TokenRequest, find_resource};
use chancery_raft_store::model::{AuthorityKind, Swarm};
use chancery_sign_in::UserToken;
use tonic::Status;

use self::credentials::{Asked, Credentials, check_kinds, credentials};
use chancery_swarm::Member;

/// Characters of a caller's text that an error repeats.
const QUOTED_MAX: usize = 100;

/// Who asks for new identities.
#[derive(Clone, Copy, Debug)]
pub(super) enum Creator<'a> {
    /// A minter of the swarm, by its SPIFFE ID, or the admin socket. It may have a user's token.
    Minter(&'a str, Option<&'a UserToken>),
    /// An agent of the swarm.
    Parent(&'a Member),
}

/// What a plan depends on, besides the template and the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Server<'a> {
    /// Unix seconds.
    pub(super) now: i64,
    /// The issuer of the swarm's access tokens, if this server issues them.
    pub(super) access_issuer: Option<&'a str>,
    /// The kinds of credentials that this server issues.
    pub(super) issued: &'a [AuthorityKind],
}

/// What all identities of a call get.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// Path of their task, user or parent; for a renewal, that of the identity itself.
    pub(super) path: String,
    pub(super) task: String,
    /// [`Lineage::generation`].
    pub(super) generation: u32,
    pub(super) membership: Membership,
    pub(super) user: Option<User>,
    pub(super) credentials: Credentials,
}

/// The plan for new identities.
pub(super) fn mint(
    swarm: &Swarm,
    creator: Creator<'_>,
    request: &api::MintRequest,
    server: Server<'_>,
) -> Result<Plan, Status> {
    let now = server.now;
    let (mut plan, ttl) = match creator {
        Creator::Minter(minter, token) => (
            of_task(swarm, minter, token, &request.task, now)?,
            swarm.ttl.into(),
        ),
        Creator::Parent(parent) => (of_child(swarm, parent, &request.task, now)?, parent.ttl),
    };
    let most = plan.membership;
    plan.membership = Membership {
        end: now + at_most(request.lifetime, most.end - now),
        extension: most.extension.map(|most| Extension {
            minted_at: now,
            end: now + at_most(request.lifetime, most.end - now),
            ttl: at_most(request.ttl, most.ttl),
        }),
        depth: match request.depth {
            0 => most.depth,
            depth if depth <= most.depth => depth,
            depth => {
                return Err(not_allowed(
                    "depth",
                    &depth.to_string(),
                    &[format!("at most {}", most.depth)],
                ));
            }
        },
        audiences: part("audience", most.audiences, &request.audiences)?,
        resources: part("resource", most.resources, &request.resources)?,
        scopes: part("scope", most.scopes, &request.scopes)
            .map_err(|error| explain_reserved(swarm, plan.user.is_some(), request, error))?,
        ..most
    };
    if let Creator::Minter(_, Some(token)) = creator {
        limit_to_token(&mut plan.membership, token, now)?;
    }
    let asked = Asked {
        kinds: &request.kinds,
        ttl: at_most(request.ttl, ttl),
        audience: &request.token_audience,
        resource: &request.token_resource,
    };
    plan.credentials = credentials(swarm, &plan.membership, &asked, server)?;
    if !plan.credentials.kinds.contains(&AuthorityKind::Wit) {
        // It cannot be renewed, so it need not count as live for longer.
        plan.membership.end = now + plan.credentials.ttl;
    }
    Ok(plan)
}

/// The plan for new credentials of an agent.
pub(super) fn renew(
    swarm: &Swarm,
    member: &Member,
    request: &api::RenewRequest,
    server: Server<'_>,
) -> Result<Plan, Status> {
    let plan = of_member(swarm, member, server.now)?;
    let asked = Asked {
        kinds: &request.kinds,
        ttl: at_most(request.ttl, member.ttl),
        audience: &request.token_audience,
        resource: &request.token_resource,
    };
    Ok(Plan {
        credentials: credentials(swarm, &plan.membership, &asked, server)?,
        ..plan
    })
}

/// The plan for new credentials of an agent whose minter has a fresh token of its user.
pub(super) fn extend(
    swarm: &Swarm,
    member: &Member,
    minter: &str,
    token: &UserToken,
    request: &api::RenewRequest,
    server: Server<'_>,
) -> Result<Plan, Status> {
    let denied = |text: &str| Err(Status::permission_denied(text));
    if member.membership.minter != minter {
        return denied("the agent belongs to another minter; only its own minter can extend it");
    }
    let mut plan = of_member(swarm, member, server.now)?;
    let Some(user) = &member.user else {
        return denied("the agent acts for no user; renew it without a token");
    };
    if (&user.iss, &user.sub) != (&token.user.iss, &token.user.sub) {
        return denied("the token is not of the user for whom the agent acts; mint a new agent");
    }
    let Some(extension) = plan.membership.extension else {
        return denied(
            "an older server has minted or renewed the agent, so it cannot be extended; mint a new agent",
        );
    };
    if extension.end <= server.now {
        return denied("the agent's lifetime has ended");
    }
    check_not_expired(token, server.now)?;
    // A scope cannot be removed: earlier WIT-SVIDs and children have it too, and no node remembers the removal.
    let scopes = &plan.membership.scopes;
    if let Some(scope) = scopes.iter().find(|scope| !token.scopes.contains(scope)) {
        return denied(&format!(
            "the user's token lacks the agent's scope {scope:?}; pass a token that has it, or revoke the agent and mint a new one"
        ));
    }
    if extension.end <= plan.membership.end && plan.membership.end < token.expires_at {
        return denied(&format!(
            "the agent's lifetime ends in {} s, and no token can extend it further; mint a new agent. For longer tasks, raise the \
             lifetime of the mint, or that of the swarm with `chancery swarm update {} -lifetime`",
            extension.end - server.now,
            swarm.name
        ));
    }
    // An older token does not take back what a newer one has allowed.
    plan.membership.end = extension.end.min(plan.membership.end.max(token.expires_at));
    let asked = Asked {
        kinds: &request.kinds,
        // The TTL of its WIT-SVID has shrunk as the end came near.
        ttl: at_most(request.ttl, extension.ttl),
        audience: &request.token_audience,
        resource: &request.token_resource,
    };
    let credentials = credentials(swarm, &plan.membership, &asked, server)?;
    if !credentials.kinds.contains(&AuthorityKind::Wit) {
        let text = "kinds: add wit, because only a WIT-SVID carries the agent's new end";
        return Err(Status::invalid_argument(text));
    }
    Ok(Plan {
        credentials,
        user: Some(token.user.clone()),
        ..plan
    })
}

/// The plan for the access token of a grant, before [`narrow`].
pub(super) fn exchange(swarm: &Swarm, grant: &Grant, now: i64) -> Result<Plan, Status> {
    let plan = of_member(swarm, &grant.member, now)?;
    check_kinds(swarm, &plan.membership, &[AuthorityKind::Access])?;
    let ttl = grant.expires_at.min(plan.membership.end) - now;
    if ttl <= 0 {
        return Err(Status::permission_denied("the WAG has expired"));
    }
    let credentials = Credentials {
        kinds: vec![AuthorityKind::Access],
        ttl: ttl.min(swarm.ttl.into()),
        grant: Some(grant.id.clone()),
        ..Credentials::default()
    };
    Ok(Plan {
        credentials,
        ..plan
    })
}

/// Limits the plan of [`exchange`] to the requested resource and scopes.
pub(super) fn narrow(plan: &mut Plan, request: &TokenRequest) -> Result<(), Refusal> {
    let resources = &plan.membership.resources;
    let resource = find_resource(resources, &request.resource)
        .ok_or_else(|| Refusal::Target(excess("resource", &request.resource, resources)))?;
    plan.credentials.resource.clone_from(resource);
    let scopes = &mut plan.membership.scopes;
    if let Some(other) = request.scopes.iter().find(|scope| !scopes.contains(scope)) {
        return Err(Refusal::Scope(excess("scope", other, scopes)));
    }
    scopes.retain(|scope| request.scopes.is_empty() || request.scopes.contains(scope));
    Ok(())
}

/// Checks the name of a task.
pub(super) fn check_task(task: &str) -> Result<(), Status> {
    is_task(task).then_some(()).ok_or_else(|| {
        Status::invalid_argument(format!(
            "task must have 1 to {TASK_CHARS_MAX} letters, digits, dots, dashes and underscores"
        ))
    })
}

/// The most that the template allows to an agent of the first generation.
fn of_template(swarm: &Swarm, minter: &str, has_user: bool, now: i64) -> Membership {
    let reserved = reserved_scopes(swarm);
    let open = swarm
        .scopes
        .iter()
        .filter(|scope| !reserved.contains(scope));
    Membership {
        name: swarm.name.clone(),
        instance: swarm.instance,
        minter: minter.to_owned(),
        end: now + i64::from(swarm.lifetime),
        depth: swarm.depth,
        audiences: swarm.audiences.clone(),
        resources: swarm.resources.clone(),
        scopes: open
            .chain(reserved.iter().filter(|_| has_user))
            .cloned()
            .collect(),
        extension: has_user.then(|| Extension {
            minted_at: now,
            end: now + i64::from(swarm.lifetime),
            ttl: swarm.ttl.into(),
        }),
    }
}

/// The most that a minter's new agents get, before [`limit_to_token`].
fn of_task(
    swarm: &Swarm,
    minter: &str,
    token: Option<&UserToken>,
    task: &str,
    now: i64,
) -> Result<Plan, Status> {
    check_task(task)?;
    let user = token.map(|token| token.user.clone());
    Ok(Plan {
        path: path_of_agents(swarm, task, user.as_ref())?,
        task: task.to_owned(),
        generation: 1,
        membership: of_template(swarm, minter, user.is_some(), now),
        user,
        credentials: Credentials::default(),
    })
}

/// The most that an agent's children get.
fn of_child(swarm: &Swarm, parent: &Member, task: &str, now: i64) -> Result<Plan, Status> {
    let mut plan = of_member(swarm, parent, now)?;
    if !task.is_empty() && task != plan.task {
        let text = "children have the task of their parent; leave task empty";
        return Err(Status::permission_denied(text));
    }
    if plan.membership.depth <= 1 {
        let text = "this agent may not have children; raise the depth of its swarm or parent";
        return Err(Status::permission_denied(text));
    }
    plan.membership.depth -= 1;
    plan.generation += 1;
    Ok(plan)
}

/// Those of an agent's rights that the template still allows.
fn of_member(swarm: &Swarm, member: &Member, now: i64) -> Result<Plan, Status> {
    let (own, path) = (&member.membership, member.id.path());
    let foreign = || {
        Status::permission_denied(format!(
            "the agent does not belong to swarm {:?}",
            swarm.name
        ))
    };
    let lineage = Lineage::of(&swarm.prefix, path).filter(|_| own.instance == swarm.instance);
    let Lineage { task, generation } = lineage.ok_or_else(foreign)?;
    // The revocation of a user relies on the path.
    if !is_within(path, &path_of_agents(swarm, task, member.user.as_ref())?) {
        return Err(foreign());
    }
    if own.end <= now {
        return Err(Status::permission_denied("the agent's lifetime has ended"));
    }
    let most = of_template(swarm, &own.minter, member.user.is_some(), now);
    let both = |own: &[String], allowed: &[String]| {
        let kept = own.iter().filter(|name| allowed.contains(name));
        kept.cloned().collect()
    };
    let depth_left = swarm.depth.saturating_sub(generation) + 1;
    Ok(Plan {
        path: path.to_owned(),
        task: task.to_owned(),
        generation,
        membership: Membership {
            end: own.end.min(most.end),
            depth: own.depth.min(depth_left),
            audiences: both(&own.audiences, &most.audiences),
            resources: both(&own.resources, &most.resources),
            scopes: both(&own.scopes, &most.scopes),
            extension: own.extension.map(|own| Extension {
                end: own.end.min(own.minted_at + i64::from(swarm.lifetime)),
                ..own
            }),
            ..most
        },
        user: member.user.clone(),
        credentials: Credentials::default(),
    })
}

/// The path that the agents of a task and a user begin with.
fn path_of_agents(swarm: &Swarm, task: &str, user: Option<&User>) -> Result<String, Status> {
    let prefix = &swarm.prefix;
    match user {
        None => Ok(format!("{prefix}/{task}")),
        Some(user) if swarm.user_issuer() == Some(&user.iss) => {
            Ok(format!("{prefix}/{task}/{}", swarm.user_segment(&user.sub)))
        }
        Some(user) => Err(Status::permission_denied(format!(
            "swarm {:?} no longer accepts the users of {}",
            swarm.name, user.iss
        ))),
    }
}

/// Removes the scopes that the user's token lacks, and ends the identity with the token.
fn limit_to_token(membership: &mut Membership, token: &UserToken, now: i64) -> Result<(), Status> {
    check_not_expired(token, now)?;
    membership.end = membership.end.min(token.expires_at);
    let wanted = membership.scopes.join(" ");
    membership
        .scopes
        .retain(|scope| token.scopes.contains(scope));
    match membership.scopes.is_empty() && !wanted.is_empty() {
        true => Err(Status::permission_denied(format!(
            "the user's token has none of the scopes \"{wanted}\"; request them from the identity provider"
        ))),
        false => Ok(()),
    }
}

fn check_not_expired(token: &UserToken, now: i64) -> Result<(), Status> {
    match token.expires_at <= now {
        true => Err(Status::unauthenticated("the user's token has expired")),
        false => Ok(()),
    }
}

fn reserved_scopes(swarm: &Swarm) -> &[String] {
    swarm.users.as_ref().map_or(&[], |users| &users.scopes)
}

/// Replaces `error` if the request has a scope that needs a user.
fn explain_reserved(
    swarm: &Swarm,
    has_user: bool,
    request: &api::MintRequest,
    error: Status,
) -> Status {
    let mut requested = request.scopes.iter().flat_map(|names| &names.values);
    match requested.find(|scope| !has_user && reserved_scopes(swarm).contains(scope)) {
        Some(scope) => Status::permission_denied(format!(
            "scope {scope:?} is only for agents that act for a user; mint with the user's token"
        )),
        None => error,
    }
}

/// The requested part of a list; all of it without a request.
fn part(
    what: &str,
    mut allowed: Vec<String>,
    requested: &Option<api::Names>,
) -> Result<Vec<String>, Status> {
    if let Some(api::Names { values }) = requested {
        if let Some(other) = values.iter().find(|name| !allowed.contains(name)) {
            return Err(not_allowed(what, other, &allowed));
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

fn not_allowed(what: &str, value: &str, allowed: &[String]) -> Status {
    Status::permission_denied(excess(what, value, allowed))
}

/// `allowed` has only the caller's own rights, whose size the template limits.
fn excess(what: &str, value: &str, allowed: &[String]) -> String {
    let value: String = value.chars().take(QUOTED_MAX).collect();
    let allowed = match allowed {
        [] => "none".to_owned(),
        names => names.join(", "),
    };
    format!(
        "{what} {value:?} is more than the swarm's template or the calling agent allows; allowed: {allowed}"
    )
}

#[cfg(test)]
mod tests;
