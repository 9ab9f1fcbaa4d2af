//! Deadlines of requests, and conversion between API messages and the types of `chancery-identity`.

use std::time::Duration;

use chancery_api::spire::api::types;
use chancery_identity::bundle::{Bundle, JwtAuthority, X509Authority, subject};
use chancery_identity::id::TrustDomain;
use tonic::Request;
use zeroize::Zeroizing;

use crate::credentials::Svid;

/// A request with a deadline, so that the server stops working when the caller stops waiting.
pub fn request<T>(message: T, waits: Duration) -> Request<T> {
    let mut request = Request::new(message);
    // One second longer, so that the caller's own timeout is reported.
    request.set_timeout(waits.saturating_add(Duration::from_secs(1)));
    request
}

/// The SPIFFE ID as text.
pub fn id(id: Option<&types::Spiffeid>) -> String {
    id.map(|id| format!("spiffe://{}{}", id.trust_domain, id.path))
        .unwrap_or_default()
}

/// Converts a bundle. A root that cannot be used is logged, and the others are used. Any other
/// invalid part is an error: an incomplete bundle would make workloads reject valid peers.
///
/// # Errors
/// The reason in one line.
pub fn bundle(message: &types::Bundle) -> Result<Bundle, String> {
    let domain = &message.trust_domain;
    let wrong = |what: String| format!("the bundle of \"{domain}\": {what}");
    let trust_domain = TrustDomain::parse(domain).map_err(|e| wrong(e.to_string()))?;
    let (mut roots, mut refused) = (Vec::new(), None);
    for root in &message.x509_authorities {
        match X509Authority::new(root.asn1.clone(), root.tainted) {
            Ok(root) => roots.push(root),
            Err(error) => {
                let error = wrong(format!("root {:?}: {error}", subject(&root.asn1)));
                tracing::warn!(%error, "ignoring a root certificate");
                refused = Some(error);
            }
        }
    }
    if let (Some(error), true) = (refused, roots.is_empty()) {
        return Err(error);
    }
    let keys = message.jwt_authorities.iter();
    let keys = keys.map(|key| {
        JwtAuthority::new(
            &key.public_key,
            key.key_id.clone(),
            key.expires_at,
            key.tainted,
        )
    });
    let wit_keys = message.wit_authorities.iter().map(|key| {
        let id = key.key_id.clone();
        JwtAuthority::new(&key.public_key, id, key.expires_at, key.tainted)
    });
    Ok(Bundle {
        wit_authorities: wit_keys
            .collect::<Result<_, _>>()
            .map_err(|e| wrong(e.to_string()))?,
        x509_authorities: roots,
        jwt_authorities: keys
            .collect::<Result<_, _>>()
            .map_err(|e| wrong(e.to_string()))?,
        sequence: message.sequence_number,
        refresh_hint: message.refresh_hint,
        ..Bundle::new(trust_domain)
    })
}

/// The message from which [`bundle`] returns this bundle.
pub fn bundle_message(bundle: &Bundle) -> types::Bundle {
    let root = |authority: &X509Authority| types::X509Certificate {
        asn1: authority.der().to_vec(),
        tainted: authority.is_tainted(),
    };
    let jwt_key = |authority: &JwtAuthority| types::JwtKey {
        public_key: authority.spki_der().to_vec(),
        key_id: authority.kid().to_owned(),
        expires_at: authority.expires_at(),
        tainted: authority.is_tainted(),
    };
    let wit_key = |authority: &JwtAuthority| types::WitKey {
        public_key: authority.spki_der().to_vec(),
        key_id: authority.kid().to_owned(),
        expires_at: authority.expires_at(),
        tainted: authority.is_tainted(),
    };
    types::Bundle {
        trust_domain: bundle.trust_domain.as_str().to_owned(),
        x509_authorities: bundle.x509_authorities.iter().map(root).collect(),
        jwt_authorities: bundle.jwt_authorities.iter().map(jwt_key).collect(),
        wit_authorities: bundle.wit_authorities.iter().map(wit_key).collect(),
        refresh_hint: bundle.refresh_hint,
        sequence_number: bundle.sequence,
    }
}

/// A signed SVID that arrived at `now` (Unix seconds), with its key.
pub fn svid(message: types::X509svid, key: Zeroizing<Vec<u8>>, now: i64) -> Svid {
    Svid {
        id: id(message.id.as_ref()),
        chain: message.cert_chain,
        key,
        issued_at: now,
        expires_at: message.expires_at,
    }
}
