//! What only each node knows: this node's report, and those of the other members.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chancery_api::chancery::inspect::v1::inspect_peer_client::InspectPeerClient;
use chancery_api::chancery::inspect::v1::inspect_peer_server::InspectPeer;
use chancery_api::chancery::inspect::v1::{Contact, GetOwnReportRequest, NodeReport};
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
use crate::search::PAGE_SIZE;

/// A member that takes longer is left out.
const ASK_LIMIT: Duration = Duration::from_secs(1);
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
}

impl Reports {
    /// There are no samples before [`Self::run`].
    pub fn new(
        state: StateHandle,
        members: Members,
        channels: PeerChannels,
        audit_check: SelfCheck,
    ) -> Self {
        Self {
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

    /// Takes the samples. Never returns.
    pub async fn run(self) {
        let clock = self.state.consensus().clock();
        let mut ticks = environment::ticks(&**clock, PERIOD);
        for number in 1.. {
            let totals = chancery_telemetry::activity::totals();
            self.activity().add(clock.boottime(), totals);
            if number % PRUNE_EVERY == 0 {
                self.contacts.prune();
            }
            ticks.tick().await;
        }
    }

    /// The reports of the members that answer, by node ID.
    pub async fn of_members(&self, request: &GetOwnReportRequest) -> Vec<NodeReport> {
        let ask = async |node| {
            if node == self.state.consensus().me() {
                return Some(self.own(request));
            }
            let (channel, target) = self.channels.to(node).ok()?;
            let request = GetOwnReportRequest {
                target: Some(target),
                ..request.clone()
            };
            let mut client = InspectPeerClient::new(channel);
            let answer = tokio::time::timeout(ASK_LIMIT, client.get_own_report(request)).await;
            Some(answer.ok()?.ok()?.into_inner())
        };
        let reports = join_all(self.members.answering().into_iter().map(ask)).await;
        let mut reports: Vec<_> = reports.into_iter().flatten().collect();
        reports.sort_by_key(|report| report.node_id);
        reports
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
        let contact = |path: &String| Some((path.clone(), self.contacts.of(path, node_id)?));
        let conditions = chancery_conditions::current().into_iter();
        let throttled = conditions.filter(|found| found.kind.name == DEPARTMENT_THROTTLED.name);
        let mut report = NodeReport {
            node_id,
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
        Ok(Response::new(self.reports.own(request.get_ref())))
    }
}
