//! The limits of the machine, measured in the same run as the servers: operations per second of
//! processor time, with every processor busy, as it is under load.

use std::cmp::Ordering;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _,
    ParsedPublicKey,
};
use chancery_identity::csr::Csr;
use rcgen::{CertificateParams, IsCa, Issuer, KeyPair};
use rustix::time::{ClockId, clock_gettime};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection};

use crate::agent::key_and_csr;

/// Duration of each measurement.
const LASTS: Duration = Duration::from_millis(700);
/// About the size of a signed SVID.
const MESSAGE: [u8; 450] = [7; 450];

/// Processor time used by this thread.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let nanoseconds = u32::try_from(time.tv_nsec).unwrap_or_default();
    Duration::new(u64::try_from(time.tv_sec).unwrap_or_default(), nanoseconds)
}

/// Operations per second of processor time, with one thread per processor. `operation` runs once
/// and returns the processor time that counts; `None` counts all of it.
fn each_second(
    make: impl Fn() -> anyhow::Result<Box<dyn FnMut() -> anyhow::Result<Option<Duration>>>> + Sync,
) -> anyhow::Result<f64> {
    let processors = std::thread::available_parallelism()?.get();
    let one = || -> anyhow::Result<(u32, Duration)> {
        let mut operation = make()?;
        let (began, mut done, mut counted) = (Instant::now(), 0, Duration::ZERO);
        while began.elapsed() < LASTS {
            let before = processor_time();
            let counts = operation()?;
            counted += counts.unwrap_or_else(|| processor_time().saturating_sub(before));
            done += 1;
        }
        Ok((done, counted))
    };
    let (mut done, mut counted) = (0, Duration::ZERO);
    std::thread::scope(|scope| -> anyhow::Result<()> {
        let threads: Vec<_> = (0..processors).map(|_| scope.spawn(one)).collect();
        for thread in threads {
            let thread = thread
                .join()
                .map_err(|_| anyhow::anyhow!("a measurement panicked"))?;
            let (more, time) = thread?;
            done += more;
            counted += time;
        }
        Ok(())
    })?;
    Ok(f64::from(done) / counted.as_secs_f64())
}

fn pair() -> anyhow::Result<EcdsaKeyPair> {
    Ok(EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)?)
}

/// Bare P-256 signatures.
pub(super) fn signatures() -> anyhow::Result<f64> {
    each_second(|| {
        let (pair, random) = (pair()?, SystemRandom::new());
        Ok(Box::new(move || {
            std::hint::black_box(pair.sign(&random, &MESSAGE)?);
            Ok(None)
        }))
    })
}

/// One bare P-256 verification and one signature.
pub(super) fn verified_and_signed() -> anyhow::Result<f64> {
    each_second(|| {
        let (pair, random) = (pair()?, SystemRandom::new());
        let key = ParsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, pair.public_key())?;
        Ok(Box::new(move || {
            key.verify_sig(&MESSAGE, pair.sign(&random, &MESSAGE)?.as_ref())?;
            Ok(None)
        }))
    })
}

/// Checks of a certificate request.
pub(super) fn requests_checked() -> anyhow::Result<f64> {
    let (_, der) = key_and_csr()?;
    each_second(|| {
        let der = der.clone();
        Ok(Box::new(move || {
            Csr::parse(&der)?.verify_signature()?;
            Ok(None)
        }))
    })
}

/// Checks of a certificate request, each with one signature.
pub(super) fn requests_signed() -> anyhow::Result<f64> {
    let (_, der) = key_and_csr()?;
    each_second(|| {
        let (pair, random, der) = (pair()?, SystemRandom::new(), der.clone());
        Ok(Box::new(move || {
            Csr::parse(&der)?.verify_signature()?;
            std::hint::black_box(pair.sign(&random, &MESSAGE)?);
            Ok(None)
        }))
    })
}

/// Handshakes of mutual TLS 1.3, the server's part alone, each with one signature.
pub(super) fn handshakes_signed() -> anyhow::Result<f64> {
    let (server, client) = ends()?;
    each_second(|| {
        let (pair, random) = (pair()?, SystemRandom::new());
        let (server, client) = (Arc::clone(&server), Arc::clone(&client));
        Ok(Box::new(move || {
            let handshake = shake_hands(&server, &client)?;
            let before = processor_time();
            std::hint::black_box(pair.sign(&random, &MESSAGE)?);
            Ok(Some(handshake + processor_time().saturating_sub(before)))
        }))
    })
}

/// Both ends of mutual TLS, with P-256 keys below one root.
fn ends() -> anyhow::Result<(Arc<ServerConfig>, Arc<ClientConfig>)> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let root_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let root = params.self_signed(&root_key)?;
    let issuer = Issuer::from_params(&params, &root_key);
    let mut roots = RootCertStore::empty();
    roots.add(root.der().clone())?;
    let roots = Arc::new(roots);
    let leaf = || -> anyhow::Result<_> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let params = CertificateParams::new(vec!["server".to_owned()])?;
        let certificate = params.signed_by(&key, &issuer)?;
        let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
        Ok((vec![certificate.der().clone()], key))
    };
    let (chain, key) = leaf()?;
    let verifier = WebPkiClientVerifier::builder_with_provider(
        Arc::clone(&roots),
        chancery_tls::default_provider(),
    )
    .build()?;
    let mut server = ServerConfig::builder_with_provider(chancery_tls::default_provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    server.send_tls13_tickets = 0;
    let (chain, key) = leaf()?;
    let mut client = ClientConfig::builder_with_provider(chancery_tls::default_provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    client.resumption = rustls::client::Resumption::disabled();
    Ok((Arc::new(server), Arc::new(client)))
}

/// One handshake in memory; the processor time of the server's part.
fn shake_hands(server: &Arc<ServerConfig>, client: &Arc<ClientConfig>) -> anyhow::Result<Duration> {
    let name = ServerName::try_from("server")?;
    let mut client = ClientConnection::new(Arc::clone(client), name)?;
    let mut wire = Vec::new();
    let mut taken = Duration::ZERO;
    let before = processor_time();
    let mut server = ServerConnection::new(Arc::clone(server))?;
    taken += processor_time().saturating_sub(before);
    while client.is_handshaking() || server.is_handshaking() {
        wire.clear();
        while client.wants_write() {
            client.write_tls(&mut wire)?;
        }
        let before = processor_time();
        let mut rest = wire.as_slice();
        while !rest.is_empty() {
            server.read_tls(&mut rest)?;
            server.process_new_packets()?;
        }
        let mut answer = Vec::new();
        while server.wants_write() {
            server.write_tls(&mut answer)?;
        }
        taken += processor_time().saturating_sub(before);
        let mut rest = answer.as_slice();
        while !rest.is_empty() {
            client.read_tls(&mut rest)?;
            client.process_new_packets()?;
        }
    }
    Ok(taken)
}

/// Median time to append 512 bytes to a file in `folder` and sync it, once every `pause`: a machine
/// that was idle in between takes longer.
pub(super) fn synced_write(folder: &Path, pause: Duration) -> anyhow::Result<Duration> {
    let path = folder.join("synced-write");
    let mut file = File::create(&path)?;
    let mut took = Vec::new();
    for _ in 0..SAMPLES {
        std::thread::sleep(pause);
        let began = Instant::now();
        file.write_all(&[7; 512])?;
        file.sync_data()?;
        took.push(began.elapsed());
    }
    std::fs::remove_file(path)?;
    median(took)
}

/// Number of samples for a median.
pub(super) const SAMPLES: usize = 150;

/// The median.
pub(super) fn median<T: Copy + PartialOrd>(mut all: Vec<T>) -> anyhow::Result<T> {
    all.sort_by(|one, other| one.partial_cmp(other).unwrap_or(Ordering::Equal));
    all.get(all.len() / 2)
        .copied()
        .context("nothing was measured")
}
