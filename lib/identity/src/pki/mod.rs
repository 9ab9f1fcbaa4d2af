//! Certificates of other CAs, and their chains to trusted roots.
//!
//! A node may attest with any certificate that its company issues: with version 1 roots, old string
//! types or constraints. SPIRE checks such certificates with Go's `crypto/x509`, so this module
//! accepts the same ones (RFC 5280 §6 without revocation), and finds every chain instead of the
//! first. It is only stricter in these points:
//!
//! - DER only, without trailing data, and each structure has at most [`CERTIFICATE_BYTES_MAX`].
//! - Curves are P-256, P-384 and P-521. aws-lc-rs has no P-224.
//! - RSA moduli have at most 8192 bits.
//! - A *critical* policy constraint that requires a policy counts as an unknown extension, because
//!   policies are not processed. Other extensions about policies have no effect without one.
//!
//! The caller provides the roots and the current time. SPIFFE IDs are not checked here.

mod certificate;
mod chain;
mod constraints;
mod defect;
mod key;
mod limits;
mod name;
mod origin;
mod pss;
mod uri;

pub use certificate::{CERTIFICATE_BYTES_MAX, Certificate, PkiError, UsageBit};
pub use chain::{ChainError, chains};
pub use defect::defect;
pub use key::{Curve, SubjectKey};
pub use limits::{ChainLimits, Objection, Verifier};
pub use name::Name;
pub use origin::{Origin, origin};
pub use uri::{Uri, UriError};

#[cfg(test)]
mod tests;
