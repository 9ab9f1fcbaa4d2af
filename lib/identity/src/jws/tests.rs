//! WIT-SVIDs, proof tokens and WAGs, signed and validated.
#![allow(clippy::unwrap_used)]

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::id::{SpiffeId, TrustDomain};
use crate::jwt_svid::assemble;
use crate::swarm::{self, Lineage, Membership};
use crate::wit_svid::Confirmation;
use crate::{wag, wit_svid, wpt};

const NOW: i64 = 1_800_000_000;
const URL: &str = "https://tools.example/call";

struct Key(EcdsaKeyPair);

impl Key {
    fn new() -> Self {
        Self(EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap())
    }

    fn public(&self) -> PublicKey {
        PublicKey::from_spki_der(self.0.public_key().as_der().unwrap().as_ref()).unwrap()
    }

    #[allow(clippy::disallowed_methods, reason = "ECDSA needs random bytes")]
    fn sign(&self, input: &str) -> String {
        let signature = self.0.sign(&SystemRandom::new(), input.as_bytes());
        assemble(input, signature.unwrap().as_ref())
    }

    fn token(&self, typ: &str, claims: &Value) -> String {
        self.sign(&signing_input(
            &header(typ, JwtAlgorithm::Es256, "k"),
            claims,
        ))
    }
}

fn wit_claims(workload: &Key) -> wit_svid::Claims {
    wit_svid::Claims {
        subject: SpiffeId::parse("spiffe://example.org/web").unwrap(),
        confirmation: Confirmation::of(workload.public()).unwrap(),
        issued_at: NOW,
        expires_at: NOW + 60,
        issuer: None,
        token_id: Some("j".into()),
        swarm: Some(Membership {
            name: "s".into(),
            instance: 1,
            minter: "local".into(),
            end: NOW + 600,
            depth: 2,
            audiences: Vec::new(),
            resources: Vec::new(),
            scopes: vec!["read".into()],
            extension: None,
        }),
    }
}

fn wit_input(claims: &wit_svid::Claims) -> String {
    let header = header(wit_svid::TYPE, JwtAlgorithm::Es256, "k");
    claims.signing_input(&header).unwrap()
}

fn validate_wit(token: &str, authority: &Key) -> Result<wit_svid::Claims, TokenError> {
    let trust_domain = TrustDomain::parse("example.org").unwrap();
    let token = Unverified::parse(token)?;
    wit_svid::validate(&token, &authority.public(), &trust_domain, NOW)
}

#[test]
fn wit_validate_each_violation_is_refused() {
    let (authority, claims) = (Key::new(), wit_claims(&Key::new()));
    let input = wit_input(&claims);
    assert_eq!(
        validate_wit(&authority.sign(&input), &authority),
        Ok(claims)
    );
    let forged = validate_wit(&Key::new().sign(&input), &authority);
    assert_eq!(forged, Err(TokenError::Signature));

    let good: Value = claims_of_input(&input).unwrap();
    let as_jwt = validate_wit(&authority.token("JWT", &good), &authority);
    assert_eq!(as_jwt, Err(TokenError::Type(wit_svid::TYPE)));
    type Change = fn(&mut Value);
    let cases: [(Change, TokenError); 6] = [
        (|c| c["aud"] = json!([]), TokenError::Claim("aud")),
        (|c| c["exp"] = json!(NOW), TokenError::Expired),
        (
            |c| c["sub"] = json!("spiffe://other.org/web"),
            TokenError::Claim("sub"),
        ),
        (
            |c| c["cnf"]["jwk"]["alg"] = json!("RS256"),
            TokenError::Claim("cnf"),
        ),
        (
            |c| c["cnf"]["jwk"]["alg"] = Value::Null,
            TokenError::Claim("cnf"),
        ),
        (|c| c["cnf"] = Value::Null, TokenError::Claims),
    ];
    for (change, expected) in cases {
        let mut claims = good.clone();
        change(&mut claims);
        let token = authority.token(wit_svid::TYPE, &claims);
        assert_eq!(validate_wit(&token, &authority), Err(expected));
    }
}

#[test]
fn wpt_validate_each_violation_is_refused() {
    let workload = Key::new();
    let confirmation = Confirmation::of(workload.public()).unwrap();
    let validate = |signer: &Key, wit: &str, audience: &str, ttl: i64| {
        let claims = wpt::Claims::new(wit, audience, NOW + ttl, [7; 16]);
        let token = signer.sign(&claims.signing_input(JwtAlgorithm::Es256));
        wpt::validate(&token, "wit", &confirmation, URL, NOW).map(drop)
    };
    assert_eq!(validate(&workload, "wit", URL, 60), Ok(()));
    assert_eq!(
        validate(&Key::new(), "wit", URL, 60),
        Err(TokenError::Signature)
    );
    assert_eq!(
        validate(&workload, "other", URL, 60),
        Err(TokenError::Claim("wth"))
    );
    assert_eq!(
        validate(&workload, "wit", "https://x", 60),
        Err(TokenError::Claim("aud"))
    );
    assert_eq!(validate(&workload, "wit", URL, 0), Err(TokenError::Expired));
    assert_eq!(
        validate(&workload, "wit", URL, 361),
        Err(TokenError::Claim("exp"))
    );
}

#[test]
fn wpt_validate_for_request_refuses_a_proof_of_another_request() {
    let workload = Key::new();
    let confirmation = Confirmation::of(workload.public()).unwrap();
    let request = wpt::request_hash("/Renew", b"key");
    let validate = |chancery_request| {
        let bound = wpt::BoundClaims {
            claims: wpt::Claims::new("wit", URL, NOW + 60, [7; 16]),
            chancery_request,
        };
        let token = workload.sign(&bound.signing_input(JwtAlgorithm::Es256));
        // Receivers that do not know the claim ignore it.
        wpt::validate(&token, "wit", &confirmation, URL, NOW).unwrap();
        wpt::validate_for_request(&token, "wit", &confirmation, URL, &request, NOW)
            .map(|bound| bound.chancery_request.is_some())
    };
    assert_eq!(validate(None), Ok(false));
    assert_eq!(validate(Some(request.clone())), Ok(true));
    for other in [
        wpt::request_hash("/Mint", b"key"),
        wpt::request_hash("/Renew", b"other key"),
        String::new(),
    ] {
        let refused = Err(TokenError::Claim("chancery_request"));
        assert_eq!(validate(Some(other)), refused);
    }
}

#[test]
fn wag_signing_input_has_the_claims_of_the_draft() {
    let expected = json!({
        "aud": URL, "exp": NOW + 1, "iat": NOW, "iss": "https://i", "jti": "j", "resource": [],
        "scope": "a b", "sub": "s",
    });
    let mut claims: wag::Claims = serde_json::from_value(expected.clone()).unwrap();
    let (authority, header) = (Key::new(), header(wag::TYPE, JwtAlgorithm::Es256, "k"));
    let input = claims.signing_input(&header).unwrap();
    assert_eq!(claims_of_input::<Value>(&input), Ok(expected));
    let token = authority.sign(&input);
    let at = |now| wag::validate(&Unverified::parse(&token)?, &authority.public(), now);
    assert_eq!(
        (at(NOW), at(NOW + 1)),
        (Ok(claims.clone()), Err(TokenError::Expired))
    );
    claims.iss.clear();
    assert_eq!(claims.signing_input(&header), Err(TokenError::Claim("iss")));
}

#[test]
fn parse_unsafe_header_is_refused() {
    let parse = |header: Value| Unverified::parse(&format!("{}.e30.", encode(&header))).err();
    assert_eq!(parse(json!({"alg": "none"})), Some(TokenError::Algorithm));
    assert_eq!(parse(json!({"alg": "HS256"})), Some(TokenError::Algorithm));
    assert_eq!(
        parse(json!({"alg": "ES256", "crit": ["x"]})),
        Some(TokenError::Critical)
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn wit_validate_any_changed_character_is_refused(at: prop::sample::Index, with in "[!-~]") {
        let authority = Key::new();
        let token = authority.sign(&wit_input(&wit_claims(&authority)));
        let (mut changed, at) = (token.clone(), at.index(token.len()));
        changed.replace_range(at..=at, &with);
        prop_assert_eq!(validate_wit(&changed, &authority).is_ok(), changed == token);
    }

    #[test]
    fn lineage_of_minted_path_has_its_task_and_generation(
        task in "[a-zA-Z0-9_-]{1,20}",
        agents in prop::collection::vec(any::<[u8; 16]>(), 1..5),
    ) {
        let segments: Vec<_> = agents.iter().copied().map(swarm::segment).collect();
        let path = format!("/s/{task}/{}", segments.join("/"));
        let generation = agents.len() as u32;
        prop_assert_eq!(Lineage::of("/s", &path), Some(Lineage { task: &task, generation }));
        prop_assert_eq!(Lineage::of("/s", &path[..path.len() - 1]), None);
        prop_assert_eq!(swarm::ancestors(&path).count(), agents.len() + 2);
        prop_assert!(swarm::ancestors(&path).all(|above| swarm::is_within(&path, above)));
        prop_assert!(!swarm::is_within(&path, &path[..path.len() - 1]));
    }

    #[test]
    fn segment_depends_on_every_random_bit(random: u128, bit in 0..128) {
        let [one, other] = [random, random ^ (1_u128 << bit)].map(|r| swarm::segment(r.to_be_bytes()));
        prop_assert_ne!(one, other);
    }
}
