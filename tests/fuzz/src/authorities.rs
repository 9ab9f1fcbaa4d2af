//! Answers of Vault, and of the plugins that take part in signing.

use chancery_hsm::{KeyType, PublicKeyInfo, Signature};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::jwt_svid::{
    Claims, Expected, Header, JwtAlgorithm, check_composed_input, composed_signing_input,
};
use chancery_identity::x509_svid::CHAIN_CERTIFICATES_MAX;
use chancery_issuance::composer::{attributes, claims};
use chancery_issuance::issue::Subject;
use chancery_issuance::upstream::{Minted, plugin, vault};
use prost::Message;

/// The targets of this module.
pub const TARGETS: &[super::Target] = &[
    ("vault_answer", vault_answer),
    ("ca_plugin_answer", ca_plugin_answer),
];

/// A P-256 key whose point is the curve's generator.
const PUBLIC_KEY: &str = "3059301306072a8648ce3d020106082a8648ce3d03010703420004\
    6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296\
    4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5";

fn trust_domain() -> TrustDomain {
    TrustDomain::parse("example.org").expect("valid")
}

fn check_minted(minted: &Minted) {
    assert!((1..=CHAIN_CERTIFICATES_MAX).contains(&minted.chain.len()));
    assert!(!minted.bundle.x509_authorities.is_empty());
}

/// An accepted CA has a bounded chain and a root. Error messages are one line.
pub fn vault_answer(data: &[u8]) {
    if let Ok(minted) = vault::answer::minted(data, &trust_domain()) {
        check_minted(&minted);
    }
    if let Ok(Some(bundle)) = vault::answer::root(data, &trust_domain()) {
        assert_eq!(bundle.x509_authorities.len(), 1);
    }
    drop(vault::answer::token(data));
    assert!(!vault::answer::errors(data).contains(char::is_control));
}

/// The bytes as each answer: a CA has a bounded chain and a root, a subject is a valid name, a token
/// keeps its subject, and no signature verifies.
pub fn ca_plugin_answer(data: &[u8]) {
    if let Some(Ok(minted)) = decode(data).map(|m| plugin::answer::minted(m, &trust_domain())) {
        check_minted(&minted);
    }
    let ca = decode(data).map(|answer| attributes::read_ca(&answer));
    let svid = decode(data).map(|answer| attributes::read_svid(&answer));
    for composition in [ca, svid].into_iter().flatten().flatten() {
        if let Ok(name) = composition.subject.to_name_der() {
            let read = Subject::from_name_der(&name);
            assert!(read.is_ok() || !composition.subject.extra_names.is_empty());
        }
    }
    if let Some(Ok(composed)) = decode(data).map(|answer| claims::read(&answer)) {
        let id = SpiffeId::new(&trust_domain(), "/web").expect("valid");
        let expected = Expected {
            header: &Header::new(JwtAlgorithm::Es256, "key").expect("valid"),
            claims: &Claims::new(id.clone(), vec!["db".into()], 1_000, 1_300).expect("valid"),
            authority_not_after: 2_000,
            now: 1_000,
        };
        let input = composed_signing_input(expected.header, &composed);
        if let Ok(checked) = check_composed_input(&input, &expected) {
            assert_eq!(composed["sub"], id.as_str());
            assert!((1_001..=2_000).contains(&checked.expires_at()));
        }
    }
    let key = PublicKeyInfo {
        spki_der: hex::decode(PUBLIC_KEY).expect("valid"),
        key_type: KeyType::EcP256,
    };
    assert!(Signature::from_der_verified(&key, b"never signed", data).is_none());
}

fn decode<M: Message + Default>(data: &[u8]) -> Option<M> {
    M::decode(data).ok()
}
