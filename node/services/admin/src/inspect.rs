//! `chancery.inspect.v1.Inspect`: searches and reports for people.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_admission::call::permit;
use chancery_api::chancery::explain::v1::Explanation;
use chancery_api::chancery::inspect::v1 as api;
use chancery_api::chancery::inspect::v1::inspect_server::Inspect;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::batch::ResponseBudget;
use chancery_common_services::{notice, sight};
use chancery_department::sight::Sight;
use chancery_grpc_service::grpc_service;
use chancery_identity::id::SpiffeId;
use chancery_identity::id::TrustDomain;
use chancery_identity::selector;
use chancery_inspect::Reports;
use chancery_inspect::explain::{PlatformRules, Process, explain};
use chancery_inspect::host_names;
use chancery_inspect::hosts::{HOSTS_MAX, Hosts};
use chancery_inspect::search::{self, COUNT_MAX, PAGE_SIZE, Query};
use chancery_issuance::authority::plan;
use chancery_issuance::signing::Job;
use chancery_platform::Platforms;
use chancery_raft_store::Directory;
use chancery_raft_store::command::Rule;
use chancery_raft_store::directory::EntryOwners;
use chancery_raft_store::model::{
    Agent, Authority, AuthorityKind, AuthorityStatus, Entry, Selector,
};
use chancery_raft_store::standing;
use chancery_raft_store::view::Table;
use chancery_spire_services::{agent, entry};
use tonic::{Request, Response, Status};

const TEXT_BYTES_MAX: usize = 2_048;
const SELECTORS_MAX: usize = 1_000;
/// Entries in a response about one identity or agent.
const ENTRIES_MAX: usize = 100;

pub(crate) struct InspectService {
    pub(crate) state: StateHandle,
    pub(crate) trust_domain: TrustDomain,
    pub(crate) reports: Reports,
    pub(crate) platforms: Platforms,
    pub(crate) return_within: u32,
}

type Answer<T> = Result<Response<T>, Status>;

impl InspectService {
    /// Anybody with the address of a console can read these answers, so they contain no credential.
    fn sight<T>(&self, request: &Request<T>) -> Result<Sight, Status> {
        sight(&self.state, request).map(Sight::without_tokens)
    }

    fn root(&self) -> String {
        self.trust_domain.id_string()
    }

    /// The path of a SPIFFE ID of this trust domain. A path stands for itself.
    fn path(&self, text: &str) -> Result<String, Status> {
        let (own, text) = (&self.trust_domain, text.trim());
        let id = match text.starts_with('/') {
            true => SpiffeId::new(own, text),
            false => SpiffeId::parse(text).and_then(|id| id.require_member(own).map(|()| id)),
        };
        let id =
            id.map_err(|error| Status::invalid_argument(format!("invalid SPIFFE ID: {error}")))?;
        Ok(id.path().to_owned())
    }

    fn find_agent(&self, sight: &Sight, text: &str) -> Result<Arc<Agent>, Status> {
        let directory = self.state.local();
        let path = host_names::find(&directory, sight, text)?;
        if path.is_none() && (text.contains("://") || text.trim().is_empty()) {
            self.path(text)?;
        }
        let why = match sight.is_whole() {
            true => "it has not attested, or was evicted; `chancery host list` shows the agents",
            false => {
                "this covers only the hosts that your departments own or may use; \
                 `chancery host list` shows them"
            }
        };
        path.and_then(|path| directory.agent(&path).cloned())
            .ok_or_else(|| Status::not_found(format!("agent not found: {why}")))
    }

    /// The agent of a process, or the platform of a job with its rules.
    fn find_parent(
        &self,
        sight: &Sight,
        text: &str,
        selectors: &BTreeSet<Selector>,
    ) -> Result<(Arc<Agent>, Option<PlatformRules>), Status> {
        let path = self.path(text).ok();
        let Some(path) = path.filter(|path| path.starts_with(Job::PLATFORMS)) else {
            return Ok((self.find_agent(sight, text)?, None));
        };
        let rules = self.platforms.rules(&path);
        let rules = rules.filter(|_| sight.has_parent(&self.state.local(), &path));
        let rules = rules.ok_or_else(|| {
            Status::not_found("platform not found: it is not in [[platforms]] of this node, or not an allowed parent of your departments")
        })?;
        let selectors = selectors.clone();
        let rules: PlatformRules =
            Box::new(move |directory, entry| rules.obstacle_for(directory, entry, &selectors));
        let platform = Agent {
            path,
            ..Agent::default()
        };
        Ok((Arc::new(platform), Some(rules)))
    }

    /// As many as fit into a response.
    fn entries(&self, sight: &Sight, entries: &[Arc<Entry>]) -> Vec<api::EntryDetails> {
        let (directory, own) = (self.state.local(), &self.trust_domain);
        let mut budget = ResponseBudget::default();
        let details = |found: &Arc<Entry>| {
            let department = directory.departments().of_path(&found.spiffe_path);
            let parent = directory
                .agent(&found.parent_path)
                .filter(|agent| sight.has_agent(&directory, agent));
            budget.take(api::EntryDetails {
                stopped: stopped(&directory, found).to_owned(),
                parent_host_name: parent
                    .map(|agent| host_names::host_name(&directory, sight, &agent.path))
                    .unwrap_or_default(),
                entry: Some(entry::convert::message(
                    own,
                    &sight.entry_in(&directory, found),
                    None,
                )),
                set: sight.set_of(&directory, &Table::Entries.key(found.id.as_bytes())),
                department: department.map(|d| d.name.clone()).unwrap_or_default(),
            })
        };
        entries
            .iter()
            .take(ENTRIES_MAX)
            .map_while(details)
            .collect()
    }

    fn hosts<'a>(&'a self, sight: &'a Sight) -> Hosts<'a> {
        Hosts {
            state: &self.state,
            reports: &self.reports,
            sight,
            return_within: self.return_within,
        }
    }

    fn agents(&self, hosts: &[(Arc<Agent>, api::Host)]) -> Vec<api::AgentDetails> {
        let details = |(found, host): &(Arc<Agent>, api::Host)| api::AgentDetails {
            agent: Some(agent::filter::message(&self.trust_domain, found, None)),
            name: host.name.clone(),
            department: host.department.clone(),
            contact: host.contact,
            host: Some(host.clone()),
        };
        hosts.iter().take(PAGE_SIZE).map(details).collect()
    }

    async fn holdings(
        &self,
        sight: &Sight,
        entries: &[Arc<Entry>],
        agents: &[Arc<Agent>],
    ) -> api::Holdings {
        let found = self
            .hosts(sight)
            .describe(&agents[..agents.len().min(PAGE_SIZE)])
            .await;
        api::Holdings {
            entries: self.entries(sight, entries),
            entry_count: entries.len() as u64,
            agents: self.agents(&found.hosts),
            agent_count: agents.len() as u64,
        }
    }
}

/// As `EntryDetails.stopped`.
fn stopped(directory: &Directory, entry: &Entry) -> &'static str {
    if standing::check_id(directory, &entry.spiffe_path).is_err() {
        return "locked";
    }
    match standing::may_issue_entry(directory, entry) {
        // Nothing is issued for these.
        _ if entry.names_hosts() => "",
        Ok(_) => "",
        Err(breach) if breach.rule() == Rule::Suspended => "suspended",
        Err(_) => "refused",
    }
}

/// Whether a search has found all its results on its first page.
fn is_only_page<T>(after: u64, found: &[T]) -> bool {
    after == 0 && found.len() <= PAGE_SIZE
}

/// The count of a search that has looked for more than [`COUNT_MAX`] results.
fn count<T>(found: &[T]) -> api::Count {
    api::Count {
        counted: found.len().min(COUNT_MAX) as u64,
        has_more: found.len() > COUNT_MAX,
    }
}

/// The count of a search without conditions.
fn whole(total: u64) -> api::Count {
    api::Count {
        counted: total,
        has_more: false,
    }
}

fn finds_everything(request: &api::SearchRequest) -> bool {
    let has_no_filter = |filter: &api::Filter| *filter == api::Filter::default();
    request.text.trim().is_empty() && request.filter.as_ref().is_none_or(has_no_filter)
}

/// The sequence number after which a search begins.
fn start(sight: &Sight, request: &api::SearchRequest) -> Result<u64, Status> {
    if request.text.len() > TEXT_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "the text is longer than {TEXT_BYTES_MAX} bytes"
        )));
    }
    let token = sight.open_page_token(&request.page_token);
    let after = token.and_then(|token| {
        if token.is_empty() {
            Some(0)
        } else {
            token.parse().ok()
        }
    });
    after.ok_or_else(|| Status::invalid_argument("the page token is not that of an earlier page"))
}

/// The token of the page after the first `shown` of the records that were found.
fn next_page<T>(sight: &Sight, found: &[T], shown: usize, sequence: fn(&T) -> u64) -> String {
    let last = found[..shown].last().filter(|_| shown < found.len());
    last.map_or_else(String::new, |last| {
        sight.seal_page_token(sequence(last).to_string())
    })
}

fn authority(directory: &Directory, authority: &Authority) -> Option<api::AuthorityDetails> {
    let next = directory
        .authorities_of(authority.kind())
        .filter(|_| authority.status() == AuthorityStatus::Active)
        .find(|next| next.slot == authority.slot && next.status() == AuthorityStatus::Prepared);
    let status = match authority.status() {
        AuthorityStatus::Revoked | AuthorityStatus::Unspecified => return None,
        _ if authority.tainted => "tainted",
        AuthorityStatus::Prepared => "prepared",
        AuthorityStatus::Active => "active",
        AuthorityStatus::Old => "old",
    };
    Some(api::AuthorityDetails {
        kind: authority.kind().as_str().to_owned(),
        authority_id: authority.id.clone(),
        status: status.to_owned(),
        issued_at: authority.issued_at,
        successor_prepared_at: next.map_or(plan::prepare_at(authority), |next| plan::made_at(next)),
        successor_active_at: next.map_or(plan::activate_at(authority), |next| {
            plan::takes_over_at(authority, next)
        }),
        expires_at: authority.expires_at,
        backend: authority.backend.clone(),
        key_type: authority.key_type.clone(),
        key_label: authority.key_label.clone(),
        token_serials: authority.token_serials.clone(),
        node_id: authority.node_id,
    })
}

#[grpc_service]
impl Inspect for InspectService {
    async fn list_entries(
        &self,
        request: Request<api::SearchRequest>,
    ) -> Answer<api::ListEntriesResponse> {
        let (sight, state) = (self.sight(&request)?, &self.state);
        let after = start(&sight, request.get_ref())?;
        let freshness = state.linearizable().await;
        let query = Query::new(&request.get_ref().text, &self.root());
        let filter = request.get_ref().filter.clone().unwrap_or_default();
        let find = |after, limit| search::entries(state, &sight, &query, &filter, after, limit);
        let found = find(after, PAGE_SIZE + 1).await;
        let entries = self.entries(&sight, &found[..found.len().min(PAGE_SIZE)]);
        let total = sight.count(&state.local(), Table::Entries) as u64;
        let matching = if finds_everything(request.get_ref()) {
            whole(total)
        } else if is_only_page(after, &found) {
            count(&found)
        } else {
            count(&find(0, COUNT_MAX + 1).await)
        };
        let response = api::ListEntriesResponse {
            matching: Some(matching),
            next_page_token: next_page(&sight, &found, entries.len(), |entry| entry.sequence),
            entries,
            total,
            is_filtered: true,
        };
        Ok(freshness.mark(notice::within(&sight, response)))
    }

    async fn list_agents(
        &self,
        request: Request<api::SearchRequest>,
    ) -> Answer<api::ListAgentsResponse> {
        let (sight, state) = (self.sight(&request)?, &self.state);
        let after = start(&sight, request.get_ref())?;
        let freshness = state.linearizable().await;
        let query = Query::new(&request.get_ref().text, &self.root());
        let filter = request.get_ref().filter.clone().unwrap_or_default();
        let hosts = self.hosts(&sight);
        let find = |after, limit| hosts.find(&query, &filter, after, limit);
        let found = find(after, PAGE_SIZE + 1).await.hosts;
        let agents = self.agents(&found);
        let total = sight.count(&state.local(), Table::Agents) as u64;
        let matching = if finds_everything(request.get_ref()) {
            whole(total)
        } else if is_only_page(after, &found) {
            count(&found)
        } else {
            count(&find(0, COUNT_MAX + 1).await.hosts)
        };
        let response = api::ListAgentsResponse {
            matching: Some(matching),
            next_page_token: next_page(&sight, &found, agents.len(), |(agent, _)| agent.sequence),
            agents,
            total,
            is_filtered: true,
        };
        Ok(freshness.mark(notice::within(&sight, response)))
    }

    async fn list_hosts(
        &self,
        request: Request<api::SearchRequest>,
    ) -> Answer<api::ListHostsResponse> {
        let sight = self.sight(&request)?;
        let after = start(&sight, request.get_ref())?;
        let freshness = self.state.linearizable().await;
        let query = Query::new(&request.get_ref().text, &self.root());
        let filter = request.get_ref().filter.clone().unwrap_or_default();
        let found = self
            .hosts(&sight)
            .find(&query, &filter, after, HOSTS_MAX)
            .await;
        // The last one of a full page only shows that there are more.
        let shown = found.hosts.len().min(HOSTS_MAX - 1);
        let response = api::ListHostsResponse {
            next_page_token: next_page(&sight, &found.hosts, shown, |(agent, _)| agent.sequence),
            hosts: found
                .hosts
                .into_iter()
                .take(shown)
                .map(|(_, host)| host)
                .collect(),
            missing_nodes: found.missing_nodes.into_iter().collect(),
        };
        Ok(freshness.mark(notice::within(&sight, response)))
    }

    async fn get_host(&self, request: Request<api::GetAgentRequest>) -> Answer<api::Host> {
        let sight = self.sight(&request)?;
        let freshness = self.state.linearizable().await;
        let agent = self
            .find_agent(&sight, &request.get_ref().agent_id)
            .map_err(|status| freshness.mark_error(status))?;
        let (_, host) = self
            .hosts(&sight)
            .describe(&[agent])
            .await
            .hosts
            .pop()
            .unwrap_or_default();
        Ok(freshness.mark(Response::new(host)))
    }

    async fn get_diagnostics(
        &self,
        request: Request<api::GetDiagnosticsRequest>,
    ) -> Answer<api::Diagnostics> {
        permit(&request)?;
        self.reports
            .diagnostics(request.get_ref().node_id)
            .await
            .map(Response::new)
    }

    async fn get_identity(
        &self,
        request: Request<api::GetIdentityRequest>,
    ) -> Answer<api::Holdings> {
        let (sight, path) = (
            self.sight(&request)?,
            self.path(&request.get_ref().spiffe_id)?,
        );
        let freshness = self.state.linearizable().await;
        let (entries, agents): (Vec<_>, Vec<_>) = {
            let directory = self.state.local();
            let named = directory
                .entries_named(&path)
                .filter(|_| sight.has_path(&path));
            let entries: Vec<_> = named.cloned().collect();
            let agents = EntryOwners::of(&directory, entries.iter().cloned()).agents(&directory);
            let seen = agents
                .into_iter()
                .filter(|agent| sight.has_agent(&directory, agent));
            (entries, seen.cloned().collect())
        };
        let holdings = self.holdings(&sight, &entries, &agents).await;
        Ok(freshness.mark(notice::within(&sight, holdings)))
    }

    async fn get_agent(&self, request: Request<api::GetAgentRequest>) -> Answer<api::Holdings> {
        let sight = self.sight(&request)?;
        let freshness = self.state.linearizable().await;
        let agent = self.find_agent(&sight, &request.get_ref().agent_id);
        let agent = agent.map_err(|status| freshness.mark_error(status))?;
        let mut entries = self.state.local().authorized_entries(&agent.path);
        entries.retain(|entry| sight.has_path(&entry.spiffe_path));
        let holdings = self.holdings(&sight, &entries, &[agent]).await;
        Ok(freshness.mark(notice::within(&sight, holdings)))
    }

    async fn get_explanation(
        &self,
        request: Request<api::GetExplanationRequest>,
    ) -> Answer<Explanation> {
        let (sight, request) = (self.sight(&request)?, request.into_inner());
        if request.selectors.len() > SELECTORS_MAX {
            return Err(Status::invalid_argument(format!(
                "there are more than {SELECTORS_MAX} selectors"
            )));
        }
        let parse = |text: &String| match selector::Selector::parse(text) {
            Ok(parsed) => Ok(Selector {
                kind: parsed.kind().to_owned(),
                value: parsed.value().to_owned(),
            }),
            Err(error) => Err(Status::invalid_argument(format!(
                "invalid selector: {error}"
            ))),
        };
        let selectors = request
            .selectors
            .iter()
            .map(parse)
            .collect::<Result<BTreeSet<_>, _>>()?;
        let wanted = Some(&request.spiffe_id).filter(|id| !id.is_empty());
        let path = wanted.map(|id| self.path(id)).transpose()?;
        let freshness = self.state.linearizable().await;
        let parent = self.find_parent(&sight, &request.agent_id, &selectors);
        let (agent, platform) = parent.map_err(|status| freshness.mark_error(status))?;
        let process = Process {
            agent,
            platform,
            selectors,
            path,
        };
        let explanation = explain(&self.state, &self.reports, &sight, &process).await;
        Ok(freshness.mark(Response::new(explanation)))
    }

    async fn get_activity(
        &self,
        request: Request<api::GetActivityRequest>,
    ) -> Answer<api::GetActivityResponse> {
        permit(&request)?;
        let wanted = api::GetOwnReportRequest {
            with_activity: true,
            ..api::GetOwnReportRequest::default()
        };
        let nodes = self.reports.of_members(&wanted).await;
        let directory = self.state.local();
        Ok(Response::new(api::GetActivityResponse {
            nodes,
            entries: directory.written_entry_count() as u64,
            agents: directory.host_count() as u64,
        }))
    }

    async fn list_authorities(
        &self,
        request: Request<api::ListAuthoritiesRequest>,
    ) -> Answer<api::ListAuthoritiesResponse> {
        permit(&request)?;
        let freshness = self.state.linearizable().await;
        let directory = self.state.local();
        let all = AuthorityKind::ALL
            .into_iter()
            .flat_map(|kind| directory.authorities(kind));
        let authorities = all
            .filter_map(|found| authority(&directory, &found))
            .collect();
        Ok(freshness.mark(Response::new(api::ListAuthoritiesResponse { authorities })))
    }

    async fn get_audit_checks(
        &self,
        request: Request<api::GetAuditChecksRequest>,
    ) -> Answer<api::GetAuditChecksResponse> {
        permit(&request)?;
        let wanted = api::GetOwnReportRequest {
            with_audit_check: true,
            ..api::GetOwnReportRequest::default()
        };
        let reports = self.reports.of_members(&wanted).await;
        let report = |node_id| {
            let found = reports.iter().find(|report| report.node_id == node_id);
            api::NodeReport {
                node_id,
                audit_check: found.and_then(|report| report.audit_check.clone()),
                ..api::NodeReport::default()
            }
        };
        let directory = self.state.local();
        let nodes = directory
            .members()
            .map(|member| report(member.node_id))
            .collect();
        Ok(Response::new(api::GetAuditChecksResponse { nodes }))
    }
}
