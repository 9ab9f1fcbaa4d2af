//! An outside program, written against `chancery-api`, `chancery-client` and `chancery-identity` 0.3.0.
//! If it no longer compiles, correct the library and leave this file as it is.

use std::collections::BTreeMap;

use chancery_api::chancery::audit::v1 as audit;
use chancery_api::chancery::explain::v1::Explanation;
use chancery_api::chancery::inspect::v1 as inspect;
use chancery_api::chancery::workload::v1 as agent;
use chancery_client::state::{Kept, Keys, Store};
use chancery_client::tls::{Trust, client_config};
use chancery_client::wit::WitKey;
use chancery_client::{credentials, workload};
use chancery_identity::bundle::{Bundle, JwtAuthority, X509Authority};
use chancery_identity::csr::Csr;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::selector::{Selector, SelectorSet};
use chancery_identity::{jwt_svid, x509_svid};
use tonic::{Code, Request, Response, Status};

use crate::bad_input::site::call;

struct Outside;

/// Implements a server trait with these methods, which return empty responses.
macro_rules! serve {
    ($service:path { $($method:ident($request:ty) -> $response:ty;)+ }) => {
        #[tonic::async_trait]
        impl $service for Outside {
            $(async fn $method(&self, _: Request<$request>) -> Result<Response<$response>, Status> {
                Ok(Response::new(<$response>::default()))
            })+
        }
    };
}

serve!(audit::audit_server::Audit {
    get_checkpoints(audit::GetCheckpointsRequest) -> audit::GetCheckpointsResponse;
    read_events(audit::ReadEventsRequest) -> audit::ReadEventsResponse;
});
serve!(audit::audit_peer_server::AuditPeer {
    read_own_events(audit::ReadOwnEventsRequest) -> audit::ReadEventsResponse;
});
serve!(inspect::inspect_server::Inspect {
    list_entries(inspect::SearchRequest) -> inspect::ListEntriesResponse;
    list_agents(inspect::SearchRequest) -> inspect::ListAgentsResponse;
    get_identity(inspect::GetIdentityRequest) -> inspect::Holdings;
    get_agent(inspect::GetAgentRequest) -> inspect::Holdings;
    get_explanation(inspect::GetExplanationRequest) -> Explanation;
    get_activity(inspect::GetActivityRequest) -> inspect::GetActivityResponse;
    list_authorities(inspect::ListAuthoritiesRequest) -> inspect::ListAuthoritiesResponse;
    get_audit_checks(inspect::GetAuditChecksRequest) -> inspect::GetAuditChecksResponse;
});
serve!(agent::conditions_server::Conditions {
    list_conditions(agent::ListConditionsRequest) -> agent::ListConditionsResponse;
});

#[tokio::test]
async fn server_without_newer_methods_answers_unimplemented() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("api.sock");
    let listener = tokio::net::UnixListener::bind(&path)?;
    let server = tonic::transport::Server::builder()
        .add_service(audit::audit_server::AuditServer::new(Outside))
        .add_service(audit::audit_peer_server::AuditPeerServer::new(Outside))
        .add_service(inspect::inspect_server::InspectServer::new(Outside))
        .add_service(agent::conditions_server::ConditionsServer::new(Outside));
    let incoming = tokio_stream::wrappers::UnixListenerStream::new(listener);
    tokio::spawn(server.serve_with_incoming(incoming));
    let channel = workload::connect(&workload::Socket::from(path)).await?;

    for (service, old, new) in [
        ("audit.v1.Audit", "ReadEvents", "ReadPiece"),
        ("audit.v1.AuditPeer", "ReadOwnEvents", "ReadOwnPiece"),
        ("inspect.v1.Inspect", "ListAgents", "ListHosts"),
        ("workload.v1.Conditions", "ListConditions", "GetDiagnostics"),
    ] {
        call(&channel, &format!("/chancery.{service}/{old}")).await?;
        let answer = call(&channel, &format!("/chancery.{service}/{new}")).await;
        let status = answer.unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (Code::Unimplemented, "this server does not have this method"),
            "{new}"
        );
    }
    let svids = workload::Client::from(channel).x509_svids().await;
    assert!(svids.is_err_and(|error| error.is_unimplemented()));
    Ok(())
}

#[test]
fn bundle_with_a_root_verifies_its_x509_svid() -> anyhow::Result<()> {
    let domain = TrustDomain::parse("example.org")?;
    let id = SpiffeId::new(&domain, "/web")?;
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let root = params.self_signed(&key)?;
    let mut leaf = rcgen::CertificateParams::default();
    leaf.is_ca = rcgen::IsCa::ExplicitNoCa;
    leaf.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];
    leaf.subject_alt_names = vec![rcgen::SanType::URI(id.as_str().try_into()?)];
    let leaf = leaf.signed_by(
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        &rcgen::Issuer::new(params, key),
    )?;

    let mut bundle = Bundle::new(domain.clone());
    bundle
        .x509_authorities
        .push(X509Authority::new(root.der().to_vec(), false)?);
    let (read, ignored) = Bundle::parse_spiffe_json(domain, bundle.to_spiffe_json().as_bytes())?;
    assert!(ignored.is_empty());
    let Trust {
        trust_domain,
        roots,
    } = Trust::from_pem("example.org", read.to_pem())?;
    assert_eq!(roots, bundle.roots());
    let (chain, purpose) = ([leaf.der().clone()], x509_svid::Purpose::Either);
    x509_svid::verify_chain(&chain, &trust_domain, &roots, purpose, 1_700_000_000)?;
    client_config(
        Some(Trust {
            trust_domain,
            roots,
        }),
        None,
    )?;
    Ok(())
}

#[test]
fn jwt_svid_of_a_generated_key_is_valid_for_its_audience() -> anyhow::Result<()> {
    use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};

    let credentials::KeyAndCsr { key, csr } = credentials::generate()?;
    let csr = Csr::parse(&csr)?;
    csr.verify_signature()?;
    let authority = JwtAuthority::new(csr.public_key().spki_der(), "1".into(), 0, false)?;
    let (id, now) = (SpiffeId::parse("spiffe://example.org/web")?, 1_700_000_000);
    let header = jwt_svid::Header::new(WitKey::from_pkcs8(&key)?.algorithm(), authority.kid())?;
    let claims = jwt_svid::Claims::new(id.clone(), vec!["db".into()], now, now + 60)?;
    let input = jwt_svid::signing_input(&header, &claims);
    let signature = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &key)?
        .sign(&aws_lc_rs::rand::SystemRandom::new(), input.as_bytes())?;
    let token = jwt_svid::assemble(&input, signature.as_ref());

    let keys = BTreeMap::from([("1".to_owned(), authority.public_key().clone())]);
    jwt_svid::validate(&token, &keys, &id.trust_domain(), "db", now)?;
    assert!(jwt_svid::validate(&token, &keys, &id.trust_domain(), "other", now).is_err());
    Ok(())
}

#[test]
fn selector_set_of_a_parsed_selector_contains_it() -> anyhow::Result<()> {
    let set = SelectorSet::from(vec![Selector::parse("unix:uid:1")?]);
    assert!(set.contains(&Selector::new("unix", "uid:1")?));
    Ok(())
}

#[test]
fn store_in_a_new_folder_has_no_state() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    match Store::open(&folder.path().join("agent"), Keys::Disk)?.load()? {
        Kept::Nothing => Ok(()),
        Kept::Agent(_) | Kept::Roots(_) => anyhow::bail!("the new folder has a state"),
    }
}
