//! Streams the revoked identities of swarms to workloads.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use tonic::Status;
use tonic::body::Body;

use super::grpc::{self, EncodedMessage, Methods};
use super::messages::Refusal;
use super::workloads::{Workload, Workloads};
use crate::revocations::Reader;
use crate::snapshot::Snapshots;

pub(super) const SERVICE: &str = "chancery.workload.v1.Revocations";
const WATCH: &str = "/chancery.workload.v1.Revocations/Watch";

/// The service `Revocations`.
pub(super) struct RevocationsApi(pub(super) Arc<Workloads>);

impl Methods for RevocationsApi {
    const NAME: &'static str = SERVICE;

    async fn call(
        self: Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        if request.uri().path() != WATCH {
            return Err(grpc::unknown_method(request.uri().path()));
        }
        let revocations = &self.0.revocations;
        let (workload, ()) = self.0.read(request).await?;
        let rate = self.0.settings.limits.rates.watch_revocations;
        let limiter = &self.0.rate_limiter;
        limiter.check(WATCH, rate, &workload.attestation.selectors)?;
        // A connection with a stream is never evicted.
        let guard = workload.slot.open_stream();
        let watcher = Watcher {
            reader: revocations.reader(),
            snapshots: self.0.latest.snapshots(),
            workloads: Arc::clone(&self.0),
            workload,
        };
        watcher.check()?;
        let messages = stream::unfold((watcher, guard), |(mut watcher, guard)| async move {
            Some((watcher.next().await, (watcher, guard)))
        });
        Ok(grpc::streaming_response(messages.boxed()))
    }
}

/// The stream of one workload.
struct Watcher {
    reader: Reader,
    snapshots: Snapshots,
    workloads: Arc<Workloads>,
    workload: Workload,
}

impl Watcher {
    async fn next(&mut self) -> Result<EncodedMessage, Status> {
        let stopping = || Status::unavailable("the agent is stopping");
        loop {
            let message = tokio::select! {
                message = self.reader.next() => Some(message.ok_or_else(stopping)?),
                changed = self.snapshots.changed() => changed.map(|()| None).map_err(|_| stopping())?,
            };
            self.check()?;
            if let Some(message) = message {
                return Ok(EncodedMessage::new(&message));
            }
        }
    }

    /// Checks that the process still runs and has an identity.
    fn check(&self) -> Result<(), Status> {
        Workload::check(&self.workload.caller)?;
        let index = self.workloads.index()?;
        match index
            .all_matching(&self.workload.attestation.selectors)
            .is_empty()
        {
            true => Err(self
                .workloads
                .refuse(&self.workload, Refusal::no_identity())),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_api::chancery::swarm::v1::WatchRevocationsRequest;
    use chancery_api::chancery::workload::v1::revocations_client::RevocationsClient;
    use tonic::{Code, Request};

    use crate::revocations::Revocations;
    use crate::revocations::tests::message;
    use crate::snapshot::Demand;
    use crate::workload::Settings;
    use crate::workload::testing::{Host, Server, channel, own_selector, request};

    #[tokio::test]
    async fn watch_sends_revocations_only_while_the_caller_has_an_identity() {
        let revocations = Revocations::default();
        let (settings, known) = (Settings::default(), revocations.clone());
        let server = Server::start_with(settings, Demand::default(), None, known);
        server.publish(&Host::default().entry("a", &[&own_selector()], ""));
        let mut client = RevocationsClient::new(channel(&server.socket()).await);
        let stream = client.watch(request(WatchRevocationsRequest {})).await;
        let mut stream = stream.expect("is served").into_inner();
        for sent in [message(&["x"], true), message(&["y"], true)] {
            revocations.apply(sent.clone());
            assert_eq!(stream.message().await.expect("is open"), Some(sent));
        }
        let status = client.watch(Request::new(WatchRevocationsRequest {})).await;
        assert_eq!(status.expect_err("no header").code(), Code::InvalidArgument);

        server.publish(&Host::default());
        let status = stream.message().await.expect_err("has no entry");
        assert_eq!(status.code(), Code::PermissionDenied);
        let status = client.watch(request(WatchRevocationsRequest {})).await;
        assert_eq!(status.expect_err("no entry").code(), Code::PermissionDenied);
    }
}
