//! WIT-SVIDs, WAGs and access tokens: tokens whose header names their type.

use std::sync::Arc;

use chancery_hsm::{KeyRef, Signature};
use chancery_identity::jws::{self, TokenError};
use chancery_identity::jwt_svid::{JwtAlgorithm, assemble, judge};
use chancery_identity::key::PublicKey;

use super::draw::Moment;
use super::error::IssueError;
use super::prepare::{Prepared, Signable, SigningKey};
use super::validity::Validity;

/// An authority that signs tokens of one type.
#[derive(Debug)]
pub struct TokenAuthority {
    kid: String,
    algorithm: JwtAlgorithm,
    header: String,
    not_after: i64,
    key: Arc<SigningKey>,
}

impl TokenAuthority {
    /// The authority with this public key (SubjectPublicKeyInfo), which expires at `not_after` in
    /// Unix seconds. Its tokens have the header `typ`.
    ///
    /// # Errors
    /// [`IssueError::AuthorityKey`], [`IssueError::AuthorityKeyKind`].
    pub fn new(
        typ: &str,
        kid: String,
        key: KeyRef,
        spki_der: &[u8],
        not_after: i64,
    ) -> Result<Self, IssueError> {
        let public_key = PublicKey::from_spki_der(spki_der).map_err(IssueError::AuthorityKey)?;
        let kind = public_key.kind();
        let algorithm = JwtAlgorithm::for_key(kind).ok_or(IssueError::AuthorityKeyKind(kind))?;
        Ok(Self {
            header: jws::header(typ, algorithm, &kid),
            kid,
            algorithm,
            not_after,
            key: Arc::new(SigningKey::new(key, public_key)?),
        })
    }

    /// The key id, which is also the authority's id.
    #[must_use]
    pub fn kid(&self) -> &str {
        &self.kid
    }

    /// Builds and checks a token. `signing_input` receives the header and the expiry, which is
    /// `ttl_seconds` from now unless the authority expires earlier.
    ///
    /// # Errors
    /// [`IssueError`]; the authority's key was not used.
    pub fn prepare(
        &self,
        ttl_seconds: i64,
        moment: &Moment,
        signing_input: impl FnOnce(&str, i64) -> Result<String, TokenError>,
    ) -> Result<Prepared<TokenDraft>, IssueError> {
        let life = (0, self.not_after);
        let validity = Validity::within(moment.now, ttl_seconds, life, moment.spread)?;
        let message = signing_input(&self.header, validity.not_after);
        let message = message.map_err(IssueError::Token)?.into_bytes();
        let draft = TokenDraft {
            algorithm: self.algorithm,
            expires_at: validity.not_after,
        };
        Ok(Prepared::new(draft, message, Arc::clone(&self.key)))
    }
}

/// A prepared token.
#[derive(Debug)]
pub struct TokenDraft {
    algorithm: JwtAlgorithm,
    expires_at: i64,
}

/// A signed token.
#[derive(Debug)]
pub struct IssuedToken {
    /// The compact form.
    pub token: String,
    /// Unix seconds.
    pub expires_at: i64,
}

impl Signable for TokenDraft {
    type Issued = IssuedToken;

    fn verifies(&self, key: &SigningKey, message: &[u8], signature: &Signature) -> bool {
        let signature = signature.to_jws();
        let verified = self.algorithm.verify(key.public_key(), message, &signature);
        verified.is_ok()
    }

    fn finish(self, message: Vec<u8>, signature: &Signature) -> Result<IssuedToken, IssueError> {
        let message = String::from_utf8(message).expect("a signing input was made from a string");
        let token = assemble(&message, &signature.to_jws());
        judge(&token, &message, self.algorithm).map_err(IssueError::Jwt)?;
        Ok(IssuedToken {
            token,
            expires_at: self.expires_at,
        })
    }
}
