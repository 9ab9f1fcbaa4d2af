//! `spire.api.server.agent.v1.Agent`: attestation, renewal, listing and removal of agents.

mod attest;
pub mod filter;
mod first_use;
mod renew;
mod returns;
mod versions;

use chancery_raft_store::apply::unused_token;
use chancery_raft_store::model::NameClaim;
use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_admission::authz::Permit;
use chancery_admission::call::{actor, allowance, calling_agent, deadline, permit};
use chancery_admission::pacing::Class;
use chancery_admission::ratelimit::RateLimits;
use chancery_admission::signing_queues::SigningQueues;
use chancery_api::spire::api::server::agent::v1 as api;
use chancery_api::spire::api::server::agent::v1::agent_server::Agent;
use chancery_api::spire::api::types;
use chancery_attest::Attestors;
use chancery_attest::join_token::JoinToken;
use chancery_audit::Audit;
use chancery_base::environment::uuid_v4;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::state_handle::breach_status;
use chancery_common_services::notice;
use chancery_common_services::page::{self, PageRequest};
use chancery_common_services::status::{self, Subject};
use chancery_common_services::{dependents, propagation, sight, wire};
use chancery_department::sight::Sight;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_inspect::host_names::alias_of;
use chancery_issuance::signing::SvidSigner;
use chancery_raft_store::Refusal;
use chancery_raft_store::command::{AgentPath, Command, CreateJoinToken};
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::model::{
    Agent as Record, AuthorityKind, Entry, JoinToken as StoredToken, Right, Rights,
};
use chancery_raft_store::standing::IdRights;
use chancery_transport::Caller;
use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use self::filter::Filter;
pub(super) use self::versions::AgentVersions;
use chancery_housekeeping::events;

/// Most SPIFFE IDs in a warning.
const NAMED_MAX: usize = 5;

#[derive(Clone)]
pub(crate) struct AgentService {
    pub(crate) state: StateHandle,
    pub(crate) trust_domain: TrustDomain,
    pub(crate) signer: SvidSigner,
    pub(crate) queues: SigningQueues,
    pub(crate) limits: RateLimits,
    pub(crate) attestors: Attestors,
    pub(crate) audit: Audit,
    pub(crate) agent_versions: AgentVersions,
    pub(crate) return_within: u32,
    pub(crate) contacts: chancery_inspect::Contacts,
}

impl AgentService {
    fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// Reads agents after a sequence number, up to a limit.
    fn records(&self) -> impl Fn(u64, usize) -> Vec<Arc<Record>> {
        |after, limit| {
            self.state
                .local()
                .agents_after(after)
                .take(limit)
                .cloned()
                .collect()
        }
    }

    /// Parses the agent ID of an administrator's request.
    fn parse_id(&self, id: Option<&types::Spiffeid>) -> Result<SpiffeId, Status> {
        wire::agent_id(self.trust_domain(), id)
            .map_err(|e| status::logged(Status::invalid_argument(format!("invalid agent ID: {e}"))))
    }

    /// Writes a command that deletes or bans an agent, and waits until it is applied on every node.
    /// `done` is the log message.
    async fn revoke(
        &self,
        permit: &Permit,
        id: &SpiffeId,
        command: Command,
        done: &'static str,
    ) -> Result<Response<()>, Status> {
        if let Some((rights, right)) = permit.rights() {
            self.state.ensure_latest().await?;
            let is_ban = matches!(command, Command::BanAgent(_));
            self.check_dependents((rights, right), id, is_ban)?;
        }
        let outcome = self.state.write(permit.actor(), command).await?;
        if let Some((rights, right)) = permit
            .rights()
            .filter(|_| outcome.refusal() == Refusal::NotFound)
        {
            let directory = self.state.local();
            let sight = Sight::of(&directory, rights, right);
            if directory
                .agent(id.path())
                .is_some_and(|agent| sight.has_agent(&directory, agent))
            {
                return Err(breach_status(&Breach::new(Rule::SharedHost, "", "", "")));
            }
        }
        outcome
            .accepted()
            .map_err(|refusal| refused(id, status::refused(refusal, "agent")))?;
        tracing::info!(spiffe_id = %id, "{done}");
        Ok(propagation::wait(&self.state, Response::new(())).await)
    }

    /// Keeps a department from stopping the identities of others, except by a responder's ban.
    fn check_dependents(
        &self,
        (rights, right): (&Rights, Right),
        id: &SpiffeId,
        is_ban: bool,
    ) -> Result<(), Status> {
        let directory = self.state.local();
        let Some(agent) = directory.agent(id.path()) else {
            return Ok(());
        };
        let owner = directory.owner_of(agent);
        // `apply` refuses the hosts of others, without showing that they exist.
        if owner.is_empty()
            || !rights.within(right, owner)
            || rights.everywhere(Right::Respond)
            || is_ban && rights.within(Right::Respond, owner)
        {
            return Ok(());
        }
        let name = alias_of(&directory, &Sight::default(), &agent.path)
            .filter(|name| !directory.name_holders(name).is_group());
        dependents::check(&directory, (rights, right), &[agent], name)
    }

    /// What a ban leaves to do; `None` if the agent has no identities.
    fn remedy(&self, sight: &Sight, agent: &SpiffeId) -> Option<String> {
        let directory = self.state.local();
        let mut entries = directory.authorized_entries(agent.path());
        entries.retain(|entry| {
            entry.downstream
                || entry.admin
                || !entry.is_join_token_alias(self.trust_domain.as_str())
        });
        let paths = entries.iter().map(|entry| entry.spiffe_path.as_str());
        let privileged: Vec<_> = BTreeSet::from_iter(paths)
            .into_iter()
            .filter(|path| sight.has_path(path) && IdRights::of(&directory, path).any())
            .take(NAMED_MAX)
            .map(|path| directory.spiffe_id(path))
            .collect();
        let rights = match privileged.is_empty() {
            true => String::new(),
            false => format!(", also in this cluster's API: {}", privileged.join(", ")),
        };
        (!entries.is_empty()).then(|| {
            format!(
                "if the host is stolen, run `chancery lock -host {agent} -reason TEXT`. Its SVIDs stay valid until they expire{rights}"
            )
        })
    }

    fn is_seen(&self, sight: &Sight, agent: &Record) -> bool {
        sight.is_whole() || sight.has_agent(&self.state.local(), agent)
    }

    /// The entries that are deleted together with this agent: aliases made for its join token.
    fn aliases(&self, agent: &SpiffeId) -> Vec<Arc<Entry>> {
        let directory = self.state.local();
        let by_token = |agent: &Arc<Record>| agent.attestation_type == Record::JOIN_TOKEN;
        if !directory.agent(agent.path()).is_some_and(by_token) {
            return Vec::new();
        }
        directory
            .entries_of_parent_after(agent.path(), 0)
            .filter(|entry| entry.is_join_token_alias(self.trust_domain().as_str()))
            .cloned()
            .collect()
    }
}

/// Logs an error about an agent and returns it.
fn refused(agent: &SpiffeId, status: Status) -> Status {
    let subject = Subject {
        spiffe_id: Some(agent.as_str()),
        ..Subject::default()
    };
    status::log(&status, subject);
    status
}

#[grpc_service]
impl Agent for AgentService {
    type AttestAgentStream = BoxStream<'static, Result<api::AttestAgentResponse, Status>>;

    async fn count_agents(
        &self,
        request: Request<api::CountAgentsRequest>,
    ) -> Result<Response<api::CountAgentsResponse>, Status> {
        let sight = sight(&self.state, &request)?;
        let filter = match request.into_inner().filter {
            Some(filter) => Filter::parse("failed to count agents", filter::of_count(filter))
                .map_err(status::logged)?,
            None => Filter::default(),
        };
        let freshness = self.state.linearizable().await;
        let count = page::count(
            self.records(),
            |a| a.sequence,
            |a| self.is_seen(&sight, a) && filter.matches(a),
        )
        .await;
        Ok(freshness.mark(notice::within(&sight, api::CountAgentsResponse { count })))
    }

    async fn list_agents(
        &self,
        request: Request<api::ListAgentsRequest>,
    ) -> Result<Response<api::ListAgentsResponse>, Status> {
        const WHAT: &str = "failed to list agents";
        let sight = sight(&self.state, &request)?;
        let request = request.into_inner();
        let filter = match request.filter {
            Some(filter) => Filter::parse(WHAT, filter).map_err(status::logged)?,
            None => Filter::default(),
        };
        let pages = PageRequest::of_caller(&sight, WHAT, request.page_size, &request.page_token)
            .map_err(status::logged)?;
        let freshness = self.state.linearizable().await;
        let (trust_domain, mask) = (self.trust_domain(), request.output_mask.as_ref());
        let convert = |a: &Arc<Record>| {
            (self.is_seen(&sight, a) && filter.matches(a))
                .then(|| filter::message(trust_domain, a, mask))
        };
        let page = pages
            .collect(self.records(), |a| a.sequence, convert)
            .await?;
        let response = api::ListAgentsResponse {
            agents: page.items,
            next_page_token: sight.seal_page_token(page.next),
        };
        Ok(freshness.mark(notice::within(&sight, response)))
    }

    async fn get_agent(
        &self,
        request: Request<api::GetAgentRequest>,
    ) -> Result<Response<types::Agent>, Status> {
        let sight = sight(&self.state, &request)?;
        let request = request.into_inner();
        let id = self.parse_id(request.id.as_ref())?;
        let freshness = self.state.linearizable().await;
        let record = self.state.local().agent(id.path()).cloned();
        let record = record.filter(|agent| self.is_seen(&sight, agent));
        let record = record.ok_or_else(|| {
            freshness.mark_error(refused(&id, Status::not_found("agent not found")))
        })?;
        let message = filter::message(self.trust_domain(), &record, request.output_mask.as_ref());
        Ok(freshness.mark(Response::new(message)))
    }

    async fn delete_agent(
        &self,
        request: Request<api::DeleteAgentRequest>,
    ) -> Result<Response<()>, Status> {
        let permit = permit(&request)?;
        let id = self.parse_id(request.get_ref().id.as_ref())?;
        let path = id.path().to_owned();
        let aliases = self.aliases(&id);
        let command = Command::DeleteAgent(AgentPath { path });
        let response = self.revoke(permit, &id, command, "Agent deleted").await?;
        for alias in aliases {
            if self.state.local().entry(&alias.id).is_none() {
                events::cascade_deleted(self.trust_domain(), &alias);
            }
        }
        Ok(response)
    }

    async fn ban_agent(
        &self,
        request: Request<api::BanAgentRequest>,
    ) -> Result<Response<()>, Status> {
        let permit = permit(&request)?;
        let id = self.parse_id(request.get_ref().id.as_ref())?;
        let path = id.path().to_owned();
        let command = Command::BanAgent(AgentPath { path });
        let response = self.revoke(permit, &id, command, "Agent banned").await?;
        let remedy = self.remedy(&sight(&self.state, &request)?, &id);
        Ok(notice::warn(response, remedy))
    }

    async fn attest_agent(
        &self,
        request: Request<Streaming<api::AttestAgentRequest>>,
    ) -> Result<Response<Self::AttestAgentStream>, Status> {
        permit(&request)?;
        allowance(&self.limits, &request)?.take(1).await?;
        let deadline = deadline(&request)?;
        // Overload is reported before attestation, which costs more than a signature.
        let queue = self.queues.of(AuthorityKind::X509);
        drop(queue.admit(Class::Attestation, 1, deadline)?);
        let caller = request.extensions().get::<Caller>();
        let call = attest::CallInfo {
            actor: actor(&request)?,
            address: caller.and_then(Caller::address),
            member: chancery_client::attest::Member::read(request.metadata()),
            deadline,
        };
        let responses = attest::start(self.clone(), call, request.into_inner());
        Ok(Response::new(responses.await?))
    }

    async fn renew_agent(
        &self,
        request: Request<api::RenewAgentRequest>,
    ) -> Result<Response<api::RenewAgentResponse>, Status> {
        allowance(&self.limits, &request)?.take(1).await?;
        let caller = calling_agent(&request)?.clone();
        let deadline = deadline(&request)?;
        let actor = actor(&request)?;
        let serial = match request.extensions().get() {
            Some(Caller::Certificate(svid)) => svid.serial().to_owned(),
            _ => return Err(Status::internal("the agent has no certificate")),
        };
        let params = request.into_inner().params;
        let svid = renew::renew(self, &caller, serial, &actor, params, deadline).await?;
        Ok(Response::new(api::RenewAgentResponse { svid: Some(svid) }))
    }

    async fn create_join_token(
        &self,
        request: Request<api::CreateJoinTokenRequest>,
    ) -> Result<Response<types::JoinToken>, Status> {
        let actor = actor(&request)?;
        let rights = permit(&request)?.rights();
        // A chosen token could be somebody else's, and the error would show that.
        if rights.is_some_and(|(rights, _)| !rights.everywhere(Right::Administer))
            && !request.get_ref().token.is_empty()
        {
            return Err(Status::permission_denied(
                "only an administrator of the cluster may choose the value of a join token",
            ));
        }
        let request = request.into_inner();
        let (value, mut command) =
            new_join_token(self.trust_domain(), &request).map_err(status::logged)?;
        if self.state.local().cluster().is_upgraded() {
            hide_token(self.trust_domain(), &mut command)?;
        }
        let name = command
            .alias
            .as_ref()
            .map_or("join token".into(), |alias| alias.spiffe_path.to_string());
        let outcome = self
            .state
            .write(&actor, Command::CreateJoinToken(command))
            .await?;
        let outcome = outcome.accepted().map_err(|refusal| {
            let subject = if refusal == Refusal::HostNameLocked {
                name.trim_start_matches('/')
            } else {
                "join token"
            };
            let status = status::refused(refusal, subject);
            status::logged(Status::new(
                status.code(),
                format!("failed to create token: {}", status.message()),
            ))
        })?;
        Ok(Response::new(types::JoinToken {
            value,
            expires_at: outcome.expires_at,
        }))
    }

    async fn post_status(
        &self,
        request: Request<api::PostStatusRequest>,
    ) -> Result<Response<api::PostStatusResponse>, Status> {
        allowance(&self.limits, &request)?.take(1).await?;
        let agent = calling_agent(&request)?.clone();
        let version = request.into_inner().agent_version;
        if version.len() > versions::VERSION_BYTES_MAX {
            let text = "agent version is too long (max 255 characters)";
            return Err(refused(&agent, Status::invalid_argument(text)));
        }
        if !version.is_empty() {
            tracing::debug!(spiffe_id = %agent, agent_version = %version, "Agent status updated");
            self.agent_versions.report(agent.path().to_owned(), version);
        }
        Ok(Response::new(api::PostStatusResponse {}))
    }
}

/// Keeps the token out of its alias until it is used, because lists, backups and the log have entries.
fn hide_token(trust_domain: &TrustDomain, command: &mut CreateJoinToken) -> Result<(), Status> {
    if let (Some(token), Some(alias)) = (&mut command.token, &mut command.alias) {
        let hidden = JoinToken::parse(trust_domain, &unused_token(&token.sha256))
            .map_err(|error| Status::internal(error.to_string()))?;
        alias.parent_path = hidden.agent_id().path().into();
        alias.selectors = vec![hidden.alias_selector()].into();
        token.name = Some(Box::new(NameClaim {
            alias_id: alias.id.to_string(),
            ..NameClaim::default()
        }));
    }
    Ok(())
}

/// The requested token, and the command that stores it.
fn new_join_token(
    trust_domain: &TrustDomain,
    request: &api::CreateJoinTokenRequest,
) -> Result<(String, CreateJoinToken), Status> {
    if request.ttl < 1 {
        return Err(Status::invalid_argument(
            "ttl is required, you must provide one",
        ));
    }
    let alias_id = match &request.agent_id {
        None => None,
        id => Some(
            wire::workload_id(trust_domain, id.as_ref())
                .map_err(|e| Status::invalid_argument(format!("invalid agent ID: {e}")))?,
        ),
    };
    let value = if request.token.is_empty() {
        uuid_v4()
    } else {
        request.token.clone()
    };
    let token = JoinToken::parse(trust_domain, &value)
        .map_err(|e| Status::invalid_argument(format!("failed to create join token ID: {e}")))?;
    let alias = alias_id.map(|id| Entry {
        id: uuid_v4().into(),
        spiffe_path: id.path().into(),
        parent_path: token.agent_id().path().into(),
        selectors: vec![token.alias_selector()].into(),
        ..Entry::default()
    });
    let stored = StoredToken {
        sha256: token.sha256().to_vec(),
        ..StoredToken::default()
    };
    let command = CreateJoinToken {
        token: Some(stored),
        ttl: request.ttl,
        alias,
        accept_similar_alias: true,
    };
    Ok((value, command))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn domain() -> TrustDomain {
        TrustDomain::parse("example.org").unwrap()
    }

    fn request(ttl: i32, token: &str, agent: Option<&str>) -> api::CreateJoinTokenRequest {
        let agent_id = agent.map(|path| types::Spiffeid {
            trust_domain: "example.org".into(),
            path: path.into(),
        });
        api::CreateJoinTokenRequest {
            ttl,
            token: token.into(),
            agent_id,
        }
    }

    #[test]
    fn join_token_without_value_is_random() {
        let (first, command) = new_join_token(&domain(), &request(1, "", None)).unwrap();
        let (second, _) = new_join_token(&domain(), &request(1, "", None)).unwrap();
        assert_ne!(first, second);
        assert_eq!(first.len(), 36);
        assert_eq!((command.ttl, command.alias), (1, None));
    }

    #[test]
    fn join_token_without_alias_is_not_in_command() {
        let (_, command) = new_join_token(&domain(), &request(60, "very-secret", None)).unwrap();
        assert!(!format!("{command:?}").contains("very-secret"));
        assert_eq!(command.token.unwrap().sha256.len(), 32);
    }

    #[test]
    fn join_token_with_agent_id_creates_alias_entry() {
        let (_, command) = new_join_token(&domain(), &request(60, "t1", Some("/host"))).unwrap();
        let alias = command.alias.unwrap();
        assert_eq!(alias.parent_path, "/spire/agent/join_token/t1");
        assert_eq!(alias.spiffe_path, "/host");
        let [only] = alias.selectors.as_slice() else {
            panic!("one selector")
        };
        assert_eq!(only.kind, "spiffe_id");
        assert_eq!(only.value, "spiffe://example.org/spire/agent/join_token/t1");
    }

    #[test]
    fn join_token_invalid_request_returns_spire_message() {
        let text = |r| {
            new_join_token(&domain(), &r)
                .unwrap_err()
                .message()
                .to_owned()
        };
        assert_eq!(
            text(request(0, "", None)),
            "ttl is required, you must provide one"
        );
        assert_eq!(
            text(request(-5, "", None)),
            "ttl is required, you must provide one"
        );
        assert_eq!(
            text(request(1, "", Some("/spire/agent/x"))),
            "invalid agent ID: \"spiffe://example.org/spire/agent/x\" is not a workload in trust \
             domain \"example.org\"; path is in the reserved namespace"
        );
        assert_eq!(
            text(request(1, "a b", None)),
            "failed to create join token ID: path segment characters are limited to letters, \
             numbers, dots, dashes, and underscores"
        );
    }
}
