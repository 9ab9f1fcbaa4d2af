#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, PublicKeyData};
use serde_json::{Value, json};

use super::*;

fn domain() -> TrustDomain {
    TrustDomain::parse("example.org").unwrap()
}

fn root(algorithm: &'static rcgen::SignatureAlgorithm) -> X509Authority {
    let pair = KeyPair::generate_for(algorithm).unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let der = params.self_signed(&pair).unwrap().der().to_vec();
    X509Authority::new(der, false).unwrap()
}

fn jwt(algorithm: &'static rcgen::SignatureAlgorithm, kid: &str) -> JwtAuthority {
    let pair = KeyPair::generate_for(algorithm).unwrap();
    JwtAuthority::new(&pair.subject_public_key_info(), kid.into(), 0, false).unwrap()
}

fn bundle() -> Bundle {
    Bundle {
        x509_authorities: vec![
            root(&rcgen::PKCS_ECDSA_P256_SHA256),
            root(&rcgen::PKCS_RSA_SHA256),
            root(&rcgen::PKCS_ED25519),
        ],
        jwt_authorities: vec![
            jwt(&rcgen::PKCS_ECDSA_P384_SHA384, "b"),
            jwt(&rcgen::PKCS_ECDSA_P521_SHA512, "a"),
            jwt(&rcgen::PKCS_RSA_SHA256, "<c>&"),
        ],
        sequence: 7,
        refresh_hint: 300,
        ..Bundle::new(domain())
    }
}

fn parse(document: &str) -> Result<(Bundle, Vec<ReadError>), ReadError> {
    Bundle::parse_spiffe_json(domain(), document.as_bytes())
}

#[test]
fn to_spiffe_json_equals_spires_output() {
    // The key of RFC 8032 §7.1, test 1: the expected text can be checked by hand.
    let spki = hex::decode(
        "302a300506032b6570032100d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a",
    )
    .unwrap();
    let mut bundle = Bundle::new(domain());
    bundle
        .jwt_authorities
        .push(JwtAuthority::new(&spki, "a&b".into(), 99, true).unwrap());
    bundle.sequence = 3;
    bundle.refresh_hint = 300;
    assert_eq!(
        bundle.to_spiffe_json(),
        r#"{
    "keys": [
        {
            "use": "jwt-svid",
            "kty": "OKP",
            "kid": "a\u0026b",
            "crv": "Ed25519",
            "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"
        }
    ],
    "spiffe_sequence": 3,
    "spiffe_refresh_hint": 300
}"#
    );
    assert_eq!(
        bundle.to_jwks(),
        r#"{
    "keys": [
        {
            "kty": "OKP",
            "kid": "a\u0026b",
            "crv": "Ed25519",
            "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"
        }
    ]
}"#
    );
}

#[test]
fn to_spiffe_json_x509_authority_has_no_key_id() {
    let bundle = bundle();
    let document: Value = serde_json::from_str(&bundle.to_spiffe_json()).unwrap();
    let keys = document["keys"].as_array().unwrap();
    for (key, authority) in keys.iter().zip(&bundle.x509_authorities) {
        assert_eq!(key["use"], "x509-svid");
        assert_eq!(key["x5c"], json!([STANDARD.encode(authority.der())]));
        assert!(key.get("kid").is_none());
    }
    let text = bundle.to_spiffe_json();
    let places: Vec<_> = ["\"use\"", "\"kty\"", "\"crv\"", "\"x\"", "\"y\"", "\"x5c\""]
        .map(|member| text.find(member).unwrap())
        .into();
    assert!(places.is_sorted());
    assert_eq!(keys[1]["e"], "AQAB");
    assert_eq!(keys[3]["kid"], "b");
}

#[test]
fn to_spiffe_json_empty_bundle_has_only_keys() {
    assert_eq!(
        Bundle::new(domain()).to_spiffe_json(),
        "{\n    \"keys\": []\n}"
    );
}

#[test]
fn parse_written_bundle_is_equal() {
    let bundle = bundle();
    assert_eq!(parse(&bundle.to_spiffe_json()), Ok((bundle, vec![])));
}

/// Returns the document of `bundle` with a change to its first key.
fn spoiled(bundle: &Bundle, spoil: impl FnOnce(&mut Value)) -> String {
    let mut document: Value = serde_json::from_str(&bundle.to_spiffe_json()).unwrap();
    spoil(&mut document["keys"][0]);
    document.to_string()
}

#[test]
fn parse_bad_key_is_ignored_and_reported() {
    let x509 = Bundle {
        jwt_authorities: vec![],
        ..bundle()
    };
    let tokens = Bundle {
        x509_authorities: vec![],
        ..bundle()
    };
    let other = STANDARD.encode(root(&rcgen::PKCS_ECDSA_P256_SHA256).der());
    let unknown = |found: &str| ReadError::UnknownUse {
        found: found.into(),
        at: 0,
    };
    let not_a_certificate = ReadError::Root {
        at: 0,
        subject: String::new(),
        error: AuthorityError::Certificate(DerError::Truncated),
    };
    type Spoil = Box<dyn FnOnce(&mut Value)>;
    let set = |member: &'static str, value: Value| -> Spoil {
        Box::new(move |key: &mut Value| key[member] = value)
    };
    let cases: Vec<(&Bundle, Spoil, ReadError)> = vec![
        (&x509, set("use", json!("")), ReadError::NoUse(0)),
        (&x509, set("use", json!("sig")), unknown("sig")),
        (&x509, set("x5c", json!([])), ReadError::NoCertificate(0)),
        (&x509, set("x5c", json!(["a", "b"])), ReadError::BadKey(0)),
        (&x509, set("x5c", json!(["MIIB"])), not_a_certificate),
        (&x509, set("x5c", json!([other])), ReadError::BadKey(0)),
        (&x509, set("kty", json!("oct")), ReadError::BadKey(0)),
        (&x509, set("x", json!("AAAA")), ReadError::BadKey(0)),
        (&tokens, set("kid", json!("")), ReadError::NoKeyId(0)),
        (&tokens, set("kid", json!(7)), ReadError::BadKey(0)),
        (
            &tokens,
            set("crv", json!("secp256k1")),
            ReadError::BadKey(0),
        ),
    ];
    for (bundle, spoil, error) in cases {
        let document = spoiled(bundle, spoil);
        let mut rest = bundle.clone();
        if rest.x509_authorities.is_empty() {
            rest.jwt_authorities.remove(0);
        } else {
            rest.x509_authorities.remove(0);
        }
        assert_eq!(parse(&document), Ok((rest, vec![error.clone()])));

        let mut alone: Value = serde_json::from_str(&document).unwrap();
        alone["keys"].as_array_mut().unwrap().truncate(1);
        assert_eq!(parse(&alone.to_string()), Err(error));
    }
}

#[test]
fn parse_forms_that_go_reads_give_the_same_bundle() {
    let bundle = bundle();
    let clean: Value = serde_json::from_str(&bundle.to_spiffe_json()).unwrap();
    let each_key = |change: &dyn Fn(&mut Value)| {
        let mut document = clean.clone();
        document["keys"]
            .as_array_mut()
            .unwrap()
            .iter_mut()
            .for_each(change);
        document.to_string().into_bytes()
    };
    let each_text = |change: &dyn Fn(&str) -> String| {
        each_key(&|key| {
            for path in ["/x", "/y", "/n", "/e", "/x5c/0"] {
                if let Some(Value::String(text)) = key.pointer_mut(path) {
                    *text = change(text);
                }
            }
        })
    };
    let nulls = each_key(&|key| {
        for name in ["kid", "crv", "alg", "x", "y", "n", "e", "x5c", "x5u", "d"] {
            let members = key.as_object_mut().unwrap();
            members.entry(name).or_insert(Value::Null);
        }
    });
    let wrapped = each_text(&|text| format!("{}\r\n{}\n", &text[..2], &text[2..]));
    // The next character of the alphabet differs only in the lowest bit, which is unused here.
    let unused_bits = each_text(&|text| match text.len() % 4 {
        0 => text.to_owned(),
        _ => {
            let (start, last) = text.split_at(text.len() - 1);
            format!("{start}{}", char::from(last.as_bytes()[0] + 1))
        }
    });
    let text = clean.to_string();
    let upper_case = text
        .replace("\"keys\"", "\"Keys\"")
        .replace("spiffe_", "SPIFFE_");
    let before = |members: &[u8]| [b"{", members, &text.as_bytes()[1..]].concat();
    for (name, document) in [
        ("null members", nulls),
        ("line breaks", wrapped),
        ("unused bits", unused_bits),
        ("upper case", upper_case.into_bytes()),
        ("repeated member", before(b"\"spiffe_sequence\":1,")),
        ("Latin-1", before(b"\"note\":\"M\xfcller\",")),
    ] {
        let parsed = Bundle::parse_spiffe_json(domain(), &document);
        assert_eq!(parsed, Ok((bundle.clone(), vec![])), "{name}");
    }
}

#[test]
fn parse_explained_bad_key_has_its_reason() {
    let other = STANDARD.encode(root(&rcgen::PKCS_ECDSA_P256_SHA256).der());
    for (member, value, reason) in [
        ("x5c", json!(["*"]), "\"x5c\" is not base64"),
        (
            "x5c",
            json!([other]),
            "the key is not that of the certificate in \"x5c\"",
        ),
        ("kty", json!("oct"), "the key type \"oct\" is not supported"),
        (
            "crv",
            json!("P-192"),
            "the curve \"P-192\" is not supported",
        ),
        (
            "x",
            json!("AAAA"),
            "\"x\" and \"y\" must have 32 bytes each",
        ),
        ("y", json!(null), "\"y\" is missing"),
    ] {
        let document = spoiled(&bundle(), |key| key[member] = value);
        let parsed = Bundle::parse_spiffe_json_explained(domain(), document.as_bytes());
        let wanted = format!("key entry 0 is not acceptable: {reason}");
        assert_eq!(parsed.unwrap().1[0].to_string(), wanted);
    }
}

#[test]
fn parse_invalid_document_is_refused() {
    let keys = vec!["{}"; KEYS_MAX + 1].join(",");
    assert_eq!(parse("{}"), Err(ReadError::NoKeys));
    assert_eq!(parse(r#"{"keys": null}"#), Err(ReadError::NoKeys));
    assert!(matches!(parse("[]"), Err(ReadError::Json(_))));
    assert_eq!(
        parse(&format!(r#"{{"keys": [{keys}]}}"#)),
        Err(ReadError::TooManyKeys)
    );
    assert_eq!(
        parse(&" ".repeat(DOCUMENT_BYTES_MAX + 1)),
        Err(ReadError::TooLarge)
    );
}

/// A bundle as another program wrote it: `x5c` has a second certificate.
const TWO_X5C: &str = include_str!("../../../../tests/vectors/bundle-two-x5c.json");
/// A root certificate of X.509 version 1.
const VERSION_1: &str = include_str!("../../../../tests/vectors/x509-v1-root.pem");

#[test]
fn parse_several_certificates_uses_the_first() {
    let marked = format!("\u{feff}{TWO_X5C}");
    let in_utf_16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for document in [TWO_X5C.as_bytes(), marked.as_bytes(), &in_utf_16] {
        let (bundle, ignored) = Bundle::parse_spiffe_json(domain(), document).unwrap();
        assert_eq!(ignored, []);
        let [root] = &bundle.x509_authorities[..] else {
            panic!("{bundle:?}")
        };
        assert_eq!(
            subject(root.der()),
            "CN=Corp Root with URI constraint,O=Corp"
        );
    }
}

#[test]
fn new_authority_of_version_1_works() {
    let [root] = &crate::pem::certificates(VERSION_1.as_bytes()).unwrap()[..] else {
        panic!("one certificate")
    };
    let authority = X509Authority::new(root.der.clone(), false).unwrap();
    let key_id = authority_id(&authority.public_key().ski());
    assert_eq!(authority.authority_id(), key_id);
    assert_eq!(authority.not_after(), 2_113_255_416);
    let mut bundle = Bundle::new(domain());
    bundle.x509_authorities.push(authority);
    assert_eq!(parse(&bundle.to_spiffe_json()), Ok((bundle, vec![])));
}

#[test]
fn parse_keeps_wit_keys_and_skips_duplicates() {
    let mut bundle = bundle();
    bundle.wit_authorities = bundle.jwt_authorities[..1].to_vec();
    let mut document: Value = serde_json::from_str(&bundle.to_spiffe_json()).unwrap();
    let keys = document["keys"].as_array_mut().unwrap();
    keys.push(keys[0].clone());
    assert_eq!(keys[keys.len() - 2]["use"], "wit-svid");
    assert_eq!(parse(&document.to_string()), Ok((bundle, vec![])));
}

#[test]
fn new_authority_unreadable_for_clients_is_refused() {
    assert!(matches!(
        X509Authority::new(vec![0x30, 0], false),
        Err(AuthorityError::Certificate(_))
    ));
    let two = [bundle().x509_authorities[0].der(), &[0x30, 0]].concat();
    assert_eq!(
        X509Authority::new(two.clone(), false),
        Err(AuthorityError::Certificate(DerError::Trailing))
    );
    assert_eq!(split_certificates(&two).unwrap().len(), 2);
    assert_eq!(split_certificates(&[]), Err(DerError::ListLength));
    assert_eq!(
        JwtAuthority::new(&[], String::new(), 0, false),
        Err(AuthorityError::NoKeyId)
    );
    let known = bundle().jwt_authorities.remove(0);
    let named = |bytes| JwtAuthority::new(known.spki_der(), "k".repeat(bytes), 0, false);
    assert!(named(ID_BYTES_MAX).is_ok());
    assert_eq!(named(ID_BYTES_MAX + 1), Err(AuthorityError::IdTooLong));
    assert!(matches!(
        JwtAuthority::new(&[0x30, 0], "k".into(), 0, false),
        Err(AuthorityError::Key(_))
    ));
}

#[test]
fn pem_lines_have_64_characters() {
    let bundle = bundle();
    let pem = bundle.to_pem();
    assert_eq!(pem.matches("-----BEGIN CERTIFICATE-----\n").count(), 3);
    let lines: Vec<&str> = pem_certificate(&[0; 49])
        .lines()
        .map(str::len)
        .map(|length| match length {
            64 => "full",
            4 => "rest",
            27 | 25 => "mark",
            _ => "wrong",
        })
        .collect();
    assert_eq!(lines, ["mark", "full", "rest", "mark"]);
    assert!(pem_certificate(&[0; 48]).ends_with("A\n-----END CERTIFICATE-----\n"));
}

#[test]
fn authority_id_is_the_key_identifier() {
    assert_eq!(authority_id(&[0x0a, 0xff]), "0aff");
    let authority = root(&rcgen::PKCS_ECDSA_P256_SHA256);
    assert_eq!(authority.authority_id().len(), 40);
}

proptest! {
    #[test]
    fn parse_any_text_never_panics(text in r#"[{}\[\]",:a-z0-9 ]{0,64}"#) {
        let _ = parse(&text);
    }

    #[test]
    fn parse_written_key_id_is_equal(kid in "\\PC{1,20}") {
        let mut bundle = Bundle::new(domain());
        bundle.jwt_authorities.push(jwt(&rcgen::PKCS_ED25519, &kid));
        prop_assert_eq!(parse(&bundle.to_spiffe_json()), Ok((bundle, vec![])));
    }
}
