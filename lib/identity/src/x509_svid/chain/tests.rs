#![allow(clippy::unwrap_used)]

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
};

use super::*;
use crate::der::{encode, tag};
use crate::x509_svid::{IssuerFacts, verify_certificate_signature};

/// 2026-06-01T00:00:00Z, when all certificates of these tests are valid.
const NOW: i64 = 1_780_272_000;
const ID: &str = "spiffe://example.org/a";

fn domain() -> TrustDomain {
    TrustDomain::parse("example.org").unwrap()
}

fn uri(text: &str) -> SanType {
    SanType::URI(text.try_into().unwrap())
}

fn params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(2026, 1, 1);
    params.not_after = date_time_ymd(2027, 1, 1);
    params
}

fn leaf_params() -> CertificateParams {
    let mut params = params();
    params.subject_alt_names = vec![uri(ID)];
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    params
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = params();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(rcgen::DnType::OrganizationName, name);
    params.subject_alt_names = vec![uri("spiffe://example.org")];
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

struct Authority {
    der: Vec<u8>,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn root(params: CertificateParams) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let der = params.self_signed(&key).unwrap().der().to_vec();
        Authority {
            der,
            issuer: Issuer::new(params, key),
        }
    }

    fn below(&self, params: CertificateParams) -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let der = params.signed_by(&key, &self.issuer).unwrap().der().to_vec();
        Authority {
            der,
            issuer: Issuer::new(params, key),
        }
    }

    fn sign(&self, params: &CertificateParams) -> Vec<u8> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.signed_by(&key, &self.issuer).unwrap().der().to_vec()
    }
}

fn verify(
    chain: &[&[u8]],
    roots: &[&Authority],
    purpose: Purpose,
    now: i64,
) -> Result<Facts, VerifyError> {
    let chain: Vec<CertificateDer<'_>> = chain.iter().map(|der| (*der).into()).collect();
    let roots: Vec<Vec<u8>> = roots.iter().map(|root| root.der.clone()).collect();
    verify_chain(&chain, &domain(), &roots, purpose, now)
}

/// Verifies one leaf under a valid root.
fn verify_leaf(params: &CertificateParams) -> Result<SpiffeId, VerifyError> {
    let root = Authority::root(ca_params("root"));
    let leaf = root.sign(params);
    verify(&[&leaf], &[&root], Purpose::Either, NOW).map(|facts| facts.id)
}

#[test]
fn verify_chain_valid_chain_returns_its_id() {
    let root = Authority::root(ca_params("root"));
    let intermediate = root.below(ca_params("intermediate"));
    let leaf = intermediate.sign(&leaf_params());
    let unrelated = Authority::root(ca_params("unrelated"));
    let facts = verify(
        &[&leaf, &intermediate.der],
        &[&unrelated, &root],
        Purpose::Client,
        NOW,
    )
    .unwrap();
    assert_eq!(facts.id.as_str(), ID);
    assert_eq!(facts.not_before, 1_767_225_600);
    assert_eq!(facts.not_after, 1_798_761_600);
    assert!(facts.aki.is_some());
}

#[test]
fn verify_certificate_signature_other_key_fails() {
    let root = Authority::root(ca_params("root"));
    let other = Authority::root(ca_params("root"));
    let key = |authority: &Authority| {
        IssuerFacts::read(&authority.der)
            .unwrap()
            .public_key()
            .clone()
    };
    let mut leaf = root.sign(&leaf_params());
    assert_eq!(verify_certificate_signature(&leaf, &key(&root)), Ok(()));
    let refused = Err(KeyError::BadSignature);
    assert_eq!(verify_certificate_signature(&leaf, &key(&other)), refused);
    let uri = leaf
        .windows(9)
        .position(|bytes| bytes == b"spiffe://")
        .unwrap();
    leaf[uri + 9] ^= 1;
    assert_eq!(verify_certificate_signature(&leaf, &key(&root)), refused);
}

#[test]
fn verify_chain_unknown_root_avoids_gos_text() {
    let root = Authority::root(ca_params("root"));
    let same_name = Authority::root(ca_params("root"));
    let other_name = Authority::root(ca_params("other"));
    let leaf = root.sign(&leaf_params());
    for roots in [&[][..], &[&same_name], &[&other_name]] {
        let error = verify(&[&leaf], roots, Purpose::Client, NOW).unwrap_err();
        assert!(matches!(error, VerifyError::UnknownIssuer(_)), "{error:?}");
        assert!(
            !error
                .to_string()
                .contains("certificate signed by unknown authority")
        );
    }
}

#[test]
fn verify_chain_skips_unreadable_roots() {
    let root = Authority::root(ca_params("root"));
    let leaf = root.sign(&leaf_params());
    let roots = [b"junk".to_vec(), root.der.clone()];
    let chain = [leaf.as_slice().into()];
    assert!(verify_chain(&chain, &domain(), &roots, Purpose::Either, NOW).is_ok());
}

#[test]
fn verify_chain_includes_first_and_last_second() {
    let root = Authority::root(ca_params("root"));
    let mut params = leaf_params();
    params.not_after = date_time_ymd(2026, 6, 1);
    let leaf = root.sign(&params);
    let at = |now| verify(&[&leaf], &[&root], Purpose::Either, now).map(|facts| facts.not_after);
    assert_eq!(at(NOW), Ok(NOW));
    assert_eq!(at(NOW + 1), Err(VerifyError::Expired));
    assert_eq!(at(1_767_225_600), Ok(NOW));
    assert_eq!(at(1_767_225_599), Err(VerifyError::NotYetValid));
    assert_eq!(at(-1), Err(VerifyError::Clock));
}

#[test]
fn verify_chain_signing_leaf_is_refused() {
    let mut ca = leaf_params();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    assert_eq!(verify_leaf(&ca), Err(VerifyError::LeafIsCa));
    for usage in [KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign] {
        let mut params = leaf_params();
        params.key_usages.push(usage);
        assert_eq!(verify_leaf(&params), Err(VerifyError::LeafSigns));
    }
}

#[test]
fn verify_chain_wrong_uri_names_are_refused() {
    let with = |names: &[&str]| {
        let mut params = leaf_params();
        params.subject_alt_names = names.iter().map(|name| uri(name)).collect();
        verify_leaf(&params)
    };
    assert_eq!(with(&[]), Err(VerifyError::UriCount(0)));
    assert_eq!(with(&[ID, ID]), Err(VerifyError::UriCount(2)));
    assert!(matches!(
        with(&["https://example.org/a"]),
        Err(VerifyError::Id(_))
    ));
    assert!(matches!(
        with(&["spiffe://example.org"]),
        Err(VerifyError::EmptyPath(_))
    ));
    let error = with(&["spiffe://example.com/a"]).unwrap_err();
    assert_eq!(
        error.to_string(),
        r#""spiffe://example.com/a" is not a member of trust domain "example.org""#
    );
    let mut beside = leaf_params();
    beside
        .subject_alt_names
        .push(SanType::DnsName("a.example.org".try_into().unwrap()));
    assert!(verify_leaf(&beside).is_ok());
}

#[test]
fn verify_chain_checks_extended_key_usage_if_present() {
    let root = Authority::root(ca_params("root"));
    let mut params = leaf_params();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let client_only = root.sign(&params);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning];
    let neither = root.sign(&params);
    params.extended_key_usages = vec![];
    let absent = root.sign(&params);
    let good = |leaf: &[u8], purpose| verify(&[leaf], &[&root], purpose, NOW).is_ok();
    for (purpose, client_only_fits) in [
        (Purpose::Client, true),
        (Purpose::Either, true),
        (Purpose::Server, false),
    ] {
        assert_eq!(good(&client_only, purpose), client_only_fits);
        assert!(!good(&neither, purpose));
        assert!(good(&absent, purpose));
    }
}

#[test]
fn verify_chain_intermediate_without_cert_sign_is_refused() {
    let root = Authority::root(ca_params("root"));
    let mut params = ca_params("intermediate");
    params.key_usages = vec![KeyUsagePurpose::CrlSign];
    let intermediate = root.below(params);
    let leaf = intermediate.sign(&leaf_params());
    assert_eq!(
        verify(&[&leaf, &intermediate.der], &[&root], Purpose::Either, NOW),
        Err(VerifyError::Intermediate(CaError::CannotSign))
    );

    let mut params = ca_params("leaf as issuer");
    params.is_ca = IsCa::ExplicitNoCa;
    let not_ca = root.below(params);
    let leaf = not_ca.sign(&leaf_params());
    let verdict = verify(&[&leaf, &not_ca.der], &[&root], Purpose::Either, NOW);
    assert!(matches!(verdict, Err(VerifyError::Path(_))));
}

#[test]
fn verify_chain_checks_size_first() {
    let junk: &[u8] = b"x";
    assert_eq!(
        verify(&[], &[], Purpose::Either, NOW),
        Err(VerifyError::EmptyChain)
    );
    assert_eq!(
        verify(
            &[junk; CHAIN_CERTIFICATES_MAX + 1],
            &[],
            Purpose::Either,
            NOW
        ),
        Err(VerifyError::TooLarge)
    );
    let large = vec![0; CERTIFICATE_BYTES_MAX + 1];
    assert_eq!(
        verify(&[&large], &[], Purpose::Either, NOW),
        Err(VerifyError::TooLarge)
    );
    assert_eq!(read_svid(&large), Err(VerifyError::TooLarge));
}

fn critical(arcs: &[u64], value: Vec<u8>) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(arcs, value);
    extension.set_criticality(true);
    extension
}

/// permittedSubtrees [0] { { uniformResourceIdentifier `host` } }
fn only_uris_of(host: &str) -> CustomExtension {
    let name = encode(tag::primitive(6), &[host.as_bytes()]);
    let subtree = encode(tag::SEQUENCE, &[&name]);
    let permitted = encode(tag::constructed(0), &[&subtree]);
    critical(&[2, 5, 29, 30], encode(tag::SEQUENCE, &[&permitted]))
}

/// A policy constraint of this kind: 0 requires a policy, 1 forbids policy mappings.
fn policy_constraint(kind: u8) -> CustomExtension {
    let constraint = encode(tag::primitive(kind), &[&[0]]);
    critical(&[2, 5, 29, 36], encode(tag::SEQUENCE, &[&constraint]))
}

/// Verifies a leaf below an intermediate CA with `extensions`.
fn verify_below(
    extensions: Vec<CustomExtension>,
    purpose: Purpose,
    now: i64,
) -> Result<(), VerifyError> {
    let root = Authority::root(ca_params("root"));
    // Another root with the same name, as after a rotation.
    let renewed = Authority::root(ca_params("root"));
    let mut params = ca_params("company");
    params.custom_extensions = extensions;
    let company = root.below(params);
    let own = company.below(ca_params("own"));
    let mut params = leaf_params();
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let leaf = own.sign(&params);
    let chain = [&leaf[..], &own.der, &company.der];
    verify(&chain, &[&renewed, &root], purpose, now).map(drop)
}

#[test]
fn verify_chain_extensions_of_corporate_cas_are_accepted() {
    let any_policy = encode(tag::OID, &[&[0x55, 0x1d, 0x20, 0]]);
    let policies = encode(tag::SEQUENCE, &[&encode(tag::SEQUENCE, &[&any_policy])]);
    let inhibit = encode(tag::INTEGER, &[&[1]]);
    let any_purpose = encode(tag::SEQUENCE, &[&encode(tag::OID, &[oid::ANY_PURPOSE])]);
    for extensions in [
        vec![only_uris_of("example.org")],
        vec![only_uris_of("other.org"), policy_constraint(1)],
        vec![critical(&[2, 5, 29, 32], policies)],
        vec![critical(&[2, 5, 29, 54], inhibit)],
        vec![critical(&[2, 5, 29, 37], any_purpose.clone())],
        vec![critical(&[2, 5, 29, 37], any_purpose), policy_constraint(1)],
    ] {
        let is_allowed = extensions != [only_uris_of("other.org"), policy_constraint(1)];
        let of = |purpose, now| verify_below(extensions.clone(), purpose, now);
        if !is_allowed {
            let refused = Err(VerifyError::Chain(ChainError::NameConstraint));
            assert_eq!(of(Purpose::Client, NOW), refused);
            continue;
        }
        assert_eq!(of(Purpose::Client, NOW), Ok(()), "{extensions:?}");
        // All other rules still apply.
        assert!(matches!(
            of(Purpose::Server, NOW),
            Err(VerifyError::Path(_))
        ));
        assert_eq!(of(Purpose::Client, NOW * 2), Err(VerifyError::Expired));
    }
}

#[test]
fn verify_chain_unsupported_extensions_are_refused() {
    let unknown = critical(&[1, 2, 3, 4], vec![5, 0]);
    for extension in [policy_constraint(0), unknown] {
        let verdict = verify_below(vec![extension], Purpose::Client, NOW);
        assert_eq!(verdict, Err(VerifyError::Chain(ChainError::Unhandled)));
    }
}

#[test]
fn verify_chain_constrained_roots_need_a_signature_and_a_ca() {
    let constrained = |name: &str| {
        let mut params = ca_params(name);
        params.custom_extensions = vec![only_uris_of("example.org")];
        params
    };
    let root = Authority::root(constrained("root"));
    let same_name = Authority::root(constrained("root"));
    let leaf = root.sign(&leaf_params());
    let verdict = |chain: &[&[u8]], roots: &[&Authority]| {
        verify(chain, roots, Purpose::Client, NOW).map(drop)
    };
    let unknown = Err(VerifyError::UnknownIssuer(domain()));
    assert_eq!(verdict(&[&leaf], &[&root]), Ok(()));
    assert_eq!(verdict(&[&leaf], &[&same_name]), unknown);
    // A trusted leaf is not its own issuer.
    let trusted = Authority {
        der: leaf.clone(),
        issuer: root.issuer,
    };
    assert_eq!(verdict(&[&leaf], &[&same_name, &trusted]), unknown);

    let mut params = constrained("no CA");
    params.is_ca = IsCa::ExplicitNoCa;
    let no_ca = same_name.below(params);
    let leaf = no_ca.sign(&leaf_params());
    assert!(verdict(&[&leaf, &no_ca.der], &[&same_name]).is_err());
}

#[test]
fn read_svid_applies_the_rules_for_leaves() {
    let root = Authority::root(ca_params("root"));
    assert_eq!(read_svid(&root.der), Err(VerifyError::LeafIsCa));
    let facts = read_svid(&root.sign(&leaf_params())).unwrap();
    assert_eq!(facts.id.as_str(), ID);
    assert!(matches!(read_svid(b""), Err(VerifyError::Malformed(_))));
}

#[test]
fn verify_chain_expired_root_is_refused() {
    let aged = |from: i32, to: i32| {
        let mut params = ca_params("root");
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(to, 1, 1);
        Authority::root(params)
    };
    let (expired, early, good) = (aged(2020, 2026), aged(2027, 2030), aged(2020, 2030));
    let verdict = |signed_by: &Authority, roots: &[&Authority]| {
        let leaf = signed_by.sign(&leaf_params());
        verify(&[&leaf], roots, Purpose::Client, NOW).map(|facts| facts.id.to_string())
    };
    assert_eq!(
        verdict(&expired, &[&good, &expired]),
        Err(VerifyError::Expired)
    );
    assert_eq!(
        verdict(&early, &[&early, &good]),
        Err(VerifyError::NotYetValid)
    );
    // The other roots are still accepted, and unknown ones still refused.
    assert_eq!(
        verdict(&good, &[&expired, &early, &good]).as_deref(),
        Ok(ID)
    );
    let stranger = Authority::root(ca_params("stranger"));
    assert_eq!(
        verdict(&stranger, &[&expired, &early, &good]),
        Err(VerifyError::UnknownIssuer(domain()))
    );
    // The last second is included.
    let last = 1_767_225_600;
    let mut params = leaf_params();
    params.not_before = date_time_ymd(2025, 1, 1);
    let leaf = expired.sign(&params);
    let at = |now| verify(&[&leaf], &[&expired], Purpose::Client, now).map(drop);
    assert_eq!(at(last), Ok(()));
    assert_eq!(at(last + 1), Err(VerifyError::Expired));
}
