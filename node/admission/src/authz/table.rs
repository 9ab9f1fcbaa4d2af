//! The table of methods: one row for each.
//!
//! Methods without a row are denied, and an implemented method without a row does not compile. So
//! each has a decision about its callers, the audit log and its rate limit. Rows of SPIRE's services
//! follow SPIRE's default policy. `golden.txt` shows the result for every kind of caller.

use chancery_audit::calls::Audited::{self, Acts, Changes, ChangesItems, Issues, Reads, Reports};

use chancery_raft_store::model::Right::{Administer, Audit, Edit, Respond, Revoke, View};

use super::roles::Need::{self, All, Nothing, Own};
use super::served;
use crate::ratelimit::group::{Group, Rule};

/// Kinds of callers that may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Callers {
    /// Everyone, even without a certificate.
    pub(super) any: bool,
    /// Callers of the admin socket.
    pub(super) local: bool,
    /// Administrators by configuration or by registration entry.
    pub(super) admin: bool,
    /// Downstream servers, by registration entry.
    pub(super) downstream: bool,
    /// Attested agents.
    pub(super) agent: bool,
}

const NOBODY: Callers = Callers {
    any: false,
    local: false,
    admin: false,
    downstream: false,
    agent: false,
};
const ANYONE: Callers = Callers {
    any: true,
    ..NOBODY
};
const LOCAL: Callers = Callers {
    local: true,
    ..NOBODY
};
const ADMIN_OR_LOCAL: Callers = Callers {
    admin: true,
    ..LOCAL
};
const ADMIN_LOCAL_OR_AGENT: Callers = Callers {
    agent: true,
    ..ADMIN_OR_LOCAL
};
const AGENT: Callers = Callers {
    agent: true,
    ..NOBODY
};
const DOWNSTREAM: Callers = Callers {
    downstream: true,
    ..NOBODY
};

impl Callers {
    /// Whether only callers of the admin socket are allowed, apart from those with roles.
    pub(super) fn are_local_only(self) -> bool {
        self == LOCAL
    }
}

/// Objects that an admitted caller can access through a method. The services enforce this; it is in
/// the table for reviews and tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The caller itself; the request cannot name another.
    Caller,
    /// The identity that the call proves.
    Proved,
    /// Entries of the calling agent, by ID; those of other agents are not found.
    OwnEntries,
    /// Any object that the request names.
    Named,
    /// Shared objects: the trust bundle, authorities, lists, this node.
    Shared,
}

use Target::{Caller, Named, OwnEntries, Proved, Shared};

/// A method, who may call it, and what they can access.
#[derive(Debug)]
pub(crate) struct Row {
    /// `/package.Service/Method`.
    pub(crate) method: &'static str,
    /// Who may call it.
    pub(super) callers: Callers,
    /// Which roles admit other callers.
    pub(super) need: Need,
    /// What they can access.
    #[cfg_attr(not(test), expect(dead_code, reason = "only for reviews and tests"))]
    pub(super) target: Target,
    /// How its calls get into the audit log.
    pub(super) audited: Audited,
    /// Its rate limit, unless the configuration has a rule for it.
    pub(crate) rule: Option<Rule>,
}

const fn row(
    method: &'static str,
    callers: Callers,
    need: Need,
    target: Target,
    audited: Audited,
    rule: Option<Rule>,
) -> Row {
    Row {
        method,
        callers,
        need,
        target,
        audited,
        rule,
    }
}

const UNLIMITED: Option<Rule> = None;

const fn limit(group: Group, refusal: &'static str) -> Option<Rule> {
    Some(Rule { group, refusal })
}

/// Every implemented method, sorted by path.
#[rustfmt::skip]
pub(crate) const TABLE: &[Row] = &[
    row("/chancery.access.v1.Roles/Bind", LOCAL, Own(Administer), Named, Changes, UNLIMITED),
    row("/chancery.access.v1.Roles/ListBindings", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.access.v1.Roles/Unbind", LOCAL, Own(Administer), Named, Changes, UNLIMITED),
    row("/chancery.access.v1.SignIns/CreateSignIn", ANYONE, Nothing, Proved, Changes, UNLIMITED),
    row("/chancery.access.v1.SignIns/EndSignIns", ADMIN_OR_LOCAL, All(Respond), Named, Changes, UNLIMITED),
    row("/chancery.access.v1.SignIns/GetCaller", ANYONE, Nothing, Caller, Reads, UNLIMITED),
    row("/chancery.access.v1.SignIns/GetDiscovery", ANYONE, Nothing, Shared, Reads, UNLIMITED),
    row("/chancery.access.v1.SignIns/ListSignIns", ADMIN_OR_LOCAL, All(Audit), Shared, Reads, UNLIMITED),
    row("/chancery.access.v1.SignIns/SignOut", ANYONE, Nothing, Caller, Changes, UNLIMITED),
    row("/chancery.audit.v1.Audit/GetCheckpoints", ADMIN_OR_LOCAL, Own(Audit), Shared, Reads, UNLIMITED),
    row("/chancery.audit.v1.Audit/ReadEvents", ADMIN_OR_LOCAL, Own(Audit), Shared, Reads, UNLIMITED),
    row("/chancery.audit.v1.Audit/ReadPiece", ADMIN_OR_LOCAL, All(Audit), Shared, Reads, UNLIMITED),
    row("/chancery.backup.v1.Backup/Confirm", LOCAL, All(Administer), Shared, Acts, UNLIMITED),
    row("/chancery.backup.v1.Backup/Save", LOCAL, All(Administer), Shared, Acts, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/ChangeMembers", LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/CreateToken", LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/FinishUpgrade", LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/ListChildren", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/RetireChild", LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/RetryLogin", LOCAL, All(Administer), Shared, Acts, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/SetAuthorityScope", LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/SetClock", LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/SetIssuanceMode", LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/Status", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/TransferLeader", LOCAL, All(Administer), Named, Acts, UNLIMITED),
    row("/chancery.cluster.v1.Cluster/UpdateMember", LOCAL, All(Administer), Named, Acts, UNLIMITED),
    row("/chancery.department.v1.Departments/CreateDepartment", ADMIN_OR_LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.department.v1.Departments/DeleteDepartment", ADMIN_OR_LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.department.v1.Departments/EnrolDepartment", ADMIN_OR_LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.department.v1.Departments/GetDepartment", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.department.v1.Departments/ListDepartments", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.department.v1.Departments/ResumeDepartment", ADMIN_OR_LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.department.v1.Departments/RetireDepartment", ADMIN_OR_LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.department.v1.Departments/SuspendDepartment", ADMIN_OR_LOCAL, Own(Respond), Named, Changes, UNLIMITED),
    row("/chancery.department.v1.Departments/UpdateDepartment", ADMIN_OR_LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.department.v1.Estate/Attach", DOWNSTREAM, Nothing, Caller, Reports, UNLIMITED),
    row("/chancery.department.v1.Estate/GetOwnKeys", DOWNSTREAM, Nothing, Caller, Reads, UNLIMITED),
    row("/chancery.federation.v1.Federation/GetStatus", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.host.v1.Hosts/ConfirmGroup", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/chancery.host.v1.Hosts/CountHosts", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.host.v1.Hosts/RemoveHost", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/GetActivity", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/GetAgent", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/GetAuditChecks", ADMIN_OR_LOCAL, All(Audit), Shared, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/GetDiagnostics", ADMIN_OR_LOCAL, All(Administer), Shared, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/GetExplanation", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/GetHost", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/GetIdentity", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/ListAgents", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/ListAuthorities", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/ListEntries", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.inspect.v1.Inspect/ListHosts", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.invite.v1.Invitations/CreateInvitation", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/chancery.invite.v1.Invitations/ListInvitations", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.invite.v1.Invitations/Redeem", ANYONE, Nothing, Proved, Changes, UNLIMITED),
    row("/chancery.invite.v1.Invitations/RevokeInvitation", ADMIN_OR_LOCAL, Own(Revoke), Named, Changes, UNLIMITED),
    row("/chancery.keys.v1.Keys/Adopt", LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.keys.v1.Keys/ConfirmBackup", LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.keys.v1.Keys/List", LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.keys.v1.Keys/Sweep", LOCAL, All(Administer), Shared, Acts, UNLIMITED),
    row("/chancery.keys.v1.OfflineCa/CancelCsr", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.keys.v1.OfflineCa/Certify", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.keys.v1.OfflineCa/CreateCsr", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.kubernetes.v1.Kubernetes/CheckPod", LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.ledger.v1.Ledger/GetHolders", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.lock.v1.Locks/CreateLock", ADMIN_OR_LOCAL, Own(Respond), Named, Changes, UNLIMITED),
    row("/chancery.lock.v1.Locks/DeleteLock", ADMIN_OR_LOCAL, Own(Respond), Named, Changes, UNLIMITED),
    row("/chancery.lock.v1.Locks/ListLocks", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.lock.v1.Locks/LockServer", ADMIN_OR_LOCAL, All(Respond), Named, Changes, UNLIMITED),
    row("/chancery.lock.v1.Locks/Rekey", ADMIN_OR_LOCAL, Own(Respond), Named, Changes, UNLIMITED),
    row("/chancery.migrate.v1.Migration/ImportAgentBan", ADMIN_OR_LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.nested.v1.Nested/Attach", DOWNSTREAM, Nothing, Caller, Reports, UNLIMITED),
    row("/chancery.oidc.v1.Oidc/GetDiscovery", LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.region.v1.Region/GetRegion", ANYONE, Nothing, Shared, Reads, UNLIMITED),
    row("/chancery.returns.v1.Returns/AllowReturns", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.returns.v1.Returns/GetWindow", AGENT, Nothing, Caller, Reads, UNLIMITED),
    row("/chancery.returns.v1.Returns/RegisterLastingKey", AGENT, Nothing, Caller, Reports, UNLIMITED),
    row("/chancery.returns.v1.Returns/ReportMember", AGENT, Nothing, Caller, Reports, UNLIMITED),
    row("/chancery.returns.v1.Returns/SetDepartmentWindow", ADMIN_OR_LOCAL, All(Administer), Named, Changes, UNLIMITED),
    row("/chancery.returns.v1.Returns/Vouch", AGENT, Nothing, Caller, Reports, UNLIMITED),
    row("/chancery.rotation.v1.Rotation/Cancel", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.rotation.v1.Rotation/GetProgress", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.rotation.v1.Rotation/Preview", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.rotation.v1.Rotation/Start", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.set.v1.Sets/ApplyChanges", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/chancery.set.v1.Sets/CheckChanges", ADMIN_OR_LOCAL, Own(Edit), Named, Reads, UNLIMITED),
    row("/chancery.set.v1.Sets/GetDifferences", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.set.v1.Sets/ListObjects", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.set.v1.Sets/ListSets", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.settings.v1.Settings/GetSettings", ADMIN_OR_LOCAL, All(Audit), Shared, Reads, UNLIMITED),
    row("/chancery.settings.v1.Settings/Reload", LOCAL, All(Administer), Shared, Acts, UNLIMITED),
    row("/chancery.signing.v1.Signing/BatchSignX509SVID", AGENT, Nothing, OwnEntries, Issues,
        limit(Group::Certificates, "rejecting request due to certificate signing rate limiting")),
    row("/chancery.swarm.v1.AccessTokenAuthority/Activate", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.swarm.v1.AccessTokenAuthority/GetState", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.swarm.v1.AccessTokenAuthority/Prepare", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.swarm.v1.AccessTokenAuthority/Revoke", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.swarm.v1.AccessTokenAuthority/Taint", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.swarm.v1.Minter/Extend", ANYONE, Nothing, Proved, Issues, UNLIMITED),
    row("/chancery.swarm.v1.Minter/GetTemplate", ANYONE, Nothing, Proved, Reads, UNLIMITED),
    row("/chancery.swarm.v1.Minter/ListIdentities", ANYONE, Nothing, Proved, Reads, UNLIMITED),
    row("/chancery.swarm.v1.Minter/Mint", ANYONE, Nothing, Proved, Issues, UNLIMITED),
    row("/chancery.swarm.v1.Minter/Renew", ANYONE, Nothing, Proved, Issues, UNLIMITED),
    row("/chancery.swarm.v1.Minter/Revoke", ANYONE, Nothing, Proved, Changes, UNLIMITED),
    row("/chancery.swarm.v1.Revocations/Watch", ADMIN_LOCAL_OR_AGENT, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/CreateSwarm", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/DeleteSwarm", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/GetDiscovery", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/GetSwarm", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/ListIdentities", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/ListSwarms", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/Revoke", ADMIN_OR_LOCAL, Own(Revoke), Named, Changes, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/Unrevoke", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/chancery.swarm.v1.Swarms/UpdateSwarm", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/chancery.swarm.v1.WagAuthority/Activate", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.swarm.v1.WagAuthority/GetState", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/chancery.swarm.v1.WagAuthority/Prepare", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.swarm.v1.WagAuthority/Revoke", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.swarm.v1.WagAuthority/Taint", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/chancery.watch.v1.Watch/Subscribe", AGENT, Nothing, Caller, Reads, UNLIMITED),
    row("/grpc.health.v1.Health/Check", LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/grpc.health.v1.Health/List", LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/grpc.health.v1.Health/Watch", LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.agent.v1.Agent/AttestAgent", ANYONE, Nothing, Proved, Issues,
        limit(Group::Attest, "rejecting request due to attest agent rate limiting")),
    row("/spire.api.server.agent.v1.Agent/BanAgent", ADMIN_OR_LOCAL, Own(Revoke), Named, Changes, UNLIMITED),
    row("/spire.api.server.agent.v1.Agent/CountAgents", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.agent.v1.Agent/CreateJoinToken", ADMIN_OR_LOCAL, Own(Edit), Named, Changes, UNLIMITED),
    row("/spire.api.server.agent.v1.Agent/DeleteAgent", ADMIN_OR_LOCAL, Own(Revoke), Named, Changes, UNLIMITED),
    row("/spire.api.server.agent.v1.Agent/GetAgent", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/spire.api.server.agent.v1.Agent/ListAgents", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.agent.v1.Agent/PostStatus", AGENT, Nothing, Caller, Reports,
        limit(Group::PostStatus, "rejecting request due to post status rate limiting")),
    row("/spire.api.server.agent.v1.Agent/RenewAgent", AGENT, Nothing, Caller, Issues,
        limit(Group::Certificates, "rejecting request due to renew agent rate limiting")),
    row("/spire.api.server.bundle.v1.Bundle/AppendBundle", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/BatchCreateFederatedBundle", ADMIN_OR_LOCAL, All(Administer), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/BatchDeleteFederatedBundle", ADMIN_OR_LOCAL, All(Administer), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/BatchSetFederatedBundle", ADMIN_OR_LOCAL, All(Administer), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/BatchUpdateFederatedBundle", ADMIN_OR_LOCAL, All(Administer), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/CountBundles", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/GetBundle", ANYONE, Nothing, Shared, Reads, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/GetFederatedBundle", ADMIN_LOCAL_OR_AGENT, All(View), Named, Reads, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/ListFederatedBundles", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.bundle.v1.Bundle/PublishJWTAuthority", DOWNSTREAM, Nothing, Shared, Changes,
        limit(Group::Keys, "rejecting request due to key publishing rate limiting")),
    row("/spire.api.server.bundle.v1.Bundle/PublishWITAuthority", DOWNSTREAM, Nothing, Shared, Changes,
        limit(Group::Keys, "rejecting request due to key publishing rate limiting")),
    row("/spire.api.server.debug.v1.Debug/GetInfo", LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.entry.v1.Entry/BatchCreateEntry", ADMIN_OR_LOCAL, Own(Edit), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.entry.v1.Entry/BatchDeleteEntry", ADMIN_OR_LOCAL, Own(Edit), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.entry.v1.Entry/BatchUpdateEntry", ADMIN_OR_LOCAL, Own(Edit), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.entry.v1.Entry/CountEntries", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.entry.v1.Entry/GetAuthorizedEntries", AGENT, Nothing, Caller, Reads, UNLIMITED),
    row("/spire.api.server.entry.v1.Entry/GetEntry", ADMIN_OR_LOCAL, Own(View), Named, Reads, UNLIMITED),
    row("/spire.api.server.entry.v1.Entry/ListEntries", ADMIN_OR_LOCAL, Own(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.entry.v1.Entry/SyncAuthorizedEntries", AGENT, Nothing, Caller, Reads, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/ActivateJWTAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/ActivateWITAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/ActivateX509Authority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/GetJWTAuthorityState", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/GetWITAuthorityState", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/GetX509AuthorityState", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/PrepareJWTAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/PrepareWITAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/PrepareX509Authority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/RevokeJWTAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/RevokeWITAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/RevokeX509Authority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/RevokeX509UpstreamAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/TaintJWTAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/TaintWITAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/TaintX509Authority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.localauthority.v1.LocalAuthority/TaintX509UpstreamAuthority", ADMIN_OR_LOCAL, All(Administer), Shared, Changes, UNLIMITED),
    row("/spire.api.server.logger.v1.Logger/GetLogger", LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.logger.v1.Logger/ResetLogLevel", LOCAL, All(Administer), Shared, Acts, UNLIMITED),
    row("/spire.api.server.logger.v1.Logger/SetLogLevel", LOCAL, All(Administer), Shared, Acts, UNLIMITED),
    row("/spire.api.server.svid.v1.SVID/BatchNewWITSVID", AGENT, Nothing, OwnEntries, Issues,
        limit(Group::Wit, "rejecting request due to certificate signing rate limiting")),
    row("/spire.api.server.svid.v1.SVID/BatchNewX509SVID", AGENT, Nothing, OwnEntries, Issues,
        limit(Group::Certificates, "rejecting request due to certificate signing rate limiting")),
    row("/spire.api.server.svid.v1.SVID/MintJWTSVID", ADMIN_OR_LOCAL, All(Administer), Named, Issues, UNLIMITED),
    row("/spire.api.server.svid.v1.SVID/MintWITSVID", ADMIN_OR_LOCAL, All(Administer), Named, Issues, UNLIMITED),
    row("/spire.api.server.svid.v1.SVID/MintX509SVID", ADMIN_OR_LOCAL, All(Administer), Named, Issues, UNLIMITED),
    row("/spire.api.server.svid.v1.SVID/NewDownstreamX509CA", DOWNSTREAM, Nothing, Caller, Issues,
        limit(Group::Certificates, "rejecting request due to downstream CA signing rate limit")),
    row("/spire.api.server.svid.v1.SVID/NewJWTSVID", AGENT, Nothing, OwnEntries, Issues,
        limit(Group::Jwt, "rejecting request due to JWT signing request rate limiting")),
    row("/spire.api.server.trustdomain.v1.TrustDomain/BatchCreateFederationRelationship", ADMIN_OR_LOCAL, All(Administer), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.trustdomain.v1.TrustDomain/BatchDeleteFederationRelationship", ADMIN_OR_LOCAL, All(Administer), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.trustdomain.v1.TrustDomain/BatchUpdateFederationRelationship", ADMIN_OR_LOCAL, All(Administer), Named, ChangesItems, UNLIMITED),
    row("/spire.api.server.trustdomain.v1.TrustDomain/GetFederationRelationship", ADMIN_OR_LOCAL, All(View), Named, Reads, UNLIMITED),
    row("/spire.api.server.trustdomain.v1.TrustDomain/ListFederationRelationships", ADMIN_OR_LOCAL, All(View), Shared, Reads, UNLIMITED),
    row("/spire.api.server.trustdomain.v1.TrustDomain/RefreshBundle", ADMIN_OR_LOCAL, All(Administer), Named, Acts, UNLIMITED),
];

const _: () = {
    let mut methods = [""; TABLE.len()];
    let mut at = 0;
    while at < TABLE.len() {
        methods[at] = TABLE[at].method;
        at += 1;
    }
    served::assert_complete(&methods);
};

/// The row of a method, if it is implemented.
pub(crate) fn find(method: &str) -> Option<&'static Row> {
    TABLE
        .binary_search_by(|row| row.method.cmp(method))
        .ok()
        .map(|at| &TABLE[at])
}

/// Whether any method of `/package.Service/` is implemented.
pub(super) fn knows_service(service: &str) -> bool {
    let at = TABLE.partition_point(|row| row.method < service);
    TABLE
        .get(at)
        .is_some_and(|row| row.method.starts_with(service))
}

/// Whether all methods of the row's service are for the admin socket and for roles only.
pub(super) fn is_of_local_service(row: &Row) -> bool {
    let service = |row: &Row| row.method.rsplit_once('/').map(|(service, _)| service);
    let mut siblings = TABLE.iter().filter(|other| service(other) == service(row));
    siblings.all(|sibling| sibling.callers.are_local_only())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_returns_each_row() {
        for row in TABLE {
            assert_eq!(find(row.method).map(|r| r.method), Some(row.method));
        }
        assert!(find("/spire.api.server.svid.v1.SVID/").is_none());
        assert!(find("").is_none());
    }

    #[test]
    fn table_admits_callers_to_each_method() {
        for row in TABLE {
            assert_ne!(row.callers, NOBODY, "{}", row.method);
        }
    }

    #[test]
    fn table_lets_only_administrators_access_named_objects() {
        for row in TABLE {
            let accesses_others = row.target == Named;
            let callers = row.callers;
            // Federated bundles are public, and every agent receives them.
            let public = row.method.ends_with("/GetFederatedBundle");
            assert!(
                !accesses_others || public || callers == ADMIN_OR_LOCAL || callers == LOCAL,
                "{}",
                row.method
            );
        }
    }

    #[test]
    fn table_records_every_method_that_is_not_named_as_a_read() {
        let reads = [
            "Get",
            "List",
            "Count",
            "Check",
            "Preview",
            "Read",
            "Status",
            "Subscribe",
            "Sync",
            "Watch",
        ];
        for row in TABLE {
            let name = row.method.rsplit('/').next().unwrap_or_default();
            let is_read = reads.iter().any(|word| name.starts_with(word));
            assert_eq!(row.audited == Reads, is_read, "{name}");
            assert_eq!(
                row.audited == ChangesItems,
                name.starts_with("Batch") && row.audited != Issues,
                "{name}"
            );
        }
    }

    #[test]
    fn knows_service_requires_the_whole_name() {
        assert!(knows_service("/spire.api.server.svid.v1.SVID/"));
        assert!(knows_service("/chancery.cluster.v1.Cluster/"));
        assert!(!knows_service("/spire.api.server.svid.v1.SVI/"));
        assert!(!knows_service("/chancery.peer.v1.Raft/"));
        assert!(!knows_service("/zzz/"));
    }
}
