//! Parses bundle documents from others. It accepts the forms that Go's SPIFFE library accepts.

use std::fmt;

use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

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

/// A [`ReadError`], with the reason that [`ReadError::BadKey`] does not contain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explained {
    /// The error.
    pub error: ReadError,
    /// What is wrong with a bad key; empty for other errors.
    pub reason: String,
}

impl From<ReadError> for Explained {
    fn from(error: ReadError) -> Self {
        let reason = String::new();
        Self { error, reason }
    }
}

impl fmt::Display for Explained {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason.as_str() {
            "" => write!(f, "{}", self.error),
            reason => write!(f, "{}: {reason}", self.error),
        }
    }
}

impl std::error::Error for Explained {}

fn named(subject: &str) -> String {
    match subject {
        "" => String::new(),
        subject => format!(" (\"{}\")", subject.escape_debug()),
    }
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
        let parsed = Self::parse_spiffe_json_explained(trust_domain, document);
        let (bundle, ignored) = parsed.map_err(|refused| refused.error)?;
        Ok((bundle, ignored.into_iter().map(|key| key.error).collect()))
    }

    /// As [`Self::parse_spiffe_json`], with the reason for each bad key.
    ///
    /// # Errors
    /// As [`Self::parse_spiffe_json`].
    pub fn parse_spiffe_json_explained(
        trust_domain: TrustDomain,
        document: &[u8],
    ) -> Result<(Self, Vec<Explained>), Explained> {
        if document.len() > DOCUMENT_BYTES_MAX {
            return Err(ReadError::TooLarge.into());
        }
        // Go replaces bytes that are not UTF-8.
        let document = serde_json::from_str(&String::from_utf8_lossy(&to_utf_8(document)));
        let mut document = document.map_err(|error| ReadError::Json(error.to_string()))?;
        let keys: Vec<Value> = take(&mut document, "keys")?.ok_or(ReadError::NoKeys)?;
        if keys.len() > KEYS_MAX {
            return Err(ReadError::TooManyKeys.into());
        }
        let mut bundle = Bundle::new(trust_domain);
        bundle.sequence = take(&mut document, "spiffe_sequence")?.unwrap_or_default();
        let hint: Option<i64> = take(&mut document, "spiffe_refresh_hint")?;
        bundle.refresh_hint = hint.unwrap_or_default().max(0);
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

    fn add(&mut self, at: usize, value: Value) -> Result<(), Explained> {
        let jwk: Jwk = serde_json::from_value(canonical(value)).map_err(|e| bad_key(at, e))?;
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
            "" => return Err(ReadError::NoUse(at).into()),
            _ => {
                let found = jwk.usage;
                return Err(ReadError::UnknownUse { found, at }.into());
            }
        }
        Ok(())
    }
}

/// Removes a member of the document. Go ignores the case of its name.
fn take<T: DeserializeOwned>(
    document: &mut Map<String, Value>,
    name: &str,
) -> Result<Option<T>, ReadError> {
    let value = document.remove(name).or_else(|| {
        let mut members = document.iter_mut();
        let (_, value) = members.find(|(found, _)| found.eq_ignore_ascii_case(name))?;
        Some(value.take())
    });
    serde_json::from_value(value.unwrap_or_default())
        .map_err(|error| ReadError::Json(format!("{name}: {error}")))
}

/// A key without members that are `null`, and with its numbers in strict base64url.
fn canonical(mut key: Value) -> Value {
    if let Some(members) = key.as_object_mut() {
        members.retain(|_, value| !value.is_null());
        for name in ["x", "y", "n", "e"] {
            if let Some(Value::String(text)) = members.get_mut(name)
                && let Some(bytes) = decode(&alphabet::URL_SAFE, text)
            {
                *text = URL_SAFE_NO_PAD.encode(bytes);
            }
        }
    }
    key
}

/// Ignores line breaks and the unused bits of the last character, as Go does, and also padding.
fn decode(alphabet: &alphabet::Alphabet, text: &str) -> Option<Vec<u8>> {
    let lenient = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let text = text.replace(['\r', '\n'], "");
    GeneralPurpose::new(alphabet, lenient).decode(text).ok()
}

fn bad_key(at: usize, reason: impl fmt::Display) -> Explained {
    Explained {
        error: ReadError::BadKey(at),
        reason: reason.to_string(),
    }
}

fn read_x509(at: usize, jwk: &Jwk) -> Result<X509Authority, Explained> {
    // The key's own certificate comes first (RFC 7517 §4.7). §4.2.2 allows no others, but some
    // programs add those above it.
    let certificate = jwk.x5c.first().ok_or(ReadError::NoCertificate(at))?;
    let der = decode(&alphabet::STANDARD, certificate);
    let der = der.ok_or_else(|| bad_key(at, "\"x5c\" is not base64"))?;
    let subject = subject(&der);
    let authority =
        X509Authority::new(der, false).map_err(|error| ReadError::Root { at, subject, error })?;
    // RFC 7517 §4.7: the key must be that of its certificate.
    if jwk.parse_key().map_err(|why| bad_key(at, why))? != authority.public_key() {
        return Err(bad_key(
            at,
            "the key is not that of the certificate in \"x5c\"",
        ));
    }
    Ok(authority)
}

/// If two keys have the same id, the later one counts, as in SPIRE.
fn replace_key(keys: &mut Vec<JwtAuthority>, key: JwtAuthority) {
    keys.retain(|other| other.kid() != key.kid());
    keys.push(key);
}

fn read_key(at: usize, jwk: &Jwk) -> Result<JwtAuthority, Explained> {
    if jwk.kid.is_empty() {
        return Err(match jwk.usage.as_str() {
            "wit-svid" => ReadError::NoWitKeyId(at).into(),
            _ => ReadError::NoKeyId(at).into(),
        });
    }
    let key = jwk.parse_key().map_err(|why| bad_key(at, why))?;
    JwtAuthority::new(key.spki_der(), jwk.kid.clone(), 0, false).map_err(|why| bad_key(at, why))
}
