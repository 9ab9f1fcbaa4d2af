//! JWT-SVIDs.

use std::sync::Arc;

use chancery_hsm::{KeyRef, Signature};
use chancery_identity::id::SpiffeId;
use chancery_identity::jwt_svid::{
    Claims, Expected, Header, JwtAlgorithm, assemble, check_composed_input, check_signing_input,
    composed_signing_input, judge, signing_input,
};
use chancery_identity::key::PublicKey;
use chancery_identity::svid_values::Claim;

use super::draw::Moment;
use super::error::IssueError;
use super::prepare::{Prepared, Signable, SigningKey};
use super::validity::Validity;

/// An authority that signs JWT-SVIDs.
#[derive(Debug)]
pub struct JwtAuthority {
    kid: String,
    algorithm: JwtAlgorithm,
    header: Header,
    not_after: i64,
    key: Arc<SigningKey>,
}

impl JwtAuthority {
    /// The authority with this public key (SubjectPublicKeyInfo), which expires at `not_after` in
    /// Unix seconds.
    ///
    /// # Errors
    /// [`IssueError::AuthorityKey`], [`IssueError::AuthorityKeyKind`], and [`IssueError::Jwt`] if
    /// `kid` is empty.
    pub fn new(
        kid: String,
        key: KeyRef,
        spki_der: &[u8],
        not_after: i64,
    ) -> Result<Self, IssueError> {
        let public_key = PublicKey::from_spki_der(spki_der).map_err(IssueError::AuthorityKey)?;
        let kind = public_key.kind();
        let algorithm = JwtAlgorithm::for_key(kind).ok_or(IssueError::AuthorityKeyKind(kind))?;
        Ok(JwtAuthority {
            header: Header::new(algorithm, &kid).map_err(IssueError::Jwt)?,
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

    /// Unix seconds.
    #[must_use]
    pub fn not_after(&self) -> i64 {
        self.not_after
    }

    /// Its key.
    #[must_use]
    pub fn key(&self) -> &SigningKey {
        &self.key
    }
}

/// An approved request for a token.
#[derive(Debug)]
pub struct JwtRequest<'a> {
    /// The `sub` claim.
    pub id: &'a SpiffeId,
    /// The `aud` claim, without empty strings.
    pub audience: Vec<String>,
    /// Requested lifetime. The authority's expiry may shorten it.
    pub ttl_seconds: i64,
    /// The `iss` claim, if configured.
    pub issuer: Option<String>,
    /// Random bits for the `jti` claim, if it is to have one.
    pub jwt_id: Option<[u8; 16]>,
    /// The fixed claims of its entry.
    pub fixed: Vec<Claim>,
}

/// Contents of a prepared token.
#[derive(Debug)]
pub struct JwtDraft {
    claims: Claims,
    authority: Arc<JwtAuthority>,
    capped: bool,
    now: i64,
}

impl JwtDraft {
    /// The claims.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Id of the authority that signs it.
    #[must_use]
    pub fn kid(&self) -> &str {
        &self.authority.kid
    }

    fn expected(&self) -> Expected<'_> {
        Expected {
            header: &self.authority.header,
            claims: &self.claims,
            authority_not_after: self.authority.not_after,
            now: self.now,
        }
    }
}

/// A signed token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedJwt {
    /// The compact form.
    pub token: String,
    /// Its claims.
    pub claims: Claims,
    /// Id of the authority that signed it.
    pub kid: String,
    /// Whether the authority's expiry shortened it.
    pub capped: bool,
}

/// Builds and checks a token.
///
/// # Errors
/// [`IssueError`]; the authority's key was not used.
pub fn prepare_jwt(
    authority: &Arc<JwtAuthority>,
    request: JwtRequest<'_>,
    moment: &Moment,
) -> Result<Prepared<JwtDraft>, IssueError> {
    // JWT authorities have no start time, and tokens no `nbf` claim.
    let life = (0, authority.not_after);
    let validity = Validity::within(moment.now, request.ttl_seconds, life, moment.spread)?;
    let claims = Claims::new(
        request.id.clone(),
        request.audience,
        moment.now,
        validity.not_after,
    )
    .map_err(IssueError::Claims)?
    .with_issuer(request.issuer)
    .with_fixed(request.fixed)
    .with_jwt_id(request.jwt_id.map(as_uuid));
    let message = signing_input(&authority.header, &claims);
    let draft = JwtDraft {
        claims,
        authority: Arc::clone(authority),
        capped: validity.capped,
        now: moment.now,
    };
    check_signing_input(&message, &draft.expected()).map_err(IssueError::Jwt)?;
    Ok(Prepared::new(
        draft,
        message.into_bytes(),
        Arc::clone(&authority.key),
    ))
}

impl Prepared<JwtDraft> {
    /// The same token with a plugin's claims, checked again.
    ///
    /// # Errors
    /// [`IssueError::Jwt`]; the authority's key was not used.
    pub fn composed(
        &self,
        claims: &serde_json::Map<String, serde_json::Value>,
    ) -> Result<Self, IssueError> {
        let default = self.draft();
        let message = composed_signing_input(&default.authority.header, claims);
        let claims = check_composed_input(&message, &default.expected());
        let draft = JwtDraft {
            claims: claims.map_err(IssueError::Jwt)?,
            authority: Arc::clone(&default.authority),
            capped: default.capped,
            now: default.now,
        };
        Ok(self.replaced(draft, message.into_bytes()))
    }
}

/// Marks random bytes as a version 4 UUID (RFC 9562 §5.4), as SPIRE does.
fn as_uuid(mut random: [u8; 16]) -> [u8; 16] {
    random[6] = random[6] & 0x0f | 0x40;
    random[8] = random[8] & 0x3f | 0x80;
    random
}

impl Signable for JwtDraft {
    type Issued = IssuedJwt;

    fn verifies(&self, key: &SigningKey, message: &[u8], signature: &Signature) -> bool {
        let signature = signature.to_jws();
        let algorithm = self.authority.algorithm;
        algorithm
            .verify(key.public_key(), message, &signature)
            .is_ok()
    }

    fn finish(self, message: Vec<u8>, signature: &Signature) -> Result<IssuedJwt, IssueError> {
        let message = String::from_utf8(message).expect("a signing input was made from a string");
        let token = assemble(&message, &signature.to_jws());
        judge(&token, &message, self.authority.algorithm).map_err(IssueError::Jwt)?;
        Ok(IssuedJwt {
            token,
            kid: self.authority.kid.clone(),
            capped: self.capped,
            claims: self.claims,
        })
    }
}
