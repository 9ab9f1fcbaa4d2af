//! Validates templates, fills in their defaults, and converts them between messages and records.

use chancery_api::chancery::swarm::v1 as api;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_raft_store::model::{AuthorityKind, Swarm, SwarmUsers};
use chancery_sign_in::discovery::parse_issuer;
use tonic::Status;

const NAME_CHARS_MAX: usize = 63;
const PREFIX_CHARS_MAX: usize = 256;

/// Longest issuer or audience of users.
const USERS_TEXT_BYTES_MAX: usize = 512;

/// Digits of the cluster's ID in the default prefix of a downstream cluster.
const CLUSTER_DIGITS: usize = 12;

/// Most items of each list.
const ITEMS_MAX: usize = 64;

/// Most bytes of all audiences, resources and scopes: they travel in the header of HTTP requests.
const RIGHTS_BYTES_MAX: usize = 4_096;

const TTL_DEFAULT: u32 = 300;
const LIFETIME_MAX: u32 = Swarm::LIFETIME_MAX;
const LIVE_DEFAULT: u32 = 10_000;
const LIVE_MAX: u32 = 100_000_000;
const RATE_DEFAULT: u32 = 1_000;
const RATE_MAX: u32 = 10_000_000;
const DEPTH_MAX: u32 = 16;

/// Checks the name of a swarm, which is a segment of URLs and of SPIFFE IDs.
pub(super) fn check_name(name: &str) -> Result<(), Status> {
    let is_allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    let is_valid = (1..=NAME_CHARS_MAX).contains(&name.len())
        // A department's name and a dot may come first.
        && name.splitn(2, '.').all(|part| !part.is_empty() && part.bytes().all(is_allowed))
        && !name.starts_with('-');
    is_valid.then_some(()).ok_or_else(|| {
        Status::invalid_argument(format!(
            "the name of a swarm must have 1 to {NAME_CHARS_MAX} lower-case letters, digits and dashes, \
             and must not begin with a dash; in a department it begins with the department's name and a dot"
        ))
    })
}

/// The default prefix in a downstream cluster. The clusters of a trust domain trust each other's keys
/// but do not share revocations, so their swarms must not share IDs.
pub(super) fn downstream_prefix(cluster_id: &str, name: &str) -> String {
    let digits = cluster_id.chars().filter(char::is_ascii_alphanumeric);
    let digits: String = digits.take(CLUSTER_DIGITS).collect();
    format!("/cluster/{digits}/swarm/{name}")
}

/// The record of a template, without instance and revision. `issued` are the kinds of credentials
/// that this server issues.
pub(crate) fn record(
    trust_domain: &TrustDomain,
    issued: &[AuthorityKind],
    template: api::Template,
) -> Result<Swarm, Status> {
    check_name(&template.name)?;
    let ttl_default = match template.lifetime {
        0 => TTL_DEFAULT,
        lifetime => lifetime.min(TTL_DEFAULT),
    };
    let ttl = number("ttl", template.ttl, ttl_default, LIFETIME_MAX)?;
    let lifetime = number("lifetime", template.lifetime, ttl, LIFETIME_MAX)?;
    if ttl > lifetime {
        return Err(Status::invalid_argument(format!(
            "ttl ({ttl} s) is longer than lifetime ({lifetime} s), but a credential must expire when its identity ends; \
             raise lifetime or lower ttl"
        )));
    }
    let kinds = match template.kinds.as_slice() {
        [] => issued.to_vec(),
        kinds => self::kinds(kinds)?,
    };
    let mut swarm = Swarm {
        prefix: prefix(trust_domain, &template)?,
        minters: minters(trust_domain, template.minters)?,
        ttl,
        lifetime,
        max_live: number("max_live", template.max_live, LIVE_DEFAULT, LIVE_MAX)?,
        rate: number("rate", template.rate, RATE_DEFAULT, RATE_MAX)?,
        depth: number("depth", template.depth, 1, DEPTH_MAX)?,
        audiences: names("audiences", template.audiences)?,
        resources: names("resources", template.resources)?,
        scopes: names("scopes", template.scopes)?,
        kinds: kinds.iter().copied().map(i32::from).collect(),
        require_bound_proofs: template.require_bound_proofs.unwrap_or(true),
        users: users(template.users.unwrap_or_default())?,
        name: template.name,
        ..Swarm::default()
    };
    // Otherwise every agent would get a reserved scope once the provider is removed.
    if let Some(users) = &swarm.users {
        swarm.scopes.retain(|scope| !users.scopes.contains(scope));
    }
    let rights = [&swarm.audiences, &swarm.resources, &swarm.scopes];
    let reserved = swarm.users.iter().map(|users| &users.scopes);
    if rights
        .into_iter()
        .chain(reserved)
        .flatten()
        .map(String::len)
        .sum::<usize>()
        > RIGHTS_BYTES_MAX
    {
        return Err(Status::invalid_argument(format!(
            "audiences, resources and scopes have more than {RIGHTS_BYTES_MAX} bytes together; split the swarm"
        )));
    }
    if (swarm.depth > 1 || lifetime > ttl) && !kinds.contains(&AuthorityKind::Wit) {
        let settings = check_issued(
            &swarm,
            &[&kinds[..], &[AuthorityKind::Wit]].concat(),
            issued,
        )
        .map_or_else(|e| format!(". But {}", e.message()), |()| String::new());
        return Err(Status::invalid_argument(format!(
            "agents need a WIT-SVID to mint children (depth above 1) or to renew (lifetime above ttl); \
             add the kind wit{settings}"
        )));
    }
    check_issued(&swarm, &kinds, issued)?;
    Ok(swarm)
}

/// The message of a template.
pub fn message(swarm: &Swarm) -> api::Template {
    api::Template {
        name: swarm.name.clone(),
        prefix: swarm.prefix.clone(),
        minters: swarm.minters.clone(),
        kinds: swarm
            .kinds()
            .map(|kind| kind_message(kind).into())
            .collect(),
        ttl: swarm.ttl,
        lifetime: swarm.lifetime,
        max_live: swarm.max_live,
        rate: swarm.rate,
        depth: swarm.depth,
        audiences: swarm.audiences.clone(),
        resources: swarm.resources.clone(),
        scopes: swarm.scopes.clone(),
        require_bound_proofs: Some(swarm.require_bound_proofs),
        users: swarm.users.clone().map(|users| api::Users {
            issuer: users.issuer,
            audience: users.audience,
            scopes: users.scopes,
            claim: Some(users.claim),
        }),
    }
}

/// Parses kinds of credentials, and returns each once.
pub(super) fn kinds(numbers: &[i32]) -> Result<Vec<AuthorityKind>, Status> {
    let number = |kind: AuthorityKind| i32::from(kind_message(kind));
    let known = AuthorityKind::ALL.map(number);
    if let Some(unknown) = numbers.iter().find(|number| !known.contains(number)) {
        return Err(Status::invalid_argument(format!(
            "kinds: {unknown} is not a kind of credential"
        )));
    }
    let kinds = AuthorityKind::ALL.into_iter();
    Ok(kinds.filter(|k| numbers.contains(&number(*k))).collect())
}

/// Checks that this server issues `kinds`. Each change of a setting costs a restart of all nodes, so
/// the error names all settings that the swarm is likely to need.
pub(super) fn check_issued(
    swarm: &Swarm,
    kinds: &[AuthorityKind],
    issued: &[AuthorityKind],
) -> Result<(), Status> {
    if kinds.iter().all(|kind| issued.contains(kind)) {
        return Ok(());
    }
    let for_resources = (!swarm.resources.is_empty()).then_some(AuthorityKind::Access);
    let remedies = AuthorityKind::ALL
        .into_iter()
        .filter(|kind| kinds.contains(kind) || for_resources == Some(*kind))
        .filter(|kind| !issued.contains(kind))
        .map(|kind| match kind {
            AuthorityKind::Wit => "for wit, set issuance.enable_wit_svids",
            AuthorityKind::Wag => "for wag, set issuance.enable_wags and issuance.jwt_issuer",
            AuthorityKind::Access => "for access, set issuance.enable_access_tokens, issuance.jwt_issuer and a listener in [oidc]",
            _ => "for jwt, remove issuance.disable_jwt_svids",
        });
    Err(Status::failed_precondition(format!(
        "this server does not issue all kinds of credentials. Change every node and restart it: {}",
        Vec::from_iter(remedies).join("; ")
    )))
}

fn kind_message(kind: AuthorityKind) -> api::Kind {
    match kind {
        AuthorityKind::Unspecified => api::Kind::Unspecified,
        AuthorityKind::X509 => api::Kind::X509,
        AuthorityKind::Jwt => api::Kind::Jwt,
        AuthorityKind::Wit => api::Kind::Wit,
        AuthorityKind::Wag => api::Kind::Wag,
        AuthorityKind::Access => api::Kind::Access,
    }
}

fn number(field: &str, value: u32, default: u32, max: u32) -> Result<u32, Status> {
    match value {
        0 => Ok(default),
        value if value <= max => Ok(value),
        value => Err(Status::invalid_argument(format!(
            "{field} is {value}, but must be at most {max}"
        ))),
    }
}

fn prefix(trust_domain: &TrustDomain, template: &api::Template) -> Result<String, Status> {
    let prefix = match template.prefix.as_str() {
        "" => format!("/swarm/{}", template.name),
        prefix if prefix.len() <= PREFIX_CHARS_MAX => prefix.to_owned(),
        _ => {
            let text = format!("prefix is longer than {PREFIX_CHARS_MAX} characters");
            return Err(Status::invalid_argument(text));
        }
    };
    SpiffeId::new(trust_domain, &prefix)
        .and_then(|id| id.require_workload(trust_domain))
        .map_err(|e| {
            Status::invalid_argument(format!("prefix must be a path like /swarm/name: {e}"))
        })?;
    Ok(prefix)
}

fn minters(trust_domain: &TrustDomain, minters: Vec<String>) -> Result<Vec<String>, Status> {
    let minters = distinct("minters", minters)?;
    for minter in &minters {
        SpiffeId::parse(minter)
            .and_then(|id| id.require_workload(trust_domain))
            .map_err(|e| Status::invalid_argument(format!("invalid SPIFFE ID of a minter: {e}")))?;
    }
    Ok(minters)
}

fn users(mut users: api::Users) -> Result<Option<SwarmUsers>, Status> {
    let claim = users
        .claim
        .take()
        .filter(|claim| claim != "sub")
        .unwrap_or_default();
    if claim.len() > USERS_TEXT_BYTES_MAX || !claim.bytes().all(|c| c.is_ascii_graphic()) {
        return Err(Status::invalid_argument(
            "users: the name of the claim is invalid",
        ));
    }
    if users == api::Users::default() {
        return Ok(None);
    }
    let api::Users {
        issuer,
        audience,
        scopes,
        ..
    } = users;
    for (what, text) in [("issuer", &issuer), ("audience", &audience)] {
        if !(1..=USERS_TEXT_BYTES_MAX).contains(&text.len())
            || !text.bytes().all(|c| c.is_ascii_graphic())
        {
            return Err(Status::invalid_argument(format!(
                "a swarm with users needs the {what} of their tokens: 1 to {USERS_TEXT_BYTES_MAX} printable ASCII \
                 characters without spaces"
            )));
        }
    }
    parse_issuer(&issuer).map_err(|why| Status::invalid_argument(format!("users: {why}")))?;
    let scopes = names("scopes of users", scopes)?;
    Ok(Some(SwarmUsers {
        issuer,
        audience,
        scopes,
        claim,
    }))
}

/// Fills in what an update leaves as it is if it is missing: the rule for proof tokens, the users and their claim.
pub fn keep_missing(template: &mut api::Template, stored: &Swarm) {
    template
        .require_bound_proofs
        .get_or_insert(stored.require_bound_proofs);
    match (&mut template.users, message(stored).users) {
        (Some(users), Some(stored)) if users.claim.is_none() => users.claim = stored.claim,
        (users @ None, stored) => *users = stored,
        _ => {}
    }
}

/// All have the characters of a scope (RFC 6749 §3.3), which are enough for URIs.
fn names(field: &str, names: Vec<String>) -> Result<Vec<String>, Status> {
    let is_allowed = |c: u8| c.is_ascii_graphic() && !b"\"\\".contains(&c);
    let names = distinct(field, names)?;
    match names
        .iter()
        .all(|n| !n.is_empty() && n.bytes().all(is_allowed))
    {
        true => Ok(names),
        false => Err(Status::invalid_argument(format!(
            "{field}: each must be printable ASCII without spaces, quotes and backslashes"
        ))),
    }
}

/// Removes duplicates and keeps the order.
fn distinct(field: &str, items: Vec<String>) -> Result<Vec<String>, Status> {
    if items.len() > ITEMS_MAX {
        return Err(Status::invalid_argument(format!(
            "{field}: there are more than {ITEMS_MAX}"
        )));
    }
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    Ok(kept)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ISSUED: [AuthorityKind; 2] = [AuthorityKind::X509, AuthorityKind::Jwt];

    fn read(change: impl FnOnce(&mut api::Template)) -> Result<Swarm, Status> {
        let mut template = api::Template {
            name: "research".into(),
            ..api::Template::default()
        };
        change(&mut template);
        let trust_domain = TrustDomain::parse("example.org").unwrap();
        record(&trust_domain, &ISSUED, template)
    }

    fn users(issuer: &str, audience: &str) -> Option<api::Users> {
        Some(api::Users {
            claim: Default::default(),
            issuer: issuer.into(),
            audience: audience.into(),
            scopes: Vec::new(),
        })
    }

    #[test]
    fn record_only_name_fills_in_defaults() {
        let swarm = read(|_| {}).unwrap();
        assert_eq!(swarm.prefix, "/swarm/research");
        assert_eq!(swarm.kinds().collect::<Vec<_>>(), ISSUED);
        let numbers = [
            swarm.ttl,
            swarm.lifetime,
            swarm.max_live,
            swarm.rate,
            swarm.depth,
        ];
        assert_eq!(numbers, [300, 300, 10_000, 1_000, 1]);
        assert_eq!(read(|t| *t = message(&swarm)).unwrap(), swarm);
        assert_eq!(read(|t| t.lifetime = 20).unwrap().ttl, 20);
    }

    #[test]
    fn record_requires_bound_proofs_unless_the_stored_swarm_does_not() {
        assert!(read(|_| {}).unwrap().require_bound_proofs);
        let stored = read(|t| t.require_bound_proofs = Some(false)).unwrap();
        assert!(
            !read(|t| keep_missing(t, &stored))
                .unwrap()
                .require_bound_proofs
        );
    }

    #[test]
    fn record_reserved_scope_is_removed_with_the_provider() {
        let swarm = read(|t| {
            t.scopes = vec!["read".into(), "publish".into()];
            t.users = users("https://id.example.org", "agents");
            t.users.as_mut().unwrap().scopes = vec!["publish".into()];
        });
        let without_users = api::Template {
            users: None,
            ..message(&swarm.unwrap())
        };
        assert_eq!(read(|t| *t = without_users).unwrap().scopes, ["read"]);
    }

    #[test]
    fn record_invalid_field_is_named() {
        type Change = fn(&mut api::Template);
        let cases: [(Change, &str); 17] = [
            (|t| t.name = "a/b".into(), "name of a swarm"),
            (|t| t.prefix = "swarm".into(), "leading slash"),
            (|t| t.prefix = "/spire/agent".into(), "reserved"),
            (
                |t| t.minters = vec!["spiffe://other.org/a".into()],
                "not a member",
            ),
            (|t| t.minters = vec!["local".into()], "scheme"),
            (|t| t.kinds = vec![9], "9 is not a kind"),
            (|t| t.kinds = vec![api::Kind::Wag.into()], "enable_wags"),
            (|t| (t.ttl, t.lifetime) = (61, 60), "longer than lifetime"),
            (
                |t| t.kinds = vec![api::Kind::Access.into()],
                "enable_access_tokens",
            ),
            (|t| t.users = users("", "a"), "needs the issuer"),
            (
                |t| t.users = users("https://id.example.org", ""),
                "needs the audience",
            ),
            (
                |t| t.users = users("http://id.example.org", "a"),
                "https://",
            ),
            (|t| t.depth = 17, "at most 16"),
            (|t| t.depth = 2, "need a WIT-SVID"),
            (|t| t.scopes = vec!["read write".into()], "scopes: each"),
            (|t| t.scopes = vec!["a".into(); 65], "more than 64"),
            (|t| t.resources = vec!["a".repeat(4_097)], "4096 bytes"),
        ];
        for (change, expected) in cases {
            let error = read(change).unwrap_err();
            assert!(error.message().contains(expected), "{error}");
        }
    }
}
