//! The rules for the claims of a token whose signature is valid, and the selectors that they become.
//!
//! Anybody can get such a token from a shared issuer. So errors name claims, but never the expected values.

use std::collections::{BTreeMap, BTreeSet};

use chancery_base::printable;
use chancery_identity::jwt_svid::LEEWAY_SECONDS;
use chancery_issuance::signing::Job;
use chancery_sign_in::claims::{self, Claims, check_issuer, is_spiffe_id, name, text, texts, time};
use chancery_sign_in::outsiders::{self, EVENT_CLAIM};
use serde_json::Value;

use crate::Platform;

/// Longest claim that becomes a selector or is recorded.
const VALUE_BYTES_MAX: usize = 1_024;
/// Most selectors of a token. Each audit event lists them.
const SELECTORS_MAX: usize = 256;
/// Most bytes of their names and values.
const SELECTORS_BYTES_MAX: usize = 16 << 10;
/// An SVID outlives its token by at most this many seconds.
const SVID_AFTER_TOKEN: i64 = 3_600;

/// Checks the claims at the Unix second `now`, or says which one is wrong.
pub(crate) fn check(platform: &Platform, claims: &Claims, now: i64) -> Result<Job, String> {
    check_issuer(claims, &platform.issuer)?;
    if !texts(claims, "aud")?.contains(&platform.audience.as_str()) {
        return Err("the `aud` claim does not contain the platform's audience".into());
    }
    let (issued_at, ends_at) = check_times(platform, claims, now)?;
    let subject = name(claims, "sub", VALUE_BYTES_MAX)?;
    // Also those of a nested cluster, whose issuer this one does not know.
    if is_spiffe_id(subject) || text(claims, "client_id").is_ok_and(is_spiffe_id) {
        return Err(
            "the `sub` or `client_id` claim is a SPIFFE ID, but an SVID must not renew itself"
                .into(),
        );
    }
    for (claim, allowed) in &platform.claims {
        if !values(claims, claim).any(|found| allowed.contains(&found)) {
            return Err(format!(
                "the `{claim}` claim does not have a value that the platform's configuration allows"
            ));
        }
    }
    let selectors = selectors(platform, claims)?;
    let identifying = &platform.identifying;
    if !identifying.iter().any(|name| selectors.contains_key(name)) {
        let missing = identifying.first().and_then(|n| platform.selectors.get(n));
        let missing = missing.map_or("", String::as_str);
        return Err(format!("the `{missing}` claim is missing or malformed"));
    }
    Ok(Job {
        platform_path: platform.path(),
        subject: subject.to_owned(),
        token_id: values(claims, "jti").next(),
        selectors,
        outsider_event: outsiders::event(claims).map(str::to_owned),
        may_have_forks_ref: outsiders::may_have_forks_ref(claims),
        claims: platform
            .recorded
            .iter()
            .filter_map(|(name, claim)| Some((name.clone(), values(claims, claim).next()?)))
            .collect(),
        token_issued_at: issued_at,
        ends_at: ends_at.saturating_add(SVID_AFTER_TOKEN),
    })
}

/// Returns when the token was issued, and when it stops being valid.
fn check_times(platform: &Platform, claims: &Claims, now: i64) -> Result<(i64, i64), String> {
    let (issued_at, expires_at) = (time(claims, "iat")?, time(claims, "exp")?);
    for claim in ["iat", "nbf"] {
        if claims.contains_key(claim) && time(claims, claim)? > now.saturating_add(LEEWAY_SECONDS) {
            return Err(format!(
                "the `{claim}` claim is in the future; check the clocks of the server and the platform"
            ));
        }
    }
    if now >= expires_at {
        return Err("the token has expired (`exp` claim); get a new one".into());
    }
    let fresh_until = issued_at.saturating_add_unsigned(platform.max_token_age.as_secs());
    if now > fresh_until {
        return Err("the `iat` claim is older than `max_token_age`; get a new token".into());
    }
    Ok((issued_at, expires_at.min(fresh_until)))
}

fn selectors(
    platform: &Platform,
    claims: &Claims,
) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
    let mut selectors = BTreeMap::<String, BTreeSet<String>>::new();
    let mut count = 0;
    let mut bytes = 0;
    for (name, claim) in &platform.selectors {
        for value in values(claims, claim) {
            count += 1;
            bytes += name.len() + value.len();
            if count > SELECTORS_MAX || bytes > SELECTORS_BYTES_MAX {
                return Err(format!(
                    "its claims give more than {SELECTORS_MAX} selectors or {SELECTORS_BYTES_MAX} bytes; \
                     remove long lists from the platform's `selectors`"
                ));
            }
            selectors.entry(name.clone()).or_default().insert(value);
        }
    }
    // An entry must name such an event, also on a platform that has no selector for events.
    if let Some(event) = outsiders::event(claims) {
        selectors.insert(EVENT_CLAIM.into(), [event.to_owned()].into());
    }
    Ok(selectors)
}

/// The values of a claim, without those that are empty, too long or not printable.
fn values(claims: &Claims, claim: &str) -> impl Iterator<Item = String> {
    claims::values(find(claims, claim)).filter(|text| {
        (1..=VALUE_BYTES_MAX).contains(&text.len()) && printable(text) == text.as_str()
    })
}

/// The claim with this name or JSON Pointer.
fn find<'a>(claims: &'a Claims, claim: &str) -> Option<&'a Value> {
    let Some(pointer) = claim.strip_prefix('/') else {
        return claims.get(claim);
    };
    let (first, rest) = pointer.split_at(pointer.find('/').unwrap_or(pointer.len()));
    claims
        .get(&first.replace("~1", "/").replace("~0", "~"))?
        .pointer(rest)
}
