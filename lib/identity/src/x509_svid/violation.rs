//! Differences between a certificate and its profile.

use super::SerialError;
use crate::der::DerError;
use crate::id::IdError;
use crate::key::KeyError;

/// Why a certificate must not be signed or handed out. Each variant belongs to one rule. If one
/// appears in a log, it is a bug or an attack, never a mistake of the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProfileViolation {
    /// It is not a certificate, or repeats an extension.
    #[error("malformed certificate: {0}")]
    Malformed(DerError),
    /// The profile requires an issuer and there is none, or the other way round.
    #[error("the profile requires an issuer and none was given, or the other way round")]
    IssuerPresence,
    /// The serial is not positive, or too long.
    #[error(transparent)]
    Serial(SerialError),
    /// The serial has fewer than 64 bits, so it is not random.
    #[error("serial number has only {0} bits")]
    SerialShort(usize),
    /// The signature algorithm does not fit the issuer's key.
    #[error("signature algorithm is not that of the issuer's key")]
    SignatureAlgorithm,
    /// The outer algorithm differs from the signed one.
    #[error("outer and inner signature algorithm differ")]
    OuterAlgorithm,
    /// The issuer name differs from the issuer's subject.
    #[error("issuer name is not the issuer's subject")]
    IssuerName,
    /// A time before 2050 is a GeneralizedTime, or one from 2050 on is a UTCTime.
    #[error("validity has the wrong time encoding for its years")]
    TimeEncoding,
    /// It is not valid yet.
    #[error("not valid before {not_before}, and now is {now}")]
    NotYetValid {
        /// Unix seconds.
        not_before: i64,
        /// Unix seconds.
        now: i64,
    },
    /// It has expired.
    #[error("not valid after {not_after}, and now is {now}")]
    Expired {
        /// Unix seconds.
        not_after: i64,
        /// Unix seconds.
        now: i64,
    },
    /// It becomes valid before its issuer.
    #[error("begins at {not_before}, before its issuer at {issuer}")]
    BeforeIssuer {
        /// Unix seconds.
        not_before: i64,
        /// Unix seconds.
        issuer: i64,
    },
    /// It expires after its issuer.
    #[error("ends at {not_after}, after its issuer at {issuer}")]
    OutlivesIssuer {
        /// Unix seconds.
        not_after: i64,
        /// Unix seconds.
        issuer: i64,
    },
    /// The subject is empty.
    #[error("subject is empty")]
    EmptySubject,
    /// The key is not acceptable.
    #[error(transparent)]
    Key(KeyError),
    /// The key is not the one from the request.
    #[error("certified key is not the expected one")]
    KeyDiffers,
    /// No profile has this extension.
    #[error("unexpected extension")]
    UnexpectedExtension,
    /// An extension that the profile requires is missing.
    #[error("extension {0} is missing")]
    Missing(&'static str),
    /// An extension is critical but must not be, or the other way round.
    #[error("criticality of extension {0} is wrong")]
    Criticality(&'static str),
    /// A leaf is a CA, or a signing certificate is not.
    #[error("cA constraint does not fit the profile")]
    CaFlag,
    /// The path length is not that of the profile.
    #[error("path length constraint does not fit the profile")]
    PathLength,
    /// The issuer's path length allows no CA below it.
    #[error("the issuer may not sign CA certificates")]
    IssuerPathLength,
    /// Key usage is not exactly that of the profile.
    #[error("key usage does not fit the profile")]
    KeyUsage,
    /// Extended key usage is not exactly that of the profile.
    #[error("extended key usage does not fit the profile")]
    ExtendedKeyUsage,
    /// There is not exactly one URI name.
    #[error("expected one URI SAN but got {0}")]
    UriCount(usize),
    /// The URI name is not the expected ID.
    #[error("URI SAN is not the expected SPIFFE ID")]
    UriDiffers,
    /// The DNS names are not exactly those of the profile, in the same order.
    #[error("DNS SANs are not the expected ones")]
    DnsNames,
    /// A DNS name is not valid.
    #[error("DNS SAN is not a valid name")]
    DnsNameInvalid,
    /// The names other than URI and DNS names are not the expected IP addresses.
    #[error("unexpected type of SAN")]
    OtherName,
    /// The ID is not of the kind that the profile requires.
    #[error("SPIFFE ID does not fit the profile: {0}")]
    IdKind(IdError),
    /// The ID of a signing certificate has a path, or that of the server has the wrong one.
    #[error("path of the SPIFFE ID does not fit the profile")]
    IdPath,
    /// The ID is in another trust domain than the issuer.
    #[error("trust domain is not the issuer's")]
    TrustDomain,
    /// The subject key identifier does not match the key.
    #[error("subject key identifier is not that of the key")]
    SubjectKeyId,
    /// The authority key identifier is not that of the issuer, or a root has one.
    #[error("authority key identifier is not the issuer's")]
    AuthorityKeyId,
}
