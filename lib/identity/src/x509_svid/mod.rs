//! X.509-SVIDs: creating, checking and verifying them.
//!
//! The node decides what a certificate contains. [`write_leaf`] writes the to-be-signed bytes of
//! leaf certificates. [`check_tbs`] checks such bytes before they are signed, and
//! [`check_certificate`] checks the complete certificate before it is handed out. Both apply the
//! same list of rules, each of which cites its clause, so exactly what was checked is signed.
//! [`verify_chain`] verifies the chain of a peer: first the path, then the rules of X509-SVID §5.
//!
//! This module does not know who may request a certificate, or which serial numbers are in use. Two
//! nodes share an authority, so only random serial numbers are unique.

mod ca;
mod chain;
mod composed;
mod profile;
mod rules;
mod serial;
mod signed_here;
mod violation;
mod write;

pub use ca::{CaError, IssuerFacts};
pub use chain::{
    CERTIFICATE_BYTES_MAX, CHAIN_CERTIFICATES_MAX, Purpose, VerifyError, issuer_id, read_svid,
    verify_chain,
};
pub use composed::{Additions, ExtraExtension, Oid, request_with_additions, with_additions};
pub use profile::{Expected, Facts, Profile};
pub use serial::{Serial, SerialError};
pub use signed_here::signed_here;
pub use violation::ProfileViolation;
pub use write::{Leaf, write_leaf};

pub use crate::certificate::read_validity;
use crate::certificate::{self, Certificate, Tbs};
use crate::der::DerError;
use crate::key::{KeyError, PublicKey, SignatureAlgorithm};
use rules::RuleInput;

/// Checks to-be-signed bytes. Sign them only if this returns `Ok`.
///
/// # Errors
/// The first violation.
pub fn check_tbs(tbs_der: &[u8], expected: &Expected<'_>) -> Result<Facts, ProfileViolation> {
    check_composed_tbs(tbs_der, expected, None)
}

/// Like [`check_tbs`], with the additions of a CredentialComposer plugin, if there are any.
///
/// # Errors
/// The first violation.
pub fn check_composed_tbs(
    tbs_der: &[u8],
    expected: &Expected<'_>,
    additions: Option<&Additions>,
) -> Result<Facts, ProfileViolation> {
    let tbs = Tbs::parse(tbs_der).map_err(ProfileViolation::Malformed)?;
    judge(&tbs, None, expected, additions)
}

/// Checks a complete certificate by the same rules, and that its outer algorithm is the signed one.
/// The caller, who has the issuer's key, must verify the signature.
///
/// # Errors
/// The first violation.
pub fn check_certificate(der: &[u8], expected: &Expected<'_>) -> Result<Facts, ProfileViolation> {
    check_composed_certificate(der, expected, None)
}

/// Like [`check_certificate`], with the additions of a CredentialComposer plugin, if there are any.
///
/// # Errors
/// The first violation.
pub fn check_composed_certificate(
    der: &[u8],
    expected: &Expected<'_>,
    additions: Option<&Additions>,
) -> Result<Facts, ProfileViolation> {
    let certificate = Certificate::parse(der).map_err(ProfileViolation::Malformed)?;
    judge(
        &certificate.tbs,
        Some(certificate.signature_algorithm),
        expected,
        additions,
    )
}

/// Checks what a certificate has around its signed bytes, and returns them. If they are bytes that
/// [`check_tbs`] accepted, the certificate also passes [`check_certificate`].
///
/// # Errors
/// The certificate is malformed, or its outer algorithm is not the signed one.
pub fn check_envelope(der: &[u8]) -> Result<&[u8], ProfileViolation> {
    match certificate::split(der).map_err(ProfileViolation::Malformed)? {
        [tbs, signed, outer] if signed == outer => Ok(tbs),
        _ => Err(ProfileViolation::OuterAlgorithm),
    }
}

fn judge(
    tbs: &Tbs<'_>,
    outer_algorithm: Option<&[u8]>,
    expected: &Expected<'_>,
    additions: Option<&Additions>,
) -> Result<Facts, ProfileViolation> {
    let judged = RuleInput {
        tbs,
        outer_algorithm,
        expected,
        additions,
    };
    for rule in rules::RULES {
        (rule.check)(&judged)?;
    }
    // The rules have checked that names, key and serial are as expected.
    Ok(Facts {
        id: expected.id.clone(),
        serial: Serial::from_content(tbs.serial).map_err(ProfileViolation::Serial)?,
        not_before: tbs.not_before.at,
        not_after: tbs.not_after.at,
        ski: expected.public_key.ski().to_vec(),
        aki: expected.issuer.map(|issuer| issuer.ski().to_vec()),
        public_key: expected.public_key.clone(),
    })
}

/// Creates a certificate from to-be-signed bytes and their signature, which is DER for ECDSA and
/// raw for RSA. The outer algorithm is copied from the signed bytes, so the two cannot differ (RFC
/// 5280 §4.1.1.2). Nothing else is checked here; [`check_certificate`] does that.
///
/// # Errors
/// [`DerError`] if the bytes end before that algorithm.
pub fn assemble_certificate(tbs_der: &[u8], signature: &[u8]) -> Result<Vec<u8>, DerError> {
    certificate::assemble(tbs_der, signature)
}

/// The same to-be-signed bytes with another issuer name, which is the DER of a Name. It must match
/// the issuer's subject (RFC 5280 §6.1.3 (a)(4)), so its bytes are copied instead of encoding it
/// again.
///
/// # Errors
/// [`DerError`] if the bytes are not a TBSCertificate.
pub fn with_issuer(tbs_der: &[u8], issuer_name_der: &[u8]) -> Result<Vec<u8>, DerError> {
    certificate::with_issuer(tbs_der, issuer_name_der)
}

/// The same to-be-signed bytes with another subject, which is the DER of a Name. For subjects that
/// `rcgen` cannot create, such as one with two organizations.
///
/// # Errors
/// [`DerError`] if the bytes are not a TBSCertificate.
pub fn with_subject(tbs_der: &[u8], subject_name_der: &[u8]) -> Result<Vec<u8>, DerError> {
    certificate::with_subject(tbs_der, subject_name_der)
}

/// Verifies the signature of a certificate with the issuer's key.
///
/// # Errors
/// [`KeyError`], with [`KeyError::Malformed`] if the bytes are not a certificate.
pub fn verify_certificate_signature(der: &[u8], issuer: &PublicKey) -> Result<(), KeyError> {
    let certificate = Certificate::parse_root(der).map_err(KeyError::Malformed)?;
    let algorithm = SignatureAlgorithm::from_identifier_der(certificate.signature_algorithm)?;
    issuer.verify(algorithm, certificate.tbs.raw, certificate.signature)
}
