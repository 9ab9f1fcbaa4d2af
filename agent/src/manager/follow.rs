//! Keeps the registry current: by a stream from a Chancery node, or by polling a SPIRE server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_api::chancery::watch::v1::{SubscribeRequest, Update};
use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_base::release::Release;
use chancery_base::{environment, lock};
use chancery_client::bundle_change::ReceivedBundles;
use chancery_client::locks::is_host_locked;
use chancery_client::servers::cluster::is_server_too_old;
use chancery_client::servers::is_from_server;
use chancery_client::watch::{Reconnection, WatchStream};
use chancery_conditions::catalogue::agent::ENTRY_INVALID;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::agent::{Agent, ClusterError, SYNC_FAILED, call_failed, code_of, record_call};
use super::issuers::Progress;
use super::registry::{Registry, RegistryBuilder};
use super::{AgentError, events, poll};
use crate::conditions;
use crate::refusals::denial_reason;
use crate::telemetry::ServerCall;
use crate::workload::attest::unmapped_selectors;

/// How long a server without streams is polled before the agent tries a stream again.
const POLL_PERIOD: Duration = Duration::from_secs(600);
/// How long a new stream waits for a renewal of the agent's SVID that is under way.
const OPEN_WAIT: Duration = Duration::from_secs(1);
/// The same after a node has ended the stream of an agent that renews by attesting again.
const ATTESTATION_WAIT: Duration = Duration::from_secs(3);

pub(super) struct RegistryFollower {
    agent: Arc<Agent>,
    registry: watch::Sender<Option<Arc<Registry>>>,
    progress: watch::Receiver<Progress>,
    /// The start of the next stream: position in the change feed, and what this agent has.
    resume: SubscribeRequest,
    /// [`Agent::cluster_generation`] of `resume`.
    cluster_generation: u64,
    /// The bundles as nodes sent them. Changes of bundles refer to these.
    received: ReceivedBundles,
    /// A server that is too old is reported once.
    has_warned_of_release: bool,
    /// The registry of the agent's previous process, until it is used or the cluster refuses the agent.
    saved: Arc<Mutex<Option<Registry>>>,
}

impl RegistryFollower {
    pub(super) fn new(
        agent: Arc<Agent>,
        registry: watch::Sender<Option<Arc<Registry>>>,
        progress: watch::Receiver<Progress>,
    ) -> Self {
        Self {
            cluster_generation: agent.cluster_generation(),
            agent,
            registry,
            progress,
            resume: SubscribeRequest::default(),
            received: ReceivedBundles::default(),
            has_warned_of_release: false,
            saved: Arc::default(),
        }
    }

    /// Runs until the agent must end, and returns the reason. Publishes the `saved` registry if no server has
    /// sent one by `deadline`.
    pub(super) async fn run(self, saved: Option<Registry>, deadline: Instant) -> AgentError {
        *lock(&self.saved) = saved;
        let (saved, registry) = (Arc::clone(&self.saved), self.registry.clone());
        let mut following = std::pin::pin!(self.follow());
        tokio::select! {
            error = &mut following => return error,
            () = tokio::time::sleep_until(deadline) => publish_saved(&saved, &registry),
        }
        following.await
    }

    async fn follow(mut self) -> AgentError {
        let agent = Arc::clone(&self.agent);
        let report = tokio::spawn(async move {
            if let Err(status) = agent.post_status().await {
                tracing::debug!(%status, "cannot report the status of this agent to the cluster");
            }
        });
        // That call takes seconds to return a refusal, in which the saved registry would be published.
        if lock(&self.saved).is_none() {
            let _ = report.await;
        }
        let mut reconnection = Reconnection::default();
        loop {
            let began = Instant::now();
            let mut ended = self.watch().await;
            self.agent.last_sync.stop_watching();
            if let Err(ClusterError::Call(_, status)) = &ended {
                self.check_refusal(status);
            }
            if let Err(ClusterError::Call(_, status)) = &ended
                && status.code() == Code::Unimplemented
            {
                tracing::info!("the server does not push changes; polling it");
                self.agent.locks.update(true, Default::default());
                lock(&self.agent.cluster_cas).clear();
                ended = self.poll_until(began + POLL_PERIOD).await;
            } else if matches!(&ended, Err(ClusterError::Call(_, status)) if is_host_locked(status))
            {
                self.agent.set_locked(true);
                self.withdraw();
            } else if ended.is_err() && self.agent.is_locked() {
                // An agent whose SVID has expired learns of the lock when it tries to return.
                self.withdraw();
            } else if ended.is_err() {
                publish_saved(&self.saved, &self.registry);
                // Without a quorum nodes do not stream changes, but they return what they have. That may be
                // older than the saved registry.
                if self.registry.borrow().is_none() {
                    ended = self.poll().await;
                }
            }
            let pause = reconnection.pause(began.elapsed(), ended.is_err());
            if let Err(error) = ended
                && let Err(fatal) = self.agent.handle(error).await
            {
                return fatal;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Forgets what the previous process has served, if the host was banned or evicted meanwhile.
    fn check_refusal(&self, status: &Status) {
        let is_refused = denial_reason(status).is_some_and(|why| why != Reason::AgentExpired);
        if is_refused && !is_host_locked(status) && lock(&self.saved).take().is_some() {
            self.agent.restart_cache.clear();
        }
    }

    /// Follows one stream until it ends.
    async fn watch(&mut self) -> Result<(), ClusterError> {
        // A new attestation ends the stream, and nodes would refuse another one of the old SVID.
        self.agent.until_replaced(OPEN_WAIT).await;
        if self.cluster_generation != self.agent.cluster_generation() {
            self.cluster_generation = self.agent.cluster_generation();
            self.resume = SubscribeRequest::default();
        }
        let servers = Arc::clone(self.agent.servers());
        let first = SubscribeRequest {
            accepts_bundle_changes: true,
            accepts_locks: true,
            ..self.resume.clone()
        };
        let began = Instant::now();
        let opened = WatchStream::open(&servers, first).await;
        let opened = opened.map_err(call_failed(SYNC_FAILED));
        // Not a failure: the server is polled instead.
        if code_of(&opened) != Code::Unimplemented {
            record_call(ServerCall::Sync, &opened, began.elapsed());
        }
        let mut stream = opened?;
        let address = stream.address();
        servers.learn_cluster(stream.metadata(), &self.agent.store);
        self.agent.note_known_server();
        self.agent.set_locked(false);
        tracing::debug!(%address, "watching the registry");
        if is_server_too_old(stream.metadata())
            && !std::mem::replace(&mut self.has_warned_of_release, true)
        {
            tracing::warn!(
                %address,
                agent_release = %Release::CURRENT,
                "the server is more than one release older than this agent; upgrade the servers"
            );
        }
        let mut builder = match &*self.registry.borrow() {
            Some(registry) => RegistryBuilder::of(registry),
            None => RegistryBuilder::default(),
        };
        // The new node does not know the agent's progress yet.
        self.progress.mark_changed();
        let mut reported = SubscribeRequest::default();
        let mut checks = tokio::time::interval_at(
            Instant::now() + conditions::CHECK_INTERVAL,
            conditions::CHECK_INTERVAL,
        );
        loop {
            tokio::select! {
                // The first update comes before the first report.
                biased;
                update = stream.next() => match update {
                    Ok(Some(update)) => {
                        servers.learn_stolen_servers(&update, stream.address(), &self.agent.store);
                        self.apply(&mut builder, update)?;
                    }
                    Ok(None) => return Ok(()),
                    Err(status) => {
                        if is_from_server(&status) && self.agent.is_reattestable() {
                            // The agent's own attestation ends the stream, which is no failure.
                            self.agent.until_replaced(ATTESTATION_WAIT).await;
                        }
                        if stream.has_old_identity() {
                            return Ok(());
                        }
                        return Err(ClusterError::Call(SYNC_FAILED, status));
                    }
                },
                changed = self.progress.changed() => {
                    let Progress { feed_index, issuers } = self.progress.borrow_and_update().clone();
                    (reported.feed_index, reported.conditions) = (feed_index, conditions::names());
                    let report = SubscribeRequest { held: issuers, ..reported.clone() };
                    // The node has closed the stream.
                    if changed.is_err() || !stream.report(report).await {
                        return Ok(());
                    }
                }
                _ = checks.tick() => {
                    let before = std::mem::replace(&mut reported.conditions, conditions::names());
                    if before != reported.conditions && !stream.report(reported.clone()).await {
                        return Ok(());
                    }
                }
            }
        }
    }

    fn apply(
        &mut self,
        builder: &mut RegistryBuilder,
        mut part: Update,
    ) -> Result<(), ClusterError> {
        let (more, feed_index, anew) = (part.more, part.feed_index, part.anew);
        let refused_ids = part.refused_ids.take().unwrap_or_default();
        let cluster_cas = part.cluster_cas.take().or(anew.then(Default::default));
        if let Some(duties) = part.duties.take() {
            self.agent.take_on(duties);
        }
        let holds = std::mem::take(&mut part.holds);
        let nodes = std::mem::take(&mut part.nodes);
        if !nodes.is_empty() {
            self.agent.set_members(nodes);
        }
        let changes = std::mem::take(&mut part.bundle_changes);
        let received = self.received.receive(&mut part.bundles, changes);
        let taken = received.and_then(|()| builder.apply(part));
        if let Err(why) = taken {
            // The next stream starts from the beginning.
            self.resume.holds.clear();
            return Err(ClusterError::Response(why));
        }
        if !more {
            self.agent.locks.update(anew, refused_ids);
            if let Some(cas) = cluster_cas {
                *lock(&self.agent.cluster_cas) = cas.certificates;
            }
            let registry = builder.finish(feed_index, &self.agent.config().trust_domain);
            let registry = registry.map_err(ClusterError::Response)?;
            let own = registry.bundle.trust_domain.as_str();
            self.received
                .retain(|name| name == own || registry.federated.contains_key(name));
            self.publish(registry)?;
            self.agent.last_sync.record(true);
            self.resume = SubscribeRequest {
                feed_index,
                holds,
                ..SubscribeRequest::default()
            };
        }
        Ok(())
    }

    /// Takes all identities from the workloads of a locked host. They keep the bundles.
    fn withdraw(&mut self) {
        let saved = lock(&self.saved).take().map(Arc::new);
        self.agent.restart_cache.clear();
        self.resume.holds.clear();
        // The SVIDs of the previous process go with their entries too, so an unlock does not bring them back.
        let known = self.registry.borrow().clone().or(saved);
        let Some(known) = known else {
            // Calls wait until there is a registry.
            let empty = Registry::empty(&self.agent.config().trust_domain, self.agent.roots());
            self.registry.send_replace(Some(Arc::new(empty)));
            return;
        };
        if !known.entries.is_empty() {
            tracing::warn!("this host is locked; withdrawing all SVIDs");
            self.registry.send_replace(Some(Arc::new(Registry {
                entries: Default::default(),
                ..Registry::clone(&known)
            })));
        }
    }

    fn publish(&self, mut registry: Registry) -> Result<(), AgentError> {
        // A node without a quorum may not know a lock that this agent has.
        let locks = self.agent.locks.current();
        registry
            .entries
            .retain(|_, entry| !locks.is_locked(&entry.spiffe_id));
        // The agent trusts new roots before workloads receive SVIDs of them.
        self.agent.trust(registry.bundle.roots())?;
        let mut invalid = registry.skipped.clone();
        invalid.extend(registry.never_matching(&unmapped_selectors()));
        ENTRY_INVALID.replace(invalid);
        let registry = Arc::new(registry);
        let before = self.registry.send_replace(Some(Arc::clone(&registry)));
        events::log_changes(before.as_deref(), &registry);
        Ok(())
    }

    async fn poll(&mut self) -> Result<(), ClusterError> {
        let known = self.registry.borrow().clone();
        let began = Instant::now();
        let registry = poll::fetch(&self.agent, known.as_deref()).await;
        record_call(ServerCall::Sync, &registry, began.elapsed());
        let registry = registry?;
        self.agent.last_sync.record(false);
        self.resume.holds.clear();
        Ok(self.publish(registry)?)
    }

    async fn poll_until(&mut self, end: Instant) -> Result<(), ClusterError> {
        while Instant::now() < end {
            self.poll().await?;
            let spread = 0.9 + 0.2 * environment::fraction();
            tokio::time::sleep(self.agent.config().sync_interval.mul_f64(spread)).await;
        }
        Ok(())
    }
}

/// Publishes the saved registry, unless a server has sent one.
fn publish_saved(saved: &Mutex<Option<Registry>>, registry: &watch::Sender<Option<Arc<Registry>>>) {
    if let Some(saved) = lock(saved).take()
        && registry.borrow().is_none()
    {
        tracing::warn!("no server has sent the entries; serving the SVIDs from before the restart");
        registry.send_replace(Some(Arc::new(saved)));
    }
}
