//! Parses bundle documents from others.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use super::jwk::Jwk;
use super::{AuthorityError, Bundle, JwtAuthority, X509Authority, subject};
use crate::id::TrustDomain;
use crate::text::to_utf_8;

/// Size of a document at most, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Keys in one document at most.
pub const KEYS_MAX: usize = 4096;

/// Why a document is refused, or one of its keys is ignored. The text is SPIRE's if SPIRE refuses it
/// too.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Larger than [`DOCUMENT_BYTES_MAX`].
    #[error("bundle is larger than {DOCUMENT_BYTES_MAX} bytes")]
    TooLarge,
    /// More than [`KEYS_MAX`] keys.
    #[error("bundle has more than {KEYS_MAX} keys")]
    TooManyKeys,
    /// Not a JSON object with the required members.
    #[error("failed to decode bundle: {0}")]
    Json(String),
    /// `keys` is missing (§4.1.3).
    #[error("no authorities found")]
    NoKeys,
    /// A key without `use`.
    #[error("missing use for key entry {0}")]
    NoUse(usize),
    /// `use` is unknown to SPIFFE.
    #[error("unrecognized use \"{}\" for key entry {at}", .found.escape_default())]
    UnknownUse {
        /// Value of `use`.
        found: String,
        /// Position in the list, from 0.
        at: usize,
    },
    /// `x5c` has no certificate (§4.2.2).
    #[error("expected a single certificate in x509-svid entry {0}; got 0")]
    NoCertificate(usize),
    /// Clients could not use the root certificate.
    #[error("x509-svid entry {at}{} is not acceptable: {error}", named(.subject))]
    Root {
        /// Position in the list.
        at: usize,
        /// Subject of the certificate; empty if it cannot be read.
        subject: String,
        /// What is wrong with it.
        error: AuthorityError,
    },
    /// A JWT key without `kid` (§4.2.2).
    #[error("missing key ID in jwt-svid entry {0}")]
    NoKeyId(usize),
    /// A WIT key without `kid` (WIT-SVID §6).
    #[error("missing key ID in wit-svid entry {0}")]
    NoWitKeyId(usize),
    /// The key is malformed, too weak, of an unknown kind, or does not match its certificate.
    #[error("key entry {0} is not acceptable")]
    BadKey(usize),
}

fn named(subject: &str) -> String {
    match subject {
        "" => String::new(),
        subject => format!(" (\"{}\")", subject.escape_debug()),
    }
}

#[derive(Deserialize)]
struct Document {
    keys: Option<Vec<Value>>,
    #[serde(default)]
    spiffe_sequence: Option<u64>,
    #[serde(default)]
    spiffe_refresh_hint: Option<i64>,
}

impl Bundle {
    /// Parses a SPIFFE bundle document of `trust_domain`, which the document itself does not name.
    /// Keys that cannot be used are ignored, as the standard requires for those of unknown use
    /// (§4.2.2), and returned as errors.
    ///
    /// # Errors
    /// [`ReadError`], also if no key can be used.
    pub fn parse_spiffe_json(
        trust_domain: TrustDomain,
        document: &[u8],
    ) -> Result<(Self, Vec<ReadError>), ReadError> {
        if document.len() > DOCUMENT_BYTES_MAX {
            return Err(ReadError::TooLarge);
        }
        let document: Document = serde_json::from_slice(&to_utf_8(document))
            .map_err(|error| ReadError::Json(error.to_string()))?;
        let keys = document.keys.ok_or(ReadError::NoKeys)?;
        if keys.len() > KEYS_MAX {
            return Err(ReadError::TooManyKeys);
        }
        let mut bundle = Bundle::new(trust_domain);
        bundle.sequence = document.spiffe_sequence.unwrap_or_default();
        bundle.refresh_hint = document.spiffe_refresh_hint.unwrap_or_default().max(0);
        let mut ignored = Vec::new();
        for (at, value) in keys.into_iter().enumerate() {
            ignored.extend(bundle.add(at, value).err());
        }
        let is_empty = bundle.x509_authorities.is_empty()
            && bundle.jwt_authorities.is_empty()
            && bundle.wit_authorities.is_empty();
        if is_empty && !ignored.is_empty() {
            return Err(ignored.swap_remove(0));
        }
        Ok((bundle, ignored))
    }

    fn add(&mut self, at: usize, value: Value) -> Result<(), ReadError> {
        let jwk: Jwk = serde_json::from_value(value).map_err(|_| ReadError::BadKey(at))?;
        match jwk.usage.as_str() {
            "x509-svid" => {
                let authority = read_x509(at, &jwk)?;
                let known = |other: &X509Authority| other.der() == authority.der();
                if !self.x509_authorities.iter().any(known) {
                    self.x509_authorities.push(authority);
                }
            }
            "jwt-svid" => replace_key(&mut self.jwt_authorities, read_key(at, &jwk)?),
            "wit-svid" => replace_key(&mut self.wit_authorities, read_key(at, &jwk)?),
            "" => return Err(ReadError::NoUse(at)),
            _ => {
                return Err(ReadError::UnknownUse {
                    found: jwk.usage,
                    at,
                });
            }
        }
        Ok(())
    }
}

fn read_x509(at: usize, jwk: &Jwk) -> Result<X509Authority, ReadError> {
    // The key's own certificate comes first (RFC 7517 §4.7). §4.2.2 allows no others, but some
    // programs add those above it.
    let certificate = jwk.x5c.first().ok_or(ReadError::NoCertificate(at))?;
    let der = STANDARD
        .decode(certificate)
        .map_err(|_| ReadError::BadKey(at))?;
    let subject = subject(&der);
    let authority =
        X509Authority::new(der, false).map_err(|error| ReadError::Root { at, subject, error })?;
    // RFC 7517 §4.7: the key must be that of its certificate.
    if jwk.public_key().as_ref() != Some(&authority.public_key()) {
        return Err(ReadError::BadKey(at));
    }
    Ok(authority)
}

/// If two keys have the same id, the later one counts, as in SPIRE.
fn replace_key(keys: &mut Vec<JwtAuthority>, key: JwtAuthority) {
    keys.retain(|other| other.kid() != key.kid());
    keys.push(key);
}

fn read_key(at: usize, jwk: &Jwk) -> Result<JwtAuthority, ReadError> {
    if jwk.kid.is_empty() {
        return Err(match jwk.usage.as_str() {
            "wit-svid" => ReadError::NoWitKeyId(at),
            _ => ReadError::NoKeyId(at),
        });
    }
    let key = jwk.public_key().ok_or(ReadError::BadKey(at))?;
    JwtAuthority::new(key.spki_der(), jwk.kid.clone(), 0, false).map_err(|_| ReadError::BadKey(at))
}
