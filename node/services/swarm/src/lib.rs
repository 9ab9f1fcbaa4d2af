//! `chancery.swarm.v1`: templates of swarms, their identities, and revocations.
//!
//! A mint call passes `minter` (who calls), `rights` (what it gets), `chancery_swarm` (the quota) and
//! `sign`. It writes nothing to the Raft log unless this node needs more quota.
//!
//! Invariants:
//!
//! - Every certificate and token of an identity expires by the end of that identity. The identity
//!   ends no later than the time that the log records for the share from which it was minted or
//!   extended.
//! - The token endpoint uses the checks, quotas and signing of `Renew`. No key signs both access
//!   tokens and another kind of token.
//! - The ID of an agent that acts for a user has that user's hash, so a verifier needs only the ID
//!   to apply the user's revocation. The user's token is never stored, logged or passed on.

mod admin;
mod minter;
mod ownership;
mod revoke;
mod rights;
mod routes;
mod sign;
pub mod template;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::swarm::v1 as api;
use chancery_department::sight::Sight;
use chancery_identity::id::TrustDomain;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{AuthorityKind, Department, Revocation, Swarm};
use chancery_raft_store::quota::LEASE;
use tonic::Status;

pub use self::admin::SwarmsService;
pub use self::minter::MinterService;
pub use self::revoke::{check_department, finish_deletions};
pub use self::routes::SwarmServices;

/// Longest wait for the other members to apply a template or a withdrawal.
const MEMBERS_WAIT: Duration = Duration::from_secs(1);

/// Waits briefly until the other members have applied what this node has applied.
async fn wait_for_members(service: &SwarmsService) {
    let index = service.state.registry().applied_index();
    service
        .state
        .members()
        .applied_everywhere(index, MEMBERS_WAIT, LEASE)
        .await;
}

/// The record of a template, for the kinds of credentials that this server issues.
pub fn record(service: &SwarmsService, template: api::Template) -> Result<Swarm, Status> {
    let issuer = &service.issuer;
    let mut issued = AuthorityKind::ALL.to_vec();
    issued.retain(|kind| issuer.issues(*kind));
    let mut swarm = template::record(issuer.trust_domain(), &issued, template)?;
    // Older servers would drop it. An update keeps the stored one.
    if service.state.local().cluster().is_upgraded() {
        swarm.secret = chancery_base::environment::random::<32>().into();
    }
    Ok(swarm)
}

/// The prefix of a swarm without one: in the department that its name begins with, or in that of the
/// whole cluster. `planned` are departments that are created with the swarm.
pub fn default_prefix(
    service: &SwarmsService,
    sight: &Sight,
    name: &str,
    planned: &[Arc<Department>],
) -> String {
    let directory = service.state.local();
    let departments = directory.departments();
    let mut seen = departments
        .all()
        .chain(planned)
        .filter(|d| !d.is_isolated() && sight.has_department(&d.name));
    let named = seen
        .clone()
        .find(|d| d.has_name(name) && (name != d.name || !sight.is_whole()));
    // The error then says what the name must be.
    let department = named
        .or(seen.next().filter(|_| !sight.is_whole()))
        .or(departments.own());
    let above = department.map_or("", |department| &department.prefix);
    match service.swarms.is_downstream {
        true => format!(
            "{above}{}",
            template::downstream_prefix(&directory.cluster().id, name)
        ),
        false => format!("{above}/swarm/{name}"),
    }
}

/// The swarm of this name.
fn find(directory: &Directory, name: &str) -> Result<Arc<Swarm>, Status> {
    template::check_name(name)?;
    let swarm = directory.swarms().get(name).cloned();
    swarm.ok_or_else(|| not_found(name))
}

fn not_found(name: &str) -> Status {
    Status::not_found(format!("swarm {name:?} not found"))
}

fn revocation_message(trust_domain: &TrustDomain, revocation: &Revocation) -> api::Revocation {
    api::Revocation {
        id: format!("spiffe://{trust_domain}{}", revocation.path),
        revoked_at: revocation.revoked_at,
        until: revocation.until,
    }
}
