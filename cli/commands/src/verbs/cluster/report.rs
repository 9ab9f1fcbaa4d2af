//! The JSON of `cluster status` and `cluster members`.
//!
//! Not protobuf's mapping: numbers are numbers, and a missing value is null, so that `jq` can
//! compare terms and test for a leader. Names are those of the proto file; fields may be added,
//! never renamed.

use chancery_api::chancery::cluster::v1::{
    Authority, Condition, Member, OutagePart, StatusResponse,
};
use serde::Serialize;

/// The JSON object of `cluster status`.
#[derive(Debug, Serialize)]
pub(super) struct Report<'a> {
    cluster_id: &'a str,
    trust_domain: &'a str,
    node_id: &'a str,
    leader: Option<&'a str>,
    leader_region: Option<&'a str>,
    term: u64,
    freshness_ms: Option<u64>,
    stale_issuance_limit_ms: u64,
    members: Vec<MemberReport<'a>>,
    authorities: Vec<AuthorityReport<'a>>,
    advice: &'a [String],
    conditions: Vec<ConditionReport<'a>>,
    ready: bool,
    outage_budget_seconds: i64,
    feature_level: u32,
    cluster_clock_ms: i64,
    clock_offset_ms: Option<i64>,
    issuance_mode: &'a str,
    outage_parts: Vec<PartReport<'a>>,
    authority_scope: &'a str,
    scope_left: &'a [String],
    rotation_waits: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    weak_defaults: &'a [String],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    upgrade_actions: &'a [String],
    upstream: Option<UpstreamReport<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    wrappable_keys: bool,
    failure_tolerance: Option<u32>,
    hsm_keys_without_backup: u32,
}

#[derive(Debug, Serialize)]
struct ConditionReport<'a> {
    name: &'a str,
    severity: &'a str,
    subject: Option<&'a str>,
    since: i64,
    cause: &'a str,
    remedy: &'a str,
    runbook: &'a str,
    node_ids: &'a [String],
}

#[derive(Debug, Serialize)]
struct UpstreamReport<'a> {
    chain_limits: &'a [String],
    kind: &'a str,
    seen_at: Option<i64>,
    certified_until: Option<i64>,
    trouble: Option<&'a str>,
}

#[derive(Debug, Serialize)]
struct PartReport<'a> {
    part: &'a str,
    seconds: i64,
}

/// One member.
#[derive(Debug, Serialize)]
pub(super) struct MemberReport<'a> {
    id: &'a str,
    role: &'a str,
    api: &'a str,
    peer: &'a str,
    reachable: bool,
    applied_index: u64,
    state_digest: &'a str,
    version: &'a str,
    clock_skew_ms: Option<i64>,
    not_ready: Option<&'a str>,
    wanted: &'a str,
    auto_promote: bool,
    replaces: Option<&'a str>,
    boot: u64,
    shortfall: Option<&'a str>,
    key_backend: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<super::backups::BackupReport<'a>>,
    region: Option<&'a str>,
}

#[derive(Debug, Serialize)]
pub(super) struct AuthorityReport<'a> {
    kind: &'a str,
    authority_id: &'a str,
    status: &'a str,
    expires_at: i64,
    backend: &'a str,
    node_id: Option<&'a str>,
}

impl<'a> From<&'a StatusResponse> for Report<'a> {
    fn from(status: &'a StatusResponse) -> Self {
        Report {
            cluster_id: &status.cluster_id,
            trust_domain: &status.trust_domain,
            node_id: &status.node_id,
            leader: status.leader.as_deref().and_then(present),
            leader_region: present(&status.leader_region),
            term: status.term,
            freshness_ms: status.freshness_ms,
            stale_issuance_limit_ms: status.stale_issuance_limit_ms,
            members: status.members.iter().map(MemberReport::from).collect(),
            authorities: status
                .authorities
                .iter()
                .map(AuthorityReport::from)
                .collect(),
            advice: &status.advice,
            conditions: status
                .conditions
                .iter()
                .map(ConditionReport::from)
                .collect(),
            ready: status.ready,
            outage_budget_seconds: status.outage_budget_seconds,
            feature_level: status.feature_level,
            cluster_clock_ms: status.cluster_clock_ms,
            clock_offset_ms: status.clock_offset_ms,
            issuance_mode: &status.issuance_mode,
            outage_parts: status.outage_parts.iter().map(PartReport::from).collect(),
            authority_scope: &status.authority_scope,
            scope_left: &status.scope_left,
            rotation_waits: &status.rotation_waits,
            weak_defaults: &status.weak_defaults,
            upgrade_actions: &status.upgrade_actions,
            wrappable_keys: status.wrappable_keys,
            failure_tolerance: status.failure_tolerance,
            hsm_keys_without_backup: status.hsm_keys_without_backup,
            upstream: status.upstream.as_ref().map(|upstream| UpstreamReport {
                chain_limits: &upstream.chain_limits,
                kind: &upstream.kind,
                seen_at: Some(upstream.seen_at).filter(|at| *at != 0),
                certified_until: Some(upstream.certified_until).filter(|at| *at != 0),
                trouble: present(&upstream.trouble),
            }),
        }
    }
}

impl<'a> From<&'a Condition> for ConditionReport<'a> {
    fn from(condition: &'a Condition) -> Self {
        ConditionReport {
            name: &condition.name,
            severity: &condition.severity,
            subject: present(&condition.subject),
            since: condition.since,
            cause: &condition.cause,
            remedy: &condition.remedy,
            runbook: &condition.runbook,
            node_ids: &condition.node_ids,
        }
    }
}

impl<'a> From<&'a OutagePart> for PartReport<'a> {
    fn from(part: &'a OutagePart) -> Self {
        PartReport {
            part: &part.part,
            seconds: part.seconds,
        }
    }
}

impl<'a> From<&'a Member> for MemberReport<'a> {
    fn from(member: &'a Member) -> Self {
        MemberReport {
            id: &member.id,
            role: &member.role,
            api: &member.api,
            peer: &member.peer,
            reachable: member.reachable,
            applied_index: member.applied_index,
            state_digest: &member.state_digest,
            version: &member.version,
            clock_skew_ms: member.clock_skew_ms,
            not_ready: present(&member.not_ready),
            wanted: &member.wanted,
            auto_promote: member.auto_promote,
            replaces: present(&member.replaces),
            boot: member.boot,
            shortfall: present(&member.shortfall),
            backup: member.backup.as_ref().map(Into::into),
            key_backend: present(&member.key_backend),
            region: present(&member.region),
        }
    }
}

impl<'a> From<&'a Authority> for AuthorityReport<'a> {
    fn from(authority: &'a Authority) -> Self {
        AuthorityReport {
            kind: &authority.kind,
            authority_id: &authority.authority_id,
            status: &authority.status,
            expires_at: authority.expires_at,
            backend: &authority.backend,
            node_id: present(&authority.node_id),
        }
    }
}

/// `None` for an empty text.
pub(super) fn present(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::cluster_status;
    use chancery_admin_client::output;

    #[test]
    fn report_has_numbers_and_nulls() {
        let mut status = cluster_status();
        status.members.truncate(1);
        status.authorities.truncate(1);
        let json = output::value_json(&Report::from(&status)).unwrap();
        assert_eq!(
            json,
            "{\"advice\":[],\
             \"authorities\":[{\"authority_id\":\"0a1b\",\"backend\":\"pkcs11\",\
             \"expires_at\":1552410266,\"kind\":\"x509\",\"node_id\":null,\"status\":\"active\"}],\
             \"authority_scope\":\"shared\",\
             \"clock_offset_ms\":-3,\"cluster_clock_ms\":1552406666000,\
             \"cluster_id\":\"c-1\",\"conditions\":[],\"failure_tolerance\":null,\"feature_level\":1,\"freshness_ms\":12,\"hsm_keys_without_backup\":0,\"issuance_mode\":\"direct\",\"leader\":\"1\",\"leader_region\":null,\
             \"members\":[{\"api\":\"one:8081\",\"applied_index\":1042,\"auto_promote\":false,\"boot\":2,\"clock_skew_ms\":0,\
             \"id\":\"1\",\"key_backend\":\"pkcs11\",\"not_ready\":null,\"peer\":\"one:8082\",\"reachable\":true,\
             \"region\":null,\"replaces\":null,\"role\":\"leader\",\"shortfall\":null,\"state_digest\":\"abcdef0123456789\",\"version\":\"0.1.0\",\
             \"wanted\":\"voter\"}],\
             \"node_id\":\"2\",\"outage_budget_seconds\":599,\"outage_parts\":[{\"part\":\"freshness\",\"seconds\":599},\
             {\"part\":\"authority\",\"seconds\":3600}],\"ready\":true,\
             \"rotation_waits\":[],\"scope_left\":[],\"stale_issuance_limit_ms\":600000,\"term\":7,\"trust_domain\":\"example.org\",\"upstream\":null}\n"
        );
    }

    #[test]
    fn report_without_leader_or_freshness_has_nulls() {
        let status = StatusResponse {
            leader: None,
            freshness_ms: None,
            ..cluster_status()
        };
        let json = serde_json::to_value(Report::from(&status)).unwrap();
        assert!(json["leader"].is_null());
        assert!(json["freshness_ms"].is_null());
        assert!(json["members"][2]["clock_skew_ms"].is_null());
        assert_eq!(json["members"][2]["not_ready"], "its token is locked");
    }
}
