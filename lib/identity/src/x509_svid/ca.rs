//! CA certificates: what an issuer's certificate must contain.

use super::{Serial, SerialError};
use crate::certificate::{Certificate, GeneralName, KeyUsage, Tbs};
use crate::der::DerError;
use crate::id::{IdError, SpiffeId, TrustDomain};
use crate::key::{KeyError, PublicKey};

/// Why a certificate cannot be an issuer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CaError {
    /// Not a certificate.
    #[error("malformed CA certificate: {0}")]
    Malformed(DerError),
    /// Basic constraints are missing, or say that it is not a CA (X509-SVID §4.2).
    #[error("cA constraint is not set")]
    NotCa,
    /// Its key usage does not allow it to sign certificates (X509-SVID §4.3).
    #[error("keyCertSign key usage must be set")]
    CannotSign,
    /// Its key usage allows something that no issuer needs.
    #[error("only keyCertSign, cRLSign, or digitalSignature key usage can be set")]
    KeyUsage,
    /// More than one URI name (X509-SVID §2).
    #[error("expected at most one URI SAN but got {0}")]
    UriCount(usize),
    /// The URI name is not a SPIFFE ID.
    #[error("URI SAN is not a SPIFFE ID: {0}")]
    Id(IdError),
    /// The SPIFFE ID has a path (X509-SVID §4.1).
    #[error("URI SAN \"{0}\" must not have a path")]
    Path(SpiffeId),
    /// The SPIFFE ID is in another trust domain.
    #[error("URI SAN \"{found}\" is not that of trust domain \"{expected}\"")]
    TrustDomain {
        /// Trust domain in the certificate.
        found: TrustDomain,
        /// Expected trust domain.
        expected: TrustDomain,
    },
    /// The subject key identifier is missing, which RFC 5280 §4.2.1.2 requires for CAs.
    #[error("subject key identifier is missing")]
    NoKeyId,
    /// The subject is empty, which RFC 5280 §4.1.2.6 forbids for CAs.
    #[error("subject is empty")]
    EmptySubject,
    /// The key is too weak, or clients cannot parse it.
    #[error("CA key is not acceptable: {0}")]
    Key(KeyError),
    /// The serial number is not valid.
    #[error(transparent)]
    Serial(SerialError),
}

/// The facts from an issuer's certificate that the certificates below it depend on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuerFacts {
    subject: Vec<u8>,
    ski: Vec<u8>,
    public_key: PublicKey,
    serial: Option<Serial>,
    not_before: i64,
    not_after: i64,
    trust_domain: Option<TrustDomain>,
    path_len: Option<u32>,
}

impl IssuerFacts {
    /// Parses a signing certificate by X509-SVID §4 and RFC 5280. It may have no URI name, or also
    /// allow digitalSignature.
    ///
    /// # Errors
    /// [`CaError`].
    pub fn read(der: &[u8]) -> Result<Self, CaError> {
        let certificate = Certificate::parse(der).map_err(CaError::Malformed)?;
        let tbs = &certificate.tbs;
        let constraints = tbs.extensions.basic_constraints.as_ref();
        let path_len = match constraints.map(|known| known.value) {
            Some(value) if value.ca => value.path_len,
            _ => return Err(CaError::NotCa),
        };
        check_signs(tbs)?;
        let key_id = tbs.extensions.subject_key_id.as_ref();
        let ski = key_id.map(|known| known.value).unwrap_or_default();
        if ski.is_empty() {
            return Err(CaError::NoKeyId);
        }
        if Self::is_empty_name(tbs.subject) {
            return Err(CaError::EmptySubject);
        }
        Ok(IssuerFacts {
            subject: tbs.subject.to_vec(),
            ski: ski.to_vec(),
            public_key: PublicKey::from_spki_der(tbs.spki).map_err(CaError::Key)?,
            serial: Some(Serial::from_content(tbs.serial).map_err(CaError::Serial)?),
            not_before: tbs.not_before.at,
            not_after: tbs.not_after.at,
            trust_domain: read_trust_domain(tbs)?,
            path_len,
        })
    }

    /// Parses the certificate of an upstream CA. It need not be an SVID: clients verify only its
    /// signatures (RFC 5280 §6.1.4). So its names have no meaning, any key usage besides
    /// keyCertSign is allowed, it may have no key identifier, and a root may have version 1.
    ///
    /// # Errors
    /// [`CaError`].
    pub fn read_upstream(der: &[u8]) -> Result<Self, CaError> {
        let certificate = Certificate::parse_root(der).map_err(CaError::Malformed)?;
        let tbs = &certificate.tbs;
        let constraints = tbs.extensions.basic_constraints.as_ref();
        let path_len = match constraints.map(|known| known.value) {
            Some(value) if value.ca => value.path_len,
            None if tbs.version == 1 => None,
            _ => return Err(CaError::NotCa),
        };
        check_may_sign(tbs)?;
        if Self::is_empty_name(tbs.subject) {
            return Err(CaError::EmptySubject);
        }
        let public_key = PublicKey::from_spki_der(tbs.spki).map_err(CaError::Key)?;
        let key_id = tbs.extensions.subject_key_id.as_ref();
        let key_id = key_id.map(|known| known.value).filter(|id| !id.is_empty());
        Ok(IssuerFacts {
            subject: tbs.subject.to_vec(),
            ski: key_id.unwrap_or(&public_key.ski()).to_vec(),
            public_key,
            serial: Serial::from_content(tbs.serial).ok(),
            not_before: tbs.not_before.at,
            not_after: tbs.not_after.at,
            trust_domain: None,
            path_len,
        })
    }

    /// Like [`IssuerFacts::read`], for an authority of `trust_domain`: if the certificate has a URI
    /// name, it must be that of the trust domain.
    ///
    /// # Errors
    /// [`CaError`].
    pub fn read_for(trust_domain: &TrustDomain, der: &[u8]) -> Result<Self, CaError> {
        let facts = Self::read(der)?;
        match &facts.trust_domain {
            Some(found) if found != trust_domain => Err(CaError::TrustDomain {
                found: found.clone(),
                expected: trust_domain.clone(),
            }),
            _ => Ok(facts),
        }
    }

    fn is_empty_name(name: &[u8]) -> bool {
        name.len() == 2
    }

    /// The subject, as the DER of a Name.
    #[must_use]
    pub fn subject_der(&self) -> &[u8] {
        &self.subject
    }

    /// The subject key identifier. It is the authority key identifier of the certificates below it,
    /// and in hex the authority's id.
    #[must_use]
    pub fn ski(&self) -> &[u8] {
        &self.ski
    }

    /// The key that verifies its signatures.
    #[must_use]
    pub fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    /// Serial number of the issuer's own certificate; `None` if that of an upstream CA is not valid.
    #[must_use]
    pub fn serial(&self) -> Option<&Serial> {
        self.serial.as_ref()
    }

    /// Unix seconds, inclusive.
    #[must_use]
    pub fn not_before(&self) -> i64 {
        self.not_before
    }

    /// Unix seconds, inclusive.
    #[must_use]
    pub fn not_after(&self) -> i64 {
        self.not_after
    }

    /// Its trust domain; upstream authorities may have none.
    #[must_use]
    pub fn trust_domain(&self) -> Option<&TrustDomain> {
        self.trust_domain.as_ref()
    }

    /// Number of CAs that may follow below it; `None` for any number.
    #[must_use]
    pub fn path_len(&self) -> Option<u32> {
        self.path_len
    }
}

/// X509-SVID §4.3: keyCertSign must be set. Others are only allowed if SPIRE accepts them.
fn check_signs(tbs: &Tbs<'_>) -> Result<(), CaError> {
    let usage = tbs.extensions.key_usage.as_ref().map(|known| known.value);
    let usage = usage.ok_or(CaError::CannotSign)?;
    if !usage.has(KeyUsage::KEY_CERT_SIGN) {
        return Err(CaError::CannotSign);
    }
    let allowed = KeyUsage::KEY_CERT_SIGN | KeyUsage::CRL_SIGN | KeyUsage::DIGITAL_SIGNATURE;
    if usage.has(!allowed) {
        return Err(CaError::KeyUsage);
    }
    Ok(())
}

/// The check that webpki does not make, for intermediates in a peer's chain.
pub(super) fn check_signing_certificate(der: &[u8]) -> Result<(), CaError> {
    let certificate = Certificate::parse(der).map_err(CaError::Malformed)?;
    check_may_sign(&certificate.tbs)
}

/// RFC 5280 §6.1.4 (n): a key usage must include keyCertSign. Old CAs have none.
fn check_may_sign(tbs: &Tbs<'_>) -> Result<(), CaError> {
    match &tbs.extensions.key_usage {
        Some(usage) if !usage.value.has(KeyUsage::KEY_CERT_SIGN) => Err(CaError::CannotSign),
        _ => Ok(()),
    }
}

fn read_trust_domain(tbs: &Tbs<'_>) -> Result<Option<TrustDomain>, CaError> {
    let names = tbs
        .extensions
        .subject_alt_name
        .iter()
        .flat_map(|san| &san.value);
    let uris: Vec<&str> = names
        .filter_map(|name| match name {
            GeneralName::Uri(uri) => Some(*uri),
            _ => None,
        })
        .collect();
    match uris[..] {
        [] => Ok(None),
        [uri] => {
            let id = SpiffeId::parse(uri).map_err(CaError::Id)?;
            if !id.path().is_empty() {
                return Err(CaError::Path(id));
            }
            Ok(Some(id.trust_domain()))
        }
        _ => Err(CaError::UriCount(uris.len())),
    }
}
