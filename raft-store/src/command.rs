//! The commands of the replicated log.
//!
//! A command carries everything that `apply` must not decide for itself: ids, serials, random
//! values, facts about signed certificates, and the time.

mod agent;
mod audit;
mod authority;
mod breach;
mod department;
mod entry;
mod federation;
mod host;
mod housekeeping;
mod invitation;
mod issuance;
mod keys;
mod ledger;
mod lock;
mod login;
mod membership;
mod nested;
mod outcome;
mod returns;
mod rotation;
mod server;
mod set;
mod swarm;

use std::fmt;

use prost::{Message, Oneof};

pub use self::agent::{
    ActivateAgents, Activation, AgentPath, AttestAgent, CreateJoinToken, ImportBan, RenewAgent,
    SetAgentVersion,
};
pub use self::audit::{Actor, RecordCheckpoints};
pub use self::authority::{
    AbandonKey, AuthorityName, BeginKey, InheritAuthority, MarkCompromised, ProveAuthority,
    RecordAuthority, RecordDownstreamCa, RecordServerSvid, SetSigningRequest,
};
pub use self::breach::{Breach, Rule};
pub use self::department::{
    CreateSignIn, DepartmentName, EndSignIns, EnrolDepartment, Principal, SetDepartmentBundle,
    SyncEstate, UpdateDepartment,
};
pub use self::entry::{CreateEntries, DeleteEntries};
pub use self::federation::{
    AppendBundle, BundleFields, DeleteFederatedBundles, DeleteMode, FederatedBundleResult,
    FederatedBundles, PruneBundle, RelationshipDraft, RelationshipFields, RelationshipResult,
    Relationships, TrustDomains, UpdateFederatedBundles, UpdateRelationships,
};
pub use self::host::{PruneFormerEntries, RegisterLastingKey, SetHostGroup, SetPresence};
pub use self::housekeeping::{
    EntryFields, EntryUpdate, PruneAgents, PruneAuthorities, PruneEntries, PruneJoinTokens,
    UpdateEntries,
};
pub use self::invitation::{CreateInvitation, RedeemInvitation, Redemption, RevokeInvitation};
pub use self::issuance::{RetireAuthorities, SetAuthorityScope, SetIssuanceMode};
pub use self::keys::{AdoptKeys, ConfirmHsmBackup};
pub use self::ledger::{HolderNote, NoteHolders, PruneHolders, ReportRenewals};
pub use self::lock::{ChangeLocks, LiftLocks, LockChange, SetLocks};
pub use self::login::{ClaimLogin, LoginEnd, SettleLogin};
pub use self::membership::{
    AdmitMember, AnnounceMember, ChangeMembers, CreateNodeToken, FEATURE_LEVEL, Found,
    OLDEST_LEVEL, RaiseFeatureLevel, RecordTime, RemoveMember, SetClock, VoterClock,
};
pub use self::nested::{
    KeyChanges, NoteChild, PruneChildren, RetireChild, SetParentServers, SyncUpstream,
};
pub use self::outcome::{EntryResult, Outcome, Refusal};
pub use self::returns::{
    AllowReturns, NoteDownstreamMember, ReturnAgent, ReturnProof, SetReturnWindow,
};
pub use self::rotation::{
    BeginRotation, EndRotation, NoteDownstreamKey, NoteRemovedServer, NoteTrustingHosts,
};
pub use self::server::{RemoveStolenMember, ReportStolenServer, SetParentToken, Vouch};
pub use self::set::{ApplySet, RefusedChange, SetAction, SetChange, SetObject, SetOutcome};
pub use self::swarm::{
    ClaimQuota, DeleteSwarm, Exceeded, Grant, Lease, RevokeInSwarm, Revoked, SetSwarm, UseProof,
    WithdrawRevocation,
};

use crate::model::{AuthorityScope, Binding, ChildHealth, Department, Naming};

/// Identifies a request for ever: a retry with the same id is applied once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct RequestId {
    /// Node that created it.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Number of that node's start.
    #[prost(uint64, tag = "2")]
    pub boot: u64,
    /// Counter within that start.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
}

/// A command, with the id of its request and the leader's time.
#[derive(Clone, PartialEq, Message)]
pub struct Proposal {
    /// Missing for commands that the leader proposes by itself and may safely repeat.
    #[prost(message, optional, tag = "1")]
    pub request: Option<RequestId>,
    /// Unix milliseconds, set by the leader.
    #[prost(int64, tag = "2")]
    pub time_ms: i64,
    /// Clocks of the voters as the leader knew them, its own included. Only set for a large step of
    /// the cluster clock.
    #[prost(message, repeated, tag = "3")]
    pub clocks: Vec<VoterClock>,
    /// Who caused it; missing for background work.
    #[prost(message, optional, tag = "4")]
    pub actor: Option<Actor>,
    /// The cluster's [running time](crate::model::RunningTime), set by the leader.
    #[prost(int64, tag = "5")]
    pub running_ms: i64,
    /// What to do. Missing in a proposal of a newer version: the node stops.
    #[prost(
        oneof = "Command",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, \
                28, 29, 30, 31, 32, 33, 34, 40, 41, 42, 43, 44, 45, 46, 47, 48, 50, 60, 61, \
                62, 63, 64, 65, 66, 70, 71, 75, 76, 77, 80, 81, 82, 85, \
                90, 91, 92, 93, 94, 95, 100, 101, 102, 103, 104, 105, 106, 110, \
                120, 121, 122, 123, 124, 125, 126, 127, 128, 129, 130, 131, 132, 133, \
                140, 141, 142, 143, 150, 151, 152, 153, 154, 155, 160, 161, 162, 169, 170, 171, \
                172, 173, 174, 175, 176, 177, 180, 181, 182, 183, 184, 185, 186, 190, 191"
    )]
    pub command: Option<Command>,
}

/// Everything that can change the replicated state.
#[derive(Clone, PartialEq, Oneof)]
pub enum Command {
    /// Founds the cluster; the first command of every log.
    #[prost(message, tag = "10")]
    Found(Found),
    /// Admits a node as a learner.
    #[prost(message, tag = "11")]
    AdmitMember(AdmitMember),
    /// A member reports its start.
    #[prost(message, tag = "12")]
    AnnounceMember(AnnounceMember),
    /// Creates entries, each on its own.
    #[prost(message, tag = "13")]
    CreateEntries(CreateEntries),
    /// Deletes entries, each on its own.
    #[prost(message, tag = "14")]
    DeleteEntries(DeleteEntries),
    /// Creates a join token.
    #[prost(message, tag = "15")]
    CreateJoinToken(CreateJoinToken),
    /// Records an attestation; consumes the join token if there is one.
    #[prost(message, tag = "16")]
    AttestAgent(AttestAgent),
    /// As [`Self::AttestAgent`], but refused if the agent exists (trust on first use).
    #[prost(message, tag = "34")]
    AttestNewAgent(AttestAgent),
    /// Records a renewed SVID as pending.
    #[prost(message, tag = "17")]
    RenewAgent(RenewAgent),
    /// Makes pending SVIDs current.
    #[prost(message, tag = "18")]
    ActivateAgents(ActivateAgents),
    /// Bans an agent.
    #[prost(message, tag = "19")]
    BanAgent(AgentPath),
    /// Evicts an agent.
    #[prost(message, tag = "20")]
    DeleteAgent(AgentPath),
    /// Records the version that an agent reported.
    #[prost(message, tag = "21")]
    SetAgentVersion(SetAgentVersion),
    /// Announces a key before it is generated.
    #[prost(message, tag = "22")]
    BeginKey(BeginKey),
    /// Closes an intent without an authority.
    #[prost(message, tag = "23")]
    AbandonKey(AbandonKey),
    /// Records the authority of a generated and proved key.
    #[prost(message, tag = "24")]
    RecordAuthority(RecordAuthority),
    /// A member proved that it can sign with an authority.
    #[prost(message, tag = "25")]
    ProveAuthority(ProveAuthority),
    /// An authority starts to sign.
    #[prost(message, tag = "26")]
    ActivateAuthority(AuthorityName),
    /// A member serves a server SVID of this authority.
    #[prost(message, tag = "27")]
    RecordServerSvid(RecordServerSvid),
    /// Taints an authority: SVIDs that it signed are to be replaced.
    #[prost(message, tag = "32")]
    TaintAuthority(AuthorityName),
    /// Revokes a tainted authority: it leaves the bundle.
    #[prost(message, tag = "33")]
    RevokeAuthority(AuthorityName),
    /// Records a CA certificate that was signed for a downstream server.
    #[prost(message, tag = "50")]
    RecordDownstreamCa(RecordDownstreamCa),
    /// Changes entries, each on its own.
    #[prost(message, tag = "28")]
    UpdateEntries(UpdateEntries),
    /// Deletes entries that have expired.
    #[prost(message, tag = "29")]
    PruneEntries(PruneEntries),
    /// Evicts agents whose SVID expired long ago.
    #[prost(message, tag = "30")]
    PruneAgents(PruneAgents),
    /// Deletes join tokens that expired unused.
    #[prost(message, tag = "31")]
    PruneJoinTokens(PruneJoinTokens),
    /// Creates bundles of other trust domains, each on its own.
    #[prost(message, tag = "40")]
    CreateFederatedBundles(FederatedBundles),
    /// Changes selected fields of bundles of other trust domains, each on its own.
    #[prost(message, tag = "41")]
    UpdateFederatedBundles(UpdateFederatedBundles),
    /// Creates or replaces bundles of other trust domains, each on its own.
    #[prost(message, tag = "42")]
    SetFederatedBundles(FederatedBundles),
    /// Deletes bundles of other trust domains, each on its own.
    #[prost(message, tag = "43")]
    DeleteFederatedBundles(DeleteFederatedBundles),
    /// Creates federation relationships, each on its own.
    #[prost(message, tag = "44")]
    CreateRelationships(Relationships),
    /// Changes selected fields of federation relationships, each on its own.
    #[prost(message, tag = "45")]
    UpdateRelationships(UpdateRelationships),
    /// Deletes federation relationships, each on its own. Their bundles stay.
    #[prost(message, tag = "46")]
    DeleteRelationships(TrustDomains),
    /// Adds authorities to the cluster's trust bundle, all or none.
    #[prost(message, tag = "47")]
    AppendBundle(AppendBundle),
    /// Removes expired authorities that were appended to the cluster's trust bundle.
    #[prost(message, tag = "48")]
    PruneBundle(PruneBundle),
    /// Bans an agent that another server banned, known here or not.
    #[prost(message, tag = "60")]
    ImportBan(ImportBan),
    /// Creates a token with which a node may join.
    #[prost(message, tag = "61")]
    CreateNodeToken(CreateNodeToken),
    /// Sets the roles of members, all or none.
    #[prost(message, tag = "62")]
    ChangeMembers(ChangeMembers),
    /// Forgets a leaving member that is no longer in Raft's membership.
    #[prost(message, tag = "63")]
    RemoveMember(RemoveMember),
    /// Raises the feature level: every member knows the commands of this level.
    #[prost(message, tag = "64")]
    RaiseFeatureLevel(RaiseFeatureLevel),
    /// Sets the cluster clock, back as well as forward. For administrators, after a majority of
    /// wrong clocks has set a wrong time.
    #[prost(message, tag = "65")]
    SetClock(SetClock),
    /// Forgets authorities of this cluster that expired long ago, and removes them from its trust
    /// bundle.
    #[prost(message, tag = "66")]
    PruneAuthorities(PruneAuthorities),
    /// The current epoch takes over the keys of past epochs.
    #[prost(message, tag = "85")]
    AdoptKeys(AdoptKeys),
    /// A node is about to try its PIN on a token; other nodes wait.
    #[prost(message, tag = "70")]
    ClaimLogin(ClaimLogin),
    /// The outcome of that login.
    #[prost(message, tag = "71")]
    SettleLogin(SettleLogin),
    /// Sets the issuance mode: which key signs X.509-SVIDs.
    #[prost(message, tag = "75")]
    SetIssuanceMode(SetIssuanceMode),
    /// Sets whether all nodes share the keys of authorities or each has its own.
    #[prost(message, tag = "76")]
    SetAuthorityScope(SetAuthorityScope),
    /// Stops signing with authorities outside the scope, after others have taken over.
    #[prost(message, tag = "77")]
    RetireAuthorities(RetireAuthorities),
    /// Records who holds SVIDs of an authority, before they are handed out.
    #[prost(message, tag = "80")]
    NoteHolders(NoteHolders),
    /// Changes nothing, and is never proposed. Stored logs may have it.
    #[prost(message, tag = "81")]
    ReportRenewals(ReportRenewals),
    /// Removes holders whose SVIDs have expired.
    #[prost(message, tag = "82")]
    PruneHolders(PruneHolders),
    /// Takes over the upstream's trust bundle, and drops what it no longer has.
    #[prost(message, tag = "90")]
    SyncUpstream(SyncUpstream),
    /// A downstream cluster reports itself, and which of its JWT keys are in use.
    #[prost(message, tag = "91")]
    NoteChild(NoteChild),
    /// Forgets downstream clusters that are gone, and JWT keys that they published.
    #[prost(message, tag = "92")]
    PruneChildren(PruneChildren),
    /// An administrator reports that a downstream cluster is gone.
    #[prost(message, tag = "93")]
    RetireChild(RetireChild),
    /// Records the addresses of the parent cluster's servers.
    #[prost(message, tag = "94")]
    SetParentServers(SetParentServers),
    /// Sets [`Authority::downstream_waived`](crate::model::Authority::downstream_waived).
    #[prost(message, tag = "95")]
    WaiveDownstream(AuthorityName),
    /// Creates a swarm.
    #[prost(message, tag = "100")]
    CreateSwarm(SetSwarm),
    /// Replaces the template of a swarm.
    #[prost(message, tag = "101")]
    UpdateSwarm(SetSwarm),
    /// Deletes a swarm, and revokes its live identities.
    #[prost(message, tag = "102")]
    DeleteSwarm(DeleteSwarm),
    /// Revokes an agent, a task or a whole swarm.
    #[prost(message, tag = "103")]
    RevokeInSwarm(RevokeInSwarm),
    /// A node claims its share of a swarm's limits, or returns it.
    #[prost(message, tag = "104")]
    ClaimQuota(ClaimQuota),
    /// Withdraws the revocation of an agent, a task or a whole swarm.
    #[prost(message, tag = "105")]
    WithdrawRevocation(WithdrawRevocation),
    /// Records a long-lived proof token of a swarm's agent as used; refused if it was used before.
    #[prost(message, tag = "106")]
    UseProof(UseProof),
    /// A member reports the latest checkpoints of its audit logs.
    #[prost(message, tag = "110")]
    RecordCheckpoints(RecordCheckpoints),
    /// Creates a department.
    #[prost(message, tag = "120")]
    CreateDepartment(Department),
    /// Replaces the limits of a department.
    #[prost(message, tag = "121")]
    UpdateDepartment(UpdateDepartment),
    /// Stops the issuance of a department.
    #[prost(message, tag = "122")]
    SuspendDepartment(DepartmentName),
    /// Ends the suspension of a department.
    #[prost(message, tag = "123")]
    ResumeDepartment(DepartmentName),
    /// Deletes a department that has no entries, agents or swarms.
    #[prost(message, tag = "124")]
    DeleteDepartment(DepartmentName),
    /// Lets the nodes of a department's own cluster attach.
    #[prost(message, tag = "125")]
    EnrolDepartment(EnrolDepartment),
    /// An isolated department reports its trust bundle.
    #[prost(message, tag = "126")]
    SetDepartmentBundle(SetDepartmentBundle),
    /// Takes over the department and the bundles that the parent sent.
    #[prost(message, tag = "127")]
    SyncEstate(SyncEstate),
    /// A downstream cluster reports its health.
    #[prost(message, tag = "128")]
    NoteChildHealth(ChildHealth),
    /// Gives a subject a role.
    #[prost(message, tag = "129")]
    Bind(Binding),
    /// Takes a role from a subject.
    #[prost(message, tag = "130")]
    Unbind(Binding),
    /// Records a sign-in, and its token as used.
    #[prost(message, tag = "131")]
    CreateSignIn(CreateSignIn),
    /// Ends sign-ins.
    #[prost(message, tag = "132")]
    EndSignIns(EndSignIns),
    /// Creates, changes and deletes objects of a set, all or none.
    #[prost(message, tag = "133")]
    ApplySet(ApplySet),
    /// Records a new SVID as pending, for an agent that proved the key of its last one.
    #[prost(message, tag = "140")]
    ReturnAgent(ReturnAgent),
    /// Allows returns again after a restore or a recovery.
    #[prost(message, tag = "141")]
    AllowReturns(AllowReturns),
    /// Sets for how long the enrolled nodes of a department may return.
    #[prost(message, tag = "142")]
    SetReturnWindow(SetReturnWindow),
    /// Records which node of a downstream cluster an agent is, or that the node was removed.
    #[prost(message, tag = "143")]
    NoteDownstreamMember(NoteDownstreamMember),
    /// Records that a generated key waits for an offline CA, or cancels that.
    #[prost(message, tag = "150")]
    SetSigningRequest(SetSigningRequest),
    /// Makes the waiting key the prepared X.509 authority.
    #[prost(message, tag = "151")]
    CertifyAuthority(RecordAuthority),
    /// Creates an invitation.
    #[prost(message, tag = "152")]
    CreateInvitation(CreateInvitation),
    /// Uses an invitation once.
    #[prost(message, tag = "153")]
    RedeemInvitation(RedeemInvitation),
    /// Deletes an invitation, a join token or a node token.
    #[prost(message, tag = "154")]
    RevokeInvitation(RevokeInvitation),
    /// After a restore, a member continues with the authority whose key it has.
    #[prost(message, tag = "155")]
    InheritAuthority(InheritAuthority),
    /// Locks a host, a SPIFFE ID or a person, or rekeys SPIFFE IDs.
    #[prost(message, tag = "160")]
    SetLocks(SetLocks),
    /// Lifts all locks of a target, or none.
    #[prost(message, tag = "161")]
    LiftLocks(LiftLocks),
    /// Advances rekeys, removes locks that have ended, or takes over those of the parent.
    #[prost(message, tag = "162")]
    ChangeLocks(ChangeLocks),
    /// Changes only the time, so that an idle cluster keeps its running time across a restart.
    #[prost(message, tag = "169")]
    RecordTime(RecordTime),
    /// Sets the cluster clock back, because the voters' clocks have returned from a jump.
    #[prost(message, tag = "170")]
    UndoClockJump(SetClock),
    /// Records that the keys of authorities may be stolen. Only the last release proposes it.
    #[prost(message, tag = "171")]
    MarkCompromised(MarkCompromised),
    /// Begins a rotation, or joins the open one.
    #[prost(message, tag = "172")]
    BeginRotation(BeginRotation),
    /// Records that the open rotation is done, or cancels it.
    #[prost(message, tag = "173")]
    EndRotation(EndRotation),
    /// Records which hosts may still trust an authority that has left the bundle.
    #[prost(message, tag = "174")]
    NoteTrustingHosts(NoteTrustingHosts),
    /// Records that a removed server has stopped, or that its disk is no way to sign.
    #[prost(message, tag = "175")]
    NoteRemovedServer(NoteRemovedServer),
    /// Records the key of an SVID that a stolen authority has signed for an honest downstream server.
    #[prost(message, tag = "176")]
    NoteDownstreamKey(NoteDownstreamKey),
    /// As [`Self::ActivateAuthority`], but a person asks for it.
    #[prost(message, tag = "177")]
    ReplaceAuthority(AuthorityName),
    /// Lets several hosts have a name, or ends that.
    #[prost(message, tag = "180")]
    SetHostGroup(SetHostGroup),
    /// Forgets former entries whose SVIDs have expired.
    #[prost(message, tag = "181")]
    PruneFormerEntries(PruneFormerEntries),
    /// Records the lasting key of an agent that has none.
    #[prost(message, tag = "182")]
    RegisterLastingKey(RegisterLastingKey),
    /// A member asks the others to vouch for it at the parent cluster.
    #[prost(message, tag = "183")]
    SetParentToken(SetParentToken),
    /// A server of a department admits another member of its cluster.
    #[prost(message, tag = "184")]
    Vouch(Vouch),
    /// Removes a member, ends all ways in that it knew, and records that a rotation must follow.
    #[prost(message, tag = "185")]
    RemoveStolenMember(RemoveStolenMember),
    /// Has a department remove a server, and records that a rotation must follow.
    #[prost(message, tag = "186")]
    ReportStolenServer(ReportStolenServer),
    /// Records that the agents of some hosts run, have shut down, or are silent.
    #[prost(message, tag = "190")]
    SetPresence(SetPresence),
    /// Records that an administrator has backed up the HSM.
    #[prost(message, tag = "191")]
    ConfirmHsmBackup(ConfirmHsmBackup),
}

impl Proposal {
    /// A proposal without a time, which the leader sets.
    pub fn new(request: Option<RequestId>, command: Command) -> Self {
        Self {
            request,
            time_ms: 0,
            running_ms: 0,
            clocks: Vec::new(),
            actor: None,
            command: Some(command),
        }
    }
}

impl Command {
    /// Short name for logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Found(_) => "found",
            Self::AdmitMember(_) => "admit_member",
            Self::AnnounceMember(_) => "announce_member",
            Self::CreateEntries(_) => "create_entries",
            Self::DeleteEntries(_) => "delete_entries",
            Self::CreateJoinToken(_) => "create_join_token",
            Self::AttestAgent(_) => "attest_agent",
            Self::AttestNewAgent(_) => "attest_new_agent",
            Self::RenewAgent(_) => "renew_agent",
            Self::ActivateAgents(_) => "activate_agents",
            Self::BanAgent(_) => "ban_agent",
            Self::DeleteAgent(_) => "delete_agent",
            Self::SetAgentVersion(_) => "set_agent_version",
            Self::BeginKey(_) => "begin_key",
            Self::AbandonKey(_) => "abandon_key",
            Self::RecordAuthority(_) => "record_authority",
            Self::ProveAuthority(_) => "prove_authority",
            Self::ActivateAuthority(_) => "activate_authority",
            Self::RecordServerSvid(_) => "record_server_svid",
            Self::TaintAuthority(_) => "taint_authority",
            Self::RevokeAuthority(_) => "revoke_authority",
            Self::RecordDownstreamCa(_) => "record_downstream_ca",
            Self::UpdateEntries(_) => "update_entries",
            Self::PruneEntries(_) => "prune_entries",
            Self::PruneAgents(_) => "prune_agents",
            Self::PruneJoinTokens(_) => "prune_join_tokens",
            Self::CreateFederatedBundles(_) => "create_federated_bundles",
            Self::UpdateFederatedBundles(_) => "update_federated_bundles",
            Self::SetFederatedBundles(_) => "set_federated_bundles",
            Self::DeleteFederatedBundles(_) => "delete_federated_bundles",
            Self::CreateRelationships(_) => "create_relationships",
            Self::UpdateRelationships(_) => "update_relationships",
            Self::DeleteRelationships(_) => "delete_relationships",
            Self::AppendBundle(_) => "append_bundle",
            Self::PruneBundle(_) => "prune_bundle",
            Self::ImportBan(_) => "import_ban",
            Self::CreateNodeToken(_) => "create_node_token",
            Self::ChangeMembers(_) => "change_members",
            Self::RemoveMember(_) => "remove_member",
            Self::RaiseFeatureLevel(_) => "raise_feature_level",
            Self::SetClock(_) => "set_clock",
            Self::RecordTime(_) => "record_time",
            Self::UndoClockJump(_) => "undo_clock_jump",
            Self::PruneAuthorities(_) => "prune_authorities",
            Self::AdoptKeys(_) => "adopt_keys",
            Self::ClaimLogin(_) => "claim_login",
            Self::SettleLogin(_) => "settle_login",
            Self::SetIssuanceMode(_) => "set_issuance_mode",
            Self::SetAuthorityScope(_) => "set_authority_scope",
            Self::RetireAuthorities(_) => "retire_authorities",
            Self::NoteHolders(_) => "note_holders",
            Self::ReportRenewals(_) => "tell_renewals",
            Self::PruneHolders(_) => "prune_holders",
            Self::SyncUpstream(_) => "sync_upstream",
            Self::NoteChild(_) => "note_child",
            Self::PruneChildren(_) => "prune_children",
            Self::RetireChild(_) => "retire_child",
            Self::SetParentServers(_) => "set_parent_servers",
            Self::WaiveDownstream(_) => "waive_downstream",
            Self::CreateSwarm(_) => "create_swarm",
            Self::UpdateSwarm(_) => "update_swarm",
            Self::DeleteSwarm(_) => "delete_swarm",
            Self::RevokeInSwarm(_) => "revoke_in_swarm",
            Self::ClaimQuota(_) => "claim_quota",
            Self::WithdrawRevocation(_) => "withdraw_revocation",
            Self::UseProof(_) => "use_proof",
            Self::RecordCheckpoints(_) => "record_checkpoints",
            Self::CreateDepartment(_) => "create_department",
            Self::UpdateDepartment(_) => "update_department",
            Self::SuspendDepartment(_) => "suspend_department",
            Self::ResumeDepartment(_) => "resume_department",
            Self::DeleteDepartment(_) => "delete_department",
            Self::EnrolDepartment(_) => "enrol_department",
            Self::SetDepartmentBundle(_) => "set_department_bundle",
            Self::SyncEstate(_) => "sync_estate",
            Self::NoteChildHealth(_) => "note_child_health",
            Self::Bind(_) => "bind",
            Self::Unbind(_) => "unbind",
            Self::CreateSignIn(_) => "create_sign_in",
            Self::EndSignIns(_) => "end_sign_ins",
            Self::ApplySet(_) => "apply_set",
            Self::ReturnAgent(_) => "return_agent",
            Self::AllowReturns(_) => "allow_returns",
            Self::SetReturnWindow(_) => "set_return_window",
            Self::NoteDownstreamMember(_) => "note_downstream_member",
            Self::CreateInvitation(_) => "create_invitation",
            Self::RedeemInvitation(_) => "redeem_invitation",
            Self::RevokeInvitation(_) => "revoke_invitation",
            Self::InheritAuthority(_) => "inherit_authority",
            Self::MarkCompromised(_) => "mark_compromised",
            Self::BeginRotation(_) => "begin_rotation",
            Self::EndRotation(_) => "end_rotation",
            Self::NoteTrustingHosts(_) => "note_trusting_hosts",
            Self::NoteRemovedServer(_) => "note_removed_server",
            Self::NoteDownstreamKey(_) => "note_downstream_key",
            Self::ReplaceAuthority(_) => "replace_authority",
            Self::SetHostGroup(_) => "set_host_group",
            Self::SetPresence(_) => "set_presence",
            Self::ConfirmHsmBackup(_) => "confirm_hsm_backup",
            Self::PruneFormerEntries(_) => "prune_former_entries",
            Self::RegisterLastingKey(_) => "register_lasting_key",
            Self::SetParentToken(_) => "set_parent_token",
            Self::Vouch(_) => "vouch",
            Self::RemoveStolenMember(_) => "remove_stolen_member",
            Self::ReportStolenServer(_) => "report_stolen_server",
            Self::SetLocks(_) => "set_locks",
            Self::LiftLocks(_) => "lift_locks",
            Self::ChangeLocks(_) => "change_locks",
            Self::SetSigningRequest(_) => "set_signing_request",
            Self::CertifyAuthority(_) => "certify_authority",
        }
    }

    /// Whether a node needs the command to start signing. Such commands are small and rare, and are
    /// written even when disk space is short for others.
    pub fn is_vital(&self) -> bool {
        matches!(
            self,
            Self::UndoClockJump(_) | Self::ClaimLogin(_) | Self::SettleLogin(_)
        )
    }

    /// Feature level that the cluster must have reached before the command may be proposed, because a
    /// member of the last release would stop at it or apply it differently. `None` for a command that the last release knows.
    pub fn feature_level(&self) -> Option<u32> {
        let is_new = match self {
            Self::SetParentServers(_)
            | Self::WaiveDownstream(_)
            | Self::BeginRotation(_)
            | Self::EndRotation(_)
            | Self::NoteTrustingHosts(_)
            | Self::NoteRemovedServer(_)
            | Self::NoteDownstreamKey(_)
            | Self::ReplaceAuthority(_)
            | Self::SetHostGroup(_)
            | Self::SetPresence(_)
            | Self::ConfirmHsmBackup(_)
            | Self::PruneFormerEntries(_)
            | Self::RegisterLastingKey(_)
            | Self::SetParentToken(_)
            | Self::Vouch(_)
            | Self::RemoveStolenMember(_)
            | Self::ReportStolenServer(_) => true,
            Self::CreateJoinToken(command)
            | Self::RedeemInvitation(RedeemInvitation {
                redemption: Some(Redemption::Host(command)),
                ..
            }) => command.token.iter().any(|token| token.name.is_some()),
            Self::CreateSignIn(command)
            | Self::RedeemInvitation(RedeemInvitation {
                redemption: Some(Redemption::Admin(command)),
                ..
            }) => !command.sign_in.machine_fingerprint.is_empty(),
            Self::AttestAgent(command) | Self::AttestNewAgent(command) => {
                !command.address.is_empty() || command.member.is_some()
            }
            Self::ActivateAgents(command) => {
                let mut activations = command.activations.iter();
                activations.any(|activation| !activation.address.is_empty())
            }
            Self::CreateInvitation(command) => command.invitation.naming() != Naming::Shared,
            Self::CreateDepartment(department) => department.policy().needs_upgrade(),
            Self::UpdateDepartment(command) => {
                command.limits.policy.iter().any(|p| p.needs_upgrade())
            }
            Self::ApplySet(command) => command.changes.iter().any(|change| match &change.object {
                Some(SetObject::Department(department)) => department.policy().needs_upgrade(),
                Some(SetObject::Entry(entry)) => !entry.svid_values.is_empty(),
                _ => false,
            }),
            Self::CreateEntries(command) => {
                let mut entries = command.entries.iter();
                entries.any(|entry| !entry.svid_values.is_empty())
            }
            Self::UpdateEntries(command) => {
                let mut entries = command.updates.iter().flat_map(|update| &update.values);
                entries.any(|entry| !entry.svid_values.is_empty())
            }
            Self::SyncEstate(command) => {
                let mut own = command.department.iter();
                own.any(|department| department.policy().allowance.is_some())
            }
            Self::CreateSwarm(command) => command.swarm.iter().any(|s| !s.secret.is_empty()),
            Self::EnrolDepartment(command) => command.replaces,
            Self::EndSignIns(command) => command.may_be_stolen,
            Self::SetLocks(command) => {
                let mut locks = command.lock.iter();
                locks.any(|lock| lock.credentials_until != 0 || !lock.set_by.is_empty())
            }
            Self::NoteDownstreamMember(command) => !command.past_cluster_ids.is_empty(),
            Self::ReturnAgent(command) => !command.proof.lasting_key.is_empty(),
            Self::NoteChild(command) if command.succession.is_some() => true,
            Self::SetAuthorityScope(command) => command.scope() == AuthorityScope::Copied,
            Self::SyncUpstream(command) => {
                command.drops_roots_in_use || !command.signing_root.is_empty()
            }
            Self::NoteChild(command) => command
                .child
                .iter()
                .any(|c| c.trusted_roots.is_some() || c.bundle_sequence.is_some()),
            _ => false,
        };
        is_new.then_some(FEATURE_LEVEL)
    }
}

/// Writes only the command's name: its fields may hold selectors.
impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.command.as_ref().map_or("unknown", Command::name))
    }
}
