//! `chancery.watch.v1.Watch`: pushes changes to agents as soon as they are applied.
//!
//! Each update is the difference between what the agent has and what this node's state says, so it
//! does not depend on complete or ordered events. An agent that reconnects to another node sends a
//! digest of what it has; if that is still correct, nothing is sent again.
//!
//! A stream begins after a read barrier, so a node that lags never sends an agent an older state.
//! An agent that is still ahead then has seen writes that the cluster has lost, and receives
//! everything.
//!
//! A stream ends with its connection, which nodes close from time to time, and after another node
//! has returned; the agent opens the next one at any node. A stream never ends with a denial: the
//! gate returns that when the agent opens the next stream.
//!
//! A stream with heartbeats keeps its connection open. Whenever the connection reaches its maximum
//! age, the stream does what a new one would do: it authorizes the agent, and confirms its state.

mod admin_ids;
mod agent_state;
mod heartbeats;
mod wait_agents;
mod wakeups;
mod watchers;

use std::collections::VecDeque;
use std::time::Duration;

use chancery_admission::call::calling_agent;
use chancery_admission::gate::CallAuthorization;
use chancery_admission::pacing::Pacing;
use chancery_api::chancery::watch::v1 as api;
use chancery_api::chancery::watch::v1::watch_server::Watch;
use chancery_client::servers::cluster::KnownCluster;
use chancery_cluster::state_handle::StateHandle;
use chancery_common_services::rebalance::Rebalance;
use chancery_common_services::rebalance::RebalanceTimer;
use chancery_conditions::catalogue::consensus::CLUSTER_SET_BACK;
use chancery_grpc_service::grpc_service;
use chancery_issuance::authority::Issuer;
use chancery_issuance::ledger::Ledger;
use chancery_issuance::ledger::ReportStream;
use chancery_raft_store::model::AuthorityKind;
use chancery_transport::{Caller, KeptOpen, Leaving};
use futures::future::OptionFuture;
use futures::stream::BoxStream;
use tonic::{Request, Response, Status, Streaming};

pub use self::admin_ids::AdminPaths;
use self::agent_state::{AgentState, BundleForm};
use self::heartbeats::Beats;
pub(crate) use self::heartbeats::Heartbeats;
pub use self::wait_agents::{AgentsKnown, agents_with_ids};
pub(super) use self::wait_agents::{requested_wait, wait_for_agents};
pub use self::watchers::Watches;
use self::watchers::{OpenStream, Watcher};
use crate::bundle::own::OwnBundleCache;
use crate::entry::details::server_time;

/// Time for the agent to send its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for this node to confirm that its state is current.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(crate) struct WatchService {
    pub(crate) state: StateHandle,
    pub(crate) issuer: Issuer,
    pub(crate) ledger: Ledger,
    pub(crate) pacing: Pacing,
    pub(crate) watches: Watches,
    pub(crate) own_bundle: OwnBundleCache,
    pub(crate) rebalance: Rebalance,
    pub(crate) heartbeats: Heartbeats,
    /// `agents.return_within` in seconds.
    pub(crate) return_within: u32,
}

impl WatchService {
    /// What the metadata of a stream says about this cluster.
    fn known_cluster(&self, agent_path: &str) -> KnownCluster {
        let external_address = self.state.external_address();
        let directory = self.state.local();
        let own_window = directory
            .agent(agent_path)
            .and_then(|agent| agent.return_within);
        KnownCluster {
            first_id: directory
                .cluster()
                .ids()
                .next()
                .cloned()
                .unwrap_or_default(),
            external_address,
            return_within: Some(own_window.unwrap_or(0).max(self.return_within)),
        }
    }

    /// Time over which agents replace the X.509-SVIDs of a tainted authority. Assumes that this
    /// node has to sign all of them, because the other nodes may be down.
    fn renewal_window(&self) -> Duration {
        let (known, members) = {
            let directory = self.state.local();
            let known = directory.entry_count() + directory.agent_count();
            (known, directory.members().count())
        };
        // Each agent has its own SVID for an entry, and agents are spread over the nodes.
        let issued = self.ledger.unrenewed_svids().saturating_mul(members);
        let in_token = self.issuer.signs_in_token(AuthorityKind::X509);
        self.pacing.window(known.max(issued), in_token)
    }
}

#[grpc_service]
impl Watch for WatchService {
    type SubscribeStream = BoxStream<'static, Result<api::Update, Status>>;

    async fn subscribe(
        &self,
        request: Request<Streaming<api::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let agent_path = calling_agent(&request)?.path().to_owned();
        let authorization =
            CallAuthorization::of(&self.state, self.issuer.trust_domain(), &request)?;
        let leaving = request.extensions().get::<Leaving>().cloned();
        let leaving = leaving.unwrap_or_default();
        let caller = request.extensions().get::<Caller>().cloned();
        let mut requests = request.into_inner();
        let first = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, requests.message()).await;
        let first = first.map_err(|_| {
            Status::deadline_exceeded(format!("no request within {FIRST_REQUEST_TIMEOUT:?}"))
        })??;
        let mut first = first.ok_or_else(|| {
            Status::invalid_argument("the stream was closed before the first request")
        })?;
        // A server of a downstream cluster has conditions of its own.
        let host = self.state.local().agent(&agent_path).cloned();
        let host = host.filter(|agent| !agent.is_server());
        if first.is_stopping {
            if let Some(agent) = &host {
                self.watches
                    .contacts()
                    .note_stop(agent, first.stop_reason());
            }
            return Ok(Response::new(Box::pin(futures::stream::empty())));
        }
        let state = &self.state;
        // A partitioned node would accept the stream and never receive a change.
        state.barrier(BARRIER_TIMEOUT).await.map_err(|error| {
            Status::unavailable(format!(
                "this node cannot confirm its state: {error}; try another node"
            ))
        })?;
        let applied = state.registry().applied_index();
        if first.feed_index > applied {
            let cause = format!(
                "agent {agent_path} had received the state at log entry {}, but the cluster's log ends at entry {applied}",
                first.feed_index
            );
            tracing::warn!("the cluster was set back: {cause}; sending it the whole state");
            CLUSTER_SET_BACK.note("", cause);
            first.holds.clear();
        }
        // Opened before the state is read, so that no change in between is missed.
        let mut stream = self.watches.open(&agent_path).ok_or_else(|| {
            Status::resource_exhausted(
                "this agent has too many open streams that it does not read; close them",
            )
        })?;
        // One that was attached by hand differs from a host only in this.
        if let Some(agent) = host.filter(|_| !first.without_bundles) {
            stream.contact.set_host(agent.sequence);
        }
        let reporting = self.ledger.reporting(&agent_path);
        let cluster = self.known_cluster(&agent_path);
        let is_kept = first.accepts_heartbeats && self.rebalance.is_settled();
        let subscription = Subscription {
            stream,
            reporting,
            service: self.clone(),
            agent_path,
            authorization,
            caller,
            cluster: cluster.clone(),
            beats: first.accepts_heartbeats.then(|| self.heartbeats.join()),
            kept: is_kept.then(|| leaving.keep_open()),
            leaving,
            rebalance: self.rebalance.timer(),
            bundle_form: BundleForm::of(&first),
            accepts_locks: first.accepts_locks,
            requests,
            first: Some(first),
            agent_state: None,
            parts: VecDeque::new(),
            sent_bundle: None,
        };
        let updates = futures::stream::try_unfold(subscription, |mut subscription| async {
            let update = subscription.next().await?;
            Ok(update.map(|update| (update, subscription)))
        });
        let mut response = Response::<Self::SubscribeStream>::new(Box::pin(updates));
        cluster.write(response.metadata_mut());
        Ok(response)
    }
}

/// The stream of one agent.
struct Subscription {
    stream: OpenStream,
    reporting: ReportStream,
    service: WatchService,
    agent_path: String,
    authorization: CallAuthorization,
    caller: Option<Caller>,
    /// What the agent has learned from the stream's metadata.
    cluster: KnownCluster,
    beats: Option<Beats>,
    kept: Option<KeptOpen>,
    leaving: Leaving,
    rebalance: RebalanceTimer,
    bundle_form: BundleForm,
    accepts_locks: bool,
    requests: Streaming<api::SubscribeRequest>,
    /// The first request, until it is answered.
    first: Option<api::SubscribeRequest>,
    /// What the agent has after it has read all of `parts`.
    agent_state: Option<AgentState>,
    /// Parts of the last update that are still to be sent.
    parts: VecDeque<api::Update>,
    /// The index of an update that the agent has yet to confirm, and the sequence number of the trust bundle then.
    sent_bundle: Option<(u64, u64)>,
}

impl Subscription {
    fn watcher(&self) -> &Watcher {
        &self.stream.watcher
    }

    /// The next update; `None` if the agent has disconnected, or is to open another stream.
    async fn next(&mut self) -> Result<Option<api::Update>, Status> {
        loop {
            if let Some(mut part) = self.parts.pop_front() {
                let is_last = !part.more && part.heartbeat.is_none();
                part.server_time = is_last.then(|| server_time(&self.service.state));
                return Ok(Some(part));
            }
            if self.agent_state.is_none() {
                self.refresh().await?;
                continue;
            }
            tokio::select! {
                () = self.stream.watcher.close.notified() => {
                    return Err(Status::unavailable("this node closes the stream; open one at another node"));
                }
                () = self.leaving.told() => return Ok(None),
                () = self.rebalance.expired() => return Ok(None),
                () = self.stream.watcher.changed.notify.notified() => self.refresh().await?,
                Some(heartbeat) = OptionFuture::from(self.beats.as_mut().map(Beats::next)) => {
                    if self.kept.as_ref().is_some_and(KeptOpen::is_due) {
                        if self.needs_new_call() {
                            return Ok(None);
                        }
                        self.confirm().await?;
                    }
                    let heartbeat = Some(heartbeat);
                    let message = api::Update { heartbeat, ..api::Update::default() };
                    if self.parts.is_empty() {
                        return Ok(Some(message));
                    }
                    self.parts.push_back(message);
                }
                request = self.requests.message() => match request {
                    Ok(Some(request)) => {
                        self.watcher().record_acknowledged(request.feed_index);
                        if let Some((_, sequence)) = self.sent_bundle.take_if(|(index, _)| *index <= request.feed_index) {
                            self.stream.contact.confirm_bundle(sequence);
                        }
                        self.stream.contact.report(&request.conditions);
                        if let Some(held) = request.held {
                            self.reporting.holds(held.key_ids);
                        }
                    }
                    Ok(None) | Err(_) => return Ok(None),
                },
            }
        }
    }

    /// Whether the stream's metadata is outdated, or the activation of the agent's SVID was lost. Only
    /// a new call repeats these.
    fn needs_new_call(&self) -> bool {
        if self.service.known_cluster(&self.agent_path) != self.cluster {
            return true;
        }
        let Some(Caller::Certificate(caller)) = &self.caller else {
            return true;
        };
        let directory = self.service.state.local();
        directory.agent(&self.agent_path).is_none_or(|agent| {
            agent
                .pending
                .iter()
                .any(|svid| svid.serial == caller.serial())
        })
    }

    /// As [`Self::refresh`], but an agent that is up to date also receives the log index and the time.
    /// The connection then stays open.
    async fn confirm(&mut self) -> Result<(), Status> {
        self.refresh().await?;
        if let Some(kept) = &self.kept {
            kept.confirm();
        }
        if let Some(now) = self.agent_state.as_ref().filter(|_| self.parts.is_empty()) {
            self.stream.watcher.record_evaluated(now.feed_index, true);
            self.parts.push_back(api::Update {
                feed_index: now.feed_index,
                holds: now.digest(),
                ..api::Update::default()
            });
        }
        Ok(())
    }

    /// Reads what the agent should have now, and queues the difference in `parts`.
    async fn refresh(&mut self) -> Result<(), Status> {
        let registry = self.service.state.registry();
        let admins = self.service.watches.admin_paths();
        let read = self.authorization.read(|directory| {
            AgentState::of(
                directory,
                registry.applied_index(),
                &self.agent_path,
                &admins,
            )
        });
        let now = read.await.map_err(|_| {
            Status::unavailable("the agent's authorization has changed; open a new stream")
        })?;
        let now = match self.bundle_form {
            BundleForm::None => now.without_bundles(),
            _ => now.with_bundle(self.service.own_bundle.current()),
        };
        let now = now
            .with_locks(self.accepts_locks)
            .with_renewal_window(self.service.renewal_window());
        let trust_domain = self.service.issuer.trust_domain();
        let clock = self.service.state.consensus().clock();
        let clock = clock.now_unix_ms().div_euclid(1000);
        self.parts = match self.first.take() {
            Some(first) if !first.holds.is_empty() && first.holds == now.digest() => {
                // The agent is up to date; this update without content says so.
                self.stream
                    .contact
                    .confirm_bundle(now.bundle_sequence().unwrap_or(0));
                let update = api::Update {
                    feed_index: now.feed_index,
                    holds: first.holds,
                    stolen_addresses: now.stolen_since(None),
                    ..api::Update::default()
                };
                [update].into()
            }
            _ => now
                .updates_since(
                    trust_domain,
                    self.agent_state.as_ref(),
                    self.bundle_form,
                    clock,
                )
                .into(),
        };
        // The earliest update with this bundle counts, because an agent may never catch up with the latest one.
        let is_new = |sequence: &u64| {
            !self.parts.is_empty() && self.sent_bundle.is_none_or(|(_, sent)| sent != *sequence)
        };
        if let Some(sequence) = now.bundle_sequence().filter(is_new) {
            self.sent_bundle = Some((now.feed_index, sequence));
        }
        self.watcher()
            .record_evaluated(now.feed_index, !self.parts.is_empty());
        self.agent_state = Some(now);
        Ok(())
    }
}
