//! `chancery.invite.v1.Invitations`.
//!
//! A joiner exchanges an invitation for a node token, a join token, an enrolment or a sign-in, and then
//! continues as if an administrator had created that. `chancery_setup` is the joiner's side.

mod create;
mod joiner;
mod redeem;

use std::path::PathBuf;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_admission::call::permit;
use chancery_admission::gate::LocalGate;
use chancery_api::chancery::invite::v1 as api;
use chancery_api::chancery::invite::v1::invitations_server::Invitations;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::absent_hosts::AbsentHosts;
use chancery_common_services::{notice, sight, status};
use chancery_grpc_service::grpc_service;
use chancery_issuance::authority::Issuer;
use chancery_raft_store::command::RevokeInvitation;
use chancery_raft_store::directory::Pending;
use chancery_raft_store::model::{Invitation, Invited};
use chancery_raft_store::{Command, Directory};
use chancery_settings_services::OwnSettings;
use tonic::{Request, Response, Status};

const PAGE_SIZE: usize = 500;

/// Serves `chancery.invite.v1.Invitations`.
pub struct InvitationsService {
    /// Replicated state.
    pub state: StateHandle,
    /// Has the trust bundle.
    pub issuer: Issuer,
    /// Knows the administrators that have no role.
    pub gate: Arc<LocalGate>,
    /// What a joining server receives.
    pub settings: Arc<OwnSettings>,
    /// `upstream.enrolment_file`, which all servers of a department share.
    pub enrolment_file: Option<PathBuf>,
    /// Refresh hint of this node's bundle endpoint in seconds; 0 if it has none.
    pub refresh_hint: u32,
    /// Seconds within which kubelets update this cluster's ConfigMaps with the bundle.
    pub bundle_sync_seconds: u32,
    /// `agents.return_within` in seconds.
    pub return_within: u32,
    /// Finds the offline hosts that need a server.
    pub absent_hosts: AbsentHosts,
}

#[grpc_service]
impl Invitations for InvitationsService {
    async fn create_invitation(
        &self,
        request: Request<api::CreateInvitationRequest>,
    ) -> Result<Response<api::CreateInvitationResponse>, Status> {
        self.create(permit(&request)?, request.get_ref()).await
    }

    async fn redeem(
        &self,
        request: Request<api::RedeemRequest>,
    ) -> Result<Response<api::RedeemResponse>, Status> {
        self.exchange(
            permit(&request)?.actor(),
            request.extensions().get(),
            request.get_ref(),
        )
        .await
        .map(Response::new)
    }

    async fn list_invitations(
        &self,
        request: Request<api::ListInvitationsRequest>,
    ) -> Result<Response<api::ListInvitationsResponse>, Status> {
        let freshness = self.state.linearizable().await;
        let (sight, now) = (sight(&self.state, &request)?, self.state.expiry_clock());
        let from = hex::decode(&request.get_ref().page_token)
            .map_err(|_| Status::invalid_argument("page_token is not that of an earlier page"))?;
        let directory = self.state.local();
        let page = directory.pending(&from, PAGE_SIZE + 1, |found| {
            now <= found.expires_at && sight.has_department(found.department) && found.uses_left > 0
        });
        Ok(freshness.mark(Response::new(api::ListInvitationsResponse {
            invitations: page
                .iter()
                .take(PAGE_SIZE)
                .map(|found| self.listed(&directory, found))
                .collect(),
            next_page_token: page
                .get(PAGE_SIZE)
                .map(|next| Invitation::id_of(next.sha256))
                .unwrap_or_default(),
        })))
    }

    async fn revoke_invitation(
        &self,
        request: Request<api::RevokeInvitationRequest>,
    ) -> Result<Response<api::Invitation>, Status> {
        self.state.ensure_latest().await?;
        let sight = sight(&self.state, &request)?;
        let id = hex::decode(&request.get_ref().id).unwrap_or_default();
        let (sha256, message, was_used) = {
            let directory = self.state.local();
            let found = directory
                .pending(&id, 1, |_| true)
                .pop()
                .filter(|found| {
                    found.sha256.get(..8) == Some(&id) && sight.has_department(found.department)
                })
                .ok_or_else(|| {
                    Status::not_found(
                        "no invitation or token has this ID; see `chancery invite list`",
                    )
                })?;
            let was_used = directory
                .invitation(found.sha256)
                .is_some_and(|i| !i.used_for.is_empty());
            (
                found.sha256.to_vec(),
                self.listed(&directory, &found),
                was_used,
            )
        };
        self.state
            .write(
                permit(&request)?.actor(),
                Command::RevokeInvitation(RevokeInvitation { sha256 }),
            )
            .await?
            .accepted()
            .map_err(|refusal| status::refused(refusal, "invitation"))?;
        let warning = was_used.then(|| {
            format!("it was used already, and those who have joined stay; see `chancery audit search -actor invitation:{}`", message.id)
        });
        Ok(notice::warn(Response::new(message), warning))
    }
}

impl InvitationsService {
    fn listed(&self, directory: &Directory, found: &Pending<'_>) -> api::Invitation {
        match directory.invitation(found.sha256) {
            Some(invitation) => self.message(invitation),
            None => api::Invitation {
                id: Invitation::id_of(found.sha256),
                kind: found.kind.to_owned(),
                expires_at: found.expires_at,
                uses_left: found.uses_left as u32,
                inviter: found.creator.to_owned(),
                name: match found.name.starts_with('/') {
                    true => directory.spiffe_id(found.name),
                    false => found.name.to_owned(),
                },
                department: found.department.to_owned(),
                ..Default::default()
            },
        }
    }

    fn message(&self, invitation: &Invitation) -> api::Invitation {
        let kind = invitation.kind();
        api::Invitation {
            id: Invitation::id_of(&invitation.sha256),
            kind: kind.as_str().to_owned(),
            name: match kind {
                Invited::Host => format!(
                    "spiffe://{}{}",
                    self.issuer.trust_domain().as_str(),
                    invitation.name
                ),
                _ => invitation.name.clone(),
            },
            expires_at: invitation.expires_at,
            uses_left: invitation.uses_left() as u32,
            inviter: invitation.inviter.clone(),
            department: invitation.department.clone(),
            role: if kind == Invited::Admin {
                invitation.role().as_str()
            } else {
                ""
            }
            .to_owned(),
        }
    }
}

fn sha256(bytes: &[u8]) -> Vec<u8> {
    digest(&SHA256, bytes).as_ref().to_vec()
}
