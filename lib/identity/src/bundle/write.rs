//! Writes bundles as JSON, byte for byte like SPIRE.

use serde::Serialize;
use serde_json::ser::{PrettyFormatter, Serializer};

use super::jwk::Jwk;
use super::{Bundle, JwtAuthority};
use crate::jwt_svid::JwtAlgorithm;

/// Like in go-spiffe, members have this order and are omitted if they are zero.
#[derive(Serialize)]
struct Document {
    keys: Vec<Jwk>,
    #[serde(skip_serializing_if = "is_zero")]
    spiffe_sequence: u64,
    #[serde(skip_serializing_if = "is_not_positive")]
    spiffe_refresh_hint: i64,
}

#[derive(Serialize)]
struct KeySet {
    keys: Vec<Jwk>,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // the form that serde calls
fn is_zero(value: &u64) -> bool {
    *value == 0
}

#[allow(clippy::trivially_copy_pass_by_ref)] // the form that serde calls
fn is_not_positive(value: &i64) -> bool {
    *value <= 0
}

impl Bundle {
    /// The SPIFFE bundle document (§4), indented by four spaces and without a final newline. X.509
    /// authorities come first, then JWT and WIT authorities, each in the order of the bundle. Taint and
    /// expiry are not included. A bundle without keys has an empty list, because `keys` is
    /// mandatory (§4.1.3).
    #[must_use]
    pub fn to_spiffe_json(&self) -> String {
        let x509 = self.x509_authorities.iter().map(|authority| {
            Jwk::of(&authority.public_key())
                .with_use("x509-svid")
                .with_certificate(authority.der())
        });
        let jwt = self.jwt_authorities.iter();
        let jwt = jwt.map(|authority| jwt_key(authority).with_use("jwt-svid"));
        let wit = self.wit_authorities.iter();
        let wit = wit.map(|authority| jwt_key(authority).with_use("wit-svid"));
        to_json(&Document {
            keys: x509.chain(jwt).chain(wit).collect(),
            spiffe_sequence: self.sequence,
            spiffe_refresh_hint: self.refresh_hint,
        })
    }

    /// The JWT authorities as a plain JSON Web Key Set (RFC 7517 §5) for the Workload API, without
    /// `use` and SPIFFE's own members.
    #[must_use]
    pub fn to_jwks(&self) -> String {
        to_json(&KeySet {
            keys: self.jwt_authorities.iter().map(jwt_key).collect(),
        })
    }

    /// The same for OIDC relying parties, some of which require `alg` and `use`.
    #[must_use]
    pub fn to_oidc_jwks(&self) -> String {
        oidc_jwks(&self.jwt_authorities)
    }

    /// The WIT authorities in the form of [`Bundle::to_jwks`].
    #[must_use]
    pub fn to_wit_jwks(&self) -> String {
        to_json(&KeySet {
            keys: self.wit_authorities.iter().map(jwt_key).collect(),
        })
    }
}

/// Keys as a JSON Web Key Set for OIDC relying parties, with `alg` and `use`.
#[must_use]
pub fn oidc_jwks(authorities: &[JwtAuthority]) -> String {
    let keys = authorities.iter().map(|authority| {
        let algorithm = JwtAlgorithm::for_key(authority.public_key().kind());
        jwt_key(authority)
            .with_use("sig")
            .with_algorithm(algorithm.map_or("", JwtAlgorithm::name))
    });
    to_json(&KeySet {
        keys: keys.collect(),
    })
}

fn jwt_key(authority: &JwtAuthority) -> Jwk {
    Jwk::of(authority.public_key()).with_kid(authority.kid())
}

fn to_json(document: &impl Serialize) -> String {
    let mut out = Vec::new();
    let mut serializer =
        Serializer::with_formatter(&mut out, PrettyFormatter::with_indent(b"    "));
    document
        .serialize(&mut serializer)
        .expect("strings and integers always have a JSON form");
    let text = String::from_utf8(out).expect("JSON text is UTF-8");
    escape_like_go(&text)
}

/// Go escapes characters that could end an HTML script element. In this JSON, they can only occur
/// in a key id.
fn escape_like_go(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                out.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => out.push(character),
        }
    }
    out
}
