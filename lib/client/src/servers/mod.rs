//! Calls to the nodes of a cluster, with load balancing and retries.
//!
//! Promises: a call tries one node after another until one answers, within one deadline. A node
//! that hangs delays a call by seconds only. After a renewal of the client's SVID, all connections
//! are opened again. Calls may be sent twice, so they must be idempotent.
//!
//! An agent's calls use the node that it [watches](crate::watch), as long as that node is a good choice.
//!
//! `balancer` selects the node, `call` sends a call, `names` resolves addresses, `locate` finds
//! the region and the distance of each node, `dial` connects, through a proxy if there is one, and
//! `stolen` refuses a server that the others have shut out.

mod address;
mod balancer;
mod call;
#[doc(hidden)]
pub mod cluster;
mod dial;
mod locate;
mod names;
mod stolen;

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use chancery_base::environment;
use chancery_base::lock;
use chancery_conditions::catalogue::agent::REGION_UNAVAILABLE;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

pub use address::Address;
pub(crate) use call::CALL;
pub(crate) use call::DEPARTMENT_LIMIT;
pub use call::{is_from_server, is_of_department, is_temporary, is_unreachable, request};
pub(crate) use dial::SILENCE_MAX;

use crate::proxy::Proxy;
use crate::tls::{Credential, Trust, client_config, config_with_key};
use balancer::{Balancer, CallTicket, Location, Outcome, Preference};
use call::{Call, RefusalPolicy};
use dial::Connections;
use names::Names;
use stolen::Thefts;

/// Interval of DNS lookups.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);
/// The same after a failure.
const LOOKUP_INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// How long a call waits for a new identity after the old one was refused.
const IDENTITY_CHANGE_WAIT: Duration = Duration::from_secs(2);

/// An agent closes a connection to a node that it does not watch after this time without calls.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The nodes of a cluster.
pub struct Servers {
    shared: Arc<Shared>,
    connections: Arc<Mutex<Connections>>,
    /// Increased with each new client identity.
    identities: watch::Sender<u64>,
    /// Stops when the last `Servers` that shares it is dropped.
    lookups: Arc<JoinSet<()>>,
    /// Locates the nodes after [`Servers::prefer_near`].
    locating: Mutex<JoinSet<()>>,
}

/// The state that all clients of the same nodes share.
struct Shared {
    proxy: Arc<Proxy>,
    /// The local address of connections, if the system is not to choose it.
    source: OnceLock<IpAddr>,
    names: Mutex<Names>,
    nodes: Mutex<Balancer>,
    failed: Notify,
    nodes_updated: Notify,
    /// Changes after each attempt to locate a node.
    locations: watch::Sender<()>,
    /// The node of the last call.
    called: watch::Sender<Option<Address>>,
    /// A node has presented a certificate of an unknown root.
    unknown_root_seen: AtomicBool,
    /// Connections that were begun since the last successful one, or the last heartbeat.
    connect_attempts: AtomicU32,
    has_late_pings: AtomicBool,
    /// The error with which a node last requested a pause.
    pause_reason: Mutex<String>,
    thefts: Thefts,
}

impl Servers {
    /// Servers at `addresses`, each a `host:port` with one or more IP addresses. Calls have no
    /// client certificate. Without `trust`, any server is accepted. Needs a tokio runtime.
    ///
    /// # Errors
    /// The TLS configuration is invalid.
    pub fn new(
        addresses: Vec<String>,
        trust: Option<Trust>,
        proxy: Proxy,
    ) -> Result<Self, rustls::Error> {
        let proxy = Arc::new(proxy);
        let shared = Arc::new(Shared {
            names: Mutex::new(Names::new(addresses, Arc::clone(&proxy))),
            proxy,
            source: OnceLock::new(),
            nodes: Mutex::new(Balancer::new()),
            failed: Notify::new(),
            nodes_updated: Notify::new(),
            locations: watch::Sender::new(()),
            called: watch::Sender::new(None),
            unknown_root_seen: AtomicBool::new(false),
            connect_attempts: AtomicU32::new(0),
            has_late_pings: AtomicBool::new(false),
            pause_reason: Mutex::default(),
            thefts: Thefts::default(),
        });
        shared.thefts.set_trust(trust.as_ref());
        shared.update_nodes();
        let connections = shared.connections(client_config(trust, None)?);
        let mut lookups = JoinSet::new();
        lookups.spawn(Arc::clone(&shared).look_up_forever());
        Ok(Self {
            shared,
            connections: Arc::new(Mutex::new(connections)),
            identities: watch::Sender::new(0),
            lookups: Arc::new(lookups),
            locating: Mutex::default(),
        })
    }

    /// Connects from this local address, except through a proxy. So one process can act as many hosts.
    #[doc(hidden)]
    #[must_use]
    pub fn with_source(self, source: IpAddr) -> Self {
        self.shared.source.get_or_init(|| source);
        self
    }

    /// For a client whose streams notice by themselves that a node hangs, as a [`WatchStream`](crate::watch::WatchStream)
    /// does. It sends no HTTP/2 pings between heartbeats, and keeps a slow connection for longer.
    #[must_use]
    pub fn with_late_pings(self) -> Self {
        self.shared.has_late_pings.store(true, Ordering::Relaxed);
        self
    }

    /// The same servers, called without a client certificate.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn as_nobody(&self, trust: Option<Trust>) -> Result<Self, rustls::Error> {
        self.shared.thefts.set_trust(trust.as_ref());
        let connections = self.shared.connections(client_config(trust, None)?);
        Ok(Self {
            shared: Arc::clone(&self.shared),
            connections: Arc::new(Mutex::new(connections)),
            identities: watch::Sender::new(0),
            lookups: Arc::clone(&self.lookups),
            locating: Mutex::default(),
        })
    }

    /// Uses this TLS configuration from now on.
    #[doc(hidden)]
    pub fn set_tls(&self, config: rustls::ClientConfig) {
        *lock(&self.connections) = self.shared.connections(config);
    }

    /// Sets the client identity and the trusted roots.
    ///
    /// # Errors
    /// The identity is invalid.
    pub fn become_known(
        &self,
        trust: Trust,
        identity: &impl Credential,
    ) -> Result<(), rustls::Error> {
        self.shared.thefts.set_trust(Some(&trust));
        let config = config_with_key(Some(trust), Some(identity.certified_key()?))?;
        // All connections are opened again anyway, so this evens the load at no cost.
        lock(&self.shared.nodes).choose_next_watched(Instant::now(), random_below);
        *lock(&self.connections) = self.shared.connections(config);
        self.identities.send_modify(|count| *count += 1);
        Ok(())
    }

    /// Changes the trusted roots. The client identity must be the current one.
    ///
    /// # Errors
    /// The identity is invalid.
    pub fn trust(&self, trust: Trust, identity: &impl Credential) -> Result<(), rustls::Error> {
        self.shared.thefts.set_trust(Some(&trust));
        let config = config_with_key(Some(trust), Some(identity.certified_key()?))?;
        lock(&self.connections).set_config(config);
        Ok(())
    }

    /// Changes with each new client identity. Streams of the old identity are refused soon.
    pub fn identities(&self) -> watch::Receiver<u64> {
        self.identities.subscribe()
    }

    /// Sets the members of the cluster, voters and learners, each as `host:port`. The configured
    /// servers are used only if no member is available.
    pub fn set_members(&self, members: Vec<String>) {
        self.shared.thefts.set_members(&members);
        if lock(&self.shared.names).set_members(members) {
            self.shared.update_nodes();
            self.shared.failed.notify_one();
            let nodes = lock(&self.shared.nodes);
            lock(&self.connections).keep(|address| nodes.has(address));
        }
    }

    /// From now on, calls and new streams prefer the healthy nodes of `region`, and otherwise nodes
    /// that are clearly nearer than the others. For that, each node receives a small call now and
    /// from time to time, so set the trusted roots first. Needs a tokio runtime.
    pub fn prefer_near(&self, region: Option<String>) {
        let region = region.filter(|region| !region.is_empty());
        let preference = region.map_or(Preference::Nearest, Preference::Region);
        lock(&self.shared.nodes).set_preference(preference, Instant::now());
        let (shared, connections) = (Arc::clone(&self.shared), Arc::clone(&self.connections));
        let mut task = JoinSet::new();
        task.spawn(locate::all_nodes(shared, connections));
        *lock(&self.locating) = task;
    }

    /// Calls nodes until one answers with something other than a temporary error. `ask` may run
    /// several times, also concurrently, so the call must be idempotent.
    ///
    /// # Errors
    /// The last error, or a timeout.
    pub async fn call<T, F>(&self, mut ask: impl FnMut(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut identities = self.identities();
        identities.mark_unchanged();
        let answer = self.ask(RefusalPolicy::Final, &mut ask).await;
        // The cluster may learn of a new identity before this agent does, and refuse the old one.
        let is_replaced = match &answer {
            Err(status) if status.code() == Code::PermissionDenied => {
                let changed =
                    tokio::time::timeout(IDENTITY_CHANGE_WAIT, identities.changed()).await;
                matches!(changed, Ok(Ok(())))
            }
            _ => false,
        };
        match is_replaced {
            true => Ok(self.ask(RefusalPolicy::Final, ask).await?.0),
            false => Ok(answer?.0),
        }
    }

    /// As [`Self::call`], for calls that succeed only once, such as using a join token. A refusal
    /// counts only if no other node that received the call can still succeed.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn call_once<T, F>(&self, ask: impl FnMut(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        Ok(self.ask(RefusalPolicy::AskOthers, ask).await?.0)
    }

    /// As [`Self::call_once`], for a call that takes seconds and is costly to repeat.
    pub(crate) async fn call_once_slowly<T, F>(
        &self,
        ask: impl FnMut(Channel) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let call = Call::new(self, RefusalPolicy::AskOthers).slow();
        Ok(call.answer(ask).await?.0)
    }

    /// As [`Self::call`], for a stream. `ask` should wait for the first message. Also returns the
    /// node.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn open<T, F>(&self, ask: impl FnMut(Channel) -> F) -> Result<(T, Address), Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.ask(RefusalPolicy::FinalForStream, ask).await
    }

    /// Excludes a node for a while, because its stream broke or it is behind the others.
    pub fn avoid(&self, address: &Address) {
        let ticket = self.shared.begin(address.clone());
        self.shared.end(&ticket, Outcome::Failed);
        self.disconnect(address);
    }

    /// The next call to a node opens a new connection. Calls in progress continue.
    pub(crate) fn disconnect(&self, address: &Address) {
        lock(&self.connections).remove(address);
    }

    /// Sets the node of the agent's stream, which calls prefer.
    pub(crate) fn set_watched(&self, address: Option<Address>) {
        lock(&self.shared.nodes).set_watched(address);
    }

    /// Records a heartbeat of the watched node, and closes idle connections to the others.
    pub(crate) fn note_heartbeat(&self, address: &Address, is_impaired: bool) {
        self.shared.thefts.note_heartbeat();
        self.shared.connect_attempts.store(0, Ordering::Relaxed);
        let mut nodes = lock(&self.shared.nodes);
        nodes.note_heartbeat(address, is_impaired);
        report_region(&nodes);
        drop(nodes);
        lock(&self.connections).keep_used_within(IDLE_MAX, address);
    }

    /// How many nodes a new stream would be spread over, wherever they are.
    pub(crate) fn choices(&self) -> usize {
        lock(&self.shared.nodes).choices()
    }

    /// Whether a new stream would prefer another node, if all nodes were healthy.
    pub(crate) fn has_nearer_than(&self, address: &Address) -> bool {
        lock(&self.shared.nodes).has_nearer_than(address)
    }

    /// Whether a node has presented a certificate of an unknown root since this was last called.
    pub(crate) fn take_unknown_root_seen(&self) -> bool {
        self.shared.unknown_root_seen.swap(false, Ordering::Relaxed)
    }

    async fn ask<T, F>(
        &self,
        policy: RefusalPolicy,
        ask: impl FnMut(Channel) -> F,
    ) -> Result<(T, Address), Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        Call::new(self, policy).answer(ask).await
    }
}

impl Shared {
    fn connections(self: &Arc<Self>, config: rustls::ClientConfig) -> Connections {
        Connections::new(config, Arc::clone(self))
    }

    fn pick(&self, asked: &[Address]) -> Option<Address> {
        lock(&self.nodes).pick(Instant::now(), asked, random_below)
    }

    fn begin(&self, address: Address) -> CallTicket {
        self.called.send_replace(Some(address.clone()));
        lock(&self.nodes).begin(address, Instant::now())
    }

    fn end(&self, ticket: &CallTicket, outcome: Outcome) {
        let fraction = environment::fraction();
        let mut nodes = lock(&self.nodes);
        nodes.end(ticket, outcome, Instant::now(), fraction);
        report_region(&nodes);
        if outcome == Outcome::Failed {
            self.failed.notify_one();
        }
    }

    fn located(&self, address: &Address, location: Option<Location>) {
        let mut nodes = lock(&self.nodes);
        nodes.located(address, location);
        report_region(&nodes);
        self.locations.send_replace(());
    }

    /// Waits briefly if there are new nodes whose location is not known yet.
    async fn wait_for_locations(&self) {
        let mut locations = self.locations.subscribe();
        loop {
            let Some(until) = lock(&self.nodes).wait_for_locations(Instant::now()) else {
                return;
            };
            // After a timeout, the next round returns.
            let _ = tokio::time::timeout_at(until, locations.changed()).await;
        }
    }

    /// Updates the nodes after a lookup or a change of members.
    fn update_nodes(&self) {
        let (preferred, fallback) = lock(&self.names).by_preference();
        lock(&self.nodes).set(&preferred, &fallback, Instant::now());
        self.nodes_updated.notify_one();
    }

    async fn look_up(&self) {
        let names = lock(&self.names).to_look_up();
        if !names.is_empty() {
            let lookups = names::look_up(names).await;
            lock(&self.names).set_resolved(lookups.found);
            self.update_nodes();
            let (members, _) = lock(&self.names).addresses();
            let has_working_member = members.iter().any(|member| lock(&self.nodes).works(member));
            lock(&self.names).report(&lookups.failed, has_working_member);
        }
    }

    async fn look_up_forever(self: Arc<Self>) {
        loop {
            self.look_up().await;
            tokio::time::sleep(LOOKUP_INTERVAL_AFTER_FAILURE).await;
            // A failure ends the pause early.
            let _ = tokio::time::timeout(LOOKUP_INTERVAL, self.failed.notified()).await;
        }
    }
}

fn report_region(nodes: &Balancer) {
    if nodes.region().is_some() {
        REGION_UNAVAILABLE.set("", nodes.region_problem());
    }
}

/// A random number smaller than `bound`.
fn random_below(bound: usize) -> usize {
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "a handful of nodes"
    )]
    let at = (environment::fraction() * bound as f64) as usize;
    at.min(bound - 1)
}

#[cfg(test)]
mod tests;
