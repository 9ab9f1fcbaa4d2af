//! Checks the responses of an UpstreamAuthority plugin. Errors say what is invalid.

use chancery_identity::bundle::{Bundle, JwtAuthority, KEYS_MAX, X509Authority};
use chancery_identity::id::TrustDomain;
use chancery_identity::x509_svid::CHAIN_CERTIFICATES_MAX;
use chancery_plugin::sdk::server::upstream_authority::MintX509caResponse;
use chancery_plugin::sdk::types;

use crate::upstream::Minted;

/// The first response of `MintX509CAAndSubscribe`.
///
/// # Errors
/// The chain is empty or too long, or the roots are invalid.
pub fn minted(response: MintX509caResponse, trust_domain: &TrustDomain) -> Result<Minted, String> {
    let chain: Vec<_> = response.x509_ca_chain.into_iter().map(|c| c.asn1).collect();
    if !(1..=CHAIN_CERTIFICATES_MAX).contains(&chain.len()) {
        return Err(format!("the CA chain has {} certificates", chain.len()));
    }
    let mut bundle = Bundle::new(trust_domain.clone());
    bundle.x509_authorities = roots(response.upstream_x509_roots)?;
    Ok(Minted { chain, bundle })
}

/// The upstream X.509 roots.
///
/// # Errors
/// There are none or too many, or one cannot be in a trust bundle.
pub fn roots(roots: Vec<types::X509Certificate>) -> Result<Vec<X509Authority>, String> {
    if !(1..=KEYS_MAX).contains(&roots.len()) {
        return Err(format!("it has {} upstream X.509 roots", roots.len()));
    }
    let roots = roots.into_iter();
    let roots = roots.map(|root| X509Authority::new(root.asn1, root.tainted));
    let roots: Result<_, _> = roots.collect();
    roots.map_err(|error| format!("upstream X.509 root: {error}"))
}

/// The upstream JWT keys.
///
/// # Errors
/// There are too many, or one cannot be in a trust bundle.
pub fn jwt_keys(keys: Vec<types::JwtKey>) -> Result<Vec<JwtAuthority>, String> {
    if keys.len() > KEYS_MAX {
        return Err(format!("it has {} upstream JWT keys", keys.len()));
    }
    let read = |key: types::JwtKey| {
        JwtAuthority::new(&key.public_key, key.key_id, key.expires_at, key.tainted)
    };
    let keys: Result<_, _> = keys.into_iter().map(read).collect();
    keys.map_err(|error| format!("upstream JWT key: {error}"))
}
