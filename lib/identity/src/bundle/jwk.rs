//! JSON Web Keys (RFC 7517, RFC 7518 §6, RFC 8037 §2).

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::key::{KeyKind, PublicKey, coordinate_bytes};

/// One key, with the fields in go-jose's order.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Jwk {
    #[serde(rename = "use", default, skip_serializing_if = "String::is_empty")]
    pub(crate) usage: String,
    #[serde(default)]
    pub(crate) kty: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) kid: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    crv: String,
    /// Bundles ignore it, whatever its JSON type: there a key's kind decides what it signs with.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    alg: Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    x: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    y: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    n: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    e: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) x5c: Vec<String>,
}

const CURVES: [(KeyKind, &str); 3] = [
    (KeyKind::EcP256, "P-256"),
    (KeyKind::EcP384, "P-384"),
    (KeyKind::EcP521, "P-521"),
];

impl Jwk {
    pub(crate) fn of(key: &PublicKey) -> Self {
        let encode = |bytes: &[u8]| Some(URL_SAFE_NO_PAD.encode(bytes));
        if let Some((n, e)) = key.rsa_components() {
            return Jwk {
                kty: "RSA".into(),
                n: encode(n),
                e: encode(e),
                ..Jwk::default()
            };
        }
        match (coordinate_bytes(key.kind()), curve_name(key.kind())) {
            (Some(size), Some(curve)) => {
                // An uncompressed point: 0x04, then both coordinates in full length.
                let (x, y) = key.bits()[1..].split_at(size);
                Jwk {
                    kty: "EC".into(),
                    crv: curve.into(),
                    x: encode(x),
                    y: encode(y),
                    ..Jwk::default()
                }
            }
            _ => Jwk {
                kty: "OKP".into(),
                crv: "Ed25519".into(),
                x: encode(key.bits()),
                ..Jwk::default()
            },
        }
    }

    /// Adds the certificate of an X.509 authority: `x5c` with exactly one.
    pub(crate) fn with_certificate(mut self, der: &[u8]) -> Self {
        self.x5c = vec![STANDARD.encode(der)];
        self
    }

    /// Adds the purpose of the key (SPIFFE Trust Domain and Bundle §4.2.2).
    pub(crate) fn with_use(mut self, usage: &str) -> Self {
        usage.clone_into(&mut self.usage);
        self
    }

    /// Adds the algorithm of JWTs that the key signs.
    pub(crate) fn with_algorithm(mut self, algorithm: &'static str) -> Self {
        if !algorithm.is_empty() {
            self.alg = algorithm.into();
        }
        self
    }

    /// The algorithm that the key signs with; empty if it names none.
    pub(crate) fn algorithm(&self) -> &str {
        self.alg.as_str().unwrap_or_default()
    }

    /// Adds the id by which tokens refer to the key.
    pub(crate) fn with_kid(mut self, kid: &str) -> Self {
        kid.clone_into(&mut self.kid);
        self
    }

    /// Parses the key; `None` if it is malformed, too weak or of an unknown kind.
    pub(crate) fn public_key(&self) -> Option<PublicKey> {
        self.parse_key().ok()
    }

    /// Parses the key, or says what is wrong with it.
    pub(crate) fn parse_key(&self) -> Result<PublicKey, String> {
        let decode = |name: &str, member: &Option<String>| {
            let text = member.as_ref().ok_or(format!("\"{name}\" is missing"))?;
            let bytes = URL_SAFE_NO_PAD.decode(text);
            bytes.map_err(|_| format!("\"{name}\" is not base64url"))
        };
        let unknown_curve = || format!("the curve {:?} is not supported", self.crv);
        let key = match self.kty.as_str() {
            "EC" => {
                let curve = CURVES.iter().find(|(_, name)| *name == self.crv);
                let (kind, _) = curve.ok_or_else(unknown_curve)?;
                let (x, y) = (decode("x", &self.x)?, decode("y", &self.y)?);
                let size = coordinate_bytes(*kind).ok_or_else(unknown_curve)?;
                // RFC 7518 §6.2.1.2: coordinates have the full length for their curve.
                if x.len() != size || y.len() != size {
                    return Err(format!("\"x\" and \"y\" must have {size} bytes each"));
                }
                PublicKey::from_point(*kind, &[&[0x04], &x[..], &y[..]].concat())
            }
            "RSA" => PublicKey::from_rsa_components(&decode("n", &self.n)?, &decode("e", &self.e)?),
            "OKP" if self.crv == "Ed25519" => {
                PublicKey::from_point(KeyKind::Ed25519, &decode("x", &self.x)?)
            }
            "OKP" => return Err(unknown_curve()),
            other => return Err(format!("the key type {other:?} is not supported")),
        };
        key.map_err(|error| error.to_string())
    }
}

fn curve_name(kind: KeyKind) -> Option<&'static str> {
    CURVES
        .iter()
        .find(|(known, _)| *known == kind)
        .map(|(_, name)| *name)
}
