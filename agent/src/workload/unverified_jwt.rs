//! Reads a token before it is verified, to find the keys that verify it and to explain errors.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::jwt_svid::TOKEN_BYTES_MAX;
use serde_json::{Map, Value};

/// Unverified parts of a JWT-SVID. Missing or malformed parts are empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UnverifiedJwt {
    /// `kid` of the header.
    pub key_id: Option<String>,
    /// Trust domain of the `sub` claim.
    pub trust_domain: Option<TrustDomain>,
    /// The `aud` claim.
    pub audience: Vec<String>,
    /// The `iat` claim.
    pub issued_at: Option<i64>,
    /// The `exp` claim.
    pub expires_at: Option<i64>,
}

impl UnverifiedJwt {
    /// Reads a token. A token above the size limit is not parsed.
    #[must_use]
    pub fn read(token: &str) -> Self {
        if token.len() > TOKEN_BYTES_MAX {
            return Self::default();
        }
        let mut parts = token.split('.').map(part);
        let (header, claims) = (
            parts.next().flatten().unwrap_or_default(),
            parts.next().flatten().unwrap_or_default(),
        );
        let subject = claims.get("sub").and_then(Value::as_str);
        let subject = subject.and_then(|subject| SpiffeId::parse(subject).ok());
        let audience = match claims.get("aud") {
            Some(Value::Array(audience)) => audience.as_slice(),
            Some(one) => std::slice::from_ref(one),
            None => &[],
        };
        let audience = audience.iter().filter_map(Value::as_str);
        Self {
            key_id: header.get("kid").and_then(Value::as_str).map(str::to_owned),
            trust_domain: subject.map(|subject| subject.trust_domain()),
            audience: audience.map(str::to_owned).collect(),
            issued_at: claims.get("iat").and_then(Value::as_i64),
            expires_at: claims.get("exp").and_then(Value::as_i64),
        }
    }
}

fn part(text: &str) -> Option<Map<String, Value>> {
    let json = URL_SAFE_NO_PAD.decode(text).ok()?;
    serde_json::from_slice(&json).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_of_an_invalid_token_is_empty() {
        let encode = |json: &str| URL_SAFE_NO_PAD.encode(json);
        let token = [
            encode(r#"{"kid":"k"}"#),
            encode(r#"{"sub":"spiffe://example.org/a","aud":"db"}"#),
            "signature".to_owned(),
        ];
        let read = UnverifiedJwt::read(&token.join("."));
        assert_eq!(read.key_id.as_deref(), Some("k"));
        assert_eq!(read.trust_domain.expect("a domain").as_str(), "example.org");
        assert_eq!(read.audience, ["db"]);
        for none in ["", ".", "..", "a.b.c", "e30.e30."] {
            assert_eq!(UnverifiedJwt::read(none), UnverifiedJwt::default());
        }
        let long = ".".repeat(TOKEN_BYTES_MAX + 1);
        assert_eq!(UnverifiedJwt::read(&long), UnverifiedJwt::default());
    }
}
