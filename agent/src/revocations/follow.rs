//! Follows the stream of revocations of one node, and of another if that fails.

use std::time::Duration;

use chancery_api::chancery::swarm::v1::WatchRevocationsRequest;
use chancery_api::chancery::swarm::v1::revocations_client::RevocationsClient;
use chancery_base::backoff::Backoff;
use chancery_base::environment::{self, Stopwatch};
use chancery_client::servers::{Servers, is_from_server};
use chancery_conditions::catalogue::revocations::REVOCATIONS_NOT_RECEIVED;
use tonic::{Code, Status};

use super::Revocations;
use crate::telemetry::{self, ServerCall};

/// Nodes send a message every 2 s. A stream that is silent for this long is dead.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// Range of the pause after the second failure in a row. There is none after the first.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Pause if the server has no such stream.
const UNIMPLEMENTED_PAUSE: Duration = Duration::from_secs(600);
/// A stream that lasted this long resets the pauses.
const STABLE_STREAM: Duration = Duration::from_secs(2);
/// Time without a stream from which that is a condition. An election or a failover takes less.
const OUTAGE_MIN: Duration = Duration::from_secs(3);

/// Runs until the future is dropped. The manager handles a cluster that refuses this agent.
pub(super) async fn run(revocations: &Revocations, servers: &Servers) {
    let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
    let mut has_retried = false;
    // The error is logged once for each outage.
    let mut logged = None;
    let mut outage = Stopwatch::start();
    loop {
        let began = Stopwatch::start();
        let ended = watch(revocations, servers).await;
        if revocations.stop_watching() {
            logged = None;
            outage = Stopwatch::start();
            if began.elapsed() > STABLE_STREAM {
                backoff.reset();
                has_retried = false;
            }
        }
        let code = ended.as_ref().err().map(Status::code);
        // A renewal of the agent's own SVID can also end the stream for a moment.
        // SPIRE's server has no swarms.
        let is_outage = outage.elapsed() >= OUTAGE_MIN && code != Some(Code::Unimplemented);
        if let Err(status) = &ended
            && is_outage
        {
            let cause = format!("the stream of revocations fails: {}", status.message());
            REVOCATIONS_NOT_RECEIVED.raise("", cause);
        }
        match ended {
            Err(_) if logged == code || !is_outage => {}
            Err(status) => {
                let error = status.message();
                tracing::warn!(error, "cannot watch revocations; retrying");
            }
            Ok(()) => {}
        }
        logged = code.filter(|_| is_outage);
        if code == Some(Code::Unimplemented) {
            tokio::time::sleep(UNIMPLEMENTED_PAUSE).await;
        } else if std::mem::replace(&mut has_retried, true) {
            tokio::time::sleep(backoff.next(environment::fraction())).await;
        }
    }
}

/// Follows one stream until it ends.
async fn watch(revocations: &Revocations, servers: &Servers) -> Result<(), Status> {
    let mut identities = servers.identities();
    identities.mark_unchanged();
    let began = Stopwatch::start();
    let opened = servers.open(|channel| async move {
        let mut client = RevocationsClient::new(channel);
        let mut stream = client.watch(WatchRevocationsRequest {}).await?.into_inner();
        let first = stream.message().await?;
        let first = first.ok_or_else(|| Status::unavailable("the stream ended at once"))?;
        Ok((stream, first))
    });
    let opened = opened.await;
    let code = opened.as_ref().err().map_or(Code::Ok, Status::code);
    telemetry::server_call(ServerCall::Revocations, code, began.elapsed());
    let ((mut stream, first), address) = opened?;
    tracing::info!(%address, "watching revocations");
    revocations.apply(first);
    loop {
        let message = tokio::select! {
            message = tokio::time::timeout(SILENCE_MAX, stream.message()) => message,
            // Streams of the old identity are refused soon.
            _ = identities.changed() => return Ok(()),
        };
        match message {
            Ok(Ok(Some(message))) => revocations.apply(message),
            Ok(Ok(None)) => return Ok(()),
            Ok(Err(status)) => {
                if !is_from_server(&status) {
                    servers.avoid(&address);
                }
                return Err(status);
            }
            Err(_) => {
                servers.avoid(&address);
                let why = format!("{address} sent nothing for {SILENCE_MAX:?}");
                return Err(Status::deadline_exceeded(why));
            }
        }
    }
}
