//! Operations of agents that connect: renewal, synchronization and reconnection.

use chancery_client::attest::get_bundle;
use tokio::sync::Mutex;
use tonic::Status;

use super::{Context, sign};
use crate::fleet::AgentKeys;
use crate::fleet::entries::{Watch, poll, sync};

/// Most keys that are generated before the measurement.
const KEYS_MAX: usize = 100_000;

/// Renewals of the agents' own SVIDs.
pub struct Renewals {
    keys: AgentKeys,
    /// One for each identity. SPIRE accepts only the latest renewal, so two must not overlap.
    locks: Vec<Mutex<()>>,
}

impl Renewals {
    pub(super) fn prepare(context: &Context, count: usize) -> Result<Self, Status> {
        let is_fresh = context.scenario.client_cryptography;
        let identities = context.fleet.connections.iter();
        Ok(Self {
            keys: AgentKeys::new(if is_fresh { 0 } else { count.min(KEYS_MAX) })?,
            locks: identities.map(|_| Mutex::new(())).collect(),
        })
    }

    /// Renews the SVID of the next agent. Its next call opens a connection with the new SVID, which
    /// the servers then record as the current one.
    pub(super) async fn perform(
        &self,
        context: &Context,
        number: usize,
    ) -> (usize, Result<(), Status>) {
        let at = number % self.locks.len();
        let (connection, _lock) = (&context.fleet.connections[at], self.locks[at].lock().await);
        let (patience, waits) = (context.patience(), context.scenario.timeout);
        let renewed = match self.keys.take() {
            Ok(key) => connection.renew(key, patience, waits).await,
            Err(status) => Err(status),
        };
        (connection.node(), renewed)
    }
}

/// Requests entries and bundle, or opens a stream that sends both.
pub(super) async fn sync_entries(context: &Context, number: usize) -> (usize, Result<(), Status>) {
    let is_watching = context.scenario.watch;
    let ask = async |channel: tonic::transport::Channel| {
        if is_watching {
            Watch::open(channel).await?.next().await?;
        } else {
            poll(channel.clone()).await?;
            get_bundle(channel).await?;
        }
        Ok(())
    };
    context
        .agent(number)
        .connection
        .call(context.patience(), ask)
        .await
}

/// Reconnects an agent that has only its identity left: it requests all entries and an SVID for
/// each.
pub(super) async fn reconnect(context: &Context, number: usize) -> (usize, Result<(), Status>) {
    let agent = context.agent(number);
    agent.connection.reconnect();
    let synced = agent.connection.call(context.patience(), |channel| async {
        sync(channel.clone()).await?;
        get_bundle(channel).await
    });
    match synced.await {
        (_, Ok(_)) => sign::all(context, &agent.connection, &agent.entries).await,
        (node, Err(status)) => (node, Err(status)),
    }
}
