//! An attested agent with a connection to one node.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use chancery_api::spire::api::server::agent::v1 as api;
use chancery_api::spire::api::server::agent::v1::agent_client::AgentClient;
use chancery_api::spire::api::types::Spiffeid;
use chancery_base::environment;
use chancery_client::credentials::{KeyAndCsr, Svid};
use chancery_client::tls::{ClientIdentity, Trust, client_config};
use chancery_client::wire;
use futures::{StreamExt as _, stream};
use rustls::ClientConfig;
use tonic::Status;
use tonic::transport::Channel;

use super::dial::{self, Dialed};
use super::failover::{RETRY_PAUSE, is_unavailable, resend_if_unsent, within_patience};
use super::requests::new_agent_key;
use crate::target::Target;

/// How often expiry is checked, and the number of concurrent renewals.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RENEWALS_MAX: usize = 16;
/// Timeout of a renewal, so that one that hangs does not delay the others.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to a node.
struct NodeConnection {
    /// Index of the node.
    node: usize,
    to: Dialed,
}

/// An agent's identity and connection. SVID and trusted roots change while it is used.
pub struct AgentConnection {
    target: Arc<Target>,
    source: Option<IpAddr>,
    identity: Mutex<Identity>,
    /// TLS configuration of new connections.
    config: Arc<ArcSwap<ClientConfig>>,
    current: ArcSwap<NodeConnection>,
}

struct Identity {
    svid: Svid,
    /// Unix second of its renewal.
    renew_at: i64,
    trust: Trust,
}

impl AgentConnection {
    /// Connects an agent to a node.
    ///
    /// # Errors
    /// The SVID is invalid.
    pub fn new(
        target: Arc<Target>,
        node: usize,
        source: Option<IpAddr>,
        svid: Svid,
    ) -> Result<Self, Status> {
        let identity = Identity {
            renew_at: svid.renew_at(environment::fraction()),
            svid,
            trust: target.trust.clone(),
        };
        let config = Arc::new(ArcSwap::from_pointee(identity.config()?));
        let connection = connect(&target, node, source, &config);
        Ok(Self {
            target,
            source,
            identity: Mutex::new(identity),
            config,
            current: ArcSwap::from_pointee(connection),
        })
    }

    /// Its SPIFFE ID, used as the parent ID of its entries.
    pub fn id(&self) -> Spiffeid {
        let id = self.identity().svid.id.clone();
        let rest = id.trim_start_matches("spiffe://");
        let (trust_domain, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        Spiffeid {
            trust_domain: trust_domain.into(),
            path: path.into(),
        }
    }

    /// Its current SVID.
    pub fn svid(&self) -> Svid {
        self.identity().svid.clone()
    }

    /// Index of the current node.
    pub fn node(&self) -> usize {
        self.current.load().node
    }

    /// The channel to the current node, without failover.
    pub(super) fn channel(&self) -> Channel {
        self.current.load().to.channel.clone()
    }

    /// Opens a new connection to the same node.
    pub fn reconnect(&self) {
        self.move_to(self.node());
    }

    /// Sets the roots that new connections trust.
    ///
    /// # Errors
    /// The SVID is invalid.
    pub fn trust(&self, roots: Vec<Vec<u8>>) -> Result<(), Status> {
        let mut identity = self.identity();
        if identity.trust.roots != roots {
            identity.trust.roots = roots;
            self.config.store(Arc::new(identity.config()?));
        }
        Ok(())
    }

    /// Renews the agent's SVID with a new key and connects again. `patience` is as for
    /// [`Self::call`]. `waits` is the deadline that nodes receive.
    ///
    /// # Errors
    /// The renewal failed.
    pub async fn renew(
        &self,
        requested: KeyAndCsr,
        patience: Option<Duration>,
        waits: Duration,
    ) -> Result<(), Status> {
        let ask = |channel| {
            let csr = requested.csr.clone();
            let params = Some(api::AgentX509svidParams { csr });
            let request = wire::request(api::RenewAgentRequest { params }, waits);
            async move { AgentClient::new(channel).renew_agent(request).await }
        };
        let renewed = self.call(patience, ask).await.1?.into_inner().svid;
        let renewed =
            renewed.ok_or_else(|| Status::internal("the response to the renewal has no SVID"))?;
        let svid = wire::svid(renewed, requested.key, environment::now());
        let mut identity = self.identity();
        identity.renew_at = svid.renew_at(environment::fraction());
        identity.svid = svid;
        self.config.store(Arc::new(identity.config()?));
        drop(identity);
        self.reconnect();
        Ok(())
    }

    /// Sends a call to the current node, and returns the node's index too. With `patience`, the
    /// call moves to the next node if one is unavailable or does not answer for that long. The
    /// caller sets the overall timeout.
    ///
    /// # Errors
    /// The call failed.
    pub async fn call<T, F>(
        &self,
        patience: Option<Duration>,
        mut ask: impl FnMut(Channel) -> F,
    ) -> (usize, Result<T, Status>)
    where
        F: Future<Output = Result<T, Status>>,
    {
        loop {
            let connection = self.current.load_full();
            let answer = resend_if_unsent(|| ask(connection.to.channel.clone()));
            let answer = within_patience(patience, answer).await;
            let is_unavailable = answer.as_ref().is_err_and(is_unavailable);
            if is_unavailable {
                self.move_away(&connection);
            }
            if !is_unavailable || patience.is_none() {
                return (connection.node, answer);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Connects to another node, unless another call already did.
    fn move_away(&self, connection: &Arc<NodeConnection>) {
        if Arc::ptr_eq(connection, &self.current.load()) {
            // A random node, so that agents of a failed node spread over the others.
            let others = self.target.nodes.len().saturating_sub(1).max(1);
            let step = (environment::fraction() * others as f64) as usize;
            self.move_to((connection.node + 1 + step.min(others - 1)) % self.target.nodes.len());
        }
    }

    fn move_to(&self, node: usize) {
        let connection = connect(&self.target, node, self.source, &self.config);
        self.current.store(Arc::new(connection));
    }

    fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Identity {
    fn config(&self) -> Result<ClientConfig, Status> {
        let identity = ClientIdentity {
            chain: self.svid.chain.clone(),
            key: self.svid.key.to_vec(),
        };
        let config = client_config(Some(self.trust.clone()), Some(&identity));
        config.map_err(|e| Status::internal(format!("the SVID cannot be used: {e}")))
    }
}

/// Renews SVIDs when they are due, forever. Failed renewals are retried; an expired SVID appears in
/// the results.
pub async fn renew_forever(connections: Vec<Arc<AgentConnection>>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let now = environment::now();
        let mut due = connections.clone();
        due.retain(|connection| connection.identity().renew_at <= now);
        let renewals = stream::iter(due).map(|connection| async move {
            let previous = connection.current.load_full();
            let renewal = connection.renew(new_agent_key()?, None, RENEWAL_TIMEOUT);
            if tokio::time::timeout(RENEWAL_TIMEOUT, renewal)
                .await
                .is_err()
            {
                connection.move_away(&previous);
            }
            Ok::<_, Status>(())
        });
        renewals
            .buffer_unordered(RENEWALS_MAX)
            .for_each(|_| async {})
            .await;
    }
}

fn connect(
    target: &Target,
    node: usize,
    source: Option<IpAddr>,
    config: &Arc<ArcSwap<ClientConfig>>,
) -> NodeConnection {
    let to = dial::server(target.nodes[node].address, source, Arc::clone(config));
    NodeConnection { node, to }
}
