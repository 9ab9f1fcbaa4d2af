//! Signed tokens in the compact form (RFC 7515 §7.1). Every kind of token is parsed and verified here.
//! The header of Chancery's own tokens names their type (RFC 8725 §3.11).

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::jwt_svid::{JwtAlgorithm, TOKEN_BYTES_MAX};
use crate::key::{KeyError, PublicKey};

/// Why a token is not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Larger than [`TOKEN_BYTES_MAX`].
    #[error("token is larger than {TOKEN_BYTES_MAX} bytes")]
    TooLarge,
    /// Not a compact JWS with a JSON header.
    #[error("token is malformed")]
    Malformed,
    /// The algorithm is not supported, or is not that of the key.
    #[error("token algorithm is not supported for this key")]
    Algorithm,
    /// `typ` is not the expected one.
    #[error("token header type is not {0}")]
    Type(&'static str),
    /// The header requires an unknown extension (RFC 7515 §4.1.11).
    #[error("token header has critical extensions")]
    Critical,
    /// A claim is missing, repeated or has another JSON type.
    #[error("token has missing or malformed claims")]
    Claims,
    /// The claim with this name has a value that is not allowed.
    #[error("token has an invalid {0} claim")]
    Claim(&'static str),
    /// No trusted key has the id in the header.
    #[error("token is not signed by a trusted key")]
    UnknownKey,
    /// The signature does not verify.
    #[error("token signature does not verify")]
    Signature,
    /// The token has expired.
    #[error("token has expired")]
    Expired,
}

/// The fields are in alphabetical order, as SPIRE writes them. Unknown ones are ignored (RFC 7515
/// §4); repeated ones are refused.
#[derive(Debug, Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default, skip_serializing)]
    crit: Option<IgnoredAny>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kid: Option<String>,
    typ: Option<String>,
}

/// The encoded header of tokens of type `typ`. An empty `kid` is left out.
#[must_use]
pub fn header(typ: &str, algorithm: JwtAlgorithm, kid: &str) -> String {
    encode(&Header {
        alg: algorithm.name().to_owned(),
        crit: None,
        kid: (!kid.is_empty()).then(|| kid.to_owned()),
        typ: Some(typ.to_owned()),
    })
}

/// The bytes to sign (RFC 7515 §5.1).
pub(crate) fn signing_input(header: &str, claims: &impl Serialize) -> String {
    [header, &encode(claims)].join(".")
}

/// [`signing_input`], after the claims were read back and compared.
pub(crate) fn checked_input<C>(header: &str, claims: &C) -> Result<String, TokenError>
where
    C: Serialize + DeserializeOwned + PartialEq,
{
    let input = signing_input(header, claims);
    match claims_of_input::<C>(&input)? == *claims {
        true => Ok(input),
        false => Err(TokenError::Claims),
    }
}

/// Fails with the name of the first claim that is marked as wrong.
pub(crate) fn check_claims(checks: &[(&'static str, bool)]) -> Result<(), TokenError> {
    let wrong = checks.iter().find(|(_, is_wrong)| *is_wrong);
    wrong.map_or(Ok(()), |(name, _)| Err(TokenError::Claim(name)))
}

/// Reads the claims of bytes to sign, as a receiver will.
pub(crate) fn claims_of_input<C: DeserializeOwned>(input: &str) -> Result<C, TokenError> {
    let (_, claims) = input.split_once('.').ok_or(TokenError::Malformed)?;
    decode(claims).ok_or(TokenError::Claims)
}

/// A `jti` claim from 128 random bits.
#[must_use]
pub fn token_id(random: [u8; 16]) -> String {
    URL_SAFE_NO_PAD.encode(random)
}

/// A token whose signature has not been verified yet.
#[derive(Debug)]
pub struct Unverified<'a> {
    header: Header,
    algorithm: JwtAlgorithm,
    signing_input: &'a str,
    signature: Vec<u8>,
}

impl<'a> Unverified<'a> {
    /// Splits a token and reads its header.
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn parse(token: &'a str) -> Result<Self, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLarge);
        }
        let (signing_input, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, _) = signing_input.split_once('.').ok_or(TokenError::Malformed)?;
        let header: Header = decode(header).ok_or(TokenError::Malformed)?;
        if header.crit.is_some() {
            return Err(TokenError::Critical);
        }
        let signature = URL_SAFE_NO_PAD.decode(signature);
        Ok(Self {
            algorithm: JwtAlgorithm::from_name(&header.alg).ok_or(TokenError::Algorithm)?,
            header,
            signing_input,
            signature: signature.map_err(|_| TokenError::Malformed)?,
        })
    }

    /// `typ` of the header; empty if it is missing.
    #[must_use]
    pub fn typ(&self) -> &str {
        self.header.typ.as_deref().unwrap_or_default()
    }

    /// Whether the header has a `typ`, even an empty one.
    pub(crate) fn has_typ(&self) -> bool {
        self.header.typ.is_some()
    }

    /// `kid` of the header; empty if it is missing.
    #[must_use]
    pub fn kid(&self) -> &str {
        self.header.kid.as_deref().unwrap_or_default()
    }

    /// `alg` of the header.
    #[must_use]
    pub fn algorithm(&self) -> JwtAlgorithm {
        self.algorithm
    }

    /// Verifies type and signature, and returns the claims.
    ///
    /// # Errors
    /// [`TokenError`]. Nothing from the token may be used then.
    pub fn verify<C: DeserializeOwned>(
        &self,
        typ: &'static str,
        key: &PublicKey,
    ) -> Result<C, TokenError> {
        if self.typ() != typ {
            return Err(TokenError::Type(typ));
        }
        self.verify_by_any(std::slice::from_ref(key))
    }

    /// Returns the claims if one of `keys` signed the token. The caller checks `typ`.
    ///
    /// # Errors
    /// [`TokenError`]. Nothing from the token may be used then.
    pub fn verify_by_any<C: DeserializeOwned>(&self, keys: &[PublicKey]) -> Result<C, TokenError> {
        if keys.is_empty() {
            return Err(TokenError::UnknownKey);
        }
        if !keys.iter().any(|key| self.verify_signature(key).is_ok()) {
            return Err(TokenError::Signature);
        }
        self.unverified_claims()
    }

    /// Identifies the token. The signature is left out, because anybody can turn an ECDSA signature
    /// into a second valid one.
    #[must_use]
    pub fn sha256(&self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, self.signing_input.as_bytes()).as_ref());
        hash
    }

    pub(crate) fn verify_signature(&self, key: &PublicKey) -> Result<(), KeyError> {
        self.algorithm
            .verify(key, self.signing_input.as_bytes(), &self.signature)
    }

    pub(crate) fn unverified_claims<C: DeserializeOwned>(&self) -> Result<C, TokenError> {
        claims_of_input(self.signing_input)
    }
}

fn encode(part: &impl Serialize) -> String {
    let json = serde_json::to_vec(part).expect("strings and integers always have a JSON form");
    URL_SAFE_NO_PAD.encode(json)
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests;
