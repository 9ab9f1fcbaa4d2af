//! NewDownstreamX509CA: a CA certificate for a downstream server.
//!
//! The downstream server can sign for the whole trust domain with it. So it is recorded in
//! the Raft log before it is returned, and the command that records it checks that the
//! caller may have it.

use chancery_admission::authz::Permit;
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_identity::csr::Csr;
use chancery_issuance::signing::Holder;
use chancery_raft_store::Refusal;
use chancery_raft_store::command::{Command, RecordDownstreamCa};
use chancery_raft_store::model::DownstreamCa;
use tonic::Status;

use super::SvidService;
use super::signing_error;

/// Signs the certificate, records it, and returns it.
pub(super) async fn sign(
    service: &SvidService,
    permit: &Permit,
    cluster_id: String,
    request: &api::NewDownstreamX509caRequest,
) -> Result<api::NewDownstreamX509caResponse, Status> {
    let caller = permit
        .downstream()
        .ok_or_else(|| Status::internal("caller is not a downstream workload"))?;
    let csr = parse_verified(&request.csr)?;
    let signing = service.signer.begin_own(permit.actor()).await?;
    // The call was authorized by this entry; it may have been deleted since.
    let entry_id = {
        let directory = service.state.local();
        // A server that has a CA certificate here may renew it; `chain_unusable` reports that case.
        if !directory
            .downstream_cas()
            .any(|ca| ca.caller_path == caller.path())
        {
            directory
                .check_room_for_ca("a downstream server")
                .map_err(Status::failed_precondition)?;
        }
        let entry = directory.downstream_entry(caller.path());
        entry.ok_or_else(changed_while_signing)?.id.to_string()
    };
    let key = csr.public_key();
    let ca = signing
        .downstream_ca(&entry_id, key, request.preferred_ttl)
        .await;
    let ca = ca.map_err(|e| signing_error("downstream X.509 CA", e))?;
    let described = signing.describe(&ca);
    let record = DownstreamCa {
        caller_path: caller.path().to_owned(),
        entry_id,
        authority_id: described.authority_id,
        serial: described.serial,
        subject_key_id: hex::encode(key.ski()),
        issued_at: described.issued_at,
        expires_at: described.expires_at,
        cluster_id,
        released: false,
    };
    let write = Box::pin(async {
        let command = Command::RecordDownstreamCa(RecordDownstreamCa { ca: Some(record) });
        let outcome = service
            .state
            .write(permit.actor(), command)
            .await?
            .accepted();
        outcome
            .map(drop)
            .map_err(|refusal| refused(refusal, permit.method()))
    });
    let ca = signing
        .finish(Holder::Downstream(write))
        .await?
        .certificate(ca)?;
    let roots = service.issuer.bundle().roots();
    if roots.is_empty() {
        return Err(Status::not_found("bundle not found"));
    }
    Ok(api::NewDownstreamX509caResponse {
        ca_cert_chain: ca.chain,
        x509_authorities: roots,
    })
}

/// The CSR, after its signature proved possession of its key.
fn parse_verified(der: &[u8]) -> Result<Csr, Status> {
    let refused = |e: chancery_identity::csr::CsrError| Status::invalid_argument(e.to_string());
    let csr = Csr::parse(der).map_err(refused)?;
    csr.verify_signature().map_err(refused)?;
    Ok(csr)
}

fn refused(refusal: Refusal, method: &str) -> Status {
    match refusal {
        // Decided while the command was applied, so it needs no barrier.
        Refusal::NotFound => {
            Status::permission_denied(format!("authorization denied for method {method}"))
        }
        Refusal::Conflict | Refusal::AlreadyExists => changed_while_signing(),
        refusal => chancery_common_services::status::refused(refusal, "this server"),
    }
}

fn changed_while_signing() -> Status {
    Status::unavailable(
        "the entry or the authority changed while the certificate was being signed; try again",
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn parse_verified_bad_signature_is_refused() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = rcgen::CertificateParams::default();
        let mut der = params.serialize_request(&key).unwrap().der().to_vec();
        assert!(parse_verified(&der).is_ok());
        *der.last_mut().unwrap() ^= 1;
        let text = |der: &[u8]| {
            let status = parse_verified(der).unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument);
            status.message().to_owned()
        };
        assert_eq!(
            text(&der),
            "invalid CSR signature: signature does not verify"
        );
        assert_eq!(text(b""), "malformed CSR: input ends inside a value");
    }

    #[test]
    fn refused_by_the_state_machine_returns_grpc_code() {
        let method = "/spire.api.server.svid.v1.SVID/NewDownstreamX509CA";
        let status = refused(Refusal::NotFound, method);
        assert_eq!(status.code(), Code::PermissionDenied);
        assert_eq!(
            status.message(),
            format!("authorization denied for method {method}")
        );
        for refusal in [Refusal::Conflict, Refusal::AlreadyExists] {
            assert_eq!(refused(refusal, method).code(), Code::Unavailable);
        }
        assert_eq!(refused(Refusal::Malformed, method).code(), Code::Internal);
    }
}
