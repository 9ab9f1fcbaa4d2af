//! MintWITSVID and BatchNewWITSVID. Errors have SPIRE's order and wording.

use std::sync::Arc;

use chancery_admission::authz::{CallDeadline, Permit};
use chancery_admission::pacing::Admission;
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::batch_new_witsvid_response::Result as Item;
use chancery_api::spire::api::types;
use chancery_common_services::{status, wire};
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::key::{KeyError, PublicKey};
use chancery_identity::wit_svid::Confirmation;
use chancery_issuance::authority::SignedToken;
use chancery_issuance::signing::{Holder, Sealed, Signing};
use chancery_raft_store::model::{AuthorityKind, Entry};
use futures::StreamExt as _;
use tonic::Status;

use super::SvidService;
use super::{SIGNING_MAX, check_enabled, check_workload, error_of_call, signing_error};

/// An item of a batch, and its entry if the agent is authorized for it.
type Requested = (api::NewWitsvidParams, Result<Arc<Entry>, Status>);

/// Signs a WIT-SVID for an administrator.
pub(super) async fn mint(
    service: &SvidService,
    permit: &Permit,
    request: &api::MintWitsvidRequest,
) -> Result<types::Witsvid, Status> {
    check_enabled(&service.issuer, AuthorityKind::Wit)?;
    let trust_domain = service.issuer.trust_domain();
    let id = wire::workload_id(trust_domain, request.id.as_ref())
        .map_err(|e| Status::invalid_argument(format!("invalid SPIFFE ID: {e}")))?;
    let key = confirmation(&request.public_key, &request.signing_algorithm)?;
    let signing = service.signer.begin(permit.actor()).await?;
    let svid = signing.mint_wit(&id, key, request.ttl).await;
    let svid = svid.map_err(|e| signing_error("WIT-SVID", e))?;
    let svid = signing
        .finish(Holder::Minted(id.path()))
        .await?
        .token(svid)?;
    Ok(message(trust_domain, svid))
}

/// Signs WIT-SVIDs for an agent's workloads, with the same steps as X.509-SVIDs.
pub(super) async fn batch(
    service: &SvidService,
    signing: Signing<'_>,
    agent: &SpiffeId,
    items: Vec<Requested>,
    deadline: CallDeadline,
) -> Result<Vec<Item>, Status> {
    let queue = service.queues.of(AuthorityKind::Wit);
    let admission = super::admit(
        service,
        queue,
        items.iter().map(|(_, entry)| entry),
        deadline,
    )?;
    let signed: Vec<_> = futures::stream::iter(items)
        .map(|item| sign(service, &signing, &admission, item))
        .buffered(SIGNING_MAX)
        .collect()
        .await;
    drop(admission);
    let mut released = signing.finish(Holder::Workloads(agent)).await?;
    error_of_call(&signed).map_or(Ok(()), Err)?;

    let respond = |item: Result<_, _>| match item.and_then(|svid| released.token(svid)) {
        Ok(svid) => Item {
            status: status::item_ok(),
            svid: Some(message(service.issuer.trust_domain(), svid)),
        },
        Err(error) => Item {
            status: status::item(&error),
            svid: None,
        },
    };
    Ok(signed.into_iter().map(respond).collect())
}

async fn sign(
    service: &SvidService,
    signing: &Signing<'_>,
    admission: &Admission<'_>,
    requested: Requested,
) -> Result<Sealed<SignedToken>, Status> {
    let (entry, key) = check(requested)?;
    let issuer = &service.issuer;
    if !issuer.issues(AuthorityKind::Wit) {
        let text = "failed to sign WIT-SVID: WIT key is not available for signing";
        return Err(Status::internal(text));
    }
    let id = SpiffeId::new(issuer.trust_domain(), &entry.spiffe_path)
        .map_err(|e| Status::invalid_argument(format!("invalid SPIFFE ID: {e}")))?;
    check_workload(issuer.trust_domain(), &id)?;
    let _slot = admission.slot().await?;
    let svid = signing.workload_wit(&id, entry, key).await;
    svid.map_err(|e| signing_error("WIT-SVID", e))
}

fn check((item, entry): Requested) -> Result<(Arc<Entry>, Confirmation), Status> {
    if item.entry_id.is_empty() {
        return Err(Status::invalid_argument("missing entry ID"));
    }
    if item.public_key.is_empty() {
        return Err(Status::invalid_argument("missing public key"));
    }
    Ok((
        entry?,
        confirmation(&item.public_key, &item.signing_algorithm)?,
    ))
}

fn confirmation(public_key: &[u8], algorithm: &str) -> Result<Confirmation, Status> {
    let key = PublicKey::from_spki_der(public_key).map_err(|error| {
        // Malformed DER has a message of its own.
        let detail = match error {
            KeyError::Malformed(der) => der.to_string(),
            other => other.to_string(),
        };
        Status::invalid_argument(format!("malformed public key: {detail}"))
    })?;
    Confirmation::new(key, algorithm).map_err(|e| {
        Status::invalid_argument(format!("invalid signing algorithm or key type: {e}"))
    })
}

fn message(trust_domain: &TrustDomain, svid: SignedToken) -> types::Witsvid {
    types::Witsvid {
        id: Some(wire::id_message(trust_domain, svid.id.path())),
        token: svid.token,
        expires_at: svid.expires_at,
        issued_at: svid.issued_at,
        hint: String::new(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{KeyPair, PublicKeyData};
    use tonic::Code::{InvalidArgument, NotFound};

    use super::*;

    fn item(entry_id: &str, public_key: &[u8], algorithm: &str) -> api::NewWitsvidParams {
        api::NewWitsvidParams {
            entry_id: entry_id.into(),
            public_key: public_key.into(),
            signing_algorithm: algorithm.into(),
        }
    }

    #[test]
    fn check_invalid_params_returns_spires_errors_in_order() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .subject_public_key_info();
        let ed25519 = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let ed25519 = ed25519.subject_public_key_info();
        let unknown = || Err(Status::not_found("entry not found"));
        let known = || Ok(Arc::default());
        for (item, entry, code, text) in [
            (
                item("", b"", ""),
                unknown(),
                InvalidArgument,
                "missing entry ID",
            ),
            (
                item("e", b"", ""),
                unknown(),
                InvalidArgument,
                "missing public key",
            ),
            (item("e", b"x", ""), unknown(), NotFound, "entry not found"),
            (
                item("e", b"x", ""),
                known(),
                InvalidArgument,
                "malformed public key: input ends inside a value",
            ),
            (
                item("e", &key, "RS256"),
                known(),
                InvalidArgument,
                "invalid signing algorithm or key type: unsupported signing algorithm for \
                 ec-p256 key: RS256",
            ),
            (
                item("e", &ed25519, "EdDSA"),
                known(),
                InvalidArgument,
                "invalid signing algorithm or key type: unsupported key type 'ed25519.PublicKey'",
            ),
        ] {
            let status = check((item, entry)).unwrap_err();
            assert_eq!((status.code(), status.message()), (code, text));
        }
        assert!(check((item("e", &key, "ES256"), known())).is_ok());
    }
}
