//! The signature of a provider's token (RFC 7515 §5.2).

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_identity::jws::{TokenError, Unverified};
use chancery_identity::key::PublicKey;

use crate::claims::Claims;

/// A token whose signature has not been verified yet.
pub(crate) struct Token<'a> {
    pub(crate) header: Unverified<'a>,
    signing_input: &'a str,
    payload: &'a str,
    signature: Vec<u8>,
}

impl<'a> Token<'a> {
    /// Refuses unsigned tokens and those with a MAC.
    pub(crate) fn parse(token: &'a str) -> Result<Self, TokenError> {
        let header = Unverified::parse(token)?;
        let (signing_input, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (_, payload) = signing_input.split_once('.').ok_or(TokenError::Malformed)?;
        Ok(Self {
            header,
            signing_input,
            payload,
            signature: decode(signature)?,
        })
    }

    /// Returns the claims if one of `keys` signed the token.
    pub(crate) fn verify(&self, keys: &[PublicKey]) -> Result<Claims, TokenError> {
        if keys.is_empty() {
            return Err(TokenError::UnknownKey);
        }
        let (algorithm, input) = (self.header.algorithm(), self.signing_input.as_bytes());
        let signed_it = |key| algorithm.verify(key, input, &self.signature).is_ok();
        if !keys.iter().any(signed_it) {
            return Err(TokenError::Signature);
        }
        serde_json::from_slice(&decode(self.payload)?).map_err(|_| TokenError::Claims)
    }

    /// Identifies the token. The signature is left out, because anybody can turn an ECDSA signature
    /// into a second valid one.
    pub(crate) fn sha256(&self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, self.signing_input.as_bytes()).as_ref());
        hash
    }
}

fn decode(part: &str) -> Result<Vec<u8>, TokenError> {
    URL_SAFE_NO_PAD
        .decode(part)
        .map_err(|_| TokenError::Malformed)
}
