//! The agents: attested identities, their connections and registration entries.
//!
//! Promises: everything created on the servers is tracked in [`Cleanup`] at once.

mod batch;
pub mod cleanup;
pub mod connection;
pub mod dial;
pub mod entries;
pub mod failover;
pub mod follow;
pub mod marks;
mod minter;
pub mod requests;
mod setup;
pub(crate) mod tokens;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use chancery_api::spire::api::server::entry::v1::BatchCreateEntryRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types::{Entry, Selector, Spiffeid};
use chancery_client::wire;
use tonic::Status;

use crate::fault::Fault;
use crate::hosts::Hosts;
use crate::scenario::{Scenario, Sources};
use crate::target::Target;
pub use batch::Batch;
pub use cleanup::Cleanup;
pub use connection::AgentConnection;
pub use failover::try_servers;
pub use minter::Swarm;
pub use requests::{AgentKeys, CertificateRequests};
pub use setup::{Credential, ReportProgress, SetupError, become_agent};

/// Start of the join token or common name of every simulated host.
const HOST_MARK: &str = "chancery-load-";

/// An agent.
pub struct Agent {
    /// Identity and connection; several agents may share one.
    pub connection: Arc<AgentConnection>,
    /// Ids of its registration entries.
    pub entries: Vec<String>,
}

/// The agents, and what they share.
pub struct Fleet {
    /// The servers.
    pub target: Arc<Target>,
    /// At least one.
    pub agents: Vec<Agent>,
    /// All identities with their connections.
    pub connections: Vec<Arc<AgentConnection>>,
    /// Certificate requests for SVIDs.
    pub requests: CertificateRequests,
    /// What this measurement created on the servers.
    pub cleanup: Arc<Cleanup>,
    /// Names and addresses of the agents.
    pub names: Names,
    /// If the scenario has a swarm, all connections are those of its minter.
    pub swarm: Option<Swarm>,
    /// If the scenario has hosts, they make the calls of the agents, and `connections` stay closed.
    pub hosts: Option<Hosts>,
    /// Longest lifetime of the SVIDs that the measurement has received, in seconds; 0 before the first.
    pub svid_lifetime_s: AtomicI64,
}

/// SPIFFE IDs and source addresses that are unique to this measurement.
#[derive(Debug, Clone)]
pub struct Names {
    trust_domain: String,
    /// Random id of this measurement.
    run: u32,
    ttl_seconds: i32,
    jwt_ttl_seconds: i32,
    has_addresses: bool,
}

impl Names {
    fn new(target: &Target, scenario: &Scenario) -> Self {
        Self {
            trust_domain: target.trust_domain().as_str().to_owned(),
            run: u32::from_le_bytes(chancery_base::environment::random()),
            ttl_seconds: i32::try_from(scenario.ttl.as_secs()).unwrap_or(i32::MAX),
            jwt_ttl_seconds: i32::try_from(scenario.jwt_lifetime().as_secs()).unwrap_or(i32::MAX),
            has_addresses: scenario.sources == Sources::Auto && target.is_on_loopback(),
        }
    }

    /// Source address for the host with this number; `None` for the machine's own. Servers limit
    /// requests per address.
    pub fn source(&self, number: usize) -> Option<IpAddr> {
        // 127.0.0.0/8 without its first and last 65,536 addresses.
        const FIRST: u32 = 0x7f01_0000;
        const COUNT: u32 = 0x00fe_0000;
        let number = u32::try_from(number % COUNT as usize).unwrap_or(0);
        let address = FIRST + (self.run % COUNT + number) % COUNT;
        self.has_addresses.then(|| Ipv4Addr::from(address).into())
    }

    /// A join token or common name with the mark of this run.
    pub fn host(&self, name: &str) -> String {
        format!("{HOST_MARK}{:08x}-{name}", self.run)
    }

    /// A registration entry for `name` with an agent as its parent.
    pub fn entry(&self, parent: Spiffeid, name: &str) -> Entry {
        Entry {
            spiffe_id: Some(Spiffeid {
                trust_domain: self.trust_domain.clone(),
                path: format!("/load/{:08x}/{name}", self.run),
            }),
            parent_id: Some(parent),
            selectors: vec![Selector {
                r#type: "unix".into(),
                value: format!("user:{name}"),
            }],
            x509_svid_ttl: self.ttl_seconds,
            jwt_svid_ttl: self.jwt_ttl_seconds,
            ..Entry::default()
        }
    }
}

impl Fleet {
    /// Creates entries at the next server, or, with `patience`, also at the
    /// following ones. Returns the index of the node and the ids of the entries in the same order.
    /// If the entries exist already, the server returns their ids.
    ///
    /// # Errors
    /// The call failed, or the server refused an entry.
    pub async fn create(
        &self,
        patience: Option<Duration>,
        timeout: Duration,
        number: usize,
        entries: Vec<Entry>,
    ) -> (usize, Result<Vec<String>, Status>) {
        let ask = |number| {
            create(
                &self.target,
                &self.cleanup,
                timeout,
                number,
                entries.clone(),
            )
        };
        let (number, created) = try_servers(patience, number, ask).await;
        (self.target.admin(number).node, created)
    }
}

async fn create(
    target: &Target,
    cleanup: &Arc<Cleanup>,
    timeout: Duration,
    number: usize,
    entries: Vec<Entry>,
) -> Result<Vec<String>, Status> {
    let mut client = EntryClient::new(target.admin(number).channel.clone());
    let expected = entries.len();
    let request = BatchCreateEntryRequest {
        entries,
        output_mask: None,
    };
    let request = wire::request(request, timeout);
    let tracked = Arc::clone(cleanup);
    let call = async move {
        let answer = client.batch_create_entry(request).await?;
        let results = answer.into_inner().results;
        let mut ids = Vec::with_capacity(expected);
        let mut refused = None;
        for result in results {
            match result.entry {
                Some(entry) => ids.push(entry.id),
                None => refused = refused.or(Some(Fault::item(result.status.as_ref()))),
            }
        }
        tracked.track_entries(ids.iter().cloned());
        match refused {
            Some(status) => Err(status),
            None if ids.len() != expected => Err(Status::internal(format!(
                "{expected} entries were requested, {} returned",
                ids.len()
            ))),
            None => Ok(ids),
        }
    };
    cleanup.run_to_end(call).await
}
