//! The rules for the claims of a token whose signature is valid (OpenID Connect Core §3.1.3.7).
//!
//! Errors go to callers that are not authenticated. They name claims, but never the expected values.

use std::collections::{BTreeMap, BTreeSet};

use chancery_base::printable;
use chancery_identity::jwt_svid::LEEWAY_SECONDS;
use serde_json::{Map, Value};

use crate::outsiders::{self, EVENT_CLAIM, PROTECTED_CLAIM};
use crate::settings::{Kind, Provider};
use crate::userinfo::unverified_claims;

/// Most groups of a person.
pub const GROUPS_MAX: usize = 256;

/// Longest subject or group with its prefix, in bytes.
pub const SUBJECT_BYTES_MAX: usize = 256;

/// Longest `sub` claim. Those of CI platforms contain the names of repositories and branches.
const TOKEN_SUBJECT_BYTES_MAX: usize = 1_024;

/// `chancery login` sends an ID token as soon as it has it.
const PERSON_TOKEN_SECONDS_MAX: i64 = 600;

/// A job may receive its token long before it signs in.
const JOB_TOKEN_SECONDS_MAX: i64 = 24 * 3_600;

/// The payload of a token.
pub type Claims = Map<String, Value>;

/// Who a token is for; see [`crate::Verified`].
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) subject: String,
    pub(crate) groups: Vec<String>,
    pub(crate) token_subject: String,
    pub(crate) accepted_until: i64,
}

/// Why a sign-in has no groups, although the person may have some.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnknownGroups {
    /// The provider says that it has left them out.
    #[error(
        "your groups give you no roles, because the provider left them out: you have too many. Ask its administrator \
         to send only the groups that are assigned to this application"
    )]
    TooMany,
    /// The claim with this name is missing. Some providers omit it for a person without groups.
    #[error(
        "the provider sent no `{0}` claim, so groups give you no roles; see `chancery login -debug`"
    )]
    NoClaim(String),
}

/// Checks the claims, or says which one is wrong.
pub(crate) fn check(
    provider: &Provider,
    claims: &Claims,
    key_sha256: &[u8; 32],
    now: i64,
) -> Result<Accepted, String> {
    let accepted_until = check_use(provider, claims, key_sha256, now)?;
    let token_subject = name(claims, "sub", TOKEN_SUBJECT_BYTES_MAX)?;

    let (subject, groups) = match &provider.kind {
        Kind::People {
            username_claim,
            groups_claim,
            ..
        } => {
            let subject = person(&provider.name, claims, username_claim)?;
            check_required(claims, &provider.options.claims)?;
            (subject, groups(&provider.name, claims, groups_claim)?)
        }
        Kind::Jobs { claims: expected } => {
            check_required(claims, expected)?;
            (format!("job:{}", provider.name), Vec::new())
        }
    };
    Ok(Accepted {
        subject,
        groups,
        token_subject: token_subject.to_owned(),
        accepted_until,
    })
}

/// Checks that the token is for this client, this time and this key.
pub(crate) fn check_use(
    provider: &Provider,
    claims: &Claims,
    key_sha256: &[u8; 32],
    now: i64,
) -> Result<i64, String> {
    check_issuer(claims, &provider.issuer)?;
    check_audience(provider, claims)?;
    let accepted_until = check_times(provider, claims, now)?;
    if let Kind::People { require_nonce, .. } = provider.kind {
        check_nonce(claims, key_sha256, require_nonce)?;
    }
    Ok(accepted_until)
}

/// The error shows the token's issuer, because those of AWS and Azure are hard to guess.
pub fn check_issuer(claims: &Claims, issuer: &str) -> Result<(), String> {
    match text(claims, "iss")? {
        found if found == issuer => Ok(()),
        found => Err(format!(
            "the `iss` claim is \"{:.200}\", which is not the configured issuer",
            printable(found)
        )),
    }
}

/// Why a token could not be verified. Adds its issuer if that is another one, which is the usual cause.
pub fn with_issuer(why: &str, token: &str, issuer: &str) -> String {
    unverified_claims(token)
        .and_then(|claims| check_issuer(&claims, issuer).err())
        .map_or_else(|| why.to_owned(), |cause| format!("{why}; {cause}"))
}

fn check_audience(provider: &Provider, claims: &Claims) -> Result<(), String> {
    let audiences = texts(claims, "aud")?;
    if !audiences.contains(&provider.audience.as_str()) {
        return Err("the `aud` claim does not contain the provider's audience".into());
    }
    let needs_party = audiences.len() > 1 || claims.contains_key("azp");
    if !provider.is_for_jobs() && needs_party && text(claims, "azp")? != provider.audience {
        return Err("the token was issued to another client (`azp` claim)".into());
    }
    Ok(())
}

/// Returns the last second in which the token is accepted.
fn check_times(provider: &Provider, claims: &Claims, now: i64) -> Result<i64, String> {
    let issued_at = time(claims, "iat")?;
    let not_before = match claims.contains_key("nbf") {
        true => time(claims, "nbf")?.max(issued_at),
        false => issued_at,
    };
    if not_before > now.saturating_add(LEEWAY_SECONDS) {
        return Err(
            "the token is not valid yet; check the clocks of the server and the provider".into(),
        );
    }
    let expires_at = time(claims, "exp")?.saturating_add(LEEWAY_SECONDS);
    if now > expires_at {
        return Err("the token has expired".into());
    }
    let age_max = match provider.is_for_jobs() {
        true => JOB_TOKEN_SECONDS_MAX,
        false => PERSON_TOKEN_SECONDS_MAX,
    };
    let fresh_until = issued_at.saturating_add(age_max);
    if now > fresh_until {
        return Err(format!(
            "the token was issued more than {} minutes ago; get a new one",
            age_max / 60
        ));
    }
    Ok(expires_at.min(fresh_until))
}

fn check_nonce(claims: &Claims, key_sha256: &[u8; 32], is_required: bool) -> Result<(), String> {
    match claims.get("nonce") {
        Some(nonce) if *nonce == hex::encode(key_sha256) => Ok(()),
        Some(_) => Err("the token was issued for another key (`nonce` claim)".into()),
        None if is_required => Err(
            "the token has no `nonce` claim; sign in with the browser, or set `require_nonce = false` \
             on the server if the provider's device flow drops the nonce"
                .into(),
        ),
        None => Ok(()),
    }
}

fn person(provider: &str, claims: &Claims, username_claim: &str) -> Result<String, String> {
    let prefix = format!("user:{provider}:");
    let username = name(claims, username_claim, SUBJECT_BYTES_MAX - prefix.len())?;
    if is_spiffe_id(username) || is_spiffe_id(text(claims, "sub")?) {
        return Err("the token belongs to a workload: its subject is a SPIFFE ID".into());
    }
    let verified = is_email_verified(claims);
    if username_claim == "email" && verified != Some(true) {
        let advice = verified.map_or("; if the provider has no such claim, set another `username_claim`, such as `oid` at Entra ID", |_| "");
        return Err(format!(
            "the email address is not verified (`email_verified` claim){advice}"
        ));
    }
    if username_claim == "email" {
        outsiders::check_google_address(claims)?;
    }
    Ok(prefix + username)
}

/// `None` if the token does not say.
pub(crate) fn is_email_verified(claims: &Claims) -> Option<bool> {
    // Entra ID has only the second claim. Some providers send a string.
    let value = claims.get("email_verified").or(claims.get("xms_edov"))?;
    Some(*value == true || *value == "true")
}

/// Leaves out groups that no role binding can name. Groups only ever add rights.
fn groups(provider: &str, claims: &Claims, groups_claim: &str) -> Result<Vec<String>, String> {
    let prefix = format!("group:{provider}:");
    let groups: BTreeSet<&str> = texts(claims, groups_claim)?
        .into_iter()
        .filter(|group| is_name(group, SUBJECT_BYTES_MAX - prefix.len()))
        .collect();
    if groups.len() > GROUPS_MAX {
        return Err(format!(
            "the `{groups_claim}` claim has more than {GROUPS_MAX} groups; \
             configure the provider to send only those that have roles"
        ));
    }
    Ok(groups
        .into_iter()
        .map(|group| format!("{prefix}{group}"))
        .collect())
}

/// Why a person's groups are unknown, if they are.
pub(crate) fn unknown_groups(provider: &Provider, claims: &Claims) -> Option<UnknownGroups> {
    let Kind::People { groups_claim, .. } = &provider.kind else {
        return None;
    };
    // OpenID Connect Core §5.6.2.
    let is_elsewhere = claims
        .get("_claim_names")
        .is_some_and(|names| names.get(groups_claim).is_some());
    match find(claims, groups_claim) {
        Some(_) => None,
        None if is_elsewhere || claims.contains_key("hasgroups") => Some(UnknownGroups::TooMany),
        None => Some(UnknownGroups::NoClaim(groups_claim.clone())),
    }
}

/// The claim with this name, or else the nested one that its dots name.
pub(crate) fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| {
        let (outer, inner) = name.split_once('.')?;
        find(claims.get(outer)?.as_object()?, inner)
    })
}

/// Checks the `claims` of a provider's configuration.
fn check_required(claims: &Claims, expected: &BTreeMap<String, String>) -> Result<(), String> {
    for (claim, expected) in expected {
        if !values(claims.get(claim)).any(|found| found == *expected) {
            return Err(format!(
                "the `{claim}` claim does not have the value in the server's configuration"
            ));
        }
    }
    if expected.contains_key("email") && !expected.contains_key("sub") {
        outsiders::check_google_address(claims)?;
    }
    if outsiders::may_have_forks_ref(claims)
        && outsiders::relies_on_ref(expected.keys().map(String::as_str))
    {
        return Err(format!(
            "its ref is not protected and may be a fork's, so it signs in only if the provider's \
             `claims` have {PROTECTED_CLAIM} = \"false\""
        ));
    }
    match outsiders::event(claims) {
        Some(event) if !expected.contains_key(EVENT_CLAIM) => Err(format!(
            "people outside the repository can cause the event {event}, so it signs in only if the \
             provider's `claims` have {EVENT_CLAIM} = \"{event}\""
        )),
        _ => Ok(()),
    }
}

/// The text of a string, a number or a boolean, or of each one in a list.
pub fn values(claim: Option<&Value>) -> impl Iterator<Item = String> {
    let items: &[Value] = match claim {
        Some(Value::Array(items)) => items,
        Some(one) => std::slice::from_ref(one),
        None => &[],
    };
    items.iter().filter_map(|item| match item {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(item.to_string()),
        _ => None,
    })
}

/// Whether a text begins like a SPIFFE ID.
pub fn is_spiffe_id(text: &str) -> bool {
    let scheme = text.get(.."spiffe://".len());
    scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("spiffe://"))
}

fn is_name(text: &str, bytes_max: usize) -> bool {
    (1..=bytes_max).contains(&text.len()) && printable(text) == text
}

/// A string that is not empty, not too long and printable.
pub fn name<'a>(claims: &'a Claims, claim: &str, bytes_max: usize) -> Result<&'a str, String> {
    Some(text(claims, claim)?)
        .filter(|name| is_name(name, bytes_max))
        .ok_or_else(|| {
            format!(
                "the `{claim}` claim must have 1 to {bytes_max} bytes and no control characters"
            )
        })
}

/// A claim that must be a string.
pub fn text<'a>(claims: &'a Claims, claim: &str) -> Result<&'a str, String> {
    let text = claims.get(claim).and_then(Value::as_str);
    text.ok_or_else(|| format!("the `{claim}` claim is missing or not a string"))
}

/// A string or a list of strings; empty if the claim is missing.
pub fn texts<'a>(claims: &'a Claims, claim: &str) -> Result<Vec<&'a str>, String> {
    let texts = match find(claims, claim) {
        None | Some(Value::Null) => Some(Vec::new()),
        Some(Value::Array(items)) => items.iter().map(Value::as_str).collect(),
        Some(value) => value.as_str().map(|text| vec![text]),
    };
    texts.ok_or_else(|| format!("the `{claim}` claim is not a string or a list of strings"))
}

/// RFC 7519 §2 allows fractions of a second.
pub fn time(claims: &Claims, claim: &str) -> Result<i64, String> {
    let seconds = claims.get(claim).and_then(Value::as_f64);
    let seconds = seconds.map(|seconds| seconds as i64);
    seconds.ok_or_else(|| format!("the `{claim}` claim is missing or not a number"))
}
