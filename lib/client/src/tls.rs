//! TLS connections to nodes. The server's certificate must belong to the trust bundle and have the
//! SPIFFE ID `spiffe://TD/spire/server`. DNS names and addresses do not matter.

use std::error::Error;
use std::sync::Arc;

use chancery_identity::id::{IdError, SpiffeId, TrustDomain};
use chancery_identity::pem::{self, PemError};
use chancery_identity::x509_svid::{Purpose, VerifyError, verify_chain};
use rustls::CertificateError;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

/// A trust domain and its trusted roots.
#[derive(Clone, Debug)]
pub struct Trust {
    /// Trust domain of the server.
    pub trust_domain: TrustDomain,
    /// DER certificates.
    pub roots: Vec<Vec<u8>>,
}

/// Why a trust bundle is invalid.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TrustError {
    /// The name of the trust domain is invalid.
    #[error(transparent)]
    TrustDomain(#[from] IdError),
    /// The bundle is not PEM, or damaged.
    #[error("the bundle is not a valid PEM file: {0}")]
    Pem(PemError),
    /// There is no certificate.
    #[error("the bundle holds no certificate")]
    Empty,
}

impl From<PemError> for TrustError {
    fn from(error: PemError) -> Self {
        Self::Pem(error)
    }
}

impl Trust {
    /// Reads the roots from PEM.
    ///
    /// # Errors
    /// The name of the trust domain or the PEM is invalid, or there is no certificate.
    pub fn from_pem(trust_domain: &str, file: impl AsRef<[u8]>) -> Result<Self, TrustError> {
        let trust_domain = TrustDomain::parse(trust_domain)?;
        let roots = pem::certificates(file.as_ref())?.into_iter();
        let roots: Vec<_> = roots.map(|root| root.der).collect();
        if roots.is_empty() {
            return Err(TrustError::Empty);
        }
        Ok(Self {
            trust_domain,
            roots,
        })
    }
}

/// Certificate chain and key of a client.
#[derive(Clone)]
pub struct ClientIdentity {
    /// Leaf first, DER.
    pub chain: Vec<Vec<u8>>,
    /// PKCS#8 DER.
    pub key: Vec<u8>,
}

/// A certificate chain with a key that signs handshakes.
pub trait Credential {
    /// The form that rustls takes.
    ///
    /// # Errors
    /// The key is invalid, or not that of the certificate.
    fn certified_key(&self) -> Result<Arc<CertifiedKey>, rustls::Error>;
}

impl Credential for ClientIdentity {
    fn certified_key(&self) -> Result<Arc<CertifiedKey>, rustls::Error> {
        let chain = self.chain.iter().cloned().map(CertificateDer::from);
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.clone()));
        let provider = chancery_tls::default_provider();
        CertifiedKey::from_der(chain.collect(), key, &provider).map(Arc::new)
    }
}

/// The TLS configuration for connections to nodes. Without `trust`, any server is accepted; only
/// for a first connection that an administrator has allowed to be insecure.
///
/// # Errors
/// The identity is invalid.
pub fn client_config(
    trust: Option<Trust>,
    identity: Option<&ClientIdentity>,
) -> Result<rustls::ClientConfig, rustls::Error> {
    config_with_key(trust, identity.map(Credential::certified_key).transpose()?)
}

pub(crate) fn config_with_key(
    trust: Option<Trust>,
    key: Option<Arc<CertifiedKey>>,
) -> Result<rustls::ClientConfig, rustls::Error> {
    let provider = chancery_tls::client_provider();
    let verifier = ServerIsSpire {
        trust,
        algorithms: provider.signature_verification_algorithms,
    };
    let clock = chancery_tls::TlsClock::new(Arc::new(chancery_base::environment::SystemClock));
    let config = rustls::ClientConfig::builder_with_details(provider, Arc::new(clock))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match key {
        None => config.with_no_client_auth(),
        Some(key) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Whether a call failed because the server's certificate is not from a trusted CA.
pub fn is_stranger(status: &tonic::Status) -> bool {
    has_cause(
        status,
        &rustls::Error::from(CertificateError::UnknownIssuer),
    )
}

/// What to append to the error of a call, if the server's certificate is not valid at this machine's date.
/// Empty for other errors.
pub fn clock_advice(status: &tonic::Status) -> &'static str {
    let untimely = [VerifyError::Expired, VerifyError::NotYetValid].map(tls_error);
    match untimely.iter().any(|error| has_cause(status, error)) {
        true => {
            "; the server's certificate is not valid at this machine's date, so check this machine's clock, \
             then the server's"
        }
        false => "",
    }
}

fn tls_error(error: VerifyError) -> rustls::Error {
    match error {
        VerifyError::UnknownIssuer(_) => CertificateError::UnknownIssuer.into(),
        VerifyError::Expired => CertificateError::Expired.into(),
        error => rustls::Error::General(error.to_string()),
    }
}

pub(crate) fn has_cause<E: Error + PartialEq + 'static>(status: &tonic::Status, cause: &E) -> bool {
    let mut next = status.source();
    while let Some(error) = next {
        // `io::Error` does not return the error that it wraps as its source.
        let wrapped = error.downcast_ref::<std::io::Error>();
        let wrapped = wrapped.and_then(|error| error.get_ref());
        let found = wrapped.and_then(|error| error.downcast_ref::<E>());
        if found.or(error.downcast_ref()) == Some(cause) {
            return true;
        }
        next = error.source();
    }
    false
}

#[derive(Debug)]
struct ServerIsSpire {
    trust: Option<Trust>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerIsSpire {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trust) = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        verify_server(trust, end_entity, intermediates, now)
    }

    chancery_base::verify_handshake_signatures!();
}

/// Verifies a server SVID as of the Unix second `at`.
pub(crate) fn verify_server(
    trust: &Trust,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    at: i64,
) -> Result<ServerCertVerified, rustls::Error> {
    let chain: Vec<CertificateDer<'_>> = std::iter::once(end_entity.clone())
        .chain(intermediates.iter().cloned())
        .collect();
    let facts = verify_chain(
        &chain,
        &trust.trust_domain,
        &trust.roots,
        Purpose::Server,
        at,
    )
    .map_err(tls_error)?;
    if facts.id == SpiffeId::server(&trust.trust_domain) {
        Ok(ServerCertVerified::assertion())
    } else {
        Err(rustls::Error::InvalidCertificate(
            CertificateError::ApplicationVerificationFailure,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_advice_is_only_for_certificates_of_another_date() {
        let advice = |error| {
            let error = std::io::Error::other(tls_error(error));
            clock_advice(&tonic::Status::from_error(error.into()))
        };
        assert!(advice(VerifyError::Expired).contains("this machine's clock"));
        assert!(advice(VerifyError::NotYetValid).contains("this machine's clock"));
        assert_eq!(advice(VerifyError::LeafIsCa), "");
    }
}
