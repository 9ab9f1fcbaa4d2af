//! Workload Authorization Grants (draft-carleton-workload-authz-grant-02): an agent exchanges one
//! for an access token at an OAuth authorization server (RFC 7523 §2.1).

use serde::{Deserialize, Serialize};

use crate::jws::{self, TokenError, Unverified};
use crate::key::PublicKey;

/// `typ` of the header (§5.1).
pub const TYPE: &str = "oauth-wag+jwt";

/// The claims of a grant (§5.1). Times are Unix seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Issuer identifier of the one authorization server.
    pub aud: String,
    /// Expiry.
    pub exp: i64,
    /// Time of issuance.
    pub iat: i64,
    /// URL of the issuer.
    pub iss: String,
    /// Unique.
    pub jti: String,
    /// Resources for which access tokens may be issued (RFC 8707). Written even if it is empty: a
    /// receiver may read a missing claim as no limit.
    #[serde(default)]
    pub resource: Vec<String>,
    /// Scopes, separated by spaces. Written even if it is empty.
    #[serde(default)]
    pub scope: String,
    /// SPIFFE ID of the agent, which is never reassigned (§4).
    pub sub: String,
}

impl Claims {
    /// The bytes to sign, after they were read back and compared. `header` is from [`jws::header`].
    ///
    /// # Errors
    /// [`TokenError`]: a receiver would not accept these claims.
    pub fn signing_input(&self, header: &str) -> Result<String, TokenError> {
        let checks = [
            ("aud", self.aud.is_empty()),
            ("exp", self.exp <= self.iat),
            ("iss", self.iss.is_empty()),
            ("jti", self.jti.is_empty()),
            ("sub", self.sub.is_empty()),
        ];
        if let Some((name, _)) = checks.into_iter().find(|(_, is_wrong)| *is_wrong) {
            return Err(TokenError::Claim(name));
        }
        let input = jws::signing_input(header, self);
        match jws::claims_of_input::<Self>(&input)? == *self {
            true => Ok(input),
            false => Err(TokenError::Claims),
        }
    }
}

/// Validates type, signature and expiry of a grant. `key` is the WAG authority whose id is in the
/// token's header.
///
/// # Errors
/// [`TokenError`].
pub fn validate(token: &Unverified<'_>, key: &PublicKey, now: i64) -> Result<Claims, TokenError> {
    let claims: Claims = token.verify(TYPE, key)?;
    match now < claims.exp {
        true => Ok(claims),
        false => Err(TokenError::Expired),
    }
}
