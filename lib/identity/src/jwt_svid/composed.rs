//! Tokens whose claims a CredentialComposer plugin has changed.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Claims, Expected, Header, JwtViolation, TOKEN_BYTES_MAX, encode_part};

/// The registered claims (RFC 7519 §4.1). Others may have any value.
#[derive(Deserialize)]
struct Registered {
    sub: String,
    aud: Audience,
    exp: i64,
    /// SPIRE's agents refuse tokens without it.
    iat: i64,
    nbf: Option<i64>,
    iss: Option<String>,
    jti: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Many(Vec<String>),
}

impl Claims {
    /// The claims as the JSON object of a token.
    #[must_use]
    pub fn to_json(&self) -> Map<String, Value> {
        let optional = [("iss", &self.issuer), ("jti", &self.jwt_id)];
        let optional = optional
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.as_deref()?.into())));
        let required = [
            ("aud", self.audience.clone().into()),
            ("exp", self.expires_at.into()),
            ("iat", self.issued_at.into()),
            ("sub", self.subject.as_str().into()),
        ];
        let all = required.into_iter().chain(optional);
        let all = all.map(|(name, value)| (name.to_owned(), value));
        all.chain(self.fixed.clone()).collect()
    }
}

/// The bytes to sign for a plugin's claims.
#[must_use]
pub fn composed_signing_input(header: &Header, claims: &Map<String, Value>) -> String {
    [header.as_str(), &encode_part(claims)].join(".")
}

/// Checks the bytes to sign by JWT-SVID §3, and returns their registered claims. Of
/// `expected.claims`, only the subject must be unchanged.
///
/// # Errors
/// The first violation.
pub fn check_composed_input(
    signing_input: &str,
    expected: &Expected<'_>,
) -> Result<Claims, JwtViolation> {
    if signing_input.len() > TOKEN_BYTES_MAX {
        return Err(JwtViolation::TooLarge);
    }
    let body = signing_input
        .strip_prefix(expected.header.as_str())
        .and_then(|rest| rest.strip_prefix('.'))
        .ok_or(JwtViolation::Header)?;
    let body = URL_SAFE_NO_PAD.decode(body);
    let body = body.map_err(|_| JwtViolation::Claims)?;
    let object: Map<String, Value> =
        serde_json::from_slice(&body).map_err(|_| JwtViolation::Claims)?;
    // Go matches names without regard to case, so it could read "Sub" as the subject.
    if object.keys().any(|name| imitates_registered(name)) {
        return Err(JwtViolation::Claims);
    }
    let body: Registered = serde_json::from_slice(&body).map_err(|_| JwtViolation::Claims)?;
    let subject = expected.claims.subject();
    if body.sub != subject.as_str() {
        return Err(JwtViolation::Subject);
    }
    let audience = match body.aud {
        Audience::One(one) => vec![one],
        Audience::Many(many) => many,
    };
    if audience.iter().any(String::is_empty) {
        return Err(JwtViolation::Audience);
    }
    if body.exp <= expected.now {
        return Err(JwtViolation::Expired);
    }
    if body.exp > expected.authority_not_after {
        return Err(JwtViolation::OutlivesAuthority);
    }
    if !(1..=expected.now).contains(&body.iat) || body.nbf.is_some_and(|nbf| nbf > expected.now) {
        return Err(JwtViolation::Times);
    }
    let claims = Claims::new(subject.clone(), audience, body.iat, body.exp);
    Ok(Claims {
        issuer: body.iss,
        jwt_id: body.jti,
        ..claims.map_err(|_| JwtViolation::Audience)?
    })
}

fn imitates_registered(name: &str) -> bool {
    const REGISTERED: [&str; 7] = ["sub", "aud", "exp", "iat", "nbf", "iss", "jti"];
    let folded = name.to_uppercase().to_lowercase();
    folded != name && REGISTERED.contains(&&*folded)
}
