//! Reports to the parent which authorities signed this node's SVIDs, as `chancery-agent` does.
//!
//! Without these reports the parent counts the node as a holder until the SVIDs expire, and cannot
//! revoke their root before that. A lost report has the same effect, so failures are only retried.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_api::chancery::watch::v1::watch_client::WatchClient;
use chancery_api::chancery::watch::v1::{HeldAuthorities, SubscribeRequest, Update};
use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_client::locks;
use chancery_client::servers::{Address, Servers};
use chancery_client::state::Store;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

/// Range of the first pause after a stream has ended, and longest pause.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// A stream that lasted this long resets the pauses.
const STABLE_STREAM: Duration = Duration::from_secs(5);
/// Pause if the parent is SPIRE, or does not accept this node's agent SVID.
const REFUSED_PAUSE: Duration = Duration::from_secs(600);

/// What to report. `None` while the node has no agent SVID, or requests an SVID whose authority it
/// does not know yet.
pub(super) type Held = Option<HeldAuthorities>;

/// An open stream, with its first update.
type Opened = (mpsc::Sender<SubscribeRequest>, Streaming<Update>, Update);

/// Reports each change of `held`, until its sender is dropped. `servers` must authenticate as the
/// node's agent. `members` receives the addresses of the parent's members.
pub(super) async fn report(
    servers: Arc<Servers>,
    store: Store,
    mut held: watch::Receiver<Held>,
    members: watch::Sender<Vec<String>>,
    must_renew: Arc<AtomicBool>,
) {
    let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
    let mut identities = servers.identities();
    let mut was_admitted = false;
    while held.wait_for(Option::is_some).await.is_ok() {
        identities.mark_unchanged();
        let began = Instant::now();
        let report_and_pause = async {
            let ended = match servers
                .open(|channel| open(channel, &servers, &store))
                .await
            {
                Ok(opened) => {
                    was_admitted = true;
                    report_on_stream(opened, &servers, &store, &mut held, &members, &must_renew)
                        .await
                }
                Err(status) => {
                    // A restored parent may not know this node. Only a renewal shows that, and leads to a new attestation.
                    if status.code() == Code::PermissionDenied
                        && !locks::is_host_locked(&status)
                        && std::mem::take(&mut was_admitted)
                    {
                        must_renew.store(true, Ordering::Relaxed);
                    }
                    status
                }
            };
            let why = ended.message();
            tracing::debug!(why, "the stream of reports to the parent has ended");
            if began.elapsed() > STABLE_STREAM {
                backoff.reset();
            }
            let pause = match ended.code() {
                Code::Unimplemented | Code::PermissionDenied => REFUSED_PAUSE,
                _ => backoff.next(environment::fraction()),
            };
            tokio::time::sleep(pause).await;
        };
        tokio::select! {
            () = report_and_pause => {}
            // Streams of the old SVID are refused soon.
            _ = identities.changed() => {}
        }
    }
}

/// Keeps one stream, and returns why it ended.
async fn report_on_stream(
    ((requests, mut updates, first), address): (Opened, Address),
    servers: &Servers,
    store: &Store,
    held: &mut watch::Receiver<Held>,
    members: &watch::Sender<Vec<String>>,
    must_renew: &AtomicBool,
) -> Status {
    let receive = |update: Update| {
        servers.learn_stolen_servers(&update, &address, store);
        if let Some(duties) = update.duties {
            must_renew.store(duties.must_renew, Ordering::Relaxed);
        }
        if !update.nodes.is_empty() {
            members.send_replace(update.nodes);
        }
        update.feed_index
    };
    let mut feed_index = receive(first);
    loop {
        let request = SubscribeRequest {
            feed_index,
            held: held.borrow_and_update().clone(),
            ..SubscribeRequest::default()
        };
        if requests.send(request).await.is_err() {
            return ended();
        }
        tokio::select! {
            // Updates are acknowledged, because `entry create -wait` waits for that.
            update = updates.message() => match update {
                Ok(Some(update)) => feed_index = receive(update),
                Ok(None) => return ended(),
                Err(status) => return status,
            },
            changed = held.changed() => if changed.is_err() {
                return ended();
            },
        }
    }
}

async fn open(channel: Channel, servers: &Servers, store: &Store) -> Result<Opened, Status> {
    let (requests, outgoing) = mpsc::channel(1);
    let first = SubscribeRequest {
        without_bundles: true,
        ..SubscribeRequest::default()
    };
    requests.send(first).await.map_err(|_| ended())?;
    let mut client = WatchClient::new(channel);
    let updates = client.subscribe(ReceiverStream::new(outgoing)).await?;
    servers.learn_cluster(updates.metadata(), store);
    let mut updates = updates.into_inner();
    let first = updates.message().await?.ok_or_else(ended)?;
    Ok((requests, updates, first))
}

fn ended() -> Status {
    Status::unavailable("the parent ended the stream")
}
