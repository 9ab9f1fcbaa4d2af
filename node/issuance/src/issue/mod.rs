//! Issuance: turns an approved request into a signed certificate or token.
//!
//! ```text
//! request + draw ─► build ─► judge ─► Prepared ─► sign ─► verify ─► assemble ─► check the envelope ─► issued
//! ```
//!
//! - The builder (`tbs`, with rcgen) and the checker (`chancery_identity`) share no code, so that
//!   each catches the other's mistakes *before* the authority's key is used.
//! - A [`Prepared`] certificate or token has been checked and is bound to its authority's key.
//!   Signing consumes it, so exactly what was checked is signed, once.
//! - Time and random bits come from a [`Draw`] or a [`Moment`]; nothing here reads the clock.
//!
//! This module does not know who may request an SVID (the services decide that), the replicated
//! state, or where keys are stored. It never retries, because the caller knows its deadline.

mod draw;
mod error;
mod jwt;
mod prepare;
mod request;
mod subject;
mod tbs;
mod token;
mod validity;
mod x509;

pub use draw::{Draw, Moment};
pub use error::IssueError;
pub use jwt::{IssuedJwt, JwtAuthority, JwtDraft, JwtRequest, prepare_jwt};
pub use prepare::{MEMORY_CHECK_INTERVAL, Prepared, Signable, SigningKey};
pub use request::{RequestDraft, prepare_request};
pub use subject::Subject;
pub(crate) use subject::USER_ID;
pub use token::{IssuedToken, TokenAuthority, TokenDraft};
pub use validity::{BACKDATE_SECONDS, Validity};
pub use x509::{
    CertificateDraft, CertificateRequest, IssuedCertificate, X509Authority, prepare_certificate,
    prepare_self_signed,
};

#[cfg(test)]
mod tests;
