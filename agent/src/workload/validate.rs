//! ValidateJWTSVID, with the error messages of SPIRE's agent.

use std::collections::BTreeMap;

use chancery_api::workload as api;
use chancery_identity::bundle::Bundle;
use chancery_identity::jwt_svid::{self, ValidateError, Validated};
use prost_types::value::Kind;
use serde_json::Value;
use tonic::Status;

use super::unverified_jwt::UnverifiedJwt;

/// Claims of other trust domains' tokens that are always returned.
const FOREIGN_CLAIMS: [&str; 3] = ["sub", "exp", "aud"];

/// Validates a token for an audience. The first of `bundles` is that of the agent's trust domain.
/// Of other trust domains' tokens, `foreign_claims` are returned besides the standard ones.
///
/// # Errors
/// `InvalidArgument` with the reason.
#[allow(clippy::result_large_err, reason = "gRPC's own")]
pub fn validate<'a>(
    token: &str,
    audience: &str,
    mut bundles: impl Iterator<Item = &'a Bundle>,
    foreign_claims: &[String],
    now: i64,
) -> Result<api::ValidateJwtsvidResponse, Status> {
    let unverified = UnverifiedJwt::read(token);
    let own = bundles.next();
    let own = own.ok_or_else(|| Status::unavailable("the agent has no bundle"))?;
    let bundle = match (&unverified.trust_domain, &unverified.key_id) {
        (Some(domain), Some(_)) if *domain != own.trust_domain => bundles
            .find(|bundle| bundle.trust_domain == *domain)
            .ok_or_else(|| {
                Status::invalid_argument(format!(
                    "no keys found for trust domain {:?}",
                    domain.as_str()
                ))
            })?,
        // A malformed token fails in `jwt_svid::validate`.
        _ => own,
    };
    let keys = bundle.jwt_authorities.iter();
    let keys = keys.map(|key| (key.kid().to_owned(), key.public_key().clone()));
    let keys: BTreeMap<_, _> = keys.collect();
    let validated = jwt_svid::validate(token, &keys, &bundle.trust_domain, audience, now)
        .map_err(|error| Status::invalid_argument(error_message(&error, &unverified, audience)))?;
    let is_own = bundle.trust_domain == own.trust_domain;
    Ok(answer(validated, |claim| {
        is_own || FOREIGN_CLAIMS.contains(&claim) || foreign_claims.iter().any(|c| c == claim)
    }))
}

/// SPIRE's message, if it has more detail than the error.
fn error_message(error: &ValidateError, unverified: &UnverifiedJwt, audience: &str) -> String {
    match error {
        ValidateError::Audience => {
            let found: Vec<_> = unverified
                .audience
                .iter()
                .map(|a| format!("{a:?}"))
                .collect();
            format!(
                "expected audience in [{audience:?}] (audience=[{}])",
                found.join(" ")
            )
        }
        ValidateError::UnknownKey(domain) => format!(
            "public key {:?} not found in trust domain {:?}",
            unverified.key_id.as_deref().unwrap_or_default(),
            domain.as_str()
        ),
        error => error.to_string(),
    }
}

fn answer(validated: Validated, is_allowed: impl Fn(&str) -> bool) -> api::ValidateJwtsvidResponse {
    let claims = validated.claims.into_iter();
    let claims = claims.filter(|(name, _)| is_allowed(name));
    let mut fields: BTreeMap<_, _> = claims.map(|(name, value)| (name, proto(value))).collect();
    // Always a list, even if the token has a single string.
    let audience = validated.audience.into_iter().map(Value::String);
    fields.insert("aud".into(), proto(audience.collect()));
    api::ValidateJwtsvidResponse {
        spiffe_id: validated.id.as_str().to_owned(),
        claims: Some(prost_types::Struct { fields }),
    }
}

fn proto(value: Value) -> prost_types::Value {
    let kind = match value {
        Value::Null => Kind::NullValue(0),
        Value::Bool(b) => Kind::BoolValue(b),
        // Numbers in a `Struct` are 64-bit floats.
        Value::Number(n) => Kind::NumberValue(n.as_f64().unwrap_or(f64::NAN)),
        Value::String(s) => Kind::StringValue(s),
        Value::Array(values) => Kind::ListValue(prost_types::ListValue {
            values: values.into_iter().map(proto).collect(),
        }),
        Value::Object(fields) => Kind::StructValue(prost_types::Struct {
            fields: fields.into_iter().map(|(k, v)| (k, proto(v))).collect(),
        }),
    };
    prost_types::Value { kind: Some(kind) }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::encoding::{AsDer as _, PublicKeyX509Der};
    use aws_lc_rs::error::Unspecified;
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::rsa::KeySize;
    use aws_lc_rs::signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair,
        KeyPair as _, RSA_PKCS1_SHA512, RSA_PSS_SHA384, RsaKeyPair,
    };
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use chancery_api::spire::api::types;
    use chancery_identity::bundle::JwtAuthority;
    use chancery_identity::id::TrustDomain;
    use serde_json::json;

    use super::*;

    const NOW: i64 = 1_800_000_000;

    /// The bundle of a trust domain, and a key that signs tokens for it.
    struct Domain {
        bundle: Bundle,
        key: EcdsaKeyPair,
    }

    #[allow(clippy::disallowed_methods, reason = "keys of a test")]
    fn domain(name: &str) -> Domain {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let spki = rcgen::PublicKeyData::subject_public_key_info(&key);
        let pkcs8 = key.serialize_der();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pkcs8);
        let authority = JwtAuthority::new(&spki, "key".into(), 0, false);
        let domain = TrustDomain::parse(name).expect("a name");
        let domain = Domain {
            bundle: Bundle {
                jwt_authorities: vec![authority.expect("an authority")],
                ..Bundle::new(domain)
            },
            key: key.expect("a key"),
        };
        assert_eq!(domain.key.public_key().as_ref().len(), 65);
        domain
    }

    impl Domain {
        #[allow(clippy::disallowed_methods, reason = "signatures of a test")]
        fn token(&self, key_id: &str, expires_at: i64) -> String {
            let encode = |json: Value| URL_SAFE_NO_PAD.encode(json.to_string());
            let name = self.bundle.trust_domain.as_str();
            let claims = json!({
                "sub": format!("spiffe://{name}/a"), "aud": "db", "exp": expires_at, "role": "x", "more": 1,
            });
            let header = json!({"alg": "ES256", "kid": key_id});
            let input = format!("{}.{}", encode(header), encode(claims));
            let signature = self.key.sign(&SystemRandom::new(), input.as_bytes());
            let signature = URL_SAFE_NO_PAD.encode(signature.expect("signs"));
            format!("{input}.{signature}")
        }
    }

    #[test]
    fn validate_uses_the_bundle_of_the_token_s_trust_domain() {
        let (own, foreign, unknown) = (domain("own"), domain("foreign"), domain("unknown"));
        let validate_token = |token: &str, audience: &str| {
            let bundles = [&own.bundle, &foreign.bundle].into_iter();
            validate(token, audience, bundles, &["role".to_owned()], NOW)
        };
        let claims = |domain: &Domain| {
            let validated_token = validate_token(&domain.token("key", NOW), "db").expect("is good");
            let claims = validated_token.claims.expect("claims").fields;
            assert!(matches!(claims["aud"].kind, Some(Kind::ListValue(_))));
            claims.into_keys().collect::<Vec<_>>()
        };
        assert_eq!(claims(&own), ["aud", "exp", "more", "role", "sub"]);
        assert_eq!(claims(&foreign), ["aud", "exp", "role", "sub"]);

        let past = NOW - jwt_svid::LEEWAY_SECONDS;
        validate_token(&own.token("key", past), "db").expect("is forgiven");
        for (token, audience, expected) in [
            (own.token("key", past - 1), "db", "token has expired"),
            (
                own.token("key", NOW),
                "web",
                r#"expected audience in ["web"] (audience=["db"])"#,
            ),
            (
                unknown.token("key", NOW),
                "db",
                r#"no keys found for trust domain "unknown""#,
            ),
            (
                foreign.token("other", NOW),
                "db",
                r#"public key "other" not found in trust domain "foreign""#,
            ),
            ("x".to_owned(), "db", "token is malformed"),
        ] {
            let status = validate_token(&token, audience).expect_err(expected);
            assert_eq!(status.code(), tonic::Code::InvalidArgument);
            assert_eq!(status.message(), expected);
        }
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "keys of a test")]
    fn validate_accepts_rsa_and_p521_keys_of_other_trust_domains() {
        let random = SystemRandom::new();
        let ec = EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).expect("a key");
        let rsa = RsaKeyPair::generate(KeySize::Rsa2048).expect("a key");
        let spki = |der: Result<PublicKeyX509Der<'static>, Unspecified>| {
            der.expect("has a form").as_ref().to_vec()
        };
        let key = |key_id: &str, public_key| types::JwtKey {
            public_key,
            key_id: key_id.into(),
            ..types::JwtKey::default()
        };
        // As a server sends it.
        let foreign = types::Bundle {
            trust_domain: "foreign".into(),
            jwt_authorities: vec![
                key("ec", spki(ec.public_key().as_der())),
                key("rsa", spki(rsa.public_key().as_der())),
            ],
            ..types::Bundle::default()
        };
        let foreign = chancery_client::wire::bundle(&foreign).expect("is good");
        let own = domain("own");
        for (algorithm, key_id) in [("ES512", "ec"), ("PS384", "rsa"), ("RS512", "rsa")] {
            let encode = |json: Value| URL_SAFE_NO_PAD.encode(json.to_string());
            let input = [
                encode(json!({"alg": algorithm, "kid": key_id})),
                encode(json!({"sub": "spiffe://foreign/a", "aud": "db", "exp": NOW})),
            ];
            let input = input.join(".");
            let mut signature = vec![0; rsa.public_modulus_len()];
            match algorithm {
                "ES512" => {
                    let signed = ec.sign(&random, input.as_bytes()).expect("signs");
                    signature = signed.as_ref().to_vec();
                }
                "PS384" => rsa
                    .sign(&RSA_PSS_SHA384, &random, input.as_bytes(), &mut signature)
                    .expect("signs"),
                _ => rsa
                    .sign(&RSA_PKCS1_SHA512, &random, input.as_bytes(), &mut signature)
                    .expect("signs"),
            }
            let token = format!("{input}.{}", URL_SAFE_NO_PAD.encode(signature));
            let bundles = [&own.bundle, &foreign].into_iter();
            let valid = validate(&token, "db", bundles, &[], NOW).expect(algorithm);
            assert_eq!(valid.spiffe_id, "spiffe://foreign/a");
        }
    }
}
