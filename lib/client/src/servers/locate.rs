//! Asks each node for its region, and measures the round trip to it, in the background. While the client
//! makes calls, it also asks whether the node is impaired, unless the node's heartbeats say so.
//!
//! The latency of other calls says little about distance: it includes signing and quorums, and an
//! agent may make only a few calls an hour. SPIRE's servers do not know the method; their
//! error takes one round trip too.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chancery_api::chancery::region::v1::GetRegionRequest;
use chancery_api::chancery::region::v1::region_client::RegionClient;
use chancery_base::backoff::Backoff;
use chancery_base::environment;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::balancer::{Location, NEAR, Outcome};
use super::call::outcome_of;
use super::dial::Connections;
use super::{Address, Shared, lock};
use crate::wire;

/// Most calls of one measurement. The quickest counts; the first may include the handshakes.
const SAMPLES_MAX: usize = 3;
/// Time limit of one call.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest response.
const RESPONSE_BYTES_MAX: usize = 1 << 10;
/// Average time between two measurements.
const INTERVAL: Duration = Duration::from_secs(15 * 60);
/// The same for a near node, if the client has no region. That node cannot come nearer, and each
/// measurement costs it a handshake.
const INTERVAL_IF_NEAR: Duration = Duration::from_secs(6 * 3_600);
/// The same after a first measurement that is not near: a host is often busy when it starts.
const INTERVAL_TO_CONFIRM: Duration = Duration::from_secs(5);
/// Shortest time between two checks of a node's health.
const HEALTH_INTERVAL: Duration = Duration::from_secs(3);
/// Range of the pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Keeps the locations of all nodes up to date. Never returns.
pub(super) async fn all_nodes(shared: Arc<Shared>, connections: Arc<Mutex<Connections>>) {
    // Dropping a set stops its task.
    let mut tasks: BTreeMap<Address, JoinSet<()>> = BTreeMap::new();
    loop {
        let addresses = lock(&shared.nodes).to_locate();
        tasks.retain(|address, _| addresses.contains(address));
        for address in addresses {
            tasks.entry(address.clone()).or_insert_with(|| {
                let mut task = JoinSet::new();
                let (shared, connections) = (Arc::clone(&shared), Arc::clone(&connections));
                task.spawn(check_health(
                    Arc::clone(&shared),
                    Arc::clone(&connections),
                    address.clone(),
                ));
                task.spawn(one_node(shared, connections, address));
                task
            });
        }
        shared.nodes_updated.notified().await;
    }
}

async fn one_node(shared: Arc<Shared>, connections: Arc<Mutex<Connections>>, address: Address) {
    let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
    let mut previous: Option<Duration> = None;
    // After a mass restart every server seems far. A second handshake would add to that load.
    let mut to_confirm: Option<Channel> = None;
    loop {
        let channel = to_confirm.take();
        let channel = channel.unwrap_or_else(|| lock(&connections).open_or_temporary(&address));
        let pause = match measure(channel.clone()).await {
            Ok(mut location) => {
                let is_doubtful = previous.is_none() && location.distance > NEAR;
                // Load makes a round trip longer, never shorter.
                if let Some(previous) = previous.replace(location.distance) {
                    location.distance = location.distance.min(previous);
                }
                tracing::debug!(%address, ?location, "located a server");
                let is_settled =
                    location.distance <= NEAR && lock(&shared.nodes).region().is_none();
                shared.located(&address, Some(location));
                backoff.reset();
                let interval = if is_doubtful {
                    to_confirm = Some(channel.clone());
                    INTERVAL_TO_CONFIRM
                } else if is_settled {
                    INTERVAL_IF_NEAR
                } else {
                    INTERVAL
                };
                interval.mul_f64(0.5 + environment::fraction())
            }
            Err(status) => {
                tracing::debug!(%address, %status, "cannot locate a server");
                shared.located(&address, None);
                backoff.next(environment::fraction())
            }
        };
        drop(channel);
        tokio::time::sleep(pause).await;
    }
}

/// Ends if the node does not know the method. An idle client sends nothing.
async fn check_health(shared: Arc<Shared>, connections: Arc<Mutex<Connections>>, address: Address) {
    let mut calls = shared.called.subscribe();
    while calls.changed().await.is_ok() {
        let called = calls.borrow_and_update().clone();
        if !called.is_some_and(|called| lock(&shared.nodes).needs_check(&address, &called)) {
            continue;
        }
        let channel = lock(&connections).to(&address);
        let mut client = RegionClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let call = client.get_region(wire::request(GetRegionRequest::default(), SAMPLE_TIMEOUT));
        match tokio::time::timeout(SAMPLE_TIMEOUT, call).await {
            Ok(Ok(answer)) => lock(&shared.nodes).set_impaired(&address, answer.get_ref().impaired),
            Ok(Err(status)) if status.code() == Code::Unimplemented => return,
            // Calls find out themselves that a node does not answer.
            _ => {}
        }
        tokio::time::sleep(HEALTH_INTERVAL).await;
    }
}

async fn measure(channel: Channel) -> Result<Location, Status> {
    let mut client = RegionClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut location = Location {
        region: String::new(),
        distance: SAMPLE_TIMEOUT,
    };
    for _ in 0..SAMPLES_MAX {
        let began = Instant::now();
        let call = client.get_region(wire::request(GetRegionRequest::default(), SAMPLE_TIMEOUT));
        let answer = tokio::time::timeout(SAMPLE_TIMEOUT, call).await;
        match answer.map_err(|_| Status::deadline_exceeded("no answer in time"))? {
            Ok(answer) => location.region = answer.into_inner().region,
            Err(status) if outcome_of(&status) == Outcome::Answered => {}
            Err(status) => return Err(status),
        }
        location.distance = location.distance.min(began.elapsed());
        if location.distance <= NEAR {
            break;
        }
    }
    Ok(location)
}
