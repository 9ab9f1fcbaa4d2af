//! `chancery.swarm.v1.Swarms`: what administrators do with swarms.

use std::sync::Arc;

use chancery_admission::call::actor;
use chancery_api::chancery::swarm::v1 as api;
use chancery_api::chancery::swarm::v1::swarms_server::Swarms;
use chancery_cluster::state_handle::Freshness;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::{notice, sight, status};
use chancery_department::separation;
use chancery_department::sight::Sight;
use chancery_grpc_service::grpc_service;
use chancery_identity::swarm::is_within;
use chancery_issuance::authority::Issuer;
use chancery_raft_store::Actor;
use chancery_raft_store::command::SetSwarm;
use chancery_raft_store::model::Swarm;
use chancery_raft_store::{Command, Refusal};
use chancery_web::Document;
use tonic::{Request, Response, Status};

use super::{
    default_prefix, find, not_found, record, revocation_message, revoke, rights, template,
    wait_for_members,
};

/// Most revocations that are shown with a swarm.
const REVOCATIONS_MAX: usize = 1_000;

/// Administers the templates of swarms.
#[derive(Clone)]
pub struct SwarmsService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) swarms: chancery_swarm::Swarms,
}

impl SwarmsService {
    /// The swarm of this name after a read barrier, or from local state without a quorum.
    async fn read(&self, sight: &Sight, name: &str) -> Result<(Arc<Swarm>, Freshness), Status> {
        let freshness = self.state.linearizable().await;
        let swarm = find(&self.state.local(), name);
        let swarm = swarm.and_then(|swarm| {
            sight
                .has_path(&swarm.prefix)
                .then_some(swarm)
                .ok_or_else(|| not_found(name))
        });
        Ok((swarm.map_err(|e| freshness.mark_error(e))?, freshness))
    }

    /// Names an entry that a new swarm's prefix would cover. `apply` refuses that too, but cannot name
    /// the entry, and takes much longer to find it.
    async fn check_entries(&self, draft: &Swarm) -> Result<(), Status> {
        self.state.ensure_latest().await?;
        let directory = self.state.local();
        let is_new = directory.swarms().get(&draft.name).is_none();
        match directory.entry_within(&draft.prefix).filter(|_| is_new) {
            None => Ok(()),
            Some(entry) => Err(Status::already_exists(format!(
                "the prefix {} covers spiffe://{}{} of registration entry {}; choose another prefix",
                draft.prefix,
                directory.cluster().trust_domain,
                entry.spiffe_path,
                entry.id
            ))),
        }
    }

    /// Writes a template, and returns the swarm once the other members have it too.
    async fn write(
        &self,
        caller: &Actor,
        event: &'static str,
        command: fn(SetSwarm) -> Command,
        draft: Swarm,
    ) -> Result<Response<api::Swarm>, Status> {
        let swarm = Some(draft.clone());
        let outcome = self
            .state
            .write(caller, command(SetSwarm { swarm }))
            .await?;
        outcome.accepted().map_err(|refusal| match refusal {
            Refusal::NotFound => not_found(&draft.name),
            refusal => status::refused(refusal, &format!("swarm {:?}", draft.name)),
        })?;
        chancery_audit::events::swarm_template(event, caller, &draft);
        let swarm = find(&self.state.local(), &draft.name)?;
        // A member that does not confirm it needs a new lease soon, and has the template then.
        wait_for_members(self).await;
        Ok(Response::new(self.details(&swarm)))
    }

    fn message(&self, swarm: &Swarm) -> api::Swarm {
        let issuer = self.swarms.issuers.issuer(&swarm.name);
        api::Swarm {
            template: Some(template::message(swarm)),
            revision: swarm.revision,
            created_at: swarm.created_at,
            revoked: swarm.revoked,
            issuer: issuer.unwrap_or_default(),
            access_issuer: self
                .swarms
                .issuers
                .access_issuer(&swarm.name)
                .unwrap_or_default(),
            quotas: Vec::new(),
            revocations: Vec::new(),
        }
    }

    /// The message with quotas and revocations.
    fn details(&self, swarm: &Swarm) -> api::Swarm {
        let now = self.state.earlier_clock();
        let directory = self.state.local();
        let quota = directory.swarms().quota(&swarm.name);
        let shares = quota.iter().flat_map(|quota| &quota.shares);
        let shares = shares.filter(|share| share.live > 0 && share.until >= now);
        let quotas = shares.map(|share| api::Quota {
            node_id: share.node_id,
            live: share.live,
            until: share.until,
        });
        let mut quotas: Vec<_> = quotas.collect();
        quotas.sort_by_key(|quota| (quota.node_id, quota.until));
        let newest = directory.swarms().revocations_after(0).rev();
        let revocations = newest
            .filter(|r| is_within(&r.path, &swarm.prefix) || is_within(&swarm.prefix, &r.path))
            .filter(|revocation| revocation.until >= now && !revocation.is_withdrawn())
            .take(REVOCATIONS_MAX)
            .map(|revocation| revocation_message(self.issuer.trust_domain(), revocation));
        api::Swarm {
            quotas,
            revocations: revocations.collect(),
            ..self.message(swarm)
        }
    }
}

#[grpc_service]
impl Swarms for SwarmsService {
    async fn create_swarm(
        &self,
        request: Request<api::CreateSwarmRequest>,
    ) -> Result<Response<api::Swarm>, Status> {
        let (caller, sight) = (actor(&request)?, sight(&self.state, &request)?);
        let mut template = request.into_inner().template.unwrap_or_default();
        if template.prefix.is_empty() {
            template.prefix = default_prefix(self, &sight, &template.name, &[]);
        }
        let draft = record(self, template)?;
        if sight.has_path(&draft.prefix) {
            self.check_entries(&draft).await?;
            if sight.is_administrator() {
                separation::check_swarm(&self.state.local(), &[], &draft.prefix)
                    .map_err(Status::failed_precondition)?;
            }
            if !sight.is_whole() {
                let now = self.state.earlier_clock();
                revoke::check_department(&self.state.local(), &draft.prefix, now)?;
            }
        }
        self.write(&caller, "swarm_created", Command::CreateSwarm, draft)
            .await
    }

    async fn list_swarms(
        &self,
        request: Request<api::ListSwarmsRequest>,
    ) -> Result<Response<api::ListSwarmsResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let freshness = self.state.linearizable().await;
        let directory = self.state.local();
        let swarms = directory
            .swarms()
            .all()
            .filter(|swarm| sight.has_path(&swarm.prefix));
        let swarms = swarms.map(|swarm| self.message(swarm));
        let response = api::ListSwarmsResponse {
            swarms: swarms.collect(),
        };
        Ok(freshness.mark(notice::within(&sight, response)))
    }

    async fn get_swarm(
        &self,
        request: Request<api::GetSwarmRequest>,
    ) -> Result<Response<api::Swarm>, Status> {
        let sight = sight(&self.state, &request)?;
        let (swarm, freshness) = self.read(&sight, &request.get_ref().name).await?;
        Ok(freshness.mark(Response::new(self.details(&swarm))))
    }

    async fn update_swarm(
        &self,
        request: Request<api::UpdateSwarmRequest>,
    ) -> Result<Response<api::Swarm>, Status> {
        let (caller, sight) = (actor(&request)?, sight(&self.state, &request)?);
        let request = request.into_inner();
        let mut template = request.template.unwrap_or_default();
        let (before, _) = self.read(&sight, &template.name).await?;
        if !template.prefix.is_empty() && template.prefix != before.prefix {
            let text = "the prefix of a swarm cannot change; create another swarm";
            return Err(Status::invalid_argument(text));
        }
        template.prefix.clone_from(&before.prefix);
        template::keep_missing(&mut template, &before);
        let draft = Swarm {
            instance: before.instance,
            revision: request.revision,
            ..record(self, template)?
        };
        self.write(&caller, "swarm_updated", Command::UpdateSwarm, draft)
            .await
    }

    async fn delete_swarm(
        &self,
        request: Request<api::DeleteSwarmRequest>,
    ) -> Result<Response<api::RevokeResponse>, Status> {
        let (caller, name) = (actor(&request)?, &request.get_ref().name);
        template::check_name(name)?;
        revoke::delete(self, &caller, name).await
    }

    async fn revoke(
        &self,
        request: Request<api::RevokeRequest>,
    ) -> Result<Response<api::RevokeResponse>, Status> {
        let (caller, sight) = (actor(&request)?, sight(&self.state, &request)?);
        let (swarm, _) = self.read(&sight, &request.get_ref().swarm).await?;
        if !sight.is_whole() && !request.get_ref().all {
            let state = &self.state;
            let now = state.earlier_clock();
            revoke::check_department(&state.local(), &swarm.prefix, now)?;
        }
        revoke::revoke(self, &caller, None, &swarm, request.get_ref()).await
    }

    async fn unrevoke(
        &self,
        request: Request<api::UnrevokeRequest>,
    ) -> Result<Response<api::UnrevokeResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let (caller, request) = (actor(&request)?, request.get_ref());
        let swarm = match request.id.is_empty() {
            true => Some(self.read(&sight, &request.swarm).await?.0),
            false => None,
        };
        revoke::withdraw(self, &caller, &sight, swarm.as_deref(), request).await
    }

    async fn list_identities(
        &self,
        request: Request<api::ListIdentitiesRequest>,
    ) -> Result<Response<api::ListIdentitiesResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let request = request.get_ref();
        if !request.task.is_empty() {
            rights::check_task(&request.task)?;
        }
        let (swarm, freshness) = self.read(&sight, &request.swarm).await?;
        let page = self.swarms.peers.list(&swarm, request).await;
        Ok(freshness.mark(Response::new(page)))
    }

    async fn get_discovery(
        &self,
        request: Request<api::GetDiscoveryRequest>,
    ) -> Result<Response<api::GetDiscoveryResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let (swarm, freshness) = self.read(&sight, &request.get_ref().swarm).await?;
        let issuers = &self.swarms.issuers;
        let text = |keys: Document| String::from_utf8_lossy(keys.body()).into_owned();
        let access_issuer = issuers.access_issuer(&swarm.name);
        Ok(freshness.mark(Response::new(api::GetDiscoveryResponse {
            access_metadata: issuers.access_metadata(&swarm.name).unwrap_or_default(),
            access_keys: access_issuer
                .as_ref()
                .map(|_| text(issuers.access_keys()))
                .unwrap_or_default(),
            access_issuer: access_issuer.unwrap_or_default(),
            issuer: issuers.issuer(&swarm.name).unwrap_or_default(),
            configuration: issuers.configuration(&swarm.name).unwrap_or_default(),
            keys: text(issuers.wag_keys()),
            wit_keys: text(issuers.wit_keys()),
        })))
    }
}
