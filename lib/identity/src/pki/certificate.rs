//! What a certificate contains, as Go's `crypto/x509` reads it.

use std::net::IpAddr;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::constraints::Constraints;
use super::key::{SubjectKey, signature_algorithm};
use super::name::Name;
use super::uri::Uri;
use crate::certificate::{self, Extension, GeneralName, KeyUsage, Known, Tbs, oid};
use crate::der::{DerError, Reader, tag};
use crate::key::SignatureAlgorithm;

/// Size of a certificate at most, in bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 64 * 1024;
/// Octets of a serial number at most: three times what RFC 5280 §4.1.2.2 allows. Selectors and
/// messages contain it.
const SERIAL_BYTES_MAX: usize = 64;

/// Why a certificate is refused. The text is Go's if Go refuses it too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PkiError {
    /// More than [`CERTIFICATE_BYTES_MAX`].
    #[error("x509: certificate is larger than {CERTIFICATE_BYTES_MAX} bytes")]
    TooLarge,
    /// Not the DER of a certificate.
    #[error("x509: malformed certificate: {0}")]
    Malformed(DerError),
    /// A version after 3.
    #[error("x509: invalid version")]
    Version,
    /// A negative serial number.
    #[error("x509: negative serial number")]
    NegativeSerial,
    /// A serial number of more than `SERIAL_BYTES_MAX` octets.
    #[error("x509: serial number is longer than {SERIAL_BYTES_MAX} octets")]
    LongSerial,
    /// The inner and outer signature algorithms differ.
    #[error("x509: inner and outer signature algorithm identifiers don't match")]
    Algorithms,
    /// A name is malformed.
    #[error("x509: invalid RDNSequence: {0}")]
    Name(DerError),
    /// The key does not fit its algorithm.
    #[error("x509: invalid public key")]
    Key,
    /// A curve that is not supported.
    #[error("x509: unsupported elliptic curve")]
    Curve,
    /// An extension is repeated.
    #[error("x509: certificate contains duplicate extension")]
    DuplicateExtension,
    /// A key identifier is critical, which RFC 5280 forbids.
    #[error("x509: key identifier incorrectly marked critical")]
    CriticalKeyId,
    /// A subject alternative name is malformed.
    #[error("x509: invalid subject alternative name")]
    SubjectAltName,
    /// The name constraints are empty or malformed.
    #[error("x509: invalid NameConstraints extension")]
    NameConstraints,
}

impl From<DerError> for PkiError {
    fn from(error: DerError) -> Self {
        match error {
            DerError::Version => Self::Version,
            DerError::DuplicateExtension => Self::DuplicateExtension,
            // Only these names are parsed as text.
            DerError::String => Self::SubjectAltName,
            other => Self::Malformed(other),
        }
    }
}

/// A bit of the key usage (RFC 5280 §4.2.1.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsageBit {
    /// digitalSignature.
    DigitalSignature,
    /// keyCertSign.
    CertSign,
}

/// A parsed certificate. Its contents are not checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    der: Vec<u8>,
    tbs: (usize, usize),
    pub(super) version: u8,
    serial: Vec<u8>,
    pub(super) algorithm: Option<SignatureAlgorithm>,
    pub(super) signature: Vec<u8>,
    pub(super) raw_issuer: Vec<u8>,
    pub(super) raw_subject: Vec<u8>,
    pub(super) raw_key: Vec<u8>,
    issuer: Name,
    subject: Name,
    not_before: i64,
    not_after: i64,
    key: SubjectKey,
    pub(super) extensions: Extensions,
}

/// Contents of the extensions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Extensions {
    pub(super) subject_key_id: Vec<u8>,
    pub(super) authority_key_id: Vec<u8>,
    pub(super) key_usage: u16,
    /// Purposes of the extended key usage; `None` for any purpose.
    pub(super) purposes: Option<Vec<Vec<u8>>>,
    /// Whether it is a CA, and its path length.
    pub(super) basic: Option<(bool, Option<u32>)>,
    pub(super) raw_alt_names: Option<Vec<u8>>,
    pub(super) dns_names: Vec<String>,
    pub(super) emails: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) uris: Vec<Uri>,
    pub(super) constraints: Option<Constraints>,
    /// There is an unknown critical extension.
    pub(super) unhandled: bool,
    /// The subject alternative name is critical, and has only names of unknown types.
    pub(super) unhandled_alt_name: bool,
}

impl Certificate {
    /// Parses exactly one certificate.
    ///
    /// # Errors
    /// Every variant of [`PkiError`].
    pub fn parse(der: &[u8]) -> Result<Self, PkiError> {
        if der.len() > CERTIFICATE_BYTES_MAX {
            return Err(PkiError::TooLarge);
        }
        let certificate::Certificate {
            tbs,
            signature_algorithm: outer_algorithm,
            signature,
        } = certificate::Certificate::parse_any(der)?;
        let serial = match tbs.serial {
            [first, ..] if first & 0x80 != 0 => return Err(PkiError::NegativeSerial),
            [0, magnitude @ ..] if !magnitude.is_empty() => magnitude,
            magnitude => magnitude,
        };
        if serial.len() > SERIAL_BYTES_MAX {
            return Err(PkiError::LongSerial);
        }
        if tbs.signature_algorithm != outer_algorithm {
            return Err(PkiError::Algorithms);
        }
        // The to-be-signed bytes are the first field after the header of the outer SEQUENCE.
        let tbs_at = der.len() - Reader::new(der).contents(tag::SEQUENCE)?.len();
        Ok(Self {
            der: der.to_vec(),
            tbs: (tbs_at, tbs_at + tbs.raw.len()),
            version: tbs.version,
            serial: serial.to_vec(),
            algorithm: signature_algorithm(tbs.signature_algorithm)?,
            signature: signature.to_vec(),
            issuer: Name::parse(tbs.issuer).map_err(PkiError::Name)?,
            subject: Name::parse(tbs.subject).map_err(PkiError::Name)?,
            raw_issuer: tbs.issuer.to_vec(),
            raw_subject: tbs.subject.to_vec(),
            key: SubjectKey::parse(tbs.spki)?,
            raw_key: tbs.spki.to_vec(),
            not_before: tbs.not_before.at,
            not_after: tbs.not_after.at,
            extensions: Extensions::read(&tbs)?,
        })
    }

    /// Accepts a critical subject alternative name of any type. The endorsement certificate of a
    /// TPM has one with only a directory name (TCG EK Credential Profile §3.2.9).
    #[must_use]
    pub fn with_any_alt_name(mut self) -> Self {
        self.extensions.unhandled_alt_name = false;
        self
    }

    /// The DER encoding that it was parsed from.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    pub(super) fn tbs(&self) -> &[u8] {
        &self.der[self.tbs.0..self.tbs.1]
    }

    /// Lower-case hex of the SHA-1 of its DER. It only names the certificate, so SHA-1 is no
    /// weakness.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &self.der))
    }

    /// Magnitude of the serial number, big-endian and without leading zeros; a single zero octet
    /// for 0.
    #[must_use]
    pub fn serial(&self) -> &[u8] {
        &self.serial
    }

    /// Name of the issuer.
    #[must_use]
    pub fn issuer(&self) -> &Name {
        &self.issuer
    }

    /// Name of the subject.
    #[must_use]
    pub fn subject(&self) -> &Name {
        &self.subject
    }

    /// The subject, as the DER of a Name.
    #[must_use]
    pub fn subject_der(&self) -> &[u8] {
        &self.raw_subject
    }

    /// First second of its validity, Unix time.
    #[must_use]
    pub fn not_before(&self) -> i64 {
        self.not_before
    }

    /// Last second of its validity, Unix time.
    #[must_use]
    pub fn not_after(&self) -> i64 {
        self.not_after
    }

    /// The public key.
    #[must_use]
    pub fn key(&self) -> &SubjectKey {
        &self.key
    }

    /// The same key as a SubjectPublicKeyInfo in DER.
    #[must_use]
    pub fn spki_der(&self) -> &[u8] {
        &self.raw_key
    }

    /// Number of CAs that may follow below it; `None` for any number (RFC 5280 §4.2.1.9).
    #[must_use]
    pub fn path_len(&self) -> Option<u32> {
        self.extensions.basic.and_then(|(_, path_len)| path_len)
    }

    /// Whether this bit of its key usage is set; `false` without the extension.
    #[must_use]
    pub fn has_usage(&self, bit: UsageBit) -> bool {
        let mask = match bit {
            UsageBit::DigitalSignature => KeyUsage::DIGITAL_SIGNATURE,
            UsageBit::CertSign => KeyUsage::KEY_CERT_SIGN,
        };
        KeyUsage(self.extensions.key_usage).has(mask)
    }

    /// Object identifiers (contents) of its extended key usage; `None` without the extension.
    pub(crate) fn purposes(&self) -> Option<&[Vec<u8>]> {
        self.extensions.purposes.as_deref()
    }

    /// DNS names in its subject alternative name, in order and unchecked.
    #[must_use]
    pub fn dns_names(&self) -> &[String] {
        &self.extensions.dns_names
    }

    /// Mail addresses, in order and unchecked.
    #[must_use]
    pub fn email_addresses(&self) -> &[String] {
        &self.extensions.emails
    }

    /// IP addresses, in order and unchecked.
    #[must_use]
    pub fn ip_addresses(&self) -> &[IpAddr] {
        &self.extensions.addresses
    }

    /// URIs, in order and unchecked.
    #[must_use]
    pub fn uris(&self) -> &[Uri] {
        &self.extensions.uris
    }
}

impl Extensions {
    fn read(tbs: &Tbs<'_>) -> Result<Self, PkiError> {
        let found = &tbs.extensions;
        let is_critical = |known: Option<bool>| known == Some(true);
        if is_critical(found.subject_key_id.as_ref().map(|known| known.critical))
            || is_critical(found.authority_key_id.as_ref().map(|known| known.critical))
        {
            return Err(PkiError::CriticalKeyId);
        }
        let subject_key_id = found.subject_key_id.as_ref().map(|known| known.value);
        let authority_key_id = found
            .authority_key_id
            .as_ref()
            .and_then(|known| known.value);
        let basic = found.basic_constraints.as_ref().map(|known| known.value);
        let purposes = found.extended_key_usage.as_ref().map(|known| &known.value);
        let mut out = Self {
            subject_key_id: subject_key_id.unwrap_or_default().to_vec(),
            authority_key_id: authority_key_id.unwrap_or_default().to_vec(),
            key_usage: found.key_usage.as_ref().map_or(0, |known| known.value.0),
            purposes: purposes.map(|all| all.iter().map(|id| id.to_vec()).collect()),
            basic: basic.map(|basic| (basic.ca, basic.path_len)),
            raw_alt_names: found.raw_subject_alt_name.map(<[u8]>::to_vec),
            ..Self::default()
        };
        if let Some(names) = &found.subject_alt_name {
            out.take_names(names)?;
        }
        for extension in &found.others {
            let understood = out.take(extension)?;
            out.unhandled |= extension.critical && !understood;
        }
        Ok(out)
    }

    /// Reads an extension that SVIDs do not have; returns whether it was understood completely.
    fn take(&mut self, extension: &Extension<'_>) -> Result<bool, PkiError> {
        let mut value = Reader::new(extension.value);
        Ok(match extension.id {
            oid::NAME_CONSTRAINTS => {
                let (constraints, understood) = Constraints::parse(&mut value)?;
                self.constraints = Some(constraints);
                value.finish()?;
                understood
            }
            // Not used here, and harmless.
            oid::CRL_DISTRIBUTION_POINTS => true,
            // These restrict which policies a chain has, which matters only if one is required
            // (RFC 5280 §6.1.5 (g)).
            oid::CERTIFICATE_POLICIES | oid::POLICY_MAPPINGS | oid::INHIBIT_ANY_POLICY => true,
            oid::POLICY_CONSTRAINTS => {
                let mut fields = value.nested(tag::SEQUENCE)?;
                let requires_policy = fields.optional(tag::primitive(0))?.is_some();
                !requires_policy
            }
            _ => false,
        })
    }

    fn take_names(&mut self, san: &Known<Vec<GeneralName<'_>>>) -> Result<(), PkiError> {
        const EMAIL: u8 = tag::primitive(1);
        const IP: u8 = tag::primitive(7);
        for name in &san.value {
            match name {
                GeneralName::Dns(name) => self.dns_names.push((*name).to_owned()),
                GeneralName::Uri(text) => {
                    let uri = Uri::parse(text).map_err(|_| PkiError::SubjectAltName)?;
                    if !super::constraints::is_domain(uri.host(), false) {
                        return Err(PkiError::SubjectAltName);
                    }
                    self.uris.push(uri);
                }
                GeneralName::Other {
                    tag: EMAIL,
                    contents,
                } => match std::str::from_utf8(contents) {
                    Ok(text) if text.is_ascii() => self.emails.push(text.to_owned()),
                    _ => return Err(PkiError::SubjectAltName),
                },
                GeneralName::Other { tag: IP, contents } => self
                    .addresses
                    .push(address(contents).ok_or(PkiError::SubjectAltName)?),
                GeneralName::Other { .. } => {}
            }
        }
        let is_understood = !(self.dns_names.is_empty()
            && self.emails.is_empty()
            && self.addresses.is_empty()
            && self.uris.is_empty());
        self.unhandled_alt_name = san.critical && !is_understood;
        Ok(())
    }
}

/// An IP address of four or sixteen octets.
fn address(octets: &[u8]) -> Option<IpAddr> {
    if let Ok(octets) = <[u8; 4]>::try_from(octets) {
        return Some(IpAddr::from(octets));
    }
    <[u8; 16]>::try_from(octets).ok().map(IpAddr::from)
}
