//! Polls as SPIRE's agent does, only more often: entries, then the bundle, each at the next node.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_api::spire::api::server::bundle::v1::GetBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_base::lock;
use tonic::Status;
use tonic::transport::Channel;

use super::judge::{Received, State};
use crate::agent::Agent;
use crate::faults::clients::{World, limited};

const PAUSE: Duration = Duration::from_millis(50);
/// A node that accepts no connection within this time misses its turn.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// Marks the errors that reach Go's gRPC as `REFUSED_STREAM`. It repeats such a call once.
const TRY_ANOTHER_NODE: &str = "chancery-try-another-node";

pub(super) async fn run(world: World, agent: Agent, received: Arc<Mutex<Received>>) {
    let mut poller = Poller {
        world,
        agent,
        received,
        channels: BTreeMap::new(),
        node: 0,
    };
    loop {
        if let Err(status) = poller.poll().await {
            lock(&poller.received).count(format!("failed polls ({:?})", status.code()));
            poller.channels.clear();
        }
        tokio::time::sleep(PAUSE).await;
    }
}

struct Poller {
    world: World,
    agent: Agent,
    received: Arc<Mutex<Received>>,
    channels: BTreeMap<usize, Channel>,
    /// The node of the last call.
    node: usize,
}

impl Poller {
    async fn poll(&mut self) -> Result<(), Status> {
        let entries = self
            .call(|agent, channel| async move { agent.sync(channel).await })
            .await?;
        let version = entries
            .into_iter()
            .find_map(|entry| entry.hint.parse().ok())
            .unwrap_or(0);
        self.record(State::Entry(version));
        let get_bundle = |_, channel| async {
            BundleClient::new(channel)
                .get_bundle(GetBundleRequest::default())
                .await
        };
        let bundle = self.call(get_bundle).await?.into_inner();
        self.record(State::Bundle(bundle.sequence_number));
        let mut received = lock(&self.received);
        received.count("polls".into());
        received.complete(version);
        Ok(())
    }

    fn record(&self, state: State) {
        lock(&self.received).record(state, &format!("node {}", self.node));
    }

    async fn call<T, F: Future<Output = Result<T, Status>>>(
        &mut self,
        send: impl Fn(Agent, Channel) -> F,
    ) -> Result<T, Status> {
        let open = self.channels.len();
        let channel = self.next_channel().await?;
        let is_new = self.channels.len() > open;
        match limited(send(self.agent.clone(), channel)).await {
            // A refused client certificate shows only at the first call. Go's gRPC waits for the server's
            // first frame, and so sends no call to such a node.
            Err(status) if is_new && status.source().is_some() => {
                lock(&self.received).count(format!("connections refused by node {}", self.node));
                self.channels.remove(&self.node);
                limited(send(self.agent.clone(), self.next_channel().await?)).await
            }
            Err(status) if status.metadata().contains_key(TRY_ANOTHER_NODE) => {
                lock(&self.received).count(format!("refusals of node {}", self.node));
                limited(send(self.agent.clone(), self.next_channel().await?)).await
            }
            result => result,
        }
    }

    async fn next_channel(&mut self) -> Result<Channel, Status> {
        for _ in 0..self.world.places.len() {
            self.node = (self.node + 1) % self.world.places.len();
            if let Some(channel) = self.channels.get(&self.node) {
                return Ok(channel.clone());
            }
            let connect = self.agent.connect(&self.world.places[self.node].api);
            if let Ok(Ok(channel)) = tokio::time::timeout(CONNECT_LIMIT, connect).await {
                self.channels.insert(self.node, channel.clone());
                return Ok(channel);
            }
        }
        Err(Status::unavailable("no node accepts connections"))
    }
}
