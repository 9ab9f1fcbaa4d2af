//! JWT-SVIDs: creating, checking and validating them.
//!
//! As with certificates, the code that writes a token and the code that checks it are separate.
//! [`signing_input`] writes the bytes to sign. [`check_signing_input`] parses them and compares
//! them with what was requested. [`judge`] ensures that exactly these bytes are handed out.
//! [`validate`] is for the receiver of a token. Header and claims have the same order and form as
//! SPIRE's.

mod algorithm;
mod composed;
mod judge;
mod validate;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde_json::{Map, Value};

pub use algorithm::JwtAlgorithm;
pub use composed::{check_composed_input, composed_signing_input};
pub use judge::{Expected, JwtViolation, check_signing_input, judge};
pub use validate::{LEEWAY_SECONDS, TOKEN_BYTES_MAX, ValidateError, Validated, validate};

use crate::id::SpiffeId;
use crate::svid_values::Claim;

/// Audiences in one token at most.
pub const AUDIENCES_MAX: usize = 256;

/// Why claims are invalid. The text is SPIRE's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClaimsError {
    /// There is no audience that is not empty (JWT-SVID §3.2).
    #[error("invalid JWT-SVID audience: cannot be empty")]
    NoAudience,
    /// More than [`AUDIENCES_MAX`] audiences.
    #[error("invalid JWT-SVID audience: more than {AUDIENCES_MAX} values")]
    TooManyAudiences,
    /// The token would expire before it is issued.
    #[error("invalid JWT-SVID lifetime")]
    Lifetime,
}

/// The claims of an issued token. Like SPIRE's, it has no `nbf`: a verifier whose clock is slightly
/// behind would refuse a new token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claims {
    subject: SpiffeId,
    audience: Vec<String>,
    issued_at: i64,
    expires_at: i64,
    issuer: Option<String>,
    jwt_id: Option<String>,
    /// Those of the entry. None has the name of another field.
    fixed: Map<String, Value>,
}

impl Claims {
    /// Creates claims for `subject` and `audience`, without empty audiences. Times are Unix
    /// seconds.
    ///
    /// # Errors
    /// [`ClaimsError`].
    pub fn new(
        subject: SpiffeId,
        audience: Vec<String>,
        issued_at: i64,
        expires_at: i64,
    ) -> Result<Self, ClaimsError> {
        let audience: Vec<String> = audience.into_iter().filter(|aud| !aud.is_empty()).collect();
        if audience.is_empty() {
            return Err(ClaimsError::NoAudience);
        }
        if audience.len() > AUDIENCES_MAX {
            return Err(ClaimsError::TooManyAudiences);
        }
        if issued_at <= 0 || expires_at <= issued_at {
            return Err(ClaimsError::Lifetime);
        }
        Ok(Claims {
            subject,
            audience,
            issued_at,
            expires_at,
            issuer: None,
            jwt_id: None,
            fixed: Map::new(),
        })
    }

    /// Adds an `iss` claim, which OIDC verifiers need (RFC 7519 §4.1.1).
    #[must_use]
    pub fn with_issuer(mut self, issuer: Option<String>) -> Self {
        self.issuer = issuer;
        self
    }

    /// Adds a `jti` claim (RFC 7519 §4.1.7) from 16 random bytes, in unpadded base64url as in
    /// SPIRE, which uses the bytes of a version 4 UUID.
    #[must_use]
    pub fn with_jwt_id(mut self, random: Option<[u8; 16]>) -> Self {
        self.jwt_id = random.map(|bytes| URL_SAFE_NO_PAD.encode(bytes));
        self
    }

    /// Adds the fixed claims of an entry.
    #[must_use]
    pub fn with_fixed(mut self, claims: Vec<Claim>) -> Self {
        self.fixed = claims.into_iter().map(Claim::into_pair).collect();
        self
    }

    /// The `sub` claim.
    #[must_use]
    pub fn subject(&self) -> &SpiffeId {
        &self.subject
    }

    /// The `aud` claim.
    #[must_use]
    pub fn audience(&self) -> &[String] {
        &self.audience
    }

    /// Returns the `aud` claim and drops the others.
    #[must_use]
    pub fn into_audience(self) -> Vec<String> {
        self.audience
    }

    /// The `iat` claim, in Unix seconds.
    #[must_use]
    pub fn issued_at(&self) -> i64 {
        self.issued_at
    }

    /// The `exp` claim, in Unix seconds.
    #[must_use]
    pub fn expires_at(&self) -> i64 {
        self.expires_at
    }

    /// The `jti` claim.
    #[must_use]
    pub fn jwt_id(&self) -> Option<&str> {
        self.jwt_id.as_deref()
    }
}

/// The first part of all tokens of an authority, with only `alg`, `kid` and `typ` (JWT-SVID §2). It
/// is written and checked once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header(String);

impl Header {
    /// The header of tokens that the key `kid` signs.
    ///
    /// # Errors
    /// The violation, if the id is empty.
    pub fn new(algorithm: JwtAlgorithm, kid: &str) -> Result<Self, JwtViolation> {
        let header = encode_part(&HeaderForm {
            alg: algorithm.name(),
            kid,
            typ: "JWT",
        });
        judge::judge_header(&header, algorithm, kid)?;
        Ok(Header(header))
    }

    /// The header in base64url.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The fields are in alphabetical order, in which SPIRE's libraries write maps.
#[derive(Serialize)]
struct HeaderForm<'a> {
    alg: &'a str,
    kid: &'a str,
    typ: &'a str,
}

#[derive(Serialize)]
struct ClaimsForm<'a> {
    aud: &'a [String],
    exp: i64,
    iat: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    iss: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jti: Option<&'a str>,
    sub: &'a str,
    #[serde(flatten)]
    fixed: &'a Map<String, Value>,
}

/// The bytes to sign: header and claims in base64url, joined by a dot (RFC 7515 §5.1).
#[must_use]
pub fn signing_input(header: &Header, claims: &Claims) -> String {
    let claims = ClaimsForm {
        aud: &claims.audience,
        exp: claims.expires_at,
        iat: claims.issued_at,
        iss: claims.issuer.as_deref(),
        jti: claims.jwt_id.as_deref(),
        sub: claims.subject.as_str(),
        fixed: &claims.fixed,
    };
    [header.as_str(), &encode_part(&claims)].join(".")
}

/// The token from its signing input and the raw signature over it, which is `r || s` for ECDSA (RFC
/// 7518 §3.3, §3.4).
#[must_use]
pub fn assemble(signing_input: &str, raw_signature: &[u8]) -> String {
    // base64url has four characters for three bytes.
    let length = signing_input.len() + 1 + raw_signature.len().div_ceil(3) * 4;
    let mut token = String::with_capacity(length);
    token.push_str(signing_input);
    token.push('.');
    URL_SAFE_NO_PAD.encode_string(raw_signature, &mut token);
    token
}

fn encode_part(part: &impl Serialize) -> String {
    let json = serde_json::to_vec(part).expect("strings and integers always have a JSON form");
    URL_SAFE_NO_PAD.encode(json)
}

#[cfg(test)]
mod tests;
