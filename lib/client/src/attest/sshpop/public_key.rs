//! SSH public keys and their signatures: RFC 4253 §6.6, RFC 5656 §3, RFC 8332, RFC 8709.

use aws_lc_rs::signature::{self as algorithms, RsaPublicKeyComponents, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_identity::pki::Curve;
use ssh_key::encoding::{Decode as _, Decoder, Encode as _};
use ssh_key::public::KeyData;
use ssh_key::{Algorithm, EcdsaCurve, Mpint};

use super::Signature;
use crate::attest::binary::padded;

/// The key of a host or of a CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublicKey {
    /// RSA; both numbers without leading zeros.
    Rsa {
        /// Exponent.
        e: Vec<u8>,
        /// Modulus.
        n: Vec<u8>,
    },
    /// ECDSA: an uncompressed point.
    Ecdsa(Curve, Vec<u8>),
    /// Ed25519.
    Ed25519(Vec<u8>),
}

impl PublicKey {
    /// Parses a line of `authorized_keys` or `known_hosts`, or the content of a `.pub` file.
    ///
    /// # Errors
    /// The reason.
    pub fn from_line(line: &str) -> Result<Self, &'static str> {
        let key = decode_line(line).ok_or("ssh: no key found")?;
        Self::parse(&key).ok_or("is not an RSA, ECDSA or Ed25519 public key")
    }

    /// Parses the line of a CA that may vouch for every host. `None` if the line means less: a
    /// host's own key or a CA for certain hosts in `known_hosts`, or a key with restrictions in
    /// `authorized_keys`.
    ///
    /// # Errors
    /// As [`PublicKey::from_line`].
    pub fn authority_from_line(line: &str) -> Result<Option<Self>, &'static str> {
        let key = Self::from_line(line)?;
        let words: Vec<_> = line.split_whitespace().collect();
        let before = find_key(&words).map_or(&words[..], |(at, _)| &words[..at]);
        let is_for_every_host = match before {
            [] | ["@cert-authority", "*"] => true,
            // Options with a value restrict the key.
            [options] => {
                let mut all = options.split(',');
                !options.contains('=') && all.any(|o| o.eq_ignore_ascii_case("cert-authority"))
            }
            _ => false,
        };
        Ok(is_for_every_host.then_some(key))
    }

    /// Parses the wire format.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        Self::of(ssh_key::PublicKey::from_bytes(bytes).ok()?.key_data())
    }

    /// `None` for certificates, and for types of keys that are not supported.
    pub(super) fn of(key: &KeyData) -> Option<Self> {
        match key {
            KeyData::Rsa(key) => Some(Self::Rsa {
                e: key.e().as_bytes().to_vec(),
                n: key.n().as_bytes().to_vec(),
            }),
            KeyData::Ecdsa(key) => {
                let point = key.as_sec1_bytes().to_vec();
                Some(Self::Ecdsa(curve_of(key.curve()), point))
            }
            KeyData::Ed25519(key) => Some(Self::Ed25519(key.0.to_vec())),
            _ => None,
        }
    }

    /// Verifies a signature. RSA keys need 2048 to 8192 bits. `ssh-rsa`, which uses SHA-1, is
    /// accepted: SPIRE's agent signs challenges with it.
    pub fn verify(&self, message: &[u8], signature: &Signature) -> bool {
        let (format, blob) = (signature.format.as_str(), signature.blob.0.as_slice());
        match self {
            Self::Rsa { e, n } => {
                let algorithm = match format {
                    "ssh-rsa" => &algorithms::RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY,
                    "rsa-sha2-256" => &algorithms::RSA_PKCS1_2048_8192_SHA256,
                    "rsa-sha2-512" => &algorithms::RSA_PKCS1_2048_8192_SHA512,
                    _ => return false,
                };
                let key = RsaPublicKeyComponents { n, e };
                padded(blob, n.len())
                    .is_some_and(|blob| key.verify(algorithm, message, &blob).is_ok())
            }
            Self::Ecdsa(curve, point) => {
                let algorithm = match curve {
                    Curve::P256 => &algorithms::ECDSA_P256_SHA256_FIXED,
                    Curve::P384 => &algorithms::ECDSA_P384_SHA384_FIXED,
                    Curve::P521 => &algorithms::ECDSA_P521_SHA512_FIXED,
                };
                let (name, width) = ecdsa_format(*curve);
                let key = UnparsedPublicKey::new(algorithm, point);
                format == name
                    && fixed(blob, width).is_some_and(|pair| key.verify(message, &pair).is_ok())
            }
            Self::Ed25519(key) => {
                let key = UnparsedPublicKey::new(&algorithms::ED25519, key);
                format == "ssh-ed25519" && key.verify(message, blob).is_ok()
            }
        }
    }
}

pub(super) fn curve_of(curve: EcdsaCurve) -> Curve {
    match curve {
        EcdsaCurve::NistP256 => Curve::P256,
        EcdsaCurve::NistP384 => Curve::P384,
        EcdsaCurve::NistP521 => Curve::P521,
    }
}

/// Name of the algorithm, and bytes of a number.
pub(super) fn ecdsa_format(curve: Curve) -> (&'static str, usize) {
    match curve {
        Curve::P256 => ("ecdsa-sha2-nistp256", 32),
        Curve::P384 => ("ecdsa-sha2-nistp384", 48),
        Curve::P521 => ("ecdsa-sha2-nistp521", 66),
    }
}

/// The key of a line: base64 that follows the name of its type. Options may precede both.
pub(super) fn decode_line(line: &str) -> Option<Vec<u8>> {
    let words: Vec<_> = line.split_whitespace().collect();
    // A revoked CA in `known_hosts` must not become a trusted one.
    if words
        .first()
        .is_some_and(|word| *word == "@revoked" || word.starts_with('#'))
    {
        return None;
    }
    find_key(&words).map(|(_, key)| key)
}

/// The position of the name of the key's type, and the key.
fn find_key(words: &[&str]) -> Option<(usize, Vec<u8>)> {
    words.windows(2).enumerate().find_map(|(at, pair)| {
        let key = STANDARD.decode(pair[1]).ok()?;
        let algorithm = Algorithm::decode(&mut Decoder::from_bytes(&key).ok()?).ok()?;
        (algorithm.as_str() == pair[0]).then_some((at, key))
    })
}

/// The two numbers of an ECDSA signature, each with `width` bytes. They must be in their shortest
/// encoding, because the bytes of a certificate decide the agent's ID.
fn fixed(blob: &[u8], width: usize) -> Option<Vec<u8>> {
    let mut decoder = Decoder::from_bytes(blob).ok()?;
    let mut number = || Mpint::decode(&mut decoder).ok();
    let (r, s) = (number()?, number()?);
    let pair = [padded(r.as_bytes(), width)?, padded(s.as_bytes(), width)?];
    (ecdsa_blob(&r, &s)? == blob).then(|| pair.concat())
}

/// Encodes an ECDSA signature (RFC 5656 §3.1.2).
pub(super) fn ecdsa_blob(r: &Mpint, s: &Mpint) -> Option<Vec<u8>> {
    Some([r.encode_vec().ok()?, s.encode_vec().ok()?].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_accepts_only_the_shortest_encoding() {
        let with_r = |r: &[u8]| {
            fixed(
                &[&[0, 0, 0, r.len() as u8], r, &[0, 0, 0, 1, 9]].concat(),
                2,
            )
        };
        assert_eq!(with_r(&[1]), Some(vec![0, 1, 0, 9]));
        assert_eq!(with_r(&[0, 0x80, 1]), Some(vec![0x80, 1, 0, 9]));
        for r in [&[0, 1][..], &[0x80], &[1, 2, 3]] {
            assert_eq!(with_r(r), None, "{r:?}");
        }
        assert_eq!(fixed(&[0, 0, 0, 1, 1, 0, 0, 0, 1, 9, 0], 2), None);
    }
}
