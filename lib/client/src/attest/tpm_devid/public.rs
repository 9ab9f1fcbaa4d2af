//! The public area of a TPM key: `TPMT_PUBLIC` (TPM 2.0 Part 2 §12.2.4).

use aws_lc_rs::digest::{SHA256, SHA384, SHA512, digest};
use chancery_identity::pki::{Curve, SubjectKey};

use crate::attest::binary::{Reader, magnitude, padded};

/// Identifiers of algorithms (Part 2 §6.3).
#[allow(missing_docs)]
pub mod algorithm {
    pub const RSA: u16 = 0x01;
    pub const AES: u16 = 0x06;
    pub const SHA256: u16 = 0x0b;
    pub const SHA384: u16 = 0x0c;
    pub const SHA512: u16 = 0x0d;
    pub const NULL: u16 = 0x10;
    pub const RSASSA: u16 = 0x14;
    pub const ECDSA: u16 = 0x18;
    pub const ECC: u16 = 0x23;
    pub const CFB: u16 = 0x43;
}

/// Attributes of keys (Part 2 §8.3).
#[allow(missing_docs)]
pub mod attribute {
    pub const FIXED_TPM: u32 = 1 << 1;
    pub const FIXED_PARENT: u32 = 1 << 4;
    pub const SENSITIVE_DATA_ORIGIN: u32 = 1 << 5;
    pub const USER_WITH_AUTH: u32 = 1 << 6;
    pub const ADMIN_WITH_POLICY: u32 = 1 << 7;
    pub const NO_DA: u32 = 1 << 10;
    pub const RESTRICTED: u32 = 1 << 16;
    pub const DECRYPT: u32 = 1 << 17;
    pub const SIGN: u32 = 1 << 18;
    /// The TPM generated the key, never exports it, and uses it only for its own structures.
    pub const RESIDENT: u32 = FIXED_TPM | FIXED_PARENT | SENSITIVE_DATA_ORIGIN | RESTRICTED;
}

/// An RSA or ECC key of a TPM.
#[derive(Clone, Debug)]
pub struct Public {
    /// The bytes that it was parsed from.
    pub encoded: Vec<u8>,
    /// The name by which the TPM refers to it: a hash algorithm and the hash of `encoded`.
    pub name: Vec<u8>,
    /// Bits of [`attribute`].
    pub attributes: u32,
    /// Algorithm, key bits and mode with which it protects other objects.
    pub symmetric: Option<[u16; 3]>,
    /// Signature scheme and its hash algorithm.
    pub scheme: Option<[u16; 2]>,
    /// The public key.
    pub key: SubjectKey,
}

impl Public {
    /// `None` if it is malformed, or uses another type of key or SHA-1.
    pub fn parse(encoded: &[u8]) -> Option<Self> {
        let mut reader = Reader(encoded);
        let (kind, name_algorithm, attributes) = (reader.u16()?, reader.u16()?, reader.u32()?);
        let hash = match name_algorithm {
            algorithm::SHA256 => &SHA256,
            algorithm::SHA384 => &SHA384,
            algorithm::SHA512 => &SHA512,
            _ => return None,
        };
        let _policy = reader.sized()?;
        let symmetric = match reader.u16()? {
            algorithm::NULL => None,
            cipher => Some([cipher, reader.u16()?, reader.u16()?]),
        };
        let scheme = match reader.u16()? {
            algorithm::NULL => None,
            scheme => Some([scheme, reader.u16()?]),
        };
        let key = match kind {
            algorithm::RSA => rsa(&mut reader)?,
            algorithm::ECC => ecc(&mut reader)?,
            _ => return None,
        };
        reader.end()?;
        let name = [
            &name_algorithm.to_be_bytes(),
            digest(hash, encoded).as_ref(),
        ]
        .concat();
        Some(Self {
            encoded: encoded.to_vec(),
            name,
            attributes,
            symmetric,
            scheme,
            key,
        })
    }

    /// Whether it has all these bits of [`attribute`].
    pub fn has(&self, attributes: u32) -> bool {
        self.attributes & attributes == attributes
    }

    /// Whether it signs with the only schemes that servers verify.
    pub fn signs_with_sha256(&self) -> bool {
        self.has(attribute::SIGN)
            && matches!(
                self.scheme,
                Some([algorithm::RSASSA | algorithm::ECDSA, algorithm::SHA256])
            )
    }
}

fn rsa(reader: &mut Reader<'_>) -> Option<SubjectKey> {
    let _bits = reader.u16()?;
    let exponent = match reader.u32()? {
        0 => 65_537,
        exponent => exponent,
    };
    Some(SubjectKey::Rsa {
        n: magnitude(reader.sized()?).to_vec(),
        e: magnitude(&exponent.to_be_bytes()).to_vec(),
    })
}

fn ecc(reader: &mut Reader<'_>) -> Option<SubjectKey> {
    let (curve, width) = match reader.u16()? {
        3 => (Curve::P256, 32),
        4 => (Curve::P384, 48),
        5 => (Curve::P521, 66),
        _ => return None,
    };
    if reader.u16()? != algorithm::NULL {
        let _kdf_hash = reader.u16()?;
    }
    let (x, y) = (
        padded(reader.sized()?, width)?,
        padded(reader.sized()?, width)?,
    );
    let point = [vec![4], x, y].concat();
    Some(SubjectKey::Ec { curve, point })
}
