//! `chancery.returns.v1.Returns`: for how long, and whether, agents may return.

use chancery_admission::call::{calling_agent, permit};
use chancery_api::chancery::returns::v1 as api;
use chancery_api::chancery::returns::v1::returns_server::Returns;
use chancery_base::environment::uuid_v4;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::cluster_id::check_cluster_id;
use chancery_common_services::status;
use chancery_department::returns::check_window;
use chancery_grpc_service::grpc_service;
use chancery_raft_store::apply::is_hidden_token;
use chancery_raft_store::command::{
    AllowReturns, NoteDownstreamMember, RegisterLastingKey, SetReturnWindow, Vouch,
};
use chancery_raft_store::model::{Child, DownstreamMember, PastEpoch};
use chancery_raft_store::{Command, Refusal};
use chancery_transport::Caller;
use tonic::{Request, Response, Status};

use crate::department::{check_name, refused};

pub(crate) struct ReturnsService {
    pub(crate) state: StateHandle,
    /// `agents.return_within` in seconds.
    pub(crate) return_within: u32,
}

#[grpc_service]
impl Returns for ReturnsService {
    async fn get_window(
        &self,
        request: Request<api::GetWindowRequest>,
    ) -> Result<Response<api::Window>, Status> {
        let caller = calling_agent(&request)?;
        let directory = self.state.local();
        let agent = directory.agent(caller.path());
        let seconds = agent.map_or(0, |agent| agent.return_window(self.return_within));
        let wants_lasting_key = seconds > 0
            && directory.cluster().is_upgraded()
            && agent.is_some_and(|agent| agent.lasting_key.is_empty());
        Ok(Response::new(api::Window {
            seconds,
            wants_lasting_key,
        }))
    }

    async fn register_lasting_key(
        &self,
        request: Request<api::RegisterLastingKeyRequest>,
    ) -> Result<Response<api::RegisterLastingKeyResponse>, Status> {
        let Some(Caller::Certificate(svid)) = request.extensions().get() else {
            return Err(Status::internal("the agent has no certificate"));
        };
        let command = RegisterLastingKey {
            path: calling_agent(&request)?.path().to_owned(),
            key_sha256: request.get_ref().key_sha256.clone(),
            caller_serial: svid.serial().to_owned(),
        };
        if command.key_sha256.len() != 32 {
            return Err(Status::invalid_argument("key_sha256 must have 32 bytes"));
        }
        // An agent must not be able to fill the log with calls that change nothing.
        let known = self
            .state
            .local()
            .agent(&command.path)
            .cloned()
            .unwrap_or_default();
        let result = match () {
            () if known.lasting_key == command.key_sha256 => Ok(()),
            () if !known.lasting_key.is_empty() => Err(Refusal::AlreadyExists),
            () if !known.may_use(&command.caller_serial) => Err(Refusal::NotFound),
            () => {
                let outcome = self.state.write(
                    permit(&request)?.actor(),
                    Command::RegisterLastingKey(command),
                );
                outcome.await?.accepted().map(drop)
            }
        };
        result.map_err(|refusal| match refusal {
            Refusal::NotFound => {
                Status::failed_precondition("the agent's SVID is not on record; renew it first")
            }
            refusal => status::refused(refusal, "lasting key"),
        })?;
        Ok(Response::new(api::RegisterLastingKeyResponse {}))
    }

    async fn vouch(
        &self,
        request: Request<api::VouchRequest>,
    ) -> Result<Response<api::VouchResponse>, Status> {
        let command = Vouch {
            voucher: calling_agent(&request)?.path().to_owned(),
            node_id: request.get_ref().node_id,
            hidden_token: request.get_ref().hidden_token.clone(),
            entry_id: uuid_v4(),
        };
        if command.node_id == 0 || !is_hidden_token(&command.hidden_token) {
            return Err(Status::invalid_argument(
                "node_id or hidden_token is invalid",
            ));
        }
        let is_server = self
            .state
            .local()
            .agent(&command.voucher)
            .is_some_and(|agent| agent.member.is_some());
        let result = match is_server {
            true => self
                .state
                .write(permit(&request)?.actor(), Command::Vouch(command))
                .await?
                .accepted(),
            false => Err(Refusal::MayNotVouch),
        };
        result.map_err(|refusal| status::refused(refusal, "the department"))?;
        Ok(Response::new(api::VouchResponse {}))
    }

    async fn report_member(
        &self,
        request: Request<api::ReportMemberRequest>,
    ) -> Result<Response<api::ReportMemberResponse>, Status> {
        let path = calling_agent(&request)?.path().to_owned();
        let api::ReportMemberRequest {
            cluster_id,
            node_id,
            mut past_cluster_ids,
        } = request.get_ref().clone();
        check_past_ids(&past_cluster_ids)?;
        if !self.state.local().cluster().is_upgraded() {
            past_cluster_ids.clear();
        }
        if !(1..=Child::TEXT_BYTES_MAX).contains(&cluster_id.len()) {
            return Err(Status::invalid_argument(format!(
                "cluster_id must have 1 to {} bytes",
                Child::TEXT_BYTES_MAX
            )));
        }
        let entries = self.state.local().authorized_entries(&path);
        let entry = entries
            .iter()
            .find(|entry| entry.downstream)
            .ok_or_else(|| Status::failed_precondition("the agent has no downstream entry"))?;
        let member = DownstreamMember {
            cluster_id,
            node_id,
            entry_id: entry.id.to_string(),
            ..DownstreamMember::default()
        };
        let is_known = self.state.local().agent(&path).is_some_and(|agent| {
            agent.member.as_ref().is_some_and(|known| {
                known.is(&member) && known.entry_id == member.entry_id && !known.removed
            })
        });
        if !is_known {
            let command = Command::NoteDownstreamMember(NoteDownstreamMember {
                path,
                member,
                past_cluster_ids,
            });
            if self
                .state
                .write(permit(&request)?.actor(), command)
                .await?
                .refusal()
                == Refusal::Conflict
            {
                return Err(Status::unavailable(
                    "the recovered cluster has not reported yet",
                ));
            }
        }
        Ok(Response::new(api::ReportMemberResponse {}))
    }

    async fn set_department_window(
        &self,
        request: Request<api::SetDepartmentWindowRequest>,
    ) -> Result<Response<api::Window>, Status> {
        let name = &request.get_ref().department;
        check_name(name)?;
        let seconds = check_window(request.get_ref().seconds).map_err(Status::invalid_argument)?;
        let command = Command::SetReturnWindow(SetReturnWindow {
            department: name.clone(),
            seconds,
        });
        self.state
            .write(permit(&request)?.actor(), command)
            .await?
            .accepted()
            .map_err(|refusal| refused(refusal, name))?;
        Ok(Response::new(api::Window {
            seconds,
            wants_lasting_key: false,
        }))
    }

    async fn allow_returns(
        &self,
        request: Request<api::AllowReturnsRequest>,
    ) -> Result<Response<api::AllowReturnsResponse>, Status> {
        let actor = permit(&request)?.actor();
        self.state.ensure_latest().await?;
        let were_paused = self.state.local().cluster().are_returns_paused();
        if were_paused {
            self.state
                .write(actor, Command::AllowReturns(AllowReturns {}))
                .await?
                .accepted()
                .map_err(|refusal| status::refused(refusal, "cluster"))?;
        }
        Ok(Response::new(api::AllowReturnsResponse { were_paused }))
    }
}

/// Checks the IDs that a downstream cluster reports as its earlier ones.
pub(crate) fn check_past_ids(ids: &[String]) -> Result<(), Status> {
    if ids.len() > PastEpoch::KEPT {
        return Err(Status::invalid_argument(format!(
            "a cluster has at most {} earlier IDs",
            PastEpoch::KEPT
        )));
    }
    ids.iter().try_for_each(|id| check_cluster_id(id))
}
