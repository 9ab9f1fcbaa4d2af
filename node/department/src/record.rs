//! Validates departments, fills in their defaults, and converts them between messages and records.

use chancery_api::chancery::department::v1 as api;
use chancery_identity::dns;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::selector::Selector;
use chancery_identity::swarm::is_within;
use chancery_raft_store::model::{Allowance, Department, Estate, Limits, Policy};

const NAME_CHARS_MAX: usize = 63;
/// Longest prefix or allowed parent.
const PATH_CHARS_MAX: usize = 256;
/// Most items of each list.
const ITEMS_MAX: usize = 64;
const TTL_DEFAULT: u32 = 86_400;
const ENTRIES_DEFAULT: u32 = 10_000;
const AGENTS_DEFAULT: u32 = 1_000;
const SIGNATURES_DEFAULT: u32 = 1_000;

/// Checks the name of a department, which is a segment of paths and of trust domains.
///
/// # Errors
/// What a name must be.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    let is_valid = (1..=NAME_CHARS_MAX).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.starts_with('-');
    is_valid.then_some(()).ok_or_else(|| {
        format!(
            "the name of a department must have 1 to {NAME_CHARS_MAX} lower-case letters, digits and \
             hyphens, and must not begin with a hyphen"
        )
    })
}

/// The record of a new department, without its page key. Its default prefix is below `above`.
///
/// # Errors
/// The first invalid field.
pub fn draft(
    trust_domain: &TrustDomain,
    above: &str,
    message: api::Department,
) -> Result<Department, String> {
    check_name(&message.name)?;
    let mut limits = limits(trust_domain, message.limits.unwrap_or_default())?;
    let (prefix, own_domain) = match (&*message.prefix, &*message.trust_domain) {
        ("", "") => (
            prefix(trust_domain, &format!("{above}/{}", message.name))?,
            String::new(),
        ),
        (given, "") => (prefix(trust_domain, given)?, String::new()),
        ("", name) => {
            if limits.federates_with.is_empty() {
                limits.federates_with.push(Estate::NAME.to_owned());
            }
            (String::new(), domain(name)?)
        }
        _ => {
            return Err(
                "an isolated department has a whole trust domain, so it has no prefix".to_owned(),
            );
        }
    };
    Ok(Department {
        name: message.name,
        prefix,
        trust_domain: own_domain,
        limits,
        ..Department::default()
    })
}

/// The record of limits, with defaults for the numbers that are 0.
///
/// # Errors
/// The first invalid field.
pub fn limits(trust_domain: &TrustDomain, message: api::Limits) -> Result<Limits, String> {
    let or = |number: u32, default| if number == 0 { default } else { number };
    let parent = |text: &str| path(trust_domain, text).map(|id| id.path().to_owned());
    Ok(Limits {
        dns_suffixes: list("DNS suffix", &message.dns_suffixes, dns_suffix)?,
        allowed_parents: list("allowed parent", &message.allowed_parents, parent)?,
        federates_with: list("federated trust domain", &message.federates_with, domain)?,
        max_ttl: or(message.max_ttl, TTL_DEFAULT),
        max_entries: or(message.max_entries, ENTRIES_DEFAULT),
        max_agents: or(message.max_agents, AGENTS_DEFAULT),
        max_signatures_per_second: or(message.max_signatures_per_second, SIGNATURES_DEFAULT),
        policy: Some(policy(trust_domain, message.policy.unwrap_or_default())?)
            .filter(|policy| *policy != Policy::default())
            .map(Box::new),
    })
}

fn policy(trust_domain: &TrustDomain, message: api::Policy) -> Result<Policy, String> {
    let is_path = |text: &str| text.starts_with('/') || text.starts_with("spiffe://");
    let path = |text: &str| path(trust_domain, text).map(|id| id.path().to_owned());
    let required = |text: &str| match text.split_once('=') {
        _ if !is_path(text) => selector(text),
        Some((parent, text)) => Ok(format!("{}={}", path(parent)?, selector(text)?)),
        None => Err("it must be TYPE:VALUE or PATH=TYPE:VALUE".to_owned()),
    };
    let agents = |text: &str| match is_path(text) {
        true => Some(path(text)?)
            .filter(|path| is_within(path, "/spire/agent"))
            .ok_or_else(|| "the IDs of agents begin with /spire/agent".to_owned()),
        false => selector(text),
    };
    let allowance = Allowance::parse(
        &message.allowed_claims,
        &message.allowed_subject_fields,
        &message.allowed_ip_ranges,
    )?;
    Ok(Policy {
        allowance: allowance.unless_empty(),
        required_selectors: list("required selector", &message.required_selectors, required)?,
        agents: list("rule for agents", &message.agents, agents)?,
        max_token_ttl: message.max_token_ttl,
        max_changes_per_hour: message.max_changes_per_hour,
        allows_downstream: message.allows_downstream,
        any_process: message.any_process,
        allowed_namespaces: list("allowed namespace", &message.allowed_namespaces, namespace)?,
    })
}

fn namespace(text: &str) -> Result<String, String> {
    let is_valid = text == Policy::ANY_NAMESPACE || check_name(text).is_ok();
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "it must be the name of a Kubernetes namespace, or *".to_owned())
}

fn selector(text: &str) -> Result<String, String> {
    if text.len() > PATH_CHARS_MAX || text.contains(char::is_control) {
        return Err(format!(
            "it is longer than {PATH_CHARS_MAX} characters, or has control characters"
        ));
    }
    Selector::parse(text)
        .map(|_| text.to_owned())
        .map_err(|error| error.to_string())
}

/// An older client drops the policy, which must not remove its restrictions.
pub fn keep_policy(limits: &mut api::Limits, stored: &Department) {
    if limits.policy.is_none() {
        limits.policy = message(stored).limits.and_then(|stored| stored.policy);
    }
}

/// The message of a department, without its use.
pub fn message(department: &Department) -> api::Department {
    let (limits, policy) = (department.limits.clone(), department.policy().clone());
    let allowance = policy.allowance().clone();
    api::Department {
        name: department.name.clone(),
        prefix: department.prefix.clone(),
        trust_domain: department.trust_domain.clone(),
        limits: Some(api::Limits {
            dns_suffixes: limits.dns_suffixes,
            allowed_parents: limits.allowed_parents,
            federates_with: limits.federates_with,
            max_ttl: limits.max_ttl,
            max_entries: limits.max_entries,
            max_agents: limits.max_agents,
            max_signatures_per_second: limits.max_signatures_per_second,
            policy: Some(api::Policy {
                required_selectors: policy.required_selectors,
                agents: policy.agents,
                max_token_ttl: policy.max_token_ttl,
                max_changes_per_hour: policy.max_changes_per_hour,
                allows_downstream: policy.allows_downstream,
                any_process: policy.any_process,
                allowed_namespaces: policy.allowed_namespaces,
                allowed_claims: allowance.claims,
                allowed_subject_fields: allowance.subject_fields,
                allowed_ip_ranges: allowance.ip_ranges,
            }),
        }),
        suspended: department.suspended,
        revision: department.revision,
        created_at: department.created_at,
        usage: None,
    }
}

/// The record of the department that a parent sent to the cluster of `trust_domain`.
///
/// # Errors
/// It is invalid, or for another trust domain.
pub fn received(
    trust_domain: &TrustDomain,
    message: api::Department,
) -> Result<Department, String> {
    if !["", trust_domain.as_str()].contains(&&*message.trust_domain) {
        return Err(format!(
            "the parent expects the trust domain {:?}, but this cluster has {trust_domain}",
            message.trust_domain
        ));
    }
    let sent = message.limits.clone().unwrap_or_default();
    let has_policy = sent.policy.is_some();
    let mut limits = limits(trust_domain, sent)?;
    if has_policy {
        limits.policy.get_or_insert_default();
    }
    Ok(Department {
        suspended: message.suspended,
        revision: message.revision,
        created_at: message.created_at,
        limits,
        ..draft(trust_domain, "", message)?
    })
}

fn prefix(trust_domain: &TrustDomain, text: &str) -> Result<String, String> {
    let id = path(trust_domain, text).map_err(|why| format!("the prefix is invalid: {why}"))?;
    match ["/spire", "/chancery"]
        .iter()
        .find(|reserved| is_within(id.path(), reserved))
    {
        Some(reserved) => Err(format!(
            "the prefix must not be {reserved} or below it; choose another one"
        )),
        None => Ok(id.path().to_owned()),
    }
}

/// A path or a SPIFFE ID of this trust domain. A slash at the end is ignored.
fn path(trust_domain: &TrustDomain, text: &str) -> Result<SpiffeId, String> {
    if text.len() > PATH_CHARS_MAX {
        return Err(format!("it is longer than {PATH_CHARS_MAX} characters"));
    }
    let text = text.strip_suffix('/').unwrap_or(text);
    let id = match text.starts_with("spiffe://") {
        true => SpiffeId::parse(text),
        false => SpiffeId::new(trust_domain, text),
    };
    let id = id.and_then(|id| id.require_member(trust_domain).map(|()| id));
    match id.map_err(|error| error.to_string())? {
        id if id.path().is_empty() => Err("it must be a path like /team-a".to_owned()),
        id => Ok(id),
    }
}

fn domain(text: &str) -> Result<String, String> {
    let name = TrustDomain::parse_name_or_id(text);
    let name = name.map_err(|error| format!("{text:?} is not a trust domain: {error}"))?;
    Ok(name.as_str().to_owned())
}

fn dns_suffix(text: &str) -> Result<String, String> {
    let suffix = text
        .trim_start_matches("*.")
        .trim_matches('.')
        .to_ascii_lowercase();
    // Other clusters read the record again, and must not get a wider suffix from it.
    if suffix.contains('*') {
        return Err("a wildcard may only come first, as in *.example.org".to_owned());
    }
    dns::validate(&suffix).map_err(|error| error.to_string())?;
    Ok(suffix)
}

/// The parsed items, sorted and without duplicates.
fn list(
    what: &str,
    items: &[String],
    parse: impl Fn(&str) -> Result<String, String>,
) -> Result<Vec<String>, String> {
    if items.len() > ITEMS_MAX {
        return Err(format!(
            "a department has at most {ITEMS_MAX} items of the kind \"{what}\""
        ));
    }
    let parse =
        |item: &String| parse(item).map_err(|why| format!("the {what} {item:?} is invalid: {why}"));
    let mut parsed = items.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    parsed.sort_unstable();
    parsed.dedup();
    Ok(parsed)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(name: &str, prefix: &str, limits: api::Limits) -> Result<Department, String> {
        let message = api::Department {
            name: name.into(),
            prefix: prefix.into(),
            limits: Some(limits),
            ..Default::default()
        };
        draft(&TrustDomain::parse("example.org").unwrap(), "", message)
    }

    #[test]
    fn draft_other_spellings_give_the_same_record() {
        let limits = |suffix: &str, parent: &str| api::Limits {
            dns_suffixes: vec![suffix.into()],
            allowed_parents: vec![parent.into()],
            ..Default::default()
        };
        let plain = parse("a", "", limits("a.example.org", "/hosts")).unwrap();
        let other = parse(
            "a",
            "spiffe://example.org/a/",
            limits("*.A.Example.org.", "spiffe://example.org/hosts"),
        );
        assert_eq!(other.unwrap(), plain);
        assert_eq!((&*plain.prefix, plain.limits.max_ttl), ("/a", TTL_DEFAULT));
    }

    #[test]
    fn draft_reserved_or_foreign_prefix_is_refused() {
        for prefix in [
            "/",
            "a",
            "/spire",
            "/spire/agent/x",
            "/chancery/departments",
            "/a/../b",
            "spiffe://other.org/a",
        ] {
            assert!(
                parse("a", prefix, api::Limits::default()).is_err(),
                "{prefix}"
            );
        }
        assert!(parse("spire", "", api::Limits::default()).is_err());
    }

    #[test]
    fn draft_suffix_with_a_later_wildcard_is_refused() {
        let limits = api::Limits {
            dns_suffixes: vec![".*.a".into()],
            ..Default::default()
        };
        let error = parse("a", "", limits).unwrap_err();
        assert!(error.contains("may only come first"), "{error}");
    }

    proptest! {
        #[test]
        fn received_message_of_any_valid_record_is_the_record(name in "[a-z-]{0,4}", prefix in "[/a-c.]{0,6}", suffix in "[a-cA*.]{0,6}") {
            if let Ok(mut record) = parse(&name, &prefix, api::Limits { dns_suffixes: vec![suffix], ..Default::default() }) {
                let trust_domain = TrustDomain::parse("example.org").unwrap();
                record.limits.policy.get_or_insert_default();
                prop_assert_eq!(received(&trust_domain, message(&record)), Ok(record));
            }
        }
    }
}
