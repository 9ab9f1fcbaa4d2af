//! X.509-SVIDs for an agent's workloads. SPIRE's API takes CSRs, and `chancery.signing.v1.Signing`
//! takes public keys. Everything else is the same for both.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_admission::call::{actor, allowance, calling_agent, deadline};
use chancery_admission::pacing::Admission;
use chancery_api::chancery::signing::v1::{BatchSignX509svidRequest, EntryKey, signing_server};
use chancery_api::spire::api::server::svid::v1 as api;
use chancery_api::spire::api::server::svid::v1::batch_new_x509svid_response::Result as Outcome;
use chancery_client::seen::{self, EntryVersion};
use chancery_client::suspension::SuspendedItems;
use chancery_common_services::status;
use chancery_grpc_service::grpc_service;
use chancery_identity::csr::{Csr, CsrError};
use chancery_identity::key::PublicKey;
use chancery_issuance::authority::X509Svid;
use chancery_issuance::signing::{Holder, Sealed, Signing};
use chancery_raft_store::command::{Actor, Command, NoteDownstreamKey};
use chancery_raft_store::model::{AuthorityKind, Entry};
use futures::StreamExt;
use tonic::{Request, Response, Status};

use super::{SIGNING_MAX, SvidService, admit, error_of_call, signing_error, x509_message};

/// The request for one SVID.
pub(super) enum Item {
    Csr(api::NewX509svidParams),
    Key(EntryKey),
}

#[grpc_service]
impl signing_server::Signing for SvidService {
    async fn batch_sign_x509svid(
        &self,
        request: Request<BatchSignX509svidRequest>,
    ) -> Result<Response<api::BatchNewX509svidResponse>, Status> {
        let items = request.map(|batch| batch.keys.into_iter().map(Item::Key).collect());
        self.sign_x509(items).await
    }
}

impl SvidService {
    /// Signs a batch for the calling agent.
    pub(super) async fn sign_x509(
        &self,
        request: Request<Vec<Item>>,
    ) -> Result<Response<api::BatchNewX509svidResponse>, Status> {
        let (agent, actor) = (calling_agent(&request)?.clone(), actor(&request)?);
        let allowance = allowance(&self.limits, &request)?;
        let deadline = deadline(&request)?;
        let seen = seen::index(request.metadata());
        let items = request.into_inner();
        if items.is_empty() {
            return Err(Status::invalid_argument("missing parameters"));
        }
        allowance.take(items.len()).await?;
        let signing = self.signer.begin_own(&actor).await?;
        let ids: Vec<&str> = items.iter().map(Item::entry_id).collect();
        let entries = self.authorized_entries(&agent, seen, &ids).await?;
        let is_of_workload =
            |entry: &Arc<Entry>| !entry.downstream || !self.state.local().is_attached_server(entry);
        if entries.iter().flatten().any(is_of_workload) {
            signing.ensure_audited()?;
        }
        let versions: Option<Vec<_>> = seen.map(|_| entries.iter().map(version).collect());

        let queue = self.queues.of(AuthorityKind::X509);
        let admission = admit(self, queue, &entries, deadline)?;
        // The sessions of a token sign in parallel.
        let run_length = match self.issuer.signs_in_token(AuthorityKind::X509) {
            true => 1,
            false => admission.run_length(),
        };
        let signed = futures::stream::iter(items.into_iter().zip(entries))
            .chunks(run_length)
            .map(|run| sign_run(self, agent.path(), &signing, &admission, run))
            .buffered(SIGNING_MAX)
            .concat()
            .await;
        drop(admission);
        let mut released = signing.finish(Holder::Workloads(&agent)).await?;
        error_of_call(&signed).map_or(Ok(()), Err)?;

        let trust_domain = self.issuer.trust_domain();
        let respond = |item: Result<_, _>| match item.and_then(|svid| released.certificate(svid)) {
            Ok(svid) => Outcome {
                status: status::item_ok(),
                svid: Some(x509_message(trust_domain, svid)),
            },
            Err(error) => Outcome {
                status: status::item(&error),
                svid: None,
            },
        };
        let suspended = SuspendedItems::of(&signed);
        let results = signed.into_iter().map(respond).collect();
        let mut response = Response::new(api::BatchNewX509svidResponse { results });
        suspended.write(response.metadata_mut());
        if let Some(versions) = versions {
            seen::set_versions(response.metadata_mut(), &versions);
        }
        Ok(response)
    }

    /// The SVID of a stolen authority gives no right, so a downstream server is recognised by its key meanwhile.
    async fn note_downstream_key(
        &self,
        agent_path: &str,
        entry: &Entry,
        key: &PublicKey,
    ) -> Result<(), Status> {
        if !entry.downstream || !self.state.local().signs_with_stolen_ca() {
            return Ok(());
        }
        let note = NoteDownstreamKey {
            agent_path: agent_path.to_owned(),
            key_sha256: digest(&SHA256, key.spki_der()).as_ref().to_vec(),
        };
        Box::pin(
            self.state
                .write(&Actor::automatic(), Command::NoteDownstreamKey(note)),
        )
        .await
        .map(drop)
    }

    /// SPIRE's agent names the SPIFFE ID of its copy of the entry, but does not check the SVID: it would give
    /// a new identity to the processes of the old one. For unchanged entries, names are ignored as in SPIRE.
    fn check_requested_id(&self, csr: &Csr, entry: &Entry) -> Result<(), Status> {
        if !self.recreated.has_changed(entry) {
            return Ok(());
        }
        let trust_domain = self.issuer.trust_domain().as_str();
        let id = format!("spiffe://{trust_domain}{}", entry.spiffe_path.as_str());
        let names = csr.requested_names().unwrap_or_default();
        let is_other = |uri: &String| uri.starts_with("spiffe://") && *uri != id;
        match names.uris.iter().any(is_other) {
            true => Err(Status::failed_precondition(format!(
                "the entry has changed: its SPIFFE ID is {id}, but the CSR names another one; fetch the entry again"
            ))),
            false => Ok(()),
        }
    }
}

fn version(entry: &Result<Arc<Entry>, Status>) -> EntryVersion {
    match entry {
        Ok(entry) => EntryVersion::new(entry.created_at, entry.revision_number),
        Err(_) => EntryVersion::default(),
    }
}

/// Signs items one after the other in one slot. Between two runs, other calls may sign.
async fn sign_run(
    service: &SvidService,
    agent_path: &str,
    signing: &Signing<'_>,
    admission: &Admission<'_>,
    run: Vec<(Item, Result<Arc<Entry>, Status>)>,
) -> Vec<Result<Sealed<X509Svid>, Status>> {
    let svids = run.len();
    let (mut signed, mut slot) = (Vec::with_capacity(svids), None);
    for (item, entry) in run {
        let svid = item.sign(
            service,
            agent_path,
            signing,
            entry,
            admission.slot_in(&mut slot, svids),
        );
        signed.push(svid.await);
    }
    signed
}

impl Item {
    fn entry_id(&self) -> &str {
        match self {
            Self::Csr(item) => &item.entry_id,
            Self::Key(item) => &item.entry_id,
        }
    }

    /// Checks what needs no registry, in SPIRE's order.
    fn check(&self) -> Result<(), Status> {
        let missing = match self {
            _ if self.entry_id().is_empty() => "missing entry ID",
            Self::Csr(item) if item.csr.is_empty() => "missing CSR",
            Self::Key(item) if item.public_key.is_empty() => "missing public key",
            _ => return Ok(()),
        };
        Err(Status::invalid_argument(missing))
    }

    /// An invalid item does not wait for `slot`.
    async fn sign(
        self,
        service: &SvidService,
        agent_path: &str,
        signing: &Signing<'_>,
        entry: Result<Arc<Entry>, Status>,
        slot: impl Future<Output = Result<(), Status>>,
    ) -> Result<Sealed<X509Svid>, Status> {
        self.check()?;
        let entry = entry?;
        let svid = match self {
            Self::Csr(item) => {
                let invalid = |e: CsrError| Status::invalid_argument(e.to_string());
                let csr = Csr::parse(&item.csr).map_err(invalid)?;
                service.check_requested_id(&csr, &entry)?;
                slot.await?;
                csr.verify_signature().map_err(invalid)?;
                service
                    .note_downstream_key(agent_path, &entry, csr.public_key())
                    .await?;
                signing.workload_x509(entry, csr.public_key()).await
            }
            Self::Key(item) => {
                let key = PublicKey::from_spki_der(&item.public_key)
                    .map_err(|e| Status::invalid_argument(format!("public_key: {e}")))?;
                slot.await?;
                service
                    .note_downstream_key(agent_path, &entry, &key)
                    .await?;
                signing.workload_x509(entry, &key).await
            }
        };
        svid.map_err(|e| signing_error("X509-SVID", e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_missing_value_names_it() {
        let text = |item: Item| item.check().map_err(|s| s.message().to_owned());
        let csr = |entry_id: &str, csr: &[u8]| {
            Item::Csr(api::NewX509svidParams {
                entry_id: entry_id.into(),
                csr: csr.to_vec(),
            })
        };
        let key = |entry_id: &str, key: &[u8]| {
            Item::Key(EntryKey {
                entry_id: entry_id.into(),
                public_key: key.to_vec(),
            })
        };
        assert_eq!(text(csr("", b"")), Err("missing entry ID".into()));
        assert_eq!(text(csr("e", b"")), Err("missing CSR".into()));
        assert_eq!(text(csr("e", b"c")), Ok(()));
        assert_eq!(text(key("", b"k")), Err("missing entry ID".into()));
        assert_eq!(text(key("e", b"")), Err("missing public key".into()));
        assert_eq!(text(key("e", b"k")), Ok(()));
    }
}
