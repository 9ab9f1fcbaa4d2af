//! The rules for the claims of a token whose signature is valid, and the selectors that they become.
//!
//! Anybody can get such a token from a shared issuer. So errors name claims, but never the expected values.

use std::collections::BTreeMap;

use chancery_base::printable;
use chancery_identity::jwt_svid::LEEWAY_SECONDS;
use chancery_issuance::signing::Job;
use chancery_sign_in::claims::{Claims, is_spiffe_id, name, text, texts, time};
use serde_json::Value;

use crate::Platform;

/// Longest claim that becomes a selector or is recorded.
const VALUE_BYTES_MAX: usize = 1_024;
/// An SVID outlives its token by at most this many seconds.
const SVID_AFTER_TOKEN: i64 = 3_600;

/// Checks the claims at the Unix second `now`, or says which one is wrong.
pub(crate) fn check(platform: &Platform, claims: &Claims, now: i64) -> Result<Job, String> {
    if text(claims, "iss")? != platform.issuer {
        return Err("the `iss` claim is not the platform's issuer".into());
    }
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
        if !value(claims, claim).is_some_and(|found| allowed.contains(&found)) {
            return Err(format!(
                "the `{claim}` claim does not have a value that the platform's configuration allows"
            ));
        }
    }
    let values = |named: &BTreeMap<String, String>| -> BTreeMap<String, String> {
        let found = named
            .iter()
            .map(|(name, claim)| (name, value(claims, claim)));
        found
            .filter_map(|(name, value)| Some((name.clone(), value?)))
            .collect()
    };
    let selectors = values(&platform.selectors);
    let identifying = &platform.identifying;
    if !identifying.iter().any(|name| selectors.contains_key(name)) {
        let missing = identifying.first().and_then(|n| platform.selectors.get(n));
        let missing = missing.map_or("", String::as_str);
        return Err(format!("the `{missing}` claim is missing or malformed"));
    }
    Ok(Job {
        platform_path: platform.path(),
        subject: subject.to_owned(),
        token_id: value(claims, "jti"),
        selectors,
        claims: values(&platform.recorded),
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

/// The text of the claim with this name or JSON Pointer, unless it is a list or an object.
fn value(claims: &Claims, claim: &str) -> Option<String> {
    let found = match claim.strip_prefix('/') {
        Some(pointer) => {
            let (first, rest) = pointer.split_at(pointer.find('/').unwrap_or(pointer.len()));
            let first = first.replace("~1", "/").replace("~0", "~");
            claims.get(&first)?.pointer(rest)?
        }
        None => claims.get(claim)?,
    };
    let text = match found {
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => found.to_string(),
        _ => return None,
    };
    ((1..=VALUE_BYTES_MAX).contains(&text.len()) && printable(&text) == text).then_some(text)
}
