use std::os::unix::fs::PermissionsExt;

use chancery_base::environment::SystemClock;
use chancery_hsm::{KeySpec, KeyType, MemorySigner, Signer};
use chancery_identity::key::PublicKey;
use chancery_identity::x509_svid::{Purpose, verify_chain};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DnType, IsCa, KeyPair,
    KeyUsagePurpose, SanType,
};

use super::*;
use crate::issue::prepare_request;

const HOUR: i64 = 3_600;

pub(in crate::upstream) fn trust_domain() -> TrustDomain {
    TrustDomain::parse("example.org").unwrap()
}

pub(in crate::upstream) type Issuer = CertifiedIssuer<'static, KeyPair>;

/// A corporate CA as they are common: without a URI name, and with digitalSignature.
pub(in crate::upstream) fn params(name: &str, below: BasicConstraints) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(below);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2090, 1, 1);
    params
}

fn root(name: &str) -> Issuer {
    root_with(params(name, BasicConstraints::Unconstrained))
}

fn root_with(params: CertificateParams) -> Issuer {
    CertifiedIssuer::self_signed(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap()
}

fn below(root: &Issuer, params: CertificateParams) -> Issuer {
    CertifiedIssuer::signed_by(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        root,
    )
    .unwrap()
}

struct Place(tempfile::TempDir);

impl Place {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        path
    }

    fn put(&self, ca: &Issuer) -> DiskSettings {
        DiskSettings {
            key_may_be_open: false,
            certificate: self.write("ca.pem", &ca.pem()),
            key: self.write("ca.key", &ca.key().serialize_pem()),
            bundle: None,
        }
    }

    fn put_below(&self, ca: &Issuer, root: &Issuer) -> DiskSettings {
        DiskSettings {
            bundle: Some(self.write("roots.pem", &root.pem())),
            ..self.put(ca)
        }
    }
}

fn open(settings: DiskSettings) -> ExistingCa {
    ExistingCa::on_disk(settings, trust_domain(), Arc::new(SystemClock))
}

/// An authority of the cluster that needs a certificate.
struct Own {
    signer: MemorySigner,
    key: KeyRef,
    public: PublicKey,
}

impl Own {
    async fn new() -> Self {
        let signer = MemorySigner::new();
        let key = KeyRef {
            id: KeyId::new([7; 16]),
            label: "authority".into(),
        };
        let spec = KeySpec {
            key: key.clone(),
            key_type: KeyType::EcP256,
        };
        let made = signer.generate(&spec).await.unwrap();
        let public = PublicKey::from_spki_der(&made.spki_der).unwrap();
        Self {
            signer,
            key,
            public,
        }
    }

    async fn request(&self) -> Vec<u8> {
        let (key, draw) = (self.key.clone(), Draw::new(&SystemClock));
        let subject = Subject::of_authorities();
        let request = prepare_request(key, &self.public, &trust_domain(), subject, &draw);
        request.unwrap().sign(&self.signer).await.unwrap()
    }

    /// The certificate chain of a workload under the minted CA.
    async fn workload(&self, minted: &Minted) -> Vec<Vec<u8>> {
        let certificate = minted.chain[0].clone();
        let chain = minted.chain.clone();
        let authority = X509Authority::new(&trust_domain(), self.key.clone(), certificate, chain);
        let id = SpiffeId::parse("spiffe://example.org/web").unwrap();
        let request = CertificateRequest {
            profile: Profile::Workload {
                dns_names: vec![],
                ip_addresses: vec![],
            },
            id: &id,
            public_key: &self.public,
            subject: Subject::of_svids(),
            ttl_seconds: HOUR,
        };
        let draw = Draw::new(&SystemClock);
        let prepared = prepare_certificate(&Arc::new(authority.unwrap()), request, &draw);
        prepared.unwrap().sign(&self.signer).await.unwrap().chain
    }
}

pub(in crate::upstream) async fn mint(ca: &ExistingCa) -> Result<Minted, UpstreamError> {
    ca.mint_ca(&Own::new().await.request().await, HOUR).await
}

async fn refused(settings: DiskSettings) -> String {
    mint(&open(settings)).await.unwrap_err().to_string()
}

fn now() -> i64 {
    SystemClock.now_unix_ms() / 1_000
}

#[tokio::test]
async fn mint_ca_chain_leads_to_root_without_it() {
    let (one, other) = (Place::new(), Place::new());
    let top = root("Root");
    let issuing = below(&top, params("Issuing", BasicConstraints::Constrained(1)));
    for (settings, length) in [(one.put(&top), 2), (other.put_below(&issuing, &top), 3)] {
        let own = Own::new().await;
        let minted = open(settings).mint_ca(&own.request().await, HOUR).await;
        let minted = minted.unwrap();
        let roots: Vec<_> = minted.bundle.x509_authorities.iter().collect();
        assert_eq!(
            roots.iter().map(|r| r.der()).collect::<Vec<_>>(),
            [&top.der()[..]]
        );
        let chain = own.workload(&minted).await;
        assert_eq!(chain.len(), length);
        let chain: Vec<_> = chain.into_iter().map(Into::into).collect();
        let roots = [top.der().to_vec()];
        verify_chain(&chain, &trust_domain(), &roots, Purpose::Client, now()).unwrap();
    }
}

/// A critical name constraint: permittedSubtrees [0] { { uniformResourceIdentifier `host` } }.
fn only_uris_of(host: &str) -> CustomExtension {
    let length = |more: usize| u8::try_from(host.len() + more).unwrap();
    let headers = [
        0x30,
        length(6),
        0xa0,
        length(4),
        0x30,
        length(2),
        0x86,
        length(0),
    ];
    let value = [&headers, host.as_bytes()].concat();
    let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 30], value);
    extension.set_criticality(true);
    extension
}

#[tokio::test]
async fn mint_ca_below_any_ca_that_go_accepts_works() {
    type Change = fn(&mut CertificateParams);
    let uris = |params: &mut CertificateParams, uris: &[&str]| {
        let uris = uris
            .iter()
            .map(|uri| SanType::URI((*uri).try_into().unwrap()));
        params.subject_alt_names = uris.collect();
    };
    let changes: [(&str, Change); 6] = [
        ("constraint", |p| {
            p.custom_extensions = vec![only_uris_of("example.org")];
        }),
        ("another trust domain", |_| {}),
        ("several URIs", |_| {}),
        ("other key usages", |p| {
            p.key_usages.push(KeyUsagePurpose::ContentCommitment);
        }),
        ("no key usage", |p| p.key_usages.clear()),
        ("any purpose", |p| {
            p.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::Any];
        }),
    ];
    for (name, change) in changes {
        let (one, other) = (Place::new(), Place::new());
        let mut ca = params("CA", BasicConstraints::Unconstrained);
        change(&mut ca);
        match name {
            "another trust domain" => uris(&mut ca, &["spiffe://local"]),
            "several URIs" => uris(&mut ca, &["https://pki.test/a", "urn:b:c"]),
            _ => {}
        }
        let top = root("Root");
        let issuing = below(&top, ca.clone());
        for (settings, root) in [
            (one.put(&root_with(ca)), None),
            (other.put_below(&issuing, &top), Some(&top)),
        ] {
            let own = Own::new().await;
            let minted = open(settings).mint_ca(&own.request().await, HOUR).await;
            let minted = minted.unwrap_or_else(|e| panic!("{name}: {e}"));
            let roots = minted.bundle.roots();
            assert!(root.is_none_or(|root| roots == [root.der().to_vec()]));
            let chain = own.workload(&minted).await;
            let chain: Vec<_> = chain.into_iter().map(Into::into).collect();
            for purpose in [Purpose::Client, Purpose::Server] {
                let verdict = verify_chain(&chain, &trust_domain(), &roots, purpose, now());
                verdict.unwrap_or_else(|e| panic!("{name}: {e}"));
            }
        }
    }
}

#[tokio::test]
async fn mint_ca_unusable_root_is_ignored() {
    let place = Place::new();
    let (top, other) = (root("Root"), root("Old Root"));
    // Another curve, which no client supports.
    let p256 = [0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
    let mut unusable = other.der().to_vec();
    let at = unusable.windows(8).position(|found| found == p256).unwrap();
    unusable[at + 7] = 1;
    let unusable = bundle::pem_certificate(&unusable);
    let settings = DiskSettings {
        bundle: Some(place.write("roots.pem", &format!("{unusable}{}", top.pem()))),
        ..place.put(&top)
    };
    let minted = mint(&open(settings.clone())).await.unwrap();
    assert_eq!(minted.bundle.roots(), [top.der().to_vec()]);
    place.write("roots.pem", &unusable);
    let said = refused(settings).await;
    assert!(
        said.contains("roots.pem unable to parse certificate 1: "),
        "{said}"
    );
}

#[tokio::test]
async fn mint_ca_every_key_type_signs() {
    let place = Place::new();
    let rsa = aws_lc_rs::rsa::KeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa3072).unwrap();
    let rsa: aws_lc_rs::encoding::Pkcs8V1Der<'_> =
        aws_lc_rs::encoding::AsDer::as_der(&rsa).unwrap();
    for key in [
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap(),
        KeyPair::try_from(rsa.as_ref()).unwrap(),
    ] {
        let params = params("CA", BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, key).unwrap();
        let minted = mint(&open(place.put(&ca))).await.unwrap();
        let public = IssuerFacts::read(ca.der()).unwrap().public_key().clone();
        verify_certificate_signature(&minted.chain[0], &public).unwrap();
    }
}

#[tokio::test]
async fn mint_ca_is_capped_by_ca_expiry() {
    let place = Place::new();
    let mut short = params("CA", BasicConstraints::Unconstrained);
    let end = now() + 600;
    short.not_after = time::OffsetDateTime::from_unix_timestamp(end).unwrap();
    let minted = mint(&open(place.put(&root_with(short)))).await.unwrap();
    let facts = IssuerFacts::read_for(&trust_domain(), &minted.chain[0]).unwrap();
    assert_eq!(facts.not_after(), end);
    assert_eq!(facts.trust_domain(), Some(&trust_domain()));
}

#[tokio::test]
async fn mint_ca_path_length_too_short_is_refused() {
    let place = Place::new();
    let no_room = "cannot sign CA certificates";
    let leaf_only = root_with(params("CA", BasicConstraints::Constrained(0)));
    let said = refused(place.put(&leaf_only)).await;
    assert!(said.contains(no_room), "{said}");
    let short = root_with(params("Root", BasicConstraints::Constrained(1)));
    let issuing = below(&short, params("Issuing", BasicConstraints::Unconstrained));
    let said = refused(place.put_below(&issuing, &short)).await;
    assert!(said.contains(no_room), "{said}");
}

#[tokio::test]
async fn mint_ca_invalid_files_are_named() {
    let place = Place::new();
    let (top, other) = (root("Root"), root("Other"));
    let issuing = below(&top, params("Issuing", BasicConstraints::Unconstrained));
    let said = refused(place.put(&issuing)).await;
    assert!(
        said.ends_with("name the roots in bundle_file_path"),
        "{said}"
    );
    let said = refused(place.put_below(&issuing, &other)).await;
    assert!(
        said.contains("ca.pem x509: certificate does not lead to"),
        "{said}"
    );

    let mut constrained = params("CA", BasicConstraints::Unconstrained);
    constrained.custom_extensions = vec![only_uris_of("elsewhere.test")];
    let said = refused(place.put(&root_with(constrained))).await;
    assert!(
        said.contains("ca.pem may not sign for trust domain \"example.org\": its name constraints"),
        "{said}"
    );

    let settings = place.put(&top);
    std::fs::set_permissions(&settings.key, std::fs::Permissions::from_mode(0o644)).unwrap();
    let said = refused(settings).await;
    assert!(said.contains("ca.key: permissions 0644"), "{said}");
    let settings = place.put(&top);
    place.write("ca.key", &top.pem());
    let said = refused(settings).await;
    assert!(said.contains("ca.key holds no private key"), "{said}");
}

#[tokio::test]
async fn mint_ca_replaced_files_are_used() {
    let place = Place::new();
    let (old, new) = (root("Old"), root("New"));
    let ca = open(place.put(&old));
    mint(&ca).await.unwrap();
    place.write("ca.key", &new.key().serialize_pem());
    let said = mint(&ca).await.unwrap_err().to_string();
    assert!(
        said.contains("ca.pem is not that of the configured key"),
        "{said}"
    );
    place.write("ca.pem", &new.pem());
    let minted = mint(&ca).await.unwrap();
    let key = IssuerFacts::read(new.der()).unwrap().public_key().clone();
    verify_certificate_signature(&minted.chain[0], &key).unwrap();
}

#[tokio::test]
async fn follow_changed_roots_sends_bundle() {
    let place = Place::new();
    let (old, new) = (root("Old"), root("New"));
    let ca = open(place.put_below(&old, &old));
    let (bundles, mut told) = mpsc::channel(1);
    let (_vouched, keys_in_use) = watch::channel(KeysInUse::default());
    let following = tokio::spawn(async move { ca.follow(keys_in_use, bundles).await });
    let roots = |bundle: Bundle| {
        let roots = bundle.x509_authorities.iter();
        roots.map(|r| r.der().to_vec()).collect::<Vec<_>>()
    };
    assert_eq!(roots(told.recv().await.unwrap()), [old.der().to_vec()]);
    place.write(
        "roots.pem",
        &format!("{}{}{}", old.pem(), new.pem(), old.pem()),
    );
    let both = [old.der().to_vec(), new.der().to_vec()];
    assert_eq!(roots(told.recv().await.unwrap()), both);
    std::fs::remove_file(place.0.path().join("roots.pem")).unwrap();
    let lost = following.await.unwrap().to_string();
    assert!(lost.contains("roots.pem cannot be read"), "{lost}");
}
