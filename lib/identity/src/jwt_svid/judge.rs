//! Checks a token before it is signed, and again before it is handed out.
//!
//! The check has its own parser, which is exact about every field. It shares only names and the
//! checked [`Header`] with the code that writes tokens. So it detects an additional claim, a wrong
//! type, or a header for another key.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Claims, Header, JwtAlgorithm, TOKEN_BYTES_MAX};

/// What a token must contain.
#[derive(Debug, Clone, Copy)]
pub struct Expected<'a> {
    /// The header for the signing key.
    pub header: &'a Header,
    /// The claims.
    pub claims: &'a Claims,
    /// Unix seconds at which the signing key expires; no token is valid longer.
    pub authority_not_after: i64,
    /// Unix seconds.
    pub now: i64,
}

/// Why a token must not be signed or handed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JwtViolation {
    /// The token is not the checked text and a signature, joined by a dot (RFC 7515 §7.1).
    #[error("token does not have the right number of parts")]
    Parts,
    /// Too large for verifiers.
    #[error("token is larger than {TOKEN_BYTES_MAX} bytes")]
    TooLarge,
    /// The header is not JSON with exactly `alg`, `kid` and `typ` (JWT-SVID §2), or is for another
    /// key.
    #[error("malformed token header")]
    Header,
    /// `alg` does not fit the key (JWT-SVID §2.1).
    #[error("alg is not that of the signing key")]
    Algorithm,
    /// `kid` is not the id of the key (JWT-SVID §2.2).
    #[error("kid is not that of the signing key")]
    KeyId,
    /// `typ` is not `JWT` (JWT-SVID §2.3).
    #[error("typ is not JWT")]
    Type,
    /// The claims are not JSON with exactly the expected fields.
    #[error("malformed token claims")]
    Claims,
    /// `sub` is not the expected ID (JWT-SVID §3.1).
    #[error("sub is not the expected SPIFFE ID")]
    Subject,
    /// The ID has no path, so it belongs to no workload.
    #[error("sub has no path")]
    SubjectPath,
    /// `aud` is not the expected list (JWT-SVID §3.2).
    #[error("aud is not the expected audience")]
    Audience,
    /// `exp` or `iat` is wrong (JWT-SVID §3.3).
    #[error("exp or iat is not the expected one")]
    Times,
    /// `iss` or `jti` is wrong.
    #[error("iss or jti is not the expected one")]
    Optional,
    /// The token has already expired.
    #[error("token has already expired")]
    Expired,
    /// The token outlives the key that signs it.
    #[error("token outlives its authority")]
    OutlivesAuthority,
    /// The signature is not base64url or not of the algorithm's length (RFC 7518 §3.4).
    #[error("malformed token signature")]
    Signature,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderForm<'a> {
    #[serde(borrow)]
    alg: Cow<'a, str>,
    #[serde(borrow)]
    kid: Cow<'a, str>,
    #[serde(borrow)]
    typ: Cow<'a, str>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body<'a> {
    #[serde(borrow)]
    aud: Vec<Text<'a>>,
    exp: i64,
    iat: i64,
    #[serde(borrow)]
    iss: Option<Text<'a>>,
    #[serde(borrow)]
    jti: Option<Text<'a>>,
    #[serde(borrow)]
    sub: Cow<'a, str>,
}

/// A string that is borrowed from the input unless it has escapes. Inside lists and options, serde
/// only borrows with this attribute.
#[derive(Deserialize)]
#[serde(transparent)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Checks the bytes to sign. Sign them only if this returns `Ok`.
///
/// # Errors
/// The first violation.
pub fn check_signing_input(
    signing_input: &str,
    expected: &Expected<'_>,
) -> Result<(), JwtViolation> {
    if signing_input.len() > TOKEN_BYTES_MAX {
        return Err(JwtViolation::TooLarge);
    }
    let body = signing_input
        .strip_prefix(expected.header.as_str())
        .and_then(|rest| rest.strip_prefix('.'))
        .ok_or(JwtViolation::Header)?;
    // base64url has no dots, so a token with another part is refused here.
    let body = decode(body, JwtViolation::Claims)?;
    let body = match expected.claims.fixed.is_empty() {
        true => serde_json::from_slice(&body).ok(),
        false => without_fixed(&body, &expected.claims.fixed),
    };
    check_body(&body.ok_or(JwtViolation::Claims)?, expected)
}

/// The other claims, if the body has each of the fixed ones.
fn without_fixed<'a>(body: &[u8], fixed: &Map<String, Value>) -> Option<Body<'a>> {
    let mut object: Map<String, Value> = serde_json::from_slice(body).ok()?;
    for (name, value) in fixed {
        object.remove(name).filter(|found| found == value)?;
    }
    Body::deserialize(Value::Object(object)).ok()
}

fn decode(part: &str, wrong: JwtViolation) -> Result<Vec<u8>, JwtViolation> {
    URL_SAFE_NO_PAD.decode(part).map_err(|_| wrong)
}

/// Checks a complete token: it must be the checked `signing_input` with a signature in the
/// algorithm's form. [`JwtAlgorithm::verify`] verifies the signature itself.
///
/// # Errors
/// The first violation.
pub fn judge(
    token: &str,
    signing_input: &str,
    algorithm: JwtAlgorithm,
) -> Result<(), JwtViolation> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(JwtViolation::TooLarge);
    }
    let signature = token
        .strip_prefix(signing_input)
        .and_then(|rest| rest.strip_prefix('.'))
        .ok_or(JwtViolation::Parts)?;
    let signature = URL_SAFE_NO_PAD
        .decode(signature)
        .map_err(|_| JwtViolation::Signature)?;
    match algorithm.signature_bytes() {
        Some(length) if signature.len() != length => Err(JwtViolation::Signature),
        None if signature.is_empty() => Err(JwtViolation::Signature),
        _ => Ok(()),
    }
}

/// Checks a header in base64url.
pub(super) fn judge_header(
    header: &str,
    algorithm: JwtAlgorithm,
    kid: &str,
) -> Result<(), JwtViolation> {
    let header = decode(header, JwtViolation::Header)?;
    let header: HeaderForm<'_> =
        serde_json::from_slice(&header).map_err(|_| JwtViolation::Header)?;
    if header.alg != algorithm.name() {
        return Err(JwtViolation::Algorithm);
    }
    if header.kid != kid || header.kid.is_empty() {
        return Err(JwtViolation::KeyId);
    }
    if header.typ != "JWT" {
        return Err(JwtViolation::Type);
    }
    Ok(())
}

fn check_body(body: &Body<'_>, expected: &Expected<'_>) -> Result<(), JwtViolation> {
    let claims = expected.claims;
    if body.sub != claims.subject().as_str() {
        return Err(JwtViolation::Subject);
    }
    if claims.subject().path().is_empty() {
        return Err(JwtViolation::SubjectPath);
    }
    if !body.aud.iter().map(|name| &*name.0).eq(claims.audience()) {
        return Err(JwtViolation::Audience);
    }
    if body.exp != claims.expires_at() || body.iat != claims.issued_at() {
        return Err(JwtViolation::Times);
    }
    let is_meant = |told: &Option<Text<'_>>, meant: &Option<String>| {
        told.as_ref().map(|text| &*text.0) == meant.as_deref()
    };
    if !is_meant(&body.iss, &claims.issuer) || !is_meant(&body.jti, &claims.jwt_id) {
        return Err(JwtViolation::Optional);
    }
    if body.exp <= expected.now {
        return Err(JwtViolation::Expired);
    }
    if body.exp > expected.authority_not_after {
        return Err(JwtViolation::OutlivesAuthority);
    }
    Ok(())
}
