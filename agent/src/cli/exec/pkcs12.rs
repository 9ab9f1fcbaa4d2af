//! Writes a PKCS#12 file (RFC 7292) with the algorithms that OpenSSL 3 and Java 12 use by default:
//! AES-256-CBC with PBKDF2, and HMAC-SHA-256.
//!
//! The published crates for this format would hand the private key to a second cryptographic
//! library.

use std::num::NonZeroU32;

use aws_lc_rs::cipher::{AES_256, EncryptionContext, PaddedBlockEncryptingKey, UnboundCipherKey};
use aws_lc_rs::{digest, hmac, pbkdf2};
use chancery_base::environment;
use yasna::models::ObjectIdentifier;
use yasna::{DERWriter, Tag, construct_der};
use zeroize::Zeroizing;

const ITERATIONS: NonZeroU32 = NonZeroU32::new(10_000).expect("is not zero");
/// Name of the key's entry; the roots are `ca-0`, `ca-1` and so on.
const ALIAS: &str = "svid";

const DATA: &[u64] = &[1, 2, 840, 113_549, 1, 7, 1];
const SHROUDED_KEY_BAG: &[u64] = &[1, 2, 840, 113_549, 1, 12, 10, 1, 2];
const CERT_BAG: &[u64] = &[1, 2, 840, 113_549, 1, 12, 10, 1, 3];
const X509_CERTIFICATE: &[u64] = &[1, 2, 840, 113_549, 1, 9, 22, 1];
const FRIENDLY_NAME: &[u64] = &[1, 2, 840, 113_549, 1, 9, 20];
const LOCAL_KEY_ID: &[u64] = &[1, 2, 840, 113_549, 1, 9, 21];
const PBES2: &[u64] = &[1, 2, 840, 113_549, 1, 5, 13];
const PBKDF2: &[u64] = &[1, 2, 840, 113_549, 1, 5, 12];
const HMAC_SHA256: &[u64] = &[1, 2, 840, 113_549, 2, 9];
const AES_256_CBC: &[u64] = &[2, 16, 840, 1, 101, 3, 4, 1, 42];
const SHA256: &[u64] = &[2, 16, 840, 1, 101, 3, 4, 2, 1];
/// Java trusts only certificates with this attribute.
const JAVA_TRUSTED_USAGE: &[u64] = &[2, 16, 840, 1, 113_894, 746_875, 1, 1];
const ANY_USAGE: &[u64] = &[2, 5, 29, 37, 0];

type Der = Vec<u8>;

/// A file with a key (PKCS#8), its chain and trusted roots.
pub(super) fn encode(key: &[u8], chain: &[Der], roots: &[Der], password: &str) -> Der {
    let of_key = [
        name(ALIAS),
        attribute(LOCAL_KEY_ID, &octets(ALIAS.as_bytes())),
    ];
    let mut bags = vec![bag(SHROUDED_KEY_BAG, &encrypted(key, password), &of_key)];
    for (at, certificate) in chain.iter().enumerate() {
        bags.push(certificate_bag(
            certificate,
            if at == 0 { &of_key } else { &[] },
        ));
    }
    for (at, root) in roots.iter().enumerate() {
        let trusted = attribute(JAVA_TRUSTED_USAGE, &oid(ANY_USAGE));
        bags.push(certificate_bag(root, &[name(&format!("ca-{at}")), trusted]));
    }
    let contents = sequence(&[data(&sequence(&bags))]);
    sequence(&[integer(3), data(&contents), mac_data(&contents, password)])
}

/// `EncryptedPrivateKeyInfo` with PBES2 (RFC 8018 §6.2).
fn encrypted(key: &[u8], password: &str) -> Der {
    let (salt, iv) = (environment::random::<16>(), environment::random::<16>());
    let mut derived = Zeroizing::new([0; 32]);
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
    pbkdf2::derive(
        algorithm,
        ITERATIONS,
        &salt,
        password.as_bytes(),
        &mut *derived,
    );
    // With room for the padding, so that no copy of the key is left.
    let mut bytes = Vec::with_capacity(key.len() + 16);
    bytes.extend(key);
    UnboundCipherKey::new(&AES_256, &*derived)
        .and_then(PaddedBlockEncryptingKey::cbc_pkcs7)
        .and_then(|aes| aes.less_safe_encrypt(&mut bytes, EncryptionContext::Iv128(iv.into())))
        .expect("key and IV have the sizes of AES-256");
    let parameters = [
        octets(&salt),
        integer(ITERATIONS.get()),
        digest_algorithm(HMAC_SHA256),
    ];
    let derivation = sequence(&[oid(PBKDF2), sequence(&parameters)]);
    let cipher = sequence(&[oid(AES_256_CBC), octets(&iv)]);
    let algorithm = sequence(&[oid(PBES2), sequence(&[derivation, cipher])]);
    sequence(&[algorithm, octets(&bytes)])
}

/// `MacData`, with a key from RFC 7292 appendix B.2. One hash value is long enough for it.
fn mac_data(contents: &[u8], password: &str) -> Der {
    const BLOCK: usize = 64;
    const MAC_KEY_ID: u8 = 3;
    let salt = environment::random::<16>();
    let units = password.encode_utf16().chain([0]);
    let password = Zeroizing::new(Vec::from_iter(units.flat_map(u16::to_be_bytes)));
    let mut input = Zeroizing::new(vec![MAC_KEY_ID; BLOCK]);
    for part in [&salt[..], &password] {
        input.extend(part.iter().cycle().take(part.len().next_multiple_of(BLOCK)));
    }
    let mut key = digest::digest(&digest::SHA256, &input);
    for _ in 1..ITERATIONS.get() {
        key = digest::digest(&digest::SHA256, key.as_ref());
    }
    let mac = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_ref()), contents);
    let mac = sequence(&[digest_algorithm(SHA256), octets(mac.as_ref())]);
    sequence(&[mac, octets(&salt), integer(ITERATIONS.get())])
}

fn certificate_bag(certificate: &[u8], attributes: &[Der]) -> Der {
    let value = sequence(&[oid(X509_CERTIFICATE), explicit(&octets(certificate))]);
    bag(CERT_BAG, &value, attributes)
}

fn bag(kind: &[u64], value: &[u8], attributes: &[Der]) -> Der {
    let mut fields = vec![oid(kind), explicit(value)];
    fields.extend((!attributes.is_empty()).then(|| set(attributes)));
    sequence(&fields)
}

fn name(name: &str) -> Der {
    attribute(FRIENDLY_NAME, &construct_der(|w| w.write_bmp_string(name)))
}

fn attribute(kind: &[u64], value: &Der) -> Der {
    sequence(&[oid(kind), set(std::slice::from_ref(value))])
}

/// `ContentInfo` without encryption.
fn data(content: &[u8]) -> Der {
    sequence(&[oid(DATA), explicit(&octets(content))])
}

fn digest_algorithm(id: &[u64]) -> Der {
    sequence(&[oid(id), construct_der(|w: DERWriter<'_>| w.write_null())])
}

fn sequence(items: &[Der]) -> Der {
    construct_der(|w| w.write_sequence(|w| items.iter().for_each(|der| w.next().write_der(der))))
}

fn set(items: &[Der]) -> Der {
    construct_der(|w| w.write_set_of(|w| items.iter().for_each(|der| w.next().write_der(der))))
}

fn explicit(der: &[u8]) -> Der {
    construct_der(|w| w.write_tagged(Tag::context(0), |w| w.write_der(der)))
}

fn oid(arcs: &[u64]) -> Der {
    construct_der(|w| w.write_oid(&ObjectIdentifier::from_slice(arcs)))
}

fn octets(bytes: &[u8]) -> Der {
    construct_der(|w| w.write_bytes(bytes))
}

fn integer(value: u32) -> Der {
    construct_der(|w| w.write_u32(value))
}
