//! Trust bundles: the public keys that sign for one trust domain (SPIFFE Trust Domain and Bundle
//! §4).
//!
//! Written bundles are strict, so that every client can parse them: SPIRE's agents drop a whole
//! bundle if they cannot parse one item. When reading, a key that cannot be used is ignored and
//! reported, and the others are used. Bundles of two trust domains are never merged.

pub(crate) mod jwk;
mod read;
mod write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

pub use read::{DOCUMENT_BYTES_MAX, Explained, KEYS_MAX, ReadError};
pub use write::oidc_jwks;

use crate::certificate::{Certificate, GeneralName};
use crate::der::{DerError, Reader, tag};
use crate::id::TrustDomain;
use crate::key::{KeyError, PublicKey};
use crate::pki::Name;

/// Bytes of an authority's id at most: every client receives the ids of all authorities.
pub const ID_BYTES_MAX: usize = 255;

/// Why an authority must not be in a bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AuthorityError {
    /// Not exactly one DER certificate.
    #[error("malformed X.509 authority: {0}")]
    Certificate(DerError),
    /// The key is too weak, or of a kind that stock clients cannot parse.
    #[error("authority key is not acceptable: {0}")]
    Key(KeyError),
    /// A JWT key without an id.
    #[error("missing key ID")]
    NoKeyId,
    /// The id of a JWT key, or a certificate's subject key id in hex, is longer than
    /// [`ID_BYTES_MAX`].
    #[error("key ID is longer than {ID_BYTES_MAX} bytes")]
    IdTooLong,
}

/// A root certificate of a bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct X509Authority {
    der: Vec<u8>,
    tainted: bool,
}

impl X509Authority {
    /// Creates an authority from exactly one certificate whose key clients can parse.
    ///
    /// # Errors
    /// [`AuthorityError`].
    pub fn new(der: Vec<u8>, tainted: bool) -> Result<Self, AuthorityError> {
        public_key_of(&der)?;
        let authority = X509Authority { der, tainted };
        if authority.authority_id().len() > ID_BYTES_MAX {
            return Err(AuthorityError::IdTooLong);
        }
        Ok(authority)
    }

    /// The certificate.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Whether it is about to be revoked: its SVIDs are to be replaced.
    #[must_use]
    pub fn is_tainted(&self) -> bool {
        self.tainted
    }

    /// The id in APIs: the certificate's subject key identifier, or that of its key if the
    /// certificate has none.
    #[must_use]
    pub fn authority_id(&self) -> String {
        let certificate = Certificate::parse_root(&self.der).ok();
        let written = certificate
            .as_ref()
            .and_then(|certificate| certificate.tbs.extensions.subject_key_id.as_ref());
        match written {
            Some(known) => authority_id(known.value),
            None => authority_id(&self.public_key().ski()),
        }
    }

    /// Last second of the certificate's validity, Unix time.
    #[must_use]
    pub fn not_after(&self) -> i64 {
        let certificate = Certificate::parse_root(&self.der);
        certificate
            .expect("the certificate was read when the authority was made")
            .tbs
            .not_after
            .at
    }

    /// The key.
    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        public_key_of(&self.der).expect("the key was read when the authority was made")
    }
}

/// A key that signs tokens: JWT-SVIDs, WIT-SVIDs or WAGs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtAuthority {
    key: PublicKey,
    kid: String,
    expires_at: i64,
    tainted: bool,
}

impl JwtAuthority {
    /// Creates an authority from a SubjectPublicKeyInfo and its id. `expires_at` is in Unix
    /// seconds; 0 means never.
    ///
    /// # Errors
    /// [`AuthorityError`].
    pub fn new(
        spki_der: &[u8],
        kid: String,
        expires_at: i64,
        tainted: bool,
    ) -> Result<Self, AuthorityError> {
        if kid.is_empty() {
            return Err(AuthorityError::NoKeyId);
        }
        if kid.len() > ID_BYTES_MAX {
            return Err(AuthorityError::IdTooLong);
        }
        let key = PublicKey::from_spki_der(spki_der).map_err(AuthorityError::Key)?;
        Ok(JwtAuthority {
            key,
            kid,
            expires_at,
            tainted,
        })
    }

    /// The key.
    #[must_use]
    pub fn public_key(&self) -> &PublicKey {
        &self.key
    }

    /// Its SubjectPublicKeyInfo.
    #[must_use]
    pub fn spki_der(&self) -> &[u8] {
        self.key.spki_der()
    }

    /// The key id, which is also the authority id.
    #[must_use]
    pub fn kid(&self) -> &str {
        &self.kid
    }

    /// Unix seconds; 0 means never.
    #[must_use]
    pub fn expires_at(&self) -> i64 {
        self.expires_at
    }

    /// Whether it is about to be revoked.
    #[must_use]
    pub fn is_tainted(&self) -> bool {
        self.tainted
    }
}

/// The bundle of one trust domain. Authorities keep their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bundle {
    /// The trust domain that it belongs to.
    pub trust_domain: TrustDomain,
    /// Root certificates for X.509-SVIDs.
    pub x509_authorities: Vec<X509Authority>,
    /// Public keys for JWT-SVIDs.
    pub jwt_authorities: Vec<JwtAuthority>,
    /// Public keys for WIT-SVIDs.
    pub wit_authorities: Vec<JwtAuthority>,
    /// `spiffe_sequence`, which grows with every change; 0 if unknown (§4.1.1).
    pub sequence: u64,
    /// `spiffe_refresh_hint` in seconds; 0 if there is none (§4.1.2).
    pub refresh_hint: i64,
}

impl Bundle {
    /// An empty bundle.
    #[must_use]
    pub fn new(trust_domain: TrustDomain) -> Self {
        Bundle {
            trust_domain,
            x509_authorities: Vec::new(),
            jwt_authorities: Vec::new(),
            wit_authorities: Vec::new(),
            sequence: 0,
            refresh_hint: 0,
        }
    }

    /// The root certificates as PEM blocks, in SPIRE's format.
    #[must_use]
    pub fn to_pem(&self) -> String {
        let blocks = self.x509_authorities.iter();
        blocks
            .map(|authority| pem_certificate(authority.der()))
            .collect()
    }

    /// The root certificates in DER, for [`crate::x509_svid::verify_chain`].
    #[must_use]
    pub fn roots(&self) -> Vec<Vec<u8>> {
        let authorities = self.x509_authorities.iter();
        authorities.map(|authority| authority.der.clone()).collect()
    }
}

/// The id of an authority in APIs, journals and taint lists: its subject key identifier in
/// lower-case hex without separators.
#[must_use]
pub fn authority_id(ski: &[u8]) -> String {
    hex::encode(ski)
}

/// One certificate as PEM (RFC 7468 §5).
#[must_use]
pub fn pem_certificate(der: &[u8]) -> String {
    pem("CERTIFICATE", der)
}

/// One block of PEM (RFC 7468 §2), in lines of 64 characters.
#[must_use]
pub fn pem(label: &str, der: &[u8]) -> String {
    const LINE: usize = 64;
    let body = STANDARD.encode(der);
    let mut out = String::with_capacity(body.len() + body.len() / LINE + 2 * label.len() + 64);
    out.push_str(&format!("-----BEGIN {label}-----\n"));
    let mut rest = body.as_str();
    while !rest.is_empty() {
        let (line, after) = rest.split_at(rest.len().min(LINE));
        out.push_str(line);
        out.push('\n');
        rest = after;
    }
    out.push_str(&format!("-----END {label}-----\n"));
    out
}

/// Splits concatenated DER certificates. SPIRE's server accepts them as one authority, but its
/// agents do not.
///
/// # Errors
/// [`DerError`] if the input is empty or not a series of DER sequences.
pub fn split_certificates(der: &[u8]) -> Result<Vec<Vec<u8>>, DerError> {
    let mut reader = Reader::new(der);
    let mut out = Vec::new();
    while !reader.is_empty() {
        if out.len() == KEYS_MAX {
            return Err(DerError::ListLength);
        }
        out.push(reader.value(tag::SEQUENCE)?.raw.to_vec());
    }
    if out.is_empty() {
        return Err(DerError::ListLength);
    }
    Ok(out)
}

/// The subject of a certificate for messages, also if the certificate is not acceptable. Empty if it
/// cannot be read.
#[must_use]
pub fn subject(der: &[u8]) -> String {
    let certificate = Certificate::parse_any(der).ok();
    let name = certificate.and_then(|certificate| Name::parse(certificate.tbs.subject).ok());
    name.map(|name| name.to_string()).unwrap_or_default()
}

/// The first URI name of a certificate, for display. In CA certificates it names the trust domain.
pub fn uri(der: &[u8]) -> Option<String> {
    let names = Certificate::parse_any(der)
        .ok()?
        .tbs
        .extensions
        .subject_alt_name?;
    names.value.into_iter().find_map(|name| match name {
        GeneralName::Uri(uri) => Some(uri.to_owned()),
        _ => None,
    })
}

fn public_key_of(der: &[u8]) -> Result<PublicKey, AuthorityError> {
    let certificate = Certificate::parse_root(der).map_err(AuthorityError::Certificate)?;
    PublicKey::from_spki_der(certificate.tbs.spki).map_err(AuthorityError::Key)
}

#[cfg(test)]
mod tests;
