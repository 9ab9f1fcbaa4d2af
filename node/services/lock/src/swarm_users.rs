//! Revokes the agents of swarms that act for a locked person.
//!
//! The call that sets the lock does that. The leader adds what is missing: for the locks of a parent
//! cluster, after an interrupted call, and after `swarm unrevoke` for a person who is still locked.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::lock::v1 as api;
use chancery_api::chancery::swarm::v1::{ListIdentitiesRequest, Revocation};
use chancery_audit::events;
use chancery_base::environment;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::status;
use chancery_conditions::catalogue::swarms::LOCKED_USER_NOT_REVOKED;
use chancery_raft_store::command::{RevokeInSwarm, SetLocks};
use chancery_raft_store::model::{self, Lock, LockKind, Swarm};
use chancery_raft_store::{Actor, Command, Directory, Refusal};
use chancery_sign_in::{Settings, Verifier};
use tonic::Status;

use crate::{Call, IDS_MAX, LocksService};

const INTERVAL: Duration = Duration::from_secs(1);
/// Most revocations that the leader writes in one interval.
const WRITES_MAX: usize = 100;
const REASON: &str = "the person is locked";

impl LocksService {
    /// Revokes the person that `command` locks, and reports the swarms in which agents may remain.
    pub(crate) async fn revoke_swarm_users(
        &self,
        call: &Call<'_>,
        command: &SetLocks,
        effect: &mut api::Effect,
    ) {
        let Some(lock) = command.lock.as_ref().filter(|lock| is_of_person(lock)) else {
            return;
        };
        let settings = self.verifier.settings();
        let swarms = swarms_with_users(&self.state.local());
        effect.swarms.clear();
        for swarm in swarms {
            let user = User::of(&settings, &swarm, &lock.target);
            // Most users of swarms never sign in here.
            if let Some(user) = user.as_ref().filter(|_| !effect.unknown_targets.is_empty())
                && self.may_have_agents(user).await
            {
                effect.unknown_targets.clear();
            }
            if let Some(user) = user
                // The leader retries after a failure, and reports its cause.
                && (call.dry_run || user.revoke(&self.state, call.actor).await.is_ok())
            {
                effect.revoked_swarms.push(swarm.name.clone());
                if !user.may_have_other_name {
                    continue;
                }
            }
            effect.swarms.push(swarm.name.clone());
        }
        effect.revoked_swarms.truncate(IDS_MAX);
        effect.swarms.truncate(IDS_MAX);
    }

    async fn may_have_agents(&self, user: &User<'_>) -> bool {
        let mut request = ListIdentitiesRequest {
            swarm: user.swarm.name.clone(),
            ..Default::default()
        };
        loop {
            let page = self.swarms.list(user.swarm, &request).await;
            let is_listed = page.identities.iter().any(|one| one.user == user.name);
            if is_listed || page.next_page_token.is_empty() {
                return is_listed || !page.incomplete_nodes.is_empty();
            }
            request.page_token = page.next_page_token;
        }
    }
}

/// Revokes locked people in swarms while this node leads. Never returns.
pub async fn run(state: StateHandle, verifier: Verifier) {
    let mut ticks = environment::ticks(&**state.consensus().clock(), INTERVAL);
    loop {
        ticks.tick().await;
        let mut failure = None;
        if state.consensus().is_leader() && state.ensure_still_fresh().is_ok() {
            failure = revoke_missing(&state, &verifier.settings()).await.err();
        }
        LOCKED_USER_NOT_REVOKED.set("", failure);
    }
}

async fn revoke_missing(state: &StateHandle, settings: &Settings) -> Result<(), String> {
    let swarms = swarms_with_users(&state.local());
    let mut writes_left = WRITES_MAX;
    for swarm in swarms {
        let now = state.earlier_clock();
        let users = not_revoked(&state.local(), settings, &swarm, now);
        for user in users.into_iter().take(writes_left) {
            writes_left -= 1;
            user.revoke(state, &Actor::automatic())
                .await
                .map_err(|error| {
                    format!(
                        "cannot revoke a locked person in swarm {}: {}",
                        swarm.name,
                        error.message()
                    )
                })?;
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// The locked people who may still have agents in a swarm.
fn not_revoked<'a>(
    directory: &Directory,
    settings: &Settings,
    swarm: &'a Swarm,
    now: i64,
) -> Vec<User<'a>> {
    let swarms = directory.swarms();
    let quota = swarms.quota(&swarm.name);
    // After the longest lifetime, no agent from before the lock is left.
    let oldest = now.saturating_sub(i64::from(Swarm::LIFETIME_MAX) + model::Revocation::MARGIN);
    directory
        .locks()
        .after(&[])
        .filter(|lock| is_of_person(lock))
        // A swarm that was created after the lock has never minted for this person.
        .filter(|lock| lock.created_at >= oldest.max(swarm.created_at))
        .filter_map(|lock| {
            let user = User::of(settings, swarm, &lock.target)?;
            // A revocation ends after a lifetime. From then on, only the cutoff of tokens shows it.
            let has_ended = now.saturating_sub(lock.created_at) > i64::from(swarm.lifetime)
                && quota.is_some_and(|quota| quota.refuses_token(&user.path, lock.created_at));
            let is_revoked = has_ended || swarms.revocation_of(&user.path, now).is_some();
            (!is_revoked).then_some(user)
        })
        .take(WRITES_MAX)
        .collect()
}

fn is_of_person(lock: &Lock) -> bool {
    lock.kind() == LockKind::Person && !lock.target.starts_with("job:")
}

fn swarms_with_users(directory: &Directory) -> Vec<Arc<Swarm>> {
    directory
        .swarms()
        .all()
        .filter(|swarm| swarm.users.is_some())
        .cloned()
        .collect()
}

/// A person as a user of one swarm.
struct User<'a> {
    swarm: &'a Swarm,
    name: String,
    /// The path whose revocation covers the user's agents in all tasks.
    path: String,
    /// Some providers give a person another `sub` for each application (OpenID Connect Core §8).
    may_have_other_name: bool,
}

impl<'a> User<'a> {
    /// `None` unless sign-ins and the swarm take names from the same claim of the same issuer. Otherwise
    /// the same name could be that of somebody else.
    fn of(settings: &Settings, swarm: &'a Swarm, subject: &str) -> Option<Self> {
        let users = swarm.users.as_ref()?;
        let (provider_name, name) = subject.strip_prefix("user:")?.split_once(':')?;
        let provider = settings
            .providers_naming_by(&users.issuer, &users.claim)
            .find(|provider| provider.name == provider_name)?;
        Some(Self {
            swarm,
            name: name.to_owned(),
            path: format!("{}/{}", swarm.prefix, swarm.user_segment(name)),
            may_have_other_name: matches!(users.claim.as_str(), "" | "sub")
                && provider.audience != users.audience,
        })
    }

    async fn revoke(&self, state: &StateHandle, actor: &Actor) -> Result<(), Status> {
        revoke(
            state,
            actor,
            self.swarm,
            self.path.clone(),
            &self.name,
            REASON,
        )
        .await
    }
}

/// Revokes a path in a swarm. `user` and `reason` are for the audit log.
pub(crate) async fn revoke(
    state: &StateHandle,
    actor: &Actor,
    swarm: &Swarm,
    path: String,
    user: &str,
    reason: &str,
) -> Result<(), Status> {
    let command = Command::RevokeInSwarm(RevokeInSwarm {
        name: swarm.name.clone(),
        instance: swarm.instance,
        path,
        minter: String::new(),
    });
    let outcome = match state.write(actor, command).await?.accepted() {
        Ok(outcome) => outcome,
        // The deletion of the swarm has revoked all its agents.
        Err(Refusal::NotFound) => return Ok(()),
        Err(refusal) => return Err(status::refused(refusal, "swarm")),
    };
    if let Some(stored) = outcome.revoked.and_then(|revoked| revoked.revocation) {
        let revocation = Revocation {
            id: state.local().spiffe_id(&stored.path),
            revoked_at: stored.revoked_at,
            until: stored.until,
        };
        events::swarm_revoked(actor, &swarm.name, &revocation, user, reason);
    }
    Ok(())
}
