//! Follows the registry, renews SVIDs and publishes both as snapshots.
//!
//! Promises: a snapshot stays valid until a newer one exists, whatever happens to the servers.
//! Entries are those of the latest registry, even if an SVID is not renewed yet. Keys leave this
//! process only through the snapshot, the state file, and the file in memory of [`restart`].
//!
//! Three loops run side by side: [`agent`] renews the agent's own SVID, [`follow`] updates the
//! registry, and [`renew`] requests the SVIDs that [`plan`] selects and publishes snapshots. Only
//! `agent` handles refusals by the cluster. [`events`] logs the changes of the registry.

mod agent;
mod arrival;
mod events;
mod expiry;
mod follow;
mod issuers;
mod plan;
mod poll;
mod registry;
mod renew;
mod restart;
mod restart_file;
mod signing;
mod status;

use std::sync::Arc;

use chancery_api::spire::api::types::permission_denied_details::Reason;
use chancery_client::servers::Servers;
use tokio::sync::watch;
use tokio::time::Instant;
use zeroize::Zeroizing;

use self::agent::Agent;
use self::follow::RegistryFollower;
use self::issuers::Progress;
use self::renew::SvidRenewer;
use self::restart::Saved;
pub(crate) use self::restart::{PROMPT_ANSWER, RestartCache};
pub(crate) use self::restart_file::cache_files;
pub(crate) use self::status::AgentStatus;
use crate::acceptance::Requester;
use crate::attest::AttestError;
use crate::config::Config;
use crate::locks::Locks;
use crate::plugins::AgentPlugins;
use crate::snapshot::{Demand, Snapshot, Snapshots};

/// Largest response: a bundle, or the entries of a large host.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Why an agent ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AgentError {
    #[error(transparent)]
    State(#[from] chancery_client::state::StateError),
    #[error(transparent)]
    Attestation(#[from] AttestError),
    #[error("the cluster refused this agent: {}; each start tries its SVID again; if the refusal stays, attest it again with a new join token", .0.as_str_name())]
    Refused(Reason),
    #[error("cannot replace the stored SVID: {0}")]
    NotReturned(String),
    #[error(
        "this agent's SVID expired before a server renewed it; attest again with a new join token"
    )]
    Expired,
    #[error(transparent)]
    Proxy(#[from] chancery_client::proxy::ProxyError),
    #[error("TLS: {0}")]
    Tls(rustls::Error),
    #[error("cannot generate a key: {0}")]
    Key(rcgen::Error),
    #[error("a task of the agent ended unexpectedly")]
    Ended,
}

impl From<rcgen::Error> for AgentError {
    fn from(error: rcgen::Error) -> Self {
        Self::Key(error)
    }
}

impl From<rustls::Error> for AgentError {
    fn from(error: rustls::Error) -> Self {
        Self::Tls(error)
    }
}

/// The three loops and what they share.
pub(crate) struct Manager {
    agent: Arc<Agent>,
    published: watch::Sender<Option<Arc<Snapshot>>>,
    demand: Demand,
    saved: Option<Saved>,
}

impl Manager {
    /// Continues with the stored state, or attests. The caller must have locked `data_dir`.
    ///
    /// # Errors
    /// The host cannot become an agent.
    pub(crate) async fn start(
        config: Config,
        token: Option<Zeroizing<String>>,
        plugins: AgentPlugins,
    ) -> Result<Self, AgentError> {
        let published = watch::Sender::new(None);
        let (agent, saved) = Agent::start(config, token, plugins, published.subscribe()).await?;
        Ok(Self {
            agent: Arc::new(agent),
            published,
            demand: Demand::default(),
            saved,
        })
    }

    /// Receives the current snapshot and all later ones.
    pub(crate) fn subscribe(&self) -> Snapshots {
        self.published.subscribe()
    }

    /// Where the Workload API registers the entries that workloads want.
    pub(crate) fn demand(&self) -> Demand {
        self.demand.clone()
    }

    /// The agent's own SVID and its last sync.
    pub(crate) fn status(&self) -> AgentStatus {
        AgentStatus(Arc::clone(&self.agent))
    }

    /// Where the agent keeps SVIDs for its next process.
    pub(crate) fn restart_cache(&self) -> RestartCache {
        self.agent.restart_cache.clone()
    }

    /// The locked and rekeyed SPIFFE IDs.
    pub(crate) fn locks(&self) -> Locks {
        self.agent.locks.clone()
    }

    /// The revocations of swarms.
    pub(crate) fn revocations(&self) -> crate::revocations::Revocations {
        self.agent.revocations.clone()
    }

    /// The servers, called with the agent's identity.
    pub(crate) fn servers(&self) -> Arc<Servers> {
        Arc::clone(self.agent.servers())
    }

    /// Requests SVIDs with the agent's identity, and checks them against the snapshots.
    pub(crate) fn requester(&self) -> Arc<Requester> {
        let agent = Arc::clone(&self.agent);
        Arc::new(Requester {
            servers: self.servers(),
            snapshots: self.subscribe(),
            server_clock: Arc::clone(&agent.server_clock),
            own_svid: Box::new(move || agent.svid()),
        })
    }

    /// Runs until the agent must end, and returns the reason.
    pub(crate) async fn run(self) -> AgentError {
        let registry = watch::Sender::new(None);
        let progress = watch::Sender::new(Progress::default());
        let cache_max = self.agent.config().cache.x509_svids;
        let mut renewer = SvidRenewer::new(
            Arc::clone(&self.agent),
            self.requester(),
            registry.subscribe(),
            self.demand,
            self.published,
            progress.clone(),
            cache_max,
        );
        let registries = registry.subscribe();
        let expiries = expiry::withdraw_expired(registry.clone());
        let follower =
            RegistryFollower::new(Arc::clone(&self.agent), registry, progress.subscribe());
        let deadline = Instant::now() + PROMPT_ANSWER;
        let saved = self.saved.map(|saved| {
            renewer.resume(saved.svids, deadline);
            saved.registry
        });
        let error = tokio::select! {
            error = self.agent.run(registries) => error,
            error = follower.run(saved, deadline) => error,
            error = renewer.run() => error,
            never = expiries => match never {},
        };
        // The cluster has refused the agent, or the agent can no longer learn what is withdrawn.
        self.agent.restart_cache.clear();
        error
    }
}
