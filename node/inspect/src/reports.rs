//! What only each node knows: this node's report, and those of the other members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::inspect::v1::inspect_peer_client::InspectPeerClient;
use chancery_api::chancery::inspect::v1::inspect_peer_server::InspectPeer;
use chancery_api::chancery::inspect::v1::{
    Connections, Contact, Diagnostics, GetOwnReportRequest, Host, NodeReport,
};
use chancery_audit::SelfCheck;
use chancery_base::environment;
use chancery_cluster::peer_channels::PeerChannels;
use chancery_cluster::server::PeerServer;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::Members;
use chancery_conditions::catalogue::departments::DEPARTMENT_THROTTLED;
use chancery_grpc_service::grpc_service;
use futures::future::join_all;
use tonic::{Request, Response, Status};

use crate::Contacts;
use crate::activity::{Activity, PERIOD};
use crate::hosts::HOSTS_MAX;
use crate::search::PAGE_SIZE;

/// A member that takes longer is left out.
const ASK_LIMIT: Duration = Duration::from_secs(1);
const DIAGNOSTICS_LIMIT: Duration = Duration::from_secs(10);
const REPORT_BYTES_MAX: usize = 32 << 20;
/// Samples between two prunings of the contacts: an hour.
const PRUNE_EVERY: u64 = 1_800;

/// Collects the reports of all members. Cheap to clone.
#[derive(Clone)]
pub struct Reports {
    state: StateHandle,
    members: Members,
    channels: PeerChannels,
    audit_check: SelfCheck,
    contacts: Contacts,
    activity: Arc<Mutex<Activity>>,
    diagnostics: Arc<dyn Fn() -> Diagnostics + Send + Sync>,
    connections: Arc<dyn Fn() -> Connections + Send + Sync>,
}

impl Reports {
    /// There are no samples before [`Self::run`].
    pub fn new(
        state: StateHandle,
        members: Members,
        channels: PeerChannels,
        audit_check: SelfCheck,
        diagnostics: impl Fn() -> Diagnostics + Send + Sync + 'static,
        connections: impl Fn() -> Connections + Send + Sync + 'static,
    ) -> Self {
        Self {
            diagnostics: Arc::new(diagnostics),
            connections: Arc::new(connections),
            contacts: Contacts::new(Arc::clone(state.consensus().clock())),
            state,
            members,
            channels,
            audit_check,
            activity: Arc::default(),
        }
    }

    /// The agents that have called this node.
    pub fn contacts(&self) -> &Contacts {
        &self.contacts
    }

    /// Takes the samples, and keeps the conditions of hosts current. Never returns.
    pub async fn run(self) {
        tokio::join!(
            self.sample(),
            crate::host_conditions::watch(&self.state, &self),
            crate::host_conditions::silent::watch(&self.state, &self),
            crate::host_conditions::too_old::watch(&self.state)
        );
    }

    async fn sample(&self) {
        let clock = self.state.consensus().clock();
        let mut ticks = environment::ticks(&**clock, PERIOD);
        for number in (1..=PRUNE_EVERY).cycle() {
            let totals = chancery_telemetry::activity::totals();
            self.activity().add(clock.boottime(), totals);
            if number == PRUNE_EVERY {
                self.contacts.prune();
                let directory = self.state.local();
                let paths = directory.agents_after(0).map(|agent| agent.path.as_str());
                self.contacts.forget_removed(directory.agent_count(), paths);
            }
            ticks.tick().await;
        }
    }

    /// The reports of the members that answer, by node ID.
    pub async fn of_members(&self, request: &GetOwnReportRequest) -> Vec<NodeReport> {
        let ask = async |node| self.of_member(node, request.clone(), ASK_LIMIT).await.ok();
        let reports = join_all(self.members.answering().into_iter().map(ask)).await;
        let mut reports: Vec<_> = reports.into_iter().flatten().collect();
        reports.sort_by_key(|report| report.node_id);
        reports
    }

    /// A member's part of a debug bundle.
    ///
    /// # Errors
    /// It does not answer.
    pub async fn diagnostics(&self, node: u64) -> Result<Diagnostics, Status> {
        if node == 0 {
            return Err(Status::invalid_argument("node_id is required"));
        }
        let request = GetOwnReportRequest {
            with_diagnostics: true,
            ..GetOwnReportRequest::default()
        };
        let report = self
            .of_member(node, request, DIAGNOSTICS_LIMIT)
            .await
            .map_err(|status| {
                Status::failed_precondition(format!(
                    "node {node} does not answer: {}",
                    status.message()
                ))
            })?;
        report
            .diagnostics
            .ok_or_else(|| Status::internal(format!("node {node} sent no diagnostics")))
    }

    async fn of_member(
        &self,
        node: u64,
        mut request: GetOwnReportRequest,
        limit: Duration,
    ) -> Result<NodeReport, Status> {
        if node == self.state.consensus().me() {
            return self.own_on_thread(request).await;
        }
        let (channel, target) = self.channels.to(node)?;
        request.target = Some(target);
        let mut client =
            InspectPeerClient::new(channel).max_decoding_message_size(REPORT_BYTES_MAX);
        let answer = tokio::time::timeout(limit, client.get_own_report(request)).await;
        Ok(answer
            .map_err(|_| Status::deadline_exceeded("timed out"))??
            .into_inner())
    }

    /// A large report must not delay consensus, whose runtime serves the peers.
    async fn own_on_thread(&self, request: GetOwnReportRequest) -> Result<NodeReport, Status> {
        let this = self.clone();
        tokio::task::spawn_blocking(move || this.own(&request))
            .await
            .map_err(|error| Status::internal(error.to_string()))
    }

    /// The latest contact of each of these agents with any member, and the departments that any member
    /// has throttled.
    pub async fn of_agents(&self, agent_paths: Vec<String>) -> NodeReport {
        let request = GetOwnReportRequest {
            agent_paths,
            ..GetOwnReportRequest::default()
        };
        let (mut contacts, mut throttled_departments) = (BTreeMap::new(), Vec::new());
        let age = |contact: &Contact| (!contact.is_connected, contact.age_seconds);
        for report in self.of_members(&request).await {
            throttled_departments.extend(report.throttled_departments);
            for (path, contact) in report.contacts {
                let known = contacts.entry(path).or_insert(contact);
                *known = std::cmp::min_by_key(*known, contact, age);
            }
        }
        NodeReport {
            contacts,
            throttled_departments,
            ..NodeReport::default()
        }
    }

    fn own(&self, request: &GetOwnReportRequest) -> NodeReport {
        let consensus = self.state.consensus();
        let node_id = consensus.me();
        let contact =
            |path: &String| Some((path.clone(), self.contacts.of(path, node_id)?.contact?));
        let conditions = chancery_conditions::current().into_iter();
        let throttled = conditions.filter(|found| found.kind.name == DEPARTMENT_THROTTLED.name);
        let host = |sequence: &u64| {
            let agent = self.state.local().agent_by_sequence(*sequence).cloned();
            agent
                .and_then(|agent| self.contacts.of(&agent.path, node_id))
                .unwrap_or_default()
        };
        let hosts: Vec<Host> = request
            .host_sequences
            .iter()
            .take(HOSTS_MAX)
            .map(host)
            .collect();
        let mut report = NodeReport {
            node_id,
            hosts,
            diagnostics: request.with_diagnostics.then(|| (self.diagnostics)()),
            contacts: request
                .agent_paths
                .iter()
                .take(PAGE_SIZE)
                .filter_map(contact)
                .collect(),
            throttled_departments: throttled.map(|found| found.subject).collect(),
            audit_check: request.with_audit_check.then(|| self.audit_check.last()),
            ..NodeReport::default()
        };
        if request.with_activity {
            report.samples = self.activity().samples(consensus.clock().boottime());
            report.connected_agents = self.contacts.connected() as u64;
            report.usage = Some(crate::usage::own());
            report.connections = Some((self.connections)());
        }
        report
    }

    fn activity(&self) -> MutexGuard<'_, Activity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Answers the other members.
pub struct PeerService {
    peers: PeerServer,
    reports: Reports,
}

impl PeerService {
    /// Serves the members that `peers` admits.
    pub fn new(peers: PeerServer, reports: Reports) -> Self {
        Self { peers, reports }
    }
}

#[grpc_service]
impl InspectPeer for PeerService {
    async fn get_own_report(
        &self,
        request: Request<GetOwnReportRequest>,
    ) -> Result<Response<NodeReport>, Status> {
        self.peers
            .check(&request, request.get_ref().target.as_ref())?;
        self.reports
            .own_on_thread(request.into_inner())
            .await
            .map(Response::new)
    }
}
