//! Receives a parent's trust bundle: a Chancery cluster pushes it, other servers are polled.

use std::time::Duration;

use chancery_api::chancery::audit::v1::Checkpoint;
use chancery_api::chancery::nested::v1::nested_client::NestedClient;
use chancery_api::chancery::nested::v1::{AttachRequest, AttachResponse, TrustedRoots};
use chancery_api::spire::api::types;
use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_base::release::{Release, VERSION_METADATA};
use chancery_client::attest::{get_bundle, own_bundle};
use chancery_client::bundle_change::ReceivedBundles;
use chancery_client::servers::{Address, Servers, is_from_server};
use chancery_conditions::catalogue::authorities::PARENT_TOO_OLD;
use chancery_identity::bundle::Bundle;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::Parent;
use super::call::{refused, trouble};
use crate::upstream::{KeysInUse, UpstreamError};

/// Polling interval, as in SPIRE's servers.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a server is polled before it is checked again whether it supports push.
const POLL_FOR: Duration = Duration::from_secs(600);
/// How often this cluster reports to a parent that supports push.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
/// How often it looks for new checkpoints of the audit logs to report.
const CHECKPOINTS_INTERVAL: Duration = Duration::from_secs(10);
/// The parent counts as lost after this time without an answer.
const LOST: Duration = Duration::from_secs(30);
/// A connection that lasted this long resets the backoff.
const GOOD: Duration = Duration::from_secs(10);
/// Pause before a report is repeated to a server that reads slowly.
const REPORT_AGAIN: Duration = Duration::from_secs(1);
/// Range of the first pause after a failure, and longest pause.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Largest trust bundle.
const BUNDLE_BYTES_MAX: usize = 64 << 20;

/// See [`crate::upstream::Upstream::follow`].
pub(super) async fn follow(
    parent: &Parent,
    keys_in_use: watch::Receiver<KeysInUse>,
    bundles: mpsc::Sender<Bundle>,
) -> UpstreamError {
    let follower = Follower {
        parent,
        keys_in_use,
        bundles,
        news: News {
            sequence: (parent.local_cluster)().upstream_sequence,
            ..News::default()
        },
        received: ReceivedBundles::default(),
        heard_at: Instant::now(),
        reported_checkpoints: Vec::new(),
    };
    follower.run().await
}

struct Follower<'a> {
    parent: &'a Parent,
    keys_in_use: watch::Receiver<KeysInUse>,
    bundles: mpsc::Sender<Bundle>,
    news: News,
    /// The bundle as a stream sent it. Changes refer to it, also those of the next stream.
    received: ReceivedBundles,
    heard_at: Instant,
    reported_checkpoints: Vec<Checkpoint>,
}

/// Why a connection ended.
enum End {
    /// A retry, possibly at another server, may succeed.
    Trouble(UpstreamError),
    /// The parent does not support push.
    NoPush,
    /// The bundle is no longer needed.
    NotNeeded,
}

/// An open stream to a server.
struct Attached {
    requests: mpsc::Sender<AttachRequest>,
    answers: Streaming<AttachResponse>,
    first: AttachResponse,
    /// The server's version; empty if it names none.
    version: String,
}

impl Follower<'_> {
    async fn run(mut self) -> UpstreamError {
        let mut backoff = Backoff::new(PAUSE, PAUSE_MAX);
        loop {
            let began = Instant::now();
            let mut end = self.receive_from_server().await;
            if matches!(end, End::NoPush) {
                end = self.poll(began + POLL_FOR).await;
            }
            match end {
                End::NotNeeded => {
                    let why = "the parent's trust bundle is not followed any more";
                    return UpstreamError::Unusable(why.into());
                }
                End::Trouble(UpstreamError::Unreachable(_)) if self.heard_at.elapsed() < LOST => {}
                End::Trouble(trouble) => return trouble,
                End::NoPush => {}
            }
            if self.heard_at > began + GOOD {
                backoff.reset();
            }
            tokio::time::sleep(backoff.next(environment::fraction())).await;
        }
    }

    /// Keeps a stream to one server until it breaks.
    async fn receive_from_server(&mut self) -> End {
        let parent = self.parent;
        let servers = match parent.identity.servers().await {
            Ok(servers) => servers,
            Err(trouble) => return End::Trouble(trouble),
        };
        let (attached, address) = match self.attach(servers).await {
            Ok(attached) => attached,
            Err(status) if status.code() == Code::Unimplemented => return End::NoPush,
            Err(status) => {
                // After a theft at the parent, this node's SVID may not count for a while. The bundle is public.
                if status.code() == Code::PermissionDenied
                    && let Ok(bundle) = servers.call(get_bundle).await
                    && let Err(end) = self.hand_on(&bundle, None).await
                {
                    return end;
                }
                return End::Trouble(refused(parent, &status));
            }
        };
        tracing::info!(%address, "attached to the parent");
        let end = self.stay(attached).await;
        // The server was reachable until now, even without news.
        self.heard_at = Instant::now();
        match end {
            Ok(end) => end,
            Err(status) => {
                if !is_from_server(&status) {
                    servers.avoid(&address);
                }
                End::Trouble(refused(parent, &status))
            }
        }
    }

    /// # Errors
    /// The error that broke the stream.
    async fn stay(&mut self, attached: Attached) -> Result<End, Status> {
        let Attached {
            requests,
            mut answers,
            first,
            version,
        } = attached;
        let condition = PARENT_TOO_OLD.scoped("");
        condition.set(too_old(&version));
        let mut answer = Some(first);
        let mut report_at = Instant::now() + REPORT_INTERVAL;
        let mut checks =
            tokio::time::interval_at(Instant::now() + CHECKPOINTS_INTERVAL, CHECKPOINTS_INTERVAL);
        loop {
            if let Some(answer) = answer.take() {
                let mut bundles = Vec::from_iter(answer.bundle);
                let changes = Vec::from_iter(answer.bundle_change);
                let received = self.received.receive(&mut bundles, changes);
                received.map_err(Status::unavailable)?;
                let bundle = bundles.pop().unwrap_or_default();
                *chancery_base::lock(&self.parent.stolen_roots) = answer.stolen_root_ids;
                if let Err(end) = self.hand_on(&bundle, answer.confirmed).await {
                    return Ok(end);
                }
            }
            tokio::select! {
                next = answers.message() => match next? {
                    Some(next) => answer = Some(next),
                    None => return Err(Status::unavailable("the server ended the stream")),
                },
                changed = self.keys_in_use.changed() => {
                    if changed.is_err() {
                        return Ok(End::NotNeeded);
                    }
                    report_at = Instant::now();
                }
                _ = checks.tick() => {
                    if (self.parent.local_cluster)().audit_checkpoints != self.reported_checkpoints {
                        report_at = Instant::now();
                    }
                }
                () = tokio::time::sleep_until(report_at) => {
                    let is_sent = requests.try_send(self.report()).is_ok();
                    report_at = Instant::now() + if is_sent { REPORT_INTERVAL } else { REPORT_AGAIN };
                }
                () = self.bundles.closed() => return Ok(End::NotNeeded),
            }
        }
    }

    /// The report about this cluster.
    fn report(&mut self) -> AttachRequest {
        let keys_in_use = self.keys_in_use.borrow_and_update().clone();
        let local = (self.parent.local_cluster)();
        self.reported_checkpoints
            .clone_from(&local.audit_checkpoints);
        AttachRequest {
            cluster_id: local.cluster_id,
            past_cluster_ids: local.past_cluster_ids,
            audit_checkpoints: local.audit_checkpoints,
            name: self.parent.name.clone(),
            version: self.parent.version.clone(),
            jwt_key_ids: keys_in_use.jwt_key_ids,
            x509_key_ids: keys_in_use.x509_key_ids,
            retired_x509_key_ids: keys_in_use.retired_x509_key_ids,
            root_ids: keys_in_use.root_ids,
            trusted_roots: Some(TrustedRoots {
                ids: keys_in_use.trusted_root_ids,
            }),
            held_bundles: None,
            bundle_sequence: keys_in_use.bundle_sequence,
        }
    }

    async fn attach(&mut self, servers: &Servers) -> Result<(Attached, Address), Status> {
        let trust_domain = self.parent.trust_domain.as_str();
        self.received.retain(|name| name == trust_domain);
        let report = AttachRequest {
            held_bundles: Some(self.received.held()),
            ..self.report()
        };
        servers.open(|channel| open(channel, report.clone())).await
    }

    /// Polls the bundle until `end`.
    async fn poll(&mut self, end: Instant) -> End {
        tracing::info!("the parent does not push its trust bundle; polling it");
        while Instant::now() < end {
            let asked = match self.parent.identity.servers().await {
                Ok(servers) => servers.call(get_bundle).await.map_err(|s| trouble(&s)),
                Err(trouble) => Err(trouble),
            };
            let handed_on = match asked {
                Ok(bundle) => self.hand_on(&bundle, None).await,
                Err(trouble) => Err(End::Trouble(trouble)),
            };
            if let Err(end) = handed_on {
                return end;
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.bundles.closed() => return End::NotNeeded,
            }
        }
        End::NoPush
    }

    async fn hand_on(
        &mut self,
        bundle: &types::Bundle,
        confirmed: Option<bool>,
    ) -> Result<(), End> {
        let bundle = own_bundle(bundle, &self.parent.trust_domain);
        let bundle = bundle.map_err(|why| {
            End::Trouble(UpstreamError::Refused(format!(
                "the parent's bundle: {why}"
            )))
        })?;
        self.heard_at = Instant::now();
        match self.news.take(bundle, confirmed, self.heard_at) {
            Some(bundle) => self.bundles.send(bundle).await.map_err(|_| End::NotNeeded),
            None => Ok(()),
        }
    }
}

/// The cause of `parent_too_old`, if it applies to a parent with this version.
fn too_old(version: &str) -> Option<String> {
    let release = Release::parse(version)?;
    release.is_too_old().then(|| {
        format!("the parent cluster runs Chancery {release}, which is more than one release older than this server")
    })
}

async fn open(channel: Channel, report: AttachRequest) -> Result<Attached, Status> {
    let (requests, outgoing) = mpsc::channel(1);
    let gone = || Status::unavailable("the stream ended at once");
    requests.send(report).await.map_err(|_| gone())?;
    let mut client = NestedClient::new(channel).max_decoding_message_size(BUNDLE_BYTES_MAX);
    let answers = client.attach(ReceiverStream::new(outgoing)).await?;
    let version = answers
        .metadata()
        .get(VERSION_METADATA)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .to_owned();
    let mut answers = answers.into_inner();
    let first = answers.message().await?.ok_or_else(gone)?;
    Ok(Attached {
        requests,
        answers,
        first,
        version,
    })
}

/// Filters repeated bundles, and those of a server that is behind.
#[derive(Default)]
struct News {
    last: Option<Bundle>,
    /// Sequence number of `last`, or of the recorded bundle before that.
    sequence: u64,
    /// Since when only older bundles have arrived.
    older_since: Option<Instant>,
}

impl News {
    /// Returns a bundle that is to be sent on. An older one means that the parent was set back, if a
    /// quorum has `confirmed` it. From a server that does not report this, it is accepted after a
    /// while.
    fn take(&mut self, bundle: Bundle, confirmed: Option<bool>, now: Instant) -> Option<Bundle> {
        if bundle.sequence < self.sequence {
            let since = *self.older_since.get_or_insert(now);
            if !confirmed.unwrap_or(now.saturating_duration_since(since) >= LOST) {
                return None;
            }
        }
        self.older_since = None;
        self.sequence = bundle.sequence;
        if self.last.as_ref() == Some(&bundle) {
            return None;
        }
        self.last = Some(bundle.clone());
        Some(bundle)
    }
}

#[cfg(test)]
mod tests {
    use chancery_identity::id::TrustDomain;

    use super::*;

    fn bundle(sequence: u64) -> Bundle {
        Bundle {
            sequence,
            ..Bundle::new(TrustDomain::parse("example.org").expect("a name"))
        }
    }

    #[test]
    fn too_old_supported_or_unknown_version_is_none() {
        for version in [env!("CARGO_PKG_VERSION"), "99.0.0", ""] {
            assert_eq!(too_old(version), None, "{version}");
        }
    }

    #[test]
    fn take_older_bundle_is_accepted_only_if_confirmed() {
        let mut news = News {
            sequence: 5,
            ..News::default()
        };
        let now = Instant::now();
        for at in [now, now + 10 * LOST] {
            let taken = news.take(bundle(4), Some(false), at);
            assert!(taken.is_none(), "a server that is behind");
        }
        assert!(news.take(bundle(6), Some(false), now).is_some());
        assert!(news.take(bundle(4), Some(true), now).is_some());
    }

    #[test]
    fn take_older_bundle_is_accepted_after_a_while() {
        let (mut news, now) = (News::default(), Instant::now());
        let mut is_sent = |sequence, seconds| {
            let at = now + Duration::from_secs(seconds);
            news.take(bundle(sequence), None, at).is_some()
        };
        assert!(is_sent(5, 0));
        assert!(!is_sent(5, 1));
        assert!(!is_sent(4, 2), "a server that is behind");
        assert!(is_sent(6, 3));
        assert!(!is_sent(4, 10) && !is_sent(4, 39));
        assert!(is_sent(4, 40), "a parent that was set back");
    }
}
