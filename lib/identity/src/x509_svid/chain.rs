//! Verifies the chain of an X.509-SVID (X509-SVID §5).
//!
//! webpki validates the path. Then the leaf is checked by SPIFFE's rules. DNS names are ignored:
//! the result is a SPIFFE ID, and the caller decides what it may do.
//!
//! webpki refuses every URI name below a CA with a URI name constraint, and every intermediate CA
//! with a critical extension about policies. Corporate CAs have both, and Go accepts them. So `pki`
//! validates the paths with such certificates.
//!
//! No error text contains Go's phrase for an unknown authority: a stock agent that receives it
//! bootstraps its trust again.

use rustls_pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};

use super::ca::{CaError, IssuerFacts, check_signing_certificate};
use super::{Facts, Serial, SerialError};
use crate::bundle::authority_id;
use crate::certificate::{Certificate, GeneralName, KeyUsage, Tbs, oid, read_validity};
use crate::der::DerError;
use crate::id::{IdError, SpiffeId, TrustDomain};
use crate::key::{KeyError, PublicKey};
use crate::pki::{self, ChainError};

/// Certificates in a peer's chain at most, including the leaf. webpki accepts up to six
/// intermediates.
pub const CHAIN_CERTIFICATES_MAX: usize = 8;
/// Size of a certificate at most, in bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 64 * 1024;

/// What the peer uses its certificate for. A certificate without extended key usage is valid for
/// every purpose (X509-SVID §4.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The peer has connected to this program.
    Client,
    /// This program has connected to the peer.
    Server,
    /// Either of the two, or no connection at all.
    Either,
}

/// Why a chain is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    /// No certificate was presented.
    #[error("no certificate was presented")]
    EmptyChain,
    /// More than [`CHAIN_CERTIFICATES_MAX`] certificates, or one larger than
    /// [`CERTIFICATE_BYTES_MAX`].
    #[error("the presented chain is too large")]
    TooLarge,
    /// The time is before 1970.
    #[error("the current time is not a Unix time")]
    Clock,
    /// The leaf is not a certificate.
    #[error("malformed certificate: {0}")]
    Malformed(DerError),
    /// No path leads from the leaf to a root of the trust domain.
    #[error("the presented chain does not lead to a root of trust domain \"{0}\"")]
    UnknownIssuer(TrustDomain),
    /// A certificate on the path has expired.
    #[error("a certificate of the chain has expired")]
    Expired,
    /// A certificate on the path is not valid yet.
    #[error("a certificate of the chain is not valid yet")]
    NotYetValid,
    /// The path is invalid for another reason.
    #[error("invalid certificate path: {0}")]
    Path(webpki::Error),
    /// The path is invalid, and webpki does not support its certificates.
    #[error("invalid certificate path: {0}")]
    Chain(ChainError),
    /// An intermediate must not sign certificates (X509-SVID §4.3).
    #[error("an intermediate certificate may not sign: {0}")]
    Intermediate(CaError),
    /// Not exactly one URI name (X509-SVID §2).
    #[error("expected one URI SAN but got {0}")]
    UriCount(usize),
    /// The URI name is not a SPIFFE ID.
    #[error("URI SAN is not a SPIFFE ID: {0}")]
    Id(IdError),
    /// The SPIFFE ID has no path (X509-SVID §5.2).
    #[error("\"{0}\" is a trust domain's own ID, not that of a leaf")]
    EmptyPath(SpiffeId),
    /// The ID is in another trust domain than the roots.
    #[error("\"{id}\" is not a member of trust domain \"{trust_domain}\"")]
    ForeignTrustDomain {
        /// ID in the certificate.
        id: SpiffeId,
        /// Trust domain of the roots.
        trust_domain: TrustDomain,
    },
    /// The leaf is a CA (X509-SVID §5.2).
    #[error("the leaf certificate is a CA")]
    LeafIsCa,
    /// The leaf may sign certificates or revocation lists (X509-SVID §5.2).
    #[error("the leaf certificate may sign certificates or revocation lists")]
    LeafSigns,
    /// The leaf's serial number is not valid.
    #[error(transparent)]
    Serial(SerialError),
    /// The leaf's key is not acceptable.
    #[error("leaf key is not acceptable: {0}")]
    Key(KeyError),
}

/// Verifies that `chain`, which begins with the leaf, leads to one of `roots`, and returns its ID
/// in `trust_domain`. The roots must come from the bundle of that trust domain: they are not valid
/// for any other (SPIFFE Trust Domain and Bundle §3). Roots that cannot be parsed are skipped, so
/// that one bad root does not affect the others. Roots that have expired or are not valid yet are
/// skipped too: webpki does not check that, since RFC 5280 §6.1.1 (d) leaves it to the caller, but
/// Go does.
///
/// # Errors
/// [`VerifyError`].
pub fn verify_chain(
    chain: &[CertificateDer<'_>],
    trust_domain: &TrustDomain,
    roots: &[Vec<u8>],
    purpose: Purpose,
    now: i64,
) -> Result<Facts, VerifyError> {
    let (leaf, intermediates) = chain.split_first().ok_or(VerifyError::EmptyChain)?;
    let oversized = chain.iter().any(|der| der.len() > CERTIFICATE_BYTES_MAX);
    if chain.len() > CHAIN_CERTIFICATES_MAX || oversized {
        return Err(VerifyError::TooLarge);
    }
    let seconds = u64::try_from(now).map_err(|_| VerifyError::Clock)?;
    let time = UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));

    let roots: Vec<CertificateDer<'_>> = roots.iter().map(|der| der.as_slice().into()).collect();
    let (mut anchors, mut untimely) = (Vec::with_capacity(roots.len()), Vec::new());
    for der in &roots {
        let (Ok(anchor), Ok(validity)) =
            (webpki::anchor_from_trusted_cert(der), read_validity(der))
        else {
            continue;
        };
        let (not_before, not_after) = validity;
        if now < not_before {
            untimely.push((anchor, VerifyError::NotYetValid));
        } else if now > not_after {
            untimely.push((anchor, VerifyError::Expired));
        } else {
            anchors.push(anchor);
        }
    }
    let path_error = |error| describe(error, trust_domain);
    let end_entity = EndEntityCert::try_from(leaf).map_err(path_error)?;
    let leads_to = |anchors: &[TrustAnchor<'_>]| {
        let path = end_entity.verify_for_usage(
            webpki::ALL_VERIFICATION_ALGS,
            anchors,
            intermediates,
            time,
            purpose,
            None,
            None,
        );
        path.map_err(path_error)
            .and_then(|path| check_intermediates(&path))
    };
    let others = intermediates.iter().map(AsRef::as_ref);
    let trusted = roots.iter().map(AsRef::as_ref);
    if let Err(error) = leads_to(&anchors) {
        if others.clone().chain(trusted.clone()).any(is_beyond_webpki) {
            verify_path_by_pki(leaf, others, trusted, purpose, now).map_err(|error| {
                error.unwrap_or(VerifyError::UnknownIssuer(trust_domain.clone()))
            })?;
            return read_member(leaf, trust_domain);
        }
        // Reports an expired root, if the chain would lead to one. The roots of a cluster have the
        // same name, so webpki's first error may be about any of them.
        let why = untimely
            .into_iter()
            .find_map(|(anchor, why)| leads_to(&[anchor]).is_ok().then_some(why));
        return Err(why.unwrap_or(error));
    }

    read_member(leaf, trust_domain)
}

fn read_member(leaf: &[u8], trust_domain: &TrustDomain) -> Result<Facts, VerifyError> {
    let facts = read_svid(leaf)?;
    if !facts.id.is_member_of(trust_domain) {
        return Err(VerifyError::ForeignTrustDomain {
            id: facts.id,
            trust_domain: trust_domain.clone(),
        });
    }
    Ok(facts)
}

/// Parses an X.509-SVID by the rules for leaves, without verifying who signed it. For an agent's
/// own file, and for the certificate of a connection that was verified before.
///
/// # Errors
/// [`VerifyError`].
pub fn read_svid(der: &[u8]) -> Result<Facts, VerifyError> {
    if der.len() > CERTIFICATE_BYTES_MAX {
        return Err(VerifyError::TooLarge);
    }
    let certificate = Certificate::parse(der).map_err(VerifyError::Malformed)?;
    let tbs = &certificate.tbs;
    check_leaf(tbs)?;
    let id = read_id(tbs)?;
    let extensions = &tbs.extensions;
    let ski = extensions.subject_key_id.as_ref();
    let aki = extensions.authority_key_id.as_ref();
    Ok(Facts {
        id,
        serial: Serial::from_content(tbs.serial).map_err(VerifyError::Serial)?,
        not_before: tbs.not_before.at,
        not_after: tbs.not_after.at,
        ski: ski.map(|known| known.value.to_vec()).unwrap_or_default(),
        aki: aki.and_then(|known| known.value).map(<[u8]>::to_vec),
        public_key: PublicKey::from_spki_der(tbs.spki).map_err(VerifyError::Key)?,
    })
}

/// Id of the authority that signed a certificate, as the certificate itself states it (RFC 5280
/// §4.2.1.1), in the form used in bundles. For sorting certificates, not for trusting them.
///
/// # Errors
/// [`VerifyError::TooLarge`], [`VerifyError::Malformed`].
pub fn issuer_id(der: &[u8]) -> Result<Option<String>, VerifyError> {
    if der.len() > CERTIFICATE_BYTES_MAX {
        return Err(VerifyError::TooLarge);
    }
    let certificate = Certificate::parse(der).map_err(VerifyError::Malformed)?;
    let named = certificate.tbs.extensions.authority_key_id.as_ref();
    Ok(named.and_then(|known| known.value).map(authority_id))
}

/// X509-SVID §5.2: a leaf is not a CA, and signs neither certificates nor revocation lists.
fn check_leaf(tbs: &Tbs<'_>) -> Result<(), VerifyError> {
    let constraints = tbs.extensions.basic_constraints.as_ref();
    if constraints.is_some_and(|known| known.value.ca) {
        return Err(VerifyError::LeafIsCa);
    }
    let usage = tbs.extensions.key_usage.as_ref();
    let signs = KeyUsage::KEY_CERT_SIGN | KeyUsage::CRL_SIGN;
    if usage.is_some_and(|known| known.value.has(signs)) {
        return Err(VerifyError::LeafSigns);
    }
    Ok(())
}

/// X509-SVID §2 and §5.2: exactly one URI name, which is a SPIFFE ID with a path. There may also be
/// DNS and other names.
fn read_id(tbs: &Tbs<'_>) -> Result<SpiffeId, VerifyError> {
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
    let [uri] = uris[..] else {
        return Err(VerifyError::UriCount(uris.len()));
    };
    let id = SpiffeId::parse(uri).map_err(VerifyError::Id)?;
    if id.path().is_empty() {
        return Err(VerifyError::EmptyPath(id));
    }
    Ok(id)
}

/// webpki checks the CA bit of intermediates but not their key usage.
fn check_intermediates(path: &VerifiedPath<'_>) -> Result<(), VerifyError> {
    path.intermediate_certificates()
        .try_for_each(|certificate| check_signing_certificate(&certificate.der()))
        .map_err(VerifyError::Intermediate)
}

/// Whether webpki refuses paths with this CA that may be valid.
fn is_beyond_webpki(der: &[u8]) -> bool {
    let certificate = Certificate::parse_any(der);
    certificate.is_ok_and(|certificate| {
        let mut others = certificate.tbs.extensions.others.iter();
        others.any(|extension| extension.critical || extension.id == oid::NAME_CONSTRAINTS)
    })
}

/// Finds a path without webpki, by the same rules. The error is `None` if there is no path to any
/// root.
fn verify_path_by_pki<'a>(
    leaf: &[u8],
    intermediates: impl Iterator<Item = &'a [u8]>,
    roots: impl Iterator<Item = &'a [u8]>,
    purpose: Purpose,
    now: i64,
) -> Result<(), Option<VerifyError>> {
    let read = |der: &[u8]| pki::Certificate::parse(der).ok();
    let leaf = read(leaf).ok_or(None)?;
    let intermediates: Vec<_> = intermediates.filter_map(read).collect();
    let roots: Vec<_> = roots.filter_map(read).collect();
    let paths = pki::chains(&leaf, &intermediates, &roots, now).map_err(|error| match error {
        ChainError::UnknownAuthority { .. } => None,
        ChainError::Expired { .. } => Some(VerifyError::Expired),
        ChainError::NotYetValid { .. } => Some(VerifyError::NotYetValid),
        other => Some(VerifyError::Chain(other)),
    })?;
    let mut refused = None;
    for path in &paths {
        // A trusted leaf is a path of its own there, but not in webpki.
        let [_, cas @ .., _] = &path[..] else {
            continue;
        };
        let fits = |certificate: &&pki::Certificate| purpose.fits(certificate.purposes());
        if !path[..=cas.len()].iter().all(fits) {
            refused = Some(VerifyError::Path(purpose.missing()));
            continue;
        }
        match cas
            .iter()
            .try_for_each(|ca| IssuerFacts::read_upstream(ca.der()).map(drop))
        {
            Ok(()) => return Ok(()),
            Err(error) => refused = Some(VerifyError::Intermediate(error)),
        }
    }
    Err(refused)
}

fn describe(error: webpki::Error, trust_domain: &TrustDomain) -> VerifyError {
    match error {
        // A root with the same name but another key did not issue the certificate.
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            VerifyError::UnknownIssuer(trust_domain.clone())
        }
        webpki::Error::CertExpired { .. } => VerifyError::Expired,
        webpki::Error::CertNotValidYet { .. } => VerifyError::NotYetValid,
        webpki::Error::CaUsedAsEndEntity => VerifyError::LeafIsCa,
        other => VerifyError::Path(other),
    }
}

impl Purpose {
    /// RFC 5280 §4.2.1.12: without the extension, any purpose is allowed; otherwise it must contain
    /// this one, or any.
    fn fits(self, purposes: Option<&[Vec<u8>]>) -> bool {
        purposes.is_none_or(|purposes| purposes.iter().any(|id| self.includes(id)))
    }

    fn includes(self, id: &[u8]) -> bool {
        let (client, server) = (id == oid::CLIENT_AUTH, id == oid::SERVER_AUTH);
        id == oid::ANY_PURPOSE
            || match self {
                Purpose::Client => client,
                Purpose::Server => server,
                Purpose::Either => client || server,
            }
    }

    fn missing(self) -> webpki::Error {
        webpki::Error::RequiredEkuNotFoundContext(webpki::RequiredEkuNotFoundContext {
            required: match self {
                Purpose::Server => webpki::KeyUsage::server_auth(),
                Purpose::Client | Purpose::Either => webpki::KeyUsage::client_auth(),
            },
            present: Vec::new(),
        })
    }
}

impl ExtendedKeyUsageValidator for Purpose {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let known = [oid::ANY_PURPOSE, oid::CLIENT_AUTH, oid::SERVER_AUTH];
        let known = known.map(|id| (id, webpki::KeyPurposeId::new(id)));
        let mut absent = true;
        for purpose in purposes {
            absent = false;
            let purpose = purpose?;
            if known
                .iter()
                .any(|(id, known)| *known == purpose && self.includes(id))
            {
                return Ok(());
            }
        }
        if absent { Ok(()) } else { Err(self.missing()) }
    }
}

#[cfg(test)]
mod tests;
