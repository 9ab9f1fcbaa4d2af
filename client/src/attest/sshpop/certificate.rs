//! OpenSSH certificates (`PROTOCOL.certkeys`).

use std::collections::BTreeMap;

use chancery_identity::text::to_utf_8;

use super::Signature;
use super::public_key::{PublicKey, decode_line};
use crate::attest::binary::{Base64, Reader};

const SUFFIX: &str = "-cert-v01@openssh.com";
const TYPE_HOST: u32 = 2;

/// A parsed certificate. Its content counts only after [`Self::verify`].
#[derive(Clone, Debug)]
pub struct HostCertificate {
    /// The wire format.
    pub encoded: Vec<u8>,
    /// The host's key.
    pub key: PublicKey,
    /// Serial number.
    pub serial: u64,
    /// 1 for users, 2 for hosts.
    pub cert_type: u32,
    /// The CA's name for it.
    pub key_id: String,
    /// Host names.
    pub principals: Vec<String>,
    /// First second of its validity.
    pub valid_after: u64,
    /// First second after its validity.
    pub valid_before: u64,
    /// Options that a verifier must understand.
    pub critical_options: BTreeMap<String, String>,
    /// Other options.
    pub extensions: BTreeMap<String, String>,
    authority: PublicKey,
    /// Bytes of `encoded` that the signature covers.
    signed_length: usize,
    signature: Signature,
}

impl HostCertificate {
    /// Parses the content of a `-cert.pub` file.
    ///
    /// # Errors
    /// The reason.
    pub fn from_file(file: &[u8]) -> Result<Self, &'static str> {
        let text = to_utf_8(file);
        let encoded = String::from_utf8_lossy(&text).lines().find_map(decode_line);
        let encoded = encoded.ok_or("has no OpenSSH certificate")?;
        if PublicKey::parse(&encoded).is_some() {
            return Err(
                "is a public key, not a certificate; use the file that ends with -cert.pub",
            );
        }
        Self::parse(&encoded).ok_or("is not a valid certificate with RSA, ECDSA or Ed25519 keys")
    }

    /// Whether these bytes are a plain public key.
    pub fn is_plain_key(encoded: &[u8]) -> bool {
        PublicKey::parse(encoded).is_some()
    }

    /// Parses the wire format.
    pub fn parse(encoded: &[u8]) -> Option<Self> {
        let mut reader = Reader(encoded);
        let kind = reader.text()?.strip_suffix(SUFFIX)?;
        let _nonce = reader.string()?;
        let key = PublicKey::read(kind, &mut reader)?;
        let (serial, cert_type) = (reader.u64()?, reader.u32()?);
        let key_id = reader.text()?.to_owned();
        let (mut names, mut principals) = (Reader(reader.string()?), Vec::new());
        while names.end().is_none() {
            principals.push(names.text()?.to_owned());
        }
        let (valid_after, valid_before) = (reader.u64()?, reader.u64()?);
        let critical_options = options(reader.string()?)?;
        let extensions = options(reader.string()?)?;
        let _reserved = reader.string()?;
        let authority = PublicKey::parse(reader.string()?)?;
        let signed_length = encoded.len() - reader.0.len();
        let mut fields = Reader(reader.string()?);
        let signature = Signature {
            format: fields.text()?.to_owned(),
            blob: Base64(fields.string()?.to_vec()),
        };
        fields.end().and(reader.end())?;
        Some(Self {
            encoded: encoded.to_vec(),
            key,
            serial,
            cert_type,
            key_id,
            principals,
            valid_after,
            valid_before,
            critical_options,
            extensions,
            authority,
            signed_length,
            signature,
        })
    }

    /// Checks that one of `authorities` signed it for a host, and that it is valid at `now`.
    ///
    /// # Errors
    /// The texts of Go's SSH library, which SPIRE returns.
    pub fn verify(&self, authorities: &[PublicKey], now: i64) -> Result<(), String> {
        self.check_use(now)?;
        if !authorities.contains(&self.authority) {
            let host = self.principals.first().map_or("", String::as_str);
            return Err(format!(
                "ssh: no authorities for hostname: {}:22",
                host.escape_debug()
            ));
        }
        // OpenSSH refuses these since 8.2: SHA-1 has chosen-prefix collisions.
        if self.signature.format == "ssh-rsa" {
            return Err(
                "ssh: the CA signed with SHA-1; sign again with `ssh-keygen -t rsa-sha2-512`"
                    .into(),
            );
        }
        // Other lengths of the same number would give the same certificate further agent IDs.
        let is_canonical = match &self.authority {
            PublicKey::Rsa { n, .. } => self.signature.blob.0.len() == n.len(),
            _ => true,
        };
        let signed = &self.encoded[..self.signed_length];
        match is_canonical && self.authority.verify(signed, &self.signature) {
            true => Ok(()),
            false => Err("ssh: certificate signature does not verify".into()),
        }
    }

    /// The checks of [`Self::verify`] that need no CA.
    ///
    /// # Errors
    /// As [`Self::verify`].
    pub fn check_use(&self, now: i64) -> Result<(), String> {
        if self.cert_type != TYPE_HOST {
            return Err(format!(
                "ssh: certificate presented as a host key has type {}",
                self.cert_type
            ));
        }
        // `source-address` restricts users, not hosts.
        if let Some(name) = self
            .critical_options
            .keys()
            .find(|name| *name != "source-address")
        {
            return Err(format!(
                "ssh: unsupported critical option {name:?} in certificate"
            ));
        }
        match u64::try_from(now).unwrap_or(0) {
            now if now < self.valid_after => Err("ssh: cert is not yet valid".into()),
            now if now >= self.valid_before => Err("ssh: cert has expired".into()),
            _ => Ok(()),
        }
    }
}

fn options(bytes: &[u8]) -> Option<BTreeMap<String, String>> {
    let (mut reader, mut options) = (Reader(bytes), BTreeMap::new());
    while reader.end().is_none() {
        let (name, data) = (reader.text()?, reader.string()?);
        let value = if data.is_empty() {
            ""
        } else {
            Reader(data).text()?
        };
        if options.insert(name.to_owned(), value.to_owned()).is_some() {
            return None;
        }
    }
    Some(options)
}
