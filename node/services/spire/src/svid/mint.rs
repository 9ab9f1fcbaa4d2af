//! MintX509SVID and MintJWTSVID: SVIDs for administrators, without a registration entry.
//!
//! Only these methods use the names and the subject of a CSR, after validating each of
//! them. Errors have SPIRE's order and wording.

use chancery_admission::authz::Permit;
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::types;
use chancery_common_services::wire;
use chancery_identity::csr::Csr;
use chancery_identity::dns;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_issuance::authority::Mint;
use chancery_issuance::issue::Subject;
use chancery_issuance::signing::Holder;
use chancery_raft_store::model::AuthorityKind;
use tonic::Status;

use super::SvidService;
use super::{check_audience, check_enabled, jwt_message, signing_error, x509_message};

/// Most DNS names in one certificate.
const DNS_NAMES_MAX: usize = 256;

/// The validated contents of a CSR.
#[derive(Debug)]
struct ValidCsr {
    id: SpiffeId,
    csr: Csr,
    dns_names: Vec<String>,
    subject: Subject,
}

impl ValidCsr {
    fn parse(trust_domain: &TrustDomain, der: &[u8]) -> Result<Self, Status> {
        let refuse = |what: &str, why: &dyn std::fmt::Display| {
            Status::invalid_argument(format!("{what}: {why}"))
        };
        if der.is_empty() {
            return Err(Status::invalid_argument("missing CSR"));
        }
        let malformed = |e| Status::invalid_argument(format!("{e}"));
        let csr = Csr::parse(der).map_err(malformed)?;
        let names = csr.requested_names().map_err(malformed)?;
        csr.verify_signature()
            .map_err(|e| refuse("failed to verify CSR signature", &wire::csr_detail(e)))?;
        let uri = match names.uris.as_slice() {
            [] => return Err(Status::invalid_argument("CSR URI SAN is required")),
            [uri] => uri,
            _ => return Err(Status::invalid_argument("only one URI SAN is expected")),
        };
        let invalid = |e| refuse("CSR URI SAN is invalid", &e);
        let id = SpiffeId::parse(uri).map_err(invalid)?;
        id.require_workload(trust_domain).map_err(invalid)?;
        if names.dns_names.len() > DNS_NAMES_MAX {
            return Err(refuse(
                "CSR DNS name is invalid",
                &format!("more than {DNS_NAMES_MAX} names"),
            ));
        }
        for name in &names.dns_names {
            dns::validate(name).map_err(|e| refuse("CSR DNS name is invalid", &e))?;
        }
        dns::check_wildcard_overlap(&names.dns_names).map_err(|e| {
            refuse(
                "CSR DNS name contains a wildcard that covers another non-wildcard name",
                &e,
            )
        })?;
        let subject = Subject::from_name_der(csr.subject_der());
        let subject = subject.map_err(|e| refuse("CSR subject is invalid", &e))?;
        Ok(Self {
            id,
            csr,
            dns_names: names.dns_names,
            subject,
        })
    }
}

/// Signs an X.509-SVID with the SPIFFE ID, DNS names and subject of the CSR.
pub(super) async fn x509(
    service: &SvidService,
    permit: &Permit,
    request: &api::MintX509svidRequest,
) -> Result<types::X509svid, Status> {
    let trust_domain = service.issuer.trust_domain();
    let requested = ValidCsr::parse(trust_domain, &request.csr)?;
    let signing = service.signer.begin(permit.actor()).await?;
    let mint = Mint {
        id: &requested.id,
        public_key: requested.csr.public_key(),
        dns_names: requested.dns_names,
        subject: requested.subject,
        ttl: request.ttl,
    };
    let svid = signing.mint_x509(mint).await;
    let svid = svid.map_err(|e| signing_error("X509-SVID", e))?;
    let holder = Holder::Minted(requested.id.path());
    let svid = signing.finish(holder).await?.certificate(svid)?;
    Ok(x509_message(trust_domain, svid))
}

/// Signs a JWT-SVID for a SPIFFE ID and an audience.
pub(super) async fn jwt(
    service: &SvidService,
    permit: &Permit,
    request: &api::MintJwtsvidRequest,
) -> Result<types::Jwtsvid, Status> {
    check_enabled(&service.issuer, AuthorityKind::Jwt)?;
    let trust_domain = service.issuer.trust_domain();
    let id = wire::workload_id(trust_domain, request.id.as_ref())
        .map_err(|e| Status::invalid_argument(format!("invalid SPIFFE ID: {e}")))?;
    let audience = check_audience(request.audience.clone())?;
    let signing = service.signer.begin(permit.actor()).await?;
    let svid = signing.mint_jwt(&id, audience, request.ttl).await;
    let svid = svid.map_err(|e| signing_error("JWT-SVID", e))?;
    let svid = signing
        .finish(Holder::Minted(id.path()))
        .await?
        .token(svid)?;
    Ok(jwt_message(trust_domain, svid))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};
    use tonic::Code;

    use super::*;

    fn domain() -> TrustDomain {
        TrustDomain::parse("example.org").unwrap()
    }

    fn csr(uris: &[&str], dns_names: &[&str], subject: &[(DnType, &str)]) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in subject {
            params.distinguished_name.push(kind.clone(), *value);
        }
        let uris = uris.iter().map(|u| SanType::URI((*u).try_into().unwrap()));
        let dns_names = dns_names.iter();
        let dns_names = dns_names.map(|d| SanType::DnsName((*d).try_into().unwrap()));
        params.subject_alt_names = uris.chain(dns_names).collect();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.serialize_request(&key).unwrap().der().to_vec()
    }

    fn refused(der: &[u8]) -> String {
        let status = ValidCsr::parse(&domain(), der).unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument);
        status.message().to_owned()
    }

    const WEB: &str = "spiffe://example.org/web";

    #[test]
    fn parse_valid_csr_returns_its_names_and_subject() {
        let subject = [
            (DnType::OrganizationName, "Acme"),
            (DnType::CommonName, "web"),
        ];
        let names = ["web.example.org", "*.example.com", "web.example.org"];
        let requested = ValidCsr::parse(&domain(), &csr(&[WEB], &names, &subject)).unwrap();
        assert_eq!(requested.id.as_str(), WEB);
        assert_eq!(requested.dns_names, names);
        assert_eq!(requested.subject.to_string(), "CN=web,O=Acme");
        let requested = ValidCsr::parse(&domain(), &csr(&[WEB], &[], &[])).unwrap();
        assert!(requested.subject.is_empty() && requested.dns_names.is_empty());
    }

    #[test]
    fn parse_invalid_csr_returns_spires_errors() {
        assert_eq!(refused(b""), "missing CSR");
        assert_eq!(refused(b"x"), "malformed CSR: input ends inside a value");
        let table: [(&[&str], &[&str], &str); 10] = [
            (&[], &[], "CSR URI SAN is required"),
            (&[WEB, WEB], &[], "only one URI SAN is expected"),
            (
                &["https://example.org/web"],
                &[],
                "CSR URI SAN is invalid: scheme is missing or invalid",
            ),
            (
                &["spiffe://example.org"],
                &[],
                "CSR URI SAN is invalid: \"spiffe://example.org\" is not a workload in trust \
                 domain \"example.org\"; path is empty",
            ),
            (
                &["spiffe://example.com/web"],
                &[],
                "CSR URI SAN is invalid: \"spiffe://example.com/web\" is not a member of trust \
                 domain \"example.org\"",
            ),
            (
                &["spiffe://example.org/spire/server"],
                &[],
                "CSR URI SAN is invalid: \"spiffe://example.org/spire/server\" is not a workload \
                 in trust domain \"example.org\"; path is in the reserved namespace",
            ),
            (
                &[WEB],
                &["a."],
                "CSR DNS name is invalid: domain ends with dot",
            ),
            (
                &[WEB],
                &["ok.org", "*.*.org"],
                "CSR DNS name is invalid: too many wildcards",
            ),
            (
                &[WEB],
                &["a.*.org"],
                "CSR DNS name is invalid: wildcard must be first label",
            ),
            (
                &[WEB],
                &["*.example.org", "a.example.org"],
                "CSR DNS name contains a wildcard that covers another non-wildcard name: name \
                 \"a.example.org\" overlaps with an existing wildcard name in the list: wildcard \
                 overlap",
            ),
        ];
        for (uris, dns_names, text) in table {
            assert_eq!(refused(&csr(uris, dns_names, &[])), text);
        }
    }

    #[test]
    fn parse_bad_signature_is_reported_before_names() {
        let mut unsigned = csr(&[], &[], &[]);
        *unsigned.last_mut().unwrap() ^= 1;
        assert_eq!(
            refused(&unsigned),
            "failed to verify CSR signature: signature does not verify"
        );
    }

    #[test]
    fn parse_too_many_dns_names_is_refused() {
        let names: Vec<String> = (0..=DNS_NAMES_MAX).map(|n| format!("n{n}.org")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        assert_eq!(
            refused(&csr(&[WEB], &names, &[])),
            "CSR DNS name is invalid: more than 256 names"
        );
        assert!(ValidCsr::parse(&domain(), &csr(&[WEB], &names[1..], &[])).is_ok());
    }

    #[test]
    fn parse_subject_that_is_too_long_is_refused() {
        let long = "x".repeat(1025);
        let der = csr(&[WEB], &[], &[(DnType::CommonName, &long)]);
        assert_eq!(
            refused(&der),
            "CSR subject is invalid: subject is not possible: value is empty or too long"
        );
    }
}
