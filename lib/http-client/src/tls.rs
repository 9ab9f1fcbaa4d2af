//! Which servers a client trusts, and its own certificate.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::{Clock, SystemClock};
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, RootCertStore};

/// Trusted certificates. A server's certificate must lead to one of them, or be one of them.
#[derive(Debug, Clone)]
pub struct Roots {
    store: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl Roots {
    /// Reads the certificates that this machine trusts, or those in `SSL_CERT_FILE` and
    /// `SSL_CERT_DIR`. Blocks.
    ///
    /// # Errors
    /// There are none.
    pub fn system() -> Result<Self, String> {
        let found = rustls_native_certs::load_native_certs();
        Self::new(found.certs).ok_or_else(|| {
            let why = found.errors.first().map(|error| format!(": {error}"));
            let why = why.unwrap_or_default();
            format!("this machine has no CA certificates{why}; install the package ca-certificates")
        })
    }

    /// Skips malformed certificates (DER). `None` if no other is left.
    pub fn new(der: impl IntoIterator<Item = impl Into<CertificateDer<'static>>>) -> Option<Self> {
        let certificates: Vec<CertificateDer<'static>> = der.into_iter().map(Into::into).collect();
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates.iter().cloned());
        (!store.is_empty()).then_some(Self {
            store,
            certificates,
        })
    }
}

/// Builds the TLS configuration of a client.
#[must_use]
pub struct Tls {
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    clock: Arc<dyn Clock>,
}

impl Tls {
    /// Trusts servers with a certificate from `roots` for the host of the URL.
    pub fn trusting(roots: Roots) -> Self {
        Self::checking(Some(roots), true)
    }

    /// Trusts servers with a certificate from `roots`, for any host. Without roots it trusts every
    /// server.
    pub fn trusting_any_name(roots: Option<Roots>) -> Self {
        Self::checking(roots, false)
    }

    /// Trusts the servers that `verifier` accepts. The text of a `rustls::Error::General` appears
    /// unchanged in the client's error.
    pub fn with_verifier(verifier: Arc<dyn ServerCertVerifier>) -> Self {
        Self {
            verifier,
            identity: None,
            clock: Arc::new(SystemClock),
        }
    }

    /// Presents a certificate to servers that ask for one.
    pub fn client_certificate(
        mut self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Self {
        self.identity = Some((chain, key));
        self
    }

    /// Checks the dates of certificates against `clock` instead of the system's.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// The configuration.
    ///
    /// # Errors
    /// The key of the client certificate cannot be used.
    pub fn build(self) -> Result<Arc<ClientConfig>, String> {
        let provider = chancery_tls::default_provider();
        let builder = ClientConfig::builder_with_details(
            provider,
            Arc::new(chancery_tls::TlsClock::new(self.clock)),
        )
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(self.verifier);
        let config = match self.identity {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key),
            None => Ok(builder.with_no_client_auth()),
        };
        let mut config = config.map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => "the key does not fit its certificate".to_owned(),
            error => format!("the key or its certificate cannot be used: {error}"),
        })?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }

    fn checking(roots: Option<Roots>, checks_name: bool) -> Self {
        Self::with_verifier(Arc::new(Verifier {
            roots,
            checks_name,
            algorithms: chancery_tls::default_provider().signature_verification_algorithms,
        }))
    }
}

#[derive(Debug)]
struct Verifier {
    roots: Option<Roots>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(roots) = &self.roots else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(leaf)?;
        if roots.certificates.iter().any(|root| root[..] == leaf[..]) {
            check_configured(leaf, now)?;
        } else {
            let (store, algorithms) = (&roots.store, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, store, chain, now, algorithms)
                .map_err(|error| with_cause(error, chain, &roots.certificates))?;
        }
        if self.checks_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    chancery_base::verify_handshake_signatures!();
}

/// webpki refuses every certificate below a CA with a directory name constraint, as if it had a wrong name.
fn with_cause(
    error: rustls::Error,
    chain: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
) -> rustls::Error {
    if !format!("{error:?}").contains("NameConstraintViolation") {
        return error;
    }
    let limited = chain.iter().chain(roots).find_map(|der| {
        let (_, ca) = x509_parser::parse_x509_certificate(der).ok()?;
        let names = ca.name_constraints().ok()??.value;
        [&names.permitted_subtrees, &names.excluded_subtrees]
            .into_iter()
            .flatten()
            .flatten()
            .any(|subtree| {
                matches!(
                    subtree.base,
                    x509_parser::extensions::GeneralName::DirectoryName(_)
                )
            })
            .then(|| ca.subject().to_string())
    });
    limited.map_or(error, |ca| {
        rustls::Error::General(format!(
            "CA {ca:?} has a directory name constraint, which is not supported; add the server's own \
             certificate, or a CA below that one, to the trusted certificates"
        ))
    })
}

/// Checks a server's certificate that is itself trusted. As in Go, its dates and its purpose count,
/// but not its issuer or `CA:TRUE`, which `openssl req -x509` sets.
fn check_configured(der: &[u8], time: UnixTime) -> Result<(), CertificateError> {
    let parsed = x509_parser::parse_x509_certificate(der);
    let (_, certificate) = parsed.map_err(|_| CertificateError::BadEncoding)?;
    let unix = |time: x509_parser::time::ASN1Time| {
        let seconds = time.timestamp().try_into().unwrap_or_default();
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    };
    let validity = certificate.validity();
    let (not_before, not_after) = (unix(validity.not_before), unix(validity.not_after));
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    let usage = certificate.extended_key_usage();
    match usage.map_err(|_| CertificateError::BadEncoding)? {
        Some(usage) if !usage.value.server_auth && !usage.value.any => {
            Err(CertificateError::InvalidPurpose)
        }
        _ => Ok(()),
    }
}
