//! `spire.api.server.localauthority.v1.LocalAuthority`: manual rotation of authorities.
//!
//! With shared authorities the methods act on the authorities of the cluster. With authorities per
//! node they act on those of the node that receives the request, as in SPIRE. While the scope is
//! being changed, they act on the authorities that this node signs with.
//!
//! Unlike in SPIRE, an old authority can be tainted and revoked while another one is prepared. The
//! same holds for JWT keys that a downstream server published: a compromised key must be removable
//! at once.

mod targets;
mod wit;

use std::time::Duration;

use chancery_admission::call::{deadline, permit};
use chancery_api::spire::api::server::localauthority::v1 as api;
use chancery_api::spire::api::server::localauthority::v1::local_authority_server::LocalAuthority;
use chancery_cluster::state_handle::Freshness;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::propagation;
use chancery_common_services::status::{Subject, logged_of};
use chancery_grpc_service::grpc_service;
use chancery_issuance::authority::Issuer;
use chancery_issuance::authority::ManualRotation;
use chancery_issuance::authority::{OtherKey, Slot, StepFailed};
use chancery_raft_store::Refusal;
use chancery_raft_store::model::AuthorityKind;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use self::targets::{
    activation_target, check_self_signed, failed, initializing, may_be_other_key,
    revocation_target, state, states, taint_target, upstream_missing, upstream_root_target,
};
use super::check_wit_enabled;
use super::svid::check_enabled;

/// Time limit for generating a key and recording it.
const PREPARE_LIMIT: Duration = Duration::from_secs(30);
/// Time limit for steps of the other members.
const MEMBERS_LIMIT: Duration = Duration::from_secs(15);
/// Reserved before the caller's deadline for sending the response.
const RESPONSE_TIME: Duration = Duration::from_millis(300);

#[derive(Clone)]
pub(crate) struct LocalAuthorityService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) manual_rotation: ManualRotation,
}

impl LocalAuthorityService {
    /// The checks that every method starts with.
    fn begin<T>(&self, kind: AuthorityKind, request: &Request<T>) -> Result<(), Status> {
        permit(request)?;
        match kind {
            AuthorityKind::Wit => check_wit_enabled(&self.issuer),
            kind => check_enabled(&self.issuer, kind),
        }
    }

    /// The service for one call, whose steps the audit log attributes to the caller.
    fn for_caller<T>(&self, request: &Request<T>) -> Result<Self, Status> {
        Ok(Self {
            manual_rotation: self.manual_rotation.by(permit(request)?.actor()),
            ..self.clone()
        })
    }

    /// The active, prepared and old authority of a kind.
    async fn show(
        &self,
        kind: AuthorityKind,
    ) -> Result<(Freshness, [Option<api::AuthorityState>; 3]), Status> {
        let freshness = self.state.linearizable().await;
        Ok((freshness, states(&self.manual_rotation.slot(kind))?))
    }

    /// Takes a rotation step with the authority `id`, which is empty for [`Step::Prepare`]; returns
    /// the state of the authority. Errors are logged.
    async fn step<T>(
        &self,
        kind: AuthorityKind,
        step: Step,
        id: &str,
        request: &Request<T>,
    ) -> Result<Option<api::AuthorityState>, Status> {
        self.begin(kind, request)?;
        let service = self.for_caller(request)?;
        let done = match step {
            Step::Prepare => service.prepare(kind, until(request, PREPARE_LIMIT)?).await,
            Step::Activate => {
                service
                    .activate(kind, id, until(request, MEMBERS_LIMIT)?)
                    .await
            }
            Step::Taint => service.taint(kind, id).await,
            Step::Revoke => {
                service
                    .revoke(kind, id, until(request, MEMBERS_LIMIT)?)
                    .await
            }
        };
        let subject = Subject {
            local_authority_id: (!id.is_empty()).then_some(id),
            ..Subject::default()
        };
        done.map(Some).map_err(|status| logged_of(status, subject))
    }

    /// The authorities of a kind, read after a barrier: includes every acknowledged change.
    async fn latest_slot(&self, kind: AuthorityKind) -> Result<Slot, Status> {
        self.state.ensure_latest().await?;
        Ok(self.manual_rotation.slot(kind))
    }

    async fn prepare(
        &self,
        kind: AuthorityKind,
        until: Instant,
    ) -> Result<api::AuthorityState, Status> {
        let slot = self.latest_slot(kind).await?;
        slot.active.ok_or_else(initializing)?;
        let what = format!("failed to prepare {} authority", kind.title());
        let made = self.manual_rotation.prepare(kind, until).await;
        let authority = made.map_err(|e| failed(kind, &what, &e))?;
        Ok(state(&authority))
    }

    async fn activate(
        &self,
        kind: AuthorityKind,
        id: &str,
        until: Instant,
    ) -> Result<api::AuthorityState, Status> {
        let slot = self.latest_slot(kind).await?;
        let authority = activation_target(&slot, id)?;
        let what = format!("failed to activate {} authority", kind.title());
        let done = self.manual_rotation.activate(authority, until).await;
        done.map_err(|e| failed(kind, &what, &e))?;
        Ok(state(authority))
    }

    async fn taint(&self, kind: AuthorityKind, id: &str) -> Result<api::AuthorityState, Status> {
        let slot = self.latest_slot(kind).await?;
        check_self_signed(kind, &slot, "tainted")?;
        let what = format!("failed to taint {} authority", kind.title());
        let manual_rotation = &self.manual_rotation;
        let (done, tainted) = match taint_target(&slot, id) {
            Ok(authority) => (manual_rotation.taint(authority).await, state(authority)),
            Err(unknown) if kind.signs_tokens() && may_be_other_key(&slot, id) => {
                match manual_rotation.other_key(kind, id) {
                    Some(OtherKey::KeptElsewhere) => (
                        manual_rotation.taint_kept_elsewhere(kind, id).await,
                        id_only(id),
                    ),
                    Some(OtherKey::OfNode(_)) | None => return Err(unknown),
                }
            }
            Err(refused) => return Err(refused),
        };
        done.map_err(|e| failed(kind, &what, &e))?;
        tracing::info!(local_authority_id = %id, "{} authority tainted successfully", kind.title());
        Ok(tainted)
    }

    async fn revoke(
        &self,
        kind: AuthorityKind,
        id: &str,
        until: Instant,
    ) -> Result<api::AuthorityState, Status> {
        let slot = self.latest_slot(kind).await?;
        check_self_signed(kind, &slot, "revoked")?;
        let what = format!("failed to revoke {} authority", kind.title());
        let manual_rotation = &self.manual_rotation;
        let done = match revocation_target(kind, &slot, id) {
            Ok(authority) => manual_rotation.revoke(authority, until).await,
            // As in SPIRE, any other JWT key of the bundle can be revoked if it is tainted.
            Err(unknown) if kind.signs_tokens() && may_be_other_key(&slot, id) => {
                match manual_rotation.other_key(kind, id) {
                    Some(OtherKey::OfNode(other)) if other.tainted => {
                        manual_rotation.revoke(&other, until).await
                    }
                    Some(OtherKey::OfNode(_)) => Err(StepFailed::Refused(Refusal::NotTainted)),
                    Some(OtherKey::KeptElsewhere) => {
                        manual_rotation.revoke_kept_elsewhere(kind, id).await
                    }
                    None => return Err(unknown),
                }
            }
            Err(refused) => return Err(refused),
        };
        done.map_err(|e| failed(kind, &what, &e))?;
        tracing::info!(local_authority_id = %id, "{} authority revoked successfully", kind.title());
        Ok(id_only(id))
    }

    /// Taints or revokes a root of the upstream CA that signed an old authority of this cluster.
    /// Returns the ID in the form that the bundle has. Errors are logged.
    async fn upstream_step<T>(
        &self,
        id: &str,
        step: Step,
        request: &Request<T>,
    ) -> Result<String, Status> {
        let id = id.to_lowercase();
        let done = self
            .for_caller(request)?
            .distrust_upstream(&id, step, until(request, MEMBERS_LIMIT)?)
            .await;
        let subject = Subject {
            local_authority_id: (!id.is_empty()).then_some(&*id),
            ..Subject::default()
        };
        done.map_err(|status| logged_of(status, subject))?;
        Ok(id)
    }

    async fn distrust_upstream(&self, id: &str, step: Step, until: Instant) -> Result<(), Status> {
        let slot = self.latest_slot(AuthorityKind::X509).await?;
        let active = slot.active.as_deref().ok_or_else(initializing)?;
        if !active.has_upstream_root() {
            return Err(upstream_missing());
        }
        let root = upstream_root_target(&slot, active, id)?;
        let manual_rotation = &self.manual_rotation;
        let upstream_error = |what: &str, error: &StepFailed| {
            let what = format!("failed to {what} upstream authority");
            failed(AuthorityKind::X509, &what, error)
        };
        if let Step::Revoke = step {
            let done = manual_rotation.revoke_root(&root, until).await;
            done.map_err(|e| upstream_error("revoke", &e))?;
            tracing::info!(subject_key_id = %id, "X.509 upstream authority successfully revoked");
        } else {
            let done = manual_rotation.taint_root(&root).await;
            done.map_err(|e| upstream_error("taint", &e))?;
            tracing::info!(subject_key_id = %id, "X.509 upstream authority tainted successfully");
        }
        Ok(())
    }
}

/// An authority state with the ID only.
fn id_only(id: &str) -> api::AuthorityState {
    api::AuthorityState {
        authority_id: id.to_owned(),
        ..api::AuthorityState::default()
    }
}

/// The steps of a rotation.
#[derive(Clone, Copy, Debug)]
enum Step {
    Prepare,
    Activate,
    Taint,
    Revoke,
}

/// The end of a wait of at most `limit`, but early enough to answer before the caller's deadline.
fn until<T>(request: &Request<T>, limit: Duration) -> Result<Instant, Status> {
    let theirs = deadline(request)?.instant();
    let theirs = theirs.checked_sub(RESPONSE_TIME).unwrap_or(theirs);
    Ok(theirs.min(Instant::now() + limit))
}

#[grpc_service]
impl LocalAuthority for LocalAuthorityService {
    async fn get_jwt_authority_state(
        &self,
        request: Request<api::GetJwtAuthorityStateRequest>,
    ) -> Result<Response<api::GetJwtAuthorityStateResponse>, Status> {
        self.begin(AuthorityKind::Jwt, &request)?;
        let (freshness, [active, prepared, old]) = self.show(AuthorityKind::Jwt).await?;
        Ok(
            freshness.mark(Response::new(api::GetJwtAuthorityStateResponse {
                active,
                prepared,
                old,
            })),
        )
    }

    async fn prepare_jwt_authority(
        &self,
        request: Request<api::PrepareJwtAuthorityRequest>,
    ) -> Result<Response<api::PrepareJwtAuthorityResponse>, Status> {
        let id = "";
        let state = self
            .step(AuthorityKind::Jwt, Step::Prepare, id, &request)
            .await?;
        Ok(Response::new(api::PrepareJwtAuthorityResponse {
            prepared_authority: state,
        }))
    }

    async fn activate_jwt_authority(
        &self,
        request: Request<api::ActivateJwtAuthorityRequest>,
    ) -> Result<Response<api::ActivateJwtAuthorityResponse>, Status> {
        let id = &request.get_ref().authority_id;
        let state = self
            .step(AuthorityKind::Jwt, Step::Activate, id, &request)
            .await?;
        Ok(Response::new(api::ActivateJwtAuthorityResponse {
            activated_authority: state,
        }))
    }

    async fn taint_jwt_authority(
        &self,
        request: Request<api::TaintJwtAuthorityRequest>,
    ) -> Result<Response<api::TaintJwtAuthorityResponse>, Status> {
        let id = &request.get_ref().authority_id;
        let state = self
            .step(AuthorityKind::Jwt, Step::Taint, id, &request)
            .await?;
        // SPIRE's response has no expiry here.
        let state = state.map(|state| api::AuthorityState {
            expires_at: 0,
            ..state
        });
        let response = Response::new(api::TaintJwtAuthorityResponse {
            tainted_authority: state,
        });
        Ok(propagation::wait(&self.state, response).await)
    }

    async fn revoke_jwt_authority(
        &self,
        request: Request<api::RevokeJwtAuthorityRequest>,
    ) -> Result<Response<api::RevokeJwtAuthorityResponse>, Status> {
        let id = &request.get_ref().authority_id;
        let state = self
            .step(AuthorityKind::Jwt, Step::Revoke, id, &request)
            .await?;
        let response = Response::new(api::RevokeJwtAuthorityResponse {
            revoked_authority: state,
        });
        Ok(propagation::wait(&self.state, response).await)
    }

    async fn get_x509_authority_state(
        &self,
        request: Request<api::GetX509AuthorityStateRequest>,
    ) -> Result<Response<api::GetX509AuthorityStateResponse>, Status> {
        self.begin(AuthorityKind::X509, &request)?;
        let (freshness, [active, prepared, old]) = self.show(AuthorityKind::X509).await?;
        Ok(
            freshness.mark(Response::new(api::GetX509AuthorityStateResponse {
                active,
                prepared,
                old,
            })),
        )
    }

    async fn prepare_x509_authority(
        &self,
        request: Request<api::PrepareX509AuthorityRequest>,
    ) -> Result<Response<api::PrepareX509AuthorityResponse>, Status> {
        let id = "";
        let state = self
            .step(AuthorityKind::X509, Step::Prepare, id, &request)
            .await?;
        Ok(Response::new(api::PrepareX509AuthorityResponse {
            prepared_authority: state,
        }))
    }

    async fn activate_x509_authority(
        &self,
        request: Request<api::ActivateX509AuthorityRequest>,
    ) -> Result<Response<api::ActivateX509AuthorityResponse>, Status> {
        let id = &request.get_ref().authority_id;
        let state = self
            .step(AuthorityKind::X509, Step::Activate, id, &request)
            .await?;
        Ok(Response::new(api::ActivateX509AuthorityResponse {
            activated_authority: state,
        }))
    }

    async fn taint_x509_authority(
        &self,
        request: Request<api::TaintX509AuthorityRequest>,
    ) -> Result<Response<api::TaintX509AuthorityResponse>, Status> {
        let id = &request.get_ref().authority_id;
        let state = self
            .step(AuthorityKind::X509, Step::Taint, id, &request)
            .await?;
        let response = Response::new(api::TaintX509AuthorityResponse {
            tainted_authority: state,
        });
        Ok(propagation::wait(&self.state, response).await)
    }

    async fn revoke_x509_authority(
        &self,
        request: Request<api::RevokeX509AuthorityRequest>,
    ) -> Result<Response<api::RevokeX509AuthorityResponse>, Status> {
        let id = &request.get_ref().authority_id;
        let state = self
            .step(AuthorityKind::X509, Step::Revoke, id, &request)
            .await?;
        let response = Response::new(api::RevokeX509AuthorityResponse {
            revoked_authority: state,
        });
        Ok(propagation::wait(&self.state, response).await)
    }

    async fn taint_x509_upstream_authority(
        &self,
        request: Request<api::TaintX509UpstreamAuthorityRequest>,
    ) -> Result<Response<api::TaintX509UpstreamAuthorityResponse>, Status> {
        let id = &request.get_ref().subject_key_id;
        let id = self.upstream_step(id, Step::Taint, &request).await?;
        let response = Response::new(api::TaintX509UpstreamAuthorityResponse {
            upstream_authority_subject_key_id: id,
        });
        Ok(propagation::wait(&self.state, response).await)
    }

    async fn revoke_x509_upstream_authority(
        &self,
        request: Request<api::RevokeX509UpstreamAuthorityRequest>,
    ) -> Result<Response<api::RevokeX509UpstreamAuthorityResponse>, Status> {
        let id = &request.get_ref().subject_key_id;
        let id = self.upstream_step(id, Step::Revoke, &request).await?;
        let response = Response::new(api::RevokeX509UpstreamAuthorityResponse {
            upstream_authority_subject_key_id: id,
        });
        Ok(propagation::wait(&self.state, response).await)
    }

    async fn get_wit_authority_state(
        &self,
        request: Request<api::GetWitAuthorityStateRequest>,
    ) -> Result<Response<api::GetWitAuthorityStateResponse>, Status> {
        self.state_key(AuthorityKind::Wit, request).await
    }

    async fn prepare_wit_authority(
        &self,
        request: Request<api::PrepareWitAuthorityRequest>,
    ) -> Result<Response<api::PrepareWitAuthorityResponse>, Status> {
        self.prepare_key(AuthorityKind::Wit, request).await
    }

    async fn activate_wit_authority(
        &self,
        request: Request<api::ActivateWitAuthorityRequest>,
    ) -> Result<Response<api::ActivateWitAuthorityResponse>, Status> {
        self.activate_key(AuthorityKind::Wit, request).await
    }

    async fn taint_wit_authority(
        &self,
        request: Request<api::TaintWitAuthorityRequest>,
    ) -> Result<Response<api::TaintWitAuthorityResponse>, Status> {
        self.taint_key(AuthorityKind::Wit, request).await
    }

    async fn revoke_wit_authority(
        &self,
        request: Request<api::RevokeWitAuthorityRequest>,
    ) -> Result<Response<api::RevokeWitAuthorityResponse>, Status> {
        self.revoke_key(AuthorityKind::Wit, request).await
    }
}
