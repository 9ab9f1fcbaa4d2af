//! Instance identity tokens: JWTs that Google signs with RS256.

use std::collections::BTreeMap;

use chancery_client::attest::gcp_iit::AUDIENCE;
use chancery_identity::jws::{TokenError, Unverified};
use chancery_identity::jwt_svid::JwtAlgorithm;
use chancery_identity::key::PublicKey;
use chancery_identity::pem;
use chancery_identity::pki::Certificate;
use serde::Deserialize;
use serde_json::Value;

use crate::AttestError;
use crate::evidence::{Context as _, denied, invalid, json};

/// Allowed difference between Google's clock and this node's, in seconds.
const LEEWAY: i64 = 60;

/// Google's keys by their IDs.
pub(super) type Keys = BTreeMap<String, Certificate>;

/// A token whose signature is not verified yet.
pub(crate) struct Token<'a>(Unverified<'a>);

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Claims {
    aud: Value,
    exp: i64,
    nbf: i64,
    iat: i64,
    pub(super) email: String,
    pub(super) google: Google,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Google {
    pub(super) compute_engine: ComputeEngine,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ComputeEngine {
    pub(super) project_id: String,
    pub(super) project_number: i64,
    pub(super) zone: String,
    pub(super) instance_id: String,
    pub(super) instance_name: String,
    pub(super) instance_creation_timestamp: i64,
}

impl<'a> Token<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, String> {
        const MALFORMED: &str = "compact JWS format must have three parts in base64url";
        let text = std::str::from_utf8(bytes).map_err(|_| MALFORMED)?;
        match Unverified::parse(text.trim()) {
            Ok(token) if token.algorithm() == JwtAlgorithm::Rs256 => Ok(Self(token)),
            Ok(_) | Err(TokenError::Algorithm | TokenError::Critical) => {
                Err("unexpected signature algorithm or critical header; expected RS256".into())
            }
            Err(_) => Err(MALFORMED.into()),
        }
    }

    pub(super) fn verify(&self, keys: &Keys, now: i64) -> Result<Claims, AttestError> {
        const FAILED: &str = "failed to validate the identity token signature";
        let certificate = keys
            .get(self.0.kid())
            .ok_or("no key with the token's kid")
            .or_invalid(FAILED)?;
        let key = PublicKey::from_spki_der(certificate.spki_der()).or_invalid(FAILED)?;
        let claims: Claims = self.0.verify_by_any(&[key]).map_err(|error| match error {
            TokenError::Signature => invalid(format!("{FAILED}: error in cryptographic primitive")),
            error => invalid(format!("{FAILED}: {error}")),
        })?;
        let audiences = claims
            .aud
            .as_array()
            .map_or(std::slice::from_ref(&claims.aud), Vec::as_slice);
        let why = if !audiences.iter().any(|audience| audience == AUDIENCE) {
            "invalid audience claim (aud)"
        } else if claims.nbf > now + LEEWAY {
            "token not valid yet (nbf)"
        } else if claims.exp < now - LEEWAY {
            "token is expired (exp)"
        } else if claims.iat > now + LEEWAY {
            "token issued in the future (iat)"
        } else {
            return Ok(claims);
        };
        Err(denied(format!(
            "failed to validate the identity token claims: validation failed, {why}"
        )))
    }
}

/// Reads a JSON object of key IDs and certificates in PEM.
pub(crate) fn read_keys(page: &[u8]) -> Result<Keys, String> {
    let key = |(id, text): (String, String)| {
        let block = pem::certificates(text.as_bytes()).ok()?.pop()?;
        Some((id, Certificate::parse(&block.der).ok()?))
    };
    let keys: Option<Keys> = json::<BTreeMap<_, _>>(page)?.into_iter().map(key).collect();
    keys.ok_or_else(|| "unable to unmarshal certificate response: malformed certificate PEM".into())
}
