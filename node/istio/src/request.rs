//! Parses a request. Anybody can send one, so nothing here costs a signature or a call.

use chancery_api::istio::v1::auth::IstioCertificateRequest;
use chancery_identity::csr::Csr;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::pem;
use prost::Message as _;
use prost_types::value::Kind;
use tonic::Status;
use tonic::metadata::MetadataMap;

/// What a proxy asks for.
#[derive(Debug)]
pub(crate) struct Request {
    /// Its signature is not verified yet.
    pub(crate) csr: Csr,
    /// The URI in the CSR, which a workload of this trust domain may have.
    pub(crate) id: SpiffeId,
    /// The ID is that of another pod.
    pub(crate) is_impersonation: bool,
    /// Longest lifetime in seconds.
    pub(crate) seconds: Option<i64>,
}

impl Request {
    pub(crate) fn parse(
        message: &IstioCertificateRequest,
        trust_domain: &TrustDomain,
    ) -> Result<Self, Status> {
        if !text(message, "CertSigner")?.is_empty() {
            return Err(invalid(
                "CertSigner is not supported; remove ISTIO_META_CERT_SIGNER from the proxy",
            ));
        }
        let csr = parse_csr(&message.csr)?;
        let names = csr
            .requested_names()
            .map_err(|error| invalid(error.to_string()))?;
        let [uri] = names.uris.as_slice() else {
            return Err(invalid("the CSR must have exactly one URI"));
        };
        let id = SpiffeId::parse(uri)
            .map_err(|error| invalid(format!("the URI of the CSR is no SPIFFE ID: {error}")))?;
        let impersonated = text(message, "ImpersonatedIdentity")?;
        if !impersonated.is_empty() && impersonated != id.as_str() {
            return Err(invalid("ImpersonatedIdentity is not the URI of the CSR"));
        }
        if !id.is_member_of(trust_domain) {
            return Err(invalid(format!(
                "{id} is not of the trust domain {trust_domain}; set meshConfig.trustDomain to {trust_domain} in Istio's values, and restart the pod"
            )));
        }
        id.require_workload(trust_domain)
            .map_err(|error| invalid(error.to_string()))?;
        Ok(Self {
            csr,
            id,
            is_impersonation: !impersonated.is_empty(),
            seconds: Some(message.validity_duration).filter(|seconds| *seconds > 0),
        })
    }
}

/// The token in the header `authorization`.
pub(crate) fn bearer_token(headers: &MetadataMap) -> Result<&str, Status> {
    headers
        .get("authorization")
        .and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "))
        .filter(|token| !token.is_empty())
        .ok_or_else(|| Status::unauthenticated("the request has no bearer token"))
}

/// A string in the request's metadata; empty if it is missing.
fn text<'a>(message: &'a IstioCertificateRequest, name: &str) -> Result<&'a str, Status> {
    let value = message.metadata.as_ref().and_then(|m| m.fields.get(name));
    match value.and_then(|value| value.kind.as_ref()) {
        None | Some(Kind::NullValue(_)) => Ok(""),
        Some(Kind::StringValue(text)) => Ok(text),
        Some(_) => Err(invalid(format!("{name} must be a string"))),
    }
}

fn parse_csr(text: &str) -> Result<Csr, Status> {
    let blocks = pem::blocks(text.as_bytes()).unwrap_or_default();
    let der = match blocks.as_slice() {
        [only] if only.label().ends_with("CERTIFICATE REQUEST") => only.decode().ok(),
        _ => None,
    };
    let der = der.ok_or_else(|| invalid("csr is not one CERTIFICATE REQUEST in PEM"))?;
    Csr::parse(&der).map_err(|error| invalid(error.to_string()))
}

fn invalid(why: impl Into<String>) -> Status {
    Status::invalid_argument(why)
}

/// Parses `bytes` as a request and as the roots in a ConfigMap, for the fuzz target.
///
/// # Panics
/// It accepts an ID that no workload of the trust domain may have.
pub fn read_as_every_input(bytes: &[u8]) {
    let _ = crate::roots::digests_in(bytes);
    let domain = TrustDomain::parse("example.org").expect("is a name");
    let message = IstioCertificateRequest::decode(bytes).unwrap_or_default();
    if let Ok(request) = Request::parse(&message, &domain) {
        assert!(request.id.is_member_of(&domain) && !request.id.is_reserved());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use prost_types::{Struct, Value};
    use rcgen::{CertificateParams, KeyPair, SanType};

    use super::*;

    const WEB: &str = "spiffe://example.org/ns/shop/sa/web";

    fn message(uris: &[&str], metadata: &[(&str, Kind)]) -> IstioCertificateRequest {
        let mut params = CertificateParams::default();
        let uri = |text: &&str| SanType::URI((*text).try_into().unwrap());
        params.subject_alt_names = uris.iter().map(uri).collect();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let field = |(name, kind): &(&str, Kind)| {
            let kind = Some(kind.clone());
            ((*name).to_owned(), Value { kind })
        };
        IstioCertificateRequest {
            csr: params.serialize_request(&key).unwrap().pem().unwrap(),
            validity_duration: 86_400,
            metadata: Some(Struct {
                fields: metadata.iter().map(field).collect(),
            }),
        }
    }

    fn parse(message: &IstioCertificateRequest) -> Result<Request, Status> {
        Request::parse(message, &TrustDomain::parse("example.org").unwrap())
    }

    fn string(text: &str) -> Kind {
        Kind::StringValue(text.to_owned())
    }

    #[test]
    fn parse_requests_of_sidecar_and_ztunnel() {
        for (field, is_impersonation) in [
            (("CertSigner", string("")), false),
            (("ImpersonatedIdentity", string(WEB)), true),
        ] {
            let request = parse(&message(&[WEB], &[field])).unwrap();
            assert_eq!(request.id.as_str(), WEB);
            assert_eq!(request.is_impersonation, is_impersonation);
            assert_eq!(request.seconds, Some(86_400));
        }
    }

    #[test]
    fn parse_invalid_request_says_why() {
        let foreign = "spiffe://cluster.local/ns/shop/sa/web";
        let impersonating = |kind| [("ImpersonatedIdentity", kind)];
        for (message, expected) in [
            (IstioCertificateRequest::default(), "not one CERTIFICATE"),
            (message(&[], &[]), "exactly one URI"),
            (message(&[WEB, foreign], &[]), "exactly one URI"),
            (message(&["https://example.org/a"], &[]), "no SPIFFE ID"),
            (message(&[foreign], &[]), "set meshConfig.trustDomain"),
            (
                message(&["spiffe://example.org/spire/server"], &[]),
                "reserved",
            ),
            (
                message(&[WEB], &[("CertSigner", string("other"))]),
                "CertSigner",
            ),
            (
                message(&[WEB], &impersonating(string(foreign))),
                "is not the URI",
            ),
            (
                message(&[WEB], &impersonating(Kind::BoolValue(true))),
                "must be a string",
            ),
        ] {
            let status = parse(&message).unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument);
            assert!(status.message().contains(expected), "{status:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn parse_accepts_only_an_own_id_that_both_fields_name(
            uri in "spiffe://(example\\.org|cluster\\.local)/(ns|spire)/[ab]",
            impersonated in "(spiffe://(example\\.org|cluster\\.local)/ns/[ab])?",
            validity_duration in any::<i64>(),
        ) {
            let message = message(&[&uri], &[("ImpersonatedIdentity", string(&impersonated))]);
            let parsed = parse(&IstioCertificateRequest { validity_duration, ..message });
            let is_valid = uri.starts_with("spiffe://example.org/ns/") && (impersonated.is_empty() || impersonated == uri);
            prop_assert_eq!(parsed.is_ok(), is_valid);
            if let Ok(request) = parsed {
                prop_assert_eq!(request.id.as_str(), uri.as_str());
                prop_assert_eq!(request.is_impersonation, !impersonated.is_empty());
                prop_assert!(request.seconds.is_none_or(|seconds| seconds > 0));
            }
        }

        #[test]
        fn read_as_every_input_survives_a_damaged_request(at in any::<usize>(), byte in any::<u8>()) {
            let mut bytes = message(&[WEB], &[("ImpersonatedIdentity", string(WEB))]).encode_to_vec();
            let at = at % bytes.len();
            bytes[at] = byte;
            read_as_every_input(&bytes);
        }
    }
}
