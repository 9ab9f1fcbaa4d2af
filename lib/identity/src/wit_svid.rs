//! WIT-SVIDs: tokens that bind a SPIFFE ID to a key (SPIFFE WIT-SVID, a profile of
//! draft-ietf-wimse-workload-creds-03).
//!
//! A WIT-SVID is not a bearer token. Its holder must prove possession of the key, for example with
//! a [proof token](crate::wpt).

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::bundle::jwk::Jwk;
use crate::id::{SpiffeId, TrustDomain};
use crate::jws::{self, TokenError, Unverified};
use crate::jwt_svid::JwtAlgorithm;
use crate::key::{KeyKind, PublicKey};
use crate::swarm::{Membership, User};

/// `typ` of the header (WIT-SVID §2).
pub const TYPE: &str = "wit+jwt";

/// Why a key cannot be confirmed with an algorithm. The text is SPIRE's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfirmationError {
    /// No algorithm is supported for the key.
    #[error("unsupported key type 'ed25519.PublicKey'")]
    KeyType,
    /// Keys of this type do not sign with the algorithm.
    #[error("unsupported signing algorithm for {key} key: {algorithm}")]
    Algorithm {
        /// Type of the key.
        key: &'static str,
        /// The requested algorithm.
        algorithm: String,
    },
}

/// The workload's key, with the one algorithm that its proofs use: the `cnf` claim (WIT-SVID §3).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Confirmation {
    key: PublicKey,
    algorithm: JwtAlgorithm,
}

impl Confirmation {
    /// The key with the algorithm of this name.
    ///
    /// # Errors
    /// [`ConfirmationError`].
    pub fn new(key: PublicKey, algorithm: &str) -> Result<Self, ConfirmationError> {
        let (name, allowed) = algorithms(key.kind())?;
        match allowed.iter().find(|known| known.name() == algorithm) {
            Some(&algorithm) => Ok(Self { key, algorithm }),
            None => Err(ConfirmationError::Algorithm {
                key: name,
                algorithm: algorithm.to_owned(),
            }),
        }
    }

    /// The key with the usual algorithm of its type.
    ///
    /// # Errors
    /// [`ConfirmationError::KeyType`].
    pub fn of(key: PublicKey) -> Result<Self, ConfirmationError> {
        let algorithm = algorithms(key.kind())?.1[0];
        Ok(Self { key, algorithm })
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &PublicKey {
        &self.key
    }

    /// The algorithm of its proofs.
    #[must_use]
    pub fn algorithm(&self) -> JwtAlgorithm {
        self.algorithm
    }

    fn form(&self) -> ConfirmationForm {
        let jwk = Jwk::of(&self.key).with_algorithm(self.algorithm.name());
        ConfirmationForm { jwk }
    }
}

/// The claims of a WIT-SVID. Times are Unix seconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claims {
    /// `sub`.
    pub subject: SpiffeId,
    /// `cnf`.
    pub confirmation: Confirmation,
    /// `iat`.
    pub issued_at: i64,
    /// `exp`.
    pub expires_at: i64,
    /// `iss`.
    pub issuer: Option<String>,
    /// `jti`.
    pub token_id: Option<String>,
    /// `chancery_swarm`: the rights of an identity of a swarm.
    pub swarm: Option<Membership>,
}

impl Claims {
    /// The bytes to sign, after they were read back and compared. `header` is from [`jws::header`].
    ///
    /// # Errors
    /// [`TokenError`]: a receiver would not get these claims.
    pub fn signing_input(&self, header: &str) -> Result<String, TokenError> {
        self.signing_input_with_user(header, None)
    }

    /// [`Self::signing_input`] with the claim `chancery_user`.
    ///
    /// # Errors
    /// The same.
    pub fn signing_input_with_user(
        &self,
        header: &str,
        user: Option<&User>,
    ) -> Result<String, TokenError> {
        if self.expires_at <= self.issued_at {
            return Err(TokenError::Claim("exp"));
        }
        let form = ClaimsForm {
            aud: None,
            chancery_swarm: self.swarm.clone(),
            chancery_user: user.cloned(),
            cnf: self.confirmation.form(),
            exp: self.expires_at,
            iat: self.issued_at,
            iss: self.issuer.clone(),
            jti: self.token_id.clone(),
            sub: self.subject.to_string(),
        };
        jws::checked_input(header, &form)
    }

    /// The `cnf` claim as JSON.
    #[must_use]
    pub fn confirmation_json(&self) -> serde_json::Value {
        serde_json::json!(self.confirmation.form())
    }
}

/// Validates a WIT-SVID of `trust_domain` at `now`. `key` is the WIT authority of that trust domain
/// whose id is in the token's header.
///
/// # Errors
/// [`TokenError`]. Nothing from the token may be used then.
pub fn validate(
    token: &Unverified<'_>,
    key: &PublicKey,
    trust_domain: &TrustDomain,
    now: i64,
) -> Result<Claims, TokenError> {
    validate_with_user(token, key, trust_domain, now).map(|(claims, _)| claims)
}

/// [`validate`], and the claim `chancery_user`.
///
/// # Errors
/// The same.
pub fn validate_with_user(
    token: &Unverified<'_>,
    key: &PublicKey,
    trust_domain: &TrustDomain,
    now: i64,
) -> Result<(Claims, Option<User>), TokenError> {
    let form: ClaimsForm = token.verify(TYPE, key)?;
    if form.aud.is_some() {
        return Err(TokenError::Claim("aud"));
    }
    if now >= form.exp {
        return Err(TokenError::Expired);
    }
    let subject = SpiffeId::parse(&form.sub).ok();
    let subject = subject.filter(|id| id.require_member(trust_domain).is_ok());
    let jwk = &form.cnf.jwk;
    let confirmation = jwk.public_key();
    let confirmation = confirmation.and_then(|key| Confirmation::new(key, jwk.algorithm()).ok());
    let claims = Claims {
        subject: subject.ok_or(TokenError::Claim("sub"))?,
        confirmation: confirmation.ok_or(TokenError::Claim("cnf"))?,
        issued_at: form.iat,
        expires_at: form.exp,
        issuer: form.iss,
        token_id: form.jti,
        swarm: form.chancery_swarm,
    };
    Ok((claims, form.chancery_user))
}

#[derive(PartialEq, Serialize, Deserialize)]
struct ClaimsForm {
    /// Must be missing (WIT-SVID §3.8).
    #[serde(default, skip_serializing)]
    aud: Option<IgnoredAny>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    chancery_swarm: Option<Membership>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    chancery_user: Option<User>,
    cnf: ConfirmationForm,
    exp: i64,
    #[serde(default)]
    iat: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    iss: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    jti: Option<String>,
    sub: String,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct ConfirmationForm {
    jwk: Jwk,
}

/// SPIRE's name of a key type, and its algorithms, the usual one first.
fn algorithms(kind: KeyKind) -> Result<(&'static str, &'static [JwtAlgorithm]), ConfirmationError> {
    use JwtAlgorithm::{Es256, Es384, Es512, Ps256, Ps384, Ps512, Rs256, Rs384, Rs512};
    match kind {
        KeyKind::Rsa { .. } => Ok(("RSA", &[Rs256, Rs384, Rs512, Ps256, Ps384, Ps512])),
        KeyKind::EcP256 => Ok(("ec-p256", &[Es256])),
        KeyKind::EcP384 => Ok(("ec-p384", &[Es384])),
        KeyKind::EcP521 => Ok(("ec-p521", &[Es512])),
        KeyKind::Ed25519 => Err(ConfirmationError::KeyType),
    }
}
