//! Mutual TLS for listeners that decide about each client's chain with a function.

use std::fmt;
use std::sync::Arc;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::{DistinguishedName, Error, ServerConfig};

type Check = dyn Fn(&[CertificateDer<'_>]) -> Result<(), Error> + Send + Sync;

/// Requires a client certificate. `check` receives the unverified chain, leaf first.
#[must_use]
pub fn verifier(check: Box<Check>) -> Arc<dyn ClientCertVerifier> {
    let algorithms = crate::provider().signature_verification_algorithms;
    Arc::new(Verifier { check, algorithms })
}

/// Follows `[tls]`. Sessions are never resumed, so that `clients` verifies every connection.
///
/// # Errors
/// The provider supports no version of TLS.
pub fn server_config(
    certificate: Arc<dyn ResolvesServerCert>,
    clients: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(crate::provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(certificate);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

struct Verifier {
    check: Box<Check>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        (self.check)(&[std::slice::from_ref(leaf), intermediates].concat())?;
        Ok(ClientCertVerified::assertion())
    }

    chancery_base::verify_handshake_signatures!();
}
