//! Conversion of trust bundles between messages and records.
//!
//! All bundles of callers are validated here. Stock agents reject a whole bundle if they cannot
//! read one item, so every certificate and key must be readable by them. SPIRE's server accepts
//! several concatenated certificates in one item, but its agents do not, so they are split. Tainted
//! flags of callers are ignored, as in SPIRE.

use chancery_api::spire::api::types;
use chancery_identity::DerError;
use chancery_identity::bundle::{
    self, AuthorityError, JwtAuthority, KEYS_MAX, X509Authority, split_certificates,
};
use chancery_identity::id::{IdError, TrustDomain};
use chancery_identity::key::{KeyError, PublicKey};
use chancery_raft_store::model::{
    AuthorityKind, BundleAuthority, BundleCertificate, BundleJwtKey, FederatedBundle,
};
use prost::Message;

use chancery_transport::Caller;
pub(super) use chancery_web::federation::BUNDLE_BYTES_MAX;

/// Why a list of authorities is invalid. Messages are Go's as far as possible.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthoritiesError {
    /// An item does not consist of certificates.
    #[error("x509: malformed certificate")]
    NoCertificates,
    /// A certificate is malformed.
    #[error("x509: malformed certificate: {0}")]
    Certificate(DerError),
    /// A key is malformed or of a type that stock clients do not support.
    #[error("{0}")]
    Key(KeyError),
    /// A JWT key has no ID.
    #[error("missing key ID")]
    NoKeyId,
    /// The subject key ID of a certificate or the ID of a key is too long.
    #[error("{0}")]
    IdTooLong(AuthorityError),
    /// There are too many authorities.
    #[error("more than {KEYS_MAX} authorities")]
    TooMany,
}

/// Why the expiry of a published key is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ExpiryError {
    /// The key would never be removed.
    #[error("missing expiration")]
    Missing,
    /// The key has expired.
    #[error("expired already")]
    Past,
}

/// Why a bundle is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BundleError {
    /// The trust domain is missing or invalid.
    #[error("invalid trust domain: {0}")]
    TrustDomain(IdError),
    /// An X.509 authority is invalid.
    #[error("unable to parse X.509 authority: {0}")]
    X509(AuthoritiesError),
    /// A JWT authority is invalid.
    #[error("unable to parse JWT authority: {0}")]
    Jwt(AuthoritiesError),
    /// The bundle has more than this many bytes.
    #[error("larger than {0} bytes")]
    TooLarge(usize),
}

impl From<AuthorityError> for AuthoritiesError {
    fn from(error: AuthorityError) -> Self {
        match error {
            AuthorityError::Certificate(error) => Self::Certificate(error),
            AuthorityError::Key(error) => Self::Key(error),
            AuthorityError::NoKeyId => Self::NoKeyId,
            AuthorityError::IdTooLong => Self::IdTooLong(error),
        }
    }
}

/// Validates the bundle of another trust domain.
pub(crate) fn federated(message: &types::Bundle) -> Result<FederatedBundle, BundleError> {
    federated_within(message, BUNDLE_BYTES_MAX)
}

/// The same with another limit of its size.
pub fn federated_within(
    message: &types::Bundle,
    bytes_max: usize,
) -> Result<FederatedBundle, BundleError> {
    let trust_domain =
        TrustDomain::parse_name_or_id(&message.trust_domain).map_err(BundleError::TrustDomain)?;
    let roots = x509_authorities(&message.x509_authorities).map_err(BundleError::X509)?;
    let keys = jwt_authorities(&message.jwt_authorities).map_err(BundleError::Jwt)?;
    // WIT-SVIDs are experimental: a key that cannot be used does not block the others.
    let wit_keys = message.wit_authorities.iter().take(KEYS_MAX);
    let wit_keys = wit_keys.filter_map(|key| jwt_authorities(&[as_jwt_key(key)]).ok()?.pop());
    let roots = roots.into_iter().map(|root| BundleCertificate {
        certificate: root.der().to_vec(),
    });
    let record = |key: JwtAuthority| BundleJwtKey {
        public_key: key.spki_der().to_vec(),
        key_id: key.kid().to_owned(),
        expires_at: key.expires_at(),
    };
    let bundle = FederatedBundle {
        trust_domain: trust_domain.to_string(),
        sequence: 0,
        x509_authorities: roots.collect(),
        jwt_authorities: keys.into_iter().map(record).collect(),
        wit_authorities: wit_keys.map(record).collect(),
        refresh_hint: message.refresh_hint,
        sequence_number: message.sequence_number,
    };
    if bundle.encoded_len() > bytes_max {
        return Err(BundleError::TooLarge(bytes_max));
    }
    Ok(bundle)
}

/// Parses certificates in order; each becomes an authority.
pub(super) fn x509_authorities(
    messages: &[types::X509Certificate],
) -> Result<Vec<X509Authority>, AuthoritiesError> {
    let mut authorities = Vec::new();
    for message in messages {
        let parts =
            split_certificates(&message.asn1).map_err(|_| AuthoritiesError::NoCertificates)?;
        for der in parts {
            if authorities.len() == KEYS_MAX {
                return Err(AuthoritiesError::TooMany);
            }
            authorities.push(X509Authority::new(der, false)?);
        }
    }
    Ok(authorities)
}

/// Parses keys in order.
pub(super) fn jwt_authorities(
    messages: &[types::JwtKey],
) -> Result<Vec<JwtAuthority>, AuthoritiesError> {
    if messages.len() > KEYS_MAX {
        return Err(AuthoritiesError::TooMany);
    }
    let one = |message: &types::JwtKey| {
        let (key, id) = (&message.public_key, &message.key_id);
        // SPIRE checks the key before its ID.
        PublicKey::from_spki_der(key).map_err(AuthoritiesError::Key)?;
        Ok(JwtAuthority::new(
            key,
            id.clone(),
            message.expires_at,
            false,
        )?)
    };
    messages.iter().map(one).collect()
}

/// The messages of WIT keys and JWT keys have the same fields.
pub(super) fn as_jwt_key(key: &types::WitKey) -> types::JwtKey {
    types::JwtKey {
        public_key: key.public_key.clone(),
        key_id: key.key_id.clone(),
        expires_at: key.expires_at,
        tainted: key.tainted,
    }
}

fn as_wit_key(key: types::JwtKey) -> types::WitKey {
    types::WitKey {
        public_key: key.public_key,
        key_id: key.key_id,
        expires_at: key.expires_at,
        tainted: key.tainted,
    }
}

/// The record of a root in the cluster's bundle.
pub(super) fn root_record(root: X509Authority) -> BundleAuthority {
    BundleAuthority {
        kind: AuthorityKind::X509.into(),
        id: root.authority_id(),
        expires_at: root.not_after(),
        der: root.der().to_vec(),
        ..BundleAuthority::default()
    }
}

/// The record of a JWT key in the cluster's bundle.
pub(super) fn key_record(key: JwtAuthority) -> BundleAuthority {
    BundleAuthority {
        kind: AuthorityKind::Jwt.into(),
        id: key.kid().to_owned(),
        expires_at: key.expires_at(),
        der: key.spki_der().to_vec(),
        ..BundleAuthority::default()
    }
}

/// The record of a JWT key that the downstream server with this path published. `cluster_id` is
/// empty for servers that do not send it.
pub(super) fn published_record(
    key: JwtAuthority,
    publisher: &str,
    cluster_id: &str,
) -> BundleAuthority {
    BundleAuthority {
        publisher: publisher.to_owned(),
        cluster_id: cluster_id.to_owned(),
        ..key_record(key)
    }
}

/// Checks that a published key expires after `now` (Unix seconds).
pub(super) fn check_expiry(key: &JwtAuthority, now: i64) -> Result<(), ExpiryError> {
    match key.expires_at() {
        0 => Err(ExpiryError::Missing),
        end if end <= now => Err(ExpiryError::Past),
        _ => Ok(()),
    }
}

/// Whether the caller of a public method may be an administrator.
pub(super) fn may_administer(own: &TrustDomain, caller: Option<&Caller>) -> bool {
    match caller {
        Some(Caller::Local(_)) => true,
        Some(caller) => caller.id().is_some_and(|id| id.require_agent(own).is_err()),
        None => false,
    }
}

/// Whether the cluster's bundle has a root; before that it is not served.
pub(crate) fn has_root(bundle: &bundle::Bundle) -> bool {
    !bundle.x509_authorities.is_empty()
}

/// The message of the cluster's bundle with the fields in `mask`; `None` before it has a root.
pub fn own_message(
    bundle: &bundle::Bundle,
    mask: Option<&types::BundleMask>,
) -> Option<types::Bundle> {
    has_root(bundle).then(|| whole_message(bundle, mask))
}

/// The message of the cluster's bundle with the fields in `mask`; all fields without a mask.
pub(super) fn whole_message(
    bundle: &bundle::Bundle,
    mask: Option<&types::BundleMask>,
) -> types::Bundle {
    let root = |authority: &X509Authority| types::X509Certificate {
        asn1: authority.der().to_vec(),
        tainted: authority.is_tainted(),
    };
    let key = |authority: &JwtAuthority| types::JwtKey {
        public_key: authority.spki_der().to_vec(),
        key_id: authority.kid().to_owned(),
        expires_at: authority.expires_at(),
        tainted: authority.is_tainted(),
    };
    let mut message = types::Bundle {
        trust_domain: bundle.trust_domain.to_string(),
        x509_authorities: bundle.x509_authorities.iter().map(root).collect(),
        jwt_authorities: bundle.jwt_authorities.iter().map(key).collect(),
        refresh_hint: bundle.refresh_hint,
        sequence_number: bundle.sequence,
        wit_authorities: bundle
            .wit_authorities
            .iter()
            .map(key)
            .map(as_wit_key)
            .collect(),
    };
    apply_mask(&mut message, mask);
    message
}

/// The message of the bundle of another trust domain.
pub fn federated_message(
    bundle: &FederatedBundle,
    mask: Option<&types::BundleMask>,
) -> types::Bundle {
    let root = |root: &BundleCertificate| types::X509Certificate {
        asn1: root.certificate.clone(),
        tainted: false,
    };
    let key = |key: &BundleJwtKey| types::JwtKey {
        public_key: key.public_key.clone(),
        key_id: key.key_id.clone(),
        expires_at: key.expires_at,
        tainted: false,
    };
    let mut message = types::Bundle {
        trust_domain: bundle.trust_domain.clone(),
        x509_authorities: bundle.x509_authorities.iter().map(root).collect(),
        jwt_authorities: bundle.jwt_authorities.iter().map(key).collect(),
        refresh_hint: bundle.refresh_hint,
        sequence_number: bundle.sequence_number,
        wit_authorities: bundle
            .wit_authorities
            .iter()
            .map(key)
            .map(as_wit_key)
            .collect(),
    };
    apply_mask(&mut message, mask);
    message
}

/// Removes the fields that are not in the mask. The trust domain is always kept.
pub(super) fn apply_mask(message: &mut types::Bundle, mask: Option<&types::BundleMask>) {
    let Some(mask) = mask else { return };
    if !mask.x509_authorities {
        message.x509_authorities.clear();
    }
    if !mask.jwt_authorities {
        message.jwt_authorities.clear();
    }
    if !mask.wit_authorities {
        message.wit_authorities.clear();
    }
    if !mask.refresh_hint {
        message.refresh_hint = 0;
    }
    if !mask.sequence_number {
        message.sequence_number = 0;
    }
}

#[cfg(test)]
#[path = "convert_tests.rs"]
mod tests;
