//! Private host keys, in OpenSSH's format (`PROTOCOL.key`) or PEM.

use aws_lc_rs::rsa::KeyPair as RsaKeyPair;
use aws_lc_rs::signature::{
    self as algorithms, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
};
use chancery_base::environment;
use chancery_identity::pem;
use chancery_identity::pki::Curve;
use num_bigint::BigUint;
use zeroize::Zeroizing;

use super::Signature;
use super::public_key::{PublicKey, ecdsa_format};
use crate::attest::binary::{Base64, Reader, der_integers, padded, signed, string};

const MAGIC: &[u8] = b"openssh-key-v1\0";
/// Bytes of the largest number of a key: an RSA modulus of 8192 bits with its sign.
const NUMBER_BYTES_MAX: usize = 1025;

pub(super) enum PrivateKey {
    Rsa(RsaKeyPair),
    Ecdsa(EcdsaKeyPair, Curve),
    Ed25519(Ed25519KeyPair),
}

impl PrivateKey {
    /// Parses the key that belongs to `public`.
    pub(super) fn from_file(file: &[u8], public: &PublicKey) -> Result<Self, String> {
        let invalid = |error| format!("is not a private key: {error}");
        let blocks = pem::blocks(file).map_err(invalid)?;
        let key = match blocks
            .iter()
            .find(|block| block.label() == "OPENSSH PRIVATE KEY")
        {
            Some(block) => {
                let bytes = block.decode().map_err(invalid)?;
                let mut reader = Reader(bytes.strip_prefix(MAGIC).unwrap_or_default());
                if reader.text().is_some_and(|cipher| cipher != "none") {
                    return Err("is encrypted; a host key must have no passphrase".into());
                }
                Self::from_openssh(reader)
            }
            None => Self::from_der(
                pem::private_key(file).map_err(invalid)?.secret_der(),
                public,
            ),
        };
        let key = key.ok_or("is not a valid key of the certificate's type: RSA with 2048 to 8192 bits, ECDSA or Ed25519")?;
        match key
            .sign(&[])
            .is_some_and(|signature| public.verify(&[], &signature))
        {
            true => Ok(key),
            false => Err("does not belong to the certificate in host_cert_path".into()),
        }
    }

    pub(super) fn sign(&self, message: &[u8]) -> Option<Signature> {
        let random = environment::generator();
        let (format, blob) = match self {
            Self::Rsa(key) => {
                let mut blob = vec![0; key.public_modulus_len()];
                key.sign(&algorithms::RSA_PKCS1_SHA512, &random, message, &mut blob)
                    .ok()?;
                ("rsa-sha2-512", blob)
            }
            Self::Ecdsa(key, curve) => {
                let (name, width) = ecdsa_format(*curve);
                let pair = key.sign(&random, message).ok()?;
                let numbers = pair.as_ref().chunks(width);
                (
                    name,
                    numbers.flat_map(|number| string(&signed(number))).collect(),
                )
            }
            Self::Ed25519(key) => ("ssh-ed25519", key.sign(message).as_ref().to_vec()),
        };
        Some(Signature {
            format: format.into(),
            blob: Base64(blob),
        })
    }

    fn from_der(der: &[u8], public: &PublicKey) -> Option<Self> {
        match public {
            PublicKey::Rsa { .. } => {
                let key = RsaKeyPair::from_der(der).or_else(|_| RsaKeyPair::from_pkcs8(der));
                key.ok().map(Self::Rsa)
            }
            PublicKey::Ecdsa(curve, _) => {
                let key = EcdsaKeyPair::from_private_key_der(ecdsa(*curve), der);
                Some(Self::Ecdsa(key.ok()?, *curve))
            }
            PublicKey::Ed25519(_) => Ed25519KeyPair::from_pkcs8(der).ok().map(Self::Ed25519),
        }
    }

    /// Reads the fields after the name of the cipher.
    fn from_openssh(mut reader: Reader<'_>) -> Option<Self> {
        let (_kdf, _kdf_options) = (reader.string()?, reader.string()?);
        let (_count, _public) = (reader.u32().filter(|count| *count == 1)?, reader.string()?);
        let mut reader = Reader(reader.string()?);
        let (_check_numbers, kind) = (reader.u64()?, reader.text()?);
        if kind == "ssh-rsa" {
            return rsa(reader).map(Self::Rsa);
        }
        match (PublicKey::read(kind, &mut reader)?, reader.string()?) {
            (PublicKey::Ecdsa(curve, point), secret) => {
                let secret = Zeroizing::new(padded(secret, ecdsa_format(curve).1)?);
                let key =
                    EcdsaKeyPair::from_private_key_and_public_key(ecdsa(curve), &secret, &point);
                Some(Self::Ecdsa(key.ok()?, curve))
            }
            (PublicKey::Ed25519(public), secret) => {
                let key = Ed25519KeyPair::from_seed_and_public_key(secret.get(..32)?, &public);
                key.ok().map(Self::Ed25519)
            }
            (PublicKey::Rsa { .. }, _) => None,
        }
    }
}

fn ecdsa(curve: Curve) -> &'static EcdsaSigningAlgorithm {
    match curve {
        Curve::P256 => &algorithms::ECDSA_P256_SHA256_FIXED_SIGNING,
        Curve::P384 => &algorithms::ECDSA_P384_SHA384_FIXED_SIGNING,
        Curve::P521 => &algorithms::ECDSA_P521_SHA512_FIXED_SIGNING,
    }
}

/// OpenSSH omits the two CRT exponents that PKCS#1 has (RFC 8017 §A.1.2).
fn rsa(mut reader: Reader<'_>) -> Option<RsaKeyPair> {
    let mut number = || {
        reader
            .string()
            .filter(|number| number.len() <= NUMBER_BYTES_MAX)
    };
    let (n, e, d) = (number()?, number()?, number()?);
    let (coefficient, p, q) = (number()?, number()?, number()?);
    let exponent = |prime: &[u8]| {
        let prime = Some(BigUint::from_bytes_be(prime)).filter(|prime| prime.bits() > 1)?;
        Some(Zeroizing::new(
            (BigUint::from_bytes_be(d) % (prime - 1u8)).to_bytes_be(),
        ))
    };
    let (dp, dq) = (exponent(p)?, exponent(q)?);
    let der = Zeroizing::new(der_integers(&[&[0], n, e, d, p, q, &dp, &dq, coefficient]));
    RsaKeyPair::from_der(&der).ok()
}
