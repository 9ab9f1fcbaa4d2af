//! Workload Authorization Grants (draft-carleton-workload-authz-grant-02): an agent exchanges one
//! for an access token at an OAuth authorization server (RFC 7523 §2.1).

use serde::{Deserialize, Serialize};

use crate::jws::{self, TokenError, Unverified};
use crate::key::PublicKey;
use crate::swarm::{Membership, User};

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
        self.check()?;
        jws::checked_input(header, self)
    }

    fn check(&self) -> Result<(), TokenError> {
        jws::check_claims(&[
            ("aud", self.aud.is_empty()),
            ("exp", self.exp <= self.iat),
            ("iss", self.iss.is_empty()),
            ("jti", self.jti.is_empty()),
            ("sub", self.sub.is_empty()),
        ])
    }
}

/// A grant for the token endpoint of its own swarm. It has all that a node needs to exchange it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnGrant {
    /// The claims of every grant.
    #[serde(flatten)]
    pub claims: Claims,
    /// As in the agent's WIT-SVID.
    pub chancery_swarm: Membership,
    /// The same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chancery_user: Option<User>,
}

impl OwnGrant {
    /// As [`Claims::signing_input`].
    ///
    /// # Errors
    /// The same.
    pub fn signing_input(&self, header: &str) -> Result<String, TokenError> {
        self.claims.check()?;
        jws::checked_input(header, self)
    }

    /// As [`validate`].
    ///
    /// # Errors
    /// The same; [`TokenError::Claims`] for a grant to another authorization server.
    pub fn validate(token: &Unverified<'_>, key: &PublicKey, now: i64) -> Result<Self, TokenError> {
        let grant: Self = token.verify(TYPE, key)?;
        (now < grant.claims.exp)
            .then_some(grant)
            .ok_or(TokenError::Expired)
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
