//! The rate limit of each method. The server does not compile unless every implemented method has a
//! row.

use std::num::NonZeroU32;

use crate::authz::served;

const SIGNATURES: NonZeroU32 = NonZeroU32::new(500).unwrap();
const STATUS_POSTS: NonZeroU32 = NonZeroU32::new(10).unwrap();

/// Methods that share buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    /// Attestation.
    Attest,
    /// Certificates of agents, workloads and downstream servers.
    Certificates,
    /// JWT-SVIDs.
    Jwt,
    /// WIT-SVIDs.
    Wit,
    /// JWT keys that downstream servers publish.
    Keys,
    /// Agents' status reports.
    PostStatus,
}

impl Group {
    /// Rate and burst for each source, as in SPIRE.
    pub(super) const fn per_second(self) -> NonZeroU32 {
        match self {
            Self::Attest => NonZeroU32::MIN,
            Self::Certificates | Self::Jwt | Self::Wit | Self::Keys => SIGNATURES,
            Self::PostStatus => STATUS_POSTS,
        }
    }

    /// Largest batch that SPIRE accepts. Clients send such batches whatever the configured rate is.
    pub(super) const fn batch(self) -> u32 {
        match self {
            Self::Certificates | Self::Wit => SIGNATURES.get(),
            Self::Attest | Self::Jwt | Self::Keys | Self::PostStatus => 1,
        }
    }
}

/// The limit of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rule {
    /// Group whose buckets it uses.
    pub(super) group: Group,
    /// Start of the error message, as in SPIRE.
    pub(super) refusal: &'static str,
}

/// A method and its limit, if it has one.
#[derive(Debug)]
pub(super) struct Row {
    /// `/package.Service/Method`.
    pub(super) method: &'static str,
    /// Its limit.
    pub(super) rule: Option<Rule>,
}

const fn free(method: &'static str) -> Row {
    Row { method, rule: None }
}

const fn limited(method: &'static str, group: Group, refusal: &'static str) -> Row {
    Row {
        method,
        rule: Some(Rule { group, refusal }),
    }
}

/// Every implemented method, sorted by path.
#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    free("/chancery.access.v1.Roles/Bind"),
    free("/chancery.access.v1.Roles/ListBindings"),
    free("/chancery.access.v1.Roles/Unbind"),
    free("/chancery.access.v1.SignIns/CreateSignIn"),
    free("/chancery.access.v1.SignIns/EndSignIns"),
    free("/chancery.access.v1.SignIns/GetCaller"),
    free("/chancery.access.v1.SignIns/GetDiscovery"),
    free("/chancery.access.v1.SignIns/ListSignIns"),
    free("/chancery.access.v1.SignIns/SignOut"),
    free("/chancery.audit.v1.Audit/GetCheckpoints"),
    free("/chancery.audit.v1.Audit/ReadEvents"),
    free("/chancery.backup.v1.Backup/Save"),
    free("/chancery.cluster.v1.Cluster/ChangeMembers"),
    free("/chancery.cluster.v1.Cluster/CreateToken"),
    free("/chancery.cluster.v1.Cluster/ListChildren"),
    free("/chancery.cluster.v1.Cluster/RetireChild"),
    free("/chancery.cluster.v1.Cluster/RetryLogin"),
    free("/chancery.cluster.v1.Cluster/SetAuthorityScope"),
    free("/chancery.cluster.v1.Cluster/SetClock"),
    free("/chancery.cluster.v1.Cluster/SetIssuanceMode"),
    free("/chancery.cluster.v1.Cluster/Status"),
    free("/chancery.cluster.v1.Cluster/TransferLeader"),
    free("/chancery.cluster.v1.Cluster/UpdateMember"),
    free("/chancery.department.v1.Departments/CreateDepartment"),
    free("/chancery.department.v1.Departments/DeleteDepartment"),
    free("/chancery.department.v1.Departments/EnrolDepartment"),
    free("/chancery.department.v1.Departments/GetDepartment"),
    free("/chancery.department.v1.Departments/ListDepartments"),
    free("/chancery.department.v1.Departments/ResumeDepartment"),
    free("/chancery.department.v1.Departments/SuspendDepartment"),
    free("/chancery.department.v1.Departments/UpdateDepartment"),
    free("/chancery.department.v1.Estate/Attach"),
    free("/chancery.federation.v1.Federation/GetStatus"),
    free("/chancery.inspect.v1.Inspect/GetActivity"),
    free("/chancery.inspect.v1.Inspect/GetAgent"),
    free("/chancery.inspect.v1.Inspect/GetAuditChecks"),
    free("/chancery.inspect.v1.Inspect/GetExplanation"),
    free("/chancery.inspect.v1.Inspect/GetIdentity"),
    free("/chancery.inspect.v1.Inspect/ListAgents"),
    free("/chancery.inspect.v1.Inspect/ListAuthorities"),
    free("/chancery.inspect.v1.Inspect/ListEntries"),
    free("/chancery.keys.v1.Keys/Adopt"),
    free("/chancery.keys.v1.Keys/List"),
    free("/chancery.keys.v1.Keys/Sweep"),
    free("/chancery.kubernetes.v1.Kubernetes/CheckPod"),
    free("/chancery.ledger.v1.Ledger/GetHolders"),
    free("/chancery.migrate.v1.Migration/ImportAgentBan"),
    free("/chancery.nested.v1.Nested/Attach"),
    free("/chancery.oidc.v1.Oidc/GetDiscovery"),
    free("/chancery.region.v1.Region/GetRegion"),
    free("/chancery.set.v1.Sets/ApplyChanges"),
    free("/chancery.set.v1.Sets/CheckChanges"),
    free("/chancery.set.v1.Sets/GetDifferences"),
    free("/chancery.set.v1.Sets/ListObjects"),
    free("/chancery.set.v1.Sets/ListSets"),
    limited("/chancery.signing.v1.Signing/BatchSignX509SVID", Group::Certificates, "rejecting request due to certificate signing rate limiting"),
    free("/chancery.swarm.v1.AccessTokenAuthority/Activate"),
    free("/chancery.swarm.v1.AccessTokenAuthority/GetState"),
    free("/chancery.swarm.v1.AccessTokenAuthority/Prepare"),
    free("/chancery.swarm.v1.AccessTokenAuthority/Revoke"),
    free("/chancery.swarm.v1.AccessTokenAuthority/Taint"),
    free("/chancery.swarm.v1.Minter/Mint"),
    free("/chancery.swarm.v1.Minter/Renew"),
    free("/chancery.swarm.v1.Minter/Revoke"),
    free("/chancery.swarm.v1.Revocations/Watch"),
    free("/chancery.swarm.v1.Swarms/CreateSwarm"),
    free("/chancery.swarm.v1.Swarms/DeleteSwarm"),
    free("/chancery.swarm.v1.Swarms/GetDiscovery"),
    free("/chancery.swarm.v1.Swarms/GetSwarm"),
    free("/chancery.swarm.v1.Swarms/ListIdentities"),
    free("/chancery.swarm.v1.Swarms/ListSwarms"),
    free("/chancery.swarm.v1.Swarms/Revoke"),
    free("/chancery.swarm.v1.Swarms/Unrevoke"),
    free("/chancery.swarm.v1.Swarms/UpdateSwarm"),
    free("/chancery.swarm.v1.WagAuthority/Activate"),
    free("/chancery.swarm.v1.WagAuthority/GetState"),
    free("/chancery.swarm.v1.WagAuthority/Prepare"),
    free("/chancery.swarm.v1.WagAuthority/Revoke"),
    free("/chancery.swarm.v1.WagAuthority/Taint"),
    free("/chancery.watch.v1.Watch/Subscribe"),
    free("/grpc.health.v1.Health/Check"),
    free("/grpc.health.v1.Health/List"),
    free("/grpc.health.v1.Health/Watch"),
    limited("/spire.api.server.agent.v1.Agent/AttestAgent", Group::Attest, "rejecting request due to attest agent rate limiting"),
    free("/spire.api.server.agent.v1.Agent/BanAgent"),
    free("/spire.api.server.agent.v1.Agent/CountAgents"),
    free("/spire.api.server.agent.v1.Agent/CreateJoinToken"),
    free("/spire.api.server.agent.v1.Agent/DeleteAgent"),
    free("/spire.api.server.agent.v1.Agent/GetAgent"),
    free("/spire.api.server.agent.v1.Agent/ListAgents"),
    limited("/spire.api.server.agent.v1.Agent/PostStatus", Group::PostStatus, "rejecting request due to post status rate limiting"),
    limited("/spire.api.server.agent.v1.Agent/RenewAgent", Group::Certificates, "rejecting request due to renew agent rate limiting"),
    free("/spire.api.server.bundle.v1.Bundle/AppendBundle"),
    free("/spire.api.server.bundle.v1.Bundle/BatchCreateFederatedBundle"),
    free("/spire.api.server.bundle.v1.Bundle/BatchDeleteFederatedBundle"),
    free("/spire.api.server.bundle.v1.Bundle/BatchSetFederatedBundle"),
    free("/spire.api.server.bundle.v1.Bundle/BatchUpdateFederatedBundle"),
    free("/spire.api.server.bundle.v1.Bundle/CountBundles"),
    free("/spire.api.server.bundle.v1.Bundle/GetBundle"),
    free("/spire.api.server.bundle.v1.Bundle/GetFederatedBundle"),
    free("/spire.api.server.bundle.v1.Bundle/ListFederatedBundles"),
    limited("/spire.api.server.bundle.v1.Bundle/PublishJWTAuthority", Group::Keys, "rejecting request due to key publishing rate limiting"),
    limited("/spire.api.server.bundle.v1.Bundle/PublishWITAuthority", Group::Keys, "rejecting request due to key publishing rate limiting"),
    free("/spire.api.server.debug.v1.Debug/GetInfo"),
    free("/spire.api.server.entry.v1.Entry/BatchCreateEntry"),
    free("/spire.api.server.entry.v1.Entry/BatchDeleteEntry"),
    free("/spire.api.server.entry.v1.Entry/BatchUpdateEntry"),
    free("/spire.api.server.entry.v1.Entry/CountEntries"),
    free("/spire.api.server.entry.v1.Entry/GetAuthorizedEntries"),
    free("/spire.api.server.entry.v1.Entry/GetEntry"),
    free("/spire.api.server.entry.v1.Entry/ListEntries"),
    free("/spire.api.server.entry.v1.Entry/SyncAuthorizedEntries"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/ActivateJWTAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/ActivateWITAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/ActivateX509Authority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/GetJWTAuthorityState"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/GetWITAuthorityState"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/GetX509AuthorityState"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/PrepareJWTAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/PrepareWITAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/PrepareX509Authority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/RevokeJWTAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/RevokeWITAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/RevokeX509Authority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/RevokeX509UpstreamAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/TaintJWTAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/TaintWITAuthority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/TaintX509Authority"),
    free("/spire.api.server.localauthority.v1.LocalAuthority/TaintX509UpstreamAuthority"),
    free("/spire.api.server.logger.v1.Logger/GetLogger"),
    free("/spire.api.server.logger.v1.Logger/ResetLogLevel"),
    free("/spire.api.server.logger.v1.Logger/SetLogLevel"),
    limited("/spire.api.server.svid.v1.SVID/BatchNewWITSVID", Group::Wit, "rejecting request due to certificate signing rate limiting"),
    limited("/spire.api.server.svid.v1.SVID/BatchNewX509SVID", Group::Certificates, "rejecting request due to certificate signing rate limiting"),
    free("/spire.api.server.svid.v1.SVID/MintJWTSVID"),
    free("/spire.api.server.svid.v1.SVID/MintWITSVID"),
    free("/spire.api.server.svid.v1.SVID/MintX509SVID"),
    limited("/spire.api.server.svid.v1.SVID/NewDownstreamX509CA", Group::Certificates, "rejecting request due to downstream CA signing rate limit"),
    limited("/spire.api.server.svid.v1.SVID/NewJWTSVID", Group::Jwt, "rejecting request due to JWT signing request rate limiting"),
    free("/spire.api.server.trustdomain.v1.TrustDomain/BatchCreateFederationRelationship"),
    free("/spire.api.server.trustdomain.v1.TrustDomain/BatchDeleteFederationRelationship"),
    free("/spire.api.server.trustdomain.v1.TrustDomain/BatchUpdateFederationRelationship"),
    free("/spire.api.server.trustdomain.v1.TrustDomain/GetFederationRelationship"),
    free("/spire.api.server.trustdomain.v1.TrustDomain/ListFederationRelationships"),
    free("/spire.api.server.trustdomain.v1.TrustDomain/RefreshBundle"),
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

/// The row of a method.
pub(super) fn find(method: &str) -> Option<&'static Row> {
    TABLE
        .binary_search_by(|row| row.method.cmp(method))
        .ok()
        .map(|at| &TABLE[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_the_limits_of_spire() {
        let limited: Vec<(&str, Group, u32)> = TABLE
            .iter()
            .filter_map(|row| {
                let group = row.rule?.group;
                let method = row.method.rsplit('/').next()?;
                Some((method, group, group.per_second().get()))
            })
            .collect();
        assert_eq!(
            limited,
            [
                ("BatchSignX509SVID", Group::Certificates, 500),
                ("AttestAgent", Group::Attest, 1),
                ("PostStatus", Group::PostStatus, 10),
                ("RenewAgent", Group::Certificates, 500),
                ("PublishJWTAuthority", Group::Keys, 500),
                ("PublishWITAuthority", Group::Keys, 500),
                ("BatchNewWITSVID", Group::Wit, 500),
                ("BatchNewX509SVID", Group::Certificates, 500),
                ("NewDownstreamX509CA", Group::Certificates, 500),
                ("NewJWTSVID", Group::Jwt, 500),
            ]
        );
        for row in TABLE {
            assert_eq!(find(row.method).map(|r| r.method), Some(row.method));
        }
        assert!(find("/x.Y/Z").is_none());
    }
}
