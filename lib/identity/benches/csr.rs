//! Compares checking a certificate signing request with verifying only its signature.
//!
//! ```text
//! cargo bench -p chancery-identity
//! ```

// Panics are fine in a benchmark, and its keys come from the system's random number generator.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, missing_docs)]

use std::hint::black_box;
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _,
    UnparsedPublicKey,
};
use chancery_identity::csr::Csr;
use criterion::{Criterion, criterion_group, criterion_main};

fn check(criterion: &mut Criterion) {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&pair);
    let der = request.unwrap().der().to_vec();
    let mut group = criterion.benchmark_group("csr_check");
    group.measurement_time(Duration::from_secs(2));
    group.bench_function("checked", |bencher| {
        bencher.iter(|| {
            let csr = Csr::parse(black_box(&der)).unwrap();
            csr.verify_signature().unwrap();
            csr
        });
    });

    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).unwrap();
    let signature = pair.sign(&SystemRandom::new(), &der).unwrap();
    let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, pair.public_key().as_ref());
    group.bench_function("floor", |bencher| {
        bencher.iter(|| public.verify(black_box(&der), signature.as_ref()).unwrap());
    });
    group.finish();
}

criterion_group!(benches, check);
criterion_main!(benches);
