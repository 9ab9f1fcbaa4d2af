//! Workload Proof Tokens (draft-ietf-wimse-wpt-02): the holder of a WIT-SVID signs one for each
//! request, and so proves that it has the key.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::jws::{self, TokenError, Unverified};
use crate::jwt_svid::{JwtAlgorithm, LEEWAY_SECONDS};
use crate::wit_svid::Confirmation;

/// `typ` of the header (§2).
pub const TYPE: &str = "wpt+jwt";

/// Usual lifetime in seconds, as in go-spiffe.
pub const TTL_SECONDS: i64 = 60;

/// Longest lifetime in seconds, as in go-spiffe.
pub const TTL_SECONDS_MAX: i64 = 300;

/// The claims of a proof token (§2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Target of the request.
    pub aud: String,
    /// Unix seconds.
    pub exp: i64,
    /// Receivers refuse a second token with the same value.
    pub jti: String,
    /// Hash of the WIT-SVID.
    pub wth: String,
}

impl Claims {
    /// Claims that prove `wit` to `audience`.
    #[must_use]
    pub fn new(wit: &str, audience: &str, expires_at: i64, random: [u8; 16]) -> Self {
        Self {
            aud: audience.to_owned(),
            exp: expires_at,
            jti: jws::token_id(random),
            wth: hash(wit),
        }
    }

    /// The bytes to sign with the key of the WIT-SVID.
    #[must_use]
    pub fn signing_input(&self, algorithm: JwtAlgorithm) -> String {
        jws::signing_input(&jws::header(TYPE, algorithm, ""), self)
    }
}

/// The claims of a proof token that may be valid for only one gRPC request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundClaims {
    /// Those of the draft.
    #[serde(flatten)]
    pub claims: Claims,
    /// [`request_hash`] of that request; `None` if the proof is not bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chancery_request: Option<String>,
}

impl BoundClaims {
    /// The bytes to sign with the key of the WIT-SVID.
    #[must_use]
    pub fn signing_input(&self, algorithm: JwtAlgorithm) -> String {
        jws::signing_input(&jws::header(TYPE, algorithm, ""), self)
    }
}

/// Identifies a gRPC request by the path of its method and its encoding without the proof.
#[must_use]
pub fn request_hash(method: &str, request: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, &[method.as_bytes(), request].concat()))
}

/// Validates a proof token for `audience` at `now`. `wit` is a valid WIT-SVID with this
/// `confirmation`. The caller must refuse a `jti` that it has seen before.
///
/// # Errors
/// [`TokenError`].
pub fn validate(
    token: &str,
    wit: &str,
    confirmation: &Confirmation,
    audience: &str,
    now: i64,
) -> Result<Claims, TokenError> {
    verify(token, wit, confirmation, audience, now).map(|bound| bound.claims)
}

/// As [`validate`], for the gRPC request with this [`request_hash`]. A proof that is bound to
/// another request is refused; one that is not bound is accepted.
///
/// # Errors
/// [`TokenError`].
pub fn validate_for_request(
    token: &str,
    wit: &str,
    confirmation: &Confirmation,
    audience: &str,
    request_hash: &str,
    now: i64,
) -> Result<BoundClaims, TokenError> {
    let bound = verify(token, wit, confirmation, audience, now)?;
    match &bound.chancery_request {
        Some(hash) if hash != request_hash => Err(TokenError::Claim("chancery_request")),
        _ => Ok(bound),
    }
}

fn verify(
    token: &str,
    wit: &str,
    confirmation: &Confirmation,
    audience: &str,
    now: i64,
) -> Result<BoundClaims, TokenError> {
    let token = Unverified::parse(token)?;
    if token.algorithm() != confirmation.algorithm() {
        return Err(TokenError::Algorithm);
    }
    let bound: BoundClaims = token.verify(TYPE, confirmation.key())?;
    let claims = &bound.claims;
    if now >= claims.exp {
        return Err(TokenError::Expired);
    }
    let lives_too_long = claims.exp.saturating_sub(now) > TTL_SECONDS_MAX + LEEWAY_SECONDS;
    let checks = [
        ("exp", lives_too_long),
        ("aud", claims.aud != audience),
        ("wth", claims.wth != hash(wit)),
        ("jti", claims.jti.is_empty()),
    ];
    match checks.into_iter().find(|(_, is_wrong)| *is_wrong) {
        Some((name, _)) => Err(TokenError::Claim(name)),
        None => Ok(bound),
    }
}

fn hash(wit: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, wit.as_bytes()))
}
