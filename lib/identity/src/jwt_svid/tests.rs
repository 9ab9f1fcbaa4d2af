#![allow(clippy::unwrap_used)]
#![allow(clippy::disallowed_methods)] // keys for tests come from the system's generator

use std::collections::BTreeMap;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING,
    ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384,
    RSA_PKCS1_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA384, RSA_PSS_SHA512, RsaEncoding, RsaKeyPair,
};
use serde_json::{Value, json};

use super::*;
use crate::id::TrustDomain;
use crate::key::{KeyError, KeyKind, PublicKey};

const NOW: i64 = 1_767_225_600;
const KID: &str = "kid-1";

enum Signer {
    Ec(EcdsaKeyPair),
    Rsa(Box<RsaKeyPair>, &'static dyn RsaEncoding),
}

impl Signer {
    fn new(algorithm: JwtAlgorithm) -> (Self, PublicKey) {
        let ec = |signing, kind| {
            let pair = EcdsaKeyPair::generate(signing).unwrap();
            let key = PublicKey::from_point(kind, pair.public_key().as_ref());
            (Signer::Ec(pair), key.unwrap())
        };
        let encoding: &'static dyn RsaEncoding = match algorithm {
            JwtAlgorithm::Es256 => return ec(&ECDSA_P256_SHA256_FIXED_SIGNING, KeyKind::EcP256),
            JwtAlgorithm::Es384 => return ec(&ECDSA_P384_SHA384_FIXED_SIGNING, KeyKind::EcP384),
            JwtAlgorithm::Es512 => return ec(&ECDSA_P521_SHA512_FIXED_SIGNING, KeyKind::EcP521),
            JwtAlgorithm::Rs256 => &RSA_PKCS1_SHA256,
            JwtAlgorithm::Rs384 => &RSA_PKCS1_SHA384,
            JwtAlgorithm::Rs512 => &RSA_PKCS1_SHA512,
            JwtAlgorithm::Ps256 => &RSA_PSS_SHA256,
            JwtAlgorithm::Ps384 => &RSA_PSS_SHA384,
            JwtAlgorithm::Ps512 => &RSA_PSS_SHA512,
        };
        let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        let public = pair.public_key();
        let key = PublicKey::from_rsa_components(
            public.modulus().big_endian_without_leading_zero(),
            public.exponent().big_endian_without_leading_zero(),
        );
        (Signer::Rsa(Box::new(pair), encoding), key.unwrap())
    }

    fn sign(&self, message: &str) -> Vec<u8> {
        let random = SystemRandom::new();
        match self {
            Signer::Ec(pair) => pair
                .sign(&random, message.as_bytes())
                .unwrap()
                .as_ref()
                .to_vec(),
            Signer::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &random, message.as_bytes(), &mut signature)
                    .unwrap();
                signature
            }
        }
    }

    fn token(&self, header: &Value, claims: &Value) -> String {
        let input = format!("{}.{}", encode_part(header), encode_part(claims));
        let signature = self.sign(&input);
        assemble(&input, &signature)
    }
}

fn id() -> SpiffeId {
    SpiffeId::parse("spiffe://example.org/a").unwrap()
}

fn domain() -> TrustDomain {
    id().trust_domain()
}

fn claims() -> Claims {
    Claims::new(
        id(),
        vec!["x".into(), String::new(), "y".into()],
        NOW,
        NOW + 300,
    )
    .unwrap()
}

fn header(algorithm: JwtAlgorithm) -> Header {
    Header::new(algorithm, KID).unwrap()
}

fn expected<'a>(header: &'a Header, claims: &'a Claims) -> Expected<'a> {
    Expected {
        header,
        claims,
        authority_not_after: NOW + 300,
        now: NOW,
    }
}

#[test]
fn signing_input_has_spires_form() {
    let claims = claims()
        .with_issuer(Some("https://issuer".into()))
        .with_jwt_id(Some([0xff; 16]));
    let input = signing_input(&header(JwtAlgorithm::Es256), &claims);
    let parts: Vec<String> = input
        .split('.')
        .map(|part| String::from_utf8(URL_SAFE_NO_PAD.decode(part).unwrap()).unwrap())
        .collect();
    assert_eq!(parts[0], r#"{"alg":"ES256","kid":"kid-1","typ":"JWT"}"#);
    assert_eq!(
        parts[1],
        r#"{"aud":["x","y"],"exp":1767225900,"iat":1767225600,"iss":"https://issuer","jti":"_____________________w","sub":"spiffe://example.org/a"}"#
    );
}

#[test]
fn signing_input_single_audience_is_a_list() {
    let claims = Claims::new(id(), vec!["x".into()], NOW, NOW + 1).unwrap();
    let input = signing_input(&header(JwtAlgorithm::Es256), &claims);
    let body = URL_SAFE_NO_PAD
        .decode(input.split_once('.').unwrap().1)
        .unwrap();
    let body: Value = serde_json::from_slice(&body).unwrap();
    assert_eq!(
        body,
        json!({"aud": ["x"], "exp": NOW + 1, "iat": NOW, "sub": id().as_str()})
    );
}

#[test]
fn judge_accepts_escaped_text() {
    let audience = vec!["a \"b\" \\ c\n".into(), "ü".into()];
    let claims = Claims::new(id(), audience, NOW, NOW + 300)
        .unwrap()
        .with_issuer(Some("\"i\"".into()));
    let header = header(JwtAlgorithm::Es256);
    let input = signing_input(&header, &claims);
    assert_eq!(
        check_signing_input(&input, &expected(&header, &claims)),
        Ok(())
    );
}

#[test]
fn new_claims_without_audience_or_lifetime_are_refused() {
    let new = |audience: &[&str], iat, exp| {
        let audience = audience.iter().map(|aud| (*aud).to_owned()).collect();
        Claims::new(id(), audience, iat, exp).map(|_| ())
    };
    assert_eq!(new(&[], NOW, NOW + 1), Err(ClaimsError::NoAudience));
    assert_eq!(new(&["", ""], NOW, NOW + 1), Err(ClaimsError::NoAudience));
    assert_eq!(
        new(&["a"; AUDIENCES_MAX + 1], NOW, NOW + 1),
        Err(ClaimsError::TooManyAudiences)
    );
    assert_eq!(new(&["a"], NOW, NOW), Err(ClaimsError::Lifetime));
    assert_eq!(new(&["a"], 0, NOW), Err(ClaimsError::Lifetime));
}

#[test]
fn judge_and_validate_accept_every_algorithm() {
    for algorithm in JwtAlgorithm::ALL {
        let (signer, key) = Signer::new(algorithm);
        let claims = claims();
        let header = header(algorithm);
        let input = signing_input(&header, &claims);
        assert_eq!(
            check_signing_input(&input, &expected(&header, &claims)),
            Ok(())
        );
        let signature = signer.sign(&input);
        assert_eq!(algorithm.verify(&key, input.as_bytes(), &signature), Ok(()));
        let token = assemble(&input, &signature);
        assert_eq!(judge(&token, &input, algorithm), Ok(()));
        let keys = BTreeMap::from([(KID.to_owned(), key)]);
        let validated = validate(&token, &keys, &domain(), "y", NOW).unwrap();
        assert_eq!(validated.id, id());
        assert_eq!(validated.audience, ["x", "y"]);
        assert_eq!(validated.expires_at, NOW + 300);
    }
}

#[test]
fn verify_with_another_algorithm_fails() {
    let input = "header.claims";
    for algorithm in JwtAlgorithm::ALL {
        let (signer, key) = Signer::new(algorithm);
        let signature = signer.sign(input);
        for other in JwtAlgorithm::ALL {
            let verified = other.verify(&key, input.as_bytes(), &signature);
            assert_eq!(
                verified.is_ok(),
                other == algorithm,
                "{algorithm:?} {other:?}"
            );
        }
    }
}

#[test]
fn for_key_keeps_the_algorithms_of_released_authorities() {
    for (kind, name) in [
        (KeyKind::EcP256, Some("ES256")),
        (KeyKind::EcP384, Some("ES384")),
        (KeyKind::Rsa { bits: 4096 }, Some("RS256")),
        (KeyKind::EcP521, None),
        (KeyKind::Ed25519, None),
    ] {
        assert_eq!(JwtAlgorithm::for_key(kind).map(JwtAlgorithm::name), name);
    }
}

fn with(base: &Value, field: &str, value: Value) -> Value {
    let mut changed = base.clone();
    changed[field] = value;
    changed
}

#[test]
fn judge_header_other_fields_are_refused() {
    let good = good_header();
    let verdict =
        |header: &Value| judge::judge_header(&encode_part(header), JwtAlgorithm::Es256, KID);
    assert_eq!(verdict(&good), Ok(()));
    for (field, value, violation) in [
        ("alg", json!("ES384"), JwtViolation::Algorithm),
        ("alg", json!("none"), JwtViolation::Algorithm),
        ("kid", json!("other"), JwtViolation::KeyId),
        ("typ", json!("JOSE"), JwtViolation::Type),
        ("crit", json!([]), JwtViolation::Header),
        ("jku", json!("https://x"), JwtViolation::Header),
    ] {
        assert_eq!(verdict(&with(&good, field, value)), Err(violation));
    }
    assert_eq!(
        Header::new(JwtAlgorithm::Es256, ""),
        Err(JwtViolation::KeyId)
    );
}

#[test]
fn judge_violated_rule_has_its_error() {
    let claims = claims();
    let header = header(JwtAlgorithm::Es256);
    let expected = expected(&header, &claims);
    let good = json!({"aud": ["x", "y"], "exp": NOW + 300, "iat": NOW, "sub": id().as_str()});
    let verdict = |header: &Value, body: &Value| {
        let input = format!("{}.{}", encode_part(header), encode_part(body));
        check_signing_input(&input, &expected)
    };
    assert_eq!(verdict(&good_header(), &good), Ok(()));
    let other = with(&good_header(), "kid", json!("other"));
    assert_eq!(verdict(&other, &good), Err(JwtViolation::Header));
    let input = signing_input(&header, &claims);
    assert_eq!(
        check_signing_input(&format!("{input}.x"), &expected),
        Err(JwtViolation::Claims)
    );
    for (field, value, violation) in [
        (
            "sub",
            json!("spiffe://example.org/b"),
            JwtViolation::Subject,
        ),
        ("aud", json!("x"), JwtViolation::Claims),
        ("aud", json!(["x"]), JwtViolation::Audience),
        ("exp", json!(NOW + 301), JwtViolation::Times),
        ("iat", json!(NOW - 1), JwtViolation::Times),
        ("exp", json!(1.5), JwtViolation::Claims),
        ("nbf", json!(NOW), JwtViolation::Claims),
        ("admin", json!(true), JwtViolation::Claims),
        ("iss", json!("x"), JwtViolation::Optional),
        ("jti", json!("x"), JwtViolation::Optional),
    ] {
        let changed = with(&good, field, value);
        assert_eq!(verdict(&good_header(), &changed), Err(violation));
    }
}

#[test]
fn judge_expired_or_outliving_token_is_refused() {
    let claims = claims();
    let header = header(JwtAlgorithm::Es256);
    let input = signing_input(&header, &claims);
    let verdict = |now, authority_not_after| {
        let expected = Expected {
            now,
            authority_not_after,
            ..expected(&header, &claims)
        };
        check_signing_input(&input, &expected)
    };
    assert_eq!(verdict(NOW + 299, NOW + 300), Ok(()));
    assert_eq!(verdict(NOW + 300, NOW + 300), Err(JwtViolation::Expired));
    assert_eq!(
        verdict(NOW, NOW + 299),
        Err(JwtViolation::OutlivesAuthority)
    );
}

#[test]
fn judge_subject_without_path_is_refused() {
    let own = SpiffeId::of_trust_domain(&domain());
    let claims = Claims::new(own, vec!["x".into()], NOW, NOW + 300).unwrap();
    let header = header(JwtAlgorithm::Es256);
    let input = signing_input(&header, &claims);
    assert_eq!(
        check_signing_input(&input, &expected(&header, &claims)),
        Err(JwtViolation::SubjectPath)
    );
}

#[test]
fn judge_malformed_token_or_signature_is_refused() {
    let claims = claims();
    let input = signing_input(&header(JwtAlgorithm::Es256), &claims);
    let verdict = |token: &str| judge(token, &input, JwtAlgorithm::Es256);
    assert_eq!(verdict(&assemble(&input, &[1; 64])), Ok(()));
    assert_eq!(
        verdict(&assemble(&input, &[1; 63])),
        Err(JwtViolation::Signature)
    );
    assert_eq!(
        verdict(&assemble(&input, &[1; 70])),
        Err(JwtViolation::Signature)
    );
    assert_eq!(verdict(&format!("{input}.=")), Err(JwtViolation::Signature));
    assert_eq!(verdict(&input), Err(JwtViolation::Parts));
    assert_eq!(
        verdict(&format!("{input}.a.b")),
        Err(JwtViolation::Signature)
    );
    let other = Header::new(JwtAlgorithm::Es256, "other").unwrap();
    let other = signing_input(&other, &claims);
    assert_eq!(
        verdict(&assemble(&other, &[1; 64])),
        Err(JwtViolation::Parts)
    );
    assert_eq!(verdict("x"), Err(JwtViolation::Parts));
    assert_eq!(
        verdict(&"a".repeat(TOKEN_BYTES_MAX + 1)),
        Err(JwtViolation::TooLarge)
    );
}

/// Validates a token with any header and claims, signed with a valid key.
fn validate_foreign(header: &Value, body: &Value) -> Result<Validated, ValidateError> {
    let (signer, key) = Signer::new(JwtAlgorithm::Es256);
    let keys = BTreeMap::from([(KID.to_owned(), key)]);
    validate(&signer.token(header, body), &keys, &domain(), "x", NOW)
}

fn good_header() -> Value {
    json!({"alg": "ES256", "kid": KID, "typ": "JWT"})
}

fn good_body() -> Value {
    json!({"aud": ["x"], "exp": NOW + 300, "iat": NOW, "sub": id().as_str()})
}

#[test]
fn validate_accepts_other_issuers_tokens() {
    for (field, value) in [
        ("aud", json!("x")),
        ("exp", json!(1_767_225_900.5)),
        ("iss", json!("https://issuer")),
        ("custom", json!({"nested": [1, 2]})),
    ] {
        let mut body = good_body();
        body[field] = value;
        assert!(validate_foreign(&good_header(), &body).is_ok(), "{field}");
    }
    assert!(validate_foreign(&json!({"alg": "ES256", "kid": KID}), &good_body()).is_ok());
    let jose = json!({"alg": "ES256", "kid": KID, "typ": "JOSE", "x": 1});
    assert!(validate_foreign(&jose, &good_body()).is_ok());
}

#[test]
fn validate_bad_header_is_refused() {
    for (header, error) in [
        (json!({"alg": "none", "kid": KID}), ValidateError::Algorithm),
        (
            json!({"alg": "HS256", "kid": KID}),
            ValidateError::Algorithm,
        ),
        (json!({"alg": "ES256"}), ValidateError::NoKeyId),
        (json!({"alg": "ES256", "kid": ""}), ValidateError::NoKeyId),
        (
            json!({"alg": "ES256", "kid": "other"}),
            ValidateError::UnknownKey(domain()),
        ),
        (
            json!({"alg": "ES256", "kid": KID, "typ": "at+jwt"}),
            ValidateError::Type,
        ),
        (
            json!({"alg": "ES256", "kid": KID, "crit": ["b64"]}),
            ValidateError::Critical,
        ),
        (json!({"kid": KID}), ValidateError::Malformed),
        (
            json!({"alg": "RS256", "kid": KID}),
            ValidateError::Signature(KeyError::AlgorithmMismatch),
        ),
    ] {
        assert_eq!(
            validate_foreign(&header, &good_body()),
            Err(error),
            "{header}"
        );
    }
}

#[test]
fn validate_bad_claims_are_refused() {
    let without = |field: &str| {
        let mut body = good_body();
        body.as_object_mut().unwrap().remove(field);
        validate_foreign(&good_header(), &body).map(|_| ())
    };
    assert_eq!(without("exp"), Err(ValidateError::NoExpiry));
    assert_eq!(without("aud"), Err(ValidateError::Audience));
    assert_eq!(without("sub"), Err(ValidateError::NoSubject));
    assert_eq!(without("iat"), Ok(()));
    let with = |field: &str, value: Value| {
        let mut body = good_body();
        body[field] = value;
        validate_foreign(&good_header(), &body).map(|_| ())
    };
    assert_eq!(with("exp", json!(NOW - 60)), Ok(()));
    assert_eq!(with("exp", json!(NOW - 61)), Err(ValidateError::Expired));
    assert_eq!(with("exp", json!("soon")), Err(ValidateError::Malformed));
    assert_eq!(with("exp", json!(1e300)), Err(ValidateError::Malformed));
    assert_eq!(
        with("nbf", json!(NOW + 61)),
        Err(ValidateError::NotYetValid)
    );
    assert_eq!(
        with("iat", json!(NOW + 61)),
        Err(ValidateError::NotYetValid)
    );
    assert_eq!(with("aud", json!(["y"])), Err(ValidateError::Audience));
    assert_eq!(with("aud", json!([1])), Err(ValidateError::Malformed));
    assert_eq!(
        with("sub", json!("alice")),
        Err(ValidateError::Subject(crate::id::IdError::WrongScheme))
    );
    assert!(matches!(
        with("sub", json!("spiffe://example.org")),
        Err(ValidateError::Subject(_))
    ));
    assert_eq!(
        with("sub", json!("spiffe://example.com/a")),
        Err(ValidateError::ForeignTrustDomain(domain()))
    );
}

#[test]
fn validate_changed_token_is_refused() {
    let (signer, key) = Signer::new(JwtAlgorithm::Es256);
    let token = signer.token(&good_header(), &good_body());
    let keys = BTreeMap::from([(KID.to_owned(), key)]);
    let verdict = |token: &str| validate(token, &keys, &domain(), "x", NOW).map(|_| ());
    assert_eq!(verdict(&token), Ok(()));
    let mut more = good_body();
    more["exp"] = json!(NOW + 301);
    let parts: Vec<&str> = token.split('.').collect();
    let changed = format!("{}.{}.{}", parts[0], encode_part(&more), parts[2]);
    assert_eq!(
        verdict(&changed),
        Err(ValidateError::Signature(KeyError::BadSignature))
    );
    assert_eq!(verdict(parts[0]), Err(ValidateError::Malformed));
    assert_eq!(verdict(""), Err(ValidateError::Malformed));
    assert_eq!(
        verdict(&"a".repeat(TOKEN_BYTES_MAX + 1)),
        Err(ValidateError::TooLarge)
    );
    let repeated = br#"{"alg":"none","alg":"ES256","kid":"kid-1"}"#;
    let repeated = format!(
        "{}.{}.{}",
        URL_SAFE_NO_PAD.encode(repeated),
        parts[1],
        parts[2]
    );
    assert_eq!(verdict(&repeated), Err(ValidateError::Malformed));
}
