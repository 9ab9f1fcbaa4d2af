//! A downstream cluster's side of the stream to its parent. The leader reports the cluster's health, and
//! records the department and the bundles that the parent sends.
//!
//! While the parent cannot be reached, the cluster keeps what it has recorded.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::chancery::cluster::v1::StatusResponse;
use chancery_api::chancery::department::v1::estate_client::EstateClient;
use chancery_api::chancery::department::v1::{AttachRequest, AttachResponse, ServerVerdict};
use chancery_api::chancery::lock::v1::Inherited;
use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_client::bundle_change::ReceivedBundles;
use chancery_client::servers::is_from_server;
use chancery_cluster::state_handle::StateHandle;
use chancery_cluster::status::{Members, SelfStatus};
use chancery_conditions::catalogue::departments::ESTATE_OUTDATED;
use chancery_identity::bundle::X509Authority;
use chancery_identity::id::TrustDomain;
use chancery_issuance::authority::proxies::ProxyRoots;
use chancery_issuance::upstream::parent::Parent;
use chancery_issuance::upstream::{KeysInUse, Upstream as _};
use chancery_raft_store::command::{SetParentServers, SyncEstate};
use chancery_raft_store::{Actor, Command};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::estate::{self, Bundles};
use crate::succession::{relieve_cut_off_leader, yield_to_admitted_voters};
use crate::{health, locks, returns};

/// How often it checks whether this node leads, and whether there is something to report.
const INTERVAL: Duration = Duration::from_millis(500);
/// How often the members are asked for their conditions.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
/// A leader with an older state has lost its quorum.
const LEADS_WITHIN: Duration = Duration::from_secs(5);
/// Shortest time between reports that differ only in their counts, and longest time between any.
const COUNTS_EVERY: Duration = Duration::from_secs(10);
const REPORT_EVERY: Duration = Duration::from_secs(60);
/// Range of the first pause after a failure, and longest pause.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Pause if the parent is SPIRE.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(60);
/// Time without a stream after which that is a condition.
const OUTDATED_AFTER: Duration = Duration::from_secs(10);
/// Largest estate.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Follows the parent.
pub struct Follower {
    /// This cluster's state.
    pub state: StateHandle,
    /// This cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// The parent.
    pub parent: Arc<Parent>,
    /// The parent has another trust domain, so it is not the upstream CA.
    pub is_isolated: bool,
    /// Converts bundles.
    pub bundles: Bundles,
    /// The members of this cluster.
    pub members: Members,
    /// The status of this node.
    pub this: Arc<dyn SelfStatus>,
    /// Seconds for which the parent's new roots should wait for this cluster's kubelets.
    pub bundle_sync_seconds: u32,
    /// The roots that this cluster's Istio proxies have.
    pub proxy_roots: ProxyRoots,
    /// Receives what the parent says of this cluster's servers after a theft.
    pub verdicts: watch::Sender<Vec<ServerVerdict>>,
}

/// An open stream, with its first response.
type Attached = (
    mpsc::Sender<AttachRequest>,
    Streaming<AttachResponse>,
    AttachResponse,
);

impl Follower {
    /// Follows the parent while this node leads. Never returns.
    pub async fn run(self) {
        let mut hand_over_at = Instant::now();
        loop {
            tokio::select! {
                () = self.until_leading(true) => {}
                () = relieve_cut_off_leader(&self) => {}
            }
            let status = watch::Sender::new(self.members.report(&*self.this));
            tokio::select! {
                () = self.until_leading(false) => ESTATE_OUTDATED.clear(""),
                () = self.follow(&status) => {}
                () = self.survey(&status) => {}
                () = self.record_parent_servers() => {}
                () = yield_to_admitted_voters(&self.state, status.subscribe(), &mut hand_over_at) => {}
                () = self.stay_known(), if self.is_isolated => {}
            }
        }
    }

    async fn until_leading(&self, wanted: bool) {
        let is_confirmed = || self.state.age().is_some_and(|age| age < LEADS_WITHIN);
        while (self.state.consensus().is_leader() && is_confirmed()) != wanted {
            // Also on followers, so that a new leader does not begin the wait again.
            let boottime = self.state.consensus().clock().boottime();
            self.proxy_roots.observe(&self.state.local(), boottime);
            environment::next_tick(INTERVAL).await;
        }
    }

    /// A member that is down delays a survey, so it runs beside the stream.
    async fn survey(&self, status: &watch::Sender<StatusResponse>) {
        loop {
            status.send_replace(self.members.survey(&*self.this).await);
            environment::next_tick(SURVEY_INTERVAL).await;
        }
    }

    async fn follow(&self, own: &watch::Sender<StatusResponse>) {
        let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
        let mut current_at = None;
        let mut received = ReceivedBundles::default();
        let began = Instant::now();
        loop {
            let before = current_at;
            let Err(status) = self.attach(own, &mut received, &mut current_at).await;
            if current_at != before {
                backoff.reset();
            }
            let why = status.message();
            tracing::debug!(why, "the estate is not followed; this is retried");
            // A cluster without a department or an estate misses nothing.
            let has_estate = {
                let directory = self.state.local();
                let estate = directory.departments().estate();
                self.is_isolated || estate.department.is_some() || !estate.received.is_empty()
            };
            let is_invalid = status.code() == Code::FailedPrecondition;
            if (has_estate || is_invalid) && current_at.unwrap_or(began).elapsed() >= OUTDATED_AFTER
            {
                let own_bundle = match self.is_isolated {
                    true => ", and so may its copy of this cluster's bundle",
                    false => "",
                };
                ESTATE_OUTDATED.raise(
                    "",
                    format!(
                        "the limits and bundles from the parent may be outdated{own_bundle}: {why}"
                    ),
                );
            }
            let pause = match status.code() {
                Code::Unimplemented if !has_estate => UNSUPPORTED_PAUSE,
                _ => backoff.next(environment::fraction()),
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Keeps one stream until it breaks. `current_at` is the last time at which the state was the parent's.
    async fn attach(
        &self,
        own: &watch::Sender<StatusResponse>,
        received: &mut ReceivedBundles,
        current_at: &mut Option<Instant>,
    ) -> Result<std::convert::Infallible, Status> {
        let servers = self.parent.servers().await;
        let servers = servers.map_err(|error| Status::unavailable(error.to_string()))?;
        let (mut sent, mut sent_at) = (self.report(own), Instant::now());
        let request = AttachRequest {
            held_bundles: Some(received.held()),
            ..sent.clone()
        };
        let opened = servers.open(|channel| open(channel, request.clone())).await;
        let ((requests, mut responses, mut first), address) = opened?;
        let was_upgraded = self.state.local().cluster().is_upgraded();
        self.record_locks(first.locks.take()).await?;
        self.record(received, first).await?;
        ESTATE_OUTDATED.clear("");
        let mut checks = tokio::time::interval(INTERVAL);
        loop {
            *current_at = Some(Instant::now());
            tokio::select! {
                response = responses.message() => {
                    let response = response.inspect_err(|status| if !is_from_server(status) {
                        servers.avoid(&address);
                    })?;
                    let mut response = response.ok_or_else(ended)?;
                    self.record_locks(response.locks.take()).await?;
                    self.record(received, response).await?;
                    // The parent waits for the report of a suspension or a lock.
                    checks.reset_immediately();
                }
                _ = checks.tick() => {
                    if !was_upgraded && self.state.local().cluster().is_upgraded() {
                        return Err(Status::unavailable("the cluster is upgraded, and can now store all of its limits"));
                    }
                    let report = self.report(own);
                    if is_due(&sent, &report, sent_at.elapsed()) && requests.try_send(report.clone()).is_ok() {
                        (sent, sent_at) = (report, Instant::now());
                    }
                }
            }
        }
    }

    fn report(&self, own: &watch::Sender<StatusResponse>) -> AttachRequest {
        let (status, now) = (own.borrow().clone(), self.state.earlier_clock());
        let bundle = self.is_isolated.then(|| (self.bundles.own)()).flatten();
        let name = self.parent.name();
        let directory = self.state.local();
        let mut clusters = health::own(&directory, status, name, self.bundle_sync_seconds, now);
        if let Some(own) = clusters.first_mut() {
            let boottime = self.state.consensus().clock().boottime();
            (own.proxy_seconds, own.proxy_root_ids) =
                self.proxy_roots.report(&directory, boottime, now);
        }
        if let (Some(own), Some(external)) = (clusters.first_mut(), self.state.external_address()) {
            // The parent's administrators build their contexts from these addresses.
            for member in &mut own.members {
                member.address.clone_from(&external);
            }
        }
        AttachRequest {
            membership: Some(returns::membership(&directory)),
            clusters,
            bundle,
            held_bundles: None,
        }
    }

    /// Takes over the parent's locks.
    async fn record_locks(&self, sent: Option<Inherited>) -> Result<(), Status> {
        let (sent, actor, mut last) = (sent.unwrap_or_default(), Actor::internal("parent"), None);
        loop {
            let now = self.state.own_clock();
            let Some(command) = locks::next_command(&self.state.local(), &sent, now) else {
                return Ok(());
            };
            if last.replace(command.clone()).as_ref() == Some(&command) {
                return Err(Status::failed_precondition(
                    "this cluster did not accept the parent's locks",
                ));
            }
            self.state
                .write(&actor, Command::ChangeLocks(command))
                .await?;
        }
    }

    async fn record(
        &self,
        received: &mut ReceivedBundles,
        mut response: AttachResponse,
    ) -> Result<(), Status> {
        self.verdicts
            .send_replace(std::mem::take(&mut response.servers));
        let changes = std::mem::take(&mut response.bundle_changes);
        let whole = received.receive(&mut response.bundles, changes);
        whole.map_err(Status::unavailable)?;
        received.retain(|name| response.bundles.iter().any(|b| b.trust_domain == name));
        let wanted = estate::parse(&self.trust_domain, &self.bundles, response);
        let wanted = wanted.map_err(Status::failed_precondition)?;
        let mut last: Option<SyncEstate> = None;
        loop {
            let Some(command) = estate::next_command(&self.state.local(), &wanted) else {
                return Ok(());
            };
            if last.replace(command.clone()).as_ref() == Some(&command) {
                return Err(Status::failed_precondition(
                    "this cluster did not accept the estate",
                ));
            }
            let actor = Actor::internal("parent");
            self.state
                .write(&actor, Command::SyncEstate(command))
                .await?;
        }
    }

    /// Attaches as the cluster would to its upstream CA. So the parent lists this cluster, keeps the
    /// checkpoints of its audit log, and knows which of its roots have arrived here.
    async fn stay_known(&self) {
        loop {
            let (reported, keys_in_use) = watch::channel(self.recorded_roots());
            let (sender, mut bundles) = mpsc::channel(1);
            // The estate has the same bundle, and only a recorded one counts.
            let confirm = async {
                while !matches!(
                    tokio::time::timeout(INTERVAL, bundles.recv()).await,
                    Ok(None)
                ) {
                    let roots = self.recorded_roots();
                    reported
                        .send_if_modified(|last| std::mem::replace(last, roots.clone()) != roots);
                }
            };
            let (lost, ()) = tokio::join!(self.parent.follow(keys_in_use, sender), confirm);
            tracing::debug!(error = %lost, "not attached to the parent; this is retried");
            tokio::time::sleep(2 * INTERVAL).await;
        }
    }

    fn recorded_roots(&self) -> KeysInUse {
        let roots = self.parent.recorded_roots().into_iter();
        let roots = roots.filter_map(|der| X509Authority::new(der, false).ok());
        let ids: Vec<_> = roots.map(|root| root.authority_id()).collect();
        KeysInUse {
            trusted_root_ids: ids.clone(),
            root_ids: ids,
            ..KeysInUse::default()
        }
    }

    /// Records the parent's addresses for new members, whose enrolment may name only servers that are gone.
    async fn record_parent_servers(&self) {
        loop {
            let command = SetParentServers {
                addresses: self.parent.members(),
            };
            let is_news = {
                let directory = self.state.local();
                let cluster = directory.cluster();
                cluster.is_upgraded() && cluster.parent_servers != command.addresses
            };
            if is_news && !command.addresses.is_empty() && command.is_within_limits() {
                let (actor, command) = (
                    Actor::internal("parent"),
                    Command::SetParentServers(command),
                );
                if let Err(status) = self.state.write(&actor, command).await {
                    tracing::debug!(
                        why = status.message(),
                        "the parent's addresses are not recorded; this is retried"
                    );
                }
            }
            environment::next_tick(SURVEY_INTERVAL).await;
        }
    }
}

fn is_due(sent: &AttachRequest, report: &AttachRequest, age: Duration) -> bool {
    age >= REPORT_EVERY
        || sent.bundle != report.bundle
        || sent.membership != report.membership
        || health::differ_in_health(&sent.clusters, &report.clusters)
        || age >= COUNTS_EVERY && health::differ_in_counts(&sent.clusters, &report.clusters)
}

async fn open(channel: Channel, report: AttachRequest) -> Result<Attached, Status> {
    let (requests, outgoing) = mpsc::channel(1);
    requests.send(report).await.map_err(|_| ended())?;
    let mut client = EstateClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut responses = client
        .attach(ReceiverStream::new(outgoing))
        .await?
        .into_inner();
    let first = responses.message().await?.ok_or_else(ended)?;
    Ok((requests, responses, first))
}

fn ended() -> Status {
    Status::unavailable("the parent ended the stream")
}
