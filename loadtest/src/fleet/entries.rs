//! Reads an agent's entries, as SPIRE's agent does.

use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::chancery::watch::v1::{SubscribeRequest, Update};
use chancery_api::spire::api::server::entry::v1::SyncAuthorizedEntriesRequest;
use chancery_api::spire::api::server::entry::v1::entry_client::EntryClient;
use chancery_api::spire::api::types::Entry;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// Agents that poll at the same time during a set-up. A poll waits up to 100 ms for a read barrier, so
/// with few of them a large fleet would take minutes.
pub(crate) const SETUP_POLLS: usize = 128;
/// Largest message; servers send at most 500 entries in one.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Entries requested by one message.
const PAGE: usize = 500;

/// A response whose entries are counted but not parsed, because real agents parse them on their own
/// machines.
#[derive(Clone, PartialEq, Message)]
struct CountedPage {
    #[prost(message, repeated, tag = "1")]
    revisions: Vec<()>,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<()>,
    #[prost(bool, tag = "3")]
    more: bool,
}

/// Checks for changes, as an agent does that has all entries. Returns their number.
///
/// # Errors
/// The call failed.
pub async fn poll(channel: Channel) -> Result<usize, Status> {
    const SYNC: &str = "/spire.api.server.entry.v1.Entry/SyncAuthorizedEntries";
    let (requests, outgoing) = mpsc::channel(1);
    requests
        .send(first_request())
        .await
        .map_err(|_| ended_early())?;
    let mut client = Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    client
        .ready()
        .await
        .map_err(|error| Status::unavailable(format!("not connected: {error}")))?;
    let codec = ProstCodec::<SyncAuthorizedEntriesRequest, CountedPage>::default();
    let request = Request::new(ReceiverStream::new(outgoing));
    let responses = client.streaming(request, PathAndQuery::from_static(SYNC), codec);
    let mut responses = responses.await?.into_inner();
    let mut count = 0;
    loop {
        let page = responses.message().await?.ok_or_else(ended_early)?;
        count += page.revisions.len() + page.entries.len();
        if !page.more {
            return Ok(count);
        }
    }
}

fn first_request() -> SyncAuthorizedEntriesRequest {
    SyncAuthorizedEntriesRequest {
        output_mask: Some(chancery_api::AGENT_ENTRY_MASK),
        ids: Vec::new(),
    }
}

fn ended_early() -> Status {
    Status::unavailable("the sync ended early")
}

/// Requests all entries, as an agent does that has none.
///
/// # Errors
/// The call failed.
pub async fn sync(channel: Channel) -> Result<Vec<Entry>, Status> {
    let (requests, outgoing) = mpsc::channel(1);
    requests
        .send(first_request())
        .await
        .map_err(|_| ended_early())?;
    let mut client = EntryClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let responses = client
        .sync_authorized_entries(ReceiverStream::new(outgoing))
        .await?;
    let mut responses = responses.into_inner();
    let mut page = responses.message().await?.ok_or_else(ended_early)?;
    if page.entry_revisions.is_empty() {
        return Ok(page.entries);
    }
    let mut ids = Vec::new();
    loop {
        ids.extend(page.entry_revisions.into_iter().map(|revision| revision.id));
        if !page.more {
            break;
        }
        page = responses.message().await?.ok_or_else(ended_early)?;
    }
    let mut entries = Vec::new();
    for ids in ids.chunks(PAGE) {
        let request = SyncAuthorizedEntriesRequest {
            output_mask: None,
            ids: ids.to_vec(),
        };
        requests.send(request).await.map_err(|_| ended_early())?;
        loop {
            let page = responses.message().await?.ok_or_else(ended_early)?;
            entries.extend(page.entries);
            if !page.more {
                break;
            }
        }
    }
    Ok(entries)
}

/// A stream of registry changes from a Chancery node.
pub struct Watch {
    /// Kept open, because the node ends the stream with the request.
    requests: mpsc::Sender<SubscribeRequest>,
    updates: Streaming<Update>,
}

impl Watch {
    /// Opens a stream for an agent without entries.
    ///
    /// # Errors
    /// The call failed; SPIRE's servers return `Unimplemented`.
    pub async fn open(channel: Channel) -> Result<Self, Status> {
        let (requests, outgoing) = mpsc::channel(1);
        let first = requests.send(SubscribeRequest::default()).await;
        first.map_err(|_| Status::internal("the request could not be queued"))?;
        let mut client = WatchClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let updates = client.subscribe(ReceiverStream::new(outgoing)).await?;
        Ok(Self {
            requests,
            updates: updates.into_inner(),
        })
    }

    /// Waits for the next update and acknowledges it.
    ///
    /// # Errors
    /// The stream ended.
    pub async fn next(&mut self) -> Result<Vec<Update>, Status> {
        let mut parts = Vec::new();
        loop {
            let part = self.updates.message().await?;
            let part = part.ok_or_else(|| Status::unavailable("the stream ended"))?;
            let (is_last, feed_index) = (!part.more, part.feed_index);
            let holds = part.holds.clone();
            parts.push(part);
            if is_last {
                // If the queue is full, the next acknowledgement includes this one.
                let _ = self.requests.try_send(SubscribeRequest {
                    feed_index,
                    holds,
                    ..SubscribeRequest::default()
                });
                return Ok(parts);
            }
        }
    }
}
