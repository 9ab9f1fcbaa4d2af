//! Private host keys, in OpenSSH's format (`PROTOCOL.key`) or PEM.

use aws_lc_rs::rsa::KeyPair as RsaKeyPair;
use aws_lc_rs::signature::{
    self as algorithms, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair,
};
use chancery_base::environment;
use chancery_identity::pem;
use chancery_identity::pki::Curve;
use num_bigint::BigUint;
use ssh_key::Mpint;
use ssh_key::private::{KeypairData, RsaKeypair};
use zeroize::Zeroizing;

use super::Signature;
use super::public_key::{PublicKey, curve_of, ecdsa_blob, ecdsa_format};
use crate::attest::binary::{Base64, der_integers};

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
                match ssh_key::PrivateKey::from_bytes(&bytes) {
                    Ok(key) if key.is_encrypted() => {
                        return Err("is encrypted; a host key must have no passphrase".into());
                    }
                    Ok(key) => Self::from_openssh(key.key_data()),
                    Err(error) => return Err(format!("is not a private key: {error}")),
                }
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
                let (r, s) = pair.as_ref().split_at_checked(width)?;
                let (r, s) = (Mpint::from_bytes(r).ok()?, Mpint::from_bytes(s).ok()?);
                (name, ecdsa_blob(&r, &s)?)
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

    fn from_openssh(key: &KeypairData) -> Option<Self> {
        match key {
            KeypairData::Rsa(key) => rsa(key).map(Self::Rsa),
            KeypairData::Ecdsa(key) => {
                let curve = curve_of(key.curve());
                let (secret, point) = (key.private_key_bytes(), key.public_key_bytes());
                let key =
                    EcdsaKeyPair::from_private_key_and_public_key(ecdsa(curve), secret, point);
                Some(Self::Ecdsa(key.ok()?, curve))
            }
            KeypairData::Ed25519(key) => {
                let seed: &[u8; 32] = key.private.as_ref();
                let key = Ed25519KeyPair::from_seed_and_public_key(seed, &key.public.0);
                key.ok().map(Self::Ed25519)
            }
            _ => None,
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
fn rsa(key: &RsaKeypair) -> Option<RsaKeyPair> {
    let (public, private) = (key.public(), key.private());
    let [n, e, d] = [public.n(), public.e(), private.d()].map(Mpint::as_bytes);
    let [coefficient, p, q] = [private.iqmp(), private.p(), private.q()].map(Mpint::as_bytes);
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
