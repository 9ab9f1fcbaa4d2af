//! Departments, role bindings and sign-ins as the values of events.

use chancery_raft_store::model::{Binding, Department, Estate, RetiredCluster, SignIn};
use serde_json::json;

use super::describe::Named;
use crate::redact;

/// `root` is `spiffe://` and the trust domain.
pub(super) fn department(root: &str, department: Department) -> Named {
    let limits = &department.limits;
    let prefix = match department.is_isolated() {
        true => format!("spiffe://{}{}", department.trust_domain, department.prefix),
        false => format!("{root}{}", department.prefix),
    };
    let mut value = json!({
        "department": department.name,
        "prefix": prefix,
        "isolated": department.is_isolated(),
        "suspended": department.suspended,
        "dns_suffixes": limits.dns_suffixes,
        "allowed_parents": limits.allowed_parents,
        "federates_with": limits.federates_with,
        "max_ttl": limits.max_ttl,
        "max_entries": limits.max_entries,
        "max_agents": limits.max_agents,
        "max_signatures_per_second": limits.max_signatures_per_second,
        "required_selectors": department.policy().required_selectors,
        "agents": department.policy().agents,
        "max_token_ttl": department.policy().max_token_ttl,
        "max_changes_per_hour": department.policy().max_changes_per_hour,
        "allows_downstream": department.policy().allows_downstream,
        "any_process": department.policy().any_process,
        "allowed_namespaces": department.policy().allowed_namespaces,
        "enrolled_entries": department.enrolled,
        "revision": department.revision,
    });
    if let Some(allowance) = &department.policy().allowance {
        value["allowed_claims"] = json!(allowance.claims);
        value["allowed_subject_fields"] = json!(allowance.subject_fields);
        value["allowed_ip_ranges"] = json!(allowance.ip_ranges);
    }
    redact::value(&mut value);
    (department.name, value)
}

/// With the values of the department that the whole cluster belongs to, if there is one.
pub(super) fn estate(root: &str, mut estate: Estate) -> Named {
    let own = estate.department.take();
    let mut value = own.map_or(json!({}), |own| department(root, own).1);
    value["trust_domains"] = json!(estate.trust_domains().collect::<Vec<_>>());
    ("estate".to_owned(), value)
}

pub(super) fn retired_cluster(retired: RetiredCluster) -> Named {
    let value = json!({
        "former_department": retired.department,
        "retired_at": retired.retired_at,
        "with_successors": retired.with_successors,
    });
    (retired.cluster_id, value)
}

pub(super) fn binding(binding: Binding) -> Named {
    let value = json!({
        "subject": binding.subject,
        "role": binding.role().as_str(),
        "department": binding.department,
    });
    (binding.subject, value)
}

pub(super) fn sign_in(sign_in: SignIn) -> Named {
    let mut value = json!({
        "subject": sign_in.subject,
        "groups": sign_in.groups,
        "token_subject": sign_in.token_subject,
        "key": hex::encode(&sign_in.key_sha256),
        "expires_at": sign_in.expires_at,
        "ended": sign_in.ended,
    });
    if let Some(role) = sign_in.invited_as.clone() {
        value["invited_as"] = binding(role).1;
    }
    if let Some(origin) = &sign_in.origin {
        value["origin"] = origin.to_string().into();
    }
    if !sign_in.inviter.is_empty() {
        value["inviter"] = json!(sign_in.inviter);
    }
    (sign_in.id(), value)
}
