//! Compares issuing SVIDs with the cryptography that it needs at least.
//!
//! Keys are in memory. In each group, `floor` is the library's signature or verification alone:
//!
//! ```text
//! cargo bench -p chancery-issuance --bench issue
//! ```

// A benchmark that cannot be set up has no result, and it generates its own keys.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, missing_docs)]

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use chancery_hsm::{KeyRef, KeySpec, KeyType, MemorySigner, Signer};
use chancery_identity::csr::Csr;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::key::PublicKey;
use chancery_identity::x509_svid::Profile;
use chancery_issuance::issue::{
    CertificateRequest, Draw, IssuedCertificate, JwtAuthority, JwtRequest, Moment, Subject,
    X509Authority, prepare_certificate, prepare_jwt, prepare_self_signed,
};
use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use rcgen::{PublicKeyData as _, RsaKeySize, SigningKey as _};
use tokio::runtime::{Builder, Runtime};

const NOW: i64 = 1_767_225_600;
/// About the size of a workload certificate without its signature.
const MESSAGE: [u8; 450] = [7; 450];

/// An authority with a key in memory.
struct Fixture {
    runtime: Runtime,
    signer: MemorySigner,
    trust_domain: TrustDomain,
    id: SpiffeId,
    key: KeyRef,
    public_key: PublicKey,
    drawn: u128,
}

impl Fixture {
    fn new(key_type: KeyType) -> Self {
        let runtime = Builder::new_current_thread().build().unwrap();
        let signer = MemorySigner::new();
        let key = KeyRef {
            id: [1; 16].into(),
            label: "bench".into(),
        };
        let spec = KeySpec {
            key: key.clone(),
            key_type,
        };
        let info = runtime.block_on(signer.generate(&spec)).unwrap();
        let trust_domain = TrustDomain::parse("example.org").unwrap();
        Fixture {
            public_key: PublicKey::from_spki_der(&info.spki_der).unwrap(),
            id: SpiffeId::new(&trust_domain, "/ns/default/sa/web").unwrap(),
            trust_domain,
            runtime,
            signer,
            key,
            drawn: 1 << 120,
        }
    }

    /// A new serial number each time.
    fn draw(&mut self) -> Draw {
        self.drawn += 1;
        Draw {
            now: NOW,
            serial: self.drawn.to_be_bytes(),
            spread: 0,
        }
    }

    fn x509_authority(&mut self) -> Arc<X509Authority> {
        let request = CertificateRequest {
            profile: Profile::SelfSignedCa,
            id: &SpiffeId::of_trust_domain(&self.trust_domain),
            public_key: &self.public_key.clone(),
            subject: Subject::of_authorities(),
            ttl_seconds: 86_400,
        };
        let prepared = prepare_self_signed(self.key.clone(), request, &self.draw()).unwrap();
        let issued = self.runtime.block_on(prepared.sign(&self.signer)).unwrap();
        let key = self.key.clone();
        let certificate = issued.certificate_der;
        Arc::new(X509Authority::new(&self.trust_domain, key, certificate, vec![]).unwrap())
    }

    /// Builds, checks, signs and verifies the certificate of a workload.
    fn issue(&mut self, authority: &Arc<X509Authority>, key: &PublicKey) -> IssuedCertificate {
        let draw = self.draw();
        let request = CertificateRequest {
            profile: Profile::Workload {
                dns_names: vec![],
                ip_addresses: vec![],
            },
            id: &self.id,
            public_key: key,
            subject: Subject::of_svids(),
            ttl_seconds: 3600,
        };
        let prepared = prepare_certificate(authority, request, &draw).unwrap();
        self.runtime.block_on(prepared.sign(&self.signer)).unwrap()
    }
}

fn request() -> Vec<u8> {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&pair);
    request.unwrap().der().to_vec()
}

/// A key of the library, without the `Signer` trait.
fn bare_key(key_type: KeyType) -> rcgen::KeyPair {
    let rsa = |size| rcgen::KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, size);
    let pair = match key_type {
        KeyType::EcP256 => rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
        KeyType::EcP384 => rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
        KeyType::Rsa2048 => rsa(RsaKeySize::_2048),
        KeyType::Rsa4096 => rsa(RsaKeySize::_4096),
    };
    pair.unwrap()
}

/// A certificate for a key whose CSR was verified, by the type of the authority's key.
fn certificate(criterion: &mut Criterion) {
    let public_key = Csr::parse(&request()).unwrap().public_key().clone();
    let mut group = criterion.benchmark_group("certificate");
    group
        .sample_size(20)
        .measurement_time(Duration::from_secs(2));
    for key_type in KeyType::ALL {
        let mut fixture = Fixture::new(key_type);
        let authority = fixture.x509_authority();
        let issued = BenchmarkId::new("issued", key_type);
        group.bench_function(issued, |bencher| {
            bencher.iter(|| fixture.issue(&authority, black_box(&public_key)));
        });
        let pair = bare_key(key_type);
        group.bench_function(BenchmarkId::new("floor", key_type), |bencher| {
            bencher.iter(|| pair.sign(black_box(&MESSAGE)).unwrap());
        });
    }
    group.finish();
}

/// From the CSR of a workload to its certificate.
fn x509_svid(criterion: &mut Criterion) {
    let mut fixture = Fixture::new(KeyType::EcP256);
    let authority = fixture.x509_authority();
    let der = request();
    let mut group = criterion.benchmark_group("x509_svid");
    group.measurement_time(Duration::from_secs(2));
    group.bench_function("requested", |bencher| {
        bencher.iter(|| {
            let csr = Csr::parse(black_box(&der)).unwrap();
            csr.verify_signature().unwrap();
            fixture.issue(&authority, csr.public_key())
        });
    });
    let pair = bare_key(KeyType::EcP256);
    let signature = pair.sign(&MESSAGE).unwrap();
    let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, pair.der_bytes());
    group.bench_function("floor", |bencher| {
        bencher.iter(|| {
            public.verify(black_box(&MESSAGE), &signature).unwrap();
            pair.sign(black_box(&MESSAGE)).unwrap()
        });
    });
    group.finish();
}

fn jwt_svid(criterion: &mut Criterion) {
    let fixture = Fixture::new(KeyType::EcP256);
    let (key, spki) = (fixture.key.clone(), fixture.public_key.spki_der().to_vec());
    let authority = JwtAuthority::new("kid".into(), key, &spki, NOW + 86_400).unwrap();
    let authority = Arc::new(authority);
    let mut group = criterion.benchmark_group("jwt_svid");
    group.measurement_time(Duration::from_secs(2));
    group.bench_function("issued", |bencher| {
        bencher.iter(|| {
            let moment = Moment {
                now: NOW,
                spread: 0,
            };
            let request = JwtRequest {
                id: &fixture.id,
                audience: vec!["spiffe://example.org/ns/default/sa/db".into()],
                ttl_seconds: 300,
                issuer: None,
                jwt_id: None,
                fixed: Vec::new(),
            };
            let prepared = prepare_jwt(&authority, request, &moment).unwrap();
            let signed = prepared.sign(&fixture.signer);
            fixture.runtime.block_on(signed).unwrap()
        });
    });
    let pair = bare_key(KeyType::EcP256);
    group.bench_function("floor", |bencher| {
        bencher.iter(|| pair.sign(black_box(&MESSAGE)).unwrap());
    });
    group.finish();
}

criterion_group!(benches, certificate, x509_svid, jwt_svid);
criterion_main!(benches);
