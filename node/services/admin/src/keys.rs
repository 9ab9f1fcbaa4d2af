//! `chancery.keys.v1.Keys`: lists the keys in this node's backend, and deletes unused ones.

use std::sync::Arc;

use chancery_admission::authz::Permit;
use chancery_admission::call::permit;
use chancery_api::chancery::keys::v1 as api;
use chancery_api::chancery::keys::v1::keys_server::Keys;
use chancery_audit::events;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::status;
use chancery_grpc_service::grpc_service;
use chancery_hsm::{KeyId, KeyListing, KeyRef, SignerError};
use chancery_issuance::authority::CaKeys;
use chancery_issuance::authority::ManualRotation;
use chancery_issuance::authority::keys::{Known, LABELS, Owner, cluster_of};
use chancery_raft_store::command::{AdoptKeys, Command, ConfirmHsmBackup};
use chancery_raft_store::model::{Authority, AuthorityStatus};
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

/// Most keys that one call deletes.
const SWEPT_MAX: usize = 1_000;

pub(crate) struct KeysService {
    state: StateHandle,
    manual_rotation: ManualRotation,
    /// Held while a call deletes keys.
    sweep_lock: Mutex<()>,
}

impl KeysService {
    pub(super) fn new(state: StateHandle, manual_rotation: ManualRotation) -> Self {
        Self {
            state,
            manual_rotation,
            sweep_lock: Mutex::new(()),
        }
    }

    fn ca_keys(&self) -> &CaKeys {
        self.manual_rotation.ca_keys()
    }

    /// Node IDs whose authorities have keys in this backend: this node, and 0, which stands for shared authorities.
    fn owners(&self) -> Vec<u64> {
        vec![0, self.state.consensus().me()]
    }

    /// The keys in the backend and those in the replicated state. The backend is read first: a key
    /// is recorded before it is generated, so this order finds the record of every key.
    async fn read_keys(&self) -> Result<(Vec<KeyListing>, Known), Status> {
        let signer = self.ca_keys().signer();
        let listed = signer.list(LABELS).await.map_err(|e| list_failed(&e))?;
        self.state.ensure_latest().await?;
        Ok((listed, Known::of(&self.state.local())))
    }
}

#[grpc_service]
impl Keys for KeysService {
    async fn list(
        &self,
        request: Request<api::ListRequest>,
    ) -> Result<Response<api::ListResponse>, Status> {
        permit(&request)?;
        let (listed, known) = self.read_keys().await?;
        let signer = self.ca_keys().signer();
        let backend = signer.kind().as_str();
        let missing = known.missing(&listed, &self.owners(), backend);
        Ok(Response::new(api::ListResponse {
            backend: backend.into(),
            token_serials: signer.token_serials(),
            keys: listed
                .iter()
                .map(|found| key_message(found, &known))
                .collect(),
            missing: missing.iter().map(authority_key).collect(),
            not_adopted: known.not_adopted(),
            cluster_id: known.cluster_id,
        }))
    }

    async fn sweep(
        &self,
        request: Request<api::SweepRequest>,
    ) -> Result<Response<api::SweepResponse>, Status> {
        let permit = permit(&request)?;
        let _guard = self.sweep_lock.try_lock().map_err(|_| {
            Status::aborted(
                "another call is deleting keys on this node; list the keys again, then retry",
            )
        })?;
        let named = &request.get_ref().keys;
        if named.is_empty() || named.len() > SWEPT_MAX {
            return Err(Status::invalid_argument(format!(
                "{} keys given; 1 to {SWEPT_MAX} can be deleted at a time",
                named.len()
            )));
        }
        let keys = named.iter().map(key).collect::<Result<Vec<_>, _>>()?;
        let (listed, known) = self.read_keys().await?;
        let not_adopted = known.not_adopted();
        if let Some(first) = not_adopted.first() {
            return Err(Status::failed_precondition(format!(
                "this cluster was restored or recovered, and the cluster with its former ID {first} may still run and \
                 use its keys; run `chancery hsm adopt` first"
            )));
        }
        let mut results = Vec::new();
        for key in keys {
            events::key_destruction_ordered(permit.actor(), &key);
            let kept_because = match why_kept(&key, &listed, &known) {
                Some(why) => {
                    tracing::warn!(%key, %why, "Key was not destroyed");
                    Some(why)
                }
                None => self.destroy(permit, &key).await,
            };
            let kept_because = kept_because.unwrap_or_default();
            results.push(api::Swept { kept_because });
        }
        Ok(Response::new(api::SweepResponse { results }))
    }

    async fn adopt(
        &self,
        request: Request<api::AdoptRequest>,
    ) -> Result<Response<api::AdoptResponse>, Status> {
        let permit = permit(&request)?;
        let api::AdoptRequest {
            cluster_ids,
            dry_run,
        } = request.get_ref();
        if cluster_ids.is_empty() {
            return Err(Status::invalid_argument(
                "cluster_ids is empty; give at least one former cluster ID",
            ));
        }
        let (listed, known) = self.read_keys().await?;
        if let Some(unknown) = cluster_ids.iter().find(|id| !known.is_past(id)) {
            return Err(Status::not_found(format!(
                "{unknown:?} is not a former ID of this cluster"
            )));
        }
        let mut matched = Vec::new();
        let backend = self.ca_keys().signer().kind().as_str();
        for authority in known.of_nodes(&self.owners(), backend) {
            if self.matches(authority, &listed).await? {
                matched.push(authority_key(authority));
            }
        }
        if !dry_run {
            let command = Command::AdoptKeys(AdoptKeys {
                cluster_ids: cluster_ids.clone(),
            });
            let outcome = self.state.write(permit.actor(), command).await?;
            outcome
                .accepted()
                .map_err(|refusal| status::refused(refusal, "a former cluster ID"))?;
            events::keys_adopted(permit.actor(), cluster_ids);
        }
        Ok(Response::new(api::AdoptResponse { matched }))
    }

    async fn confirm_backup(
        &self,
        request: Request<api::ConfirmBackupRequest>,
    ) -> Result<Response<api::ConfirmBackupResponse>, Status> {
        let permit = permit(&request)?;
        self.state.ensure_latest().await?;
        let id = &request.get_ref().authority_id;
        let newest = self
            .state
            .local()
            .all_authorities()
            .filter(|a| a.backend == "pkcs11" && (id.is_empty() || a.id == *id))
            .map(|a| a.sequence)
            .max();
        let up_to = newest.ok_or_else(|| match id.is_empty() {
            true => Status::failed_precondition(
                "no CA key is in an HSM; Chancery's full backups contain the keys in files",
            ),
            false => Status::not_found(
                "no authority with this ID has its key in an HSM; `chancery localauthority list` shows the authorities",
            ),
        })?;
        let command = Command::ConfirmHsmBackup(ConfirmHsmBackup { up_to });
        let outcome = self.state.write(permit.actor(), command).await?;
        outcome
            .accepted()
            .map_err(|refusal| status::refused(refusal, "backup"))?;
        let left = self.state.local().authorities_without_hsm_backup().count();
        Ok(Response::new(api::ConfirmBackupResponse {
            keys_without_backup: u32::try_from(left).unwrap_or(u32::MAX),
        }))
    }
}

impl KeysService {
    /// Deletes a key; returns the error if that fails. Runs in a task of its own, so that the
    /// deletion is finished and audited even if the caller disconnects.
    async fn destroy(&self, permit: &Permit, key: &KeyRef) -> Option<String> {
        let (signer, key) = (Arc::clone(self.ca_keys().signer()), key.clone());
        let actor = permit.actor().clone();
        let destroyed = tokio::spawn(async move {
            let destroyed = signer.delete(&key).await;
            match &destroyed {
                Ok(()) => events::key_destroyed(&actor, &key),
                Err(why) => tracing::warn!(%key, %why, "Key was not destroyed"),
            }
            destroyed
        });
        match destroyed.await {
            Ok(destroyed) => destroyed.err().map(|error| error.to_string()),
            Err(_) => Some("its deletion was interrupted; list the keys again".into()),
        }
    }

    /// Whether the key of an authority is in the backend.
    ///
    /// # Errors
    /// If the key differs, or if it is missing although the authority is active or prepared.
    async fn matches(
        &self,
        authority: &Arc<Authority>,
        listed: &[KeyListing],
    ) -> Result<bool, Status> {
        let refused =
            |why: String| Status::failed_precondition(format!("authority {}: {why}", authority.id));
        let found = listed
            .iter()
            .find(|found| found.key.id.as_bytes()[..] == authority.key_id);
        let Some(found) = found else {
            return match authority.status() {
                // An old authority no longer signs, so its key is not needed.
                AuthorityStatus::Old => Ok(false),
                _ => Err(refused(
                    "its key is not in the backend; check that [keys] has the token or directory that the cluster used before".into(),
                )),
            };
        };
        let public = self.ca_keys().signer().public_key(&found.key).await;
        let public = public.map_err(|e| refused(e.to_string()))?;
        if public.spki_der == authority.public_key {
            Ok(true)
        } else {
            Err(refused(format!(
                "key {} in the backend does not match the authority",
                found.key
            )))
        }
    }
}

fn list_failed(error: &SignerError) -> Status {
    Status::unavailable(format!("cannot list the keys: {error}"))
}

/// Parses the key of a request.
fn key(named: &api::Key) -> Result<KeyRef, Status> {
    let id = KeyId::try_from(&named.id[..]).map_err(|_| {
        Status::invalid_argument(format!("a key ID has 16 bytes, not {}", named.id.len()))
    })?;
    Ok(KeyRef {
        id,
        label: named.label.clone(),
    })
}

fn key_message(found: &KeyListing, known: &Known) -> api::Key {
    let (owner, authority) = match known.owner(&found.key) {
        Owner::Authority(authority) => (api::Owner::Authority, Some(authority)),
        Owner::Intent => (api::Owner::Intent, None),
        Owner::Orphan(revoked) => (api::Owner::Orphan, revoked),
        Owner::PastEpoch => (api::Owner::PastEpoch, None),
        Owner::Other => (api::Owner::Other, None),
    };
    api::Key {
        id: found.key.id.as_bytes().to_vec(),
        label: found.key.label.clone(),
        whole: found.is_whole(),
        owner: owner.into(),
        cluster_id: cluster_of(&found.key.label).unwrap_or_default().into(),
        ..authority.as_ref().map(authority_key).unwrap_or_default()
    }
}

/// Why a key must not be deleted; `None` if it is unused.
fn why_kept(key: &KeyRef, listed: &[KeyListing], known: &Known) -> Option<String> {
    if !listed.iter().any(|found| found.key == *key) {
        return Some("it does not exist".into());
    }
    match known.owner(key) {
        Owner::Orphan(_) => None,
        Owner::Authority(authority) => Some(format!("authority {} uses it", authority.id)),
        Owner::Intent => Some("it is being generated, or waits for its certificate".into()),
        Owner::PastEpoch | Owner::Other => Some("it belongs to another cluster".into()),
    }
}

/// The key of an authority as it is recorded in the log.
fn authority_key(authority: &Arc<Authority>) -> api::Key {
    let status = match authority.status() {
        _ if authority.tainted && authority.status() != AuthorityStatus::Revoked => "tainted",
        AuthorityStatus::Prepared => "prepared",
        AuthorityStatus::Active => "active",
        AuthorityStatus::Old => "old",
        AuthorityStatus::Revoked => "revoked",
        AuthorityStatus::Unspecified => "unknown",
    };
    api::Key {
        id: authority.key_id.clone(),
        label: authority.key_label.clone(),
        whole: false,
        owner: api::Owner::Authority.into(),
        authority_id: authority.id.clone(),
        authority_kind: authority.kind().as_str().into(),
        authority_status: status.into(),
        cluster_id: cluster_of(&authority.key_label).unwrap_or_default().into(),
    }
}
