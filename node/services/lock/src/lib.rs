//! `chancery.lock.v1`: locks hosts, SPIFFE IDs and people, and replaces leaked keys.
//!
//! | module | what it does |
//! | --- | --- |
//! | `target` | reads what a request names |
//! | `plan` | decides what a request writes and reports, from the directory alone |
//! | `identities` | finds the SPIFFE IDs of a host or a platform |
//! | `rekey` | the steps of a rekey |
//! | `confirmations` | the hosts and downstream clusters that have to confirm |
//! | `swarm_users` | revokes the agents of swarms that act for a locked person |
//! | `minted` | revokes the agents of swarms that a locked minter has minted |
//! | `machine` | the sign-ins and hosts on a stolen machine |
//! | `unlock` | who may lift the lock of a host |
//! | `mesh` | waits for the policy of Istio meshes, and reports what it does |
//! | `people` | the guests that end with a lock, and people of the same name |
//! | `server` | shuts out a stolen server |
//! | `hits`, `similar` | what a lock applies to, and similar names if that is nothing |
//! | `origins` | the ways of joining that a lock closes, and those that stay open |
//! | `disrupted` | the legitimate users that it interrupts |
//! | `effect`, `lifetimes` | finds out what stays valid, where and until when |
//! | `upkeep` | the leader ends locks, and finishes or repeats rekeys |
//!
//! `apply` decides who may lock what. A rekey's record has the deadlines of its later steps, so the leader takes them
//! if the call that began it is lost.
//!
//! Invariants:
//!
//! - A lock is in force for as long as its record exists. Only a command ends one, so no verifier
//!   compares it with a clock.
//! - A rekey's cutoff is ahead of every member's clock. If a member has not applied the rekey by
//!   then, the leader repeats it after that member's staleness limit.
//! - Locks have their own table and streams. A watcher of revocations would mistake a lock for a
//!   revoked prefix.

mod confirmations;
mod disrupted;
mod effect;
mod hits;
mod identities;
mod lifetimes;
mod machine;
mod mesh;
mod minted;
mod origins;
mod people;
mod plan;
mod rekey;
mod server;
mod similar;
mod swarm_users;
mod target;
mod unlock;
mod upkeep;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chancery_admission::authz::{Permit, Role as AdmittedAs};
use chancery_admission::call::permit;
use chancery_admission::gate::LocalGate;
use chancery_api::chancery::lock::v1 as api;
use chancery_api::chancery::lock::v1::locks_server::Locks;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::{notice, propagation, sight, status};
use chancery_department::sight::Sight;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_inspect::host_names::host_name;
use chancery_istio::IstioCa;
use chancery_raft_store::command::{LiftLocks, SetLocks};
use chancery_raft_store::model::{Lock, LockKind, Right};
use chancery_raft_store::{Actor, Command, Directory, Refusal};
use chancery_sign_in::Verifier;
use chancery_spire_services::watch::Watches;
use tonic::{Request, Response, Status};

pub use self::plan::{Action, Planner};
pub use self::server::follow_parent;
pub use self::swarm_users::run as revoke_locked_users;
pub use self::target::person;
pub use self::upkeep::{due_change, forget_former_entries, run as upkeep};

const REASON_BYTES_MAX: usize = 256;
const PAGE_SIZE: usize = 200;
/// Most SPIFFE IDs that one call rekeys, and most names in a list of its result.
const IDS_MAX: usize = 100;
const WAIT_SECONDS_MAX: u32 = 20;
/// How long the lock of a host waits for the other holders of its rekeyed identities.
const HOST_WAIT: Duration = Duration::from_secs(5);

/// Answers administrators and responders.
#[derive(Clone)]
pub struct LocksService {
    /// Replicated state.
    pub state: StateHandle,
    /// This cluster's.
    pub trust_domain: TrustDomain,
    /// Knows `admin_ids`.
    pub gate: Arc<LocalGate>,
    /// Knows the identity providers.
    pub verifier: Verifier,
    /// The agents that watch this node.
    pub watches: Watches,
    /// Whether the cluster is attached to a parent.
    pub has_parent: bool,
    /// With an SVID below this path, a host can attest as another agent.
    pub exchanged_prefix: Option<String>,
    /// Knows the addresses of hosts.
    pub reports: chancery_inspect::Reports,
    /// Knows the live agents of swarms.
    pub swarms: chancery_swarm::Peers,
    /// Knows the policies of Istio meshes.
    pub istio: Option<Arc<IstioCa>>,
    /// Digest of this node's cluster secret; empty without one.
    pub cluster_secret_sha256: Vec<u8>,
}

/// A call that sets locks.
struct Call<'a> {
    actor: &'a Actor,
    sight: Sight,
    responds_everywhere: bool,
    /// How long the holders of rekeyed IDs get.
    wait: Duration,
    reason: &'a str,
    dry_run: bool,
}

#[grpc_service]
impl Locks for LocksService {
    async fn create_lock(
        &self,
        request: Request<api::CreateLockRequest>,
    ) -> Result<Response<api::Effect>, Status> {
        let (actor, asked) = (permit(&request)?.actor(), request.get_ref());
        if asked.reason.trim().is_empty() {
            return Err(Status::invalid_argument("reason is missing"));
        }
        check_reason(&asked.reason)?;
        self.state.ensure_latest().await?;
        let call = Call {
            actor,
            sight: sight(&self.state, &request)?,
            responds_everywhere: has_right(permit(&request)?, Right::Respond),
            wait: HOST_WAIT,
            reason: &asked.reason,
            dry_run: asked.dry_run,
        };
        let (kind, target) = self.target(&call.sight, asked.target.as_ref())?;
        let seconds = Some(asked.seconds).filter(|seconds| *seconds > 0);
        let now = self.state.cluster_time();
        let lock = Lock {
            kind: kind.into(),
            target,
            reason: asked.reason.clone(),
            created_by: actor.id.clone(),
            set_by: unlock::set_by(&self.state.local(), kind, actor),
            until: seconds.map_or(0, |seconds| now.unix_seconds() + i64::from(seconds)),
            ..Lock::default()
        };
        self.set(&call, Action::Lock(Box::new(lock), seconds)).await
    }

    async fn rekey(
        &self,
        request: Request<api::RekeyRequest>,
    ) -> Result<Response<api::Effect>, Status> {
        let (actor, asked) = (permit(&request)?.actor(), request.get_ref());
        check_reason(&asked.reason)?;
        if !(1..=IDS_MAX).contains(&asked.spiffe_ids.len()) || asked.wait_seconds > WAIT_SECONDS_MAX
        {
            return Err(Status::invalid_argument(format!(
                "a rekey takes 1 to {IDS_MAX} SPIFFE IDs, and waits for at most {WAIT_SECONDS_MAX} s"
            )));
        }
        self.state.ensure_latest().await?;
        let call = Call {
            actor,
            sight: sight(&self.state, &request)?,
            responds_everywhere: has_right(permit(&request)?, Right::Respond),
            wait: Duration::from_secs(asked.wait_seconds.into()),
            reason: &asked.reason,
            dry_run: asked.dry_run,
        };
        let ids: BTreeSet<_> = asked
            .spiffe_ids
            .iter()
            .map(|id| self.rekeyable(&call.sight, id))
            .collect::<Result<_, _>>()?;
        self.set(&call, Action::Rekey(ids)).await
    }

    async fn lock_server(
        &self,
        request: Request<api::LockServerRequest>,
    ) -> Result<Response<api::LockServerResponse>, Status> {
        let (permit, asked) = (permit(&request)?, request.get_ref());
        if asked.reason.trim().is_empty() {
            return Err(Status::invalid_argument("reason is missing"));
        }
        check_reason(&asked.reason)?;
        self.state.ensure_latest().await?;
        let call = Call {
            actor: permit.actor(),
            sight: Sight::default(),
            responds_everywhere: true,
            wait: Duration::ZERO,
            reason: &asked.reason,
            dry_run: asked.dry_run,
        };
        // Admin IDs may not remove servers.
        let may_administer = has_right(permit, Right::Administer)
            && !matches!(
                permit.role(),
                AdmittedAs::AdminByConfig | AdmittedAs::AdminByEntry
            );
        self.shut_out(&call, asked, may_administer)
            .await
            .map(Response::new)
    }

    async fn delete_lock(
        &self,
        request: Request<api::DeleteLockRequest>,
    ) -> Result<Response<api::DeleteLockResponse>, Status> {
        let (actor, sight) = (permit(&request)?.actor(), sight(&self.state, &request)?);
        self.state.ensure_latest().await?;
        let (kind, target) = self.target(&sight, request.get_ref().target.as_ref())?;
        let locks = stored(&self.state.local(), &sight, kind, &target);
        let not_locked = format!("{target} is not locked; see `chancery lock list`");
        if kind == LockKind::Host {
            // The command must not be on its way when a lock is set that nobody has checked.
            if locks.is_empty() {
                return Err(Status::not_found(not_locked));
            }
            unlock::check(&self.state.local(), &sight, &target, actor)?;
        }
        let command = Command::LiftLocks(LiftLocks {
            kind: kind.into(),
            target: target.clone(),
        });
        let outcome = self.state.write(actor, command).await?;
        outcome.accepted().map_err(|refusal| match refusal {
            Refusal::NotFound => Status::not_found(not_locked),
            refusal => status::refused(refusal, "lock"),
        })?;
        let mut response = Response::new(api::DeleteLockResponse { locks });
        if let Some(istio) = self.istio.as_ref().filter(|_| kind == LockKind::Id) {
            response = notice::warn(response, istio.confirm_unlock(&target).await);
        }
        Ok(propagation::wait(&self.state, response).await)
    }

    async fn list_locks(
        &self,
        request: Request<api::ListLocksRequest>,
    ) -> Result<Response<api::ListLocksResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let after = hex::decode(&request.get_ref().page_token)
            .map_err(|_| Status::invalid_argument("page_token is not that of an earlier page"))?;
        let freshness = self.state.linearizable().await;
        let directory = self.state.local();
        let wanted = &request.get_ref().target_name;
        let all = directory
            .locks()
            .after(&after)
            .filter(|lock| wanted.is_empty() || lock.target == *wanted);
        let seen = all.filter(|lock| sight.has_department(&lock.department));
        let page: Vec<_> = seen.take(PAGE_SIZE).collect();
        let response = api::ListLocksResponse {
            locks: Vec::from_iter(page.iter().map(|lock| message(&directory, &sight, lock))),
            next_page_token: page
                .get(PAGE_SIZE - 1)
                .map(|last| hex::encode(last.row_key()))
                .unwrap_or_default(),
        };
        Ok(freshness.mark(notice::within(&sight, response)))
    }
}

impl LocksService {
    async fn lock_host(&self, call: &Call<'_>, agent_path: &str) -> Result<api::Effect, Status> {
        let set_by = unlock::set_by(&self.state.local(), LockKind::Host, call.actor);
        let lock = Lock {
            kind: LockKind::Host.into(),
            target: self.state.local().spiffe_id(agent_path),
            reason: call.reason.to_owned(),
            created_by: call.actor.id.clone(),
            set_by,
            ..Lock::default()
        };
        Ok(self
            .set(call, Action::Lock(Box::new(lock), None))
            .await?
            .into_inner())
    }

    /// Writes the command, and waits for nodes, holders and downstream clusters.
    async fn set(&self, call: &Call<'_>, action: Action) -> Result<Response<api::Effect>, Status> {
        let (command, mut effect) = self.plan(call, action)?;
        if !command.rekeys.is_empty() {
            self.check_clock()?;
        }
        effect.has_parent = self.has_parent;
        let warnings = effect.warnings.clone();
        let mut response = notice::warn(Response::new(effect), warnings);
        let ended_on_host = self
            .end_sign_ins_on_host(call, &command, response.get_mut())
            .await?;
        if call.dry_run {
            self.revoke_minted(call, &command, response.get_mut()).await;
            self.revoke_swarm_users(call, &command, response.get_mut())
                .await;
            self.add_meshes(call, &command, response.get_mut()).await;
            return Ok(response);
        }
        let written = Command::SetLocks(command.clone());
        let outcome = self.state.write(call.actor, written).await?;
        let outcome = outcome.accepted().map_err(|refusal| match refusal {
            Refusal::NotFound => not_own(),
            refusal => status::refused(refusal, "lock"),
        })?;
        self.revoke_swarm_users(call, &command, response.get_mut())
            .await;
        response = propagation::wait(&self.state, response).await;
        let is_everywhere = propagation::pending_until(response.metadata()).is_none();
        let renewed = self.finish_rekeys(call, &command, is_everywhere).await?;
        // Only now does every node refuse the stolen SVID of a minter.
        self.revoke_minted(call, &command, response.get_mut()).await;
        let unconfirmed_clusters = self.unconfirmed_clusters(&call.sight, &command).await;
        self.add_meshes(call, &command, response.get_mut()).await;

        let (effect, directory) = (response.get_mut(), self.state.local());
        effect.ended_sign_ins = outcome.removed + ended_on_host;
        effect.unconfirmed_clusters = unconfirmed_clusters;
        self.name_holders(&directory, &call.sight, &command, &renewed, effect);
        let all = command.lock.iter().chain(&command.rekeys);
        effect.locks = all
            .flat_map(|lock| stored(&directory, &call.sight, lock.kind(), &lock.target))
            .collect();
        Ok(response)
    }

    fn plan(&self, call: &Call<'_>, action: Action) -> Result<(SetLocks, api::Effect), Status> {
        let admin_ids = self.gate.admin_ids();
        let has_configured_rights = |id: &SpiffeId| {
            admin_ids.contains(id)
                || self
                    .exchanged_prefix
                    .iter()
                    .any(|prefix| id.path().starts_with(prefix))
        };
        let rekey = self.rekey_template(call);
        let now = self.state.own_clock();
        let planner = Planner {
            directory: &self.state.local(),
            trust_domain: &self.trust_domain,
            sight: &call.sight,
            has_configured_rights: &has_configured_rights,
            rekey,
            now,
        };
        planner.plan(action)
    }

    /// The path of a target in this trust domain.
    fn path<'a>(&self, lock: &'a Lock) -> Option<&'a str> {
        target::path(self.trust_domain.as_str(), &lock.target)
    }
}

fn has_right(permit: &Permit, right: Right) -> bool {
    permit
        .rights()
        .is_none_or(|(rights, _)| rights.everywhere(right))
}

fn check_reason(reason: &str) -> Result<(), Status> {
    match reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control) {
        true => Err(Status::invalid_argument(format!(
            "the reason must be one line of at most {REASON_BYTES_MAX} bytes"
        ))),
        false => Ok(()),
    }
}

fn host_not_found(suggestion: &str) -> Status {
    Status::not_found(format!(
        "host not found; `chancery host list` shows the hosts{suggestion}"
    ))
}

fn not_own() -> Status {
    Status::permission_denied(
        "that is not in your departments, or it is a shared host; ask a responder of the whole cluster",
    )
}

/// The locks of a target that the caller may see.
fn stored(directory: &Directory, sight: &Sight, kind: LockKind, target: &str) -> Vec<api::Lock> {
    let all = directory.locks().of(kind, target);
    all.filter(|lock| sight.has_department(&lock.department))
        .map(|lock| message(directory, sight, lock))
        .collect()
}

fn message(directory: &Directory, sight: &Sight, lock: &Lock) -> api::Lock {
    let path = target::path(&directory.cluster().trust_domain, &lock.target);
    let host = path.filter(|_| lock.kind() == LockKind::Host);
    api::Lock {
        target: Some(api::Target {
            kind: lock.kind().as_str().to_owned(),
            name: lock.target.clone(),
        }),
        host_name: host.map_or_else(String::new, |path| host_name(directory, sight, path)),
        owner: lock.owner().as_str().to_owned(),
        department: lock.department.clone(),
        reason: lock.reason.clone(),
        created_by: lock.created_by.clone(),
        created_at: lock.created_at,
        until: end_date(directory, lock),
        issued_before: lock.refuse_before,
        repeat_at: lock.repeat_at,
    }
}

/// A lock counts running time, so its end moves with outages and with jumps of the date.
fn end_date(directory: &Directory, lock: &Lock) -> i64 {
    let origins = directory.cluster().time().origin_ms().zip(lock.origin_ms);
    let moved = origins.map_or(0, |(now_ms, then_ms)| {
        now_ms.saturating_sub(then_ms) / 1_000
    });
    match lock.kind() {
        _ if lock.until == 0 => 0,
        LockKind::Rekey => lock.until.saturating_add(moved.max(0)),
        _ => lock.until.saturating_add(moved),
    }
}
