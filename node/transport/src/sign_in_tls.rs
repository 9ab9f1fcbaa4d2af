//! TLS for people on the agent port: their own keys, and the node's key in place of its SVID.
//!
//! A person has no SVID, only a self-signed certificate. It proves a key, which means nothing until a
//! sign-in names it. The command line verifies a node by its key, which outlasts the roots of the trust
//! bundle and which no downstream CA can forge.

use chancery_identity::x509_svid::read_svid;
use rustls::pki_types::CertificateDer;

use super::peer_tls::spki_sha256_of;

/// A client that offers this protocol beside HTTP/2 receives the node's key.
pub(super) const ALPN_NODE_KEY: &[u8] = b"chancery-node-key";

/// The common name of a person's certificate.
const COMMON_NAME: &[u8] = b"chancery sign-in";

/// The digest of the key, if the client presents a certificate for a sign-in. An SVID never counts as
/// one, whatever its subject is.
pub(super) fn key_of(leaf: &CertificateDer<'_>) -> Option<[u8; 32]> {
    // Nearly all certificates are SVIDs, and are not parsed here.
    let mut parts = leaf.windows(COMMON_NAME.len());
    if !parts.any(|part| part == COMMON_NAME) || read_svid(leaf).is_ok() {
        return None;
    }
    let parsed = webpki::EndEntityCert::try_from(leaf).ok()?;
    let is_for_sign_in = parsed.subject().ends_with(COMMON_NAME);
    spki_sha256_of(leaf).ok().filter(|_| is_for_sign_in)
}
