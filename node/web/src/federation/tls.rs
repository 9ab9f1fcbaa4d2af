//! Authentication of bundle endpoints.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use chancery_http_client::{Roots, Tls};
use chancery_identity::id::SpiffeId;
use chancery_identity::x509_svid::{Purpose, VerifyError, verify_chain};
use chancery_tls::roots_file::read_certificates;
use rustls::CertificateError;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::extensions::GeneralName;

/// Reads the CA certificates in `file`, or those of this machine. Blocks.
pub(super) fn web_roots(file: Option<&Path>) -> Result<Roots, String> {
    let Some(path) = file else {
        return Roots::system();
    };
    let failed = |why: &dyn Display| format!("{}: {why}", path.display());
    Roots::new(read_certificates(path).map_err(|error| failed(&error))?)
        .ok_or_else(|| failed(&"it has no certificate that can be used"))
}

/// The endpoint has an X.509-SVID for `id`, which one of `roots` signed. Host names do not matter.
pub(super) fn spiffe(id: SpiffeId, roots: Vec<Vec<u8>>) -> Tls {
    Tls::with_verifier(Arc::new(EndpointHasId {
        id,
        roots,
        algorithms: chancery_tls::default_provider().signature_verification_algorithms,
    }))
}

#[derive(Debug)]
struct EndpointHasId {
    id: SpiffeId,
    roots: Vec<Vec<u8>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for EndpointHasId {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let chain: Vec<CertificateDer<'_>> = std::iter::once(end_entity.clone())
            .chain(intermediates.iter().cloned())
            .collect();
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let trust_domain = self.id.trust_domain();
        let facts = verify_chain(&chain, &trust_domain, &self.roots, Purpose::Server, now);
        let why = match (facts, claimed_id(end_entity)) {
            (Ok(facts), _) if facts.id == self.id => return Ok(ServerCertVerified::assertion()),
            (_, None) => {
                "the endpoint's certificate is not an X.509-SVID; if it is for the host name, \
                          use the profile https_web"
                    .to_owned()
            }
            (_, Some(id)) if id != self.id => format!(
                "the endpoint is {id}, not {}; check the URL and the endpoint's SPIFFE ID",
                self.id
            ),
            (Err(VerifyError::UnknownIssuer(_)), _) => {
                return Err(CertificateError::UnknownIssuer.into());
            }
            (Err(VerifyError::Expired), _) => format!(
                "the endpoint's certificate or its root in the stored bundle of {trust_domain} has \
                 expired; check this machine's clock, or get the current bundle from its operator and \
                 run `chancery bundle set -id TRUST_DOMAIN -path FILE`"
            ),
            (Err(error), _) => format!("the endpoint's X.509-SVID is invalid: {error}"),
            (Ok(facts), _) => format!("the endpoint is {}, not {}", facts.id, self.id),
        };
        Err(rustls::Error::General(why))
    }

    chancery_base::verify_handshake_signatures!();
}

/// The SPIFFE ID in a certificate that is not verified. Only for error messages.
fn claimed_id(certificate: &[u8]) -> Option<SpiffeId> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = certificate.subject_alternative_name().ok()??.value;
    names.general_names.iter().find_map(|name| match name {
        GeneralName::URI(uri) => SpiffeId::parse(uri).ok(),
        _ => None,
    })
}
