//! `chancery.swarm.v1`: templates of swarms, their identities, and revocations.
//!
//! A mint call passes `minter` (who calls), `rights` (what it gets), `chancery_swarm` (the quota) and
//! `sign`. It writes nothing to the Raft log unless this node needs more quota.

mod admin;
mod minter;
mod revoke;
mod rights;
mod sign;
mod template;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::id::TrustDomain;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Revocation, Swarm};
use chancery_raft_store::quota::LEASE;
use tonic::Status;

pub(super) use self::admin::SwarmsService;
pub(super) use self::minter::MinterService;
pub(super) use self::watch::RevocationsService;
use super::Context;

/// Longest wait for the other members to apply a template or a withdrawal.
const MEMBERS_WAIT: Duration = Duration::from_secs(1);

/// Waits briefly until the other members have applied what this node has applied.
async fn wait_for_members(context: &Context) {
    let index = context.state.registry().applied_index();
    context
        .members
        .applied_everywhere(index, MEMBERS_WAIT, LEASE)
        .await;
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
