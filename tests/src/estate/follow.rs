//! The stream of changes of a simulated agent. Entries are counted, but not parsed.

use std::sync::Arc;

use chancery_api::chancery::watch::v1::{RenewalWindow, SubscribeRequest};
use chancery_api::spire::api::types::Bundle;
use chancery_identity::bundle::X509Authority;
use chancery_load::fleet::AgentConnection;
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::agent::pause;
use super::phases::Tally;

const SUBSCRIBE: &str = "/chancery.watch.v1.Watch/Subscribe";

/// The fields of `chancery.watch.v1.Update` that the agent reads.
#[derive(Clone, PartialEq, prost::Message)]
struct Update {
    #[prost(uint64, tag = "1")]
    feed_index: u64,
    #[prost(bytes = "vec", tag = "2")]
    holds: Vec<u8>,
    #[prost(bool, tag = "4")]
    more: bool,
    #[prost(message, repeated, tag = "5")]
    entries: Vec<()>,
    #[prost(message, repeated, tag = "7")]
    bundles: Vec<Bundle>,
    #[prost(message, repeated, tag = "10")]
    renewals: Vec<RenewalWindow>,
}

/// What the agent has received.
#[derive(Default)]
pub(super) struct View {
    /// Certificates of the roots, with their ids.
    pub(super) roots: Vec<(String, Vec<u8>)>,
    /// When to replace the SVIDs of tainted roots.
    pub(super) renewals: Vec<RenewalWindow>,
    /// The first request of the next stream.
    resume: SubscribeRequest,
}

/// Follows a department for one agent.
pub(super) struct Follower {
    connection: Arc<AgentConnection>,
    pub(super) view: watch::Sender<View>,
    /// Opens a new stream, as an agent does after it has renewed its SVID.
    pub(super) reopen: Notify,
}

/// An open stream. The node ends it when the sender is dropped.
type Stream = (mpsc::Sender<SubscribeRequest>, Streaming<Update>);

impl Follower {
    pub(super) fn new(connection: Arc<AgentConnection>) -> Self {
        Self {
            connection,
            view: watch::Sender::default(),
            reopen: Notify::new(),
        }
    }

    /// Receives everything, and returns the number of entries. It closes the stream, whose buffers
    /// have grown to the size of a page of entries.
    pub(super) async fn synchronize(&self) -> Result<usize, Status> {
        let mut stream = self.open(SubscribeRequest::default()).await?;
        self.receive(&mut stream).await
    }

    /// Receives changes, until it is dropped.
    pub(super) async fn run(&self, tally: &Tally) {
        loop {
            let follow = async {
                let resume = self.view.borrow().resume.clone();
                let mut stream = self.open(resume).await?;
                loop {
                    self.receive(&mut stream).await?;
                }
            };
            let ended: Result<(), Status> = tokio::select! {
                ended = follow => ended,
                () = self.reopen.notified() => Ok(()),
            };
            if let Err(status) = ended {
                tally.note_error(&status);
                pause().await;
            }
        }
    }

    async fn open(&self, first: SubscribeRequest) -> Result<Stream, Status> {
        let ask = |channel: Channel| {
            let first = first.clone();
            async move {
                let (requests, outgoing) = mpsc::channel(1);
                requests.send(first).await.map_err(|_| ended())?;
                let mut client = Grpc::new(channel);
                client.ready().await.map_err(|_| ended())?;
                let request = Request::new(ReceiverStream::new(outgoing));
                let path = PathAndQuery::from_static(SUBSCRIBE);
                let updates = client
                    .streaming(request, path, ProstCodec::default())
                    .await?;
                Ok((requests, updates.into_inner()))
            }
        };
        self.connection.call(None, ask).await.1
    }

    /// Applies all parts of the next update and acknowledges it. Returns the number of its entries.
    async fn receive(&self, (requests, updates): &mut Stream) -> Result<usize, Status> {
        let mut entries = 0;
        loop {
            let part = updates.message().await?.ok_or_else(ended)?;
            entries += part.entries.len();
            for bundle in part.bundles {
                self.trust(bundle)?;
            }
            self.view
                .send_modify(|view| view.renewals.extend(part.renewals));
            if !part.more {
                let resume = SubscribeRequest {
                    feed_index: part.feed_index,
                    holds: part.holds,
                    ..SubscribeRequest::default()
                };
                // If the queue is full, the next acknowledgement includes this one.
                let _ = requests.try_send(resume.clone());
                self.view.send_modify(|view| view.resume = resume);
                return Ok(entries);
            }
        }
    }

    fn trust(&self, bundle: Bundle) -> Result<(), Status> {
        let roots = bundle.x509_authorities.into_iter().map(|root| {
            let parsed = X509Authority::new(root.asn1.clone(), root.tainted);
            let parsed = parsed.map_err(|e| Status::data_loss(format!("invalid root: {e}")))?;
            Ok((parsed.authority_id(), root.asn1))
        });
        let roots: Vec<_> = roots.collect::<Result<_, Status>>()?;
        self.connection
            .trust(roots.iter().map(|(_, der)| der.clone()).collect())?;
        self.view.send_modify(|view| view.roots = roots);
        Ok(())
    }
}

fn ended() -> Status {
    Status::unavailable("the stream of changes ended")
}
