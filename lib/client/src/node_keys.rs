//! Verifies nodes by their pinned keys, which no downstream CA can forge.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use rustls::ClientConfig;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;

/// Asks a node for a certificate with its own key, instead of the server SVID.
const NODE_KEY_PROTOCOL: &[u8] = b"chancery-node-key";

/// Accepts only nodes with one of these keys, each as [`key_sha256`]. `advice` ends the error for another.
pub fn pin(config: &mut ClientConfig, keys: Vec<String>, advice: &'static str) {
    let algorithms = config.crypto_provider().signature_verification_algorithms;
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(PinnedKeys {
            keys,
            advice,
            algorithms,
        }));
    config.alpn_protocols.push(NODE_KEY_PROTOCOL.to_vec());
}

/// SHA-256 of a certificate's SubjectPublicKeyInfo, in hex.
pub fn key_sha256(certificate: &CertificateDer<'_>) -> Result<String, rustls::Error> {
    let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
    Ok(hex::encode(digest(&SHA256, &key)))
}

/// Accepts a certificate with one of these keys, whatever its names and dates are.
#[derive(Debug)]
struct PinnedKeys {
    keys: Vec<String>,
    advice: &'static str,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedKeys {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.keys.contains(&key_sha256(certificate)?) {
            return Ok(ServerCertVerified::assertion());
        }
        Err(rustls::Error::General(format!(
            "its key is not that of a known node; {}",
            self.advice
        )))
    }

    chancery_base::verify_handshake_signatures!();
}
