//! An agent's stream of changes from one node.
//!
//! While the stream is open, the agent's calls use its node and its connection. The node sends
//! heartbeats. If they stop, the agent looks for another node.

mod silence;

use std::time::Duration;

use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::chancery::watch::v1::{SubscribeRequest, Update};
use chancery_base::backoff::Backoff;
use chancery_base::environment;
use futures::future::BoxFuture;
use http_body_util::BodyExt as _;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use tower::util::MapResponse;

use crate::servers::{Address, Servers, is_from_server};

/// Largest message: a bundle, or the entries of a large host.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Longest life of a stream while there is a nearer node, even one that has failed, or a node that
/// the agent did not know when it chose.
const DETOUR_MAX: Duration = Duration::from_secs(180);
/// Range of the pause after a failure. Short, so that changes arrive soon after an outage.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A stream that lasted this long resets the pauses.
const STABLE_STREAM: Duration = Duration::from_secs(5);

/// An open `Watch.Subscribe`.
pub struct WatchStream<'a> {
    servers: &'a Servers,
    address: Address,
    identities: watch::Receiver<u64>,
    /// The value of `identities` when the stream was opened.
    identity: u64,
    call: OpenCall,
    /// The last report, without `held`. It is the reply to heartbeats.
    reported: SubscribeRequest,
    /// How many nodes the agent chose from. A new agent may know only one of them.
    choices: usize,
    /// From then on, the stream ends if the agent should choose again.
    detour_ends: Instant,
    /// Resolves if this node is silent and another one answers. `next_address` is that one.
    replacement: BoxFuture<'a, Address>,
    next_address: Option<Address>,
}

struct OpenCall {
    channel: Channel,
    /// Changes whenever bytes arrive, because a large message can take long. True after the first heartbeat.
    heard: watch::Sender<bool>,
    requests: mpsc::Sender<SubscribeRequest>,
    updates: Streaming<Update>,
    metadata: MetadataMap,
    /// The first message, until it is returned.
    first: Option<Update>,
}

impl<'a> WatchStream<'a> {
    /// Opens a stream at the first node that sends an update. `first` says what the agent has.
    ///
    /// # Errors
    /// As [`Servers::call`].
    pub async fn open(servers: &'a Servers, mut first: SubscribeRequest) -> Result<Self, Status> {
        first.accepts_heartbeats = true;
        let identities = servers.identities();
        let identity = *identities.borrow();
        let opened = servers.open(|channel| subscribe(channel, first.clone()));
        let (call, address) = opened.await.inspect_err(|_| servers.set_watched(None))?;
        servers.set_watched(Some(address.clone()));
        let replacement = silence::replacement(
            servers,
            address.clone(),
            call.channel.clone(),
            call.heard.subscribe(),
            silence::get_region,
        );
        Ok(Self {
            servers,
            address,
            identities,
            identity,
            call,
            reported: SubscribeRequest::default(),
            choices: servers.choices(),
            // The hosts of a region have all left it at the same time.
            detour_ends: Instant::now() + DETOUR_MAX.mul_f64(0.5 + environment::fraction() / 2.0),
            replacement: Box::pin(replacement),
            next_address: None,
        })
    }

    /// The node.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// The metadata of the node's response.
    pub fn metadata(&self) -> &MetadataMap {
        &self.call.metadata
    }

    /// Whether the agent has replaced its SVID since it opened the stream.
    pub fn has_old_identity(&self) -> bool {
        *self.identities.borrow() != self.identity
    }

    /// The next update, beginning with the first. `None` if the agent is to open another stream.
    /// Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// The node has ended the stream with an error, or the connection has failed.
    pub async fn next(&mut self) -> Result<Option<Update>, Status> {
        if let Some(first) = self.call.first.take() {
            return Ok(Some(first));
        }
        loop {
            let identity = self.identity;
            let message = tokio::select! {
                biased;
                // Streams of the old identity are refused soon.
                _ = self.identities.wait_for(|current| *current != identity) => return Ok(None),
                message = self.call.updates.message() => message,
                other = &mut self.replacement => {
                    tracing::info!(silent = %self.address, next = %other, "the server is silent; continuing with one that answers");
                    self.next_address = Some(other);
                    self.replacement = Box::pin(std::future::pending());
                    return Ok(None);
                }
            };
            let message = message.inspect_err(|status| {
                if !is_from_server(status) {
                    self.servers.avoid(&self.address);
                }
            })?;
            let Some(update) = message else {
                // A load balancer can choose another node only for a new connection.
                self.servers.disconnect(&self.address);
                return Ok(None);
            };
            let Some(heartbeat) = update.heartbeat else {
                return Ok(Some(update));
            };
            self.call.heard.send_replace(true);
            self.servers
                .note_heartbeat(&self.address, heartbeat.impaired);
            if heartbeat.wants_reply {
                // If the queue is full, the report in it is the reply.
                let _ = self.call.requests.try_send(self.reported.clone());
            }
            if self.detour_ends <= Instant::now() && self.should_choose_again() {
                return Ok(None);
            }
        }
    }

    fn should_choose_again(&self) -> bool {
        self.servers.choices() > self.choices || self.servers.has_nearer_than(&self.address)
    }

    /// Reports what the agent has processed. Returns `false` if the node has closed the stream.
    pub async fn report(&mut self, report: SubscribeRequest) -> bool {
        self.reported = SubscribeRequest {
            held: None,
            ..report.clone()
        };
        self.call.requests.send(report).await.is_ok()
    }
}

impl Drop for WatchStream<'_> {
    fn drop(&mut self) {
        // With a new identity, calls already use the node that was chosen for the next stream.
        if !self.has_old_identity() {
            self.servers.set_watched(self.next_address.take());
        }
    }
}

/// The pauses between an agent's streams.
#[derive(Debug, Clone)]
pub struct Reconnection(Backoff);

impl Default for Reconnection {
    fn default() -> Self {
        Self(Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX))
    }
}

impl Reconnection {
    /// The pause after a stream, or an attempt to open one, that has `lasted` this long.
    pub fn pause(&mut self, lasted: Duration, has_failed: bool) -> Duration {
        if lasted > STABLE_STREAM {
            self.0.reset();
            if !has_failed {
                return Duration::ZERO;
            }
        }
        // Also avoids a busy loop if streams end at once.
        self.0.next(environment::fraction())
    }
}

async fn subscribe(channel: Channel, first: SubscribeRequest) -> Result<OpenCall, Status> {
    let (requests, outgoing) = mpsc::channel(1);
    let ended = || Status::unavailable("the stream ended at once");
    requests.send(first).await.map_err(|_| ended())?;
    let heard = watch::Sender::new(false);
    let listener = heard.clone();
    let service = MapResponse::new(channel.clone(), move |response| listen(response, listener));
    let mut client = WatchClient::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let response = client.subscribe(ReceiverStream::new(outgoing)).await?;
    let (metadata, mut updates, _) = response.into_parts();
    let first = updates.message().await?.ok_or_else(ended)?;
    Ok(OpenCall {
        channel,
        heard,
        requests,
        updates,
        metadata,
        first: Some(first),
    })
}

/// Changes `heard` for each frame of the response.
fn listen(response: http::Response<Body>, heard: watch::Sender<bool>) -> http::Response<Body> {
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            heard.send_modify(|_| {});
            frame
        }))
    })
}
