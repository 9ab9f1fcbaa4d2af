//! OpenSSH certificates (`PROTOCOL.certkeys`).

use std::collections::BTreeMap;

use chancery_identity::text::to_utf_8;
use ssh_key::Certificate;
use ssh_key::encoding::Encode as _;

use super::Signature;
use super::public_key::{PublicKey, decode_line};
use crate::attest::binary::Base64;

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
        let parsed = Certificate::from_bytes(encoded).ok()?;
        // The bytes of a certificate decide the agent's ID, so only one encoding is accepted.
        if parsed.to_bytes().ok()? != encoded {
            return None;
        }
        let signature = parsed.signature();
        let signature_length = signature.encoded_len_prefixed().ok()?;
        Some(Self {
            encoded: encoded.to_vec(),
            key: PublicKey::of(parsed.public_key())?,
            serial: parsed.serial(),
            cert_type: parsed.cert_type().into(),
            key_id: parsed.key_id().to_owned(),
            principals: parsed.valid_principals().to_vec(),
            valid_after: parsed.valid_after(),
            valid_before: parsed.valid_before(),
            critical_options: parsed.critical_options().0.clone(),
            extensions: parsed.extensions().0.clone(),
            authority: PublicKey::of(parsed.signature_key())?,
            signed_length: encoded.len().checked_sub(signature_length)?,
            signature: Signature {
                format: signature.algorithm().as_str().to_owned(),
                blob: Base64(signature.as_bytes().to_vec()),
            },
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
