//! Errors of issuance.

use chancery_hsm::{KeyRef, SignerError};
use chancery_identity::DerError;
use chancery_identity::csr::CsrError;
use chancery_identity::jws::TokenError;
use chancery_identity::jwt_svid::{ClaimsError, JwtViolation};
use chancery_identity::key::{KeyError, KeyKind};
use chancery_identity::x509_svid::{CaError, ProfileViolation, SerialError};

/// Why nothing was issued. [`IssueError::is_our_mistake`] tells operators' problems from callers'
/// mistakes.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The authority's certificate cannot issue others.
    #[error("authority certificate is not usable")]
    Authority(#[source] CaError),
    /// The authority's recorded public key cannot be read.
    #[error("authority key is not usable")]
    AuthorityKey(#[source] KeyError),
    /// No signer supports the type of the authority's key.
    #[error("authority key of kind {0:?} cannot sign")]
    AuthorityKeyKind(KeyKind),
    /// The authority has expired.
    #[error("authority expired at {not_after}, and the time is {now}")]
    AuthorityExpired {
        /// Unix seconds.
        not_after: i64,
        /// Unix seconds.
        now: i64,
    },
    /// The authority is not valid yet: this node's clock is behind.
    #[error("authority is valid from {not_before}, and the time is {now}")]
    AuthorityNotYetValid {
        /// Unix seconds.
        not_before: i64,
        /// Unix seconds.
        now: i64,
    },
    /// The lifetime is not positive, or ends after the year 9999.
    #[error("invalid lifetime of {0} seconds")]
    Lifetime(i64),
    /// A value of the subject does not fit its ASN.1 type.
    #[error("subject is not possible: {0}")]
    Subject(&'static str),
    /// The random bits cannot be a serial number.
    #[error("invalid random serial number")]
    Serial(#[source] SerialError),
    /// The claims of the token are invalid.
    #[error(transparent)]
    Claims(ClaimsError),
    /// rcgen failed.
    #[error("certificate could not be built")]
    Build(#[source] rcgen::Error),
    /// The certificate cannot be assembled from its parts.
    #[error("certificate could not be assembled")]
    Assemble(#[source] DerError),
    /// The certificate differs from what was approved. It was not signed, or did not leave this
    /// node.
    #[error("certificate violates its profile")]
    Certificate(#[source] ProfileViolation),
    /// With a plugin's attributes, the certificate is larger than verifiers accept.
    #[error("certificate is too large")]
    TooLarge,
    /// The token differs from what was approved.
    #[error("token violates its profile")]
    Jwt(#[source] JwtViolation),
    /// The WIT-SVID or WAG differs from what was approved.
    #[error("token violates its profile")]
    Token(#[source] TokenError),
    /// The certificate request is invalid, or its signature is wrong.
    #[error("invalid certificate request")]
    Request(#[source] CsrError),
    /// The certificate request differs from what was approved.
    #[error("certificate request differs from what was approved")]
    RequestDiffers,
    /// A CredentialComposer plugin failed, refused, or gave an invalid answer.
    #[error("{message}")]
    Composer {
        /// The error, with the plugin's name.
        message: String,
        /// The plugin does not run, so another node may succeed.
        is_unavailable: bool,
    },
    /// The signer did not sign.
    #[error("signing failed")]
    Signer(#[source] SignerError),
    /// The signature was not made by the recorded key. It was discarded.
    #[error("signature by key {0} does not verify with the recorded public key")]
    WrongSignature(KeyRef),
}

impl IssueError {
    /// Whether the cause can only be a bug or a broken key backend, not a caller's request or an
    /// expired authority.
    #[must_use]
    pub fn is_our_mistake(&self) -> bool {
        match self {
            IssueError::Authority(_)
            | IssueError::AuthorityKey(_)
            | IssueError::AuthorityKeyKind(_)
            | IssueError::Serial(_)
            | IssueError::Build(_)
            | IssueError::Assemble(_)
            | IssueError::Certificate(_)
            | IssueError::TooLarge
            | IssueError::Jwt(_)
            | IssueError::Token(_)
            | IssueError::Request(_)
            | IssueError::RequestDiffers
            | IssueError::WrongSignature(_) => true,
            IssueError::AuthorityExpired { .. }
            | IssueError::AuthorityNotYetValid { .. }
            | IssueError::Lifetime(_)
            | IssueError::Subject(_)
            | IssueError::Claims(_)
            | IssueError::Composer { .. }
            | IssueError::Signer(_) => false,
        }
    }
}
