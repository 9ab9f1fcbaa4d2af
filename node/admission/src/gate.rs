//! Authorizes calls before they reach a service.
//!
//! A call may be allowed by this node's local state. A denial that newer state could change is
//! returned only if it still holds after a read barrier. Without a quorum the call fails with
//! UNAVAILABLE and no typed reason, so a node that lags behind never makes an agent drop its
//! identity.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_attest::signed_here::{own_cas, signed_here};
use chancery_cluster::state_handle::StateHandle;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::locks::Refused;
use chancery_identity::x509_svid::{Purpose, verify_chain};
use chancery_inspect::Contacts;
use chancery_issuance::issue::BACKDATE_SECONDS;
use chancery_raft_store::model::{Agent, AuthorityKind, Department, Right, SignIn};
use chancery_raft_store::standing::{self, Accepted, AgentStopped, Credential, IdRights};
use chancery_raft_store::{ChangeKind, Directory};
use chancery_transport::{Caller, KeyCaller, Standing};
use tokio::sync::broadcast::error::RecvError;
use tonic::{Request, Status};

use super::activator::Activator;
use crate::authz::{
    Admitted, AgentStanding, CallDeadline, CallerFacts, Denial, EntryFlags, Gate, Member, Permit,
    Role, UntilLocked, authorize,
};
use crate::clones::ReplacedAgents;
use crate::ratelimit::RateLimits;

/// Seconds by which the settled time may be behind the date without a wrong clock, as after a short restart.
const SETTLED_LAG_MAX: i64 = 30;

/// Authorizes calls by the replicated state on this node.
pub struct LocalGate {
    state: StateHandle,
    trust_domain: TrustDomain,
    admin_ids: ArcSwap<BTreeSet<SpiffeId>>,
    limits: RateLimits,
    activator: Activator,
    contacts: Contacts,
    replaced: ReplacedAgents,
    has_provider: Box<dyn Fn(&SignIn) -> bool + Send + Sync>,
}

impl LocalGate {
    /// `admin_ids` are administrators in addition to those with an admin entry. `has_provider` says whether this
    /// node's settings still admit a sign-in. Starts background work on the current runtime.
    pub fn new(
        state: StateHandle,
        trust_domain: TrustDomain,
        admin_ids: impl IntoIterator<Item = SpiffeId>,
        limits: RateLimits,
        contacts: Contacts,
        has_provider: impl Fn(&SignIn) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            has_provider: Box::new(has_provider),
            activator: Activator::start(state.clone()),
            state,
            trust_domain,
            admin_ids: ArcSwap::from_pointee(admin_ids.into_iter().collect()),
            limits,
            contacts,
            replaced: ReplacedAgents::default(),
        }
    }

    /// The current `admin_ids`.
    pub fn admin_ids(&self) -> Arc<BTreeSet<SpiffeId>> {
        self.admin_ids.load_full()
    }

    /// Replaces `admin_ids`, also for open connections.
    pub fn set_admin_ids(&self, ids: impl IntoIterator<Item = SpiffeId>) {
        self.admin_ids.store(Arc::new(ids.into_iter().collect()));
    }

    /// Whether `admin_ids` or an entry makes this ID an administrator.
    pub fn is_admin_id(&self, id: &SpiffeId) -> bool {
        self.admin_ids.load().contains(id)
            || id.is_member_of(&self.trust_domain)
                && IdRights::of(&self.state.local(), id.path()).is_admin()
    }

    /// Authorizes by this node's state, without a barrier.
    fn authorize_locally(&self, method: &str, caller: &Caller) -> Result<Admitted, Denial> {
        let now = caller_clock(caller, &self.state);
        let directory = self.state.local();
        let facts = Facts {
            directory: &directory,
            caller,
            now,
            trust_domain: &self.trust_domain,
            admin_ids: &self.admin_ids.load(),
        };
        let admitted = authorize(method, caller, now, &facts)?;
        // The record of the sign-in ends only a moment later.
        if admitted.permit.role() == Role::Member
            && let Caller::Key(caller) = caller
            && standing::sign_in(&directory, caller.key_sha256(), now)
                .is_some_and(|one| !(self.has_provider)(one))
        {
            return Err(Denial::signed_out(method));
        }
        Ok(admitted)
    }

    /// The caller's role bindings, and whether it is an administrator without them.
    pub fn standing(&self, caller: &Caller) -> (Option<Member>, bool) {
        let facts = Facts {
            now: caller_clock(caller, &self.state),
            directory: &self.state.local(),
            caller,
            trust_domain: &self.trust_domain,
            admin_ids: &self.admin_ids.load(),
        };
        let is_admin = caller
            .id()
            .is_some_and(|id| facts.is_admin_id(id) || facts.entry_flags(id).admin);
        (
            facts.member(),
            is_admin || matches!(caller, Caller::Local(_)),
        )
    }

    /// Which limits of connections apply to the caller, by this node's state. The administrators share one part of
    /// the reserve, and each department has one for its people and one for its servers.
    pub fn connection_standing(&self, caller: &Caller) -> Standing {
        let facts = Facts {
            now: caller_clock(caller, &self.state),
            directory: &self.state.local(),
            caller,
            trust_domain: &self.trust_domain,
            admin_ids: &self.admin_ids.load(),
        };
        if facts.credential().is_err() {
            return Standing::Other;
        }
        let id = caller.id();
        let flags = id.map(|id| facts.entry_flags(id)).unwrap_or_default();
        let rights = facts.member().unwrap_or_default().rights;
        if flags.admin
            || id.is_some_and(|id| facts.is_admin_id(id))
            || rights.everywhere(Right::Administer)
        {
            return Standing::Reserved("administrators".to_owned());
        }
        if let Some(department) = rights.0.iter().map(|role| &role.department).min() {
            return Standing::Reserved(format!("roles in {department}"));
        }
        let servers = |path: &str| {
            let department = facts.directory.departments().of_server(path);
            let name = department.map_or(path, |department| department.name.as_str());
            Standing::Reserved(format!("servers of {name}"))
        };
        match id {
            Some(id) if flags.downstream => servers(id.path()),
            Some(id) if matches!(facts.agent(id), AgentStanding::Known { .. }) => {
                // A downstream server receives its SVID as an agent, or from one.
                let entries = facts.directory.authorized_entries(id.path());
                match entries.iter().find(|entry| entry.downstream) {
                    Some(entry) => servers(&entry.spiffe_path),
                    None => Standing::Host(id.clone()),
                }
            }
            _ => Standing::Other,
        }
    }

    /// Authorizes by local state; checks a denial again after a read barrier.
    async fn authorize_exactly(&self, method: &str, caller: &Caller) -> Result<Admitted, Status> {
        let result = match self.authorize_locally(method, caller) {
            Err(denial) if denial.needs_barrier() => {
                self.state.ensure_latest().await?;
                self.authorize_locally(method, caller)
            }
            result => result,
        };
        if let (Err(denial), Some(id), Some(from)) = (&result, caller.id(), caller.address())
            && denial.reason() == Some(Reason::AgentNotActive)
        {
            self.replaced.note(id.as_str(), from.ip().to_canonical());
            self.contacts
                .refused()
                .note_replaced(&self.state.local(), id.path());
        }
        if let (Err(denial), Some(id)) = (&result, caller.id())
            && denial.reason() == Some(Reason::AgentNotAttested)
        {
            self.contacts
                .refused()
                .note_unknown(&self.state.local(), id.path());
        }
        result.map_err(|denial| status_of(denial, caller, &self.state))
    }
}

#[async_trait]
impl Gate for LocalGate {
    async fn admit(
        &self,
        method: &'static str,
        caller: &Caller,
        deadline: CallDeadline,
    ) -> Result<Permit, Status> {
        let mut admitted = self.authorize_exactly(method, caller).await?;
        // Only authorized calls count towards the rate limit. After a wait the caller may have lost
        // its right.
        if self.limits.take_by_rule(method, caller, deadline).await? {
            admitted = self.authorize_exactly(method, caller).await?;
        }
        let Admitted {
            permit,
            activate_serial,
        } = admitted;
        if let Some(agent) = permit.agent() {
            let address = caller.address().map(|address| address.ip());
            if self.contacts.note(agent.path(), address) || activate_serial.is_some() {
                self.activator
                    .activate(&self.state.local(), agent, activate_serial, address);
            }
        }
        Ok(permit)
    }

    fn has_roles(&self, caller: &Caller) -> bool {
        self.standing(caller)
            .0
            .is_some_and(|member| !member.rights.0.is_empty())
    }

    fn until_locked(&self, method: &'static str, caller: &Caller) -> Option<UntilLocked> {
        if matches!(caller, Caller::Local(_) | Caller::Anonymous(_)) {
            return None;
        }
        let (state, caller) = (self.state.clone(), caller.clone());
        let (trust_domain, admin_ids) = (self.trust_domain.clone(), self.admin_ids());
        Some(Box::pin(async move {
            let mut feed = state.registry().subscribe_to_cluster();
            loop {
                if let Err(refused) = check_credential(&state.local(), &caller) {
                    return Denial::of_lock(method, &refused).into_status();
                }
                // The call may be the thief's.
                if state.local().rotations().after_theft().is_some() {
                    let facts = Facts {
                        now: caller_clock(&caller, &state),
                        directory: &state.local(),
                        caller: &caller,
                        trust_domain: &trust_domain,
                        admin_ids: &admin_ids,
                    };
                    if let Err(denial) = authorize(method, &caller, facts.now, &facts) {
                        return denial.into_late_status();
                    }
                }
                loop {
                    match feed.recv().await.map(|change| change.kind) {
                        Ok(
                            ChangeKind::LocksChanged
                            | ChangeKind::RotationChanged
                            | ChangeKind::StateReplaced,
                        )
                        | Err(RecvError::Lagged(_)) => break,
                        Ok(_) => {}
                        Err(RecvError::Closed) => return Status::unavailable("this node stops"),
                    }
                }
            }
        }))
    }

    fn name(&self, caller: &Caller) -> Option<String> {
        let Caller::Key(caller) = caller else {
            return None;
        };
        // Also after it has ended, so that the audit log names who tried to use it.
        let directory = self.state.local();
        let now = self.state.own_clock();
        let sign_in = standing::sign_in(&directory, caller.key_sha256(), now)
            .or_else(|| directory.access().sign_ins_of(caller.key_sha256()).next());
        sign_in.map(|sign_in| sign_in.subject.clone())
    }
}

/// Authorizes a call again while it runs: the caller's SVID may have expired, and the state may
/// have changed.
pub struct CallAuthorization {
    state: StateHandle,
    trust_domain: TrustDomain,
    method: &'static str,
    caller: Caller,
}

impl CallAuthorization {
    /// For the call of this request.
    ///
    /// # Errors
    /// `Internal` if the request did not pass through the transport and the gate: a bug.
    pub fn of<T>(
        state: &StateHandle,
        trust_domain: &TrustDomain,
        request: &Request<T>,
    ) -> Result<Self, Status> {
        let caller = request.extensions().get::<Caller>();
        Ok(Self {
            state: state.clone(),
            trust_domain: trust_domain.clone(),
            method: Permit::of(request.extensions())?.method(),
            caller: caller
                .ok_or_else(|| Status::internal("caller is unknown"))?
                .clone(),
        })
    }

    /// Runs `read` on this node's state if the caller is still authorized by that same state.
    ///
    /// # Errors
    /// The denial, confirmed after a read barrier; `Unavailable` without a quorum.
    pub async fn read<R>(&self, read: impl Fn(&Directory) -> R) -> Result<R, Status> {
        match self.authorize_locally(&read) {
            Err(denial) if denial.needs_barrier() => {
                self.state.ensure_latest().await?;
                self.authorize_locally(&read)
                    .map_err(Denial::into_late_status)
            }
            result => result.map_err(|denial| status_of(denial, &self.caller, &self.state)),
        }
    }

    fn authorize_locally<R>(&self, read: impl Fn(&Directory) -> R) -> Result<R, Denial> {
        let now = caller_clock(&self.caller, &self.state);
        let directory = self.state.local();
        let facts = Facts {
            directory: &directory,
            caller: &self.caller,
            now,
            trust_domain: &self.trust_domain,
            // Only agents and downstream servers have calls that are authorized again.
            admin_ids: &BTreeSet::new(),
        };
        authorize(self.method, &self.caller, now, &facts)?;
        Ok(read(&directory))
    }
}

/// Whether this cluster signed the caller's SVID, for services that decide by its SPIFFE ID.
pub fn is_signed_here(state: &StateHandle, trust_domain: &TrustDomain, caller: &Caller) -> bool {
    let now = caller_clock(caller, state);
    let facts = Facts {
        directory: &state.local(),
        caller,
        now,
        trust_domain,
        admin_ids: &BTreeSet::new(),
    };
    caller.id().is_some_and(|id| id.is_member_of(trust_domain)) && facts.is_ours()
}

/// The caller's ID if it is an agent in good standing, for methods that anybody may call.
pub fn calling_host<'a>(
    state: &StateHandle,
    trust_domain: &TrustDomain,
    caller: &'a Caller,
) -> Option<&'a SpiffeId> {
    let id = caller.id().filter(|id| id.is_agent())?;
    let facts = Facts {
        now: caller_clock(caller, state),
        directory: &state.local(),
        caller,
        trust_domain,
        admin_ids: &BTreeSet::new(),
    };
    matches!(facts.agent(id), AgentStanding::Known { .. }).then_some(id)
}

/// Whether the caller has signed in as an administrator of the whole cluster.
pub fn is_administrator(state: &StateHandle, caller: &KeyCaller) -> bool {
    let now = state.expiry_clock();
    let directory = state.local();
    let rights =
        standing::sign_in(&directory, caller.key_sha256(), now).map(|s| directory.rights_of(s));
    rights.is_some_and(|rights| rights.everywhere(Right::Administer))
}

/// # Errors
/// A lock or a rekey refuses the caller's credential.
pub fn check_credential(directory: &Directory, caller: &Caller) -> Result<Accepted, Refused> {
    let credential = match caller {
        Caller::Certificate(caller) => Credential::Svid {
            id: caller.id().as_str(),
            issued_at: caller.not_before().saturating_add(BACKDATE_SECONDS),
        },
        Caller::Key(caller) => Credential::SignInKey(caller.key_sha256()),
        Caller::Local(_) | Caller::Anonymous(_) => Credential::None,
    };
    standing::check(directory, credential)
}

/// SPIRE's agent deletes an SVID that a server calls expired. So that needs running time, because the date may be wrong.
fn status_of(denial: Denial, caller: &Caller, state: &StateHandle) -> Status {
    match caller {
        Caller::Certificate(caller)
            if denial.reason() == Some(Reason::AgentExpired)
                && state.cluster_time().settled().unix_seconds()
                    < caller.not_after() - SETTLED_LAG_MAX =>
        {
            Status::unavailable(
                "the agent's SVID has expired by the servers' date, which has jumped and may be wrong",
            )
        }
        _ => denial.into_status(),
    }
}

/// The time, in Unix seconds, at which the caller's certificate must be valid. It has expired only
/// if this node's clock, the leader's and that of another member agree, so one fast clock does not
/// lock out agents. One slow clock does not admit them for longer.
fn caller_clock(caller: &Caller, state: &StateHandle) -> i64 {
    let own = state.own_clock();
    let now = match caller {
        Caller::Certificate(caller) if caller.not_after() < own => {
            let by_leader = state.earlier_clock();
            let another = state.members().latest_other_clock_ms();
            another.map_or(by_leader, |ms| by_leader.min(ms.div_euclid(1000)))
        }
        _ => own,
    };
    now.max(state.consensus().time_passed())
}

/// Authorizes a request to `method` as one from the admin socket, for tests of services.
#[cfg(feature = "testing")]
pub fn admit_local<T>(method: &str, message: T) -> Result<Request<T>, Denial> {
    let facts = Facts {
        directory: &Directory::default(),
        caller: &chancery_transport::caller_testing::local(),
        now: 0,
        trust_domain: &TrustDomain::parse("example.org").expect("the constant is a name"),
        admin_ids: &BTreeSet::new(),
    };
    let mut request = Request::new(message);
    authorize(method, facts.caller, facts.now, &facts)?
        .permit
        .pass(request.extensions_mut());
    Ok(request)
}

/// Whether this state admits a caller to `method` at `now` (Unix seconds), for models.
#[cfg(feature = "testing")]
pub fn admits(directory: &Directory, method: &str, caller: &Caller, now: i64) -> bool {
    let facts = Facts {
        directory,
        caller,
        now,
        trust_domain: &TrustDomain::parse(&directory.cluster().trust_domain)
            .expect("the cluster is founded"),
        admin_ids: &BTreeSet::new(),
    };
    authorize(method, caller, now, &facts).is_ok()
}

/// What the state says about a caller.
struct Facts<'a> {
    directory: &'a Directory,
    caller: &'a Caller,
    /// Unix seconds.
    now: i64,
    trust_domain: &'a TrustDomain,
    admin_ids: &'a BTreeSet<SpiffeId>,
}

impl Facts<'_> {
    /// Whether this cluster signed the caller's SVID. Any CA of the trust domain, such as a
    /// downstream one, can sign the same ID and serial number; it must not gain this cluster's
    /// rights by that. Nor must the thief of one of this cluster's keys.
    fn is_ours(&self) -> bool {
        let Caller::Certificate(caller) = self.caller else {
            return true;
        };
        let authorities = || self.directory.authorities_of(AuthorityKind::X509);
        let cluster = self.directory.cluster();
        let version = cluster.bundle_sequence << 1 | u64::from(cluster.is_upgraded());
        caller.is_ours(version, || {
            // The connection may have outlived the SVID, or its root.
            let (chain, at) = (
                caller.chain(),
                self.now.min(caller.not_after()).max(caller.not_before()),
            );
            if chain.len() > 1 {
                return signed_here(chain, self.trust_domain, &own_cas(self.directory), at);
            }
            // A root has signed the SVID. A department of the root cluster may have the name of one here.
            if caller.id().path().starts_with(Department::SERVERS)
                && authorities().any(|a| a.has_upstream_root())
            {
                let own = own_cas(self.directory);
                return verify_chain(chain, self.trust_domain, &own, Purpose::Either, at).is_ok();
            }
            let is_of = |roots: &[Vec<u8>]| {
                verify_chain(chain, self.trust_domain, roots, Purpose::Either, at).is_ok()
            };
            !self.is_in_own_department()
                && (chain.is_empty() || is_of(&self.directory.unsuspected_roots()))
        })
    }

    /// SHA-256 of the key of the caller's SVID.
    fn key(&self) -> Option<&[u8]> {
        match self.caller {
            Caller::Certificate(caller) => caller.key_sha256(),
            _ => None,
        }
    }

    /// Whether an agent has requested an SVID of the downstream server with this path for the caller's key, while a
    /// stolen authority signed.
    fn has_recorded_downstream_key(&self, path: &str) -> bool {
        let entries = self
            .directory
            .entries_named(path)
            .filter(|entry| entry.downstream);
        entries
            .flat_map(|entry| self.directory.above(entry).paths)
            .filter_map(|path| self.directory.agent(&path))
            .filter(|agent| standing::check_agent(agent).is_ok())
            .any(|agent| {
                agent
                    .downstream_keys
                    .iter()
                    .any(|key| self.key() == Some(key))
            })
    }

    /// Whether the caller's ID is in the department that this whole cluster belongs to. The department's
    /// editors at the parent can get an SVID of the root for any such ID.
    fn is_in_own_department(&self) -> bool {
        let own = self.directory.departments().own();
        own.zip(self.caller.id())
            .is_some_and(|(own, id)| own.contains(id.path()))
    }

    /// Whether the caller's SVID is older than the department whose servers have this path. It then
    /// belongs to a deleted department of that name.
    fn is_of_deleted_department(&self, path: &str) -> bool {
        let name = path.strip_prefix(Department::SERVERS);
        let department = name.and_then(|name| self.directory.departments().get(name));
        match (self.caller, department) {
            (Caller::Certificate(caller), Some(department)) => {
                caller.not_before().saturating_add(BACKDATE_SECONDS) < department.created_at
            }
            _ => false,
        }
    }

    /// Serial number of the agent's current SVID. A restored state does not have the SVIDs that
    /// were signed after the backup; the agent may use such an SVID until it first uses a newer
    /// one.
    fn current_serial<'b>(&'b self, agent: &'b Agent) -> &'b str {
        let Caller::Certificate(caller) = self.caller else {
            return &agent.serial;
        };
        let mut recorded = agent.pending.iter().map(|svid| &svid.serial);
        let is_recorded = recorded.any(|serial| serial == caller.serial());
        let signed_at = caller.not_before().saturating_add(BACKDATE_SECONDS);
        if !is_recorded && agent.may_hold_unrecorded(signed_at) {
            caller.serial()
        } else {
            &agent.serial
        }
    }
}

impl CallerFacts for Facts<'_> {
    fn trust_domain(&self) -> &TrustDomain {
        self.trust_domain
    }

    fn is_admin_id(&self, id: &SpiffeId) -> bool {
        // An agent's ID may be listed. That host must not lift its own lock.
        if !self.admin_ids.contains(id)
            || standing::check_host(self.directory, id.as_str()).is_err()
        {
            return false;
        }
        // SVIDs of other trust domains are verified by their own bundles.
        let counts = !id.is_member_of(self.trust_domain) || self.is_ours();
        if !counts {
            tracing::warn!(%id, "not admitted by admin_ids: another cluster signed its X.509-SVID, or a compromised authority");
        }
        counts
    }

    fn entry_flags(&self, id: &SpiffeId) -> EntryFlags {
        // The directory stores paths of this trust domain only.
        if !id.is_member_of(self.trust_domain) {
            return EntryFlags::default();
        }
        if self.is_of_deleted_department(id.path()) {
            tracing::warn!(%id, "not admitted by its entry: its X.509-SVID is older than the department");
            return EntryFlags::default();
        }
        let flags = IdRights::of(self.directory, id.path()).flags();
        // An entry gives rights only to SVIDs that this cluster signed.
        if flags.any() && !self.is_ours() {
            if flags.downstream && self.has_recorded_downstream_key(id.path()) {
                return EntryFlags {
                    admin: false,
                    downstream: true,
                };
            }
            tracing::warn!(%id, "not admitted by its entry: another cluster signed its X.509-SVID, or a compromised authority");
            return EntryFlags::default();
        }
        flags
    }

    fn member(&self) -> Option<Member> {
        if let Caller::Key(caller) = self.caller {
            let sign_in = standing::sign_in(self.directory, caller.key_sha256(), self.now)?;
            return Some(Member {
                rights: self.directory.rights_of(sign_in),
                sign_in: Some(Arc::clone(sign_in)),
            });
        }
        let id = self
            .caller
            .id()
            .filter(|id| id.is_member_of(self.trust_domain));
        let rights = id
            .map(|id| IdRights::of(self.directory, id.path()).roles())
            .unwrap_or_default();
        // Like an entry, a binding gives rights only to SVIDs that this cluster signed.
        let counts = !rights.0.is_empty() && self.is_ours();
        Some(Member {
            rights: if counts { rights } else { Default::default() },
            sign_in: None,
        })
    }

    fn credential(&self) -> Result<Accepted, Refused> {
        check_credential(self.directory, self.caller)
    }

    fn admin_paths(&self) -> Vec<String> {
        let own = self
            .admin_ids
            .iter()
            .filter(|id| id.is_member_of(self.trust_domain));
        own.map(|id| id.path().to_owned()).collect()
    }

    fn agent(&self, id: &SpiffeId) -> AgentStanding<'_> {
        if !id.is_member_of(self.trust_domain) {
            return AgentStanding::Absent;
        }
        let Some(agent) = self.directory.agent(id.path()) else {
            return AgentStanding::Absent;
        };
        match standing::check_agent(agent) {
            Err(AgentStopped::Banned) => AgentStanding::Banned,
            Err(AgentStopped::Locked) => AgentStanding::Locked,
            Ok(()) if !self.key().is_some_and(|key| agent.has_key(key)) && !self.is_ours() => {
                tracing::warn!(%id, "not admitted as this agent: another CA signed its X.509-SVID, or a compromised authority");
                AgentStanding::Absent
            }
            Ok(()) => AgentStanding::Known {
                current_serial: self.current_serial(agent),
                pending_serials: agent.pending.iter().map(|p| &*p.serial).collect(),
            },
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::{
        Authority, AuthorityKind, AuthorityStatus, Entry, PendingSvid,
    };
    use chancery_raft_store::view::Table;
    use prost::Message;

    use super::*;
    use chancery_transport::caller_testing::{local, presenting, valid};
    use chancery_transport::testing::TestCa;

    fn id(text: &str) -> SpiffeId {
        SpiffeId::parse(text).unwrap()
    }

    fn put(directory: &mut Directory, table: Table, key: &str, row: &impl Message) {
        directory
            .absorb_row(&table.key(key.as_bytes()), Some(&row.encode_to_vec()))
            .unwrap();
    }

    fn directory() -> Directory {
        let mut directory = Directory::default();
        for (name, admin, downstream) in
            [("1", true, false), ("2", false, true), ("3", false, false)]
        {
            let entry = Entry {
                id: name.into(),
                sequence: name.parse().unwrap(),
                spiffe_path: if name == "3" { "/plain" } else { "/both" }.into(),
                parent_path: "/p".into(),
                admin,
                downstream,
                ..Entry::default()
            };
            put(&mut directory, Table::Entries, name, &entry);
        }
        let pending = vec![PendingSvid {
            return_key: Vec::new(),
            serial: "8".into(),
            expires_at: 0,
            has_called: false,
        }];
        let known = Agent {
            path: "/spire/agent/known".into(),
            sequence: 1,
            serial: "7".into(),
            pending,
            ..Agent::default()
        };
        put(&mut directory, Table::Agents, "/spire/agent/known", &known);
        let banned = Agent {
            path: "/spire/agent/banned".into(),
            sequence: 2,
            ..Agent::default()
        };
        put(
            &mut directory,
            Table::Agents,
            "/spire/agent/banned",
            &banned,
        );
        directory
    }

    #[test]
    fn facts_known_callers_match_directory() {
        let directory = directory();
        let trust_domain = TrustDomain::parse("example.org").unwrap();
        let admin_ids = BTreeSet::from([id("spiffe://other.org/admin")]);
        let facts = Facts {
            directory: &directory,
            caller: &local(),
            now: 0,
            trust_domain: &trust_domain,
            admin_ids: &admin_ids,
        };
        assert!(facts.is_admin_id(&id("spiffe://other.org/admin")));
        assert!(!facts.is_admin_id(&id("spiffe://example.org/admin")));
        assert_eq!(
            facts.entry_flags(&id("spiffe://example.org/both")),
            EntryFlags {
                admin: true,
                downstream: true
            }
        );
        assert_eq!(
            facts.entry_flags(&id("spiffe://example.org/plain")),
            EntryFlags::default()
        );
        let agent =
            |name: &str| facts.agent(&id(&format!("spiffe://example.org/spire/agent/{name}")));
        assert_eq!(
            agent("known"),
            AgentStanding::Known {
                current_serial: "7",
                pending_serials: vec!["8"]
            }
        );
        assert_eq!(agent("banned"), AgentStanding::Banned);
        assert_eq!(agent("nobody"), AgentStanding::Absent);
    }

    #[test]
    fn is_admin_id_svid_of_sibling_cluster_is_rejected() {
        let root = TestCa::new("example.org");
        let (own, sibling) = (root.certified("example.org"), root.certified("example.org"));
        let mut directory = Directory::default();
        let authority = Authority {
            id: "own".into(),
            kind: AuthorityKind::X509.into(),
            status: AuthorityStatus::Old.into(),
            certificate: own.root(),
            ..Authority::default()
        };
        put(&mut directory, Table::Authorities, "\u{1}own", &authority);
        let trust_domain = TrustDomain::parse("example.org").unwrap();
        let is_admin = |admin: &str, signer: &TestCa| {
            let chain = [signer.leaf(admin, 1).certificate, signer.root().into()];
            let facts = Facts {
                directory: &directory,
                caller: &presenting(admin, &chain),
                now: 1_800_000_000,
                trust_domain: &trust_domain,
                admin_ids: &BTreeSet::from([id(admin)]),
            };
            facts.is_admin_id(&id(admin))
        };
        assert!(is_admin("spiffe://example.org/boss", &own));
        assert!(!is_admin("spiffe://example.org/boss", &sibling));
        assert!(is_admin("spiffe://other.org/boss", &sibling));
    }

    #[test]
    fn authorize_agent_svid_signed_between_backup_and_restore_is_current() {
        const AGENT: &str = "/spire/agent/known";
        let mut directory = Directory::default();
        let recorded = |serial: &str| PendingSvid {
            return_key: Vec::new(),
            serial: serial.into(),
            expires_at: 0,
            has_called: false,
        };
        let agent = Agent {
            path: AGENT.into(),
            sequence: 1,
            serial: "7".into(),
            pending: vec![PendingSvid::of_unrecorded(1_000..=2_000), recorded("8")],
            ..Agent::default()
        };
        put(&mut directory, Table::Agents, AGENT, &agent);
        let trust_domain = TrustDomain::parse("example.org").unwrap();
        let is_admitted = |serial: &str, signed_at: i64| {
            let id = format!("spiffe://example.org{AGENT}");
            let caller = valid(&id, serial, (signed_at - BACKDATE_SECONDS, i64::MAX));
            let facts = Facts {
                directory: &directory,
                caller: &caller,
                now: 3_000,
                trust_domain: &trust_domain,
                admin_ids: &BTreeSet::new(),
            };
            let renew = "/spire.api.server.agent.v1.Agent/RenewAgent";
            let admitted = authorize(renew, &caller, 3_000, &facts);
            admitted.map(|admitted| admitted.activate_serial).ok()
        };
        assert_eq!(is_admitted("7", 500), Some(None));
        for signed_at in [1_000, 1_500, 2_000] {
            assert_eq!(is_admitted("9", signed_at), Some(None), "{signed_at}");
        }
        // Replaced before the backup, or signed after the restore by a node of the old cluster.
        for signed_at in [999, 2_001] {
            assert_eq!(is_admitted("9", signed_at), None, "{signed_at}");
        }
        // The first use of an SVID that was signed since the restore still makes it current.
        assert_eq!(is_admitted("8", 2_000), Some(Some("8".into())));
    }

    #[test]
    fn facts_id_of_other_trust_domain_has_no_rights() {
        let directory = directory();
        let trust_domain = TrustDomain::parse("example.org").unwrap();
        let admin_ids = BTreeSet::new();
        let facts = Facts {
            directory: &directory,
            caller: &local(),
            now: 0,
            trust_domain: &trust_domain,
            admin_ids: &admin_ids,
        };
        assert_eq!(
            facts.entry_flags(&id("spiffe://other.org/both")),
            EntryFlags::default()
        );
        assert_eq!(
            facts.agent(&id("spiffe://other.org/spire/agent/known")),
            AgentStanding::Absent
        );
    }
}
