//! Targets for `chancery-identity`: names, requests, certificates, tokens, bundles.

use std::collections::BTreeMap;
use std::str::from_utf8;
use std::sync::LazyLock;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_identity::bundle::{
    Bundle, JwtAuthority, X509Authority, pem as write_pem, split_certificates,
};
use chancery_identity::csr::Csr;
use chancery_identity::entry::{EntryId, validate_hint};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::jws::{self, Unverified};
use chancery_identity::jwt_svid::{self, JwtAlgorithm};
use chancery_identity::key::{KeyError, PublicKey, SignatureAlgorithm};
use chancery_identity::selector::{Selector, SelectorSet};
use chancery_identity::svid_values::{Claim, IpRange, SubjectField, parse_addresses};
use chancery_identity::{access_token, dns, swarm, wag, wit_svid, wpt, x509_svid};
use chancery_identity::{pem as pem_file, pki};

use x509_svid::{Expected, IssuerFacts, Profile, Purpose};

/// The targets of this module.
pub const TARGETS: &[super::Target] = &[
    ("spiffe_id", spiffe_id),
    ("selector", selector),
    ("dns", dns),
    ("entry", entry),
    ("svid_values", svid_values),
    ("csr", csr),
    ("x509", x509),
    ("x509_tbs", x509_tbs),
    ("pki_certificate", pki_certificate),
    ("public_key", public_key),
    ("jwt_svid", jwt_svid),
    ("jwt_claims", jwt_claims),
    ("bundle", bundle),
    ("pem", pem),
];

/// A time at which the corpus's certificates and tokens are valid.
const NOW: i64 = 1_800_000_000;
const KEY_ID: &str = "key-1";
const AUDIENCE: &str = "audience";

/// The generator of P-256, which is the public key of the private key 1.
static POINT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    hex::decode(
        "046b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296\
         4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5",
    )
    .expect("the constant is hex")
});

static SIGNER: LazyLock<EcdsaKeyPair> = LazyLock::new(|| {
    let mut one = [0; 32];
    one[31] = 1;
    EcdsaKeyPair::from_private_key_and_public_key(&ECDSA_P256_SHA256_FIXED_SIGNING, &one, &POINT)
        .expect("1 is a private key and the generator its public key")
});

static KEY: LazyLock<PublicKey> = LazyLock::new(|| {
    let head = "3059301306072a8648ce3d020106082a8648ce3d030107034200";
    let head = hex::decode(head).expect("the constant is hex");
    PublicKey::from_spki_der(&[head, POINT.clone()].concat()).expect("the generator is a key")
});

fn trust_domain() -> TrustDomain {
    TrustDomain::parse("example.org").expect("the constant is a name")
}

/// An id that parses is kept byte for byte, has only allowed characters, and can be rebuilt from
/// its parts.
pub fn spiffe_id(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    let named = TrustDomain::parse_name_or_id(text);
    if let Ok(name) = TrustDomain::parse(text) {
        assert_eq!(name.as_str(), text);
        assert_eq!(named, Ok(name.clone()));
        assert_eq!(TrustDomain::parse_name_or_id(&name.id_string()), Ok(name));
    }
    let Ok(id) = SpiffeId::parse(text) else {
        return;
    };
    assert_eq!(id.as_str(), text);
    assert_eq!(named, Ok(id.trust_domain()));
    assert_eq!(SpiffeId::new(&id.trust_domain(), id.path()), Ok(id.clone()));
    assert!(id.is_member_of(&id.trust_domain()));
    // SPIFFE-ID §2.1, §2.2, implemented a second time.
    assert!(text.len() <= 2048 && text.starts_with("spiffe://"));
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    for segment in id.path().split('/').skip(1) {
        assert!(!matches!(segment, "" | "." | ".."), "{text}");
        assert!(segment.bytes().all(allowed), "{text}");
    }
    let workload = id.require_workload(&id.trust_domain()).is_ok();
    assert!(!workload || !id.path().is_empty() && !id.is_reserved());
    assert!(id.require_agent(&id.trust_domain()).is_err() || id.is_reserved());
}

/// One selector per line: text form and parts agree; the set is sorted, has no duplicates and does
/// not depend on the input order.
pub fn selector(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    let mut all = Vec::new();
    for line in text.split('\n') {
        let Ok(selector) = Selector::parse(line) else {
            continue;
        };
        assert_eq!(selector.to_string(), line);
        assert_eq!(
            Selector::new(selector.kind(), selector.value()).as_ref(),
            Ok(&selector)
        );
        all.push(selector);
    }
    let set = SelectorSet::from(all.clone());
    all.reverse();
    assert_eq!(set, all.iter().cloned().collect());
    assert!(set.as_slice().windows(2).all(|pair| pair[0] < pair[1]));
    assert!(set.is_subset_of(&set) && set.intersects(&set) != set.is_empty());
    assert!(all.iter().all(|selector| set.contains(selector)));
}

/// One name per line. An accepted name is ASCII and within RFC 1035's lengths.
pub fn dns(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    let names: Vec<String> = text.split('\n').map(str::to_owned).collect();
    for name in names.iter().filter(|name| dns::validate(name).is_ok()) {
        assert!(name.is_ascii() && name.len() <= 253);
        assert!(name.split('.').all(|label| (1..=63).contains(&label.len())));
        assert!(!name[1..].contains('*'));
    }
    let overlap = dns::check_wildcard_overlap(&names).is_err();
    let mut reversed = names;
    reversed.reverse();
    assert_eq!(overlap, dns::check_wildcard_overlap(&reversed).is_err());
}

/// The fields that only registration entries have.
pub fn entry(data: &[u8]) {
    let Ok(text) = from_utf8(data) else { return };
    if let Ok(id) = EntryId::parse(text) {
        assert_eq!(id.as_str(), text);
        assert!(text.is_ascii() && (1..=255).contains(&text.len()));
    }
    assert_eq!(validate_hint(text).is_ok(), text.len() <= 1024);
}

/// A CSR that parses has a key that parses separately, and readable names.
pub fn csr(data: &[u8]) {
    let Ok(csr) = Csr::parse(data) else { return };
    let key = csr.public_key();
    assert_eq!(PublicKey::from_spki_der(key.spki_der()).as_ref(), Ok(key));
    let _ = csr.verify_signature();
    assert_eq!(csr.subject_is_empty(), csr.subject_der() == [0x30, 0]);
    if let Ok(names) = csr.requested_names() {
        assert!(names.uris.iter().all(|uri| uri.is_ascii()));
        assert!(names.dns_names.iter().all(|name| name.is_ascii()));
    }
}

/// One or more concatenated certificates from a peer, a file or an upstream CA. No certificate is
/// both a leaf and an authority.
pub fn x509(data: &[u8]) {
    let facts = x509_svid::read_svid(data).ok();
    let authority = IssuerFacts::read(data).ok();
    assert!(facts.is_none() || authority.is_none());
    let known = X509Authority::new(data.to_vec(), false);
    let key = match (&facts, &authority) {
        (Some(facts), _) => {
            assert!(!facts.id.path().is_empty());
            assert!(facts.serial.as_bytes().len() <= 20 && facts.serial.to_string() != "0");
            facts.public_key.clone()
        }
        (_, Some(authority)) => {
            assert!(known.is_ok());
            assert!(!authority.ski().is_empty());
            if let Some(named) = authority.trust_domain() {
                assert!(IssuerFacts::read_for(named, data).is_ok());
            }
            authority.public_key().clone()
        }
        _ => KEY.clone(),
    };
    let id = facts.map_or_else(|| SpiffeId::server(&trust_domain()), |facts| facts.id);
    for profile in profiles() {
        let issuer = authority
            .as_ref()
            .filter(|_| profile != Profile::SelfSignedCa);
        let expected = Expected {
            profile: &profile,
            id: &id,
            public_key: &key,
            issuer,
            now: NOW,
        };
        if let Ok(judged) = x509_svid::check_certificate(data, &expected) {
            assert_eq!(profile.is_ca(), authority.is_some());
            assert_eq!((&judged.id, &judged.public_key), (&id, &key));
        }
    }
    let _ = x509_svid::verify_certificate_signature(data, &key);

    let chain = split_certificates(data).unwrap_or_default();
    assert!(chain.is_empty() || chain.concat() == data);
    let presented: Vec<_> = chain.iter().map(|der| der.as_slice().into()).collect();
    let roots = chain.last().cloned().into_iter().collect::<Vec<_>>();
    let authority = |der: &Vec<u8>| X509Authority::new(der.clone(), false).ok();
    let authorities: Vec<_> = roots.iter().filter_map(authority).collect();
    if let Some(origin) = chancery_identity::pki::origin(&chain, &authorities) {
        assert!(origin.not_after <= origin.root.not_after());
    }
    for purpose in [Purpose::Client, Purpose::Server, Purpose::Either] {
        let proved = x509_svid::verify_chain(&presented, &trust_domain(), &roots, purpose, NOW);
        if let Ok(facts) = proved {
            assert!(facts.id.is_member_of(&trust_domain()));
            assert!((facts.not_before..=facts.not_after).contains(&NOW));
            assert_eq!(Ok(facts), x509_svid::read_svid(&chain[0]));
        }
    }
}

/// To-be-signed bytes: the certificate assembled from them parses, with any issuer name, and gives
/// the same result as the bytes.
pub fn x509_tbs(data: &[u8]) {
    const EMPTY_NAME: &[u8] = &[0x30, 0];
    let assembled = x509_svid::assemble_certificate(data, &[0; 64]);
    let Ok(renamed) = x509_svid::with_issuer(data, EMPTY_NAME) else {
        return;
    };
    let der = assembled.expect("it is a TBSCertificate");
    assert_whole(&der);
    let renamed = x509_svid::assemble_certificate(&renamed, &[0; 64]);
    assert_whole(&renamed.expect("only the issuer changed"));
    let id = x509_svid::read_svid(&der).map(|facts| facts.id);
    let id = id.unwrap_or_else(|_| SpiffeId::of_trust_domain(&trust_domain()));
    for profile in profiles() {
        let expected = Expected {
            profile: &profile,
            id: &id,
            public_key: &KEY,
            issuer: None,
            now: NOW,
        };
        assert_eq!(
            x509_svid::check_tbs(data, &expected),
            x509_svid::check_certificate(&der, &expected)
        );
    }
}

fn assert_whole(der: &[u8]) {
    let verified = x509_svid::verify_certificate_signature(der, &KEY);
    assert!(!matches!(verified, Err(KeyError::Malformed(_))));
}

fn profiles() -> [Profile; 6] {
    [
        Profile::SelfSignedCa,
        Profile::DownstreamCa,
        Profile::Intermediate,
        Profile::Server,
        Profile::Agent,
        Profile::Workload {
            dns_names: vec!["a.example.org".into()],
            ip_addresses: Vec::new(),
        },
    ]
}

/// A key that parses is kept byte for byte, also in a SPIFFE bundle.
pub fn public_key(data: &[u8]) {
    let Ok(key) = PublicKey::from_spki_der(data) else {
        return;
    };
    assert_eq!(key.spki_der(), data);
    assert!(data.ends_with(key.bits()));
    for algorithm in [
        key.certificate_algorithm(),
        SignatureAlgorithm::RsaPssSha384,
        SignatureAlgorithm::EcdsaSha256,
    ] {
        assert!(key.verify(algorithm, b"message", &[1; 64]).is_err());
    }
    let authority = JwtAuthority::new(data, KEY_ID.into(), 0, false);
    let mut bundle = Bundle::new(trust_domain());
    bundle
        .jwt_authorities
        .push(authority.expect("the key parses"));
    assert_reads_back(&bundle);
}

/// An untrusted token, validated with one known key.
pub fn jwt_svid(data: &[u8]) {
    let Ok(token) = from_utf8(data) else { return };
    validate(token);
    validate_typed(token);
}

/// Claims signed with the known key, so that they reach the claims parser.
pub fn jwt_claims(data: &[u8]) {
    let claims = URL_SAFE_NO_PAD.encode(data);
    for typ in [
        "JWT",
        wit_svid::TYPE,
        wpt::TYPE,
        wag::TYPE,
        access_token::TYPE,
    ] {
        let input = format!("{}.{claims}", jws::header(typ, JwtAlgorithm::Es256, KEY_ID));
        let signature = SIGNER
            .sign(&SystemRandom::new(), input.as_bytes())
            .expect("the key signs");
        let token = jwt_svid::assemble(&input, signature.as_ref());
        validate(&token);
        validate_typed(&token);
    }
}

/// As a WIT-SVID, a proof token, a WAG and an access token. It is at most one of them.
fn validate_typed(token: &str) {
    let Ok(parsed) = Unverified::parse(token) else {
        return;
    };
    let confirmation = wit_svid::Confirmation::of(KEY.clone()).expect("the key is on P-256");
    let wit = wit_svid::validate(&parsed, &KEY, &trust_domain(), NOW);
    let is_proof = wpt::validate(token, "", &confirmation, AUDIENCE, NOW).is_ok();
    let is_grant = wag::validate(&parsed, &KEY, NOW).is_ok();
    assert!(is_grant || wag::OwnGrant::validate(&parsed, &KEY, NOW).is_err());
    let is_access = access_token::validate(&parsed, &KEY, NOW).is_ok();
    assert!(
        [wit.is_ok(), is_proof, is_grant, is_access]
            .map(u8::from)
            .iter()
            .sum::<u8>()
            <= 1
    );
    if let Ok(wit) = wit {
        assert!(wit.subject.is_member_of(&trust_domain()) && wit.expires_at > NOW);
        if swarm::Lineage::of("/s", wit.subject.path()).is_some() {
            assert!(swarm::revoked_with(wit.subject.path()).any(|path| path == "/s"));
        }
    }
}

fn validate(token: &str) {
    let keys = BTreeMap::from([(KEY_ID.to_owned(), KEY.clone())]);
    let Ok(valid) = jwt_svid::validate(token, &keys, &trust_domain(), AUDIENCE, NOW) else {
        return;
    };
    assert!(valid.id.is_member_of(&trust_domain()) && !valid.id.path().is_empty());
    assert!(valid.audience.iter().any(|audience| audience == AUDIENCE));
    assert!(valid.expires_at.saturating_add(jwt_svid::LEEWAY_SECONDS) >= NOW);
    // A token that is valid here must not be valid for another trust domain or another audience.
    let other = TrustDomain::parse("example.com").expect("the constant is a name");
    assert!(jwt_svid::validate(token, &keys, &other, AUDIENCE, NOW).is_err());
    assert!(jwt_svid::validate(token, &keys, &trust_domain(), "", NOW).is_err());
    let issued = valid
        .claims
        .get("iat")
        .and_then(|at| at.as_i64())
        .unwrap_or_default();
    let Ok(claims) = jwt_svid::Claims::new(valid.id, valid.audience, issued, valid.expires_at)
    else {
        return;
    };
    let header = jwt_svid::Header::new(JwtAlgorithm::Es256, KEY_ID).expect("a key with an id");
    let ours = jwt_svid::signing_input(&header, &claims);
    let expected = jwt_svid::Expected {
        header: &header,
        claims: &claims,
        authority_not_after: i64::MAX,
        now: NOW - jwt_svid::LEEWAY_SECONDS - 1,
    };
    if let Some((foreign, _)) = token.rsplit_once('.') {
        let _ = jwt_svid::check_signing_input(foreign, &expected);
        assert_eq!(jwt_svid::judge(token, foreign, JwtAlgorithm::Es256), Ok(()));
    }
    assert_eq!(jwt_svid::check_signing_input(&ours, &expected), Ok(()));
}

/// A SPIFFE bundle: writing it and reading it back gives the same value.
pub fn bundle(data: &[u8]) {
    if let Ok((bundle, _)) = Bundle::parse_spiffe_json(trust_domain(), data) {
        assert_reads_back(&bundle);
        let _ = (bundle.to_pem(), bundle.to_jwks(), bundle.roots());
    }
}

/// A PEM file: no line that begins a block is lost, and decoded blocks can be written and read again.
pub fn pem(data: &[u8]) {
    let _ = (pem_file::certificates(data), pem_file::private_key(data));
    let _ = chancery_client::attest::last_svid::lasting_key_in(data);
    let _ = chancery_client::attest::last_svid::former_key_in(data);
    let chain: Vec<_> = pem_file::certificates(data)
        .into_iter()
        .flatten()
        .take(8)
        .map(|found| found.der)
        .collect();
    let limits = pki::ChainLimits::new(&chain, None);
    let _ = (
        limits.describe(),
        limits.check_svids("example.org", data),
        chain.iter().find_map(|der| pki::defect(der)),
    );
    assert!(limits.check_dns_name("web").is_none() || limits.limits_dns_names());
    let Ok(blocks) = pem_file::blocks(data) else {
        return;
    };
    let lines = data.split(|octet| matches!(octet, b'\n' | b'\r'));
    let begun = lines.filter(|line| line.starts_with(b"-----BEGIN "));
    assert!(blocks.len() >= begun.count());
    for (at, block) in blocks.iter().enumerate() {
        assert_eq!(block.number(), at + 1);
        let Ok(der) = block.decode() else { continue };
        // Under this label, PKCS#7 is not unpacked.
        let written = write_pem("X509 CERTIFICATE", &der);
        let read = pem_file::certificates(written.as_bytes()).expect("a written block can be read");
        assert_eq!(read[0].der, *der);
    }
}

fn assert_reads_back(bundle: &Bundle) {
    let written = bundle.to_spiffe_json();
    let read = Bundle::parse_spiffe_json(trust_domain(), written.as_bytes());
    assert_eq!(read, Ok((bundle.clone(), vec![])), "{written}");
}

/// Concatenated node certificates: those that parse are kept byte for byte, and a chain begins at
/// the leaf, ends at a root, and names each issuer in turn. Text that is a subject survives encoding.
pub fn pki_certificate(data: &[u8]) {
    if let Ok(name) = pki::Name::from_openssl(&String::from_utf8_lossy(data)) {
        assert_eq!(pki::Name::parse(&name.to_der_like(&[])), Ok(name));
    }
    let Ok(ders) = split_certificates(data) else {
        let _ = pki::Certificate::parse(data);
        return;
    };
    let read = ders.iter().take(6).map(|der| pki::Certificate::parse(der));
    let Ok(certificates) = read.collect::<Result<Vec<_>, _>>() else {
        return;
    };
    let Some((leaf, others)) = certificates.split_first() else {
        return;
    };
    assert_eq!(leaf.der(), ders[0]);
    let _ = leaf.subject().to_string();
    if let Ok(chains) = pki::chains(leaf, others, others, NOW) {
        assert!(!chains.is_empty());
        for chain in chains {
            assert_eq!(chain[0].der(), leaf.der());
            let root = chain.last().expect("a chain has a leaf");
            assert!(chain.len() == 1 || others.iter().any(|other| other == *root));
        }
    }
    // These signatures are invalid.
    assert!(!leaf.key().verify_pss_sha256(b"message", &[1; 256]));
    assert!(!leaf.key().verify_ecdsa_sha256(b"message", &[1], &[1]));
}

/// A claim, a subject field or an address: its canonical form reads as the same value, and only a rule allows it.
pub fn svid_values(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let rules = [text.to_owned()];
    if let Ok(claim) = Claim::parse(text) {
        assert!(!claim.is_allowed_by(&[]));
        assert!(text.contains('*') || text.contains("\\u") || claim.is_allowed_by(&rules));
        assert_eq!(Claim::parse(&claim.to_string()), Ok(claim));
    }
    if let Ok(field) = SubjectField::parse(text) {
        assert!(text.contains('*') || field.is_allowed_by(&rules));
        assert_eq!(SubjectField::parse(&field.to_string()), Ok(field));
    }
    if let Ok(range) = IpRange::parse(text) {
        assert!(range.is_allowed_by(&rules));
        assert_eq!(IpRange::parse(&range.to_string()), Ok(range));
    }
    if let Ok(addresses) = parse_addresses(&rules) {
        assert!(IpRange::parse(&addresses[0].to_string()).is_ok());
    }
}
