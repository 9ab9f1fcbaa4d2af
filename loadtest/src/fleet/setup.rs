//! Creates a fleet: attests the agents, connects them and creates their entries.

use std::sync::Arc;
use std::time::Duration;

use chancery_api::spire::api::types::{Entry, X509svid};
use chancery_base::environment;
use chancery_client::attest::{Proof, converse};
use chancery_client::wire;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;
use tonic::transport::Channel;

use super::cleanup::delete_entries;
use super::entries::{SETUP_POLLS, poll};
use super::requests::new_agent_key;
use super::{
    Agent, AgentConnection, CertificateRequests, Cleanup, Fleet, Names, Swarm, create, dial, tokens,
};
use crate::fault::Fault;
use crate::hosts::Hosts;
use crate::scenario::Scenario;
use crate::target::Target;

/// Concurrent calls.
const CALLS: usize = 16;
/// Concurrent attestations of hosts that have their own addresses. Many share a write, but a server
/// takes only 256 handshakes at a time.
const HOST_ATTESTATIONS: usize = 64;
/// Entries created by one call.
const BATCH: usize = 100;
/// Time limit for one step of one agent.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// Pause before an agent checks again whether its entries have arrived.
const PAUSE: Duration = Duration::from_millis(100);

/// Called with the name of the step, the number of completed items and the total.
pub type ReportProgress<'a> = &'a (dyn Fn(&'static str, usize, usize) + Sync);

/// What a host attests with.
pub enum Credential {
    /// A join token.
    JoinToken(String),
    /// The proof of any other attestor.
    Attestor(Proof<'static>),
}

/// Why the fleet could not be created.
#[derive(Debug, thiserror::Error)]
#[error("{step}: {} ({})", .fault.message, .fault.code)]
pub struct SetupError {
    /// The step that failed.
    pub step: &'static str,
    /// The error.
    pub fault: Fault,
}

impl Fleet {
    /// Creates the agents of a scenario and their entries, or its swarm and minter. `cleanup` tracks
    /// them, also if this fails.
    ///
    /// # Errors
    /// A call failed or took longer than a minute.
    pub async fn set_up(
        target: &Arc<Target>,
        scenario: &Scenario,
        cleanup: &Arc<Cleanup>,
        report_progress: ReportProgress<'_>,
    ) -> Result<Self, SetupError> {
        let failed = |step| move |status: Status| SetupError::new(step, &status);
        let names = Names::new(target, scenario);
        let requests = CertificateRequests::new(scenario.key_type, scenario.client_cryptography);
        let requests = requests.map_err(failed("preparing certificate requests"))?;
        if scenario.has_swarm() {
            report_progress("swarms created", 0, 1);
            let created = Swarm::set_up(target, scenario, &names, cleanup).await;
            let (swarm, connections) = created.map_err(failed("creating the swarm"))?;
            let agents = connections.iter().map(|connection| Agent {
                connection: Arc::clone(connection),
                entries: Vec::new(),
            });
            return Ok(Self {
                target: Arc::clone(target),
                agents: agents.collect(),
                connections,
                requests,
                cleanup: Arc::clone(cleanup),
                names,
                swarm: Some(swarm),
                hosts: None,
                svid_lifetime_s: 0.into(),
            });
        }
        let connections = match scenario.connections {
            0 => scenario.agents,
            shared => shared,
        };
        let planned = tokens::plan(target, &names, cleanup, connections).await;
        let (tokens, records) = planned.map_err(failed("recording join tokens"))?;
        let attested = stream::iter(tokens)
            .enumerate()
            .map(|(number, token)| connect_agent(target, &names, cleanup, number, token));
        let at_once = match scenario.has_hosts() && names.has_addresses {
            true => HOST_ATTESTATIONS,
            false => CALLS,
        };
        let attested = counted(
            "agents attested",
            connections,
            report_progress,
            attested.buffered(at_once),
        );
        let connections: Vec<Arc<AgentConnection>> =
            attested.await.map_err(failed("attesting agents"))?;
        if !records.is_empty() {
            // The tokens are used up. After an error, `cleanup` deletes their records.
            let _ = delete_entries(target, 0, records).await;
        }

        let agents: Vec<_> = (0..scenario.agents)
            .map(|agent| &connections[agent % connections.len()])
            .collect();
        let new_entries = agents.iter().enumerate().flat_map(|(agent, connection)| {
            let names = &names;
            (0..scenario.workloads).map(move |workload| {
                names.entry(connection.id(), &format!("agent-{agent}/{workload}"))
            })
        });
        let new_entries: Vec<Entry> = new_entries.collect();
        let batches: Vec<_> = new_entries.chunks(BATCH).map(<[Entry]>::to_vec).collect();
        let count = batches.len();
        let created = stream::iter(batches.into_iter().enumerate()).map(|(number, new_entries)| {
            within(create(target, cleanup, PATIENCE, number, new_entries))
        });
        let created = counted(
            "batches of entries created",
            count,
            report_progress,
            created.buffered(CALLS),
        );
        let created: Vec<Vec<String>> = created.await.map_err(failed("creating entries"))?;
        let created = created.concat();
        let agents = agents
            .into_iter()
            .enumerate()
            .map(|(agent, connection)| Agent {
                connection: Arc::clone(connection),
                entries: created[agent * scenario.workloads..][..scenario.workloads].to_vec(),
            });
        let agents: Vec<_> = agents.collect();

        if scenario.workloads > 0 && !scenario.has_hosts() {
            let waits = stream::iter(&connections)
                .enumerate()
                .map(|(at, connection)| {
                    let sharing = (at..agents.len()).step_by(connections.len()).count();
                    has_entries(connection, sharing * scenario.workloads)
                });
            let waits = counted(
                "agents have their entries",
                connections.len(),
                report_progress,
                waits.buffered(SETUP_POLLS),
            );
            let _: Vec<()> = waits.await.map_err(failed("waiting for entries"))?;
        }
        let mut fleet = Self {
            target: Arc::clone(target),
            agents,
            connections,
            requests,
            cleanup: Arc::clone(cleanup),
            names,
            swarm: None,
            hosts: None,
            svid_lifetime_s: 0.into(),
        };
        if scenario.has_hosts() {
            let hosts = Hosts::start(&fleet, scenario, report_progress).await;
            fleet.hosts = Some(hosts.map_err(failed("starting hosts"))?);
        }
        Ok(fleet)
    }
}

impl SetupError {
    fn new(step: &'static str, status: &Status) -> Self {
        Self {
            step,
            fault: Fault::of(status),
        }
    }
}

/// Attests an agent and connects it to the node with its number.
async fn connect_agent(
    target: &Arc<Target>,
    names: &Names,
    cleanup: &Arc<Cleanup>,
    number: usize,
    token: String,
) -> Result<Arc<AgentConnection>, Status> {
    let (node, source) = (number % target.nodes.len(), names.source(number));
    let token = within(tokens::create(target, cleanup, number, token)).await?;
    let token = Arc::new(Credential::JoinToken(token));
    let requested = new_agent_key()?;
    let to = dial::unauthenticated(target.nodes[node].address, source, &target.trust)?;
    // Servers allow one attestation a second from one address.
    let patience = match source {
        Some(_) => PATIENCE,
        None => PATIENCE * 60,
    };
    let channel = to.channel.clone();
    let attested = become_agent(channel, token, requested.csr, patience, Arc::clone(cleanup));
    let svid = cleanup.run_to_end(attested);
    let svid = tokio::time::timeout(patience, svid)
        .await
        .map_err(|_| silent())??;
    let svid = wire::svid(svid, requested.key, environment::now());
    Ok(Arc::new(AgentConnection::new(
        Arc::clone(target),
        node,
        source,
        svid,
    )?))
}

/// Attests over a connection without a client certificate. `waits` is the deadline that the node
/// receives.
///
/// # Errors
/// The attestation failed.
pub async fn become_agent(
    channel: Channel,
    credential: Arc<Credential>,
    csr: Vec<u8>,
    waits: Duration,
    cleanup: Arc<Cleanup>,
) -> Result<X509svid, Status> {
    let answer = match &*credential {
        Credential::JoinToken(token) => {
            converse(channel, &Proof::JoinToken(token), csr, waits).await?
        }
        Credential::Attestor(proof) => converse(channel, proof, csr, waits).await?,
    };
    let svid = answer
        .svid
        .ok_or_else(|| Status::internal("attested without an SVID"))?;
    match &*credential {
        Credential::JoinToken(token) => cleanup.untrack_token(&tokens::id(token)),
        Credential::Attestor(_) => cleanup.track_agent(svid.id.clone().unwrap_or_default()),
    }
    Ok(svid)
}

/// Waits until the agent's node has its entries. SPIRE's servers read them from the database every
/// few seconds.
async fn has_entries(connection: &AgentConnection, count: usize) -> Result<(), Status> {
    let wait = async {
        while connection.call(None, poll).await.1? < count {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    };
    within(wait).await
}

pub(super) async fn within<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(PATIENCE, call)
        .await
        .unwrap_or_else(|_| Err(silent()))
}

fn silent() -> Status {
    Status::deadline_exceeded("the server did not answer in time")
}

async fn counted<T>(
    what: &'static str,
    count: usize,
    report_progress: ReportProgress<'_>,
    all: impl stream::Stream<Item = Result<T, Status>>,
) -> Result<Vec<T>, Status> {
    let done = all.enumerate().map(|(at, outcome)| {
        report_progress(what, at + 1, count);
        outcome
    });
    done.try_collect().await
}
