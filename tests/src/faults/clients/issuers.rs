//! An agent requests X.509-SVIDs from every node at a steady rate.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_api::spire::api::server::svid::v1::{BatchNewX509svidRequest, NewX509svidParams};
use chancery_client::seen;
use tonic::transport::Channel;

use super::entries::{create_one, entry};
use super::{CALL_LIMIT, Place, World, limited};
use crate::agent::{Agent, key_and_csr};
use crate::faults::cluster::Cluster;

/// Interval between two SVID requests to a node.
const PACE: Duration = Duration::from_millis(80);
/// Number of retries of a failed request.
const TRIES: usize = 3;
/// Pause before a retry.
const PAUSE: Duration = Duration::from_millis(150);

/// The agent that requests SVIDs.
#[derive(Clone)]
pub struct Workload {
    agent: Agent,
    entry_id: String,
    csr: Vec<u8>,
    /// The log index that it names; 0 for none, as with SPIRE's agent.
    seen: u64,
}

impl Workload {
    /// Attests the agent and registers its workload.
    pub async fn new(cluster: &Cluster) -> anyhow::Result<Self> {
        let node = cluster.nodes.first().context("a cluster has nodes")?;
        let token = cluster.token(node.index).await?;
        let agent = Agent::attest(&node.api(), &cluster.trust, &token, None).await?;
        let channel = crate::tls::connect_admin(&node.admin_socket()).await?;
        let (status, made) = create_one(channel, entry(agent.path(), "/workload")).await?;
        let made = made.with_context(|| format!("the workload's entry: {status}"))?;
        // One key for all requests: the clients' cryptography is not under test.
        let (_, csr) = key_and_csr()?;
        Ok(Self {
            agent,
            entry_id: made.id,
            csr,
            seen: 0,
        })
    }

    /// The same agent. If `accepts_any_state`, it says that any state with its entry is new enough.
    #[must_use]
    pub fn for_node(&self, accepts_any_state: bool) -> Self {
        Self {
            seen: accepts_any_state.into(),
            ..self.clone()
        }
    }

    /// Connects to a node as the agent.
    pub async fn connect(&self, place: &Place) -> anyhow::Result<Channel> {
        self.agent.connect(&place.api).await
    }

    /// Requests one SVID.
    pub async fn sign(&self, channel: Channel) -> anyhow::Result<()> {
        let params = vec![NewX509svidParams {
            entry_id: self.entry_id.clone(),
            csr: self.csr.clone(),
        }];
        let mut client = SvidClient::new(channel);
        let request = tonic::Request::new(BatchNewX509svidRequest { params });
        let asked = client.batch_new_x509svid(seen::with_index(request, self.seen));
        let results = limited(asked).await?.into_inner().results;
        let result = results.into_iter().next().context("no result")?;
        let status = result.status.unwrap_or_default();
        ensure!(result.svid.is_some(), "{} {}", status.code, status.message);
        Ok(())
    }
}

/// An SVID, signed between the request and the answer.
#[derive(Clone, Copy, Debug)]
pub struct Signed {
    /// The node.
    pub node: usize,
    /// When it was requested.
    pub asked: Instant,
    /// When it arrived.
    pub answered: Instant,
}

/// Results of the requests.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Signed SVIDs.
    pub svids: Vec<Signed>,
    /// Requests that failed, by node and time of the answer.
    pub refusals: Vec<(usize, Instant)>,
    /// Requests that failed after every retry although the node had a quorum, and the error.
    pub failures: Vec<(usize, String)>,
}

/// The tally of all nodes. Cheap to clone.
#[derive(Clone, Default)]
pub struct Issuance(Arc<Mutex<Tally>>);

impl Issuance {
    /// Results so far.
    pub fn tally(&self) -> Tally {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn note(&self, note: impl FnOnce(&mut Tally)) {
        note(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// Requests SVIDs from one node until the round ends.
pub async fn client(world: World, place: Place, workload: Workload, issuance: Issuance) {
    let mut pace = tokio::time::interval(PACE);
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut channel = None;
    while world.is_running() {
        pace.tick().await;
        let touch = world.touch.of(place.index);
        let mut why = String::new();
        for attempt in 0..TRIES {
            if attempt > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            let asked = Instant::now();
            match one(&workload, &place, &mut channel).await {
                Ok(()) => {
                    let signed = Signed {
                        node: place.index,
                        asked,
                        answered: Instant::now(),
                    };
                    issuance.note(|t| t.svids.push(signed));
                    why.clear();
                    break;
                }
                Err(error) => {
                    channel = None;
                    issuance.note(|t| t.refusals.push((place.index, Instant::now())));
                    why = format!("{error:#}");
                }
            }
        }
        // Only a node with a quorum from the first to the last try must sign.
        if !why.is_empty() && touch.is_some() && touch == world.touch.of(place.index) {
            issuance.note(|t| t.failures.push((place.index, why)));
        }
    }
}

async fn one(
    workload: &Workload,
    place: &Place,
    channel: &mut Option<Channel>,
) -> anyhow::Result<()> {
    let connected = match channel {
        Some(channel) => channel.clone(),
        None => {
            let made = tokio::time::timeout(CALL_LIMIT, workload.connect(place)).await;
            channel.insert(made.context("timed out")??).clone()
        }
    };
    workload.sign(connected).await
}
