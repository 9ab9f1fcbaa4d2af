//! Validates tokens from others (JWT-SVID §5, RFC 7515 §5.2, RFC 7519 §7.2).
//!
//! The caller provides the keys of one trust domain, and the token must belong to it. The token's
//! `alg` must be one that a key of this kind signs with. Other issuers may write tokens that
//! Chancery does not write: with another algorithm, an `aud` with a single string, a fractional
//! `exp`, or additional claims. So this parser accepts more than the one for issued tokens, but is
//! equally strict about the claims that it needs.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::id::{IdError, SpiffeId, TrustDomain};
use crate::jws::{TokenError, Unverified};
use crate::key::{KeyError, PublicKey};

/// Size of a token at most, in bytes.
pub const TOKEN_BYTES_MAX: usize = 64 * 1024;
/// Clock skew that is tolerated for all times in a token, as in go-spiffe (RFC 7519 §4.1.4 allows
/// "a few minutes").
pub const LEEWAY_SECONDS: i64 = 60;

/// Why a token is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ValidateError {
    /// Larger than [`TOKEN_BYTES_MAX`].
    #[error("token is larger than {TOKEN_BYTES_MAX} bytes")]
    TooLarge,
    /// Not a compact JWS of three parts (RFC 7515 §7.1).
    #[error("token is malformed")]
    Malformed,
    /// The algorithm is not supported (JWT-SVID §2.1).
    #[error("token algorithm is not supported")]
    Algorithm,
    /// The header has no `kid`. Keys are not tried one by one.
    #[error("token header missing key id")]
    NoKeyId,
    /// `typ` is neither `JWT` nor `JOSE` (JWT-SVID §2.3).
    #[error("token header type is not JWT")]
    Type,
    /// The header requires an unknown extension (RFC 7515 §4.1.11).
    #[error("token header has critical extensions")]
    Critical,
    /// There is no `sub`.
    #[error("token missing subject claim")]
    NoSubject,
    /// `sub` is not a SPIFFE ID with a path.
    #[error("token has an invalid subject claim: {0}")]
    Subject(IdError),
    /// `exp` is missing or not a time (JWT-SVID §3.3).
    #[error("token missing exp claim")]
    NoExpiry,
    /// `sub` is in another trust domain than the keys.
    #[error("token subject is not of trust domain \"{0}\"")]
    ForeignTrustDomain(TrustDomain),
    /// The trust domain has no key with this id.
    #[error("public key not found in trust domain \"{0}\"")]
    UnknownKey(TrustDomain),
    /// The signature does not verify with that key.
    #[error(transparent)]
    Signature(KeyError),
    /// The token has expired.
    #[error("token has expired")]
    Expired,
    /// `iat` or `nbf` is in the future.
    #[error("token is not valid yet")]
    NotYetValid,
    /// The expected audience is not in `aud` (JWT-SVID §3.2).
    #[error("expected audience is not among the token's")]
    Audience,
}

/// A valid token.
#[derive(Debug, Clone, PartialEq)]
pub struct Validated {
    /// The `sub` claim.
    pub id: SpiffeId,
    /// The `aud` claim.
    pub audience: Vec<String>,
    /// The `exp` claim, in Unix seconds.
    pub expires_at: i64,
    /// All claims, unchanged.
    pub claims: Map<String, Value>,
}

/// Validates `token` for `audience`. `keys` are those of `trust_domain`, by key id.
///
/// # Errors
/// [`ValidateError`]. Nothing from the token may be used then.
pub fn validate(
    token: &str,
    keys: &BTreeMap<String, PublicKey>,
    trust_domain: &TrustDomain,
    audience: &str,
    now: i64,
) -> Result<Validated, ValidateError> {
    let token = Unverified::parse(token).map_err(unreadable)?;
    let kid = check_header(&token)?;

    // The claims are parsed before the signature is verified, because `sub` determines which keys
    // to use. They are not trusted before.
    let claims: Map<String, Value> = token.unverified_claims().map_err(unreadable)?;
    let id = read_subject(&claims)?;
    if !id.is_member_of(trust_domain) {
        return Err(ValidateError::ForeignTrustDomain(trust_domain.clone()));
    }
    let key = keys
        .get(kid)
        .ok_or_else(|| ValidateError::UnknownKey(trust_domain.clone()))?;
    token
        .verify_signature(key)
        .map_err(ValidateError::Signature)?;

    let expires_at = read_time(&claims, "exp")?.ok_or(ValidateError::NoExpiry)?;
    if now > expires_at.saturating_add(LEEWAY_SECONDS) {
        return Err(ValidateError::Expired);
    }
    for claim in ["nbf", "iat"] {
        if let Some(at) = read_time(&claims, claim)?
            && now < at.saturating_sub(LEEWAY_SECONDS)
        {
            return Err(ValidateError::NotYetValid);
        }
    }
    let audiences = read_audience(&claims)?;
    if audience.is_empty() || !audiences.iter().any(|aud| aud == audience) {
        return Err(ValidateError::Audience);
    }
    Ok(Validated {
        id,
        audience: audiences,
        expires_at,
        claims,
    })
}

fn unreadable(error: TokenError) -> ValidateError {
    match error {
        TokenError::TooLarge => ValidateError::TooLarge,
        TokenError::Algorithm => ValidateError::Algorithm,
        TokenError::Critical => ValidateError::Critical,
        _ => ValidateError::Malformed,
    }
}

fn check_header<'a>(token: &'a Unverified<'_>) -> Result<&'a str, ValidateError> {
    if token.has_typ() && !matches!(token.typ(), "JWT" | "JOSE") {
        return Err(ValidateError::Type);
    }
    match token.kid() {
        "" => Err(ValidateError::NoKeyId),
        kid => Ok(kid),
    }
}

fn read_subject(claims: &Map<String, Value>) -> Result<SpiffeId, ValidateError> {
    let subject = claims.get("sub").and_then(Value::as_str);
    let id = SpiffeId::parse(subject.ok_or(ValidateError::NoSubject)?)
        .map_err(ValidateError::Subject)?;
    id.require_member(&id.trust_domain())
        .map_err(ValidateError::Subject)?;
    Ok(id)
}

/// RFC 7519 §2, NumericDate: seconds, possibly with a fraction, which is dropped.
fn read_time(claims: &Map<String, Value>, name: &str) -> Result<Option<i64>, ValidateError> {
    /// Later than any real date, and still exact as a float.
    const LATEST: f64 = 1e15;
    match claims.get(name) {
        None => Ok(None),
        Some(Value::Number(number)) => match (number.as_i64(), number.as_f64()) {
            (Some(seconds), _) => Ok(Some(seconds)),
            #[allow(clippy::cast_possible_truncation)] // dropping the fraction is meant
            (None, Some(seconds)) if seconds.abs() < LATEST => Ok(Some(seconds.floor() as i64)),
            _ => Err(ValidateError::Malformed),
        },
        Some(_) => Err(ValidateError::Malformed),
    }
}

/// RFC 7519 §4.1.3: one string, or a list of strings.
fn read_audience(claims: &Map<String, Value>) -> Result<Vec<String>, ValidateError> {
    match claims.get("aud") {
        Some(Value::String(audience)) => Ok(vec![audience.clone()]),
        Some(Value::Array(values)) => values
            .iter()
            .map(|value| value.as_str().map(str::to_owned))
            .collect::<Option<_>>()
            .ok_or(ValidateError::Malformed),
        None => Err(ValidateError::Audience),
        Some(_) => Err(ValidateError::Malformed),
    }
}
