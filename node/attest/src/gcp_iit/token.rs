//! Instance identity tokens: JWTs that Google signs with RS256.

use std::collections::BTreeMap;

use aws_lc_rs::signature::RSA_PKCS1_2048_8192_SHA256;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::attest::gcp_iit::AUDIENCE;
use chancery_identity::pem;
use chancery_identity::pki::{Certificate, SubjectKey};
use serde::Deserialize;
use serde_json::Value;

use crate::AttestError;
use crate::evidence::{Context as _, denied, invalid, json, verify_rsa};

/// Allowed difference between Google's clock and this node's, in seconds.
const LEEWAY: i64 = 60;

/// Google's keys by their IDs.
pub(super) type Keys = BTreeMap<String, SubjectKey>;

/// A token whose signature is not verified yet.
pub(crate) struct Token<'a> {
    key_id: String,
    signed: &'a str,
    claims: Vec<u8>,
    signature: Vec<u8>,
}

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
        let (signed, signature) = text.trim().rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = signed.split_once('.').ok_or(MALFORMED)?;
        let decode = |part| URL_SAFE_NO_PAD.decode(part).map_err(|_| MALFORMED);
        let header: Value = json(&decode(header)?)?;
        if header["alg"] != "RS256" || header.get("crit").is_some() {
            return Err("unexpected signature algorithm or critical header; expected RS256".into());
        }
        Ok(Self {
            key_id: header["kid"].as_str().unwrap_or_default().to_owned(),
            signed,
            claims: decode(claims)?,
            signature: decode(signature)?,
        })
    }

    pub(super) fn verify(&self, keys: &Keys, now: i64) -> Result<Claims, AttestError> {
        const FAILED: &str = "failed to validate the identity token signature";
        let key = keys
            .get(&self.key_id)
            .ok_or("no key with the token's kid")
            .or_invalid(FAILED)?;
        if !verify_rsa(
            key,
            &RSA_PKCS1_2048_8192_SHA256,
            self.signed.as_bytes(),
            &self.signature,
        ) {
            return Err(invalid(format!(
                "{FAILED}: error in cryptographic primitive"
            )));
        }
        let claims: Claims = json(&self.claims).or_invalid(FAILED)?;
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
        Some((id, Certificate::parse(&block.der).ok()?.key().clone()))
    };
    let keys: Option<Keys> = json::<BTreeMap<_, _>>(page)?.into_iter().map(key).collect();
    keys.ok_or_else(|| "unable to unmarshal certificate response: malformed certificate PEM".into())
}
