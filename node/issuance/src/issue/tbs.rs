//! Builds the to-be-signed bytes with rcgen, which signs nothing itself.
//!
//! rcgen requires a key that signs synchronously, but an authority's key may be in an HSM. So rcgen
//! gets a key that only records the bytes. Every field that rcgen would fill in is set here: its
//! defaults are a validity from 1975 to 4096, a fixed common name, and a serial number that stays
//! the same at every renewal.

use std::cell::RefCell;

use chancery_identity::csr;
use chancery_identity::id::SpiffeId;
use chancery_identity::key::{KeyKind, PublicKey};
use chancery_identity::x509_svid::{
    IssuerFacts, Leaf, Profile, Serial, with_issuer, with_subject, write_leaf,
};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm,
    SigningKey,
};
use time::OffsetDateTime;

use super::error::IssueError;
use super::subject::Subject;
use super::validity::Validity;

/// The complete contents of a certificate.
pub(super) struct Contents<'a> {
    pub(super) profile: &'a Profile,
    pub(super) id: &'a SpiffeId,
    pub(super) public_key: &'a PublicKey,
    pub(super) subject: &'a Subject,
    pub(super) serial: &'a Serial,
    pub(super) validity: Validity,
}

/// Builds the to-be-signed bytes of a certificate from `issuer`.
pub(super) fn build(contents: &Contents<'_>, issuer: &IssuerFacts) -> Result<Vec<u8>, IssueError> {
    let Contents { validity, .. } = contents;
    let leaf = Leaf {
        profile: contents.profile,
        id: contents.id,
        public_key: contents.public_key,
        subject_der: &contents.subject.to_name_der()?,
        serial: contents.serial,
        not_before: validity.not_before,
        not_after: validity.not_after,
    };
    match write_leaf(&leaf, issuer) {
        Some(tbs) => Ok(tbs),
        None => build_by_library(contents, issuer),
    }
}

/// The same with rcgen, for CA certificates, which are rare.
pub(super) fn build_by_library(
    contents: &Contents<'_>,
    issuer: &IssuerFacts,
) -> Result<Vec<u8>, IssueError> {
    let mut issuer_params = CertificateParams::default();
    // Replaced below by the exact bytes of the issuer's subject: another tool may have encoded it.
    issuer_params.distinguished_name = placeholder();
    issuer_params.key_identifier_method = KeyIdMethod::PreSpecified(issuer.ski().to_vec());
    let key = Recorder::new(issuer.public_key());
    let mut params = params(contents)?;
    params.use_authority_key_identifier_extension = true;
    params
        .signed_by(
            &Subjected(contents.public_key),
            &Issuer::from_params(&issuer_params, &key),
        )
        .map_err(IssueError::Build)?;
    let tbs = with_issuer(&key.recorded()?, issuer.subject_der()).map_err(IssueError::Assemble)?;
    with_subject(&tbs, &contents.subject.to_name_der()?).map_err(IssueError::Assemble)
}

/// Builds the to-be-signed bytes of a self-signed certificate.
pub(super) fn build_self_signed(contents: &Contents<'_>) -> Result<Vec<u8>, IssueError> {
    let key = Recorder::new(contents.public_key);
    params(contents)?
        .self_signed(&key)
        .map_err(IssueError::Build)?;
    let name = contents.subject.to_name_der()?;
    let tbs = with_issuer(&key.recorded()?, &name).map_err(IssueError::Assemble)?;
    with_subject(&tbs, &name).map_err(IssueError::Assemble)
}

/// Builds the CertificationRequestInfo for a CA named `id` (RFC 2986 §4.1).
pub(super) fn build_request(
    id: &SpiffeId,
    public_key: &PublicKey,
    subject: &Subject,
) -> Result<Vec<u8>, IssueError> {
    let key = Recorder::new(public_key);
    let mut params = CertificateParams::default();
    params.distinguished_name = placeholder();
    let uri = id.as_str().try_into().map_err(IssueError::Build)?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    // Some CAs, such as AD CS, take the extensions from the request.
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serialize_request(&key).map_err(IssueError::Build)?;
    csr::with_subject(&key.recorded()?, &subject.to_name_der()?).map_err(IssueError::Assemble)
}

/// A name that is replaced later, because rcgen's names have one value per type. With an empty one
/// rcgen would mark the subject alternative name as critical.
fn placeholder() -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, "placeholder");
    name
}

fn params(contents: &Contents<'_>) -> Result<CertificateParams, IssueError> {
    let Contents {
        profile, validity, ..
    } = contents;
    let mut params = CertificateParams::default();
    params.serial_number = Some(SerialNumber::from_slice(contents.serial.as_bytes()));
    params.not_before = time(validity.not_before)?;
    params.not_after = time(validity.not_after)?;
    params.distinguished_name = placeholder();
    params.subject_alt_names = names(contents)?;
    params.key_identifier_method = KeyIdMethod::PreSpecified(contents.public_key.ski().to_vec());
    params.is_ca = match profile {
        Profile::SelfSignedCa | Profile::DownstreamCa => IsCa::Ca(BasicConstraints::Unconstrained),
        Profile::Intermediate => IsCa::Ca(BasicConstraints::Constrained(0)),
        Profile::Server | Profile::Agent | Profile::Workload { .. } => IsCa::ExplicitNoCa,
    };
    params.key_usages = match profile {
        Profile::SelfSignedCa | Profile::DownstreamCa => {
            vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign]
        }
        Profile::Intermediate => vec![KeyUsagePurpose::KeyCertSign],
        Profile::Server | Profile::Agent | Profile::Workload { .. } => {
            let further = match contents.public_key.kind() {
                KeyKind::Rsa { .. } => Some(KeyUsagePurpose::KeyEncipherment),
                KeyKind::EcP256 | KeyKind::EcP384 | KeyKind::EcP521 => {
                    Some(KeyUsagePurpose::KeyAgreement)
                }
                KeyKind::Ed25519 => None,
            };
            Vec::from_iter(
                [KeyUsagePurpose::DigitalSignature]
                    .into_iter()
                    .chain(further),
            )
        }
    };
    if !profile.is_ca() {
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
    }
    Ok(params)
}

fn names(contents: &Contents<'_>) -> Result<Vec<SanType>, IssueError> {
    let text = |text: &str| text.try_into().map_err(IssueError::Build);
    // In Go's order, for comparisons.
    let mut names = Vec::new();
    for name in contents.profile.dns_names() {
        names.push(SanType::DnsName(text(name)?));
    }
    let addresses = contents.profile.ip_addresses().iter();
    names.extend(addresses.copied().map(SanType::IpAddress));
    names.push(SanType::URI(text(contents.id.as_str())?));
    Ok(names)
}

fn time(seconds: i64) -> Result<OffsetDateTime, IssueError> {
    OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| IssueError::Lifetime(seconds))
}

/// The key to certify, in the form that rcgen reads.
struct Subjected<'a>(&'a PublicKey);

impl PublicKeyData for Subjected<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0.bits()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        algorithm(self.0)
    }
}

/// A key that records the bytes instead of signing them.
struct Recorder<'a> {
    public_key: &'a PublicKey,
    message: RefCell<Option<Vec<u8>>>,
}

impl<'a> Recorder<'a> {
    fn new(public_key: &'a PublicKey) -> Self {
        Recorder {
            public_key,
            message: RefCell::new(None),
        }
    }

    fn recorded(self) -> Result<Vec<u8>, IssueError> {
        let message = self.message.into_inner();
        message.ok_or(IssueError::Build(rcgen::Error::RemoteKeyError))
    }
}

impl PublicKeyData for Recorder<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.public_key.bits()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        algorithm(self.public_key)
    }
}

impl SigningKey for Recorder<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        *self.message.borrow_mut() = Some(message.to_vec());
        Ok(Vec::new())
    }
}

/// rcgen's name for the type of a key and its certificate signature algorithm.
fn algorithm(key: &PublicKey) -> &'static SignatureAlgorithm {
    match key.kind() {
        KeyKind::EcP256 => &rcgen::PKCS_ECDSA_P256_SHA256,
        KeyKind::EcP384 => &rcgen::PKCS_ECDSA_P384_SHA384,
        KeyKind::EcP521 => &rcgen::PKCS_ECDSA_P521_SHA512,
        KeyKind::Rsa { .. } => &rcgen::PKCS_RSA_SHA256,
        KeyKind::Ed25519 => &rcgen::PKCS_ED25519,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn key(algorithm: &'static SignatureAlgorithm) -> PublicKey {
        let pair = rcgen::KeyPair::generate_for(algorithm).unwrap();
        PublicKey::from_spki_der(&pair.subject_public_key_info()).unwrap()
    }

    /// A root from rcgen, with the key identifier that this crate writes.
    fn issuer(algorithm: &'static SignatureAlgorithm) -> IssuerFacts {
        let pair = rcgen::KeyPair::generate_for(algorithm).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.subject_alt_names = vec![SanType::URI("spiffe://example.org".try_into().unwrap())];
        let root = params.self_signed(&pair).unwrap();
        IssuerFacts::read(root.der()).unwrap()
    }

    #[test]
    fn build_leaf_matches_rcgen() {
        let names = |names: &[&str]| Profile::Workload {
            dns_names: names.iter().map(|name| (*name).to_owned()).collect(),
            ip_addresses: ["10.0.0.1", "fd00::1"][..names.len()]
                .iter()
                .map(|address| address.parse().unwrap())
                .collect(),
        };
        let long = "a".repeat(63);
        let long = [long.as_str(); 4].join(".");
        let profiles = [
            Profile::Server,
            Profile::Agent,
            names(&[]),
            names(&["web.example.org", "*.example.org"]),
            names(&[&long]),
        ];
        // Times are encoded differently before and after 2050. Also covers leap days and year ends.
        let times = [
            0,
            951_782_400,
            1_767_225_599,
            2_524_607_999,
            2_524_608_000,
            4_107_542_399,
        ];
        let id = SpiffeId::parse("spiffe://example.org/ns/default/sa/web").unwrap();
        for issuer_key in [
            &rcgen::PKCS_ECDSA_P256_SHA256,
            &rcgen::PKCS_ECDSA_P384_SHA384,
        ] {
            let issuer = issuer(issuer_key);
            for (at, not_before) in times.into_iter().enumerate() {
                let public_key = key(&rcgen::PKCS_ECDSA_P256_SHA256);
                let magnitude = [[0x7f, 1, 2], [0x80, 0, 0]][at % 2];
                let contents = Contents {
                    profile: &profiles[at % profiles.len()],
                    id: &id,
                    public_key: &public_key,
                    subject: &Subject::of_svids(),
                    serial: &Serial::from_magnitude(&magnitude.repeat(5)).unwrap(),
                    validity: Validity {
                        not_before,
                        not_after: not_before + 3_600,
                        capped: false,
                    },
                };
                let written = build(&contents, &issuer).unwrap();
                let expected = build_by_library(&contents, &issuer).unwrap();
                assert_eq!(hex::encode(written), hex::encode(expected), "{not_before}");
            }
        }
    }
}
