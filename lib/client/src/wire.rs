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
