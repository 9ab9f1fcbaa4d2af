//! Takes a step on the node that has the key.

use std::time::Duration;

use chancery_api::chancery::rotation::v1 as api;
use chancery_api::chancery::rotation::v1::rotation_peer_client::RotationPeerClient;
use chancery_api::chancery::rotation::v1::rotation_peer_server::RotationPeer;
use chancery_cluster::server::PeerServer;
use chancery_grpc_service::grpc_service;
use chancery_issuance::authority::StepFailed;
use chancery_raft_store::Actor;
use prost::Message as _;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use crate::{RotationService, kind_named};

const PREPARE_LIMIT: Duration = Duration::from_secs(18);
const ACTIVATE_LIMIT: Duration = Duration::from_secs(2);
/// Time limit of a call to a member.
const ASK_LIMIT: Duration = Duration::from_secs(20);

/// Answers the other members.
pub struct PeerService {
    /// Admits them.
    pub peers: PeerServer,
    /// Takes the steps.
    pub rotation: RotationService,
}

#[grpc_service]
impl RotationPeer for PeerService {
    async fn take_step(
        &self,
        request: Request<api::TakeStepRequest>,
    ) -> Result<Response<api::TakeStepResponse>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        let authority_id = self.rotation.step_here(request.into_inner()).await?;
        Ok(Response::new(api::TakeStepResponse { authority_id }))
    }
}

impl RotationService {
    /// Returns the ID of the authority. `owner` is 0 for a shared one. FAILED_PRECONDITION needs an administrator.
    pub(crate) async fn step_at(
        &self,
        owner: u64,
        step: api::TakeStepRequest,
    ) -> Result<String, Status> {
        let (me, members) = (self.state.consensus().me(), self.state.members());
        let node = match owner {
            0 if self.manual.ca_keys().has_token() => me,
            0 => members.with_token().first().copied().unwrap_or(me),
            owner => owner,
        };
        let silent = || {
            Status::unavailable(
                "it does not answer; start it, or remove it with `chancery cluster remove`",
            )
        };
        let answer = async {
            if node == me {
                return self.step_here(step).await;
            }
            if !members.answering().contains(&node) {
                return Err(silent());
            }
            let (channel, target) = self.channels.to(node)?;
            let step = api::TakeStepRequest {
                target: Some(target),
                ..step
            };
            let response = timeout(ASK_LIMIT, RotationPeerClient::new(channel).take_step(step))
                .await
                .map_err(|_| silent())??;
            Ok(response.into_inner().authority_id)
        };
        answer.await.map_err(|status| match owner {
            0 if node == me => status,
            _ => Status::new(status.code(), format!("node {node}: {}", status.message())),
        })
    }

    async fn step_here(&self, step: api::TakeStepRequest) -> Result<String, Status> {
        let kind = kind_named(&step.kind)?;
        let actor = Actor::decode(&*step.actor)
            .map_err(|_| Status::invalid_argument("the actor is malformed"))?;
        if !self.issuer.issues(kind) {
            return Err(Status::failed_precondition(
                "this kind is disabled; enable it to replace its key",
            ));
        }
        self.state.ensure_latest().await?;
        let manual = self.manual(&actor, step.force);
        let slot = manual.slot(kind);
        if !slot
            .active
            .iter()
            .chain(&slot.prepared)
            .any(|a| a.slot == step.slot)
        {
            return Err(Status::unavailable(
                "the authority scope is changing; see `chancery localauthority migrate`",
            ));
        }
        let failed = |error: StepFailed| match error {
            StepFailed::Offline => Status::failed_precondition(error.to_string()),
            _ => Status::unavailable(error.to_string()),
        };
        if step.activate.is_empty() {
            return Ok(manual
                .prepare(kind, Instant::now() + PREPARE_LIMIT)
                .await
                .map_err(failed)?
                .id
                .clone());
        }
        let next = slot
            .prepared
            .filter(|next| next.id == step.activate)
            .ok_or_else(|| Status::unavailable("the prepared authority has changed"))?;
        manual
            .activate(&next, Instant::now() + ACTIVATE_LIMIT)
            .await
            .map_err(failed)?;
        Ok(step.activate)
    }
}
